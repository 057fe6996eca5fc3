//! The audit trail.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Selects and pages audit records, the newest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct AuditQuery {
    /// Only records whose actor, action, target or details contain this text.
    pub search: Option<String>,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// One change, or one access to message bodies.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct AuditRecord {
    /// The position in the trail.
    pub sequence: u64,
    /// When it happened, in RFC 3339.
    pub time: String,
    /// The name of the caller. Empty if it had none.
    pub actor: String,
    /// The caller's IP address.
    pub address: String,
    /// What was done, such as `channel.purge`.
    pub action: String,
    /// What it was done to, such as `queues/orders`.
    pub target: String,
    /// The arguments.
    pub details: BTreeMap<String, Value>,
}
