//! The optional parts of a publish: bounds, a de-duplication key, a delivery order and a name for a delayed message.
//!
//! The node that accepts a message derives them from the channel's rules. The core never sees a rule, so replicas cannot
//! diverge over one, and a stored message keeps the key that it was sent with.

mod arrival;

use bytes::{BufMut, Bytes, BytesMut};

pub use self::arrival::{Arrival, Cause, Death};
use crate::codec::{
    Malformed, put_number, put_optional, take_byte, take_number, take_number_u32, take_optional, take_word,
};
use crate::levels::Feature;
use crate::limits::MAX_PRIORITY;

const MAX_MESSAGES: u8 = 1;
const MAX_BYTES: u8 = 2;
const DEDUP: u8 = 4;
const ORDER: u8 = 8;
const DELAY_KEY: u8 = 16;
const DUE_AT: u8 = 32;
const DEATH: u8 = 64;
const RECORD: u8 = 128;

/// 128 bits of a cryptographic hash of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub [u64; 2]);

impl KeyHash {
    pub(crate) fn encode(self, out: &mut BytesMut) {
        self.0.into_iter().for_each(|word| out.put_u64_le(word));
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self([take_word(from)?, take_word(from)?]))
    }
}

/// When a message is delivered relative to the others in its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliveryOrder {
    /// In the order of arrival.
    #[default]
    Arrival,
    /// After all earlier messages with this key hash are settled. A collision only serializes two keys.
    Key(u32),
    /// Before all messages of a lower priority. The value is from 1 to [`MAX_PRIORITY`].
    Priority(u8),
}

impl DeliveryOrder {
    /// Returns the priority, which is 0 unless the message has one.
    #[must_use]
    pub fn priority(self) -> u8 {
        if let Self::Priority(priority) = self { priority } else { 0 }
    }

    /// Returns the order as a tag and a key. The tag is 0 for arrival, the priority, or `u8::MAX` for a key.
    #[must_use]
    pub fn to_parts(self) -> (u8, u32) {
        match self {
            Self::Arrival => (0, 0),
            Self::Key(key) => (u8::MAX, key),
            Self::Priority(priority) => (priority, 0),
        }
    }

    /// The inverse of [`DeliveryOrder::to_parts`]. Returns `None` for an unknown tag.
    #[must_use]
    pub fn from_parts(tag: u8, key: u32) -> Option<Self> {
        match tag {
            0 => Some(Self::Arrival),
            u8::MAX => Some(Self::Key(key)),
            priority => (priority <= MAX_PRIORITY).then_some(Self::Priority(priority)),
        }
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        let (tag, key) = self.to_parts();
        out.put_u8(tag);
        put_number(out, u64::from(key));
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Self::from_parts(take_byte(from)?, take_number_u32(from)?).ok_or(Malformed::Number)
    }
}

/// A key that may be stored only once per window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dedup {
    /// The key.
    pub key: KeyHash,
    /// How long after the first send a message with this key is a duplicate, in milliseconds.
    pub window_ms: u64,
}

/// What a native event is as a Kafka record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordOptions {
    /// The event goes to the partition with this number modulo the number of partitions.
    pub partition: u32,
    /// Its timestamp in milliseconds since the Unix epoch, unless it has the time of its entry.
    pub timestamp_ms: Option<u64>,
}

/// What a channel's rules add to one publish. Stored events use only `dedup` and `record`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishOptions {
    /// Rejects the message if the queue would then hold more messages, including delayed ones and those in flight.
    pub max_messages: Option<u64>,
    /// Rejects the message if the queue's stored messages would then have more bytes.
    pub max_bytes: Option<u64>,
    /// Stores nothing if this key was stored within its window.
    pub dedup: Option<Dedup>,
    /// The delivery order.
    pub order: DeliveryOrder,
    /// Replaces the delayed message that has this key. If this message is delayed, it then has the key.
    pub delay_key: Option<KeyHash>,
    /// The message is not delivered before this cluster time, in nanoseconds. Unlike a delay, it does not depend on when
    /// the entry is stamped, so messages with the same time keep their order. Needs level 5.
    pub due_at: Option<u64>,
    /// Stores the message as a dead letter, whatever the other options, the delay and the TTL say. Needs level 5.
    pub death: Option<Death>,
    /// The partition and the timestamp of a stored event. Needs level 5.
    pub record: Option<RecordOptions>,
}

impl PublishOptions {
    /// An upper bound of the encoded size.
    pub const MAX_ENCODED_BYTES: usize = 112;

    /// Returns whether a message with these options can add to [`State::key_bytes`](crate::State::key_bytes).
    #[must_use]
    pub fn adds_keys(&self) -> bool {
        self.dedup.is_some() || self.order != DeliveryOrder::Arrival || self.delay_key.is_some()
    }

    /// Returns the newest feature that these options need.
    pub(crate) fn feature(&self) -> Feature {
        if self.due_at.is_some() || self.death.is_some() || self.record.is_some() {
            Feature::Arrivals
        } else {
            Feature::Rules
        }
    }

    /// Writes a byte that says which parts follow, and then those parts.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let order = Some(self.order).filter(|order| *order != DeliveryOrder::Arrival);
        let present = [
            self.max_messages.map(|_| MAX_MESSAGES),
            self.max_bytes.map(|_| MAX_BYTES),
            self.dedup.map(|_| DEDUP),
            order.map(|_| ORDER),
            self.delay_key.map(|_| DELAY_KEY),
            self.due_at.map(|_| DUE_AT),
            self.death.map(|_| DEATH),
            self.record.map(|_| RECORD),
        ];
        out.put_u8(present.into_iter().flatten().sum());
        for bound in [self.max_messages, self.max_bytes].into_iter().flatten() {
            put_number(out, bound);
        }
        if let Some(Dedup { key, window_ms }) = self.dedup {
            key.encode(out);
            put_number(out, window_ms);
        }
        if let Some(order) = order {
            order.encode(out);
        }
        if let Some(key) = self.delay_key {
            key.encode(out);
        }
        if let Some(due_at) = self.due_at {
            put_number(out, due_at);
        }
        if let Some(death) = self.death {
            Arrival::DeadLetter(death).encode(out);
        }
        if let Some(RecordOptions { partition, timestamp_ms }) = self.record {
            put_number(out, partition.into());
            put_optional(out, timestamp_ms, put_number);
        }
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        let present = take_byte(from)?;
        let has = |part: u8| present & part != 0;
        let take_dedup = |from: &mut Bytes| Ok(Dedup { key: KeyHash::decode(from)?, window_ms: take_number(from)? });
        let take_record = |from: &mut Bytes| -> Result<RecordOptions, Malformed> {
            Ok(RecordOptions { partition: take_number_u32(from)?, timestamp_ms: take_optional(from, take_number)? })
        };
        Ok(Self {
            max_messages: has(MAX_MESSAGES).then(|| take_number(from)).transpose()?,
            max_bytes: has(MAX_BYTES).then(|| take_number(from)).transpose()?,
            dedup: has(DEDUP).then(|| -> Result<Dedup, Malformed> { take_dedup(from) }).transpose()?,
            order: has(ORDER).then(|| DeliveryOrder::decode(from)).transpose()?.unwrap_or_default(),
            delay_key: has(DELAY_KEY).then(|| KeyHash::decode(from)).transpose()?,
            due_at: has(DUE_AT).then(|| take_number(from)).transpose()?,
            death: has(DEATH).then(|| Arrival::decode(from)?.death().ok_or(Malformed::Number)).transpose()?,
            record: has(RECORD).then(|| take_record(from)).transpose()?,
        })
    }
}
