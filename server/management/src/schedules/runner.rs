//! Fires the schedules on the leader.
//!
//! A tick is one chain: guards on the schedule's documents, the message, and the new progress. So it is stored exactly
//! once or not at all, and all that the next leader needs is in the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_broker::{Documents, Operation, OperationError, Outcome, Step};
use kubemq_gateway::send::PendingSend;
use kubemq_gateway::{Caller, Error, Session};
use kubemq_runtime::Instant;

use super::documents::{self, PAUSES, PROGRESS, Progress, Rewind};
use super::{SCHEDULES, Schedule, Schedules, WallTime, format_tick};
use crate::state::applied_documents;

/// The max sleep while a tick is pending. A sleep follows neither a step of the wall clock nor a suspended machine.
const MAX_TICK_SLEEP: Duration = Duration::from_secs(1);
/// The backoff of a schedule whose tick or progress was rejected.
const REJECTION_BACKOFF: Duration = Duration::from_secs(2);
/// The backoff after proposals whose outcome is unknown.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A schedule that is more than this many seconds ahead of the clock continues from the present, instead of waiting.
const MAX_CLOCK_WAIT: i64 = 3600;
/// A schedule may be this many seconds ahead of the clock without being reported, as after a leader change.
const CLOCK_TOLERANCE: i64 = 2;

impl Schedules {
    /// Fires schedules until the node stops.
    pub(crate) async fn run(self) {
        let gateway = &self.gateway;
        let clock = &gateway.runtime().clock;
        let catalog = gateway.catalog();
        let mut changes = catalog.watch();
        let mut file = self.file.subscribe();
        let mut runner = Runner { session: gateway.session(Caller::default()), rejected: BTreeMap::new() };
        loop {
            catalog.wait_until_active_leader().await;
            let losses = gateway.leadership().losses();
            drop(changes.borrow_and_update());
            drop(file.borrow_and_update());
            let planned_at = gateway.time().wall_time();
            let Round { proposals, next_due } = runner.plan(&self);
            if !proposals.is_empty() {
                runner.commit(proposals).await;
                continue;
            }
            let retry_at = runner.rejected.values().map(|rejection| rejection.retry_at).min();
            let until_due = async {
                let Some(due) = next_due else { return std::future::pending::<()>().await };
                let due = u64::try_from(due).unwrap_or(0).saturating_mul(1_000_000_000);
                let mut previous = planned_at;
                while retry_at.is_none_or(|at| clock.now() < at) {
                    let now = gateway.time().wall_time();
                    let was_set_back = now < std::mem::replace(&mut previous, now);
                    let Some(left) = due.checked_sub(now).filter(|left| *left > 0 && !was_set_back) else { return };
                    clock.sleep(Duration::from_nanos(left).min(MAX_TICK_SLEEP)).await;
                }
            };
            tokio::select! {
                biased;
                () = gateway.leadership().lost_since(losses) => {}
                changed = changes.changed() => if changed.is_err() { return },
                changed = file.changed() => if changed.is_err() { return },
                () = until_due => {}
            }
        }
    }
}

struct Runner {
    /// Unrestricted, because only admins and configuration files define schedules.
    session: Session,
    /// The schedules that are backing off, by name.
    rejected: BTreeMap<String, Rejection>,
}

struct Rejection {
    retry_at: Instant,
    /// The reason, until it is in the schedule's progress.
    unsaved: Option<String>,
}

/// What to do now, and when to look again.
#[derive(Default)]
struct Round {
    proposals: Vec<Proposal>,
    /// The earliest tick of the other schedules, in seconds since the Unix epoch.
    next_due: Option<i64>,
}

struct Proposal {
    name: String,
    chain: Operation,
    /// The pending result of the message, if the chain is a tick.
    tick: Option<PendingSend>,
}

impl Runner {
    fn plan(&mut self, source: &Schedules) -> Round {
        let gateway = &source.gateway;
        let documents = applied_documents(gateway);
        let now = source.now();
        let mut round = Round::default();
        let instant = gateway.runtime().clock.now();
        self.rejected.retain(|_, rejection| instant < rejection.retry_at || rejection.unsaved.is_some());
        let schedules = source.in_force(&documents);
        self.rejected.retain(|name, _| schedules.contains_key(name));
        for (name, schedule) in &schedules {
            // Without its progress, a schedule could repeat a tick.
            let Ok(known) = Progress::read(&documents, name) else { continue };
            let change = match self.rejected.get_mut(name).map(|rejection| rejection.unsaved.take()) {
                Some(error) => {
                    // Check again when the backoff ends.
                    round.next_due.get_or_insert(i64::MAX);
                    error.and_then(|error| record_error(name, known?, error)).map(|save| (save, None))
                }
                None => self.advance(schedule, known, &documents, now, &mut round.next_due),
            };
            round.proposals.extend(change.and_then(|(steps, tick)| {
                Some(Proposal { chain: documents::guarded(&documents, name, steps).ok()?, name: name.clone(), tick })
            }));
        }
        let known = documents.list(PROGRESS).chain(documents.list(PAUSES)).map(|(name, _)| name);
        let removed: BTreeSet<&str> = known.filter(|name| !schedules.contains_key(*name)).collect();
        if !removed.is_empty() {
            let view = source.definitions.view();
            for name in removed.into_iter().filter(|name| !view.exists(name)) {
                let chain = SCHEDULES.forget(name).and_then(|steps| documents::guarded(&documents, name, steps));
                round.proposals.extend(chain.ok().map(|chain| Proposal { name: name.to_owned(), chain, tick: None }));
            }
        }
        round
    }

    /// Returns the steps that a schedule needs now. If it needs none, lowers `next_due` to its next tick.
    fn advance(
        &mut self,
        schedule: &Schedule,
        known: Option<Progress>,
        documents: &Documents,
        now: WallTime,
        next_due: &mut Option<i64>,
    ) -> Option<(Vec<Step>, Option<PendingSend>)> {
        let name = schedule.name();
        let stored = known.unwrap_or_default();
        let timing = (!documents::is_paused(documents, schedule)).then(|| schedule.timing_checksum());
        let progress = follow_clock(schedule, follow_definition(schedule, stored.clone(), timing, now), now);
        if progress != stored || (timing.is_some() && !Progress::is_padded(documents, name)) {
            return Some((vec![progress.save(name).ok()?], None));
        }
        timing?;
        let Some(due) = progress.overdue(schedule, now.seconds) else {
            let next =
                if progress.is_clock_behind { now.seconds + 1 } else { progress.upcoming(schedule, now.seconds)? };
            *next_due = Some(next_due.map_or(next, |due| due.min(next)));
            return None;
        };
        match self.publish(schedule, due) {
            Ok((publish, pending)) => {
                let mut fired = Progress { last_due: due, last_tick: Some(due), error: None, ..progress };
                fired.sent.add(schedule.timing(), due, now.offset);
                Some((vec![Step::Run(publish), fired.save(name).ok()?], Some(pending)))
            }
            Err(error) => {
                self.back_off(name, None);
                next_due.get_or_insert(i64::MAX);
                Some((record_error(name, progress, error.to_string())?, None))
            }
        }
    }

    /// Returns the operation that stores a tick's message under its channel's rules, and its pending result.
    fn publish(&self, schedule: &Schedule, due: i64) -> Result<(Operation, PendingSend), Error> {
        let prepared = self.session.sender().prepare_send(schedule.kind(), schedule.message(due));
        prepared.map_err(|rejected| rejected.result.err().unwrap_or(Error::Destination))
    }

    async fn commit(&mut self, proposals: Vec<Proposal>) {
        let gateway = self.session.gateway().clone();
        let chains = proposals.iter().map(|proposal| proposal.chain.to_bytes()).collect();
        let Ok(outcomes) = gateway.proposer().propose(chains).await else {
            // The documents will show which of them were applied, and the guards reject a repetition.
            return gateway.runtime().clock.sleep(RETRY_BACKOFF).await;
        };
        for (Proposal { name, tick, .. }, outcome) in proposals.into_iter().zip(outcomes) {
            match (tick, outcome) {
                // The schedule was changed in the meantime, and the next round sees how.
                (_, Outcome::Rejected(OperationError::Conflict)) => {}
                (Some(pending), outcome) => {
                    if let Err(error) = pending.finish(&gateway, Ok(vec![outcome])).result {
                        self.back_off(&name, Some(error.to_string()));
                    }
                }
                (None, Outcome::Rejected(error)) => {
                    tracing::warn!(schedule = name, %error, "could not save the progress of a schedule; will retry");
                    self.back_off(&name, None);
                }
                (None, _) => {}
            }
        }
    }

    fn back_off(&mut self, name: &str, unsaved: Option<String>) {
        self.rejected.insert(name.to_owned(), Rejection { retry_at: self.session.after(REJECTION_BACKOFF), unsaved });
    }
}

/// Restarts a schedule that is new, changed, paused or resumed. None of these sends a tick of the past.
fn follow_definition(schedule: &Schedule, mut progress: Progress, timing: Option<u32>, now: WallTime) -> Progress {
    // Version 0.3.0 kept no record.
    if let Some(last_tick) = progress.last_tick.filter(|_| progress.sent.is_empty()) {
        progress.sent.add(schedule.timing(), last_tick, now.offset);
    }
    if progress.timing == timing {
        return progress;
    }
    progress.sent.add(schedule.timing(), now.seconds, now.offset);
    Progress { timing, last_due: progress.last_due.max(now.seconds), error: None, ..progress }
}

/// Notes whether the clock is behind a running schedule. If it is far behind, continues from the present.
fn follow_clock(schedule: &Schedule, mut progress: Progress, now: WallTime) -> Progress {
    if progress.timing.is_none() {
        return progress;
    }
    if progress.last_due > now.seconds + MAX_CLOCK_WAIT {
        tracing::warn!(
            schedule = schedule.name(),
            reached = format_tick(progress.last_due),
            "the clock was set back by more than an hour; the schedule continues from now"
        );
        progress.rewind = Some(Rewind { from: progress.last_due, to: now.seconds });
        progress.last_due = now.seconds;
        progress.sent.forget_early(now.offset);
    }
    let next = schedule.timing().next(progress.last_due.max(now.seconds));
    progress.is_clock_behind =
        progress.last_due > now.seconds + CLOCK_TOLERANCE || next.is_some_and(|due| progress.sent.contains(due));
    progress
}

/// Returns the step that saves why a tick was rejected, unless that is already known.
fn record_error(name: &str, progress: Progress, error: String) -> Option<Vec<Step>> {
    if progress.error.as_ref() == Some(&error) {
        return None;
    }
    tracing::warn!(schedule = name, error, "the tick of a schedule was rejected; will retry with the latest tick");
    Some(vec![Progress { error: Some(error), ..progress }.save(name).ok()?])
}
