//! Operations that evict index blocks from memory and load them again. None of them changes the replicated content.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{BlockKey, Channel, ChannelId, DelayedPage, DelayedPosition, EvictionCursor, Lookup};
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;
use tokio::sync::futures::OwnedNotified;

use crate::dispatch::Core;

/// A handle for evicting and loading index blocks, and for lookups that may need an evicted one.
pub(crate) struct IndexBlocks<'a>(pub(super) &'a Mutex<Core>);

/// The limits of one step of eviction.
#[derive(Clone, Copy)]
pub(crate) struct Eviction {
    /// The entry of the newest durable snapshot. Only blocks that it contains may be evicted.
    pub(crate) durable_entry: u64,
    /// Eviction stops when the index takes no more memory than this.
    pub(crate) goal_bytes: u64,
    /// How many blocks at the head of each channel stay in memory.
    pub(crate) keep_blocks: usize,
    /// How many channels are visited, and blocks evicted, under one lock.
    pub(crate) max_steps: usize,
}

/// The result of [`IndexBlocks::load`].
pub(crate) struct Load {
    /// Whether the block was not in memory before the call.
    pub(crate) was_evicted: bool,
    /// Whether this call loaded it.
    pub is_loaded: bool,
}

impl IndexBlocks<'_> {
    /// Runs `query` on a channel. Returns `None` if the channel or the item does not exist.
    ///
    /// # Errors
    ///
    /// If the query needs an evicted block, requests it and returns a future that completes when it is time to retry.
    pub(crate) fn look_up<T>(
        &self,
        channel: ChannelId,
        query: impl FnOnce(&Channel) -> Lookup<T>,
    ) -> Result<Option<T>, OwnedNotified> {
        let mut core = self.0.lock();
        match core.state.channel_by_id(channel).map(query) {
            Some(Lookup::Found(found)) => Ok(Some(found)),
            Some(Lookup::Missing) | None => Ok(None),
            Some(Lookup::Evicted(block)) => {
                core.dispatch.evicted.request(channel, Some(block));
                Err(core.dispatch.evicted.loaded())
            }
        }
    }

    /// Returns the next delayed messages of a channel, out of at most `max_blocks` blocks.
    ///
    /// # Errors
    ///
    /// As [`Self::look_up`].
    pub(crate) fn delayed(
        &self,
        channel: ChannelId,
        from: DelayedPosition,
        reverse: bool,
        max_blocks: usize,
    ) -> Result<DelayedPage, OwnedNotified> {
        let mut core = self.0.lock();
        let page = core.state.delayed_from(channel, from, reverse, max_blocks);
        core.dispatch.evicted.request_all(page.evicted);
        if page.evicted.is_some() && page.next == Some(from) { Err(core.dispatch.evicted.loaded()) } else { Ok(page) }
    }

    /// Evicts cold blocks, starting at `from`. Returns how many it evicted, and where to continue.
    pub(crate) fn evict(&self, from: EvictionCursor, limits: Eviction) -> (u64, Option<EvictionCursor>) {
        let Eviction { durable_entry, goal_bytes, keep_blocks, max_steps } = limits;
        let mut core = self.0.lock();
        let before = core.state.sealed_blocks();
        let next = core.state.evict(durable_entry, goal_bytes, keep_blocks, from, max_steps);
        (before - core.state.sealed_blocks(), next)
    }

    /// Returns the signal for a newly requested block.
    pub(crate) fn request_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.0.lock().dispatch.evicted.request_signal)
    }

    /// Takes the requested blocks. They count as being loaded until the next call.
    pub(crate) fn take_requested(&self) -> BTreeSet<BlockKey> {
        self.0.lock().dispatch.next_blocks()
    }

    /// Puts a block back into memory, if the caller has its `bytes` and the state still needs it.
    pub(crate) fn load(&self, key: BlockKey, bytes: Option<&Bytes>) -> Load {
        let mut core = self.0.lock();
        let was_evicted = core.state.is_evicted(key);
        Load { was_evicted, is_loaded: was_evicted && bytes.is_some_and(|bytes| core.state.reload(key, bytes)) }
    }

    /// Serves the polls of `channels` after blocks were loaded, and wakes every task that waits for any block.
    pub(crate) fn wake_waiters(&self, channels: impl IntoIterator<Item = ChannelId>) {
        self.0.lock().on_blocks_loaded(channels);
    }
}
