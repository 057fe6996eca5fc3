//! De-duplication keys: their hash, and the key that a whole call can carry, such as an `Idempotency-Key` header.

use kubemq_broker::{KeyHash, QueueKey};
use ring::digest::{SHA256, digest};

/// Returns the hash by which the state machine knows a key.
#[must_use]
pub fn key_hash(key: &str) -> KeyHash {
    let digest = digest(&SHA256, key.as_bytes());
    let (words, _) = digest.as_ref().as_chunks::<8>();
    KeyHash([0, 1].map(|index| words.get(index).copied().map_or(0, u64::from_le_bytes)))
}

/// Returns the key that `fairBy` or `orderBy` makes of a value. Messages without one have that of the empty text.
#[must_use]
pub fn queue_key(value: &str) -> QueueKey {
    key_hash(value).into()
}

/// The key of a call, for those of its messages that have none. It counts only on a channel with a `dedupBy` rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    hash: KeyHash,
    /// Whether the ids of the messages were generated for this call, so that they are useless as keys.
    pub(crate) has_generated_ids: bool,
}

impl IdempotencyKey {
    /// Returns the key with this text, or `None` if it is empty.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self { hash: key_hash(text), has_generated_ids: false })
    }

    /// Returns the key for a call whose sender did not choose the ids of the messages.
    #[must_use]
    pub fn with_generated_ids(self) -> Self {
        Self { has_generated_ids: true, ..self }
    }

    /// Returns the key of the message with this index in the call. That of the first is the same as a tag's.
    pub(crate) fn of_message(self, index: usize) -> Self {
        let KeyHash([low, high]) = self.hash;
        Self { hash: KeyHash([low, high.wrapping_add(index as u64)]), ..self }
    }

    /// Returns the hash that the state stores for the key.
    #[must_use]
    pub fn hash(self) -> KeyHash {
        self.hash
    }
}
