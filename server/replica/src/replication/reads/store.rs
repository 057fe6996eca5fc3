//! What all readers of stored messages share: the log, the state, the caches and the links to other nodes.
//!
//! Each reader adds the method that returns it.

use kubemq_runtime::Runtime;
use kubemq_runtime::sync::SyncArc;
use kubemq_storage::log::{Log, PartRead};

use super::chunks::ChunkCache;
use super::pack_cache::PackCache;
use crate::dispatch::SharedState;
use crate::links::Links;
use crate::replication::corruption::CorruptionTracker;
use crate::replication::leadership::Leadership;
use crate::replication::time::ClusterClock;
use crate::replication::unavailable::Unavailable;

/// Read access to stored messages.
#[derive(Clone)]
pub struct MessageStore(SyncArc<StoreParts>);

pub(in crate::replication) struct StoreParts {
    pub(in crate::replication) runtime: Runtime,
    pub(in crate::replication) time: ClusterClock,
    pub(in crate::replication) log: Log,
    pub(in crate::replication) shared_state: SharedState,
    pub(in crate::replication) links: Links,
    pub(in crate::replication) leadership: SyncArc<Leadership>,
    pub(in crate::replication) corruption: CorruptionTracker,
    pub(in crate::replication) pack_cache: PackCache,
    pub(in crate::replication) chunks: ChunkCache,
}

impl MessageStore {
    pub(in crate::replication) fn new(parts: StoreParts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Returns the log, which holds the message bodies.
    #[must_use]
    #[inline]
    pub fn log(&self) -> &Log {
        &self.0.log
    }

    /// Returns the corruption that was found and repaired on this node.
    #[must_use]
    #[inline]
    pub fn corruption(&self) -> &CorruptionTracker {
        &self.0.corruption
    }

    /// Reads a message body from another node, because it is corrupt here. Returns `None` if no node has it.
    ///
    /// # Errors
    ///
    /// [`Unavailable::Unreadable`] if a node that may have a copy is unreachable.
    pub async fn read_remote_copy(&self, entry: u64, part: u16) -> Result<Option<PartRead>, Unavailable> {
        self.0.links.read_remote_part(entry, part).await.map_err(Unavailable::copy_unreachable)
    }

    /// Returns the state, whose index says where the messages are.
    #[inline]
    pub fn shared_state(&self) -> &SharedState {
        &self.0.shared_state
    }

    pub(super) fn runtime(&self) -> &Runtime {
        &self.0.runtime
    }

    pub(super) fn time(&self) -> &ClusterClock {
        &self.0.time
    }

    pub(super) fn leadership(&self) -> &Leadership {
        &self.0.leadership
    }

    pub(super) fn pack_cache(&self) -> &PackCache {
        &self.0.pack_cache
    }

    pub(in crate::replication) fn chunks(&self) -> &ChunkCache {
        &self.0.chunks
    }
}
