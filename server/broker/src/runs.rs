//! Indexes a channel's messages as runs. A run is a range of consecutive sequences whose bodies are consecutive parts
//! of one entry, or the records of a Kafka batch that is stored whole, in one part. Runs are kept in blocks of 64, which
//! are shared with snapshots and copied on write. This module counts the unsettled messages of each block;
//! [`crate::settled`] knows which ones they are.
//!
//! A full block is sealed and never changes again. Its runs may be evicted from memory once both the on-disk index and
//! a durable snapshot have them. Whether they are resident is not part of the replicated state, and the result of
//! `apply` never depends on it. For that reason, a message that is settled in a sealed block counts as an equal share
//! of the block's unsettled bytes.

use std::collections::{BTreeMap, btree_map};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{append_checksum, take_byte, verify_block};
use crate::copies::Copies;
use crate::limits::{BATCH_UNIT_BYTES, RUNS_PER_BLOCK};
use crate::reference::Reference;

/// Format version of a block in the on-disk index.
const BLOCK_VERSION: u8 = 1;

/// The size of an entry's index in such a block.
const ENTRY_BYTES: usize = 6;

/// Memory used by a list of runs, excluding the runs.
const LIST_BYTES: u64 = 48;

/// Memory used by a sealed block, excluding its list: its counters and its slot in the tree.
const SEALED_BYTES: u64 = 72;

/// Memory used by the tree once a block is sealed: its first node has capacity for eleven.
const TREE_BYTES: u64 = 280;

/// Memory used per run.
const RUN_BYTES: u64 = size_of::<Run>() as u64;

/// Memory freed by evicting a sealed block.
pub(crate) const SEALED_LIST_BYTES: u64 = LIST_BYTES + RUNS_PER_BLOCK as u64 * RUN_BYTES;

/// Consecutive messages of one channel from one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// Sequence of the first message.
    pub first_sequence: u64,
    /// The part that contains the first message.
    pub body: Reference,
    /// If that part is a batch with all the messages: its size, rounded up to whole units. Otherwise 0.
    pub(crate) batch_units: u16,
    /// Number of messages; never 0.
    pub count: u16,
    /// Total size of the messages.
    pub bytes: u32,
}

const _: () = assert!(size_of::<Run>() == 24, "the memory budget assumes 24 bytes per run");

impl Run {
    /// Returns the size of the batch that holds all the messages, if there is one. It is slightly rounded up.
    pub(crate) fn batch_bytes(&self) -> Option<u32> {
        (self.batch_units > 0).then(|| u32::from(self.batch_units) * BATCH_UNIT_BYTES as u32)
    }

    /// Returns the first part and, above it, the size of a batch. Snapshots and the digest have both in one number.
    pub(crate) fn part_and_units(&self) -> u64 {
        u64::from(self.body.part()) | u64::from(self.batch_units) << u16::BITS
    }

    /// The sequence after the last message.
    pub(crate) fn end(&self) -> u64 {
        self.first_sequence + u64::from(self.count)
    }

    /// Returns the body reference of `sequence`, which must be in this run.
    #[must_use]
    pub fn reference(&self, sequence: u64) -> Reference {
        if self.batch_units > 0 {
            return self.body;
        }

        Reference::new(self.body.entry(), self.body.part() + (sequence - self.first_sequence) as u16)
    }

    /// Returns the body reference of the last message.
    fn last_body(&self) -> Reference {
        self.reference(self.end() - 1)
    }

    /// Returns the size of the messages `[first, end)`. Each gets an equal share of the run's total. If there is a
    /// remainder, the first messages get one extra byte, so that the shares add up to exactly the total.
    pub(crate) fn share(&self, first: u64, end: u64) -> u64 {
        let (from, to) = (first - self.first_sequence, end - self.first_sequence);
        let (bytes, count) = (u64::from(self.bytes), u64::from(self.count));
        let (each, rest) = (bytes / count, bytes % count);
        each * (to - from) + to.min(rest) - from.min(rest)
    }
}

/// The result of looking up a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunLookup<'a> {
    /// The run that holds the sequence, whether or not it is settled.
    Run(&'a Run),
    /// If the run exists, it is in the evicted block that starts at this sequence.
    Evicted(u64),
    /// No run holds the sequence.
    Missing,
}

/// A full block.
#[derive(Clone, Debug)]
pub(crate) struct Sealed {
    /// Its 64 runs, unless they are evicted.
    runs: Option<Arc<Vec<Run>>>,
    /// The entry of its last run.
    last_entry: u64,
    /// Total size of its unsettled messages.
    bytes: u64,
    /// Number of its unsettled messages.
    unsettled: u32,
    /// Checksum of its runs, used to verify a reloaded block.
    checksum: u32,
}

impl Sealed {
    /// Returns its runs, unless they are evicted.
    pub(crate) fn runs(&self) -> Option<&[Run]> {
        self.runs.as_deref().map(Vec::as_slice)
    }

    /// Like [`Self::runs`], for a caller that keeps them.
    pub(crate) fn shared_runs(&self) -> Option<Arc<Vec<Run>>> {
        self.runs.clone()
    }

    /// The entry of its last run.
    pub(crate) fn last_entry(&self) -> u64 {
        self.last_entry
    }

    /// Returns the number of its unsettled messages.
    pub(crate) fn unsettled(&self) -> u32 {
        self.unsettled
    }

    /// Returns the total size of its unsettled messages.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the checksum of its runs.
    pub(crate) fn checksum(&self) -> u32 {
        self.checksum
    }

    /// Removes `count` messages and returns their size, which is their proportional share of the unsettled bytes.
    fn remove_messages(&mut self, count: u64) -> u64 {
        let unsettled = u64::from(self.unsettled);
        debug_assert!(count <= unsettled, "settled more messages than were unsettled");
        let count = count.min(unsettled);
        let bytes = if count == unsettled { self.bytes } else { share(self.bytes, count, unsettled) };
        self.unsettled -= count as u32;
        self.bytes -= bytes;
        bytes
    }
}

/// Returns the size of all messages of these runs, settled or not.
fn total_bytes(runs: &[Run]) -> u64 {
    runs.iter().map(|run| u64::from(run.bytes)).sum()
}

/// Returns `bytes * count / all`, rounded down.
fn share(bytes: u64, count: u64, all: u64) -> u64 {
    (u128::from(bytes) * u128::from(count) / u128::from(all.max(1))) as u64
}

/// All runs of one channel.
#[derive(Clone, Debug, Default)]
pub(crate) struct Runs {
    /// Full blocks, keyed by their first sequence.
    sealed: BTreeMap<u64, Sealed>,
    /// The open block: up to 64 runs after all sealed ones. Never an empty list.
    open: Option<Arc<Vec<Run>>>,
    /// Number of unsettled messages in the open block.
    open_unsettled: u32,
    /// Number of sealed blocks whose runs are in memory.
    resident: u32,
}

/// A block that was sealed by appending a message.
#[derive(Debug)]
pub(crate) struct SealedBlock {
    /// The block's first sequence.
    pub(crate) first_sequence: u64,
    /// The encoded block, for the on-disk index.
    pub(crate) bytes: Bytes,
}

impl Runs {
    /// Appends messages. If that seals a block, the callback is used to get the size of each run's unsettled messages.
    pub(crate) fn push(&mut self, run: Run, unsettled: impl Fn(&Run) -> u64) -> Option<SealedBlock> {
        let mut sealed = None;
        if let Some(open) = &mut self.open {
            let joins = open.last().and_then(|before| joined(before, &run));
            if joins.is_some() || open.len() < RUNS_PER_BLOCK {
                let runs = Arc::make_mut(open);
                match (joins, runs.last_mut()) {
                    (Some(joined), Some(before)) => *before = joined,
                    _ => runs.push(run),
                }
                self.open_unsettled += u32::from(run.count);
                return None;
            }
            sealed = self.seal(unsettled);
        }
        self.open = Some(Arc::new(vec![run]));
        self.open_unsettled = run.count.into();
        sealed
    }

    fn seal(&mut self, unsettled: impl Fn(&Run) -> u64) -> Option<SealedBlock> {
        let runs = self.open.take()?;
        let bytes = runs.iter().map(unsettled).sum();
        let first_sequence = runs.first()?.first_sequence;
        let last_entry = runs.last()?.body.entry();
        let (block, checksum) = encode_run_block(&runs);
        self.sealed.insert(
            first_sequence,
            Sealed { runs: Some(runs), last_entry, bytes, unsettled: self.open_unsettled, checksum },
        );
        self.resident += 1;
        Some(SealedBlock { first_sequence, bytes: block })
    }

    /// Looks up the run that holds `sequence`, whether or not it is settled.
    pub(crate) fn find(&self, sequence: u64) -> RunLookup<'_> {
        let runs =
            match self.open.as_deref().filter(|open| open.first().is_some_and(|run| run.first_sequence <= sequence)) {
                Some(open) => open,
                None => match self.sealed.range(..=sequence).next_back() {
                    Some((_, Sealed { runs: Some(runs), .. })) => runs,
                    Some((first, _)) => return RunLookup::Evicted(*first),
                    None => return RunLookup::Missing,
                },
            };
        match runs.get(runs.partition_point(|run| run.end() <= sequence)) {
            Some(run) if run.first_sequence <= sequence => RunLookup::Run(run),
            _ => RunLookup::Missing,
        }
    }

    /// Settles `[first, end)`, which must be entirely unsettled; the sequences that are not in runs must be in
    /// `copies`. Returns the count and total size of the messages that were in runs. Blocks without unsettled messages
    /// are removed, and the sealed ones among them are added to `dropped`.
    pub(crate) fn settle(&mut self, first: u64, end: u64, copies: &Copies, dropped: &mut Vec<u64>) -> (u64, u64) {
        let (mut count, mut bytes) = (0, 0);
        let open_first = self.open_first();
        let sealed_end = end.min(open_first.unwrap_or(u64::MAX));
        if first < sealed_end {
            let from = self.sealed.range(..=first).next_back().map_or(first, |(key, _)| *key);
            let mut empty = Vec::new();
            let mut blocks = self.sealed.range_mut(from..sealed_end).peekable();
            while let Some((key, block)) = blocks.next() {
                let (low, high) = (first.max(*key), blocks.peek().map_or(sealed_end, |(next, _)| **next));
                let in_runs = (high - low) - copies.count_in(low, high);
                count += in_runs;
                bytes += block.remove_messages(in_runs);
                if block.unsettled == 0 {
                    self.resident -= u32::from(block.runs.is_some());
                    empty.push(*key);
                }
            }
            for key in empty {
                self.sealed.remove(&key);
                dropped.push(key);
            }
            if self.sealed.is_empty() {
                // An emptied tree keeps a node allocated; a new tree has none.
                self.sealed = BTreeMap::new();
            }
        }
        if open_first.is_some_and(|open| end > open)
            && let Some(open) = &self.open
        {
            let (in_runs, size) = measure(open, first, end);
            count += u64::from(in_runs);
            bytes += size;
            debug_assert!(in_runs <= self.open_unsettled, "settled more messages than were unsettled");
            self.open_unsettled = self.open_unsettled.saturating_sub(in_runs);
            if self.open_unsettled == 0 {
                self.open = None;
            }
        }
        (count, bytes)
    }

    /// Returns the first sequence of the open block.
    pub(crate) fn open_first(&self) -> Option<u64> {
        Some(self.open.as_ref()?.first()?.first_sequence)
    }

    /// Evicts up to `max_blocks` sealed blocks, newest first, whose entries are at or before `entry`. The first `keep`
    /// blocks stay in memory. Returns the number evicted.
    pub(crate) fn evict(&mut self, entry: u64, keep: usize, max_blocks: usize) -> usize {
        let Some(first) = self.sealed.keys().nth(keep).copied() else { return 0 };
        let resident = self.resident as usize;
        let mut evicted = 0;
        for (_, block) in self.sealed.range_mut(first..).rev() {
            if evicted == max_blocks || evicted == resident {
                break;
            }
            if block.last_entry <= entry {
                evicted += usize::from(block.runs.take().is_some());
            }
        }
        self.resident -= evicted as u32;
        evicted
    }

    /// Whether [`Runs::evict`] may find a block to evict. False positives are possible.
    pub(crate) fn can_evict(&self, entry: u64, keep: usize) -> bool {
        self.resident > 0
            && self.sealed.len() > keep
            && self.sealed.first_key_value().is_some_and(|(_, block)| block.last_entry <= entry)
    }

    /// Loads the runs of a sealed block back into memory. Returns false if the block does not exist or the runs do not
    /// match it.
    pub(crate) fn reload(&mut self, first: u64, runs: Vec<Run>) -> bool {
        let Some(block) = self.sealed.get_mut(&first) else { return false };
        let begins = runs.first().is_some_and(|run| run.first_sequence == first);
        if !begins || runs.len() != RUNS_PER_BLOCK || encode_run_block(&runs).1 != block.checksum {
            return false;
        }
        if block.runs.is_none() {
            block.runs = Some(Arc::new(runs));
            self.resident += 1;
        }
        true
    }

    /// Checks up to `max_blocks` sealed blocks, starting with the one that holds `sequence`, and returns the first
    /// sequence of each one that is evicted.
    pub(crate) fn evicted_from(&self, sequence: u64, max_blocks: usize) -> impl Iterator<Item = u64> + '_ {
        let max_blocks = if self.resident as usize == self.sealed.len() { 0 } else { max_blocks };
        let from = self.sealed.range(..=sequence).next_back().map_or(sequence, |(key, _)| *key);
        self.sealed.range(from..).take(max_blocks).filter(|(_, block)| block.runs.is_none()).map(|(first, _)| *first)
    }

    /// Corrects the sealed block whose messages below `end` were just settled with an estimate of their size. Returns its
    /// size before and after, if there is such a block.
    pub(crate) fn correct_cut_block(&mut self, end: u64, estimated: u64, exact: u64) -> Option<(u64, u64)> {
        let (_, block) = self.sealed.range_mut(..end).next_back()?;
        let before = block.bytes;

        block.bytes = before.saturating_add(estimated).saturating_sub(exact);
        Some((before, block.bytes))
    }

    /// Returns the first sequence of the first block that starts after `sequence`.
    pub(crate) fn next_block(&self, sequence: u64) -> Option<u64> {
        let sealed = self.sealed.range(sequence + 1..).next().map(|(first, _)| *first);

        sealed.or_else(|| self.open_first().filter(|first| *first > sequence))
    }

    /// Returns the size of the block that starts at `first`, if it has `count` unsettled messages. That is exact only if
    /// none of its messages is settled.
    pub(crate) fn block_bytes(&self, first: u64, count: u64) -> Option<u64> {
        if self.open_first() == Some(first) {
            return (u64::from(self.open_unsettled) == count).then(|| total_bytes(self.open().0));
        }

        let block = self.sealed.get(&first)?;
        (u64::from(block.unsettled) == count).then_some(block.bytes)
    }

    /// Returns an upper bound for the size of the block that holds `sequence`.
    pub(crate) fn max_block_bytes(&self, sequence: u64) -> u64 {
        if self.open_first().is_some_and(|first| first <= sequence) {
            return total_bytes(self.open().0);
        }

        self.sealed.range(..=sequence).next_back().and_then(|(_, block)| block.runs()).map_or(u64::MAX, total_bytes)
    }

    /// Returns the first sequence of the first sealed block that has a message from `entry` or a later entry.
    pub(crate) fn block_from_entry(&self, entry: u64) -> Option<u64> {
        let (last, block) = self.sealed.last_key_value()?;
        if block.last_entry < entry {
            return None;
        }
        // Blocks are ordered by entry as well, so a binary search works.
        let (mut low, mut high) = (0, *last);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.sealed.range(..=middle).next_back() {
                Some((first, block)) if block.last_entry >= entry => high = *first,
                _ => low = middle + 1,
            }
        }
        Some(high)
    }

    /// Returns the runs of the sealed block that starts at `first`, unless they are evicted. For `None`, returns the
    /// runs of the open block.
    pub(crate) fn of_block(&self, first: Option<u64>) -> Option<&[Run]> {
        match first {
            Some(first) => self.sealed.get(&first)?.runs(),
            None => Some(self.open().0),
        }
    }

    /// Returns the memory used by the runs.
    pub(crate) fn index_bytes(&self) -> u64 {
        let lists = u64::from(self.resident) + u64::from(self.open.is_some());
        let tree = if self.sealed.is_empty() { 0 } else { TREE_BYTES + self.sealed.len() as u64 * SEALED_BYTES };
        tree + lists * LIST_BYTES + self.resident_runs() * RUN_BYTES
    }

    fn resident_runs(&self) -> u64 {
        u64::from(self.resident) * RUNS_PER_BLOCK as u64 + self.open.as_ref().map_or(0, |open| open.len() as u64)
    }

    /// Returns the part of that memory that could be evicted.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        u64::from(self.resident) * SEALED_LIST_BYTES
    }

    /// Returns the sealed blocks in ascending order, each with its first sequence.
    pub(crate) fn sealed(&self) -> btree_map::Iter<'_, u64, Sealed> {
        self.sealed.iter()
    }

    /// Returns the sealed blocks that start at or after `first`.
    pub(crate) fn sealed_from(&self, first: u64) -> btree_map::Range<'_, u64, Sealed> {
        self.sealed.range(first..)
    }

    /// Returns the runs of the open block and the number of its unsettled messages.
    pub(crate) fn open(&self) -> (&[Run], u32) {
        (self.open.as_deref().map_or(&[], Vec::as_slice), self.open_unsettled)
    }

    /// Returns the runs of the open block, for a caller that keeps them.
    pub(crate) fn shared_open(&self) -> Option<Arc<Vec<Run>>> {
        self.open.clone()
    }

    /// Returns the number of sealed blocks whose runs are not in memory.
    pub(crate) fn evicted_blocks(&self) -> usize {
        self.sealed.len() - self.resident as usize
    }

    /// Returns the resident sealed blocks, each with its first sequence and its encoding for the on-disk index.
    pub(crate) fn sealed_blocks(&self) -> impl Iterator<Item = (u64, Bytes)> + '_ {
        self.sealed.iter().filter_map(|(first, block)| Some((*first, encode_run_block(block.runs.as_ref()?).0)))
    }

    /// Restores a block from a snapshot. Returns `None` if it is not a valid successor of the blocks restored so far.
    /// The callback returns the count and total size of a run's unsettled messages. For a sealed block, `seal` gives
    /// the size that the snapshot recorded, if any, and whether the runs stay in memory.
    pub(crate) fn restore_block(
        &mut self,
        runs: Vec<Run>,
        seal: Seal,
        next: u64,
        unsettled: impl Fn(&Run) -> (u64, u64),
    ) -> Option<()> {
        // Only the last block of a channel may still be open.
        if runs.len() > RUNS_PER_BLOCK || self.open.is_some() || (seal != Seal::Open && runs.len() < RUNS_PER_BLOCK) {
            return None;
        }
        let last = self.sealed.last_key_value();
        let (mut end, mut entry) = last.map_or((1, 0), |(first, block)| (first + 1, block.last_entry));
        if let Some((_, Sealed { runs: Some(runs), .. })) = last {
            end = runs.last()?.end();
        }
        let (mut unsettled_count, mut size, mut body) = (0, 0, None);
        for run in &runs {
            let is_well_formed =
                run.count > 0 && (run.batch_units > 0 || run.body.part().checked_add(run.count - 1).is_some());
            let starts_in_range = run.first_sequence >= end && run.first_sequence < next;
            let ends_in_range = starts_in_range && u64::from(run.count) <= next - run.first_sequence;
            let is_in_order = run.body.entry() >= entry && body < Some(run.body);
            if !is_well_formed || !ends_in_range || !is_in_order {
                return None;
            }
            (end, entry, body) = (run.end(), run.body.entry(), Some(run.last_body()));
            let (count, bytes) = unsettled(run);
            unsettled_count += count;
            size += bytes;
        }
        let first = runs.first()?.first_sequence;
        let unsettled = u32::try_from(unsettled_count).ok().filter(|unsettled| *unsettled > 0)?;
        match seal {
            Seal::Open => {
                self.open = Some(Arc::new(runs));
                self.open_unsettled = unsettled;
            }
            Seal::Sealed { bytes, keep_resident } => {
                let checksum = encode_run_block(&runs).1;
                let bytes = bytes.unwrap_or(size);
                self.resident += u32::from(keep_resident);
                let runs = keep_resident.then(|| Arc::new(runs));
                self.sealed.insert(first, Sealed { runs, last_entry: entry, bytes, unsettled, checksum });
            }
        }
        Some(())
    }
}

/// The metadata that a snapshot stores for a block besides its runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seal {
    /// More runs may be appended.
    Open,
    /// The block is full.
    Sealed {
        /// Total size of its unsettled messages, if the snapshot recorded it.
        bytes: Option<u64>,
        /// Whether its runs stay in memory.
        keep_resident: bool,
    },
}

/// Returns the count and total size of the messages of `[first, end)` that are in `runs`.
fn measure(runs: &[Run], first: u64, end: u64) -> (u32, u64) {
    let from = runs.partition_point(|run| run.end() <= first);
    let (mut count, mut bytes) = (0, 0);
    for run in runs.iter().skip(from).take_while(|run| run.first_sequence < end) {
        let (low, high) = (first.max(run.first_sequence), end.min(run.end()));
        count += (high - low) as u32;
        bytes += run.share(low, high);
    }
    (count, bytes)
}

/// Merges two runs into one, if `after` continues where `before` ends.
fn joined(before: &Run, after: &Run) -> Option<Run> {
    let same = before.body.entry() == after.body.entry() && before.end() == after.first_sequence;
    let has_batch = before.batch_units > 0 || after.batch_units > 0;
    if !same || has_batch || before.body.part().checked_add(before.count)? != after.body.part() {
        return None;
    }
    Some(Run {
        count: before.count.checked_add(after.count)?,
        bytes: before.bytes.checked_add(after.bytes)?,
        ..*before
    })
}

/// Encodes a block for the on-disk index: version, count, runs, checksum. Also returns the low half of the checksum,
/// which is kept in memory.
pub(crate) fn encode_run_block(runs: &[Run]) -> (Bytes, u32) {
    let mut out = BytesMut::with_capacity(2 + size_of_val(runs) + 8);
    out.put_u8(BLOCK_VERSION);
    out.put_u8(runs.len() as u8);
    for run in runs {
        out.put_u64_le(run.first_sequence);
        out.put_uint_le(run.body.entry(), ENTRY_BYTES);
        out.put_u16_le(run.batch_units);
        out.put_u16_le(run.body.part());
        out.put_u16_le(run.count);
        out.put_u32_le(run.bytes);
    }
    append_checksum(out)
}

/// Decodes a sealed block of runs. Returns `None` if it is corrupt or has a different version.
#[must_use]
pub fn decode_run_block(block: &Bytes) -> Option<Vec<Run>> {
    let mut rest = verify_block(block, BLOCK_VERSION)?;
    let count = usize::from(take_byte(&mut rest).ok()?);
    if count > RUNS_PER_BLOCK || rest.len() != count * size_of::<Run>() {
        return None;
    }
    let mut runs = Vec::with_capacity(count);
    for _ in 0..count {
        runs.push(take_run(&mut rest)?);
    }
    Some(runs)
}

fn take_run(from: &mut Bytes) -> Option<Run> {
    use bytes::Buf;

    let first_sequence = from.try_get_u64_le().ok()?;
    let entry = from.try_get_uint_le(ENTRY_BYTES).ok()?;
    Some(Run {
        first_sequence,
        batch_units: from.try_get_u16_le().ok()?,
        body: Reference::new(entry, from.try_get_u16_le().ok()?),
        count: from.try_get_u16_le().ok()?,
        bytes: from.try_get_u32_le().ok()?,
    })
}
