//! The keys of a queue, and what restricts their deliveries.

use serde::{Deserialize, Serialize};

/// Selects the keys of a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct KeyQuery {
    /// Only this key.
    pub key: Option<String>,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// Selects what is paused or resumed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct PauseQuery {
    /// Only this key instead of the whole queue. The empty key stands for the messages without one.
    pub key: Option<String>,
}

/// A key from `fairBy` or `orderBy` that has messages or is paused.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct QueueKey {
    /// The key. It is empty for the messages without the tag, and null if it exceeds 1 KiB, cannot be read or is `keyless`.
    pub key: Option<String>,
    /// Whether this entry stands for the messages that got no key, such as those that were sent before the rule was set.
    pub keyless: bool,
    /// Its unsettled messages, including those in flight. Delayed ones do not count.
    pub backlog: u64,
    /// How many of them are in flight.
    pub in_flight: u64,
    /// When the oldest of them was stored, in RFC 3339.
    pub oldest_at: Option<String>,
    /// Whether an operator has paused the key.
    pub paused: bool,
    /// Until when a consumer has postponed the key, in RFC 3339.
    pub wait_until: Option<String>,
    /// What keeps the key from delivering now.
    pub limited_by: Option<Restriction>,
}

/// A limit, wait or pause that holds back messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Restriction {
    /// A consumer has postponed the message.
    MessageWait,
    /// An operator has paused the key.
    KeyPause,
    /// A consumer has postponed the key.
    KeyWait,
    /// A consumer has postponed the queue.
    QueueWait,
    /// An operator has paused the queue.
    QueuePause,
    /// The key has reached `maxInFlightPerKey`.
    MaxInFlightPerKey,
    /// The queue has reached `maxInFlight`.
    MaxInFlight,
    /// The key's next delivery under `maxDeliveryRatePerKey` is not due yet.
    MaxDeliveryRatePerKey,
    /// The queue's next delivery under `maxDeliveryRate` is not due yet.
    MaxDeliveryRate,
}
