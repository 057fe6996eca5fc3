//! Jobs that redrive, move or delete the matching messages of a queue, or deliver or delete its `delayed` ones.
//!
//! Any node starts or cancels a job by writing a `document`. The leader's `runner` then works through the queue,
//! one `step` at a time. Each message is always in exactly one queue, and the counts are exact through failovers.

mod delayed;
mod document;
mod plan;
mod runner;
mod step;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use kubemq_broker::{Channel, Feature, Kind, Operation, OperationError};
use kubemq_gateway::{AsOf, Gateway, Role, Session, validate};
use kubemq_policy::access::Action;
use kubemq_replica::catalog::CatalogError;
use kubemq_status::report::Holder;

pub(crate) use self::document::check_document;
pub use self::document::{Job, JobAction, JobSpec, JobState, MAX_ENDED_JOBS};
use self::plan::{Planner, Verdict};
pub(crate) use self::runner::run_jobs;
use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::scan::{BATCH_SIZE, SCAN_TIMEOUT, Scanner};
use crate::state::{applied_documents, catch_up, channel_as_of};

/// The max number of jobs that have not ended.
pub const MAX_RUNNING_JOBS: usize = 32;
/// The max number of sequences that a job may name.
pub const MAX_JOB_SEQUENCES: usize = 1000;

/// What a job would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobPreview {
    /// The number of messages that it would take, if none were in flight.
    pub count: u64,
    /// Whether the whole queue was counted in time. If not, `count` is a lower bound.
    pub is_exact: bool,
    /// The number of messages in the queue.
    pub total: u64,
    /// How many of the messages that the job names by sequence it would skip, because they are in flight.
    pub in_flight: u64,
    /// What was counted. A job with this takes no other messages.
    pub as_of: AsOf,
}

/// The number of matches that a preview has found.
struct Matches {
    count: u64,
    is_exact: bool,
}

/// A job that is not stored yet.
struct Draft {
    job: Job,
    /// What it covers.
    as_of: AsOf,
    /// The number of stored messages in the queue, or of delayed ones if the job takes those.
    total: u64,
}

/// Counts the messages that a job would take, and changes nothing.
///
/// # Errors
///
/// If the job is invalid or not allowed, or its queue does not exist or is not that of its `as_of`.
pub async fn preview(scanner: &Scanner, session: &Session, spec: JobSpec) -> Result<JobPreview, ManagementError> {
    let Draft { job, as_of, total } = draft(session, spec).await?;
    let Matches { count, is_exact } = if job.spec.is_delayed {
        delayed::count(scanner, session, &job).await?
    } else {
        count(scanner, session, &job).await?
    };

    Ok(JobPreview { count, is_exact, total, in_flight: count_in_flight(session, &job).await, as_of })
}

async fn count(scanner: &Scanner, session: &Session, job: &Job) -> Result<Matches, ManagementError> {
    let mut planner = Planner::new(session.gateway(), &session.caller.access, job)?;
    let limit = job.spec.limit.unwrap_or(u64::MAX);
    if planner.takes_all() {
        return Ok(Matches { count: job.total.min(limit), is_exact: true });
    }
    let _slot = scanner.slot(session.gateway()).await?;
    let deadline = session.after(SCAN_TIMEOUT);
    let mut from = job.next;
    let mut count = 0;
    loop {
        let messages = planner.candidates(from, BATCH_SIZE).await?;
        let Some(last) = messages.last() else { return Ok(Matches { count, is_exact: true }) };
        from = last.sequence + 1;
        for message in &messages {
            if count == limit || session.runtime().clock.now() >= deadline {
                return Ok(Matches { count, is_exact: count == limit });
            }
            count += u64::from(matches!(planner.judge(message).await?, Verdict::Delete | Verdict::Move(..)));
        }
        tokio::task::yield_now().await;
    }
}

async fn count_in_flight(session: &Session, job: &Job) -> u64 {
    let Some(sequences) = job.spec.sequences.clone() else { return 0 };
    let holders = session.gateway().inspector().holders(job.queue(), sequences).await;
    // A deletion also reaches what a binding has prefetched.
    let is_reached = |holder: &Holder| holder.is_prefetched && job.spec.action == JobAction::Delete;

    holders.values().filter(|holder| !holder.as_ref().is_some_and(is_reached)).count() as u64
}

/// Starts a job on the messages that its queue holds now, or held at its `as_of`.
///
/// # Errors
///
/// As [`preview`]; or if the queue already has a job, or the job may not have been stored.
pub async fn start(session: &Session, spec: JobSpec) -> Result<Job, ManagementError> {
    let job = draft(session, spec).await?.job;
    let JobSpec { action, channel, is_delayed, to, filter, text, sequences, limit, rate, .. } = &job.spec;
    if applied_documents(session.gateway()).list(document::RUNNING).count() >= MAX_RUNNING_JOBS {
        return Err(ManagementError::Busy(format!("{MAX_RUNNING_JOBS} jobs are running; wait for one or cancel it")));
    }
    let event = AuditEvent::on_channel("job.start", Kind::Queue, channel).with("job", &job.id).with("action", action);
    let event = event.with("to", to).with("filter", filter).with("text", text).with("sequences", sequences);
    let event = event.with("state", is_delayed.then_some("delayed"));
    let save = job.save(0).map_err(CatalogError::from)?;
    match audit::commit(session, vec![save], event.with("limit", limit).with("rate", rate)).await {
        Ok(_) => Ok(shown(session, job)),
        Err(CatalogError::Rejected(OperationError::Conflict)) => {
            Err(ManagementError::Conflict(format!("queue {channel} already has a job; wait for it or cancel it")))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the jobs on the queues that the caller may see, the newest first, and whether they may be outdated.
pub async fn list(session: &Session) -> (Vec<Job>, bool) {
    let is_stale = !catch_up(session.gateway()).await;
    let documents = applied_documents(session.gateway());
    let visible = document::all(&documents).filter(|job| session.may_see(Kind::Queue, &job.spec.channel));
    let mut jobs: Vec<Job> = visible.map(|job| shown(session, job)).collect();
    jobs.sort_by_key(|job| Reverse(job.created_at));
    (jobs, is_stale)
}

/// Returns one job.
///
/// # Errors
///
/// If there is no such job on a queue that the caller may see.
pub async fn get(session: &Session, id: &str) -> Result<Job, ManagementError> {
    let job = list(session).await.0.into_iter().find(|job| job.id == id);
    job.ok_or_else(|| ManagementError::NotFound(format!("there is no job {id}")))
}

/// Stops a job and returns its final state. What it has done stays done, and a job that has ended is unchanged.
///
/// # Errors
///
/// As [`get`]; or if the caller may not read and write the job's queue, or the change fails.
pub async fn cancel(session: &Session, id: &str) -> Result<Job, ManagementError> {
    session.gateway().leadership().barrier().await?;
    let job = get(session, id).await?;
    check_source(session, &job.spec.channel)?;
    if job.finished_at.is_some() {
        return Ok(job);
    }
    let event = AuditEvent::on_channel("job.cancel", Kind::Queue, &job.spec.channel).with("job", id);
    audit::commit(session, vec![job.mark_canceled(true).map_err(CatalogError::from)?], event).await?;
    // No step is applied after the mark. The leader ends the job too, unless the cluster is on hold.
    let documents = applied_documents(session.gateway());
    let running = document::running(&documents).find(|(job, _)| job.id == id);
    let end = match running {
        Some((job, revision)) => ended(session.gateway(), &job, JobState::Canceled).end(revision, &documents),
        None => job.mark_canceled(false).map(|unmark| Operation::Chain { steps: vec![unmark] }),
    };
    match session.gateway().catalog().commit(&end.map_err(CatalogError::from)?).await {
        Ok(_) | Err(CatalogError::Rejected(OperationError::Conflict)) => get(session, id).await,
        Err(error) => Err(error.into()),
    }
}

/// Returns whether the caller may cancel a job that has not ended.
#[must_use]
pub fn may_cancel(session: &Session, job: &Job) -> bool {
    [Action::Read, Action::Write].into_iter().all(|action| session.may(Kind::Queue, &job.spec.channel, action))
}

fn check_source(session: &Session, queue: &str) -> Result<(), ManagementError> {
    session.check("", Kind::Queue, queue, Action::Read)?;
    Ok(session.check("", Kind::Queue, queue, Action::Write)?)
}

/// Checks a request and returns its job.
async fn draft(session: &Session, mut spec: JobSpec) -> Result<Draft, ManagementError> {
    check_source(session, &spec.channel)?;
    if let Some(to) = &spec.to {
        session.check("", Kind::Queue, to, Action::Send)?;
    }
    check_spec(&spec)?;
    if let Some(sequences) = &mut spec.sequences {
        sequences.sort_unstable();
        sequences.dedup();
    }

    session.gateway().leadership().barrier().await?;
    let now = channel_as_of(session, Kind::Queue, &spec.channel, spec.as_of)?;
    // A job never chases messages, whatever the caller states.
    let as_of = spec.as_of.map_or(now, |seen| AsOf {
        sequence: seen.sequence.min(now.sequence),
        entry: seen.entry.min(now.entry),
        ..now
    });
    let counts = session.gateway().state().read_local(|state| {
        let queue = state.channel_by_id(as_of.channel)?;
        let total = if spec.is_delayed { queue.totals().delayed } else { queue.waiting() };
        Some((total, count_covered(queue, &spec, as_of)))
    });
    let (total, covered) = counts.ok_or_else(|| ManagementError::no_channel(Kind::Queue, &spec.channel))?;

    let last = if spec.is_delayed { as_of.entry } else { as_of.sequence };
    let documents = applied_documents(session.gateway());
    let searches_everywhere = spec.text.is_some();
    let searches_as_shown = spec.text.is_some() && documents.supports(Feature::Corrections);
    let job = Job {
        id: format!("{:012x}", session.runtime().random.below(1 << 48)),
        spec,
        state: JobState::Running,
        creator: session.caller.identity.client().unwrap_or_default().to_owned(),
        creator_is_admin: session.caller.role == Role::Admin,
        creator_is_user: session.caller.access.user().is_some(),
        creator_groups: session.caller.access.effective_groups(),
        created_at: session.gateway().time().wall_time(),
        finished_at: None,
        total: covered,
        scanned: 0,
        done: 0,
        skipped: 0,
        queue: as_of.channel.0,
        next: 1,
        next_minute: 0,
        last,
        searches_everywhere,
        searches_as_shown,
    };
    Planner::new(session.gateway(), &session.caller.access, &job)?;
    Ok(Draft { job, as_of, total })
}

/// Returns the number of messages that a job has to scan. Of delayed ones, that is an upper bound.
fn count_covered(queue: &Channel, spec: &JobSpec, as_of: AsOf) -> u64 {
    match &spec.sequences {
        _ if spec.is_delayed => queue.totals().delayed,
        Some(named) => named.iter().filter(|it| **it <= as_of.sequence && queue.is_unsettled(**it)).count() as u64,
        None => queue.waiting() - queue.waiting_after(as_of.sequence),
    }
}

/// Returns a job as callers see it. The hold is not part of its document.
fn shown(session: &Session, mut job: Job) -> Job {
    // What a job searches for may quote messages.
    if !session.may(Kind::Queue, &job.spec.channel, Action::Read) {
        job.spec = JobSpec { text: None, filter: Default::default(), ..job.spec };
    }
    if job.finished_at.is_some() || !session.gateway().catalog().is_on_hold() {
        return job;
    }
    let reason = crate::hold::ON_HOLD;
    Job { state: JobState::Waiting(reason.to_owned()), ..job }
}

fn ended(gateway: &Gateway, job: &Job, state: JobState) -> Job {
    Job { state, finished_at: Some(gateway.time().wall_time()), ..job.clone() }
}

fn check_spec(spec: &JobSpec) -> Result<(), ManagementError> {
    let invalid = |field, reason: &str| Err(ManagementError::invalid(field, reason));
    match (spec.action, spec.is_delayed) {
        (JobAction::Deliver, false) => return invalid("/state", "only delayed messages can be delivered early"),
        (JobAction::Redrive | JobAction::Move, true) => {
            return invalid("/state", "delayed messages can only be delivered or deleted");
        }
        (_, true) if spec.sequences.is_some() => {
            return invalid("/sequences", "delayed messages have no sequences; select them by id, tag or text");
        }
        _ => {}
    }
    match (spec.action, spec.to.as_deref()) {
        (JobAction::Deliver, Some(_)) => return invalid("/to", "a delayed message is delivered in its own queue"),
        (JobAction::Move, None) => return invalid("/to", "a move needs a target queue"),
        (_, Some(to)) if to == spec.channel => return invalid("/to", "the target must be another queue"),
        (JobAction::Delete, Some(_)) => return invalid("/to", "a deletion has no target queue"),
        (_, Some(to)) if validate::queue_destination(to).is_err() => {
            return invalid("/to", "the queue name is invalid");
        }
        _ => {}
    }
    if spec.sequences.as_ref().is_some_and(|sequences| !(1..=MAX_JOB_SEQUENCES).contains(&sequences.len())) {
        return invalid("/sequences", &format!("must list between 1 and {MAX_JOB_SEQUENCES} sequences"));
    }
    // An unset variable in a script must not select every message.
    if spec.text.as_deref() == Some("") {
        return invalid("/text", "the text is empty; leave it out to take all messages");
    }
    if spec.filter.source().values().any(has_empty_operand) {
        return invalid("/filter", "an empty prefix or an empty text under `not` would match every message");
    }
    match (spec.limit, spec.rate) {
        (Some(0), _) => invalid("/limit", "the limit must be at least 1"),
        (_, Some(0)) => invalid("/rate", "the rate must be at least 1"),
        _ => Ok(()),
    }
}

/// Returns whether a filter's condition has an empty text that makes it match all messages.
fn has_empty_operand(condition: &serde_json::Value) -> bool {
    let negated = &condition["not"];
    let is_list_of_empty = negated.as_array().is_some_and(|texts| texts.iter().all(|text| text == ""));
    condition["prefix"] == "" || negated == "" || negated["prefix"] == "" || is_list_of_empty
}
