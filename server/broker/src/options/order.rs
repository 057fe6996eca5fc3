//! What decides the turn of a message among the others in its queue.

use bytes::{BufMut, Bytes, BytesMut};

use super::QueueKey;
use crate::codec::{Malformed, put_number, take_byte, take_number_u32, take_word};
use crate::limits::{MAX_PRIORITY, MAX_RULE_PRIORITY};

const ARRIVAL: u8 = 0;
/// The tag of a fair message is this plus its priority.
const FAIR: u8 = 192;
const LAST_FAIR: u8 = FAIR + MAX_RULE_PRIORITY;
const KEY: u8 = 254;
const SHORT_KEY: u8 = 255;

/// When a message is delivered relative to the others in its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliveryOrder {
    /// In the order of arrival.
    #[default]
    Arrival,
    /// After all earlier messages with this key are settled. Unless the key is short, this needs level 9.
    Key(QueueKey),
    /// Before all messages of a lower priority. The value is from 1 to [`MAX_PRIORITY`], and needs level 9 above
    /// [`MAX_RULE_PRIORITY`].
    Priority(u8),
    /// In a turn of its key, before that key's messages of a lower priority. Needs level 9.
    Fair {
        /// The key, which is not short.
        key: QueueKey,
        /// From 0 to [`MAX_RULE_PRIORITY`].
        priority: u8,
    },
}

/// A [`DeliveryOrder`] or an [`Arrival`](super::Arrival) as plain numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArrivalParts {
    /// The variant, and the priority or the cause.
    pub tag: u8,
    /// The first bits of the key, or the attempts of a dead letter.
    pub value: u32,
    /// The rest of the key.
    pub key_rest: u64,
}

impl ArrivalParts {
    fn has_key_rest(tag: u8) -> bool {
        matches!(tag, KEY | FAIR..=LAST_FAIR)
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_u8(self.tag);
        put_number(out, u64::from(self.value));
        if Self::has_key_rest(self.tag) {
            out.put_u64_le(self.key_rest);
        }
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        let tag = take_byte(from)?;
        let value = take_number_u32(from)?;
        let key_rest = if Self::has_key_rest(tag) { take_word(from)? } else { 0 };
        Ok(Self { tag, value, key_rest })
    }
}

impl DeliveryOrder {
    /// Returns the priority, which is 0 unless the message has one.
    #[must_use]
    pub fn priority(self) -> u8 {
        match self {
            Self::Priority(priority) | Self::Fair { priority, .. } => priority,
            Self::Arrival | Self::Key(_) => 0,
        }
    }

    /// Returns the key, if the message has one.
    #[must_use]
    pub fn key(self) -> Option<QueueKey> {
        match self {
            Self::Key(key) | Self::Fair { key, .. } => Some(key),
            Self::Arrival | Self::Priority(_) => None,
        }
    }

    /// Returns the key, unless it is short. Only such keys are counted, and can wait.
    pub(crate) fn full_key(self) -> Option<QueueKey> {
        self.key().filter(|key| !key.is_short())
    }

    pub(super) fn to_parts(self) -> ArrivalParts {
        let tag = match self {
            Self::Arrival => ARRIVAL,
            Self::Key(key) if key.is_short() => SHORT_KEY,
            Self::Key(_) => KEY,
            Self::Priority(priority) => priority,
            Self::Fair { priority, .. } => FAIR + priority,
        };

        let key = self.key().unwrap_or_default();
        ArrivalParts { tag, value: key.first(), key_rest: key.rest() }
    }

    /// Returns `None` for an unknown tag, or a key that does not suit it.
    pub(super) fn from_parts(ArrivalParts { tag, value, key_rest }: ArrivalParts) -> Option<Self> {
        let key = QueueKey::new(value, key_rest);
        if key.is_short() == ArrivalParts::has_key_rest(tag) {
            return None;
        }

        match tag {
            ARRIVAL => Some(Self::Arrival),
            KEY | SHORT_KEY => Some(Self::Key(key)),
            FAIR..=LAST_FAIR => Some(Self::Fair { key, priority: tag - FAIR }),
            1..=MAX_PRIORITY => Some(Self::Priority(tag)),
            _ => None,
        }
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        self.to_parts().encode(out);
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Self::from_parts(ArrivalParts::decode(from)?).ok_or(Malformed::Number)
    }
}
