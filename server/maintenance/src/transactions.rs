//! Aborts Kafka transactions whose deadline has passed, and forgets transactional ids that are no longer used.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Operation, Outcome, State, TransactionOperation};
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{ClusterClock, IndexMemory, Leadership, Proposer, Replica, Unavailable};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::LogLimiter;

/// How long a transactional id is kept after its last transaction.
pub const TRANSACTIONAL_ID_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// The percentage of the index's memory that transactional ids may use. Some frameworks take a new id for each
/// transaction, and those ids must not stop all sends.
pub const TRANSACTIONAL_IDS_INDEX_PERCENT: u64 = 25;
/// The memory of an id with a long name and one topic.
const ID_BYTES: u64 = 640;
/// How often the leader checks the deadlines.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Aborts overdue transactions, and forgets idle transactional ids.
pub struct TransactionExpiry {
    clock: Clock,
    time: ClusterClock,
    leadership: SyncArc<Leadership>,
    shared_state: SharedState,
    index_memory: IndexMemory,
    proposer: Proposer,
}

impl TransactionExpiry {
    /// Returns the task that expires the transactions of `replica`.
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            leadership: replica.leadership().clone(),
            shared_state: replica.shared_state().clone(),
            index_memory: replica.status().index_memory().clone(),
            proposer: replica.proposer(),
        }
    }

    /// Enforces the deadlines and the TTL until the node stops. Only a leader's proposals take effect.
    pub async fn run(self) {
        let warnings = LogLimiter::default();

        loop {
            self.clock.sleep(CHECK_INTERVAL).await;
            self.leadership.wait_until_leader().await;

            if let Err(error) = self.expire(self.time.now().0, &warnings).await {
                tracing::debug!(%error, "could not end expired Kafka transactions; will retry");
            }
        }
    }

    /// Ends what has expired by `now`, in nanoseconds.
    ///
    /// # Errors
    ///
    /// If the operations could not be committed.
    pub async fn expire(&self, now: u64, warnings: &LogLimiter) -> Result<(), Unavailable> {
        if let Some(before) = self.forget_before(now) {
            self.proposer
                .propose(vec![Operation::from(TransactionOperation::ForgetIdle { before }).to_bytes()])
                .await?;
        }

        let overdue = self.shared_state.read(|state| overdue(state, now));
        if overdue.is_empty() {
            return Ok(());
        }

        let outcomes = self.proposer.propose(overdue.iter().map(|(_, abort)| abort.to_bytes()).collect()).await?;
        for ((name, _), _) in overdue.iter().zip(outcomes).filter(|(_, outcome)| *outcome == Outcome::Recorded) {
            if let Some(count) = warnings.admit(self.clock.now(), name) {
                tracing::warn!(
                    transactional_id = &**name,
                    count,
                    "aborted a Kafka transaction that exceeded its transaction.timeout.ms"
                );
            }
        }
        Ok(())
    }

    /// Returns the time before which idle ids are to be forgotten, if any are: they have expired, or there are too many.
    fn forget_before(&self, now: u64) -> Option<u64> {
        let max_ids = self.index_memory.max_bytes() / 100 * TRANSACTIONAL_IDS_INDEX_PERCENT / ID_BYTES;
        let max_ids = usize::try_from(max_ids).unwrap_or(usize::MAX);
        let expired = now.saturating_sub(u64::try_from(TRANSACTIONAL_ID_TTL.as_nanos()).unwrap_or(u64::MAX));

        let (oldest, crowded) = self.shared_state.read(|state| {
            let transactions = state.kafka().transactions();
            let is_crowded = transactions.count() - transactions.open_count() > max_ids;
            Some((transactions.longest_idle()?.last_used, is_crowded.then(|| transactions.clone())))
        })?;
        let Some(crowded) = crowded else { return Some(expired).filter(|expired| oldest < *expired) };

        // Making space for some more keeps this search rare.
        let mut uses: Vec<u64> = crowded.iter().filter(|id| id.open.is_none()).map(|id| id.last_used).collect();
        let excess = uses.len() - (max_ids - max_ids / 8);
        let (_, last_forgotten, _) = uses.select_nth_unstable(excess - 1);
        Some(expired.max(*last_forgotten + 1))
    }
}

/// Returns the transactional id of each overdue transaction, with the operation that aborts it.
fn overdue(state: &State, now: u64) -> Vec<(Arc<str>, Operation)> {
    let overdue = state.kafka().transactions().open().take_while(|(id, _)| id.deadline() <= Some(now));
    let aborts = overdue.map(|(id, open)| {
        let producer = id.producer.id;
        let abort = TransactionOperation::Abort { producer, first_entry: open.first_entry, is_timeout: true };
        (Arc::clone(&id.name), abort.into())
    });

    aborts.collect()
}
