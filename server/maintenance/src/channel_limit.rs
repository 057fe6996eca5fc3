//! Applies the configured limit on channels, and logs when it is reached.
//!
//! The limit is part of the replicated state, so that all nodes reject the same operations. The leader proposes its own
//! setting.

use std::time::Duration;

use kubemq_broker::{Operation, State};
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{Leadership, Proposer, Replica};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;

/// How often the limit and the number of channels are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The min time between two log lines about a reached limit.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the limit on channels.
pub(crate) struct ChannelLimit {
    clock: Clock,
    leadership: SyncArc<Leadership>,
    shared_state: SharedState,
    proposer: Proposer,
}

impl ChannelLimit {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            leadership: replica.leadership().clone(),
            shared_state: replica.shared_state().clone(),
            proposer: replica.proposer(),
        }
    }

    /// While this node leads, keeps the limit at `configured` if there is one, and watches it. Runs until the node stops.
    pub(crate) async fn run(self, configured: Option<u64>) {
        let clock = &self.clock;
        let mut logged_at = None;
        loop {
            self.leadership.wait_until_leader().await;
            let usage = |state: &State| (state.channel_count(), state.limits().channels);
            let (channels, limit) = self.shared_state.read(usage);
            if let Some(channels) = configured.filter(|configured| *configured != limit) {
                if let Err(error) = self.proposer.propose(vec![Operation::LimitChannels { channels }.to_bytes()]).await
                {
                    tracing::debug!(%error, "could not set the limit on channels; will retry");
                }
            } else if channels >= limit && logged_at.is_none_or(|at| clock.now().since(at) >= LOG_INTERVAL) {
                logged_at = Some(clock.now());
                tracing::warn!(
                    channels,
                    limit,
                    "reached the limit on channels; sends to new ones are rejected: raise store.maxQueues, or delete channels"
                );
            }
            clock.sleep(CHECK_INTERVAL).await;
        }
    }
}
