//! The cursors of an events-store channel: one for each client that subscribes without a group, and one for each
//! consumer group. This module knows only names and sequences; the channel ensures that a cursor is within range.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, put_number, take_byte, take_bytes, take_number};
use crate::name::{Name, NameError};
use crate::start_history::StartHistory;

const CLIENT: u8 = 1;
const GROUP: u8 = 2;

/// Memory used per cursor, including its share of the tree nodes but excluding the subscriber's name.
const CURSOR_BYTES: u64 = 64;

/// Memory used per start history, including its share of the tree nodes and a name of typical length.
const HISTORY_BYTES: u64 = 104;

/// Memory used once there is a cursor: one tree node with capacity for eleven.
const TREE_BYTES: u64 = 336;

/// Identifies the owner of a cursor: a single client, or a consumer group as a whole. A client and a group with the
/// same name are different subscribers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriberKey(Bytes);

impl SubscriberKey {
    /// Returns the key of a client that subscribes without a group.
    #[must_use]
    pub fn client(id: &Name) -> Self {
        Self::new(CLIENT, id.as_bytes())
    }

    /// Returns the key of a consumer group, which is independent of its members.
    #[must_use]
    pub fn group(name: &Name) -> Self {
        Self::new(GROUP, name.as_bytes())
    }

    fn new(tag: u8, name: &[u8]) -> Self {
        let mut key = BytesMut::with_capacity(1 + name.len());
        key.put_u8(tag);
        key.put_slice(name);
        Self(key.freeze())
    }

    /// Whether it is a group.
    #[must_use]
    pub fn is_group(&self) -> bool {
        self.0.first() == Some(&GROUP)
    }

    /// Returns the name of the client or group.
    #[must_use]
    pub fn name(&self) -> &str {
        // The key was built from a valid name, so it is UTF-8.
        self.0.get(1..).and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_key(out, &self.0);
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let key = take_bytes(from)?;
        match key.first() {
            Some(&(CLIENT | GROUP)) => {
                Name::from_bytes(key.slice(1..))?;
                Ok(Self(key))
            }
            Some(other) => Err(DecodeError::UnknownSubscriberType(*other)),
            None => Err(DecodeError::Name(NameError::Empty)),
        }
    }
}

impl std::fmt::Debug for SubscriberKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.is_group() { "group" } else { "client" };
        write!(f, "{kind} {:?}", self.name())
    }
}

pub(crate) fn put_key(out: &mut BytesMut, key: &[u8]) {
    put_number(out, key.len() as u64);
    out.put_slice(key);
}

/// Where a subscriber starts if it has no cursor yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// After the last stored event.
    New,
    /// At the first stored event.
    First,
    /// At the last stored event.
    Last,
    /// At this sequence. If the first stored event is later, at that event; if the sequence does not exist yet, after
    /// the last stored event.
    At(u64),
}

impl Start {
    pub(crate) fn encode(self, out: &mut BytesMut) {
        let (tag, sequence) = match self {
            Self::New => (1, 0),
            Self::First => (2, 0),
            Self::Last => (3, 0),
            Self::At(sequence) => (4, sequence),
        };
        out.put_u8(tag);
        put_number(out, sequence);
    }

    pub(crate) fn decode(tag: u8, sequence: u64) -> Result<Self, DecodeError> {
        match (tag, sequence) {
            (1, 0) => Ok(Self::New),
            (2, 0) => Ok(Self::First),
            (3, 0) => Ok(Self::Last),
            (4, sequence) => Ok(Self::At(sequence)),
            (1..=3, _) => Err(DecodeError::Number),
            (other, _) => Err(DecodeError::UnknownStart(other)),
        }
    }
}

/// The start position of a subscriber that may already have a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartRequest {
    /// The position.
    pub start: Start,
    /// Whether the subscriber named a sequence itself. A time also resolves to one.
    pub is_sequence: bool,
    /// Whether the position wins over any cursor that was not just reset.
    pub is_forced: bool,
}

impl StartRequest {
    pub(crate) fn encode(self, out: &mut BytesMut) {
        self.start.encode(out);
        out.put_slice(&[u8::from(self.is_sequence), u8::from(self.is_forced)]);
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let start = Start::decode(take_byte(from)?, take_number(from)?)?;
        let is_sequence = take_byte(from)?;
        let is_forced = take_byte(from)?;

        if is_sequence > 1 || is_forced > 1 {
            return Err(DecodeError::Number);
        }
        Ok(Self { start, is_sequence: is_sequence == 1, is_forced: is_forced == 1 })
    }
}

/// A subscriber's cursor together with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorInfo<'a> {
    /// The id of a client without a group, or the name of a consumer group.
    pub name: &'a str,
    /// Whether it is a group.
    pub is_group: bool,
    /// The sequence of the last event recorded as delivered.
    pub after: u64,
    /// When it was last used, in nanoseconds.
    pub last_used: u64,
}

/// One subscriber's position in the channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The sequence of the last event that the subscriber received.
    pub(crate) after: u64,
    /// When it was last used, in nanoseconds.
    pub(crate) last_used: u64,
}

impl Cursor {
    fn is_stale(&self, first: u64, before: u64) -> bool {
        self.last_used < before && self.after.saturating_add(1) < first
    }
}

/// The cursors of all subscribers of one channel. Most channels have none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursors(Option<Box<CursorTable>>);

#[derive(Clone, Debug, Default)]
struct CursorTable {
    by_subscriber: BTreeMap<Box<[u8]>, Cursor>,
    /// Total length of all names.
    name_bytes: u64,
    /// The generations of the cursors, except those that are 0.
    generations: BTreeMap<Box<[u8]>, u64>,
    /// The generation of the last removal by an operator. Every subscriber without a cursor has it, so that a late
    /// commit cannot bring a removed cursor back.
    removed_generation: u64,
    /// The start histories of the cursors that have one.
    histories: BTreeMap<Box<[u8]>, StartHistory>,
}

impl Cursors {
    pub(crate) fn get(&self, subscriber: &SubscriberKey) -> Option<u64> {
        self.0.as_ref()?.by_subscriber.get(subscriber.as_bytes()).map(|cursor| cursor.after)
    }

    /// Sets a subscriber's cursor, regardless of its previous value.
    pub(crate) fn set(&mut self, subscriber: &[u8], cursor: Cursor) {
        let table = self.0.get_or_insert_default();
        match table.by_subscriber.get_mut(subscriber) {
            Some(existing) => *existing = cursor,
            None => {
                table.name_bytes += subscriber.len() as u64;
                table.by_subscriber.insert(subscriber.into(), cursor);
                if table.removed_generation > 0 {
                    table.generations.insert(subscriber.into(), table.removed_generation);
                }
            }
        }
    }

    pub(crate) fn history(&self, subscriber: &SubscriberKey) -> StartHistory {
        let known = self.0.as_ref().and_then(|table| table.histories.get(subscriber.as_bytes()));
        known.copied().unwrap_or(StartHistory::UNKNOWN)
    }

    /// Sets the history of a subscriber, which must have a cursor.
    pub(crate) fn set_history(&mut self, subscriber: &SubscriberKey, history: StartHistory) {
        self.0.get_or_insert_default().histories.insert(subscriber.as_bytes().into(), history);
    }

    pub(crate) fn forget_history(&mut self, subscriber: &SubscriberKey) {
        if let Some(table) = &mut self.0 {
            table.histories.remove(subscriber.as_bytes());
        }
    }

    /// Returns all histories in the order of their keys.
    pub(crate) fn histories(&self) -> impl Iterator<Item = (&[u8], StartHistory)> {
        let all = self.0.iter().flat_map(|table| &table.histories);
        all.map(|(subscriber, history)| (&**subscriber, *history))
    }

    pub(crate) fn generation(&self, subscriber: &SubscriberKey) -> u64 {
        let Some(table) = &self.0 else { return 0 };
        match table.generations.get(subscriber.as_bytes()) {
            Some(generation) => *generation,
            None if table.removed_generation == 0 || table.by_subscriber.contains_key(subscriber.as_bytes()) => 0,
            None => table.removed_generation,
        }
    }

    /// Replaces or removes a subscriber's cursor, and starts a new generation of it.
    pub(crate) fn reset(&mut self, subscriber: &[u8], cursor: Option<Cursor>, generation: u64) {
        if let Some(cursor) = cursor {
            self.set(subscriber, cursor);
            self.0.get_or_insert_default().generations.insert(subscriber.into(), generation);
        } else if let Some(table) = &mut self.0
            && table.by_subscriber.remove(subscriber).is_some()
        {
            table.name_bytes -= subscriber.len() as u64;
            table.generations.remove(subscriber);
            table.histories.remove(subscriber);
            table.removed_generation = generation;
        }
    }

    /// Returns all generations that are not 0, in the order of their keys. That of the last removal has an empty key.
    pub(crate) fn generations(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let all = self.0.iter().flat_map(|table| {
            let own = table.generations.iter().map(|(subscriber, generation)| (&**subscriber, *generation));
            std::iter::once((&[][..], table.removed_generation)).chain(own)
        });
        all.filter(|(_, generation)| *generation > 0)
    }

    /// Restores an item of [`Cursors::generations`], after all cursors. Returns `None` if it has no cursor.
    pub(crate) fn restore_generation(&mut self, subscriber: &[u8], generation: u64) -> Option<()> {
        let table = self.0.get_or_insert_default();
        if subscriber.is_empty() {
            table.removed_generation = generation;
        } else {
            table.by_subscriber.get(subscriber)?;
            table.generations.insert(subscriber.into(), generation);
        }
        Some(())
    }

    /// Returns how many cursors [`Cursors::remove_stale`] would remove.
    pub(crate) fn count_stale(&self, first: u64, before: u64) -> usize {
        self.iter().filter(|(_, cursor)| cursor.is_stale(first, before)).count()
    }

    /// Removes the cursors that have not been used since `before` and whose next event has been trimmed, meaning that
    /// its sequence is below `first`.
    pub(crate) fn remove_stale(&mut self, first: u64, before: u64) {
        let Some(CursorTable { by_subscriber, name_bytes, generations, removed_generation, histories }) =
            self.0.as_deref_mut()
        else {
            return;
        };
        by_subscriber.retain(|subscriber, cursor| {
            let keep = !cursor.is_stale(first, before);
            if !keep {
                *name_bytes -= subscriber.len() as u64;
                generations.remove(subscriber);
                histories.remove(subscriber);
            }
            keep
        });
        if by_subscriber.is_empty() && *removed_generation == 0 {
            self.0 = None;
        }
    }

    /// Restores a cursor from a snapshot. Returns `None` if the cursors are not in ascending key order.
    pub(crate) fn restore(&mut self, subscriber: &[u8], cursor: Cursor) -> Option<()> {
        let last = self.0.as_ref().and_then(|table| table.by_subscriber.last_key_value());
        if last.is_some_and(|(before, _)| **before >= *subscriber) {
            return None;
        }
        self.set(subscriber, cursor);
        Some(())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |table| table.by_subscriber.len())
    }

    /// Returns all cursors in the order of their keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Cursor)> {
        let table = self.0.iter().flat_map(|table| &table.by_subscriber);
        table.map(|(subscriber, cursor)| (&**subscriber, *cursor))
    }

    /// Returns all cursors with the names of their subscribers.
    pub(crate) fn infos(&self) -> impl Iterator<Item = CursorInfo<'_>> {
        self.iter().map(|(subscriber, cursor)| CursorInfo {
            // Names were validated as UTF-8 when they were created.
            name: std::str::from_utf8(subscriber.get(1..).unwrap_or_default()).unwrap_or_default(),
            is_group: subscriber.first() == Some(&GROUP),
            after: cursor.after,
            last_used: cursor.last_used,
        })
    }

    /// Returns the memory used by the cursors.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |table| {
            let entries = (table.by_subscriber.len() + table.generations.len()) as u64;
            TREE_BYTES + entries * CURSOR_BYTES + table.histories.len() as u64 * HISTORY_BYTES + table.name_bytes
        })
    }
}

/// Encodes one cursor in the snapshot format.
pub(crate) fn put_cursor(out: &mut BytesMut, subscriber: &[u8], cursor: Cursor) {
    put_key(out, subscriber);
    put_number(out, cursor.after);
    put_number(out, cursor.last_used);
}
