//! Requests for index blocks that were evicted from memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use kubemq_broker::{BlockKey, Channel, ChannelId};
use kubemq_runtime::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// How many blocks ahead of a consumer are prefetched.
const PREFETCH_BLOCKS: usize = 8;

/// Returns the first evicted block that a consumer at `from` will need soon.
pub(super) fn next_prefetch(channel: &Channel, from: u64) -> Option<u64> {
    channel.evicted_from(from, PREFETCH_BLOCKS).next()
}

/// The requested blocks. Each lookup that misses adds at most one block, without duplicates. The set is therefore
/// bounded by the channels being read, plus the next blocks of delayed messages.
#[derive(Default)]
pub(super) struct BlockRequests {
    requested: BTreeSet<BlockKey>,
    /// The channels whose blocks are being loaded now.
    loading: BTreeSet<ChannelId>,
    /// Notified when a block is requested.
    pub(super) request_signal: Arc<Notify>,
    /// Wakes all waiters when any blocks were loaded.
    loaded: Arc<Notify>,
}

impl BlockRequests {
    /// Requests the block of `channel` that starts at the given sequence, if there is one.
    pub(super) fn request(&mut self, channel: ChannelId, block: Option<u64>) {
        self.request_all(block.map(|first_sequence| BlockKey::Runs { channel, first_sequence }));
    }

    /// Requests these blocks.
    pub(super) fn request_all(&mut self, blocks: impl IntoIterator<Item = BlockKey>) {
        for block in blocks {
            if self.requested.insert(block) {
                self.request_signal.notify_one();
            }
        }
    }

    /// Returns a future that completes the next time that blocks are loaded.
    pub(super) fn loaded(&self) -> OwnedNotified {
        Arc::clone(&self.loaded).notified_owned()
    }

    /// Signals that blocks were loaded.
    pub(super) fn notify_loaded(&self) {
        self.loaded.notify_waiters();
    }

    /// Returns whether a block of `channel` is requested or being loaded.
    pub(super) fn is_requested(&self, channel: ChannelId) -> bool {
        let key = |first_sequence| BlockKey::Runs { channel, first_sequence };
        self.loading.contains(&channel) || self.requested.range(key(0)..=key(u64::MAX)).next().is_some()
    }

    /// Ends the current load and returns its channels.
    pub(super) fn finish(&mut self) -> BTreeSet<ChannelId> {
        std::mem::take(&mut self.loading)
    }

    /// Takes the requested blocks, which count as being loaded from now on.
    pub(super) fn take(&mut self) -> BTreeSet<BlockKey> {
        let requested = std::mem::take(&mut self.requested);
        let channels = requested.iter().filter_map(|block| match block {
            BlockKey::Runs { channel, .. } => Some(*channel),
            BlockKey::Timers { .. } => None,
        });
        self.loading = channels.collect();
        requested
    }
}
