//! Reads the bodies of queue messages, in the cheapest of three ways.
//!
//! | Way | For |
//! |---|---|
//! | [`EntryReader`] | Consecutive messages of a log entry that is in memory. They are slices of it |
//! | [`Prefetch`] | A backlog that is no longer in memory, in one pass over the log |
//! | [`QueueReader::read_message`] | A message for which those have failed |
//!
//! A slice keeps its whole entry in memory, while the response budget counts only the messages. So messages that are a
//! small part of their entry are copied after all, and only a take whose messages are dropped together may use slices.
//!
//! A message whose body cannot be read is skipped for all consumers (see
//! `corruption`). No consumer holds it, so none settles it.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use kubemq_broker::{DeliveryOrder, LoggedMessage, Operation, Stored};
use kubemq_replica::Unavailable;
use kubemq_replica::dispatch::Reserved;
use kubemq_replica::reads::{MessageLocation, RangeRead, Unreadable, ranges_of, read_in_log_order};
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::{CachedEntry, PartRead};

use super::QueueReader;
use crate::Delivery;
use crate::send::DeadLetter;

/// How many bytes of messages a receive, a peek or a search reads from disk at a time.
pub(crate) const PREFETCH_BYTES: u64 = 1 << 20;

/// Whose memory the messages of a take are in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Buffers {
    /// Each message can be kept on its own.
    Separate,
    /// Messages may share the log's memory, because they go into one response.
    Shared,
}

/// A reader that keeps one cached log entry open, and returns its messages as slices of it.
#[derive(Default)]
pub(super) struct EntryReader(Option<OpenEntry>);

struct OpenEntry {
    index: u64,
    entry: CachedEntry,
    /// How many deliveries there were before those from this entry.
    first_delivery: usize,
}

impl EntryReader {
    /// Returns a message if it is in memory and intact. The caller appends it to `deliveries` or drops it.
    pub(super) fn read(
        &mut self,
        reader: &QueueReader,
        message: &Reserved,
        deliveries: &mut [Delivery],
    ) -> Option<Delivery> {
        if self.0.as_ref().is_none_or(|open| open.index != message.entry) {
            self.close(deliveries);
            let entry = reader.messages.log().cached_entry(message.entry)?;
            self.0 = Some(OpenEntry { index: message.entry, entry, first_delivery: deliveries.len() });
        }

        let entry = &self.0.as_ref()?.entry;
        let delivery = entry.part(message.part).and_then(|part| reader.deliver(message, entry.time, &part).ok());
        if delivery.is_none() {
            self.close(deliveries);
        }
        delivery
    }

    /// Ends the reading of an entry, and copies its messages if they are too few to keep it in memory.
    pub(super) fn close(&mut self, deliveries: &mut [Delivery]) {
        let Some(OpenEntry { entry, first_delivery, .. }) = self.0.take() else { return };
        debug_assert!(first_delivery <= deliveries.len(), "deliveries were removed while their entry was open");
        let Some(deliveries) = deliveries.get_mut(first_delivery..) else { return };

        let bytes = deliveries.iter().map(|delivery| delivery.message.len()).sum();
        if !entry.is_pinned_by_too_little(bytes) {
            return;
        }

        let mut copies = BytesMut::with_capacity(bytes);
        for delivery in deliveries {
            copies.extend_from_slice(&delivery.message);
            delivery.message = copies.split().freeze();
        }
    }
}

/// Reads the messages of a list, each exactly once and in order.
pub(crate) struct Prefetch {
    buffers: Buffers,
    /// The bodies of the next messages, or `None` for those that could not be read.
    bodies: VecDeque<Option<PartRead>>,
}

impl Prefetch {
    pub(crate) fn new(buffers: Buffers) -> Self {
        Self { buffers, bodies: VecDeque::new() }
    }

    /// Returns whether no message has been read ahead.
    pub(crate) fn is_empty(&self) -> bool {
        self.bodies.is_empty()
    }

    /// Returns the first of the `remaining` messages. If that needs the disk, the following ones are read with it, up to
    /// `max_bytes` in all. After `None`, the caller reads the message by itself to learn what is wrong with it.
    pub(crate) async fn next(
        &mut self,
        reader: &QueueReader,
        remaining: &[Reserved],
        max_bytes: u64,
    ) -> Option<Delivery> {
        let message = remaining.first()?;
        if self.is_empty() {
            if let Some(cached) = reader.messages.log().cached_part(message.entry, message.part) {
                return reader.deliver(message, cached.time, &cached.bytes).ok();
            }

            Box::pin(self.fill(reader, remaining, max_bytes.min(PREFETCH_BYTES))).await;
        }

        let body = self.bodies.pop_front()??;
        reader.deliver(message, body.time, &body.bytes).ok()
    }

    async fn fill(&mut self, reader: &QueueReader, messages: &[Reserved], max_bytes: u64) {
        let ranges = ranges_of(messages, max_bytes);
        let ranges: Vec<_> = ranges.iter().collect();
        let reads = read_in_log_order(reader.messages.log(), &ranges, 2 * PREFETCH_BYTES).await;

        let count: usize = ranges.iter().map(|range| usize::from(range.count)).sum();
        let needs_copies = self.buffers == Buffers::Separate && count > 1;
        for (range, read) in ranges.into_iter().zip(reads) {
            let RangeRead::Read(parts) = read else {
                self.bodies.extend(range.sequences().map(|_| None));
                continue;
            };

            for bytes in parts.bytes {
                let bytes = if needs_copies { Bytes::copy_from_slice(&bytes) } else { bytes };
                self.bodies.push_back(Some(PartRead { time: parts.time, bytes }));
            }
        }
    }
}

impl QueueReader {
    /// Reads a message that is reserved for the caller (`is_held`) or peeked, from another node if the local copy is
    /// unreadable. Returns `None` if no node can read it or it no longer exists; it is then no longer reserved.
    pub(super) async fn read_message(
        &self,
        channel: &str,
        message: &Reserved,
        is_held: bool,
    ) -> Result<Option<Delivery>, Unavailable> {
        let cause = match self.try_to_read(message).await {
            Ok(delivery) => return Ok(Some(delivery)),
            // The message is intact, and the client should retry.
            Err(Unreadable::Log(StorageError::Closed)) => return Err(Unavailable::ShuttingDown),
            Err(cause) if !cause.is_permanent() => return Err(Unavailable::Unreadable(cause.to_string())),
            Err(_) => match self.try_to_read(message).await {
                // The message was moved to another segment between the lookup and the read.
                Ok(delivery) => return Ok(Some(delivery)),
                Err(cause) => cause,
            },
        };

        let copy = self.links.read_remote_part(message.entry, message.part).await;
        if let Some(part) = copy.map_err(Unavailable::copy_unreachable)?
            && let Ok(delivery) = self.deliver(message, part.time, &part.bytes)
        {
            return Ok(Some(delivery));
        }

        if !self.messages.corruption().may_skip(&cause, self.clock.now()) {
            return Err(Unavailable::Unreadable(cause.to_string()));
        }

        if self.leadership.leader().mark_corrupt(message, is_held) {
            let Reserved { sequence, entry, part, .. } = *message;
            self.messages.corruption().record_skipped(&MessageLocation { channel, sequence, entry, part }, &cause);
        }
        Ok(None)
    }

    pub(crate) async fn try_to_read(&self, message: &Reserved) -> Result<Delivery, Unreadable> {
        let log = self.messages.log();
        let part = match log.cached_part(message.entry, message.part) {
            Some(part) => part,
            None => log.read_part(message.entry, message.part).await?,
        };
        self.deliver(message, part.time, &part.bytes)
    }

    /// Decodes the log's operation for a reserved message.
    pub(crate) fn deliver(&self, message: &Reserved, time: u64, operation: &Bytes) -> Result<Delivery, Unreadable> {
        let operation = Operation::decode_message(operation).map_err(|error| Unreadable::Content(error.to_string()))?;
        let Some(LoggedMessage { expiration_ms, is_dead_letter, message: body, .. }) = operation else {
            return Err(Unreadable::Content("an operation without a message".to_owned()));
        };

        let mut delivery = delivery_of(message, time, expiration_ms, body);
        if is_dead_letter {
            DeadLetter::remove_outdated_record(&mut delivery);
        }
        if delivery.cleared_policy && !self.is_strict {
            // Dead letters wait for an operator and never expire. Earlier versions stored them with the message's
            // remaining TTL.
            delivery.expires_at = 0;
        }
        Ok(delivery)
    }
}

/// Returns the delivery of a message that was published at `time`. A moved message has the attributes of its copy in the
/// state instead.
pub(crate) fn delivery_of(reserved: &Reserved, time: u64, expiration_ms: u64, message: Bytes) -> Delivery {
    let bytes = u32::try_from(reserved.bytes).unwrap_or(u32::MAX);
    let copy = reserved.copy.as_ref();
    let expires_at = match copy {
        Some(copy) => copy.expires_at,
        None if expiration_ms == 0 => 0,
        None => time + expiration_ms * 1_000_000,
    };

    Delivery {
        sequence: reserved.sequence,
        receive_count: reserved.receive_count + 1,
        is_redelivered: reserved.receive_count > 0 || reserved.may_be_redelivered,
        time: copy.map_or(time, |copy| copy.time),
        expires_at,
        rerouted_from: copy.and_then(|copy| copy.rerouted_from.clone()),
        cleared_policy: copy.is_some_and(|copy| copy.cleared_policy),
        died_by_expiry: copy.is_some_and(|copy| copy.has_expired),
        death: copy.and_then(|copy| copy.death),
        order: copy.map_or(DeliveryOrder::Arrival, |copy| copy.order),
        message,
        stored: Stored { entry: reserved.entry, part: reserved.part, bytes },
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kubemq_formats::Message;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::settle::Held;
    use crate::testing::start;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_response_with_much_of_an_entry_shares_its_memory() {
        let node = start(&MemoryDisk::default()).await;
        let session = node.session();
        let message = |number: u8| {
            let body = vec![number; 1000].into();
            Message { client: "c".to_owned(), channel: "q".to_owned(), body, ..Message::default() }.into()
        };
        for _ in 0..2 {
            assert!(session.sender().send_all((0..100).map(message)).await.iter().all(|sent| sent.result.is_ok()));
        }
        let consumer = session.receiver().consumer("c".to_owned(), "q".to_owned()).unwrap();
        let fetch = |max| consumer.fetch(max, session.after(Duration::from_secs(60)));
        let count_shared = |held: Held| {
            let is_shared = |delivery: &&Delivery| {
                let entry = node.replica().log().cached_entry(delivery.stored.entry).unwrap();
                let part = entry.part(delivery.stored.part).unwrap();
                assert!(part.ends_with(&delivery.message));
                part.as_ptr_range().contains(&delivery.message.as_ptr())
            };
            held.deliveries.iter().filter(is_shared).count()
        };
        for (max, expected) in [(10, 0), (40, 0), (60, 60), (110, 100), (200, 200)] {
            assert_eq!(count_shared(consumer.take_for_response(fetch(max)).await.unwrap()), expected, "of {max}");
        }
        assert_eq!(count_shared(consumer.take(fetch(200)).await.unwrap()), 0);
        node.stop().await;
    }
}
