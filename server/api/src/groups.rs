//! The consumer groups of all channels of stored events.

use serde::{Deserialize, Serialize};

/// Selects and orders consumer groups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct GroupQuery {
    /// Text that the name of the group or of its channel must contain, in any case.
    pub search: Option<String>,
    /// The order.
    #[cfg_attr(feature = "openapi", param(inline))]
    pub sort: GroupOrder,
    /// The max number of items: 100 by default, and at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// The order of a list of groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum GroupOrder {
    /// By name, and then by channel.
    #[default]
    Name,
    /// The largest lag first.
    Lag,
}

/// A Kafka or native consumer group on one channel of stored events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Group {
    /// The name of the group.
    pub name: String,
    /// The channel, which is a topic to Kafka clients.
    pub channel: String,
    /// Whether it has Kafka members on this channel, or its offsets are Kafka commits.
    pub kafka: bool,
    /// The number of stored events after its offsets. Null if it has no offset yet.
    pub lag: Option<u64>,
    /// For a Kafka group, the number of partitions that have records but no committed offset. `lag` leaves them out.
    pub uncommitted_partitions: u64,
    /// The number of its members. Null for a native group that subscribes to single partitions.
    pub members: Option<u64>,
}
