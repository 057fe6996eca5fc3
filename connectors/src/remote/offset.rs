//! The saved offset of a subscription to a remote broker's stored events.
//!
//! The remote broker counts an event as consumed as soon as it sends it, so the offset is stored locally, as the only
//! message of a queue. That makes it as durable as any message, and available on whichever node runs the binding.

use std::sync::Arc;
use std::time::Duration;

use crate::broker::{Broker, Pattern, Policy, StoredConsumer, Subscription};
use crate::{Failure, Message};

/// How long to wait for the queue to deliver a message that was just sent to it.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(5);
/// How many offset messages are read at once. There is more than one only after an interrupted update.
const READ_BATCH_SIZE: usize = 16;
/// How much of an event's body goes into its fingerprint.
const FINGERPRINT_BODY_BYTES: usize = 256;

/// The last processed event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Offset {
    /// Its sequence; 0 to start at the first event.
    pub(super) sequence: u64,
    /// Tells it from the event with the same sequence in a broker that was set up again; `None` if it is unknown.
    pub(super) fingerprint: Option<u64>,
}

impl Offset {
    /// Returns the offset of an event. Its time is not part of the fingerprint, because it follows the broker's clock.
    pub(super) fn of(event: &Message) -> Self {
        let bytes = event.id.as_bytes().iter().chain(event.body.iter().take(FINGERPRINT_BODY_BYTES));
        // FNV-1a, because the value is stored and the standard hasher may change.
        let hash = bytes
            .fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
        Self { sequence: event.sequence, fingerprint: Some(hash) }
    }
}

/// The saved offset of one subscriber.
pub(super) struct SavedOffset {
    local_broker: Arc<dyn Broker>,
    channel: String,
    queue: Box<dyn StoredConsumer>,
    /// The sequences of the offset messages, which stay in flight as long as this value lives.
    held: Vec<u64>,
    offset: Option<Offset>,
}

/// Returns the name of the queue that stores a binding's offset in a channel of the broker at `address`.
pub(crate) fn name(binding: &str, address: &str, channel: &str) -> String {
    [binding, "place", address, channel].map(escape).join(".")
}

/// Escapes a string to the characters allowed in a queue name. Different strings never collide.
fn escape(text: &str) -> String {
    let character = |character: char| {
        let is_plain = character.is_ascii_alphanumeric() || character == '-';
        if is_plain { character.to_string() } else { format!("_{:x}_", u32::from(character)) }
    };
    text.chars().map(character).collect()
}

impl SavedOffset {
    /// Loads the offset from the local queue `channel`.
    pub(super) async fn load(local_broker: &Arc<dyn Broker>, channel: String) -> Result<Self, Failure> {
        let subscription = Subscription { channel: channel.clone(), ..Subscription::default() };
        let queue = local_broker.open(Pattern::Queue, &subscription).await?;
        let mut offset =
            Self { local_broker: Arc::clone(local_broker), channel, queue, held: Vec::new(), offset: None };
        while offset.receive(Duration::ZERO).await? {}
        Ok(offset)
    }

    /// Returns the last processed event, or `None` for a new subscriber.
    pub(super) fn get(&self) -> Option<Offset> {
        self.offset
    }

    /// Saves that all events up to and including this one are processed.
    pub(super) async fn advance(&mut self, offset: Offset) -> Result<(), Failure> {
        if self.offset.is_some_and(|saved| saved.sequence >= offset.sequence) {
            return Ok(());
        }
        self.save(offset).await
    }

    /// Saves that no event is processed.
    pub(super) async fn rewind(&mut self) -> Result<(), Failure> {
        self.save(Offset::default()).await
    }

    async fn save(&mut self, offset: Offset) -> Result<(), Failure> {
        let message = Message {
            channel: self.channel.clone(),
            metadata: offset.fingerprint.map(|fingerprint| fingerprint.to_string()).unwrap_or_default(),
            body: offset.sequence.to_string().into(),
            ..Message::default()
        };
        self.local_broker.send(Pattern::Queue, message, &Policy::default()).await?;
        self.offset = Some(offset);
        let previous = std::mem::take(&mut self.held);
        // Keep the old messages until the new one is received, so that one always exists.
        self.receive(READ_BACK_TIMEOUT).await?;
        self.queue.settle(&previous).await
    }

    /// Receives the queue's messages, of which the newest holds the offset. Returns whether there were any.
    async fn receive(&mut self, wait: Duration) -> Result<bool, Failure> {
        let deliveries = self.queue.receive(READ_BATCH_SIZE, wait).await?;
        for delivery in &deliveries {
            let sequence = std::str::from_utf8(&delivery.message.body).ok().and_then(|text| text.parse().ok());
            let fingerprint = delivery.message.metadata.parse().ok();
            if self.held.iter().all(|held| *held < delivery.message.sequence) {
                self.offset = sequence.map(|sequence| Offset { sequence, fingerprint }).or(self.offset);
            }
            self.held.push(delivery.message.sequence);
        }
        Ok(!deliveries.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryBroker;

    #[tokio::test]
    async fn returning_subscriber_finds_its_last_offset() {
        let local_broker: Arc<dyn Broker> = Arc::new(MemoryBroker::default());
        let channel = name("prices", "shop:50000", "prices");
        let mut offset = SavedOffset::load(&local_broker, channel.clone()).await.unwrap();
        assert_eq!(offset.get(), None);
        for sequence in [0, 5, 7, 6] {
            offset.advance(Offset { sequence, fingerprint: Some(9) }).await.unwrap();
        }
        drop(offset);
        let mut offset = SavedOffset::load(&local_broker, channel.clone()).await.unwrap();
        assert_eq!(offset.get(), Some(Offset { sequence: 7, fingerprint: Some(9) }));
        offset.rewind().await.unwrap();
        drop(offset);
        assert_eq!(SavedOffset::load(&local_broker, channel).await.unwrap().get(), Some(Offset::default()));
    }

    #[test]
    fn each_channel_of_each_broker_has_its_own_queue() {
        let names = [
            name("a", "shop:50000", "prices"),
            name("a", "harbour:50000", "prices"),
            name("a", "shop:50000", "pri.ces"),
            name("a", "shop:50000", "pri-ces"),
            name("a.b", "shop:50000", "prices"),
        ];
        let different: std::collections::BTreeSet<_> = names.iter().collect();
        assert_eq!(different.len(), names.len());
        assert_eq!(names[0], "a.place.shop_3a_50000.prices");
    }
}
