//! Copies are messages that were stored again: returned, dead-lettered, requeued, or released after their delay. Each
//! refers to the body that the first publish wrote. A message with a key or a priority, or a binding's dead letter, is a
//! copy from the start, because a run has no room for that. Copies are kept in blocks of 64, which are shared with
//! snapshots and copied on write.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::limits::COPIES_PER_BLOCK;
use crate::options::{Arrival, ArrivalParts, Death, DeliveryOrder, QueueKey};
use crate::reference::Reference;

/// Memory used by a block, excluding its copies.
const BLOCK_BYTES: u64 = 72;

/// Memory used by the table once it has a block: the first node of its tree has capacity for eleven.
const TREE_BYTES: u64 = 232;

/// Memory used per copy.
const COPY_BYTES: u64 = size_of::<MessageCopy>() as u64;

/// A message that was stored again. Its policy, headers and body are still read from the first publish in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageCopy {
    /// Its sequence in this channel.
    pub sequence: u64,
    /// When this copy was stored, in nanoseconds.
    pub time: u64,
    /// When it expires, in nanoseconds; 0 means never. This overrides the expiration in the published policy.
    pub expires_at: u64,
    pub(crate) extra: Extra,
    pub(crate) body: Reference,
    /// How many times it was received and returned. The next consumer sees this count plus one.
    pub receive_count: u32,
    /// Its size.
    pub(crate) bytes: u32,
    /// Whether the published policy no longer applies: no receive limit, no dead-letter channel, no expiration.
    pub cleared_policy: bool,
    /// Whether it counts as newly sent at [`MessageCopy::time`], because it was released after a delay or requeued.
    pub fresh: bool,
    /// Whether it was dead-lettered because it expired, instead of at its receive limit.
    pub has_expired: bool,
    /// The [parts](Arrival::to_parts) of its arrival. As one field they would need padding.
    pub(crate) arrival_tag: u8,
    pub(crate) arrival_value: u32,
}

/// What a copy has in 16 more bytes. A dead letter needs no key, so the two can share them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Extra {
    /// The channel from which it was dead-lettered.
    ReroutedFrom(Arc<str>),
    /// The rest of its key, or 0.
    KeyRest(u64),
}

impl MessageCopy {
    /// Returns a message that counts as newly sent at `time`, and never expires.
    pub(crate) fn new(body: Reference, bytes: u32, time: u64, arrival: Arrival) -> Self {
        let parts = arrival.to_parts();
        Self {
            sequence: 0,
            time,
            expires_at: 0,
            extra: Extra::KeyRest(parts.key_rest),
            body,
            receive_count: 0,
            bytes,
            cleared_policy: arrival.death().is_some(),
            fresh: true,
            has_expired: false,
            arrival_tag: parts.tag,
            arrival_value: parts.value,
        }
    }

    /// Records the channel from which it was dead-lettered, if there is one. It then keeps only a short key.
    pub(crate) fn with_source(self, source: Option<Arc<str>>) -> Self {
        let Some(source) = source else { return self };

        let copy = if self.key_rest() == 0 { self } else { Self { arrival_tag: 0, arrival_value: 0, ..self } };
        Self { extra: Extra::ReroutedFrom(source), ..copy }
    }

    /// Returns the channel from which it was dead-lettered.
    #[must_use]
    pub fn rerouted_from(&self) -> Option<&Arc<str>> {
        if let Extra::ReroutedFrom(source) = &self.extra { Some(source) } else { None }
    }

    pub(crate) fn key_rest(&self) -> u64 {
        if let Extra::KeyRest(rest) = self.extra { rest } else { 0 }
    }

    /// Returns its delivery order. Below level 5, that of a dead letter is dormant until the message is redriven.
    #[must_use]
    pub fn order(&self) -> DeliveryOrder {
        if self.cleared_policy { DeliveryOrder::Arrival } else { self.arrival().order() }
    }

    /// Returns the record of a dead letter. One that died below level 5 has none.
    #[must_use]
    pub fn death(&self) -> Option<Death> {
        self.arrival().death()
    }

    /// Whether it is a dead letter of the broker or of a binding.
    fn is_dead_letter(&self) -> bool {
        self.rerouted_from().is_some() || self.death().is_some()
    }

    /// Returns what it arrived as.
    pub(crate) fn arrival(&self) -> Arrival {
        let parts = ArrivalParts { tag: self.arrival_tag, value: self.arrival_value, key_rest: self.key_rest() };
        Arrival::from_parts(parts).unwrap_or_default()
    }

    /// Whether it has a key or a priority that applies.
    pub(crate) fn is_ordered(&self) -> bool {
        self.arrival_tag != 0 && !self.cleared_policy
    }

    /// When the background sweep should remove it, in nanoseconds; 0 means never. Dead letters stay until a consumer
    /// polls for them.
    pub(crate) fn sweep_at(&self) -> u64 {
        if self.cleared_policy { 0 } else { self.expires_at }
    }
}

const _: () =
    assert!(size_of::<MessageCopy>() <= 64, "the memory budget assumes 64 bytes per copy, including its sequence");

/// The copies that one settlement removed.
#[derive(Default)]
pub(crate) struct RemovedCopies {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    /// How many of them had a key or a priority.
    pub(crate) ordered: u32,
}

/// All copies of one channel. Most channels have none, and need only the pointer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies(Option<Box<CopyTable>>);

#[derive(Clone, Debug, Default)]
struct CopyTable {
    /// Keyed by each block's first sequence when it was created or restored. The first copies may have been removed
    /// since.
    blocks: BTreeMap<u64, Arc<Vec<MessageCopy>>>,
    /// Number of copies in all blocks.
    count: u64,
    /// How many of them are dead letters.
    dead_letters: u64,
    keyed: KeyedCounts,
}

/// How many of a queue's unsettled messages have a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyedCounts {
    /// All of them.
    pub all: u64,
    /// Those with a short key.
    pub short: u64,
}

impl KeyedCounts {
    /// Returns what a key is compared as. While the queue has short keys, all keys are shortened, so that a message from
    /// before an upgrade stays ahead of the later ones of its key.
    #[must_use]
    #[inline]
    pub fn comparable(self, key: QueueKey) -> QueueKey {
        if self.short > 0 { key.shortened() } else { key }
    }

    fn add(&mut self, copy: &MessageCopy) {
        let Some(key) = copy.order().key() else { return };
        self.all += 1;
        self.short += u64::from(key.is_short());
    }

    fn remove(&mut self, key: QueueKey) {
        self.all -= 1;
        self.short -= u64::from(key.is_short());
    }
}

impl CopyTable {
    /// Returns the key of the block that may hold `sequence`, or `sequence` if all blocks come later.
    fn block_key(&self, sequence: u64) -> u64 {
        self.blocks.range(..=sequence).next_back().map_or(sequence, |(key, _)| *key)
    }
}

impl Copies {
    /// Appends a copy.
    pub(crate) fn push(&mut self, copy: MessageCopy) {
        let table = self.0.get_or_insert_default();
        table.count += 1;
        table.dead_letters += u64::from(copy.is_dead_letter());
        table.keyed.add(&copy);
        if let Some(mut last) = table.blocks.last_entry()
            && last.get().len() < COPIES_PER_BLOCK
        {
            Arc::make_mut(last.get_mut()).push(copy);
            return;
        }
        table.blocks.insert(copy.sequence, Arc::new(vec![copy]));
    }

    /// The copy with this sequence.
    pub(crate) fn find(&self, sequence: u64) -> Option<&MessageCopy> {
        let (_, block) = self.0.as_ref()?.blocks.range(..=sequence).next_back()?;
        let index = block.binary_search_by_key(&sequence, |copy| copy.sequence).ok()?;
        block.get(index)
    }

    /// Removes the copies in `[first, end)`, and passes the key of each that has one to `on_key`.
    pub(crate) fn settle(&mut self, first: u64, end: u64, mut on_key: impl FnMut(QueueKey)) -> RemovedCopies {
        let mut removed = RemovedCopies::default();
        let Some(table) = &mut self.0 else { return removed };
        let from = table.block_key(first);
        let mut empty = Vec::new();
        for (key, block) in table.blocks.range_mut(from..end) {
            let low = block.partition_point(|copy| copy.sequence < first);
            let high = block.partition_point(|copy| copy.sequence < end);
            if low == high {
                continue;
            }
            let copies = Arc::make_mut(block);
            for copy in copies.drain(low..high) {
                removed.count += 1;
                removed.bytes += u64::from(copy.bytes);
                removed.ordered += u32::from(copy.is_ordered());
                table.dead_letters -= u64::from(copy.is_dead_letter());

                if let Some(key) = copy.order().key() {
                    table.keyed.remove(key);
                    on_key(key);
                }
            }
            if copies.is_empty() {
                empty.push(*key);
            } else if copies.len() < copies.capacity() / 4 {
                copies.shrink_to(copies.len() * 2);
            }
        }
        for key in empty {
            table.blocks.remove(&key);
        }
        table.count -= removed.count;
        if table.blocks.is_empty() {
            self.0 = None;
        }
        removed
    }

    /// Returns the number of copies in `[first, end)`.
    pub(crate) fn count_in(&self, first: u64, end: u64) -> u64 {
        let Some(table) = self.0.as_ref().filter(|_| first < end) else { return 0 };
        let from = table.block_key(first);
        let below = |block: &[MessageCopy], bound| block.partition_point(|copy| copy.sequence < bound);
        table.blocks.range(from..end).map(|(_, block)| (below(block, end) - below(block, first)) as u64).sum()
    }

    /// Returns the number of copies.
    pub(crate) fn count(&self) -> u64 {
        self.0.as_ref().map_or(0, |table| table.count)
    }

    /// Returns how many of the copies are dead letters.
    pub(crate) fn dead_letters(&self) -> u64 {
        self.0.as_ref().map_or(0, |table| table.dead_letters)
    }

    /// Returns how many of the copies have a key.
    pub(crate) fn keyed(&self) -> KeyedCounts {
        self.0.as_ref().map(|table| table.keyed).unwrap_or_default()
    }

    /// Returns the memory that `count` of the copies use.
    pub(crate) fn share_of_bytes(&self, count: u32) -> u64 {
        if count == 0 { 0 } else { self.index_bytes() * u64::from(count) / self.count() }
    }

    /// Returns the memory used by the copies.
    pub(crate) fn index_bytes(&self) -> u64 {
        let Some(table) = &self.0 else { return 0 };
        TREE_BYTES + table.count * COPY_BYTES + table.blocks.len() as u64 * BLOCK_BYTES
    }

    /// Returns the first block whose key is at or after `sequence`, with that key.
    pub(crate) fn block_from(&self, sequence: u64) -> Option<(u64, &[MessageCopy])> {
        self.0.as_ref()?.blocks.range(sequence..).next().map(|(first, block)| (*first, block.as_slice()))
    }

    /// Returns all blocks in ascending order.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &Arc<Vec<MessageCopy>>> {
        self.0.iter().flat_map(|table| table.blocks.values())
    }

    /// Returns all copies in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &MessageCopy> {
        self.blocks().flat_map(|block| block.iter())
    }

    /// Returns the copies from sequence `first` on, in ascending order.
    pub(crate) fn iter_from(&self, first: u64) -> impl Iterator<Item = &MessageCopy> {
        let blocks = self.0.iter().flat_map(move |table| table.blocks.range(table.block_key(first)..));
        blocks.flat_map(move |(_, block)| &block[block.partition_point(|copy| copy.sequence < first)..])
    }

    /// Restores a block from a snapshot. Returns `None` if it is not a valid successor of the blocks restored so far.
    pub(crate) fn restore_block(&mut self, copies: Vec<MessageCopy>, next: u64) -> Option<()> {
        if copies.len() > COPIES_PER_BLOCK {
            return None;
        }
        let first = copies.first()?.sequence;
        let last_block = self.0.as_ref().and_then(|table| table.blocks.last_key_value());
        let mut previous = last_block.and_then(|(_, block)| block.last()).map_or(0, |copy| copy.sequence);
        for copy in &copies {
            if copy.sequence <= previous || copy.sequence >= next {
                return None;
            }
            previous = copy.sequence;
        }
        let table = self.0.get_or_insert_default();
        table.count += copies.len() as u64;
        table.dead_letters += copies.iter().filter(|copy| copy.is_dead_letter()).count() as u64;
        copies.iter().for_each(|copy| table.keyed.add(copy));
        table.blocks.insert(first, Arc::new(copies));
        Some(())
    }
}
