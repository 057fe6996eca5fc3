//! The subscribers of stored events and their offsets.

use serde::{Deserialize, Serialize};

/// Whose offset it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SubscriberType {
    /// One client's.
    #[default]
    Client,
    /// A consumer group's.
    Group,
}

/// Selects subscribers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct SubscriberQuery {
    /// Text that the name must contain, in any case.
    pub search: Option<String>,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// A client or consumer group with a saved offset.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Subscriber {
    /// The client id or the name of the group.
    pub name: String,
    /// Which of the two it is.
    #[serde(rename = "type")]
    pub kind: SubscriberType,
    /// The sequence of the last event that it received.
    pub sequence: u64,
    /// The number of stored events that it has not received.
    pub lag: u64,
    /// The number of its open subscriptions.
    pub members: u64,
    /// For a group that reads a topic by partition, the number of partitions in which it has an offset. `lag` is then
    /// their sum, and `sequence` is that far behind the topic's last event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u64>,
}

/// Moves an offset. Open subscriptions end with a retryable status, and resume at the new offset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Reset {
    /// The next event to receive.
    pub to: ResetTarget,
    /// Reports the result, but changes nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// The next event that a subscriber receives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged, expecting = "expected `first`, `last`, a sequence, or a time in RFC 3339")]
pub enum ResetTarget {
    /// The event with this sequence.
    Sequence(u64),
    /// `first` for the oldest event, `last` to skip all stored events, or a time in RFC 3339.
    Named(String),
}

/// The result of a reset.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ResetResult {
    /// The offset before the reset.
    pub before: Offset,
    /// The offset after it.
    pub after: Offset,
}

/// The progress of a subscriber.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Offset {
    /// The sequence of the last event that counts as received.
    pub sequence: u64,
    /// The number of stored events after it.
    pub lag: u64,
    /// For a group that reads a topic by partition, the number of partitions in which it has an offset. `lag` is then
    /// their sum, and `sequence` is that far behind the topic's last event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u64>,
}
