//! Replaces the leader without waiting for an election timeout: when it hands over, and when its process has exited.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;

use super::Node;
use crate::error::{Error, PeerError};
use crate::network::{Call, Peer, frame};
use crate::status::{Role, Status};

/// How long a leader waits for another node to take over.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a leader that is shutting down checks whether any node is left to take over.
const SUCCESSOR_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a voter may take to show that it is running.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// After the leader's exit, the voters campaign in the order of their ids, this far apart. It is time enough for a
/// pre-vote, so that two voters rarely compete.
const TURN_INTERVAL: Duration = Duration::from_millis(15);
/// The delay before the first turn, in which the other voters notice the exit too.
const FIRST_TURN_DELAY: Duration = Duration::from_millis(8);
/// The turns of each voter. Its first pre-vote fails if the others have not noticed the exit yet, and it may be the only
/// voter whose log is long enough to win.
const TURNS: u32 = 2;
/// The max number of further elections, for networks and disks that are too slow for the turns.
const MAX_ELECTION_RETRIES: usize = 10;
/// The min backoff before each of these, and the max jitter that is added so that two voters do not keep competing.
const ELECTION_RETRY_BACKOFF: Duration = Duration::from_millis(50);
const ELECTION_RETRY_JITTER_MICROS: u64 = 100_000;

impl Node {
    /// Reports that this node saw the process of `leader` exit, and starts an election without waiting for the lease to
    /// expire. Voters that did not see the exit reject the candidate, so a quorum must have seen it, and a live leader
    /// is never deposed.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped.
    pub async fn on_leader_exit(&self, leader: u64) -> Result<(), Error> {
        let engine = &self.0.engine;
        let runtime = &self.0.runtime;
        let before = self.status();
        if !engine.revoke_lease(leader).await? {
            return Ok(());
        }
        let may_campaign =
            |status: &Status| status.leader.is_none_or(|now| now == leader) && status.voters.contains_key(&status.node);
        for delay in turn_delays(before.node, before.voters.keys().copied().filter(|id| *id != leader)) {
            runtime.clock.sleep(delay).await;
            let status = self.status();
            // A higher term means that a candidate has won its pre-vote. Do not interrupt its election.
            if status.term != before.term || !may_campaign(&status) {
                break;
            }
            engine.elect().await?;
        }
        for _ in 0..MAX_ELECTION_RETRIES {
            let jitter = Duration::from_micros(runtime.random.below(ELECTION_RETRY_JITTER_MICROS));
            runtime.clock.sleep(ELECTION_RETRY_BACKOFF + jitter).await;
            if !may_campaign(&self.status()) {
                break;
            }
            engine.elect().await?;
        }
        Ok(())
    }

    /// Transfers leadership to `to`, if this node is the leader.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        // During a leader transfer, peers vote without waiting for this node's lease to expire.
        let until = self.0.runtime.clock.now() + self.0.options.election_timeout_max * 4;
        *self.0.distrust_lease_until.lock() = Some(until);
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
        let replaced = watch.wait_for(|status| status.role != Role::Leader && status.leader.is_some());
        let replaced = self.0.runtime.clock.timeout(LEADER_TRANSFER_TIMEOUT, replaced).await;
        replaced.map(drop).map_err(|_| Error::Timeout("no other node took over as leader"))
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
        self.0.peers.call(peer, Call::ReadIndex, frame::encode_read_index(), PROBE_TIMEOUT).await.map(drop)
    }
}

fn other_voters(status: &Status) -> Vec<Peer> {
    let others = status.voters.iter().filter(|(id, _)| **id != status.node);
    others.map(|(id, member)| Peer { id: *id, address: member.address.as_str().into() }).collect()
}

/// Returns how long `node` waits before each of its turns among the `survivors`.
fn turn_delays(node: u64, survivors: impl Iterator<Item = u64>) -> impl Iterator<Item = Duration> {
    let (before, all) = survivors.fold((0_u32, 0_u32), |(before, all), id| (before + u32::from(id < node), all + 1));
    (0..TURNS).map(move |turn| if turn == 0 { FIRST_TURN_DELAY + TURN_INTERVAL * before } else { TURN_INTERVAL * all })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survivors_take_turns_in_the_order_of_their_ids() {
        let survivors = [3, 20, 21, 900];
        let mut turns = Vec::new();
        for node in survivors {
            let mut at = Duration::ZERO;
            for delay in turn_delays(node, survivors.into_iter()) {
                at += delay;
                turns.push((at, node));
            }
        }
        turns.sort();
        assert_eq!(turns.iter().map(|turn| turn.1).collect::<Vec<_>>(), [survivors, survivors].concat());
        assert!(turns.windows(2).all(|pair| pair[1].0 - pair[0].0 == TURN_INTERVAL), "{turns:?}");
    }
}
