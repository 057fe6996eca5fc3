//! A channel's name, id and kind. This module checks that a name is UTF-8 of bounded length; the API layer decides
//! which characters clients may use.

use std::collections::BTreeSet;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;

use crate::limits::MAX_NAME_BYTES;

/// The name of the audit trail. Clients cannot send to it, because it starts with a dot.
pub const AUDIT_CHANNEL: &str = ".audit";

/// Identifies one incarnation of a channel: if it is deleted and created again, the same name gets a new id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelId(pub u64);

/// The kind of a channel. Channels of different kinds may have the same name and are unrelated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Kind {
    /// Stored; each message goes to one consumer.
    Queue = 1,
    /// Stored; each subscriber has its own cursor.
    EventsStore = 2,
    /// Not stored; listed in the catalog only if it was created explicitly.
    Events = 3,
    /// Not stored; listed in the catalog only if it was created explicitly.
    Commands = 4,
    /// Not stored; listed in the catalog only if it was created explicitly.
    Queries = 5,
    /// Not stored; its documents say to which queues its messages are routed. Needs level 9.
    Exchange = 6,
}

impl Kind {
    /// Every kind, in the order of their numbers.
    pub const ALL: [Self; 6] =
        [Self::Queue, Self::EventsStore, Self::Events, Self::Commands, Self::Queries, Self::Exchange];

    /// The kinds that KubeMQ's own API has.
    pub const NATIVE: [Self; 5] = [Self::Queue, Self::EventsStore, Self::Events, Self::Commands, Self::Queries];

    /// Whether messages of this kind are stored.
    #[must_use]
    pub fn is_stored(self) -> bool {
        matches!(self, Self::Queue | Self::EventsStore)
    }

    /// The name that clients and operators use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queues",
            Self::EventsStore => "events_store",
            Self::Events => "events",
            Self::Commands => "commands",
            Self::Queries => "queries",
            Self::Exchange => "exchanges",
        }
    }

    /// The number that encodes this kind.
    pub(crate) fn number(self) -> u8 {
        self as u8
    }

    /// Returns the kind's index in a table of all kinds.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.number() - 1)
    }

    /// The kind with this number.
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }
}

/// Why a channel name is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// It is empty.
    #[error("channel name is empty")]
    Empty,
    /// It has more than [`MAX_NAME_BYTES`] bytes.
    #[error("channel name is longer than {MAX_NAME_BYTES} bytes")]
    TooLong,
    /// It is not UTF-8.
    #[error("channel name is not valid UTF-8")]
    NotUtf8,
}

/// A channel name inside an operation: 1 to [`MAX_NAME_BYTES`] bytes of UTF-8, a slice of the operation's bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Bytes);

impl Name {
    /// Checks and copies a name.
    pub fn new(name: &str) -> Result<Self, NameError> {
        Self::from_bytes(Bytes::copy_from_slice(name.as_bytes()))
    }

    /// Checks a name without copying it.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, NameError> {
        if bytes.is_empty() {
            return Err(NameError::Empty);
        }
        if bytes.len() > MAX_NAME_BYTES {
            return Err(NameError::TooLong);
        }
        if std::str::from_utf8(&bytes).is_err() {
            return Err(NameError::NotUtf8);
        }
        Ok(Self(bytes))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        // The name was validated when it was created, and is immutable.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// The name as bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl std::fmt::Debug for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

/// The channels of one kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    /// A hash map, because every message looks up its channel. A search in an ordered map would read more than ten
    /// names scattered across memory.
    #[expect(clippy::disallowed_types, reason = "the hasher is deterministic, and no result depends on the order")]
    by_name: std::collections::HashMap<Arc<str>, ChannelId, BuildHasherDefault<DefaultHasher>>,
    ids: BTreeSet<ChannelId>,
    /// The same in the order of the names. Only a change of a quota needs that, so the first one builds it.
    sorted: Option<BTreeSet<(SortKey, ChannelId)>>,
}

/// The first bytes of a name, as numbers. Sorting by them reads each name only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey(u128, u128);

impl SortKey {
    fn of(name: &str) -> Self {
        Self::padded(name, 0)
    }

    fn padded(name: &str, padding: u8) -> Self {
        let mut halves = [[padding; size_of::<u128>()]; 2];
        let length = name.len().min(size_of::<Self>());
        halves.as_flattened_mut()[..length].copy_from_slice(&name.as_bytes()[..length]);

        Self(u128::from_be_bytes(halves[0]), u128::from_be_bytes(halves[1]))
    }
}

impl Names {
    pub(crate) fn get(&self, name: &str) -> Option<ChannelId> {
        self.by_name.get(name).copied()
    }

    /// Adds a channel. Returns false if another channel has the same name.
    pub(crate) fn insert(&mut self, name: &Arc<str>, id: ChannelId) -> bool {
        self.ids.insert(id);
        if let Some(sorted) = &mut self.sorted {
            sorted.insert((SortKey::of(name), id));
        }
        self.by_name.insert(Arc::clone(name), id).is_none()
    }

    pub(crate) fn remove(&mut self, name: &str) {
        let Some(id) = self.by_name.remove(name) else { return };

        self.ids.remove(&id);
        if let Some(sorted) = &mut self.sorted {
            sorted.remove(&(SortKey::of(name), id));
        }
    }

    /// The ids of the channels whose names start with `prefix`, or with as much of it as a [`SortKey`] holds.
    pub(crate) fn ids_with_prefix(&mut self, prefix: &str) -> impl Iterator<Item = ChannelId> {
        let sort = || self.by_name.iter().map(|(name, id)| (SortKey::of(name), *id)).collect();
        let first = (SortKey::of(prefix), ChannelId(0));
        let last = (SortKey::padded(prefix, u8::MAX), ChannelId(u64::MAX));

        self.sorted.get_or_insert_with(sort).range(first..=last).map(|(_, id)| *id)
    }

    /// The ids of the channels from `first` on, in the order in which they were created.
    pub(crate) fn ids_from(&self, first: ChannelId) -> impl Iterator<Item = ChannelId> {
        self.ids.range(first..).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_validated() {
        let longest = "n".repeat(MAX_NAME_BYTES);
        for (name, expected) in [
            ("", Some(NameError::Empty)),
            ("orders", None),
            (longest.as_str(), None),
            (format!("{longest}n").as_str(), Some(NameError::TooLong)),
        ] {
            assert_eq!(Name::new(name).err(), expected, "{name}");
        }
        assert_eq!(Name::from_bytes(Bytes::from_static(&[0xff])).err(), Some(NameError::NotUtf8));
    }

    #[test]
    fn a_prefix_finds_the_channels_that_have_it_now() {
        let mut names = Names::default();
        for (name, id) in ["b.2", "a", "b", "b.1", "b.3", "c.b."].into_iter().zip(0..) {
            names.insert(&name.into(), ChannelId(id));
        }
        assert_eq!(names.ids_with_prefix("b.").count(), 3);

        names.remove("b.3");
        names.insert(&"b.0".into(), ChannelId(6));

        assert_eq!(Vec::from_iter(names.ids_with_prefix("b.")), [ChannelId(6), ChannelId(3), ChannelId(0)]);
        assert_eq!(names.ids_with_prefix("").count(), 6);
    }

    #[test]
    fn a_long_prefix_misses_no_channel() {
        let name = "é".repeat(40);
        let mut names = Names::default();
        names.insert(&name.as_str().into(), ChannelId(1));
        names.insert(&"other".into(), ChannelId(2));

        for length in (2..=name.len()).step_by(2) {
            assert_eq!(Vec::from_iter(names.ids_with_prefix(&name[..length])), [ChannelId(1)], "{length}");
        }
    }

    #[test]
    fn kinds_round_trip_through_their_numbers() {
        for (index, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(Kind::from_number(kind.number()), Some(kind));
            assert_eq!(kind.index(), index);
        }
        assert_eq!(Kind::from_number(0), None);
        assert_eq!(Kind::from_number(7), None);
    }
}
