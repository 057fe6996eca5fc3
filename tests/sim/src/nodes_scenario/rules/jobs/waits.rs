//! Try later: nothing that a wait covers is delivered before its end, and the postponed delivery is not counted.

use std::time::Duration;

use kubemq_broker::WaitScope;

use super::super::stage::Stage;
use super::job::{Ending, Job};
use super::worker::NEVER;

/// Checks every confirmed postponement against the deliveries after it.
pub(super) fn check(stage: &Stage, jobs: &[Job]) -> Result<(), String> {
    for (index, postponed) in jobs.iter().enumerate().filter(|(_, job)| job.confirmed != NEVER) {
        let Some(Ending::Postpone(scope, delay)) = postponed.ending else { continue };
        let later = &jobs[index + 1..];

        // A message that another worker has removed makes nothing wait.
        for job in later.iter().take_while(|job| !postponed.may_be_gone(jobs, job.received.saturating_sub(1))) {
            if is_covered(stage, postponed, scope, job) {
                check_end(stage, postponed, delay, job)?;
            }
        }

        if let Some(next) = later.iter().find(|job| job.id == postponed.id) {
            check_count(stage, postponed, next)?;
        }
    }
    Ok(())
}

/// Returns whether `job` is within the scope of a wait, and was chosen after that began.
fn is_covered(stage: &Stage, postponed: &Job, scope: WaitScope, job: &Job) -> bool {
    let is_in_scope = match scope {
        WaitScope::Message => job.sequence == postponed.sequence,
        WaitScope::Key => job.key == postponed.key,
        WaitScope::Queue => true,
    };

    // The message itself is not free before its wait has begun, even for a poll that was already open.
    let span = postponed.recipient.requested.min(job.recipient.requested)..=job.received;
    let was_released = job.sequence == postponed.sequence && !stage.was_any_cut_off(&span);

    is_in_scope && (job.recipient.requested > postponed.confirmed || was_released)
}

fn check_end(stage: &Stage, postponed: &Job, delay: Duration, job: &Job) -> Result<(), String> {
    let elapsed = stage.check_elapsed(postponed.ended..=job.received, delay);

    elapsed.map_err(|early| format!("a delivery came {early} ns early: {job:?} after {postponed:?}"))
}

/// Checks the next delivery of a postponed message. An outage may put one between them that no worker has seen.
fn check_count(stage: &Stage, postponed: &Job, next: &Job) -> Result<(), String> {
    let is_unchanged = next.sequence == postponed.sequence && next.count == postponed.count;
    if is_unchanged || stage.had_any_outage(&(postponed.recipient.requested..=next.received)) {
        return Ok(());
    }

    Err(format!("a postponed delivery was counted, or has lost its position: {next:?} after {postponed:?}"))
}
