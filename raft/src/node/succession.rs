//! Replaces the leader without waiting for an election timeout: when it hands over, and when its process has exited.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;

use super::Node;
use crate::error::{Error, PeerError};
use crate::network::{Call, Peer, frame};
use crate::status::{Role, Status};

/// How long a leader waits for another node to take over. That takes up to five flushes in a row.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// The shorter wait of a leader that is shutting down. Its successor does not need it to finish the election.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a leader that is shutting down checks whether any node is left to take over.
const SUCCESSOR_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a voter may take to show that it is running.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

impl Node {
    /// Reports that this node saw the process of `leader` exit, and starts an election without waiting for the lease to
    /// expire. Voters that did not see the exit reject the candidate, so a quorum must have seen it. A network that resets
    /// and refuses connections can make a live leader look the same; see [`Node::on_connection_lost`].
    pub fn on_leader_exit(&self, leader: u64) {
        self.0.elections.on_exit(leader);
    }

    /// Reports that a connection to `peer` broke. The peer may take that for this node's exit, so a leader no longer relies
    /// on its promise until it has answered another heartbeat.
    pub async fn on_connection_lost(&self, peer: u64) {
        self.0.engine.renew_lease(peer).await;
    }

    /// Transfers leadership to `to`, if this node is the leader.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        // During a transfer, peers vote without regard to their promises, so this node's lease is void.
        self.0.elections.resign(self.0.elections.vote());
        self.0.engine.transfer_leader(to).await
    }

    /// Transfers leadership to `to`, or by default to the most up-to-date voter that responds, and waits until another
    /// node is the leader.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, there is no other voter, or no other node took over in time.
    pub async fn step_down(&self, to: Option<u64>) -> Result<(), Error> {
        let status = self.status();
        if !status.is_leader() {
            return Err(Error::NotLeader { leader: status.leader });
        }
        let to = match to {
            Some(to) => to,
            None => self.choose_successor(&status).await?,
        };
        let mut watch = self.watch();
        self.transfer_leader(to).await?;

        // If the transfer fails, this node may win the next election.
        let is_decided = |now: &Status| now.leader.is_some() && (now.role != Role::Leader || now.term > status.term);
        let decided = watch.wait_for(is_decided);
        let decided = self.0.runtime.clock.timeout(self.stretch(LEADER_TRANSFER_TIMEOUT), decided).await;

        if decided.is_err() || self.status().is_leader() {
            return Err(Error::Timeout("no other node took over as leader"));
        }
        Ok(())
    }

    /// Returns the most up-to-date voter that responds. A voter that has just died still looks up to date, and a transfer
    /// to it would block writes until an election timeout.
    async fn choose_successor(&self, status: &Status) -> Result<u64, Error> {
        let mut candidates = other_voters(status);
        candidates.sort_by_key(|peer| Reverse((status.matched.get(&peer.id).copied().flatten(), peer.id)));
        for peer in &candidates {
            if self.probe(peer).await.is_ok() {
                return Ok(peer.id);
            }
        }
        // The network may only be slow.
        let best = candidates.first().map(|peer| peer.id);
        best.ok_or_else(|| Error::Membership("there is no other voter to transfer leadership to".to_owned()))
    }

    /// Transfers leadership if another voter is running, then stops.
    pub async fn shutdown(&self) {
        let status = self.status();
        if status.is_leader() && status.voters.len() > 1 {
            tokio::select! {
                biased;
                result = self.step_down(None) => if let Err(error) = result {
                    tracing::warn!(%error, "leader transfer failed; shutting down anyway");
                },
                () = self.other_voters_exited(&status) => {}
                () = self.0.runtime.clock.sleep(SHUTDOWN_TRANSFER_TIMEOUT) => {
                    tracing::warn!("no other node took over as leader in time; shutting down anyway");
                }
            }
        }
        self.stop().await;
    }

    /// Waits until every other voter refuses connections, as they do when the whole cluster is stopped.
    async fn other_voters_exited(&self, status: &Status) {
        let others = other_voters(status);
        loop {
            self.0.runtime.clock.sleep(SUCCESSOR_CHECK_INTERVAL).await;
            let replies = join_all(others.iter().map(|peer| self.probe(peer))).await;
            if replies.iter().all(|reply| matches!(reply, Err(PeerError::Gone(_)))) {
                return;
            }
        }
    }

    /// Checks that a peer is running, with a call that changes nothing.
    async fn probe(&self, peer: &Peer) -> Result<(), PeerError> {
        // The lease is several round trips long, but never shorter than configured.
        let lease = self.0.elections.lease();
        let timeout = if lease > self.0.options.election_timeout_max { lease / 2 } else { PROBE_TIMEOUT };
        self.0.peers.call(peer, Call::ReadIndex, frame::encode_read_index(), timeout).await.map(drop)
    }
}

fn other_voters(status: &Status) -> Vec<Peer> {
    let others = status.voters.iter().filter(|(id, _)| **id != status.node);
    others.map(|(id, member)| Peer { id: *id, address: member.address.as_str().into() }).collect()
}
