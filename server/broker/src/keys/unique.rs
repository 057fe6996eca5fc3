//! The unique keys of the messages in queues. A message holds its key from when it arrives until it leaves its queue.
//!
//! Only a send can be a duplicate. A message that is returned to work is always stored, so several may hold one key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::table::{ChannelKey, SHARDS, Sharded, Table};
use crate::codec::{put_number, take_byte, take_number};
use crate::name::ChannelId;
use crate::options::KeyHash;
use crate::reference::Reference;
use crate::sequences::Sequences;

/// The tags of [`Holder`] in a snapshot.
const STORED: u8 = 0;
const DELAYED: u8 = 1;

/// A message of a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Holder {
    /// The one with this sequence.
    Stored(u64),
    /// The delayed one with this body.
    Delayed(Reference),
}

/// A key, and since when its queue has had it without a gap, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldKey {
    pub(crate) key: KeyHash,
    pub(crate) since: u64,
}

/// A queue, and the sequence or the body of one of its messages.
type Slot = (ChannelId, u64);

impl Sharded for Slot {
    fn spread(&self) -> u64 {
        Reference::from_word(self.0.0.rotate_left(32) ^ self.1).spread()
    }
}

/// The messages that hold one key.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(4))]
struct Usage {
    since: u64,
    holders: u32,
}

/// The unique keys of all queues.
#[derive(Clone, Debug, Default)]
pub(crate) struct UniqueKeys {
    stored: Table<Slot, KeyHash>,
    delayed: Table<Slot, KeyHash>,
    usage: Table<ChannelKey, Usage>,
    /// The number of keys of each queue that has any. It spares the other queues a lookup for each message.
    counts: Arc<BTreeMap<ChannelId, u64>>,
}

impl UniqueKeys {
    /// Returns since when a queue has had this key, if it has it.
    pub(super) fn held_since(&self, queue: ChannelId, key: KeyHash) -> Option<u64> {
        self.usage.get(&(key, queue)).map(|usage| usage.since)
    }

    /// Returns the key of a message.
    pub(crate) fn key_of(&self, queue: ChannelId, holder: Holder) -> Option<KeyHash> {
        match holder {
            Holder::Stored(sequence) => self.stored.get(&(queue, sequence)),
            Holder::Delayed(body) => self.delayed.get(&(queue, body.word())),
        }
    }

    /// Records the key of a new message, if it has one. If other messages hold the key, its time stays.
    #[inline]
    pub(crate) fn add(&mut self, queue: ChannelId, holder: Holder, held: Option<HeldKey>) {
        let Some(HeldKey { key, since }) = held.filter(|_| self.key_of(queue, holder).is_none()) else { return };
        match holder {
            Holder::Stored(sequence) => self.stored.insert((queue, sequence), key),
            Holder::Delayed(body) => self.delayed.insert((queue, body.word()), key),
        };

        let usage = self.usage.get(&(key, queue)).unwrap_or(Usage { since, holders: 0 });
        if self.usage.insert((key, queue), Usage { holders: usage.holders.saturating_add(1), ..usage }).is_none() {
            *Arc::make_mut(&mut self.counts).entry(queue).or_default() += 1;
        }
    }

    /// Takes the key from a message whose delay has ended or was canceled.
    pub(crate) fn take_delayed(&mut self, queue: ChannelId, body: Reference) -> Option<HeldKey> {
        let key = self.delayed.remove(&(queue, body.word()))?;
        let since = self.held_since(queue, key)?;

        self.remove_holder(queue, key);
        Some(HeldKey { key, since })
    }

    /// Takes the keys from messages that have left a queue.
    #[inline]
    pub(crate) fn settle(&mut self, queue: ChannelId, sequences: &Sequences) {
        if !self.counts.contains_key(&queue) {
            return;
        }

        // A purge may remove far more messages than have a key.
        let keys: Vec<KeyHash> = if sequences.len() > self.stored.len() + u64::from(SHARDS) {
            take_where(&mut self.stored, |(id, sequence)| id == queue && sequences.contains(sequence))
        } else {
            sequences.iter().filter_map(|sequence| self.stored.remove(&(queue, sequence))).collect()
        };
        keys.into_iter().for_each(|key| self.remove_holder(queue, key));
    }

    /// Removes the keys of a deleted queue.
    pub(crate) fn forget_channel(&mut self, queue: ChannelId) {
        if self.counts.contains_key(&queue) {
            let stored = take_where(&mut self.stored, |(id, _)| id == queue);
            let delayed = take_where(&mut self.delayed, |(id, _)| id == queue);
            stored.into_iter().chain(delayed).for_each(|key| self.remove_holder(queue, key));
        }
    }

    fn remove_holder(&mut self, queue: ChannelId, key: KeyHash) {
        if let Some(usage) = self.usage.get(&(key, queue)).filter(|usage| usage.holders > 1) {
            self.usage.insert((key, queue), Usage { holders: usage.holders - 1, ..usage });
            return;
        }

        self.usage.remove(&(key, queue));
        let counts = Arc::make_mut(&mut self.counts);
        match counts.get_mut(&queue) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(&queue),
        }
    }

    pub(super) fn next_shard(&self, from: u16) -> Option<u16> {
        self.stored.next_shard(from).into_iter().chain(self.delayed.next_shard(from)).min()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.stored.bytes() + self.delayed.bytes() + self.usage.bytes()
    }

    /// Encodes the messages of one shard as the contents of snapshot records. The other tables follow from them.
    pub(crate) fn encode(&self, shard: u16) -> Vec<BytesMut> {
        let encode = |tag: u8, table: &Table<Slot, KeyHash>| {
            table.encode(shard, |out, (queue, number), key| {
                out.put_u8(tag);
                key.encode(out);
                for number in [queue.0, number, self.held_since(queue, key).unwrap_or_default()] {
                    put_number(out, number);
                }
            })
        };

        [encode(STORED, &self.stored), encode(DELAYED, &self.delayed)].concat()
    }

    /// Restores the keys of one snapshot record. Returns `None` if it is malformed or repeats a message.
    pub(crate) fn restore(&mut self, record: &mut Bytes) -> Option<()> {
        while !record.is_empty() {
            let tag = take_byte(record).ok()?;
            let key = KeyHash::decode(record).ok()?;
            let queue = ChannelId(take_number(record).ok()?);
            let number = take_number(record).ok()?;
            let since = take_number(record).ok()?;
            let holder = match tag {
                STORED => Holder::Stored(number),
                DELAYED => Holder::Delayed(Reference::from_word(number)),
                _ => return None,
            };

            self.key_of(queue, holder).is_none().then_some(())?;
            self.add(queue, holder, Some(HeldKey { key, since }));
        }
        Some(())
    }
}

/// Removes the entries that `is_taken` accepts, and returns their keys.
fn take_where(table: &mut Table<Slot, KeyHash>, is_taken: impl Fn(Slot) -> bool) -> Vec<KeyHash> {
    let mut keys = Vec::new();
    for shard in 0..SHARDS {
        table.retain(shard, |slot, key| {
            let is_taken = is_taken(*slot);
            keys.extend(is_taken.then_some(*key));
            !is_taken
        });
    }
    keys
}
