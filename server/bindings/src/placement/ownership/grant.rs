//! Renews a node's lease with heartbeats.

use std::collections::BTreeSet;
use std::time::Duration;

use kubemq_connectors::engine::Lease;
use kubemq_raft::Node;
use kubemq_runtime::Clock;
use kubemq_runtime::sync::watch;

use super::Transport;
use super::liveness::{HEARTBEAT_INTERVAL, LEASE_DURATION, MEMBER_TIMEOUT};

/// How soon a failed heartbeat is repeated, so that the lease outlasts an election.
const HEARTBEAT_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// What the leader has last confirmed to this node.
#[derive(Clone, Default, PartialEq)]
pub struct Grant {
    /// The live voters that have bindings. Empty while no leader confirms them.
    pub live: BTreeSet<u64>,
    /// The lease of its bindings, unless it is standalone or has no leader.
    pub lease: Option<Lease>,
}

/// Sends heartbeats to the leader and publishes what it grants, for as long as there is a receiver.
pub async fn poll_live_members(members: impl Transport, raft: Node, clock: Clock, sender: watch::Sender<Grant>) {
    let lease_duration = members.scale(LEASE_DURATION) + HEARTBEAT_INTERVAL / 2;
    debug_assert!(lease_duration < members.scale(MEMBER_TIMEOUT), "a lease must end before the leader drops its node");

    let mut grant = Grant::default();
    let mut term = 0;
    let mut term_seen_at = clock.now();

    while !sender.is_closed() {
        // A heartbeat takes four round trips. A distant node waits for it, but not beyond the end of its lease.
        let sent_at = clock.now();
        let timeout_at = sent_at + raft.stretch(HEARTBEAT_INTERVAL);
        let deadline = grant.lease.as_ref().map_or(timeout_at, |lease| timeout_at.min(lease.end()));
        let response = clock.timeout_at(deadline, members.live_members()).await;

        let mut interval = HEARTBEAT_INTERVAL;
        if let Ok(Some(mut live)) = response {
            let current_term = raft.status().term;
            if std::mem::replace(&mut term, current_term) != current_term {
                term_seen_at = clock.now();
            }
            // A new leader may not know of a lease that its predecessor has granted.
            if clock.now() < term_seen_at + lease_duration {
                live.append(&mut grant.live);
            }

            let end = sent_at + lease_duration;
            let renewed = grant.lease.take().filter(|lease| lease.renew(end));
            grant = Grant { live, lease: renewed.or_else(|| Some(Lease::new(clock.clone(), end))) };
        } else if grant.lease.as_ref().is_some_and(Lease::has_ended) {
            tracing::warn!(
                "no leader is available to assign bindings; this node's bindings are stopped until one responds"
            );
            grant = Grant::default();
        } else if grant.lease.is_some() {
            interval = HEARTBEAT_RETRY_INTERVAL;
        }

        debug_assert!(grant.lease.is_some() || grant.live.is_empty(), "without a lease, nothing is assigned to a node");
        sender.send_if_modified(|before| std::mem::replace(before, grant.clone()) != grant);
        clock.sleep_until(sent_at + interval).await;
    }
}
