//! The rule `processingTimeout`: a delivery that is not settled in time has failed.
//!
//! The node that has the consumer's stream keeps the time, so a leader change neither stops nor restarts it. One task
//! serves all streams, because a stream whose client has stopped reading makes no progress itself. Bindings have no
//! transactions, and so are exempt. So are the uncounted deliveries that the bindings of other brokers request.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::Operation;
use kubemq_replica::Submitted;
use kubemq_runtime::OnFailure;
use kubemq_status::LogLimiter;
use kubemq_status::traffic::{MAX_CHANNELS, OTHERS, queue_label};
use parking_lot::Mutex;

use super::Settlements;
use super::transaction_table::SharedTransaction;
use crate::settle::Held;

/// What has happened in one queue at this node since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeoutCounts {
    /// Messages that were not settled in time.
    pub timeouts: u64,
    /// Requests that tried to settle such messages afterwards.
    pub late_settlements: u64,
}

/// The counts by queue, and the limit on log lines.
#[derive(Default)]
pub(super) struct TimeoutStats {
    by_queue: Mutex<BTreeMap<String, TimeoutCounts>>,
    log: LogLimiter,
}

impl TimeoutStats {
    fn update(&self, queue: &str, change: impl FnOnce(&mut TimeoutCounts)) {
        let queue = queue_label(queue);
        let mut all = self.by_queue.lock();
        let label = if all.len() < MAX_CHANNELS || all.contains_key(queue) { queue } else { OTHERS };
        change(all.entry(label.to_owned()).or_default());
    }
}

fn time_out(transaction: &SharedTransaction) {
    let mut transaction = transaction.lock();
    let Some(held) = transaction.held.take() else { return };
    debug_assert!(transaction.timed_out_in.is_none(), "a transaction that has timed out holds no messages");
    transaction.timed_out_in = Some(held.shared_channel().clone());
    let client = transaction.identity.full_name(&transaction.client_id);
    drop(transaction);
    held.time_out(&client);
}

impl Held {
    /// Returns the `processingTimeout` of the queue.
    #[must_use]
    pub fn processing_timeout(&self) -> Option<Duration> {
        self.settings()?.processing_timeout
    }

    /// Counts a failed delivery of the unsettled messages, which `client` has held for too long.
    pub fn time_out(mut self, client: &str) {
        debug_assert!(!self.is_uncounted(), "an uncounted delivery has no processing timeout");

        let sequences: Vec<u64> = self.unsettled().collect();
        if sequences.is_empty() {
            return;
        }

        let service = self.service.clone();
        let stats = &service.0.timeouts;
        let channel = self.channel();
        stats.update(channel, |counts| counts.timeouts += sequences.len() as u64);
        if let Some(count) = stats.log.admit(service.0.runtime.clock.now(), channel) {
            tracing::warn!(
                channel,
                client,
                messages = sequences.len(),
                count,
                "a consumer did not settle its messages within processingTimeout, so their delivery has failed; check \
                 the consumer, or raise the timeout"
            );
        }

        let submitted = self.abandon(&sequences);
        let finish = async move {
            submitted.await.ok();
            // Dropping `self` then releases the messages that were not dead-lettered as intended.
            self.restore(&sequences);
        };
        drop(service.0.runtime.tasks.spawn("time-out", OnFailure::Log, finish));
    }
}

impl Settlements {
    /// Fails the deliveries of transactions at their deadlines, until the node stops. A changed rule also applies to the
    /// messages that are already in flight.
    pub async fn enforce_processing_timeouts(self) {
        let transactions = &self.0.transactions;
        let rules = &self.0.rules;
        let clock = &self.0.runtime.clock;
        let mut known_rules = rules.current();
        loop {
            let next = match transactions.take_due(clock.now()) {
                Ok(transaction) => {
                    time_out(&transaction);
                    tokio::task::yield_now().await;
                    continue;
                }
                Err(next) => next,
            };

            let sleep = async {
                match next {
                    Some(deadline) => clock.sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = rules.replaced(&known_rules) => {
                    known_rules = rules.current();
                    transactions.reschedule(rules);
                }
                () = transactions.earlier_deadline() => {}
                () = sleep => {}
            }
        }
    }

    /// Returns the counts of the queues in which a delivery has timed out. Those beyond the first 1000 share one name.
    #[must_use]
    pub fn timeout_counts(&self) -> BTreeMap<String, TimeoutCounts> {
        self.0.timeouts.by_queue.lock().clone()
    }

    /// Proposes the `end` of an overdue lease of `queue`, which counts as a timeout.
    pub(crate) fn end_overdue_lease(&self, queue: &str, end: &Operation) -> Submitted {
        let stats = &self.0.timeouts;
        stats.update(queue, |counts| counts.timeouts += 1);
        if let Some(count) = stats.log.admit(self.0.runtime.clock.now(), queue) {
            tracing::warn!(
                channel = queue,
                count,
                "a lease was neither extended nor settled in time, so its delivery has failed; check the worker, or \
                 raise the rule's lease"
            );
        }

        self.0.proposer.propose(vec![end.to_bytes()])
    }

    pub(super) fn count_late_settlement(&self, queue: &str) {
        self.0.timeouts.update(queue, |counts| counts.late_settlements += 1);
    }
}
