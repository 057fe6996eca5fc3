//! Heartbeats, on both sides. They never wait for a disk or behind entries, so a slow disk or a long transfer does not
//! cost the leader its lease.
//!
//! The leader sends one to each member at every interval, whether or not earlier ones have been answered. It requests a
//! lease that fits the round trips that it measures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_runtime::OnFailure;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::{AsyncRuntime, ServerState};

use super::{Core, check_history, electing};
use crate::contact::SentAt;
use crate::election_state::NotAccepted;
use crate::error::PeerError;
use crate::leader_check::Mismatch;
use crate::network::heartbeat::{self, FollowerReport, HeartbeatResponse};
use crate::network::{Call, Frame, Peer, frame};
use crate::types::{self, Types, Vote};

/// The lease that a leader requests, in round trips.
const LEASE_ROUND_TRIPS: u32 = 4;
/// The longest round trip that was measured fades by one part in this many with each interval.
const ROUND_TRIP_DECAY: u32 = 16;
/// Max unanswered heartbeats to one member. Their timeout usually keeps the number lower.
const MAX_IN_FLIGHT: usize = 64;
/// A read sends an extra heartbeat only to members with fewer unanswered ones than this.
const MAX_IN_FLIGHT_FOR_READS: usize = 4;
/// How often a leader without other members checks whether it has any.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// What the leader knows about its heartbeats to one member.
#[derive(Default)]
struct Pace {
    in_flight: usize,
    /// The longest recent round trip.
    round_trip: Duration,
}

/// A heartbeat that is ready to be sent.
struct Heartbeat<R: AsyncRuntime> {
    peer: Peer,
    request: AppendEntriesRequest<Types<R>>,
    lease: Duration,
}

/// How a heartbeat ended.
enum Outcome {
    Accepted { round_trip: Duration },
    Deposed(Vote),
    Failed,
}

impl<R: AsyncRuntime> Core<R> {
    /// Sends heartbeats whenever this node is the leader. Never completes.
    pub(crate) async fn send_heartbeats(self: Arc<Self>) {
        loop {
            let changed = self.elections.changed();
            match self.leading_vote() {
                Some(vote) => self.send_heartbeats_under(vote).await,
                None => changed.await,
            }
        }
    }

    /// Returns the vote with which this node leads. openraft's metrics show it only once it is on disk.
    fn leading_vote(&self) -> Option<Vote> {
        let vote = self.elections.winning_vote()?;
        let metrics = self.metrics.borrow_watched();
        let has_stepped_down = metrics.vote == vote && metrics.state != ServerState::Leader;
        (metrics.running_state.is_ok() && !has_stepped_down).then_some(vote)
    }

    async fn send_heartbeats_under(&self, vote: Vote) {
        let mut paces = BTreeMap::new();
        let mut calls = FuturesUnordered::new();
        let mut due = self.clock.now();
        loop {
            let changed = self.elections.changed();
            if self.leading_vote() != Some(vote) {
                return;
            }
            // The timer comes first, so that a stream of reads cannot postpone it.
            let max_in_flight = tokio::select! {
                biased;
                () = self.clock.sleep_until(due) => MAX_IN_FLIGHT,
                Some((member, outcome)) = calls.next() => {
                    if let Outcome::Deposed(higher) = outcome {
                        // This fails only if consensus has stopped.
                        self.adopt(higher).await.ok();
                    }
                    if let Some(pace) = paces.get_mut(&member) {
                        Pace::record(pace, &outcome);
                    }
                    continue;
                }
                () = self.read_started.notified() => MAX_IN_FLIGHT_FOR_READS,
                () = changed => continue,
            };
            for heartbeat in self.prepare_heartbeats(vote, &mut paces, max_in_flight) {
                calls.push(self.send_heartbeat(heartbeat));
            }
            let now = self.clock.now();
            if now >= due {
                due = now + if paces.is_empty() { IDLE_INTERVAL } else { self.options.heartbeat_interval };
                paces.values_mut().for_each(|pace| pace.round_trip -= pace.round_trip / ROUND_TRIP_DECAY);
                let longest = paces.values().map(|pace| pace.round_trip).max().unwrap_or_default();
                self.elections.set_lease(self.lease_for(longest));
            }
        }
    }

    fn lease_for(&self, round_trip: Duration) -> Duration {
        (round_trip * LEASE_ROUND_TRIPS).clamp(self.options.election_timeout_max, self.options.max_lease())
    }

    /// Returns a heartbeat for each member that has fewer than `max_in_flight` unanswered ones.
    fn prepare_heartbeats(
        &self,
        vote: Vote,
        paces: &mut BTreeMap<u64, Pace>,
        max_in_flight: usize,
    ) -> Vec<Heartbeat<R>> {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let is_current = metrics.vote == vote;
        let leader_commit = metrics.cluster_committed.filter(|_| is_current);
        let matched = metrics.replication.as_ref().filter(|_| is_current);
        paces.retain(|id, _| membership.get_node(id).is_some());
        let mut heartbeats = Vec::new();
        for (id, member) in membership.nodes().filter(|(id, _)| **id != self.options.node) {
            let pace = paces.entry(*id).or_default();
            if pace.in_flight >= max_in_flight {
                continue;
            }
            pace.in_flight += 1;
            // Naming the last entry that the member acknowledged lets it notice if it has lost that entry.
            let prev_log_id = matched.and_then(|matched| matched.get(id)).copied().flatten();
            heartbeats.push(Heartbeat {
                peer: Peer { id: *id, address: member.address.as_str().into() },
                request: AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit },
                lease: self.lease_for(pace.round_trip),
            });
        }
        heartbeats
    }

    async fn send_heartbeat(&self, heartbeat: Heartbeat<R>) -> (u64, Outcome) {
        let Heartbeat { peer, request, lease } = heartbeat;
        let sent = SentAt { term: request.vote.leader_id.term, at: self.clock.now() };
        let knows_leases = self.peers.protocol(&peer) >= heartbeat::PROTOCOL;
        let request = heartbeat::encode_request(request, knows_leases.then_some(lease));
        let reply = self.peers.call(&peer, Call::Heartbeat, request, self.options.call_timeout()).await;
        let now = self.clock.now();
        let outcome = match reply.and_then(|reply| Ok(heartbeat::decode_response::<R>(reply)?)) {
            Ok(HeartbeatResponse::Leased(report)) => {
                self.contact.record_report(peer.id, report.log_ends(), report.is_receiving.then_some(now));
                self.contact.record_response(peer.id, sent, lease);
                Outcome::Accepted { round_trip: now.since(sent.at) }
            }
            Ok(HeartbeatResponse::Plain(Ok(_))) => {
                self.contact.record_response(peer.id, sent, self.options.implied_lease());
                Outcome::Accepted { round_trip: now.since(sent.at) }
            }
            Ok(HeartbeatResponse::Plain(Err(AppendError::HigherVote(vote)))) => {
                Outcome::Deposed(types::vote_to_adopt(vote, self.options.node))
            }
            Ok(HeartbeatResponse::Plain(Err(AppendError::Conflict { .. }))) | Err(_) => Outcome::Failed,
        };
        (peer.id, outcome)
    }

    /// Responds to a heartbeat at once, and passes it on to openraft afterwards.
    pub(super) fn handle_heartbeat(&self, request: Frame) -> Result<Frame, PeerError> {
        self.check_running()?;
        let (request, lease) = heartbeat::decode_request::<R>(request)?;
        check_history(&self.machine.shared, &request)?;
        match self.elections.accept_leader(request.vote, lease) {
            Ok(()) => {}
            Err(NotAccepted::Electing) => return Err(electing()),
            Err(NotAccepted::Deposed(vote)) => {
                return Ok(frame::encode_append_response::<R>(&Err(AppendError::HigherVote(vote))));
            }
        }
        let matched = request.prev_log_id;
        self.forward_heartbeat(request);
        if lease.is_none() {
            return Ok(frame::encode_append_response::<R>(&Ok(matched)));
        }
        let log = self.machine.shared.log.state();
        Ok(heartbeat::encode_report(&FollowerReport {
            is_receiving: self.append_streams.are_open(),
            last: log.last.map(types::raft_id),
            committed: log.committed.map(types::raft_id),
        }))
    }

    /// Tells openraft of the leader and its commit index, unless the previous heartbeat still waits for the disk.
    fn forward_heartbeat(&self, request: AppendEntriesRequest<Types<R>>) {
        let Ok(permit) = Arc::clone(&self.heartbeat_permit).try_acquire_owned() else { return };
        let raft = self.raft.clone();
        let shared = Arc::clone(&self.machine.shared);
        let candidacy = self.candidacy.clone();
        self.machine.shared.runtime.tasks.spawn("raft-heartbeat", OnFailure::Log, async move {
            let leader = request.vote.leader_id.node_id;
            // A heartbeat names the last entry that this node has acknowledged to that leader.
            if matches!(raft.append_entries(request).await, Ok(Err(AppendError::Conflict { .. }))) {
                candidacy.withdraw();
                shared.leaders.reject(leader, Mismatch::LostEntries);
            }
            drop(permit);
        });
    }
}

impl Pace {
    fn record(&mut self, outcome: &Outcome) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Outcome::Accepted { round_trip } = outcome {
            self.round_trip = self.round_trip.max(*round_trip);
        }
    }
}

/// Counts the replication streams that this node is receiving.
#[derive(Default)]
pub(super) struct AppendStreams(Arc<()>);

impl AppendStreams {
    /// Returns a token that the stream must hold until it ends.
    pub(super) fn register(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    fn are_open(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
