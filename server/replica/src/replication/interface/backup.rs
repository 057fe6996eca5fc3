//! What a backup copies: the state, and the message bodies that it refers to.

use kubemq_raft::{Export, Node as Raft};
use kubemq_runtime::sync::SyncArc;
use kubemq_storage::log::{Log, PartRead};

use super::NodeStatus;
use crate::replication::reads::store::MessageStore;
use crate::replication::unavailable::Unavailable;

/// The data that a backup copies.
#[derive(Clone)]
pub struct BackupSource(SyncArc<BackupParts>);

pub(in crate::replication) struct BackupParts {
    pub(in crate::replication) raft: Raft,
    pub(in crate::replication) messages: MessageStore,
    pub(in crate::replication) status: NodeStatus,
}

impl BackupSource {
    pub(in crate::replication) fn new(parts: BackupParts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Returns the state as of the last entry that this node has applied.
    #[must_use]
    pub fn export(&self) -> Export {
        self.0.raft.export()
    }

    /// Returns the log, which holds the message bodies.
    #[must_use]
    pub fn log(&self) -> &Log {
        self.0.messages.log()
    }

    /// Returns whether the node could free disk space if no backup were running, by reclaiming or by offloading.
    #[must_use]
    pub fn withholds_space(&self) -> bool {
        self.0.raft.is_reclaim_delayed() || self.0.status.packing().is_draining()
    }

    /// Reads a message body from another node, because it is corrupt here. Returns `None` if no node has it.
    ///
    /// # Errors
    ///
    /// [`Unavailable::Unreadable`] if a node that may have a copy is unreachable.
    pub async fn read_remote_copy(&self, entry: u64, part: u16) -> Result<Option<PartRead>, Unavailable> {
        self.0.messages.read_remote_copy(entry, part).await
    }
}
