//! Runs the jobs on the leader, one step of each in turn. All progress is in the catalog, so the next leader resumes.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::{Documents, Operation};
use kubemq_gateway::Gateway;
use kubemq_policy::access::Access;
use kubemq_runtime::Instant;

use super::document::{self, Job, JobState};
use super::plan::Planner;
use super::step::{self, Stepped};
use super::{delayed, ended};
use crate::state::applied_documents;

/// The backoff after a step that had no effect.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// The backoff of a job that is waiting.
const BLOCKED_BACKOFF: Duration = Duration::from_secs(1);
/// How long a new leader waits for messages in flight instead of skipping them. The previous leader may still hold the
/// messages of its last step, which it is about to commit or release.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The max time between two checks for work.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// When a job may do what.
#[derive(Clone, Copy)]
struct Schedule {
    next_step: Instant,
    skips_from: Instant,
}

/// Runs jobs until the node stops. `access` is the policy that their creators are subject to.
pub(crate) async fn run_jobs(gateway: Gateway, access: Access) {
    let clock = &gateway.runtime().clock;
    let catalog = gateway.catalog();
    let mut changes = catalog.watch();
    loop {
        catalog.wait_until_active_leader().await;
        let losses = gateway.leadership().losses();
        let now = clock.now();
        let resumed = Schedule { next_step: now, skips_from: now + HANDOVER_TIMEOUT };
        let mut schedules: BTreeMap<String, Schedule> =
            document::running(&applied_documents(&gateway)).map(|(job, _)| (job.id, resumed)).collect();
        while gateway.leadership().is_leader() && gateway.leadership().losses() == losses && !catalog.is_on_hold() {
            drop(changes.borrow_and_update());
            let documents = applied_documents(&gateway);
            let mut known = std::mem::take(&mut schedules);
            for (job, revision) in document::running(&documents) {
                let now = clock.now();
                let mut schedule = known.remove(&job.id).unwrap_or(Schedule { next_step: now, skips_from: now });
                if now >= schedule.next_step || job.is_canceled(&documents) {
                    let waits_for_in_flight = now < schedule.skips_from;
                    schedule.next_step = advance(&gateway, &access, &job, revision, waits_for_in_flight).await;
                }
                schedules.insert(job.id, schedule);
            }
            let wake_at = schedules.values().map(|schedule| schedule.next_step).min();
            tokio::select! {
                biased;
                () = gateway.leadership().lost_since(losses) => {}
                changed = changes.changed() => if changed.is_err() { return },
                () = clock.sleep_until(wake_at.unwrap_or_else(|| clock.now() + IDLE_TIMEOUT)) => {}
            }
        }
    }
}

/// Runs one step of a job, or ends it. Returns when its next step is due.
async fn advance(gateway: &Gateway, access: &Access, job: &Job, revision: u64, waits_for_in_flight: bool) -> Instant {
    let clock = &gateway.runtime().clock;
    let started = clock.now();
    let documents = applied_documents(gateway);
    let stepped = match check(gateway, access, job, &documents) {
        Err(state) => Err(state),
        Ok(_) if job.spec.is_delayed => Ok(delayed::step(gateway, job, revision).await),
        Ok(planner) => Ok(step::run(gateway, job, revision, planner, waits_for_in_flight).await),
    };
    let state = match stepped {
        Err(state) => state,
        Ok(stepped) => match stepped {
            Stepped::Advanced(messages) => {
                let at_rate = |rate| Duration::from_secs(messages).checked_div(rate);
                return started + job.spec.rate.and_then(at_rate).unwrap_or_default();
            }
            Stepped::Retry => return clock.now() + RETRY_BACKOFF,
            Stepped::Finished => JobState::Done,
            Stepped::Blocked(reason) => JobState::Waiting(reason),
        },
    };
    let (change, backoff) = match state {
        JobState::Waiting(_) if state == job.state => return clock.now() + BLOCKED_BACKOFF,
        JobState::Waiting(ref reason) => {
            tracing::warn!(job = job.id, channel = job.spec.channel, reason, "a job cannot go on; will retry");
            let save = Job { state, ..job.clone() }.save(revision);
            (save.map(|save| Operation::Chain { steps: vec![save] }), BLOCKED_BACKOFF)
        }
        state => {
            let Job { id, done, skipped, .. } = job;
            tracing::info!(job = id, channel = job.spec.channel, ?state, done, skipped, "a job is ending");
            (ended(gateway, job, state).end(revision, &documents), RETRY_BACKOFF)
        }
    };
    // After a failure the document is unchanged, so the next step comes to the same decision.
    if let Ok(change) = change
        && let Err(error) = gateway.proposer().propose(vec![change.to_bytes()]).await
    {
        tracing::debug!(job = job.id, %error, "could not save the state of a job; will retry");
    }
    clock.now() + backoff
}

/// Returns the planner of a job that may go on, or else the state in which it ends.
fn check<'a>(
    gateway: &'a Gateway,
    access: &'a Access,
    job: &'a Job,
    documents: &Documents,
) -> Result<Planner<'a>, JobState> {
    if job.is_canceled(documents) {
        return Err(JobState::Canceled);
    }
    if gateway.state().read_local(|state| state.channel_by_id(job.queue()).is_none()) {
        return Err(JobState::Failed("the queue was deleted".to_owned()));
    }
    if job.creator_is_user && !access.has_loaded_users() {
        return Err(JobState::Waiting("the leader has loaded no users; it needs `authentication.users`".to_owned()));
    }

    let planner = Planner::new(gateway, access, job).map_err(|error| JobState::Failed(error.to_string()))?;
    match planner.denied_queue() {
        Some(queue) => Err(JobState::Failed(format!("the job's creator no longer has permission to use {queue}"))),
        None => Ok(planner),
    }
}
