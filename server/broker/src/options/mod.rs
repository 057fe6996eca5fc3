//! The optional parts of a publish: bounds, a de-duplication key, a delivery order and a name for a delayed message.
//!
//! The node that accepts a message derives them from the channel's rules. The core never sees a rule, so replicas cannot
//! diverge over one, and a stored message keeps the key that it was sent with.

mod arrival;
mod key;
mod order;

use bytes::{BufMut, Bytes, BytesMut};

pub use self::arrival::{Arrival, Cause, Death};
pub use self::key::QueueKey;
pub use self::order::{ArrivalParts, DeliveryOrder};
use crate::codec::{
    Malformed, put_number, put_optional, take_byte, take_number, take_number_u32, take_optional, take_word,
};
use crate::levels::Feature;

const MAX_MESSAGES: u8 = 1;
const MAX_BYTES: u8 = 2;
const DEDUP: u8 = 4;
const ORDER: u8 = 8;
const DELAY_KEY: u8 = 16;
const DUE_AT: u8 = 32;
const DEATH: u8 = 64;
const RECORD: u8 = 128;

// The parts of the extension, whose byte follows the parts above.
const UNIQUE: u8 = 1;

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

/// A key that may be stored only once per window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dedup {
    /// The key.
    pub key: KeyHash,
    /// How long after the first send a message with this key is a duplicate, in milliseconds.
    pub window_ms: u64,
}

/// A key that a message holds for as long as it is in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unique {
    /// The key.
    pub key: KeyHash,
    /// Whether the message is a duplicate while another one holds the key. Otherwise both hold it.
    pub is_checked: bool,
}

impl Unique {
    fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        let key = KeyHash::decode(from)?;
        match take_byte(from)? {
            flag @ (0 | 1) => Ok(Self { key, is_checked: flag == 1 }),
            _ => Err(Malformed::Number),
        }
    }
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
    /// Rejects the message if its key would then have more messages, counted like `max_messages`. It is ignored, and not
    /// encoded, unless `order` has a key that is not short.
    pub max_messages_per_key: Option<u64>,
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
    /// The unique key of a queue message. Needs level 9.
    pub unique: Option<Unique>,
}

impl PublishOptions {
    /// An upper bound of the encoded size.
    pub const MAX_ENCODED_BYTES: usize = 152;

    /// Returns whether a message with these options can add to [`State::key_bytes`](crate::State::key_bytes).
    #[must_use]
    pub fn adds_keys(&self) -> bool {
        self.dedup.is_some()
            || self.order != DeliveryOrder::Arrival
            || self.delay_key.is_some()
            || self.unique.is_some()
    }

    /// Returns the newest feature that these options need.
    pub(crate) fn feature(&self) -> Feature {
        if self.order.full_key().is_some() {
            Feature::Jobs
        } else if self.unique.is_some() {
            Feature::UniqueKeys
        } else if Arrival::Work(self.order).needs_topology()
            || self.death.map(Arrival::DeadLetter).is_some_and(Arrival::needs_topology)
        {
            Feature::Topology
        } else if self.due_at.is_some() || self.death.is_some() || self.record.is_some() {
            Feature::Arrivals
        } else {
            Feature::Rules
        }
    }

    /// Returns whether the encoding has an extension, which needs a newer format version.
    pub(crate) fn is_extended(&self) -> bool {
        self.unique.is_some()
    }

    /// Writes a byte that says which parts follow, and then those parts. An extension has the same form.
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
        if self.order.full_key().is_some() {
            put_optional(out, self.max_messages_per_key, put_number);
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
        if self.is_extended() {
            self.encode_extension(out);
        }
    }

    fn encode_extension(&self, out: &mut BytesMut) {
        out.put_u8(self.unique.map_or(0, |_| UNIQUE));
        if let Some(Unique { key, is_checked }) = self.unique {
            key.encode(out);
            out.put_u8(is_checked.into());
        }
    }

    /// Adds the parts of an extension to the options that precede it.
    pub(crate) fn decode_extension(self, from: &mut Bytes) -> Result<Self, Malformed> {
        let present = take_byte(from)?;
        if present & !UNIQUE != 0 {
            return Err(Malformed::Number);
        }

        Ok(Self { unique: (present & UNIQUE != 0).then(|| Unique::decode(from)).transpose()?, ..self })
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        let present = take_byte(from)?;
        let has = |part: u8| present & part != 0;
        let take_dedup = |from: &mut Bytes| Ok(Dedup { key: KeyHash::decode(from)?, window_ms: take_number(from)? });
        let take_record = |from: &mut Bytes| -> Result<RecordOptions, Malformed> {
            Ok(RecordOptions { partition: take_number_u32(from)?, timestamp_ms: take_optional(from, take_number)? })
        };

        let max_messages = has(MAX_MESSAGES).then(|| take_number(from)).transpose()?;
        let max_bytes = has(MAX_BYTES).then(|| take_number(from)).transpose()?;
        let dedup = has(DEDUP).then(|| -> Result<Dedup, Malformed> { take_dedup(from) }).transpose()?;
        let order = has(ORDER).then(|| DeliveryOrder::decode(from)).transpose()?.unwrap_or_default();
        Ok(Self {
            max_messages,
            max_bytes,
            dedup,
            order,
            max_messages_per_key: if order.full_key().is_some() { take_optional(from, take_number)? } else { None },
            delay_key: has(DELAY_KEY).then(|| KeyHash::decode(from)).transpose()?,
            due_at: has(DUE_AT).then(|| take_number(from)).transpose()?,
            death: has(DEATH).then(|| Arrival::decode(from)?.death().ok_or(Malformed::Number)).transpose()?,
            record: has(RECORD).then(|| take_record(from)).transpose()?,
            unique: None,
        })
    }
}
