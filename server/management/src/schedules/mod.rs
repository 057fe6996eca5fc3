//! Schedules, which send a message at the times of a cron expression.
//!
//! A [`Schedule`] comes from the configuration file or from the catalog; the [`registry`] merges both. The leader's
//! [`runner`] fires them, and keeps their progress in the catalog's [`documents`].

mod definition;
mod documents;
mod registry;
mod runner;
#[cfg(test)]
mod tests;
mod timing;

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{CATALOG_LEVEL, Kind};
use kubemq_node::catalog::{Catalog, CatalogError, HOLD};
use kubemq_node::session::{Error, Gateway, Session, validate};

pub use self::definition::{
    MAX_SCHEDULE_BYTES, MAX_SCHEDULES, Schedule, ScheduleError, ScheduleSpec, ScheduledMessage, check_file_schedules,
};
use self::documents::{DEFINITIONS, PAUSES, Progress};
use self::registry::{Defined, Registry};
pub use self::timing::format_tick;
use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::state::{applied_documents, catch_up};

/// How long a change waits for the leader to act on it.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(3);

/// What a schedule is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScheduleState {
    /// It fires at its next tick.
    Active,
    /// It is paused.
    Paused,
    /// It cannot fire now, for this reason.
    Waiting(String),
}

/// A schedule and its status. Times are seconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq)]
pub struct ScheduleView {
    /// The definition that is in force on this node.
    pub schedule: Schedule,
    /// Whether it is from the configuration file.
    pub is_from_file: bool,
    /// The revision of the definition in the catalog, which a file may shadow; 0 if there is none.
    pub stored_revision: u64,
    /// The state.
    pub state: ScheduleState,
    /// When the last tick that was sent was due.
    pub last_tick: Option<i64>,
    /// When the next tick is due. This is in the past while a tick is overdue.
    pub next_tick: Option<i64>,
}

/// The schedules of one node. Clones share them.
#[derive(Clone)]
pub struct Schedules {
    gateway: Gateway,
    registry: Arc<Registry>,
}

impl Schedules {
    pub(crate) fn new(gateway: Gateway, file: Vec<Schedule>) -> Self {
        Self { gateway, registry: Arc::new(Registry::new(file)) }
    }

    /// Returns all schedules as this node knows them, by name.
    #[must_use]
    pub fn all(&self) -> Vec<ScheduleView> {
        let documents = applied_documents(&self.gateway);
        let now = self.wall_seconds();
        let mut files = self.files();
        let leader_file = self.gateway.replica().raft().status().leader.and_then(|leader| files.remove(&leader));
        let view = |(name, Defined { schedule, revision }): (String, Defined)| {
            let progress = Progress::read(&documents, &name).unwrap_or_default();
            let is_from_file = revision.is_none();
            let is_running = progress.is_running(&schedule);
            let own_checksum = is_from_file.then(|| schedule.checksum());
            let waiting = |reason: &str| ScheduleState::Waiting(reason.to_owned());
            let state = if documents::is_paused(&documents, &schedule) {
                ScheduleState::Paused
            } else if documents.level() < CATALOG_LEVEL {
                waiting("schedules start once all nodes are upgraded")
            } else if documents.get(HOLD).is_some() {
                waiting("the cluster is on hold after a restore; run `kubemq cluster resume`")
            } else if leader_file.as_ref().is_some_and(|file| file.get(&name).copied() != own_checksum) {
                waiting("the leader's configuration file differs from this node's, and only the leader's counts")
            } else {
                progress.error.filter(|_| is_running).map_or(ScheduleState::Active, ScheduleState::Waiting)
            };
            let overdue = if is_running { schedule.timing().latest(progress.last_due, now) } else { None };
            let next_tick = overdue.or_else(|| schedule.timing().next(progress.last_due.max(now)));
            ScheduleView {
                stored_revision: documents.revision(&format!("{DEFINITIONS}{name}")),
                next_tick: next_tick.filter(|_| state != ScheduleState::Paused),
                last_tick: progress.last_tick,
                schedule,
                is_from_file,
                state,
            }
        };
        self.registry.all(&documents).into_iter().map(view).collect()
    }

    fn wall_seconds(&self) -> i64 {
        i64::try_from(self.gateway.replica().wall_time() / 1_000_000_000).unwrap_or(i64::MAX)
    }

    /// Returns the schedules of the channels that the caller may see, and whether they may be outdated.
    pub async fn list(&self, session: &Session) -> (Vec<ScheduleView>, bool) {
        let is_stale = !catch_up(&self.gateway).await;
        let mut all = self.all();
        all.retain(|view| session.may_see(view.schedule.kind(), &view.schedule.spec().channel));
        (all, is_stale)
    }

    /// Returns one schedule.
    ///
    /// # Errors
    ///
    /// If there is no such schedule for a channel that the caller may see.
    pub async fn get(&self, session: &Session, name: &str) -> Result<ScheduleView, ManagementError> {
        let view = self.list(session).await.0.into_iter().find(|view| view.schedule.name() == name);
        view.ok_or_else(|| ManagementError::NotFound(format!("there is no schedule `{name}`")))
    }

    /// Checks that the caller may store a schedule, and returns it as it would then be. The node must have caught up.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin, a file has a schedule of this name, there are too many, or the message's policy
    /// exceeds a limit.
    pub fn check(&self, session: &Session, schedule: &Schedule) -> Result<ScheduleView, ManagementError> {
        session.require_admin()?;
        let name = schedule.name();
        let documents = applied_documents(&self.gateway);
        if self.is_in_a_file(name) {
            return Err(defined_in_a_file(name));
        }
        let stored_revision = documents.revision(&format!("{DEFINITIONS}{name}"));
        if stored_revision == 0 && documents.list(DEFINITIONS).count() >= MAX_SCHEDULES {
            return Err(ManagementError::Conflict(format!(
                "there are already {MAX_SCHEDULES} schedules from the API: delete one, or define this one in a file"
            )));
        }
        check_policy(session, schedule)?;
        let is_paused = documents::is_paused(&documents, schedule);
        let progress = Progress::read(&documents, name);
        let Progress { last_due, last_tick, .. } = progress.unwrap_or_default();
        Ok(ScheduleView {
            schedule: schedule.clone(),
            is_from_file: false,
            stored_revision,
            state: if is_paused { ScheduleState::Paused } else { ScheduleState::Active },
            last_tick,
            next_tick: schedule.timing().next(last_due.max(self.wall_seconds())).filter(|_| !is_paused),
        })
    }

    /// Creates or replaces a schedule. With `revision`, the stored one must have it, where 0 means that there is none.
    ///
    /// # Errors
    ///
    /// As [`Self::check`]; or if the change is rejected or its outcome is unknown.
    pub async fn put(
        &self,
        session: &Session,
        schedule: &Schedule,
        revision: Option<u64>,
    ) -> Result<(), ManagementError> {
        let is_new = self.check(session, schedule)?.stored_revision == 0;
        let key = format!("{DEFINITIONS}{}", schedule.name());
        let spec = schedule.spec();
        let event = AuditEvent::new(if is_new { "schedule.create" } else { "schedule.update" }, &key);
        let event = event.with("cron", &spec.cron).with("zone", &spec.zone).with("paused", spec.paused);
        let event = event.with("kind", schedule.kind().name()).with("channel", &spec.channel);
        audit::put_document(session, &key, revision, Some(spec), event).await?;
        self.wait_for_leader_to_adopt(schedule).await;
        Ok(())
    }

    /// Deletes a schedule from the catalog, also if a file shadows it. With `revision`, it must have that revision.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin, or the change is rejected or its outcome is unknown.
    pub async fn delete(&self, session: &Session, name: &str, revision: Option<u64>) -> Result<(), ManagementError> {
        session.require_admin()?;
        let mut steps = vec![documents::put(DEFINITIONS, name, revision, Vec::new()).map_err(CatalogError::from)?];
        if !self.is_in_a_file(name) {
            steps.extend(documents::forget(name).map_err(CatalogError::from)?);
        }
        audit::commit(session, steps, AuditEvent::new("schedule.delete", format!("{DEFINITIONS}{name}"))).await?;
        Ok(())
    }

    /// Pauses or resumes a schedule, wherever it is defined.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin, there is no such schedule, its definition keeps it paused, or the change is
    /// rejected or its outcome is unknown.
    pub async fn pause(&self, session: &Session, name: &str, is_paused: bool) -> Result<(), ManagementError> {
        session.require_admin()?;
        self.gateway.replica().leadership().barrier().await?;
        let schedule = self.get(session, name).await?.schedule;
        if schedule.spec().paused && !is_paused {
            let advice = format!("the definition of the schedule `{name}` says `paused: true`: change it there");
            return Err(ManagementError::Conflict(advice));
        }
        let action = if is_paused { "schedule.pause" } else { "schedule.resume" };
        let event = AuditEvent::new(action, format!("{DEFINITIONS}{name}"));
        audit::put_document(session, &format!("{PAUSES}{name}"), None, is_paused.then_some(&true), event).await?;
        self.wait_for_leader_to_adopt(&schedule).await;
        Ok(())
    }

    /// Waits briefly until the leader has recorded from when a changed schedule counts. From then on, an outage cannot
    /// make it lose its first tick.
    async fn wait_for_leader_to_adopt(&self, schedule: &Schedule) {
        let catalog = Catalog::new(self.gateway.replica());
        let adopted = catalog.wait_for(|documents| {
            let is_running = Progress::read(documents, schedule.name()).is_some_and(|it| it.is_running(schedule));
            is_running != documents::is_paused(documents, schedule) || documents.get(HOLD).is_some()
        });
        self.gateway.runtime().clock.timeout(ADOPTION_TIMEOUT, adopted).await.ok();
    }
}

fn check_policy(session: &Session, schedule: &Schedule) -> Result<(), ManagementError> {
    if schedule.kind() != Kind::Queue {
        return Ok(());
    }
    let limits = session.limits_of_queue(&schedule.spec().channel);
    validate::queue_message(&schedule.message(0), limits.as_ref().unwrap_or(session.limits())).map_err(|error| {
        let field = match error {
            Error::Expiration => "/spec/message/policy/expirationSeconds",
            Error::Delay => "/spec/message/policy/delaySeconds",
            Error::ReceiveCount => "/spec/message/policy/maxReceiveCount",
            _ => "/spec/message",
        };
        ManagementError::invalid(field, error.to_string())
    })
}

/// Returns the error for a change of a schedule that a file defines.
#[must_use]
pub fn defined_in_a_file(name: &str) -> ManagementError {
    ManagementError::Conflict(format!("the schedule `{name}` is defined in a node's configuration: change it there"))
}
