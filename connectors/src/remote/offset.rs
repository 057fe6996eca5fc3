//! The saved offset of a subscription to a remote broker's stored events.
//!
//! The remote broker counts an event as consumed as soon as it sends it, so the offset is stored locally.

use std::sync::Arc;
use std::time::Duration;

use crate::broker::Broker;
use crate::saved_value::SavedValue;
use crate::{Failure, Message};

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
    saved: SavedValue,
    offset: Option<Offset>,
}

impl SavedOffset {
    /// Loads the offset from the local queue `channel`.
    pub(super) async fn load(local_broker: &Arc<dyn Broker>, channel: String) -> Result<Self, Failure> {
        let mut saved = SavedValue::open(local_broker, channel).await?;
        let offset = saved.load(Duration::ZERO).await?.and_then(|message| {
            let sequence = std::str::from_utf8(&message.body).ok()?.parse().ok()?;
            Some(Offset { sequence, fingerprint: message.metadata.parse().ok() })
        });
        Ok(Self { saved, offset })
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
        let fingerprint = offset.fingerprint.map(|fingerprint| fingerprint.to_string()).unwrap_or_default();
        self.saved.save(offset.sequence.to_string(), fingerprint).await?;
        self.offset = Some(offset);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryBroker;

    #[tokio::test]
    async fn returning_subscriber_finds_its_last_offset() {
        let local_broker: Arc<dyn Broker> = Arc::new(MemoryBroker::default());
        let channel = "prices.place".to_owned();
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
}
