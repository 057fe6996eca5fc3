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

/// What the queues and stored-event channels of a quota hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct QuotaStatus {
    /// Their stored size, including delayed messages.
    pub bytes: u64,
    /// Their number, including partitions.
    pub channels: u64,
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
