//! The saved offset of a subscription to a remote broker's stored events.
//!
//! The remote broker counts an event as consumed as soon as it sends it, so the offset is stored locally.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::saved_value::{self, Content, SavedValue};
use crate::{Failure, Message};

/// The minimum time between two saves of an advancing offset. After a crash, the events of that time are repeated.
const SAVE_INTERVAL: Duration = Duration::from_millis(250);
/// How much of an event's body goes into its fingerprint.
const FINGERPRINT_BODY_BYTES: usize = 256;
/// Marks a saved fingerprint as that of the next event.
const NEXT_PREFIX: &str = "next:";

/// The last processed event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Offset {
    /// Its sequence; 0 to start at the first event.
    pub(super) sequence: u64,
    /// Tells it from the event with the same sequence in a broker that was set up again; `None` if it is unknown.
    pub(super) fingerprint: Option<u64>,
    /// Until an event is processed, the fingerprint of the first one to process.
    pub(super) next_fingerprint: Option<u64>,
}

impl Offset {
    /// Returns the offset of an event. Its time is not part of the fingerprint, because it follows the broker's clock.
    pub(super) fn of(event: &Message) -> Self {
        let bytes = event.id.as_bytes().iter().chain(event.body.iter().take(FINGERPRINT_BODY_BYTES));
        // FNV-1a, because the value is stored and the standard hasher may change.
        let hash = bytes
            .fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
        Self { sequence: event.sequence, fingerprint: Some(hash), next_fingerprint: None }
    }

    /// Returns the offset at which this event is the first to process.
    pub(super) fn before(event: &Message) -> Self {
        let next_fingerprint = Self::of(event).fingerprint;

        Self { sequence: event.sequence.saturating_sub(1), fingerprint: None, next_fingerprint }
    }

    fn decode(content: &Content) -> Result<Self, Failure> {
        let mut offset = Self { sequence: saved_value::parse(&content.body)?, ..Self::default() };

        if let Some(next) = content.metadata.strip_prefix(NEXT_PREFIX) {
            offset.next_fingerprint = Some(saved_value::parse(next)?);
        } else if !content.metadata.is_empty() {
            offset.fingerprint = Some(saved_value::parse(&content.metadata)?);
        }
        Ok(offset)
    }

    /// Returns the sequence of the event that shows whether the channel is still the same.
    pub(super) fn known_sequence(self) -> u64 {
        self.sequence + u64::from(self.next_fingerprint.is_some())
    }
}

/// The saved offset of one subscriber.
pub(super) struct SavedOffset {
    value: Box<dyn SavedValue>,
    /// The last processed event.
    current: Mutex<Option<Offset>>,
    /// What `value` holds. It is locked during a save, so that saves keep their order.
    saved: tokio::sync::Mutex<Option<Offset>>,
    /// The earliest time of the next save. It is locked by the call that waits for that time.
    next_save: tokio::sync::Mutex<Instant>,
}

impl SavedOffset {
    pub(super) async fn load(value: Box<dyn SavedValue>) -> Result<Self, Failure> {
        let offset = value.load().await?.as_ref().map(Offset::decode).transpose()?;

        Ok(Self { value, current: Mutex::new(offset), saved: offset.into(), next_save: Instant::now().into() })
    }

    /// Returns the last processed event, or `None` for a new subscriber.
    pub(super) fn get(&self) -> Option<Offset> {
        *self.current.lock()
    }

    /// Records that all events up to and including this one are processed, and saves that within [`SAVE_INTERVAL`].
    /// Returns at once if another call is already waiting to save, because that call saves this offset too.
    pub(super) async fn advance(&self, offset: Offset) -> Result<(), Failure> {
        if self.get().is_none_or(|current| current.sequence < offset.sequence) {
            *self.current.lock() = Some(offset);
        }
        let Ok(mut next_save) = self.next_save.try_lock() else { return Ok(()) };
        while *self.saved.lock().await != self.get() {
            tokio::time::sleep_until(*next_save).await;
            *next_save = Instant::now() + SAVE_INTERVAL;
            self.flush().await?;
        }
        Ok(())
    }

    /// Saves this offset now, even if it is an earlier one.
    pub(super) async fn reset(&self, offset: Offset) -> Result<(), Failure> {
        *self.current.lock() = Some(offset);
        self.flush().await
    }

    /// Saves the offset now, unless it is saved already.
    pub(super) async fn flush(&self) -> Result<(), Failure> {
        let mut saved = self.saved.lock().await;
        let Some(offset) = self.get().filter(|offset| Some(*offset) != *saved) else { return Ok(()) };
        let next = offset.next_fingerprint.map(|fingerprint| format!("{NEXT_PREFIX}{fingerprint}"));
        let metadata = offset.fingerprint.map(|fingerprint| fingerprint.to_string()).or(next).unwrap_or_default();
        self.value.save(Content { body: offset.sequence.to_string(), metadata }).await?;
        *saved = Some(offset);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;
    use crate::broker::LocalBroker as _;
    use crate::saved_value::ValueKey;
    use crate::testing::MemoryBroker;

    async fn load(memory: &MemoryBroker) -> SavedOffset {
        SavedOffset::load(memory.saved_value(ValueKey { binding: "b", address: "shop:1", name: "prices" }))
            .await
            .unwrap()
    }

    fn at(sequence: u64) -> Offset {
        Offset { sequence, fingerprint: Some(9), next_fingerprint: None }
    }

    #[tokio::test(start_paused = true)]
    async fn returning_subscriber_finds_its_last_offset() {
        let memory = MemoryBroker::default();
        let offset = load(&memory).await;
        assert_eq!(offset.get(), None);
        for sequence in [0, 5, 7, 6] {
            offset.advance(at(sequence)).await.unwrap();
        }
        let offset = load(&memory).await;
        assert_eq!(offset.get(), Some(at(7)));
        offset.reset(Offset::default()).await.unwrap();
        assert_eq!(load(&memory).await.get(), Some(Offset::default()));
    }

    #[tokio::test]
    async fn a_corrupt_offset_is_not_taken_for_a_new_subscriber() {
        let memory = MemoryBroker::default();
        let value = || memory.saved_value(ValueKey { binding: "b", address: "shop:1", name: "prices" });

        for (body, metadata) in [("", ""), ("7x", "9"), ("7", "x"), ("7", "next:x")] {
            value().save(Content { body: body.to_owned(), metadata: metadata.to_owned() }).await.unwrap();
            let failure = SavedOffset::load(value()).await.err().unwrap();
            assert!(failure.to_string().contains("saved state is corrupt"), "{failure}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_subscriber_saves_once_per_interval_and_at_the_end() {
        let memory = MemoryBroker::default();
        let offset = &load(&memory).await;
        let advance = |sequence: u64| async move {
            tokio::time::sleep(Duration::from_millis(sequence)).await;
            offset.advance(at(sequence)).await.unwrap();
        };
        join_all((1..=900).map(advance)).await;
        assert_eq!(memory.saves().len(), 5);
        assert_eq!(load(&memory).await.get(), Some(at(900)));
    }
}
