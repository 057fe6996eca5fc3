//! Types that several routes share.

use serde::{Deserialize, Serialize};

/// The number of items in a page unless the request says otherwise.
pub const DEFAULT_PAGE_ITEMS: usize = 100;
/// The max number of items in a page.
pub const MAX_PAGE_ITEMS: usize = 1000;
/// The header in which the response to a ping announces the broker's management port.
pub const MANAGEMENT_PORT_HEADER: &str = "kubemq-management-port";
/// The header that identifies a broker's process, by its start time in nanoseconds. The responses to a ping and to
/// `/health` both have it.
pub const PROCESS_HEADER: &str = "kubemq-process";
/// The header of a ping's response that says why the node is out of service. A node that serves does not send it.
pub const OUTAGE_HEADER: &str = "kubemq-out-of-service";
/// A ping with this header is authenticated. Its response has the header too, with the client that the caller's
/// credentials name, or empty if they name none.
pub const IDENTITY_HEADER: &str = "kubemq-identity-bin";

/// The messaging pattern of a channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ChannelKind {
    /// Queues.
    #[default]
    Queues,
    /// Stored events.
    EventsStore,
    /// Events that are not stored.
    Events,
    /// Commands.
    Commands,
    /// Queries.
    Queries,
    /// Exchanges, which route messages to queues.
    Exchanges,
}

impl ChannelKind {
    /// Returns the name that paths and JSON use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Queues => "queues",
            Self::EventsStore => "events_store",
            Self::Events => "events",
            Self::Commands => "commands",
            Self::Queries => "queries",
            Self::Exchanges => "exchanges",
        }
    }
}

/// One page of a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Page<T> {
    /// The items of this page.
    pub items: Vec<T>,
    /// The `cursor` of the next page, or null after the last page.
    pub next: Option<String>,
    /// The number of items in all pages, if it is known.
    pub total: Option<u64>,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
    /// The names of the nodes that did not respond. Their part is not included.
    pub missing: Vec<String>,
}

/// Selects a page of a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct PageQuery {
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// Asks what a change would do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct DryRunQuery {
    /// Checks the request and reports its result, but changes nothing.
    pub dry_run: bool,
}

/// The result of a request that removes messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Count {
    /// The number of messages.
    pub count: u64,
}

/// The body of every error response, as in RFC 9457.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// A stable name for programs, such as `urn:kubemq:problem:not-found`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The text of the HTTP status.
    pub title: String,
    /// The HTTP status. 503 means that nothing was done, and 504 that the outcome is unknown.
    pub status: u16,
    /// What happened and what to do.
    pub detail: String,
    /// The invalid fields of the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<FieldError>,
}

/// An invalid field of a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct FieldError {
    /// A JSON pointer into the body, such as `/filter/tags.region`, or the name of a parameter or header.
    pub pointer: String,
    /// What is wrong with it.
    pub detail: String,
}
