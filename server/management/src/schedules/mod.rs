//! Schedules, which send a message at the times of a cron expression.
//!
//! A [`Schedule`] comes from the configuration file or from the catalog; the `registry` merges both. The leader's
//! `runner` fires them, and keeps their progress in the catalog's `documents`.

mod cron;
mod definition;
mod documents;
mod fire;
mod registry;
mod runner;
mod sent;
#[cfg(test)]
mod tests;
mod timing;

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Documents, Kind};
use kubemq_gateway::{Error, Gateway, Session, validate};
use kubemq_policy::rules::RuleSet;
use kubemq_replica::catalog::{CatalogError, HOLD};
use kubemq_runtime::sync::watch;
use parking_lot::Mutex;

pub use self::definition::{
    MAX_SCHEDULE_BYTES, MAX_SCHEDULES, Schedule, ScheduleError, ScheduleSpec, ScheduledMessage, check_file_schedules,
};
use self::documents::{Progress, Rewind};
use self::registry::Parsed;
pub use self::registry::SCHEDULES;
pub(crate) use self::registry::check_document;
pub use self::timing::format_tick;
use crate::definitions::{Definitions, Origin};
use crate::error::ManagementError;
use crate::hold::ON_HOLD;
use crate::state::{applied_documents, catch_up};

/// How long a change waits for the leader to act on it.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(3);
/// For this many seconds, a schedule reports that it continued after the clock was set far back.
const REWIND_WARNING_PERIOD: u64 = 24 * 3600;

/// A reading of this node's wall clock.
#[derive(Clone, Copy)]
struct WallTime {
    /// Seconds since the Unix epoch.
    seconds: i64,
    /// By how many seconds the clock is ahead of cluster time.
    offset: i64,
}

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
    /// Where that definition comes from. This node knows only the checksums of other files, so they do not count.
    pub origin: Origin,
    /// The state.
    pub state: ScheduleState,
    /// When the last tick that was sent was due.
    pub last_tick: Option<i64>,
    /// When the next tick is due. This is in the past while a tick is overdue.
    pub next_tick: Option<i64>,
    /// Why it may not fire as expected.
    pub warning: Option<String>,
}

/// The schedules of one node. Clones share them.
#[derive(Clone)]
pub struct Schedules {
    /// Their files and documents.
    pub definitions: Definitions,
    /// The schedules of the configuration file, which have passed [`check_file_schedules`].
    pub file: watch::Sender<Vec<Schedule>>,
    gateway: Gateway,
    parsed: Arc<Mutex<Parsed>>,
}

impl Schedules {
    pub(crate) fn new(gateway: Gateway, file: Vec<Schedule>) -> Self {
        let (file, current) = watch::channel(file);
        let definitions = Definitions::new(&SCHEDULES, &gateway, move || registry::summarize(&current.borrow()));
        Self { definitions, file, gateway, parsed: Arc::default() }
    }

    /// Returns all schedules as this node knows them, by name.
    #[must_use]
    pub fn all(&self) -> Vec<ScheduleView> {
        let view = self.definitions.view();
        let documents = &view.documents;
        let now = self.now().seconds;
        let leader = self.gateway.status().raft().leader;
        let is_on_hold = self.gateway.catalog().is_on_hold();
        let describe = |(name, schedule): (String, Schedule)| {
            let stored = Progress::read(documents, &name);
            let progress = stored.clone().ok().flatten().unwrap_or_default();
            let is_running = progress.is_running(&schedule);
            let waiting = |reason: &str| ScheduleState::Waiting(reason.to_owned());
            let state = if documents::is_paused(documents, &schedule) {
                ScheduleState::Paused
            } else if let Err(error) = &stored {
                waiting(&error.to_string())
            } else if is_on_hold {
                waiting(ON_HOLD)
            } else if leader.is_some_and(|leader| view.members_that_differ_on(&name).contains(&leader)) {
                waiting("the leader's configuration file differs from this node's, and only the leader's counts")
            } else if is_running && progress.is_clock_behind {
                waiting("the leader's clock was set back, and has not passed the ticks that were already sent")
            } else {
                progress.error.clone().filter(|_| is_running).map_or(ScheduleState::Active, ScheduleState::Waiting)
            };
            let overdue = if is_running { progress.overdue(&schedule, now) } else { None };
            let next_tick = overdue.or_else(|| progress.upcoming(&schedule, now));
            ScheduleView {
                origin: Origin { is_in_file: view.own.contains_key(&name), ..view.origin(&name) },
                next_tick: next_tick.filter(|_| state != ScheduleState::Paused),
                last_tick: progress.last_tick,
                warning: warning(&schedule, &progress, now),
                schedule,
                state,
            }
        };
        self.in_force(documents).into_iter().map(describe).collect()
    }

    fn now(&self) -> WallTime {
        let gateway = &self.gateway;
        let to_seconds = |nanoseconds: u64| (nanoseconds / 1_000_000_000).cast_signed();
        let seconds = to_seconds(gateway.time().wall_time());
        WallTime { seconds, offset: seconds - to_seconds(gateway.time().now().0) }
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
        view.ok_or_else(|| SCHEDULES.not_found(name))
    }

    /// Checks a schedule against the limits of its channel, and returns it as it would be once it is stored.
    ///
    /// # Errors
    ///
    /// If the message's policy exceeds a limit, or the cron expression is new and would not do what it seems to.
    pub fn preview(
        &self,
        session: &Session,
        schedule: Schedule,
        origin: Origin,
    ) -> Result<ScheduleView, ManagementError> {
        self.preview_under(&self.gateway.state().rules().current(), session, schedule, origin)
    }

    /// Like [`Self::preview`], under rules that need not be in force yet.
    ///
    /// # Errors
    ///
    /// As [`Self::preview`].
    pub fn preview_under(
        &self,
        rules: &RuleSet,
        session: &Session,
        schedule: Schedule,
        origin: Origin,
    ) -> Result<ScheduleView, ManagementError> {
        check_policy(rules, session, &schedule)?;
        let documents = applied_documents(&self.gateway);
        self.check_cron(&documents, &schedule).map_err(|problem| ManagementError::invalid("/spec/cron", problem))?;
        let is_paused = documents::is_paused(&documents, &schedule);
        let progress = Progress::read(&documents, schedule.name()).map_err(CatalogError::from)?.unwrap_or_default();
        let now = self.now().seconds;
        let next_tick = progress.upcoming(&schedule, now).filter(|_| !is_paused);
        let warning = warning(&schedule, &progress, now);
        let state = if is_paused { ScheduleState::Paused } else { ScheduleState::Active };
        Ok(ScheduleView { schedule, origin, state, last_tick: progress.last_tick, next_tick, warning })
    }

    fn check_cron(&self, documents: &Documents, schedule: &Schedule) -> Result<(), String> {
        let expression = &schedule.spec().cron;
        let is_in_use =
            || self.in_force(documents).get(schedule.name()).is_some_and(|it| it.spec().cron == *expression);
        schedule.cron_warning().filter(|_| !is_in_use()).map_or(Ok(()), Err)
    }

    /// Pauses or resumes a schedule, wherever it is defined.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin, there is no such schedule, its definition keeps it paused, or the change is
    /// rejected or its outcome is unknown.
    pub async fn pause(&self, session: &Session, name: &str, is_paused: bool) -> Result<(), ManagementError> {
        SCHEDULES.begin_change(session).await?;
        let schedule = self.get(session, name).await?.schedule;
        if schedule.spec().paused && !is_paused {
            let advice = format!("the definition of the schedule `{name}` says `paused: true`: change it there");
            return Err(ManagementError::Conflict(advice));
        }
        SCHEDULES.set_paused(session, name, is_paused).await?;
        self.wait_for_leader_to_adopt(&schedule).await;
        Ok(())
    }

    /// Waits briefly until the leader has recorded from when a changed schedule counts. From then on, an outage cannot
    /// make it lose its first tick.
    pub async fn wait_for_leader_to_adopt(&self, schedule: &Schedule) {
        let catalog = self.gateway.catalog();
        let adopted = catalog.wait_for(|documents| {
            let is_running =
                matches!(Progress::read(documents, schedule.name()), Ok(Some(it)) if it.is_running(schedule));
            is_running != documents::is_paused(documents, schedule) || documents.get(HOLD).is_some()
        });
        self.gateway.runtime().clock.timeout(ADOPTION_TIMEOUT, adopted).await.ok();
    }
}

fn warning(schedule: &Schedule, progress: &Progress, now: i64) -> Option<String> {
    let recent = progress.rewind.filter(|rewind| rewind.to.abs_diff(now) < REWIND_WARNING_PERIOD);
    let describe = |Rewind { from, to }| {
        format!(
            "the clock was set back from {} to {}, and the schedule continued from there",
            format_tick(from),
            format_tick(to)
        )
    };
    recent.map(describe).or_else(|| schedule.cron_warning())
}

fn check_policy(rules: &RuleSet, session: &Session, schedule: &Schedule) -> Result<(), ManagementError> {
    if schedule.kind() != Kind::Queue {
        return Ok(());
    }
    let limits = session.settler().limits_by_rules(rules, &schedule.spec().channel);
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
