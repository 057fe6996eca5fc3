//! Commits the offsets of subscribers of stored events to the log while they are subscribed.
//!
//! An event is committed at the second check after it was written to the client. If the node or the client crashes, at
//! most one second of events is delivered again. More is repeated if a subscription ends while its node cannot write:
//! without a leader, with a stalled disk, or just after its machine was suspended.

use std::time::Duration;

use kubemq_replica::connection::PING_ACK_TIMEOUT;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{Proposer, Replica};
use kubemq_runtime::Clock;

/// How often offsets are committed, not counting the wait for pings and for the log.
const COMMIT_INTERVAL: Duration = Duration::from_millis(400);
/// The maximum time between commits of an offset that does not move. An offset expires if it is unused for too long.
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

/// Returns how often an offset that does not move is marked as used, if an unused one is retained for `retention`.
#[must_use]
pub fn refresh_interval(retention: Option<Duration>) -> Duration {
    retention.map_or(MAX_REFRESH_INTERVAL, |retention| (retention / 4).clamp(COMMIT_INTERVAL, MAX_REFRESH_INTERVAL))
}

/// Commits the offsets of subscribers.
pub(crate) struct OffsetCommitter {
    clock: Clock,
    shared_state: SharedState,
    proposer: Proposer,
}

impl OffsetCommitter {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            shared_state: replica.shared_state().clone(),
            proposer: replica.proposer(),
        }
    }

    /// Commits subscriber offsets until the node stops. `retention` is how long an unused offset is retained.
    pub(crate) async fn run(self, retention: Option<Duration>) {
        let clock = &self.clock;
        let refresh = refresh_interval(retention);
        let mut refreshed = clock.now();
        let subscribers = self.shared_state.subscribers();
        let first_subscription = subscribers.first_subscription_signal();
        loop {
            if subscribers.is_empty() {
                first_subscription.notified().await;
            }
            clock.sleep(COMMIT_INTERVAL).await;
            if subscribers.ping_unconfirmed() {
                clock.sleep(PING_ACK_TIMEOUT).await;
            }
            let is_due = clock.now() >= refreshed + refresh;
            if is_due {
                refreshed = clock.now();
            }
            let commits = subscribers.collect_offsets(is_due);
            if commits.is_empty() {
                continue;
            }
            let operations = commits.iter().map(|commit| commit.encode()).collect();
            if let Err(error) = self.proposer.propose(operations).await {
                tracing::debug!(%error, "could not commit subscriber offsets; will retry");
                subscribers.retry_offsets(&commits);
            }
        }
    }
}
