//! Jobs that redrive, move, delete or deliver the messages of a queue.

use serde::{Deserialize, Serialize};

use crate::{BrowseState, Filter};

/// What a job does with each matching message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum JobAction {
    /// Returns a dead letter to its origin, or to `to`, with its receive count reset and its policy restored.
    #[default]
    Redrive,
    /// Moves it to the queue `to`.
    Move,
    /// Deletes it.
    Delete,
    /// Ends the delay of a delayed message, so that it can be delivered now.
    Deliver,
}

/// A job to start. It covers the messages that the queue holds at that moment, or held at `asOf`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewJob {
    /// What to do.
    pub action: JobAction,
    /// The queue.
    pub channel: String,
    /// Which messages it takes: `delayed` ones for `deliver`, and by default `stored` ones. Only `delete` has the choice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<BrowseState>,
    /// The target queue. A move needs it.
    pub to: Option<String>,
    /// Conditions on tags and fields.
    #[serde(default)]
    pub filter: Filter,
    /// Text that a message must contain in any case: in its id, metadata, body, tags or reason, also if JSON escaped it.
    pub text: Option<String>,
    /// Only the messages with these sequences, at most 1000.
    pub sequences: Option<Vec<u64>>,
    /// The max number of messages.
    pub limit: Option<u64>,
    /// The max number of messages per second.
    pub rate: Option<u32>,
    /// The `asOf` of a dry run or of a search. The job leaves the messages that arrived later, and is rejected with 409
    /// if the queue was deleted or created again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<String>,
}

/// What a job would do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct JobPreview {
    /// The number of matching messages.
    pub count: u64,
    /// Whether the whole queue was counted. If not, `count` is a lower bound.
    pub exact: bool,
    /// The number of stored messages in the queue, or of delayed ones if the job takes those.
    pub total: u64,
    /// How many of the job's `sequences` it would skip, because they are in flight.
    #[serde(default)]
    pub in_flight: u64,
    /// Start the job with this, so that it takes only what was counted.
    pub as_of: Option<String>,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// It is making progress.
    #[default]
    Running,
    /// It cannot go on now and will retry; `error` says why.
    Waiting,
    /// It has finished.
    Done,
    /// It was canceled. What it had done stays done.
    Canceled,
    /// It cannot finish; `error` says why.
    Failed,
}

/// A job and its progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Job {
    /// The id.
    pub id: String,
    /// What was requested.
    pub spec: NewJob,
    /// The state.
    pub state: JobState,
    /// Why the job waits or has failed.
    pub error: Option<String>,
    /// The name of the caller that started it.
    pub creator: String,
    /// When it was started, in RFC 3339.
    pub created_at: String,
    /// When it ended, in RFC 3339.
    pub finished_at: Option<String>,
    /// The number of messages to scan, as of the start.
    pub total: u64,
    /// The number of messages that were looked at.
    pub scanned: u64,
    /// The number of messages that were redriven, moved, deleted or delivered.
    pub done: u64,
    /// Matches that were left alone, because they were in flight, have no target, or were about to become due.
    pub skipped: u64,
    /// Whether the job has not ended, and the caller may cancel it.
    #[serde(default)]
    pub can_cancel: bool,
}
