//! Releases delayed messages and ends backoffs. One task handles all of each, and sleeps until the earliest is due.

use std::time::Duration;

use kubemq_broker::Operation;
use kubemq_policy::rules::Rules;
use kubemq_replica::dispatch::{DueTimers, SharedState};
use kubemq_replica::{ClusterClock, IndexMemory, Leadership, Proposer, Replica};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;

/// The maximum number of timers that one operation releases.
const RELEASE_BATCH: usize = 1024;
/// How far ahead evicted timers are loaded into memory, in nanoseconds.
const PREFETCH_NANOS: u64 = 5_000_000_000;
/// The backoff when this node cannot release the messages that are due.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum sleep while a timer is pending. A sleep does not advance while the machine is suspended, but cluster
/// time does.
const MAX_TIMER_SLEEP: Duration = Duration::from_secs(1);
/// The maximum sleep while no timer is pending.
const MAX_IDLE_SLEEP: Duration = Duration::from_secs(60);

/// Releases delayed messages.
pub(crate) struct DelayedMessages {
    clock: Clock,
    time: ClusterClock,
    leadership: SyncArc<Leadership>,
    shared_state: SharedState,
    index_memory: IndexMemory,
    proposer: Proposer,
}

impl DelayedMessages {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            leadership: replica.leadership().clone(),
            shared_state: replica.shared_state().clone(),
            index_memory: replica.status().index_memory().clone(),
            proposer: replica.proposer(),
        }
    }

    /// Proposes the release of delayed messages when they are due, until the node stops. Only a leader's proposals take
    /// effect.
    pub(crate) async fn run(self) {
        let clock = &self.clock;
        let queues = self.shared_state.queues();
        let memory = &self.index_memory;
        let timer_set = queues.earlier_timer_signal();
        loop {
            self.leadership.wait_until_leader().await;
            let now = self.time.now().0;
            let DueTimers { due, loaded } = queues.due_timers(
                now,
                PREFETCH_NANOS,
                RELEASE_BATCH,
                |state| memory.max_copy_bytes(state),
                |state| memory.max_timer_reloads(state),
            );
            debug_assert!(due.timers.len() <= RELEASE_BATCH, "one operation releases a bounded number of timers");
            memory.set_holds_back_delayed(due.holds_back);

            if !due.timers.is_empty() {
                let release = Operation::Release { timers: due.timers }.to_bytes();
                if let Err(error) = self.proposer.propose(vec![release]).await {
                    tracing::debug!(%error, "could not release delayed messages; will retry");
                    clock.sleep(RETRY_BACKOFF).await;
                }
            } else if !due.evicted.is_empty() {
                // An evicted timer may be due before all those in memory. If its block does not load, it is requested
                // again.
                clock.timeout(RETRY_BACKOFF, loaded).await.ok();
            } else if due.holds_back {
                // Consumers must first receive the messages that were already released.
                let until_next = due.next_poll.filter(|at| *at > now).map(|at| Duration::from_nanos(at - now));
                clock.sleep(until_next.unwrap_or(RETRY_BACKOFF).min(RETRY_BACKOFF)).await;
            } else {
                let until = |at: u64| Duration::from_nanos(at.saturating_sub(now)).min(MAX_TIMER_SLEEP);
                // Ends early when an earlier timer is set.
                clock.timeout(due.next_poll.map_or(MAX_IDLE_SLEEP, until), timer_set.notified()).await.ok();
            }
        }
    }
}

/// Wakes the queues that wait for a time.
pub(crate) struct QueueWakeups {
    clock: Clock,
    time: ClusterClock,
    shared_state: SharedState,
    rules: Rules,
}

impl QueueWakeups {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            shared_state: replica.shared_state().clone(),
            rules: replica.rules().clone(),
        }
    }

    /// Gives each queue a turn when one of its backoffs or waits ends, its last turn was interrupted, or the rules change,
    /// until the node stops.
    pub(crate) async fn run(self) {
        tokio::join!(self.follow_rules(), self.follow_clock());
    }

    async fn follow_rules(&self) {
        loop {
            let known = self.rules.current();
            self.shared_state.queues().serve_all();
            self.rules.replaced(&known).await;
        }
    }

    async fn follow_clock(&self) {
        let queues = self.shared_state.queues();
        let earlier = queues.earlier_wakeup_signal();
        loop {
            let now = self.time.now().0;
            match queues.wake(now) {
                None => earlier.notified().await,
                Some(due) if due <= now => tokio::task::yield_now().await,
                Some(due) => {
                    let sleep = Duration::from_nanos(due - now).min(MAX_TIMER_SLEEP);
                    self.clock.timeout(sleep, earlier.notified()).await.ok();
                }
            }
        }
    }
}
