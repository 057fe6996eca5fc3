//! What a leader does about an entry that may not fit on the disks, and how any node makes space for one.

use std::time::Duration;

use kubemq_runtime::Instant;

use super::Node;
use crate::batcher::ParkedEntry;
use crate::error::ProposeError;
use crate::machine::reclaim::reclaim_now;
use crate::status::Status;

/// How long a node whose disk is full waits before it tries again to store an entry.
pub(super) const FULL_DISK_BACKOFF: Duration = Duration::from_secs(1);
/// How long after a failed handover a leader tries again.
const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How often a leader checks whether a full quorum keeps its entries from being committed.
const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long such a leader waits after its resignation before it campaigns.
const CAMPAIGN_DELAY: Duration = Duration::from_secs(10);

impl Node {
    /// Returns whether this node stores no entries, because its disk has no space for them. It still votes and reclaims.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.0.shared.is_disk_full()
    }

    /// Returns whether this node, as the leader, finds no space for sends on its own disk or on those of a quorum.
    #[must_use]
    pub fn lacks_space_for_sends(&self) -> bool {
        !self.0.admission.has_capacity(1)
    }

    /// Allocates space for an append of this size. Returns `false` if the disk is full. After any other error the append
    /// may go ahead, and fails if the log has to stop.
    pub(super) async fn allocate(&self, bytes: u64) -> bool {
        !self.0.shared.log.allocate(bytes).await.is_err_and(|error| error.is_disk_full())
    }

    /// Like [`Self::allocate`], but reclaims what it can first if necessary, and records whether the disk is full.
    pub(super) async fn make_space(&self, bytes: u64) -> bool {
        let mut has_space = self.allocate(bytes).await;
        if !has_space {
            reclaim_now(&self.0.requests).await;
            has_space = self.allocate(bytes).await;
        }

        self.0.shared.set_disk_full(!has_space);
        has_space
    }

    /// Resigns whenever this node leads, and has entries that do not fit on a quorum. That happens if another program
    /// fills their disks, and blocks every later entry. That quorum then elects a leader without those entries, which
    /// rejects their sends when they are sent again. Runs until the node stops.
    pub(super) async fn resign_while_blocked(self) {
        let mut blocked_at = None;
        loop {
            self.0.runtime.clock.sleep(BLOCKED_CHECK_INTERVAL).await;

            let status = self.status();
            let committed = status.committed.map(|id| id.index);
            let is_blocked = status.is_leader() && committed < status.last && self.0.admission.is_quorum_full();
            let earlier = std::mem::replace(&mut blocked_at, is_blocked.then_some((status.term, committed)));
            if !is_blocked || earlier != blocked_at {
                continue;
            }

            let Some(other) = status.voters.keys().find(|id| **id != status.node) else { continue };
            tracing::warn!("giving up leadership, because the last entries do not fit on the disks of the other nodes");
            *self.0.handed_over_term.lock() = Some(status.term);

            if self.transfer_leader(*other).await.is_ok() {
                self.0.elections.postpone_campaign(CAMPAIGN_DELAY);
            }
        }
    }
}

/// The task that examines the entries that the batcher parks.
pub(super) struct ParkedEntries {
    node: Node,
    /// The last term in which the members had time to report their disks.
    reported_term: Option<u64>,
    next_handover: Instant,
}

impl ParkedEntries {
    pub(super) fn new(node: Node) -> Self {
        Self { node, reported_term: None, next_handover: Instant::default() }
    }

    /// Runs until the node stops.
    pub(super) async fn run(mut self) {
        loop {
            let entry = self.node.0.batcher.wait_for_parked().await;
            self.examine(entry).await;
        }
    }

    /// Takes one step toward a decision. An entry that is still parked afterward is examined again.
    async fn examine(&mut self, entry: ParkedEntry) {
        let node = self.node.clone();
        let batcher = &node.0.batcher;
        let clock = &node.0.runtime.clock;

        let status = node.status();
        if !status.is_leader() {
            return batcher.fail_parked(ProposeError::NotLeader { leader: status.leader });
        }
        if self.fits(entry).await {
            return batcher.admit(entry);
        }

        if status.voters.len() > 1 && self.reported_term.replace(status.term) != Some(status.term) {
            clock.sleep(2 * node.0.options.heartbeat_interval).await;
        } else if let Some(successor) = self.choose_successor(entry, &node.status()) {
            self.hand_over(successor).await;
        } else if entry.has_sends {
            batcher.reject_sends(entry);
        } else {
            clock.sleep(FULL_DISK_BACKOFF).await;
        }
    }

    async fn fits(&self, entry: ParkedEntry) -> bool {
        let node = &self.node;
        if !entry.has_sends {
            return node.make_space(entry.bytes).await;
        }

        // This measures the disk. Space for the entry itself is not taken until it is known to be admitted.
        node.allocate(0).await;
        node.0.admission.refresh();

        let fits = node.0.admission.has_capacity(entry.bytes) && node.allocate(entry.bytes).await;
        if fits {
            node.0.shared.set_disk_full(false);
        }
        fits
    }

    /// Returns a voter that is up to date and under which the entry would fit.
    fn choose_successor(&self, entry: ParkedEntry, status: &Status) -> Option<u64> {
        if self.node.0.runtime.clock.now() < self.next_handover {
            return None;
        }

        let committed = status.committed.map(|id| id.index);
        let successors = self.node.0.admission.successors(entry.bytes, entry.has_sends);
        successors.into_iter().find(|id| status.matched.get(id).is_some_and(|matched| *matched >= committed))
    }

    async fn hand_over(&mut self, successor: u64) {
        tracing::warn!("handing over leadership, because this node's disk is too full and the other nodes have space");

        if let Err(error) = self.node.transfer_to(successor).await {
            tracing::warn!(%error, "the handover of leadership failed");
            self.next_handover = self.node.0.runtime.clock.now() + HANDOVER_RETRY_INTERVAL;
        }
    }
}
