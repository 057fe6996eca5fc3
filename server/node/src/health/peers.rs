//! Checks the other members: whether this node can connect to them, what they report, and what their clocks show.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kubemq_raft::Node as Raft;
use kubemq_replica::Replica;
use kubemq_replica::links::wire::ReadHealth;
use kubemq_replica::links::{Links, Transport as _};
use kubemq_runtime::{Clock, Instant};
use kubemq_status::health::{ClusterHealth, HealthReport};

use crate::membership::Membership;

/// One check waits for this fraction of the stall timeout, so that several must fail before a member is unreachable.
const CHECKS_PER_TIMEOUT: u32 = 3;

/// Runs at most one check of each member at a time, so that a slow member delays no other.
pub(super) struct PeerChecks {
    checker: Checker,
    stall_timeout: Duration,
    peers: BTreeMap<u64, PeerState>,
    running: FuturesUnordered<BoxFuture<'static, Outcome>>,
}

#[derive(Default)]
struct PeerState {
    is_being_checked: bool,
    /// When the first of the consecutive failed checks ended.
    failing_since: Option<Instant>,
    /// Since when the member has responded to every check, without reporting this node as unreachable.
    connected_since: Option<Instant>,
    /// The response to the last check.
    response: Option<Response>,
}

struct Response {
    report: HealthReport,
    clock_offset: i64,
}

struct Outcome {
    member: u64,
    is_reachable: bool,
    response: Option<Response>,
}

impl PeerChecks {
    pub(super) fn new(replica: &Replica, membership: Option<Membership>, stall_timeout: Duration) -> Self {
        let checker = Checker {
            clock: replica.runtime().clock.clone(),
            raft: replica.raft().clone(),
            links: replica.links().clone(),
            membership,
            timeout: stall_timeout / CHECKS_PER_TIMEOUT,
        };
        Self { checker, stall_timeout, peers: BTreeMap::new(), running: FuturesUnordered::new() }
    }

    /// Starts a check of each member that has none in progress, and records the outcomes that arrive within `duration`.
    pub(super) async fn run_for(&mut self, duration: Duration) {
        let status = self.checker.raft.status();
        self.peers.retain(|id, _| status.member(*id).is_some());
        for (member, _) in status.members().filter(|(id, _)| *id != status.node) {
            if !std::mem::replace(&mut self.peers.entry(member).or_default().is_being_checked, true) {
                self.running.push(Box::pin(self.checker.clone().check(member)));
            }
        }
        let clock = self.checker.clock.clone();
        let deadline = clock.now() + duration;
        while let Ok(Some(outcome)) = clock.timeout_at(deadline, self.running.next()).await {
            let Some(peer) = self.peers.get_mut(&outcome.member) else { continue };
            peer.is_being_checked = false;
            peer.failing_since = (!outcome.is_reachable).then(|| peer.failing_since.unwrap_or(clock.now()));
            let is_connected =
                outcome.response.as_ref().is_some_and(|it| !it.report.unreachable.contains(&status.node));
            peer.connected_since = is_connected.then(|| peer.connected_since.unwrap_or(clock.now()));
            peer.response = outcome.response;
        }
        clock.sleep_until(deadline).await;
    }

    /// Returns the members that this node has failed to connect to for the stall timeout.
    pub(super) fn unreachable(&self) -> Vec<u64> {
        self.lasting(|peer| peer.failing_since)
    }

    /// Returns the members with which connections have worked both ways for the stall timeout.
    pub(super) fn connected(&self) -> Vec<u64> {
        self.lasting(|peer| peer.connected_since)
    }

    fn lasting(&self, since: impl Fn(&PeerState) -> Option<Instant>) -> Vec<u64> {
        let now = self.checker.clock.now();
        let has_lasted = |since: Instant| now.since(since) >= self.stall_timeout;
        self.peers.iter().filter(|(_, peer)| since(peer).is_some_and(has_lasted)).map(|(id, _)| *id).collect()
    }

    pub(super) fn add_reports_to(&self, health: &mut ClusterHealth) {
        for (id, peer) in &self.peers {
            if let Some(response) = &peer.response {
                health.reports.insert(*id, response.report.clone());
                health.clock_offsets.insert(*id, response.clock_offset);
            }
        }
    }
}

#[derive(Clone)]
struct Checker {
    clock: Clock,
    raft: Raft,
    links: Links,
    membership: Option<Membership>,
    timeout: Duration,
}

impl Checker {
    async fn check(self, member: u64) -> Outcome {
        let response = self.request_report(member).await;
        let is_reachable = response.is_some() || self.is_reachable(member).await;
        Outcome { member, is_reachable, response }
    }

    async fn request_report(&self, member: u64) -> Option<Response> {
        let link = self.links.get(member)?;
        let clock = &self.clock;
        let sent = clock.wall().0;
        let report = clock.timeout(self.timeout, link.call(ReadHealth)).await.ok()?.ok()?;
        let clock_offset = clock_offset(sent, report.wall_time, clock.wall().0);
        Some(Response { report, clock_offset })
    }

    async fn is_reachable(&self, member: u64) -> bool {
        let links = &self.links;
        if !links.is_open(member) {
            return false;
        }
        if links.received_within(member, self.timeout) {
            return true;
        }
        // A link is also silent while a large message crosses a slow network. A new connection does not wait for that.
        match &self.membership {
            Some(membership) => membership.probe(member).await.is_ok(),
            None => true,
        }
    }
}

/// Returns by how much a peer's clock is at least ahead, if it showed `remote` between the local times `sent` and
/// `received`. A slow response therefore never looks like a wrong clock.
fn clock_offset(sent: u64, remote: u64, received: u64) -> i64 {
    let nearest = remote.max(sent).min(received);
    remote.wrapping_sub(nearest).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trip_does_not_count_as_clock_skew() {
        assert_eq!([100, 150, 200, 230, 60].map(|remote| clock_offset(100, remote, 200)), [0, 0, 0, 30, -40]);
    }
}
