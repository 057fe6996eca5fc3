//! Transactional producers and their transactions.

use super::TopicPartition;

/// What a transactional producer states in its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionalProducer {
    /// The transactional id.
    pub name: String,
    /// The producer id, or -1 before the first initialization.
    pub id: i64,
    /// The producer epoch.
    pub epoch: i16,
}

/// Whether a consumer sees the records of open transactions. None sees those of aborted ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// It does.
    #[default]
    ReadUncommitted,
    /// It waits before the first of them.
    ReadCommitted,
}

/// The state of a transactional id. A transaction ends in one step, so Kafka's states in between never occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionPhase {
    /// Its producer has not begun a transaction yet.
    Empty,
    /// It has an open transaction.
    Ongoing,
    /// Its last transaction was committed.
    CompleteCommit,
    /// Its last transaction was aborted.
    CompleteAbort,
}

impl TransactionPhase {
    /// Returns Kafka's name of the state.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }
}

/// A transactional id, for Kafka's tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    /// Its current producer.
    pub producer: TransactionalProducer,
    /// Its state.
    pub phase: TransactionPhase,
    /// How long a transaction may stay open, in milliseconds.
    pub timeout_ms: u32,
    /// When the open transaction began.
    pub began_at: Option<i64>,
    /// How long that has been open, in milliseconds.
    pub age_ms: Option<u64>,
    /// The partitions to which it has written, by topic. A list of ids leaves them out.
    pub partitions: Vec<TopicPartition>,
}

/// An idempotent or transactional producer in one partition, for Kafka's tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerDescription {
    /// The producer id.
    pub id: i64,
    /// The epoch of its last batch.
    pub epoch: i32,
    /// The sequence of its last record.
    pub last_sequence: i32,
    /// When that record was stored.
    pub last_timestamp: i64,
    /// The first offset that its open transaction has in the partition.
    pub transaction_start: Option<i64>,
}
