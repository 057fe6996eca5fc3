//! Quotas on channels and clients.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Limits for some channels together, and for each of some clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Quota {
    /// Its name.
    pub name: String,
    /// The settings by name, as they were written.
    pub spec: BTreeMap<String, Value>,
    /// The limits among them, as numbers.
    pub limits: QuotaLimits,
    /// The value for `If-Match`. Null in the dry run of a new quota.
    pub revision: Option<u64>,
    /// What its channels hold. A dry run reports the usage before the change.
    pub status: QuotaStatus,
}

/// The limits of a quota. Those that it does not set are null.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct QuotaLimits {
    /// The max stored size of its channels together.
    pub max_bytes: Option<u64>,
    /// The max number of its channels.
    pub max_channels: Option<u64>,
    /// The max number of connections of each client to each node.
    pub max_connections: Option<u64>,
    /// The max number of messages per second from each client to each node.
    pub max_send_rate: Option<u64>,
    /// The max number of bytes per second from each client to each node.
    pub max_send_byte_rate: Option<u64>,
}

/// What the queues and stored-event channels of a quota hold, and which clients it throttles.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct QuotaStatus {
    /// Their stored size, including delayed messages.
    pub bytes: u64,
    /// Their number, including partitions.
    pub channels: u64,
    /// The clients that it has delayed or rejected in the last minute. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub throttled: Vec<Throttling>,
}

/// A limit that has delayed or rejected a client on one node in the last minute.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Throttling {
    /// The client's identity, or its client id if it has none.
    pub client: String,
    /// The name of the node.
    pub node: String,
    /// The name of the quota.
    pub quota: String,
    /// The setting: `maxSendRate`, `maxSendByteRate` or `maxConnections`.
    pub limit: String,
    /// Whether a send or a connection was rejected, and not only delayed.
    pub rejected: bool,
}

/// Creates or replaces a quota.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewQuota {
    /// The settings by name: the list `channels` with `maxBytes` and `maxChannels`, and the list `clients` with
    /// `maxConnections`, `maxSendRate` and `maxSendByteRate`.
    pub spec: BTreeMap<String, Value>,
}
