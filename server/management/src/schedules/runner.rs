//! Fires the schedules on the leader.
//!
//! A tick is one chain: guards on the schedule's documents, the message, and the new progress. So it is stored exactly
//! once or not at all, and all that the next leader needs is in the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_broker::{CATALOG_LEVEL, Documents, Operation, OperationError, Outcome, Step};
use kubemq_node::catalog::Catalog;
use kubemq_node::session::{Caller, Error, PendingSend, Session};
use kubemq_runtime::Instant;

use super::documents::{self, PAUSES, PROGRESS, Progress};
use super::{SCHEDULES, Schedule, Schedules};
use crate::state::applied_documents;

/// The max sleep while a tick is pending. A sleep follows neither a step of the wall clock nor a suspended machine.
const MAX_TICK_SLEEP: Duration = Duration::from_secs(1);
/// The backoff of a schedule whose tick or progress was rejected.
const REJECTION_BACKOFF: Duration = Duration::from_secs(2);
/// The backoff after proposals whose outcome is unknown.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

impl Schedules {
    /// Fires schedules until the node stops.
    pub(crate) async fn run(self) {
        let gateway = &self.gateway;
        let replica = gateway.replica();
        let clock = &gateway.runtime().clock;
        let catalog = Catalog::new(replica);
        let mut changes = catalog.watch();
        let mut file = self.file.subscribe();
        let mut runner = Runner { session: gateway.session(Caller::default()), rejected: BTreeMap::new() };
        loop {
            catalog.wait_until_active_leader().await;
            let losses = replica.leadership().losses();
            drop(changes.borrow_and_update());
            drop(file.borrow_and_update());
            let Round { proposals, next_due } = runner.plan(&self);
            if !proposals.is_empty() {
                runner.commit(proposals).await;
                continue;
            }
            let retry_at = runner.rejected.values().map(|rejection| rejection.retry_at).min();
            let until_due = async {
                let Some(due) = next_due else { return std::future::pending::<()>().await };
                let due = u64::try_from(due).unwrap_or(0).saturating_mul(1_000_000_000);
                while retry_at.is_none_or(|at| clock.now() < at) {
                    let Some(left) = due.checked_sub(replica.wall_time()).filter(|left| *left > 0) else { return };
                    clock.sleep(Duration::from_nanos(left).min(MAX_TICK_SLEEP)).await;
                }
            };
            tokio::select! {
                biased;
                () = replica.leadership().lost_since(losses) => {}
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
        let now = source.wall_seconds();
        let mut round = Round::default();
        if documents.level() < CATALOG_LEVEL {
            return round;
        }
        let instant = gateway.runtime().clock.now();
        self.rejected.retain(|_, rejection| instant < rejection.retry_at || rejection.unsaved.is_some());
        let schedules = source.in_force(&documents);
        self.rejected.retain(|name, _| schedules.contains_key(name));
        for (name, schedule) in &schedules {
            let known = Progress::read(&documents, name);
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
        now: i64,
        next_due: &mut Option<i64>,
    ) -> Option<(Vec<Step>, Option<PendingSend>)> {
        let name = schedule.name();
        let progress = known.unwrap_or_default();
        let timing = (!documents::is_paused(documents, schedule)).then(|| schedule.timing_checksum());
        if progress.timing != timing {
            // The schedule is new, changed, paused or resumed. None of these sends a tick of the past.
            let restarted = Progress { timing, last_due: progress.last_due.max(now), error: None, ..progress };
            return Some((vec![restarted.save(name).ok()?], None));
        }
        timing?;
        let next = schedule.timing().next(progress.last_due)?;
        if next > now {
            *next_due = Some(next_due.map_or(next, |due| due.min(next)));
            return None;
        }
        let due = schedule.timing().latest(progress.last_due, now)?;
        match self.publish(schedule, due) {
            Ok((publish, pending)) => {
                let fired = Progress { timing, last_due: due, last_tick: Some(due), error: None };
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
        let prepared = self.session.prepare_send(schedule.kind(), schedule.message(due));
        prepared.map_err(|rejected| rejected.result.err().unwrap_or(Error::Destination))
    }

    async fn commit(&mut self, proposals: Vec<Proposal>) {
        let gateway = self.session.gateway().clone();
        let chains = proposals.iter().map(|proposal| proposal.chain.to_bytes()).collect();
        let Ok(outcomes) = gateway.replica().propose(chains).await else {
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

/// Returns the step that saves why a tick was rejected, unless that is already known.
fn record_error(name: &str, progress: Progress, error: String) -> Option<Vec<Step>> {
    if progress.error.as_ref() == Some(&error) {
        return None;
    }
    tracing::warn!(schedule = name, error, "the tick of a schedule was rejected; will retry with the latest tick");
    Some(vec![Progress { error: Some(error), ..progress }.save(name).ok()?])
}
