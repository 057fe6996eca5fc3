//! What the state knows about a pack: a compressed copy of a topic's events, which replaces their runs in the index.
//!
//! A pack is stored in the log like any other body. The state never decodes it, and knows neither its keys nor its gaps.

use std::ops::{Add, Range};

use bytes::{Bytes, BytesMut};

use crate::codec::{Malformed, put_number, take_number, take_number_u32};
use crate::objects::PackObject;
use crate::reference::Reference;

/// The amount of some packed events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of events.
    pub count: u64,
    /// Their original size.
    pub bytes: u64,
    /// Their compressed size.
    pub stored: u64,
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }
}

impl Size {
    /// Subtracts each figure, down to 0.
    #[must_use]
    pub fn saturating_sub(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    /// Returns the lower of each figure.
    pub(crate) fn min(self, other: Self) -> Self {
        self.combine(other, u64::min)
    }

    /// Returns `part / whole` of each figure, rounded down.
    pub(crate) fn scaled(self, part: u64, whole: u64) -> Self {
        self.combine(self, |figure, _| scale(figure, part, whole))
    }

    fn combine(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            count: combine(self.count, other.count),
            bytes: combine(self.bytes, other.bytes),
            stored: combine(self.stored, other.stored),
        }
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        for figure in [self.count, self.bytes, self.stored] {
            put_number(out, figure);
        }
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self { count: take_number(from)?, bytes: take_number(from)?, stored: take_number(from)? })
    }
}

/// Returns `value * part / whole`, rounded down.
pub(crate) fn scale(value: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(part) / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

/// Like [`scale`], but rounded up.
pub(crate) fn scale_up(value: u64, part: u64, whole: u64) -> u64 {
    u64::try_from((u128::from(value) * u128::from(part)).div_ceil(whole.max(1).into())).unwrap_or(u64::MAX)
}

/// What a pack covers. The packs of a topic are in the order in which their events were stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackSummary {
    /// The sequence of its first event in the topic's channel, or `end` if only partitions hold its events.
    pub first: u64,
    /// The events of later packs have this sequence in the topic's channel, or a higher one.
    pub end: u64,
    /// Where its last event was first stored in the log.
    pub last_body: Reference,
    /// When its first event was stored, in nanoseconds.
    pub first_time: u64,
    /// When its last event was stored, in nanoseconds.
    pub last_time: u64,
    /// The earliest time from which one of its tombstones expires, in nanoseconds; 0 if none does.
    pub tombstone_time: u64,
    /// Its size before compression.
    pub bytes: u32,
}

impl PackSummary {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let Self { first, end, last_body, first_time, last_time, tombstone_time, bytes } = *self;

        for number in [first, end, last_body.word(), first_time, last_time, tombstone_time, bytes.into()] {
            put_number(out, number);
        }
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self {
            first: take_number(from)?,
            end: take_number(from)?,
            last_body: Reference::from_word(take_number(from)?),
            first_time: take_number(from)?,
            last_time: take_number(from)?,
            tombstone_time: take_number(from)?,
            bytes: take_number_u32(from)?,
        })
    }

    /// Returns what this pack and the next one cover together.
    pub(crate) fn join(self, next: Self) -> Self {
        let tombstone_times = [self.tombstone_time, next.tombstone_time].into_iter().filter(|time| *time > 0);

        Self {
            first: if self.first < self.end { self.first } else { next.first },
            first_time: self.first_time,
            tombstone_time: tombstone_times.min().unwrap_or(0),
            bytes: self.bytes.saturating_add(next.bytes),
            ..next
        }
    }

    /// Returns whether this pack may come after `before`.
    pub(crate) fn follows(&self, before: &Self) -> bool {
        before.end <= self.first && before.last_body < self.last_body
    }
}

/// A pack in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pack {
    /// Its first part.
    pub body: Reference,
    /// The number of its parts, which are consecutive; never 0.
    pub parts: u16,
    /// The size of those parts.
    pub stored_bytes: u32,
    /// What it covers.
    pub summary: PackSummary,
    /// Where its blocks are if it is offloaded. Its parts are then only the two copies of its directory.
    pub object: Option<PackObject>,
}

/// Packed events of one channel that are to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedRange {
    /// Their sequences, which may include gaps.
    pub sequences: Range<u64>,
    /// An estimate of their number; never 0.
    pub count: u64,
    /// An estimate of their original size.
    pub bytes: u64,
}

/// How far a topic is compacted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleanPoint {
    /// No event below this sequence has an older one with the same key.
    pub sequence: u64,
    /// Identifies what served as the key. For any other key, nothing is clean.
    pub key_source: u64,
}
