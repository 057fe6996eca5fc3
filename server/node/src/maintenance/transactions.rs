//! Aborts Kafka transactions whose deadline has passed, and forgets transactional ids that are no longer used.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Operation, Outcome, State, TransactionOperation};

use crate::replication::replica::{Replica, Unavailable};
use crate::types::log_limiter::LogLimiter;

/// How long a transactional id is kept after its last transaction.
pub const TRANSACTIONAL_ID_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// How often the leader checks the deadlines.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Enforces the deadlines and the TTL until the node stops. Only a leader's proposals take effect.
pub(crate) async fn expire_transactions(replica: Replica) {
    let warnings = LogLimiter::default();

    loop {
        replica.runtime().clock.sleep(CHECK_INTERVAL).await;
        replica.leadership().wait_until_leader().await;

        if let Err(error) = expire(&replica, replica.time().0, &warnings).await {
            tracing::debug!(%error, "could not end expired Kafka transactions; will retry");
        }
    }
}

/// Ends what has expired by `now`, in nanoseconds.
pub(crate) async fn expire(replica: &Replica, now: u64, warnings: &LogLimiter) -> Result<(), Unavailable> {
    let before = now.saturating_sub(u64::try_from(TRANSACTIONAL_ID_TTL.as_nanos()).unwrap_or(u64::MAX));
    let has_expired_id = |state: &State| state.transactions().longest_idle().is_some_and(|id| id.last_used < before);
    if replica.dispatcher().read(has_expired_id) {
        replica.propose(vec![Operation::from(TransactionOperation::ForgetIdle { before }).to_bytes()]).await?;
    }

    let overdue = replica.dispatcher().read(|state| overdue(state, now));
    if overdue.is_empty() {
        return Ok(());
    }

    let outcomes = replica.propose(overdue.iter().map(|(_, abort)| abort.to_bytes()).collect()).await?;
    for ((name, _), _) in overdue.iter().zip(outcomes).filter(|(_, outcome)| *outcome == Outcome::Recorded) {
        if let Some(count) = warnings.admit(replica.runtime().clock.now(), name) {
            tracing::warn!(
                transactional_id = &**name,
                count,
                "aborted a Kafka transaction that exceeded its transaction.timeout.ms"
            );
        }
    }
    Ok(())
}

/// Returns the transactional id of each overdue transaction, with the operation that aborts it.
fn overdue(state: &State, now: u64) -> Vec<(Arc<str>, Operation)> {
    let overdue = state.transactions().open().take_while(|(id, _)| id.deadline() <= Some(now));
    let aborts = overdue.map(|(id, open)| {
        let producer = id.producer.id;
        let abort = TransactionOperation::Abort { producer, first_entry: open.first_entry, is_timeout: true };
        (Arc::clone(&id.name), abort.into())
    });

    aborts.collect()
}
