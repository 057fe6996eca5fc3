//! Reading stored messages without delivering them. The management layer checks permissions before it calls this.

use bytes::Bytes;
use kubemq_broker::{Kind, MoveItem};
use kubemq_formats::Enqueue;
use kubemq_formats::codec::{Encoded, QueueRecord};
use kubemq_proto::frame::Frame;
use kubemq_replica::Unavailable;
use kubemq_replica::dispatch::Reserved;
use kubemq_replica::reads::Unreadable;
use kubemq_storage::Error as StorageError;
use prost::Message as _;

use super::Inspector;
use crate::Delivery;
use crate::receive::bodies::{Buffers, PREFETCH_BYTES, Prefetch, delivery_of};

impl Inspector {
    /// Reads the first of these messages of one channel, and as many of the following ones as suit one pass over the log.
    /// The result has `None` for one that was removed in the meantime, or that no node can read.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if a later read may succeed.
    pub async fn read_batch(&self, kind: Kind, messages: &[Reserved]) -> Result<Vec<Option<Delivery>>, Unavailable> {
        if kind == Kind::EventsStore {
            return self.read_events(messages).await;
        }

        let mut prefetch = Prefetch::new(Buffers::Separate);
        let mut deliveries = Vec::new();
        for (index, message) in messages.iter().enumerate() {
            match prefetch.next(&self.queue_reader, &messages[index..], PREFETCH_BYTES).await {
                Some(delivery) => deliveries.push(Some(delivery)),
                None => deliveries.push(self.read_delivery(message).await?),
            }

            if prefetch.is_empty() {
                break;
            }
        }

        Ok(deliveries)
    }

    /// Reads the first of these events, which are neighbors in their channel in either order.
    async fn read_events(&self, events: &[Reserved]) -> Result<Vec<Option<Delivery>>, Unavailable> {
        let Some(first) = events.first() else { return Ok(Vec::new()) };
        let mut bytes = 0;
        let fitting = events.iter().take_while(|event| {
            bytes += event.bytes;
            bytes <= PREFETCH_BYTES
        });
        let events = &events[..fitting.count().max(1)];
        let last = &events[events.len() - 1];

        let reader = self.messages.events();
        let mut unread = first.sequence.min(last.sequence)..first.sequence.max(last.sequence) + 1;
        let mut found = Vec::with_capacity(events.len());
        while !unread.is_empty() {
            let plan = reader.plan(first.channel, unread.clone(), PREFETCH_BYTES).await?;
            let read = match reader.read(&plan).await.or_error() {
                Ok(read) => read,
                Err(error) if unread.contains(&first.sequence) => return Err(error),
                Err(_) => break,
            };
            unread.start = read.next_sequence().unwrap_or(unread.end);
            found.extend(read.events);
        }

        // An export or a search continues after these events. Its next read reports any failure.
        if first.sequence < last.sequence {
            Box::pin(self.messages.packs().request(first.channel, &(unread.start..u64::MAX))).await.ok();
        }

        // A search keeps only its matches, which must not keep the others in memory.
        let deliveries = events.iter().take_while(|event| event.sequence < unread.start).map(|location| {
            let event = &found[found.binary_search_by_key(&location.sequence, |it| it.sequence).ok()?];
            let bytes =
                if events.len() > 1 { Bytes::copy_from_slice(event.event.as_ref()?) } else { event.event.clone()? };
            Some(delivery_of(location, event.time, 0, bytes))
        });
        Ok(deliveries.collect())
    }

    /// Reads one queue message or stored event, like [`Self::read_batch`].
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if a later read may succeed.
    pub async fn read_one(&self, kind: Kind, message: &Reserved) -> Result<Option<Delivery>, Unavailable> {
        Ok(self.read_batch(kind, std::slice::from_ref(message)).await?.pop().flatten())
    }

    /// Reads a queue message without changing anything, from another node if this node's copy is corrupt. Returns
    /// `None` if no node can read it, or if it was removed in the meantime.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if a later read may succeed.
    pub async fn read_delivery(&self, message: &Reserved) -> Result<Option<Delivery>, Unavailable> {
        // Retry once, because the message may have moved to another segment between the lookup and the read.
        for _ in 0..2 {
            match self.queue_reader.try_to_read(message).await {
                Ok(delivery) => return Ok(Some(delivery)),
                Err(Unreadable::Log(StorageError::Closed)) => return Err(Unavailable::ShuttingDown),
                Err(cause) if !cause.is_permanent() => return Err(Unavailable::Unreadable(cause.to_string())),
                Err(_) => {}
            }
        }
        let copy = self.messages.read_remote_copy(message.entry, message.part).await?;
        Ok(copy.and_then(|part| self.queue_reader.deliver(message, part.time, &part.bytes).ok()))
    }
}

impl Delivery {
    /// Returns the item that moves the message without changing it, as when a dead letter is parked.
    #[must_use]
    pub fn unchanged(&self) -> MoveItem {
        let Self { sequence, expires_at, stored, .. } = *self;
        MoveItem {
            sequence,
            receive_count: self.receive_count - 1,
            expires_at,
            stored: Some(stored),
            arrival: None,
            unique_key: None,
        }
    }

    /// Decodes the message as it was sent to a channel. Returns `None` if it is malformed.
    #[must_use]
    pub fn as_sent(&self, kind: Kind, channel: &str) -> Option<Enqueue> {
        let bytes = self.message.clone();
        Some(match kind {
            Kind::Queue => QueueRecord::decode(bytes).ok()?.into(),
            _ => Encoded(Frame::stored_event(channel, 0, self.sequence, bytes)).into_event().ok()?.message.into(),
        })
    }
}
