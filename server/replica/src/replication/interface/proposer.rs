//! Writes operations that the caller has built and authorized itself.

use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::ChannelId;
use kubemq_raft::Node as Raft;
use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;

use crate::dispatch::{SharedState, UnreadEvents};
use crate::replication::leadership::Leadership;
use crate::replication::outbox::{COMMON, LeaderScope, Outbox, Submitted};

/// Write access to the log, without a permission check.
#[derive(Clone)]
pub struct Proposer(SyncArc<ProposerParts>);

pub(in crate::replication) struct ProposerParts {
    pub(in crate::replication) node: u64,
    pub(in crate::replication) clock: Clock,
    pub(in crate::replication) raft: Raft,
    pub(in crate::replication) outbox: Arc<Outbox>,
    pub(in crate::replication) shared_state: SharedState,
    pub(in crate::replication) leadership: SyncArc<Leadership>,
}

impl Proposer {
    pub(in crate::replication) fn new(parts: ProposerParts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Submits encoded operations, in order with every other call of this function. They are queued when this returns.
    /// Their outcomes arrive in the same order once any leader has committed them and they are applied.
    #[inline]
    pub fn submit(&self, operations: Vec<Bytes>) -> Submitted {
        self.0.outbox.submit(operations, COMMON, LeaderScope::Any)
    }

    /// Submits operations that are based on this node's view as the leader. They fail instead of being queued for
    /// another leader.
    pub fn propose(&self, operations: Vec<Bytes>) -> Submitted {
        self.0.outbox.submit(operations, COMMON, LeaderScope::Current)
    }

    /// Withholds messages from consumers until an operation removes them or [`Self::release`] is called. Returns those
    /// that were ready, in their order, and how many of the others are in flight. Returns `None` unless this node leads.
    #[must_use]
    pub fn withhold(&self, queue: ChannelId, sequences: &[u64]) -> Option<(Vec<u64>, u64)> {
        self.0.shared_state.queues().reserve_for_settlement(self.0.node, queue, sequences)
    }

    /// Makes withheld messages available to consumers again.
    pub fn release(&self, queue: ChannelId, sequences: &[u64]) {
        self.0.leadership.leader().release_undelivered(self.0.node, queue, &mut sequences.iter().copied());
    }

    /// Like [`Self::submit`], but in one batch whatever their size, so that nothing is applied between them.
    pub fn submit_together(&self, operations: Vec<Bytes>) -> Submitted {
        self.0.outbox.submit_together(operations)
    }

    /// Returns the outbox, for its lanes and its capacity.
    #[inline]
    pub fn outbox(&self) -> &Arc<Outbox> {
        &self.0.outbox
    }

    /// Moves a subscriber's offset back before events that a lost client may not have read, and gives them to the other
    /// members of its group.
    pub fn redeliver(&self, unread: &UnreadEvents) {
        if let Some(rewind) = self.0.shared_state.subscribers().release_unread(unread) {
            self.submit(vec![rewind.to_bytes()]).forget();
        }
    }

    /// Returns whether this node rejects all sends for lack of disk space, without asking the leader.
    #[inline]
    pub fn rejects_sends(&self) -> bool {
        self.0.outbox.recent_rejection().holds(&self.0.clock) || self.0.raft.is_disk_full()
    }

    /// Returns whether this node's disk is nearly full, or the disks of so many voters that the rest are no majority. Only
    /// the leader knows about the other disks at once.
    pub fn lacks_disk_space(&self) -> bool {
        self.0.raft.lacks_space_for_sends()
    }
}
