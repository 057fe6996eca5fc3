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

use kubemq_broker::{Feature, Kind, Operation, OperationError};
use kubemq_node::catalog::CatalogError;
use kubemq_node::policy::access::Action;
use kubemq_node::session::{Gateway, Role, Session, validate};

pub use self::document::{Job, JobAction, JobSpec, JobState, MAX_ENDED_JOBS};
use self::plan::{Planner, Verdict};
pub(crate) use self::runner::run_jobs;
use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::scan::{BATCH_SIZE, SCAN_TIMEOUT, Scanner};
use crate::state::{applied_documents, catch_up, require_feature};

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
}

/// Counts the messages that a job would take, and changes nothing.
///
/// # Errors
///
/// If the job is invalid or not allowed, or its queue does not exist.
pub async fn preview(scanner: &Scanner, session: &Session, spec: JobSpec) -> Result<JobPreview, ManagementError> {
    let (job, total) = new_job(session, spec).await?;
    if job.spec.is_delayed {
        return delayed::preview(scanner, session, &job, total).await;
    }
    let mut planner = Planner::new(session.gateway(), &session.caller.access, &job)?;
    let limit = job.spec.limit.unwrap_or(u64::MAX);
    if planner.takes_all() {
        return Ok(JobPreview { count: total.min(limit), is_exact: true, total });
    }
    let _slot = scanner.slot(session.gateway()).await?;
    let deadline = session.after(SCAN_TIMEOUT);
    let mut from = job.next;
    let mut count = 0;
    loop {
        let messages = planner.candidates(from, BATCH_SIZE).await?;
        let Some(last) = messages.last() else { return Ok(JobPreview { count, is_exact: true, total }) };
        from = last.sequence + 1;
        for message in &messages {
            if count == limit || session.runtime().clock.now() >= deadline {
                return Ok(JobPreview { count, is_exact: count == limit, total });
            }
            count += u64::from(matches!(planner.judge(message).await?, Verdict::Delete | Verdict::Move(..)));
        }
        tokio::task::yield_now().await;
    }
}

/// Starts a job on the messages that its queue holds now.
///
/// # Errors
///
/// As [`preview`]; or if the queue already has a job, or the job may not have been stored.
pub async fn start(session: &Session, spec: JobSpec) -> Result<Job, ManagementError> {
    let (job, _) = new_job(session, spec).await?;
    let JobSpec { action, channel, is_delayed, to, filter, text, sequences, limit, rate } = &job.spec;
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

fn check_source(session: &Session, queue: &str) -> Result<(), ManagementError> {
    session.check("", Kind::Queue, queue, Action::Read)?;
    Ok(session.check("", Kind::Queue, queue, Action::Write)?)
}

/// Checks a request and returns its job, with the number of messages in the queue.
async fn new_job(session: &Session, mut spec: JobSpec) -> Result<(Job, u64), ManagementError> {
    check_source(session, &spec.channel)?;
    if let Some(to) = &spec.to {
        session.check("", Kind::Queue, to, Action::Send)?;
    }
    check_spec(&spec)?;
    if spec.is_delayed || spec.filter.tests_cause() {
        require_feature(session, Feature::WorkControl).await?;
    }
    if let Some(sequences) = &mut spec.sequences {
        sequences.sort_unstable();
        sequences.dedup();
    }
    let counts = session.gateway().state().read(|state| {
        let queue = state.channel(Kind::Queue, &spec.channel)?;
        if spec.is_delayed {
            return Some((queue.id(), state.entry(), queue.totals().delayed, None));
        }
        let named = spec.sequences.as_ref().map(|all| all.iter().filter(|it| queue.is_unsettled(**it)).count() as u64);
        Some((queue.id(), queue.next_sequence() - 1, queue.waiting(), named))
    });
    let (queue, last, waiting, named) =
        counts.await?.ok_or_else(|| crate::state::unknown_channel(session, Kind::Queue, &spec.channel))?;
    let searches_everywhere =
        spec.text.is_some() && applied_documents(session.gateway()).supports(Feature::WorkControl);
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
        total: named.unwrap_or(waiting),
        scanned: 0,
        done: 0,
        skipped: 0,
        queue: queue.0,
        next: 1,
        next_minute: 0,
        last,
        searches_everywhere,
    };
    Planner::new(session.gateway(), &session.caller.access, &job)?;
    Ok((job, waiting))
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
