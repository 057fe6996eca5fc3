//! Delayed messages, which have a due time but no sequence yet. They are grouped into one-minute buckets, and within a
//! bucket into blocks of 64 in arrival order. Timers do not fire on their own: the leader polls for due messages and
//! proposes their release.
//!
//! A full block is sealed. It remains until its last timer is released, and a separate list records which timers have
//! been released. Its timers may be evicted from memory once both the on-disk index and a durable snapshot have them;
//! whether they are resident is not part of the replicated state. For that reason, a release operation includes
//! everything needed to store the message, and only [`DueWindow`] knows the order in which timers are due. It requests
//! the blocks that it needs.

mod due;
mod walk;

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::sync::Arc;

use bytes::Bytes;

pub use self::due::Due;
pub use self::walk::{Delayed, DelayedPage, DelayedPosition};
use crate::due_window::DueWindow;
use crate::effect::BlockKey;
use crate::limits::{ENTRY_BOUND, TIMERS_PER_BLOCK};
use crate::name::ChannelId;
use crate::reference::Reference;
use crate::timer::{BUCKET_NANOS, Timer, TimerBlock, TimerKey, TimerRef, encode_timer_block};

/// Memory used per timer.
const TIMER_BYTES: u64 = size_of::<Timer>() as u64;

/// Memory freed by evicting a sealed block: its timers and their reference counts.
pub const SEALED_TIMERS_BYTES: u64 = TIMERS_PER_BLOCK as u64 * TIMER_BYTES + 16;

/// Memory used by a sealed block, excluding its timers: its metadata and its slots in two trees.
const SEALED_BYTES: u64 = 128;

/// Memory used by a bucket, excluding its timers and blocks: the struct, its slot in the tree, and spare capacity.
const BUCKET_BYTES: u64 = 384;

/// Memory used to record that a timer of a sealed block has been released.
const RELEASED_BYTES: u64 = size_of::<Reference>() as u64;

/// A full block of timers.
#[derive(Clone, Debug)]
pub(crate) struct SealedTimers {
    /// Its timers, unless they are evicted.
    timers: Option<Arc<TimerBlock>>,
    /// The body of its last timer.
    last: Reference,
    /// The earliest due time of its timers.
    earliest: u64,
    /// The latest due time of its timers.
    latest: u64,
    /// The released timers in ascending order; never all of them.
    released: Vec<Reference>,
    /// Checksum of its timers, used to verify a reloaded block.
    checksum: u32,
}

impl SealedTimers {
    fn new(timers: &TimerBlock) -> Self {
        let dues = || timers.iter().map(|timer| timer.due);
        let last = timers.last().map_or(Reference::default(), |timer| timer.body);
        let earliest = dues().min().unwrap_or_default();
        let latest = dues().max().unwrap_or_default();
        Self { timers: None, last, earliest, latest, released: Vec::new(), checksum: encode_timer_block(timers).1 }
    }

    /// Returns its timers, unless they are evicted.
    pub(crate) fn timers(&self) -> Option<&TimerBlock> {
        self.timers.as_deref()
    }

    /// Returns the released timers.
    pub(crate) fn released(&self) -> &[Reference] {
        &self.released
    }

    /// Returns the checksum of its timers.
    pub(crate) fn checksum(&self) -> u32 {
        self.checksum
    }

    /// Returns the unreleased ones among `timers`, which must be this block's timers.
    pub(crate) fn unreleased<'a>(&self, timers: &'a TimerBlock) -> impl Iterator<Item = &'a Timer> {
        unreleased(timers, &self.released)
    }
}

fn unreleased<'a>(timers: &'a [Timer], released: &[Reference]) -> impl Iterator<Item = &'a Timer> {
    timers.iter().filter(|timer| released.binary_search(&timer.body).is_err())
}

/// The timers that are due within one minute.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bucket {
    /// Full blocks, keyed by the body of their first timer. Bodies arrive in log order, so the ranges of the blocks do
    /// not overlap.
    sealed: BTreeMap<Reference, SealedTimers>,
    /// The same blocks, ordered by their earliest due time.
    order: BTreeSet<TimerKey>,
    /// The open block: fewer than 64 timers after the sealed ones. Released timers stay in it, so that a block's range
    /// of bodies shows which timers belong to it.
    open: Vec<Timer>,
    /// The released timers of the open block in ascending order; never all of them.
    open_released: Vec<Reference>,
    /// Number of sealed blocks whose timers are in memory.
    resident: u32,
}

/// The block that holds a timer.
enum TimerLocation {
    Open(usize),
    Sealed(Reference),
}

impl Bucket {
    /// Returns the sealed blocks that start at or after `first`.
    pub(crate) fn sealed_from(&self, first: Reference) -> btree_map::Range<'_, Reference, SealedTimers> {
        self.sealed.range(first..)
    }

    /// Returns the number of sealed blocks whose timers are not in memory.
    pub(crate) fn evicted_blocks(&self) -> usize {
        self.sealed.len() - self.resident as usize
    }

    /// Returns the timers of the open block, and which of them have been released.
    pub(crate) fn open(&self) -> (&[Timer], &[Reference]) {
        (&self.open, &self.open_released)
    }

    /// Returns the unreleased timers of the open block.
    pub(crate) fn open_unreleased(&self) -> impl Iterator<Item = &Timer> {
        unreleased(&self.open, &self.open_released)
    }

    fn last(&self) -> Option<Reference> {
        let open = self.open.last().map(|timer| timer.body);
        open.or_else(|| self.sealed.last_key_value().map(|(_, block)| block.last))
    }

    /// Finds the timer with this key, unless it has been released. A key that never existed may be mistaken for a timer
    /// of a sealed block.
    fn find(&self, (due, body): TimerKey) -> Option<TimerLocation> {
        if self.open.first().is_some_and(|first| first.body <= body) {
            let index = self.open.binary_search_by_key(&body, |timer| timer.body).ok()?;
            let is_match = self.open.get(index).is_some_and(|timer| timer.due == due);
            return (is_match && self.open_released.binary_search(&body).is_err())
                .then_some(TimerLocation::Open(index));
        }
        let (first, block) = self.sealed.range(..=body).next_back()?;
        let within = body <= block.last && (block.earliest..=block.latest).contains(&due);
        (within && block.released.binary_search(&body).is_err()).then_some(TimerLocation::Sealed(*first))
    }

    fn seal(&mut self) -> Option<(Reference, Bytes)> {
        let timers: Arc<[Timer]> = std::mem::take(&mut self.open).into();
        let timers: Arc<TimerBlock> = timers.try_into().ok()?;
        let (block, _) = encode_timer_block(&timers);
        let released = std::mem::take(&mut self.open_released);
        let sealed = SealedTimers { timers: Some(Arc::clone(&timers)), released, ..SealedTimers::new(&timers) };
        Some((self.insert(timers.first()?.body, sealed), block))
    }

    fn insert(&mut self, first: Reference, block: SealedTimers) -> Reference {
        self.resident += u32::from(block.timers.is_some());
        self.order.insert((block.earliest, first));
        self.sealed.insert(first, block);
        first
    }

    /// Marks a timer of the open block as released.
    fn release_open(&mut self, body: Reference) {
        if let Err(index) = self.open_released.binary_search(&body) {
            self.open_released.insert(index, body);
        }
        if self.open_released.len() == self.open.len() {
            self.open.clear();
            self.open_released.clear();
        }
    }

    /// Marks a timer of a sealed block as released. Returns true if it was the last one, in which case the block is
    /// removed.
    fn release(&mut self, first: Reference, body: Reference) -> bool {
        let Some(block) = self.sealed.get_mut(&first) else { return false };
        if let Err(index) = block.released.binary_search(&body) {
            block.released.insert(index, body);
        }
        if block.released.len() < TIMERS_PER_BLOCK {
            return false;
        }
        self.resident -= u32::from(block.timers.is_some());
        self.order.remove(&(block.earliest, first));
        self.sealed.remove(&first);
        true
    }

    /// Evicts up to `max_blocks` blocks, latest first, that sort before `before` and whose entries are at or before
    /// `entry`. Blocks that the `window` will scan soon stay in memory. Returns the number evicted, and where to
    /// resume in this bucket.
    fn evict(
        &mut self,
        entry: u64,
        max_blocks: usize,
        before: TimerKey,
        window: Option<&DueWindow>,
    ) -> (usize, Option<TimerKey>) {
        let mut evicted = 0;
        for key in self.order.range(..before).rev() {
            if evicted == max_blocks {
                return (evicted, Some((key.0, Reference::from_word(key.1.word().saturating_add(1)))));
            }
            let Some(block) = self.sealed.get_mut(&key.1) else { continue };
            let is_needed = window.is_some_and(|window| window.needs(block.earliest, block.latest));
            let keep_resident = block.last.entry() > entry || is_needed;
            if !keep_resident && block.timers.take().is_some() {
                evicted += 1;
                self.resident -= 1;
            }
        }
        (evicted, None)
    }

    /// Adds this bucket's timers to the window, from the block `from` on. Returns the evicted block that stopped it.
    fn scan_into(&self, window: &mut DueWindow, from: TimerKey) -> Option<TimerKey> {
        self.open_unreleased().for_each(|timer| window.add(timer));

        for key in self.order.range(from..) {
            if !window.wants(*key) {
                break;
            }
            let Some(block) = self.sealed.get(&key.1).filter(|block| !window.covers(block.latest)) else { continue };
            let Some(timers) = block.timers() else { return Some(*key) };
            block.unreleased(timers).for_each(|timer| window.add(timer));
        }
        None
    }

    /// Returns a lower bound for the due times in this bucket.
    fn earliest(&self) -> Option<u64> {
        let open = self.open_unreleased().map(|timer| timer.due).min();
        let sealed = self.order.first().map(|(earliest, _)| *earliest);
        open.into_iter().chain(sealed).min()
    }
}

/// All delayed messages.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    buckets: BTreeMap<u64, Arc<Bucket>>,
    /// Number of unreleased timers.
    count: u64,
    /// The wrapping sum of the digests of the unreleased timers.
    digest_sum: u64,
    /// Number of timers in open blocks.
    open: u64,
    sealed: u64,
    /// Number of sealed blocks in memory.
    resident: u64,
    /// Number of released timers that are still tracked in their blocks.
    released: u64,
    /// Snapshots up to this entry contain no timer blocks.
    without_blocks: u64,
    window: DueWindow,
    /// The windows of the queues that `window` leaves out.
    held_back: BTreeMap<ChannelId, DueWindow>,
}

/// The result of releasing a timer.
pub(crate) struct Released {
    pub(crate) timer: Timer,
    /// The timer's block, if this was its last unreleased timer.
    pub(crate) dropped: Option<BlockKey>,
}

/// A clone starts with an empty due window, because messages are never released from a clone.
impl Clone for Timers {
    fn clone(&self) -> Self {
        Self { buckets: self.buckets.clone(), window: DueWindow::default(), held_back: BTreeMap::new(), ..*self }
    }
}

impl Timers {
    /// Returns all buckets with their numbers.
    pub(crate) fn buckets(&self) -> btree_map::Iter<'_, u64, Arc<Bucket>> {
        self.buckets.iter()
    }

    /// Whether the timer's body comes after all bodies in the bucket that it would be added to.
    pub(crate) fn can_append(&self, timer: &Timer) -> bool {
        self.buckets.get(&timer.bucket()).and_then(|bucket| bucket.last()).is_none_or(|last| last < timer.body)
    }

    /// Returns false if no timer is due at `time`. It may return true although the due ones of a sealed block are all
    /// released. The result is the same on every replica.
    pub(crate) fn may_be_due(&self, time: u64) -> bool {
        self.buckets.values().next().and_then(|bucket| bucket.earliest()).is_some_and(|earliest| earliest <= time)
    }

    /// Adds a delayed message, whose body must come after all others in its bucket. Returns the block that it filled,
    /// if any.
    pub(crate) fn add(&mut self, timer: Timer) -> Option<(BlockKey, Bytes)> {
        let number = timer.bucket();
        let bucket = Arc::make_mut(self.buckets.entry(number).or_default());
        bucket.open.push(timer);
        let sealed = if bucket.open.len() < TIMERS_PER_BLOCK { None } else { bucket.seal() };
        self.add_to_totals(&timer);
        self.open += 1;
        self.window_of(timer.scheduled.channel).add(&timer);
        let (first, block) = sealed?;
        self.open -= TIMERS_PER_BLOCK as u64;
        self.sealed += 1;
        self.resident += 1;
        Some((BlockKey::Timers { bucket: number, first: first.word() }, block))
    }

    /// Returns whether [`Self::release`] would find a timer.
    pub(crate) fn contains(&self, wanted: &TimerRef) -> bool {
        let find = |bucket: &Arc<Bucket>| bucket.find((wanted.due, Reference::new(wanted.entry, wanted.part)));
        wanted.entry < ENTRY_BOUND && self.buckets.get(&(wanted.due / BUCKET_NANOS)).and_then(find).is_some()
    }

    /// Releases a timer. Returns `None` if it does not exist or was already released.
    pub(crate) fn release(&mut self, wanted: &TimerRef) -> Option<Released> {
        if wanted.entry >= ENTRY_BOUND {
            return None;
        }
        let key = (wanted.due, Reference::new(wanted.entry, wanted.part));
        let number = wanted.due / BUCKET_NANOS;
        let shared = self.buckets.get_mut(&number)?;
        let (timer, dropped) = match shared.find(key)? {
            TimerLocation::Open(index) => {
                let bucket = Arc::make_mut(shared);
                let timer = *bucket.open.get(index)?;
                let count = bucket.open.len() as u64;
                self.released += 1;
                bucket.release_open(key.1);
                if bucket.open.is_empty() {
                    self.open -= count;
                    self.released -= count;
                }
                (timer, None)
            }
            TimerLocation::Sealed(first) => {
                let scheduled = match wanted.scheduled {
                    Some(scheduled) => scheduled,
                    // Only a version 1 release lacks this data, and no block is evicted from a state that may still
                    // apply one.
                    None => shared.sealed.get(&first)?.timers()?.iter().find(|timer| timer.key() == key)?.scheduled,
                };
                let bucket = Arc::make_mut(shared);
                let resident = bucket.resident;
                self.released += 1;
                let emptied = bucket.release(first, key.1);
                if emptied {
                    self.sealed -= 1;
                    self.resident -= u64::from(resident - bucket.resident);
                    self.released -= TIMERS_PER_BLOCK as u64;
                }
                let dropped = BlockKey::Timers { bucket: number, first: first.word() };
                (Timer { due: key.0, body: key.1, scheduled }, emptied.then_some(dropped))
            }
        };
        if shared.open.is_empty() && shared.sealed.is_empty() {
            self.buckets.remove(&number);
        }
        self.count -= 1;
        self.digest_sum = self.digest_sum.wrapping_sub(timer.digest());
        self.window_of(timer.scheduled.channel).remove(key);
        Some(Released { timer, dropped })
    }

    /// Evicts up to `max_blocks` blocks, latest first, that the durable snapshot taken at entry `durable` contains.
    /// Starts with the last block before `before` and visits at most `buckets` buckets. With `keeps_next`, the blocks
    /// that will be scanned soon stay. Returns the number evicted, and where to resume.
    pub(crate) fn evict(
        &mut self,
        durable: u64,
        max_blocks: usize,
        before: TimerKey,
        buckets: usize,
        keeps_next: bool,
    ) -> (usize, Option<TimerKey>) {
        let mut evicted = 0;
        if durable <= self.without_blocks {
            return (0, None);
        }
        for (visited, (number, shared)) in self.buckets.range_mut(..=before.0 / BUCKET_NANOS).rev().enumerate() {
            if evicted >= max_blocks || visited >= buckets {
                let end = number.saturating_add(1).saturating_mul(BUCKET_NANOS) - 1;
                return (evicted, Some(before.min((end, Reference::from_word(u64::MAX)))));
            }
            let can_evict = |block: &SealedTimers| block.timers.is_some() && block.last.entry() <= durable;
            if shared.resident > 0 && shared.sealed.values().any(can_evict) {
                let (evicted_now, next) = Arc::make_mut(shared).evict(
                    durable,
                    max_blocks - evicted,
                    before,
                    keeps_next.then_some(&self.window),
                );
                evicted += evicted_now;
                self.resident -= evicted_now as u64;
                if next.is_some() {
                    return (evicted, next);
                }
            }
        }
        (evicted, None)
    }

    /// Whether a sealed block's timers are evicted.
    pub(crate) fn is_evicted(&self, block: BlockKey) -> bool {
        let BlockKey::Timers { bucket, first } = block else { return false };
        let bucket = self.buckets.get(&bucket);
        let block = bucket.and_then(|bucket| bucket.sealed.get(&Reference::from_word(first)));
        block.is_some_and(|block| block.timers.is_none())
    }

    /// Loads the timers of a sealed block back into memory. Returns false if the block does not exist or the timers do
    /// not match it.
    pub(crate) fn reload(&mut self, bucket: u64, first: u64, timers: Box<TimerBlock>) -> bool {
        let Some(shared) = self.buckets.get_mut(&bucket) else { return false };
        let digest_sum = encode_timer_block(&timers).1;
        let bucket = Arc::make_mut(shared);
        let Some(block) = bucket.sealed.get_mut(&Reference::from_word(first)) else { return false };
        if timers.first().is_none_or(|timer| timer.body.word() != first) || digest_sum != block.checksum {
            return false;
        }
        if block.timers.is_none() {
            block.timers = Some(Arc::from(timers));
            bucket.resident += 1;
            self.resident += 1;
        }

        // The scans read the block now, before it can be evicted again.
        self.continue_scans();
        true
    }

    /// Returns the number of unreleased timers.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns a hash of the unreleased timers that does not depend on which blocks are in memory.
    pub(crate) fn digest_sum(&self) -> u64 {
        self.digest_sum
    }

    /// Returns the memory used by the timers.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.buckets.len() as u64 * BUCKET_BYTES
            + self.open * TIMER_BYTES
            + self.sealed * SEALED_BYTES
            + self.released * RELEASED_BYTES
            + self.evictable_bytes()
    }

    /// Returns the part of that memory that could be evicted.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        self.resident * SEALED_TIMERS_BYTES
    }

    /// Returns the number of sealed blocks in memory.
    pub(crate) fn resident(&self) -> u64 {
        self.resident
    }

    /// Returns the first bucket at or after `from`, with its number.
    pub(crate) fn bucket_from(&self, from: u64) -> Option<(u64, &Arc<Bucket>)> {
        self.buckets.range(from..).next().map(|(number, bucket)| (*number, bucket))
    }

    /// Returns the resident sealed blocks in the format of the on-disk index.
    pub(crate) fn sealed_blocks(&self) -> impl Iterator<Item = (BlockKey, Bytes)> + '_ {
        self.buckets.iter().flat_map(|(number, bucket)| {
            let resident = bucket.sealed.iter().filter_map(|(first, block)| Some((first, block.timers()?)));
            resident.map(|(first, timers)| {
                (BlockKey::Timers { bucket: *number, first: first.word() }, encode_timer_block(timers).0)
            })
        })
    }

    /// Returns the resident unreleased timers, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Timer> {
        self.buckets.values().flat_map(|bucket| {
            let sealed = bucket.sealed.values().filter_map(|block| Some(block.unreleased(block.timers()?)));
            sealed.flatten().chain(bucket.open_unreleased())
        })
    }

    /// Records that snapshots up to `entry` contain no timer blocks. No block may be evicted until a later snapshot is
    /// durable.
    pub(crate) fn without_blocks(&mut self, entry: u64) {
        self.without_blocks = entry;
    }

    /// Restores a sealed block from a snapshot, and keeps its timers in memory only if `keep_resident` is set. Returns
    /// `None` if it is not a valid successor of the blocks restored so far.
    pub(crate) fn restore_sealed(&mut self, bucket: u64, block: RestoredTimers, keep_resident: bool) -> Option<()> {
        let first = self.check(bucket, &block)?;
        let RestoredTimers { timers, released } = block;
        let timers: Arc<[Timer]> = timers.into();
        let timers: Arc<TimerBlock> = timers.try_into().ok()?;
        let kept = keep_resident.then(|| Arc::clone(&timers));
        self.sealed += 1;
        self.resident += u64::from(keep_resident);
        self.released += released.len() as u64;
        let sealed = SealedTimers { timers: kept, released, ..SealedTimers::new(&timers) };
        sealed.unreleased(&timers).for_each(|timer| self.add_to_totals(timer));
        Arc::make_mut(self.buckets.entry(bucket).or_default()).insert(first, sealed);
        Some(())
    }

    /// Restores a bucket's open block from a snapshot.
    pub(crate) fn restore_open(&mut self, number: u64, block: RestoredTimers) -> Option<()> {
        self.check(number, &block)?;
        let RestoredTimers { timers, released } = block;
        if timers.len() >= TIMERS_PER_BLOCK {
            return None;
        }
        self.open += timers.len() as u64;
        self.released += released.len() as u64;
        unreleased(&timers, &released).for_each(|timer| self.add_to_totals(timer));
        let bucket = Arc::make_mut(self.buckets.entry(number).or_default());
        (bucket.open, bucket.open_released) = (timers, released);
        Some(())
    }

    fn add_to_totals(&mut self, timer: &Timer) {
        self.count += 1;
        self.digest_sum = self.digest_sum.wrapping_add(timer.digest());
    }

    /// Checks that the timers are in order, follow all existing ones, and are not all released. Returns the body of the
    /// first timer.
    fn check(&self, number: u64, RestoredTimers { timers, released }: &RestoredTimers) -> Option<Reference> {
        let is_in_block = |body: &Reference| timers.binary_search_by_key(body, |timer| timer.body).is_ok();
        let is_valid = released.is_sorted_by(|a, b| a < b) && released.iter().all(is_in_block);
        if !is_valid || released.len() >= timers.len() {
            return None;
        }
        let bucket = self.buckets.get(&number);
        // Only the last block of a bucket may still be open.
        if bucket.is_some_and(|bucket| !bucket.open.is_empty())
            || self.buckets.range(number.saturating_add(1)..).next().is_some_and(|(later, _)| *later > number)
        {
            return None;
        }
        let mut last = bucket.and_then(|bucket| bucket.last());
        for timer in timers {
            if timer.bucket() != number || last >= Some(timer.body) || timer.body.entry() >= ENTRY_BOUND {
                return None;
            }
            last = Some(timer.body);
        }
        timers.first().map(|timer| timer.body)
    }
}

/// A block as stored in a snapshot.
#[derive(Debug)]
pub(crate) struct RestoredTimers {
    pub(crate) timers: Vec<Timer>,
    /// The timers that had been released.
    pub(crate) released: Vec<Reference>,
}
