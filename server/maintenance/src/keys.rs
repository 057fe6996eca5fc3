//! Frees the memory of expired de-duplication keys.

use std::time::Duration;

use kubemq_broker::{Operation, State};
use kubemq_policy::rules::Rules;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{ClusterClock, IndexMemory, Leadership, Proposer, Replica};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;

/// How often the leader checks for expired keys.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while there are no rules, and so no new keys.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// How long a key may stay after it has expired, in nanoseconds. Sweeping more often would visit the same live keys many
/// times.
const GRACE_PERIOD_NANOS: u64 = 10_000_000_000;

/// Forgets expired de-duplication keys.
pub(crate) struct KeyExpiry {
    clock: Clock,
    time: ClusterClock,
    leadership: SyncArc<Leadership>,
    shared_state: SharedState,
    rules: Rules,
    index_memory: IndexMemory,
    proposer: Proposer,
}

impl KeyExpiry {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            leadership: replica.leadership().clone(),
            shared_state: replica.shared_state().clone(),
            rules: replica.rules().clone(),
            index_memory: replica.status().index_memory().clone(),
            proposer: replica.proposer(),
        }
    }

    /// Proposes to forget expired keys until the node stops. Only a leader's proposals take effect.
    pub(crate) async fn run(self) {
        let clock = &self.clock;
        loop {
            let rules = self.rules.current();
            let interval = if self.rules.has_rules() { CHECK_INTERVAL } else { IDLE_INTERVAL };
            clock.timeout(interval, self.rules.replaced(&rules)).await.ok();
            self.leadership.wait_until_leader().await;
            let grace = if self.index_memory.is_full_of_keys() { 0 } else { GRACE_PERIOD_NANOS };
            let cutoff = self.time.now().0.saturating_sub(grace);
            while self.shared_state.read(State::first_key_expiry).is_some_and(|expiry| expiry <= cutoff) {
                if let Err(error) = self.proposer.propose(vec![Operation::ForgetKeys.to_bytes()]).await {
                    tracing::debug!(%error, "could not forget expired de-duplication keys; will retry");
                    break;
                }
            }
        }
    }
}
