//! The open transactions of Kafka producers.

use serde::{Deserialize, Serialize};

/// Selects and pages open transactions, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TransactionQuery {
    /// Only transactions that have records or offsets in this topic.
    pub topic: Option<String>,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// An open transaction. Topics that the caller may not see are left out, with their records and groups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Transaction {
    /// The `transactional.id` of its producer.
    pub transactional_id: String,
    /// The log entry at which it began. It tells this transaction from the others of the same id.
    pub first_entry: u64,
    /// When it began, in RFC 3339.
    pub began_at: String,
    /// How long it has been open, in milliseconds.
    pub age_ms: u64,
    /// The age at which the broker aborts it, in milliseconds.
    pub timeout_ms: u32,
    /// The number of records that it has written.
    pub records: u64,
    /// The topics to which it has written, by name.
    pub topics: Vec<TransactionTopic>,
    /// Up to 100 groups whose offsets it would commit, by name.
    pub groups: Vec<String>,
    /// Whether the caller may abort it.
    pub can_abort: bool,
}

/// What a transaction has written to one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TransactionTopic {
    /// The name of the topic.
    pub name: String,
    /// The partitions, in ascending order.
    pub partitions: Vec<u16>,
    /// The number of records.
    pub records: u64,
}

/// Names the transaction to abort.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TransactionAbort {
    /// The `transactional.id` of its producer.
    // It is not in the path, where clients would resolve the ids `.` and `..`.
    pub transactional_id: String,
    /// The `firstEntry` that the transaction must have. With it, a later transaction of the same id is not aborted: 409.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_entry: Option<u64>,
}
