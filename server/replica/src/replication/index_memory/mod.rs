//! Keeps the index of stored messages within its memory limit.
//!
//! When the index exceeds its target size, sealed blocks are evicted, starting with those that will be read last. Only
//! blocks in a durable snapshot are evicted, so that nothing depends on the on-disk index. They are loaded again before
//! they are needed. Some data cannot be evicted: channels, copies, unsealed blocks and the metadata of evicted blocks.
//! The gateway bounds it by rejecting sends while [`IndexMemory::is_full`]. Delayed messages become copies when they
//! are due. If they would crowd out other messages, those of the queues with many copies wait until consumers have
//! received some.
//!
//! The state that channel rules add has its own limit, at which only the sends that would add to it are rejected.

mod lost;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kubemq_broker::{BlockKey, Channel, ChannelId, EvictionCursor, Kind, SEALED_TIMERS_BYTES, State};
use kubemq_runtime::chain;
use kubemq_storage::index::{IndexState, IndexWriter};

use self::lost::LostBlocks;
use crate::dispatch::Eviction;
use crate::replication::index_feed::{IndexFeed, on_disk};
use crate::replication::index_source::IndexSource;

/// How often to check whether blocks must be evicted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many channels are visited, and blocks evicted, under one lock.
const MAX_STEPS_PER_LOCK: usize = 256;
/// How many blocks at the head of a channel are evicted last, because they are read next.
const HEAD_BLOCKS: usize = 2;
/// How many blocks are loaded at once.
const READ_AHEAD_BLOCKS: usize = 16;
/// The backoff after a block could not be found.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The memory limit of the index and its statistics. Clones share them.
#[derive(Clone, Debug)]
pub struct IndexMemory(Arc<IndexMemoryInner>);

#[derive(Debug)]
struct IndexMemoryInner {
    max_bytes: u64,
    goal: u64,
    max_key_bytes: u64,
    is_full_of_keys: AtomicBool,
    /// The entry of the newest durable snapshot.
    durable: AtomicU64,
    is_full: AtomicBool,
    holds_back_delayed: AtomicBool,
    wants_snapshot: AtomicBool,
    evictions: AtomicU64,
    reloads: AtomicU64,
}

impl IndexMemory {
    /// The index may use `max_bytes` bytes of memory. Blocks are evicted above `goal` bytes. Keys may use
    /// `max_key_bytes` in addition.
    pub fn new(max_bytes: u64, goal: u64, max_key_bytes: u64) -> Self {
        Self(Arc::new(IndexMemoryInner {
            max_bytes,
            goal,
            max_key_bytes,
            is_full_of_keys: AtomicBool::new(false),
            durable: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            holds_back_delayed: AtomicBool::new(false),
            wants_snapshot: AtomicBool::new(false),
            evictions: AtomicU64::new(0),
            reloads: AtomicU64::new(0),
        }))
    }

    /// Returns the memory limit of the index, in bytes.
    #[must_use]
    pub fn max_bytes(&self) -> u64 {
        self.0.max_bytes
    }

    /// Returns the target size of the index, in bytes.
    pub(crate) fn goal(&self) -> u64 {
        self.0.goal
    }

    /// Updates the full flags after the state has changed.
    pub fn update(&self, state: &State) {
        self.0.is_full.store(state.index_bytes() >= self.0.max_bytes, Ordering::Relaxed);
        self.0.is_full_of_keys.store(state.key_bytes() >= self.0.max_key_bytes, Ordering::Relaxed);
    }

    /// Returns the memory limit of keys, in bytes.
    #[must_use]
    pub fn max_key_bytes(&self) -> u64 {
        self.0.max_key_bytes
    }

    /// Returns whether keys are at their limit.
    #[must_use]
    #[inline]
    pub fn is_full_of_keys(&self) -> bool {
        self.0.is_full_of_keys.load(Ordering::Relaxed)
    }

    /// Returns whether the index is at its limit.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.0.is_full.load(Ordering::Relaxed)
    }

    /// Returns the memory of its copies from which a queue gets no more of those that can wait, such as delayed messages.
    /// There is no limit while copies use little memory, because waiting would not free the memory that other data uses.
    #[must_use]
    pub fn max_copy_bytes(&self, state: &State) -> u64 {
        let max_bytes = self.0.max_bytes;

        if state.index_bytes() < max_bytes / 2 || state.copy_bytes() < max_bytes / 8 {
            u64::MAX
        } else if state.index_bytes() < max_bytes / 8 * 7 {
            // Queues whose consumers keep up go on.
            max_bytes / 256
        } else {
            0
        }
    }

    /// Returns whether `queue` is below [`Self::max_copy_bytes`].
    #[must_use]
    pub fn can_add_copies(&self, state: &State, queue: &str) -> bool {
        state.channel(Kind::Queue, queue).map_or(0, Channel::copy_bytes) < self.max_copy_bytes(state)
    }

    /// Returns whether delayed messages were due but could not be released, when this node last tried as the leader.
    pub fn holds_back_delayed(&self) -> bool {
        self.0.holds_back_delayed.load(Ordering::Relaxed)
    }

    /// Sets what [`Self::holds_back_delayed`] returns.
    pub fn set_holds_back_delayed(&self, holds_back: bool) {
        self.0.holds_back_delayed.store(holds_back, Ordering::Relaxed);
    }

    /// Returns how many blocks of delayed messages may be loaded at once: those that fit into a quarter of the free
    /// memory. The rest is for the messages that are released meanwhile.
    pub fn max_timer_reloads(&self, state: &State) -> usize {
        let blocks = self.0.max_bytes.saturating_sub(state.index_bytes()) / 4 / SEALED_TIMERS_BYTES;

        usize::try_from(blocks).unwrap_or(usize::MAX).max(READ_AHEAD_BLOCKS)
    }

    /// Records that the newest durable snapshot is at entry `index`.
    pub(crate) fn on_snapshot_durable(&self, index: u64) {
        self.0.durable.store(index, Ordering::Release);
        self.0.wants_snapshot.store(false, Ordering::Relaxed);
    }

    /// Returns whether a new snapshot would allow more blocks to be evicted.
    pub(crate) fn wants_snapshot(&self) -> bool {
        self.0.wants_snapshot.load(Ordering::Relaxed)
    }

    /// Returns how many blocks were evicted and reloaded since start-up.
    #[must_use]
    pub fn evictions_and_reloads(&self) -> (u64, u64) {
        (self.0.evictions.load(Ordering::Relaxed), self.0.reloads.load(Ordering::Relaxed))
    }

    /// Evicts blocks whenever the index exceeds its target size, until the node stops.
    pub(crate) async fn evict_cold_blocks(self, source: IndexSource, index: IndexWriter) {
        let clock = source.clock.clone();
        loop {
            clock.sleep(CHECK_INTERVAL).await;
            let can_fetch = self.evict_to_goal(&source, &index).await;
            let (all, sealed) = source.shared_state.read(|state| {
                self.update(state);
                (state.index_bytes(), state.sealed_bytes())
            });
            let wants = can_fetch && all > self.goal() && sealed > self.goal() / 8;
            self.0.wants_snapshot.store(wants, Ordering::Relaxed);
        }
    }

    /// Returns whether blocks can be evicted at all. Without a working on-disk index, each would have to be searched for
    /// in the snapshot.
    async fn evict_to_goal(&self, source: &IndexSource, index: &IndexWriter) -> bool {
        let can_fetch = matches!(*index.state().borrow(), IndexState::Open { .. });
        if can_fetch {
            for keep in [HEAD_BLOCKS, 0] {
                self.evict(source, keep).await;
            }
        }
        can_fetch
    }

    async fn evict(&self, source: &IndexSource, keep: usize) {
        let mut next = Some(EvictionCursor::default());
        while let Some(from) = next {
            let limits = Eviction {
                durable_entry: self.0.durable.load(Ordering::Acquire),
                goal_bytes: self.goal(),
                keep_blocks: keep,
                max_steps: MAX_STEPS_PER_LOCK,
            };
            let evicted;
            (evicted, next) = source.shared_state.index_blocks().evict(from, limits);
            self.0.evictions.fetch_add(evicted, Ordering::Relaxed);
            // Yield between steps, so that other tasks can take the lock.
            source.clock.sleep(Duration::ZERO).await;
        }
    }

    /// Loads requested blocks until the node stops.
    pub(crate) async fn load_requested_blocks(self, source: IndexSource, index: IndexWriter, feed: IndexFeed) {
        let clock = source.clock.clone();
        let index_blocks = source.shared_state.index_blocks();
        let requested = index_blocks.request_signal();
        let mut lost = LostBlocks::new(source.random.clone());
        loop {
            let wanted = index_blocks.take_requested();
            if wanted.is_empty() {
                requested.notified().await;
                continue;
            }
            if wanted.iter().any(|block| matches!(block, BlockKey::Timers { .. })) {
                // The blocks that were loaded before have been scanned, and make room for these.
                self.evict_to_goal(&source, &index).await;
            }

            let mut missing = BTreeSet::new();
            for block in wanted.iter().copied() {
                missing.extend(self.load(&source, &index, block).await);
                if let Some(channel) = channel_of(block) {
                    index_blocks.wake_waiters([channel]);
                }
            }
            // Wake the waiters for delayed messages once, after all blocks.
            index_blocks.wake_waiters([]);
            if missing.is_empty() {
                continue;
            }
            if lost.is_backing_off(&missing, clock.now()) {
                clock.sleep(RETRY_BACKOFF).await;
            } else {
                let found = feed.rebuild(&source, &missing).await;
                self.0.reloads.fetch_add(found.loaded, Ordering::Relaxed);
                match found.result {
                    Ok(()) => {
                        lost.clear();
                        let missing = missing.len();
                        let blocks = found.blocks;
                        tracing::warn!(missing, blocks, "the on-disk index was missing blocks and was rebuilt");
                    }
                    Err(error) => {
                        let number = missing.len();
                        tracing::error!(missing = number, error = %chain(&*error), "index blocks cannot be found; will retry");
                        let evicted =
                            |state: &State| missing.iter().copied().filter(|block| state.is_evicted(*block)).collect();
                        lost.add(&source.shared_state.read(evicted), clock.now());
                        clock.sleep(RETRY_BACKOFF).await;
                    }
                }
            }
            let channels = missing.iter().copied().filter_map(channel_of).collect::<BTreeSet<_>>();
            index_blocks.wake_waiters(channels);
        }
    }

    /// Loads a block, and for a channel also the next few. Returns the blocks that the on-disk index does not have.
    async fn load(&self, source: &IndexSource, index: &IndexWriter, block: BlockKey) -> Vec<BlockKey> {
        let wanted = source.shared_state.read(|state| match block {
            BlockKey::Runs { channel, first_sequence } => {
                let found = state.channel_by_id(channel);
                let firsts = found.into_iter().flat_map(|found| found.evicted_from(first_sequence, READ_AHEAD_BLOCKS));
                firsts.map(|first_sequence| BlockKey::Runs { channel, first_sequence }).collect()
            }
            BlockKey::Timers { .. } if state.is_evicted(block) => vec![block],
            BlockKey::Timers { .. } => Vec::new(),
        });
        let mut missing = Vec::new();
        for key in wanted {
            let block = index.get(on_disk(key)).await.ok().flatten();
            let load = source.shared_state.index_blocks().load(key, block.as_ref());
            self.0.reloads.fetch_add(u64::from(load.is_loaded), Ordering::Relaxed);
            // The block may have been settled in the meantime.
            if load.was_evicted && !load.is_loaded {
                missing.push(key);
            }
        }
        missing
    }
}

fn channel_of(block: BlockKey) -> Option<ChannelId> {
    match block {
        BlockKey::Runs { channel, .. } => Some(channel),
        BlockKey::Timers { .. } => None,
    }
}
