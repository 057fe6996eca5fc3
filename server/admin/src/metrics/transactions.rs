//! The metrics of Kafka transactions. They come from the replicated state, so every node reports the whole cluster.

use std::time::Duration;

use kubemq_broker::{Ending, Transactions};
use prometheus::proto::{MetricFamily, MetricType};

use super::as_u64;
use super::families::{family, gauge, metric, seconds};

/// `now` is the cluster time.
pub(super) fn families(transactions: &Transactions, now: u64) -> [MetricFamily; 4] {
    let oldest = transactions.open().map(|(_, open)| open.began_at).min();
    let age = Duration::from_nanos(now.saturating_sub(oldest.unwrap_or(now)));
    let ended = |ending: Ending| metric(MetricType::COUNTER, &[("outcome", ending.name())], transactions.ended(ending));

    [
        gauge("kubemq_transactions_open", "open Kafka transactions", &[], as_u64(transactions.open_count())),
        seconds("kubemq_transaction_oldest_age_seconds", "age of the oldest open transaction, or 0", Some(age)),
        family(
            "kubemq_transactions_total",
            "Kafka transactions that have ended in the whole cluster",
            MetricType::COUNTER,
            Ending::ALL.map(ended).into(),
        ),
        gauge("kubemq_transactional_ids", "known transactional ids", &[], as_u64(transactions.count())),
    ]
}
