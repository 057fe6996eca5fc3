//! How jobs are stored in the catalog.
//!
//! | Document | Content |
//! |---|---|
//! | `jobs/running/QUEUE-ID` | A job that has not ended. Its name allows one job per queue |
//! | `jobs/canceled/JOB-ID` | Exists from the moment a job is canceled until it has ended |
//! | `jobs/ended/JOB-ID` | A job that has ended |
//!
//! A running job changes many times a second, so another node could never replace it by compare-and-set. That is why
//! canceling is a document of its own.

use kubemq_broker::{ChannelId, Documents, Name, Operation, OperationError, Step};
use kubemq_formats::document::{UnreadableDocument, check};
use kubemq_gateway::AsOf;
use kubemq_policy::filter::Filter;
use serde::{Deserialize, Serialize};

use crate::error::ManagementError;
use crate::hold;
use crate::scan::{Selector, TextScope};

/// How many ended jobs are kept.
pub const MAX_ENDED_JOBS: usize = 100;

pub(super) const RUNNING: &str = "jobs/running/";
const CANCELED: &str = "jobs/canceled/";
const ENDED: &str = "jobs/ended/";

/// The max number of old jobs that one chain removes. It is more than one because jobs may end at the same time.
const MAX_REMOVALS: usize = 16;

/// What a job does with each matching message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobAction {
    /// Sends it again, to its origin by default, with its receive count reset and its policy restored.
    #[default]
    Redrive,
    /// Moves it to another queue. A dead letter stays one.
    Move,
    /// Deletes it.
    Delete,
    /// Ends its delay, so that it can be delivered now.
    Deliver,
}

/// What was requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// What to do.
    pub action: JobAction,
    /// The queue.
    pub channel: String,
    /// Whether the job takes the delayed messages instead of the stored ones.
    #[serde(default)]
    pub is_delayed: bool,
    /// The target queue.
    pub to: Option<String>,
    /// Conditions on tags and fields.
    pub filter: Filter,
    /// Text that a message must contain.
    pub text: Option<String>,
    /// Only the messages with these sequences. In a stored job they are ascending.
    pub sequences: Option<Vec<u64>>,
    /// The max number of messages.
    pub limit: Option<u64>,
    /// The max number of messages per second.
    pub rate: Option<u32>,
    /// Only what the queue held when the caller looked at it. A stored job has this as its `queue` and `last`.
    #[serde(skip)]
    pub as_of: Option<AsOf>,
}

/// The state of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// It is making progress.
    Running,
    /// It cannot go on now, for this reason, and will retry.
    Waiting(String),
    /// It has finished.
    Done,
    /// It was canceled.
    Canceled,
    /// It cannot finish, for this reason.
    Failed(String),
}

/// A job and its progress. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The id.
    pub id: String,
    /// What was requested.
    pub spec: JobSpec,
    /// The state.
    pub state: JobState,
    /// The name of the caller that started it, whose permissions count.
    pub creator: String,
    pub(super) creator_is_admin: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) creator_is_user: bool,
    /// The groups that gave the creator its permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) creator_groups: Vec<String>,
    /// When it was started.
    pub created_at: u64,
    /// When it ended.
    pub finished_at: Option<u64>,
    /// The number of messages to scan, as of the start.
    pub total: u64,
    /// The number of messages that were looked at.
    pub scanned: u64,
    /// The number of messages that were redriven, moved, deleted or delivered.
    pub done: u64,
    /// The number of matches that were in flight, unreadable, without a target, or about to become due.
    pub skipped: u64,
    /// The id of the queue.
    pub(super) queue: u64,
    /// The first sequence that is not scanned yet. For delayed messages, the position within `next_minute`.
    pub(super) next: u64,
    /// The minute in which the first delayed message that is not scanned yet is due.
    #[serde(default)]
    pub(super) next_minute: u64,
    /// The queue's last sequence at the start. The job does not chase a message that dies again. For delayed messages,
    /// the last log entry at the start.
    pub(super) last: u64,
    /// Whether the text is searched for everywhere. A job from below level 5 keeps the narrower search with which it
    /// was counted, whichever version continues it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) searches_everywhere: bool,
    /// The same for the search of level 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) searches_as_shown: bool,
}

/// Returns the jobs that have not ended, each with the revision of its document.
pub(super) fn running(documents: &Documents) -> impl Iterator<Item = (Job, u64)> {
    list(documents, RUNNING)
}

/// Returns all jobs.
pub(super) fn all(documents: &Documents) -> impl Iterator<Item = Job> {
    running(documents).chain(list(documents, ENDED)).map(|(job, _)| job)
}

fn list<'a>(documents: &'a Documents, prefix: &'a str) -> impl Iterator<Item = (Job, u64)> {
    let documents = documents.list(prefix);
    documents.filter_map(|(_, document)| Some((serde_json::from_slice(&document.value).ok()?, document.revision)))
}

fn name(prefix: &str, id: impl std::fmt::Display) -> Result<Name, OperationError> {
    Name::new(&format!("{prefix}{id}")).map_err(|_| OperationError::Name)
}

fn put(name: Name, revision: Option<u64>, value: Vec<u8>) -> Step {
    Step::Run(Operation::Put { name, revision, value: value.into() })
}

impl Job {
    pub(super) fn queue(&self) -> ChannelId {
        ChannelId(self.queue)
    }

    pub(super) fn selector(&self) -> Result<Selector, ManagementError> {
        let scope = if self.searches_as_shown {
            TextScope::AsShown
        } else if self.searches_everywhere {
            TextScope::Everywhere
        } else {
            TextScope::Exact
        };
        Selector::with_scope(&self.spec.filter, self.spec.text.as_deref(), scope)
    }

    /// Returns whether the job was canceled but has not ended yet.
    pub(super) fn is_canceled(&self, documents: &Documents) -> bool {
        documents.get(&format!("{CANCELED}{}", self.id)).is_some()
    }

    /// Returns the guards that hold if the job still has this revision, and is neither canceled nor on hold.
    pub(super) fn guards(&self, revision: u64) -> Result<Vec<Step>, OperationError> {
        let unchanged = Step::Revision { name: name(RUNNING, self.queue)?, revision };
        let not_canceled = Step::Revision { name: name(CANCELED, &self.id)?, revision: 0 };
        Ok(vec![unchanged, not_canceled, hold::guard()?])
    }

    /// Returns the step that replaces this revision of a running job, where 0 starts the job.
    pub(super) fn save(&self, revision: u64) -> Result<Step, OperationError> {
        let mut json = self.to_json()?;
        // Progress is saved after the messages have moved, when a full catalog must no longer reject it. Padding the
        // counters to their max length keeps the document from growing.
        let spare_digits = |number: u64| (u64::MAX.ilog10() - number.max(1).ilog10()) as usize;
        let padding: usize =
            [self.scanned, self.done, self.skipped, self.next, self.next_minute].map(spare_digits).iter().sum();
        json.resize(json.len() + padding, b' ');
        Ok(put(name(RUNNING, self.queue)?, Some(revision), json))
    }

    /// Returns the step that sets or removes the mark that the job is canceled.
    pub(super) fn mark_canceled(&self, is_canceled: bool) -> Result<Step, OperationError> {
        Ok(put(name(CANCELED, &self.id)?, None, if is_canceled { b"true".into() } else { Vec::new() }))
    }

    /// Returns the chain that replaces this revision of a running job by its final state, and removes the oldest jobs.
    pub(super) fn end(&self, revision: u64, documents: &Documents) -> Result<Operation, OperationError> {
        let mut steps = vec![put(name(RUNNING, self.queue)?, Some(revision), Vec::new()), self.mark_canceled(false)?];
        let mut ended: Vec<(u64, &str)> = documents.list(ENDED).map(|(id, job)| (job.revision, id)).collect();
        ended.sort_unstable();
        for (_, id) in ended.iter().take((ended.len() + 1).saturating_sub(MAX_ENDED_JOBS).min(MAX_REMOVALS)) {
            steps.push(put(name(ENDED, id)?, None, Vec::new()));
        }
        steps.push(put(name(ENDED, &self.id)?, None, self.to_json()?));
        Ok(Operation::Chain { steps })
    }

    fn to_json(&self) -> Result<Vec<u8>, OperationError> {
        serde_json::to_vec(self).map_err(|_| OperationError::Malformed)
    }
}

/// Checks a document, if it is a job. One that is unreadable is neither run nor listed.
pub(crate) fn check_document(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    if name.starts_with(RUNNING) || name.starts_with(ENDED) { check::<Job>(documents, name) } else { Ok(()) }
}
