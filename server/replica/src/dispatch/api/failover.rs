//! The steps of a leader change, on the new leader and on its followers.

use kubemq_broker::{ChannelId, Sequences};
use parking_lot::Mutex;

use crate::dispatch::{Core, ReceivedEvents};

/// Message sequences by queue.
type ByQueue = Vec<(ChannelId, Vec<u64>)>;

/// Messages that stay in flight until they are passed to [`Failover::release_unsettled`].
type Settling = Vec<(ChannelId, Sequences)>;

/// A handle for the steps of a leader change. In its methods, `node` is the id of this node.
pub struct Failover<'a>(pub(super) &'a Mutex<Core>);

impl Failover<'_> {
    /// Stops delivering and wakes every waiting poll.
    pub(crate) fn stop_delivering(&self) {
        self.0.lock().dispatch.stop_delivering();
    }

    /// Prepares to lead in a new term: forgets what clients of other nodes hold, until those nodes claim it.
    pub(crate) fn prepare_to_lead(&self, node: u64) {
        self.0.lock().reset_for_new_leader(node);
    }

    /// Prepares to follow a new leader. Returns what this node has to claim there: the queue messages that its clients
    /// hold, and the events that its group members received.
    pub(crate) fn prepare_to_follow(&self, node: u64) -> (ByQueue, Vec<ReceivedEvents>) {
        let mut core = self.0.lock();
        core.reset_for_new_leader(node);
        (core.held_at(node), core.dispatch.subscriptions.report_received())
    }

    /// Records everything that the clients of `follower` hold. Messages that it does not claim become ready again,
    /// except those that it was settling.
    pub(crate) fn accept_claims(&self, follower: u64, held: ByQueue, received: Vec<ReceivedEvents>) -> Settling {
        let mut core = self.0.lock();
        let settling = core.claim_all(follower, held);
        core.record_current_claims(received);
        settling
    }

    /// Returns whether any message is in flight at `follower`.
    pub fn has_in_flight(&self, follower: u64) -> bool {
        !self.0.lock().held_at(follower).is_empty()
    }

    /// Releases every message held by the clients of a follower that is gone, except those that it was settling.
    pub(crate) fn release_all(&self, follower: u64) -> Settling {
        self.0.lock().claim_all(follower, Vec::new())
    }

    /// Releases the messages whose settlements were `lost` with an earlier leader, and returns them.
    pub fn release_unsettled(&self, node: u64, lost: impl FnOnce() -> Vec<(ChannelId, Sequences)>) -> ByQueue {
        let mut core = self.0.lock();
        core.release_unsettled(node, lost())
    }

    /// Releases the messages whose settlements were `lost` with an earlier leader, and starts delivering.
    pub(crate) fn start_delivering(&self, node: u64, lost: impl FnOnce() -> Vec<(ChannelId, Sequences)>) {
        let mut core = self.0.lock();
        core.release_unsettled(node, lost());
        core.start_delivering();
    }
}
