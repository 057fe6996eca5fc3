//! Finds out whether a silent leader is cut off by the network, and then ends the wait for it together with its lease.
//!
//! A stalled leader gets a further election timeout, because it serves again the moment that it resumes. One that is cut
//! off does not. TCP doubles the time between retransmissions, so connections that lost a segment stay silent for up to
//! twice as long as the fault lasted. Heartbeats use new connections meanwhile, and would keep that leader in office.

use std::sync::Arc;

use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;

use super::Core;
use crate::network::{Peer, Peers};

impl<R: AsyncRuntime> Core<R> {
    /// Probes the leader's machine during the last part of each promise that is about to end. Never completes.
    pub(crate) async fn watch_for_cut_off_leader(self: Arc<Self>, peers: Arc<dyn Peers>) {
        let mut probed = None;
        loop {
            let changed = self.elections.changed();
            let vote = self.elections.vote();
            if !vote.committed || vote.leader_id.node_id == self.options.node {
                changed.await;
                continue;
            }

            // A lease lasts at least four round trips, and a connection needs one.
            let timeout = self.elections.lease() * 2 / 5;
            let promised_until = self.elections.promised_until();
            let remaining = promised_until.since(self.clock.now());

            if remaining > timeout {
                self.clock.sleep_until(promised_until - timeout).await;
            } else if probed.replace(promised_until) == Some(promised_until) {
                self.clock.sleep(timeout).await;
            } else if let Some(leader) = self.peer(vote.leader_id.node_id)
                && peers.is_cut_off(&leader, timeout).await
            {
                self.elections.on_cut_off(promised_until);
            }
        }
    }

    fn peer(&self, id: u64) -> Option<Peer> {
        let membership = Arc::clone(&self.metrics.borrow_watched().membership_config);
        let member = membership.membership().get_node(&id)?;

        Some(Peer { id, address: member.address.as_str().into() })
    }
}
