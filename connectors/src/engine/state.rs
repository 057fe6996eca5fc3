//! A binding's current state, as reported to operators.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use parking_lot::Mutex;

use super::held::HeldMessages;
use super::rejections::{Rejection, Rejections};
use super::skip::{Skip, Skips};
use super::waits::Waits;
use crate::runtime::Instant;
use crate::{Failure, FailureClass, Response};

/// How the remark of a running binding starts for a minute after it has dropped an event.
pub const DROPPED_EVENT: &str = "dropped an event in the last minute";
const DROP_WINDOW: Duration = Duration::from_secs(60);
/// Minimum interval between two warnings about a full buffer of events.
const OVERFLOW_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The phase that a binding is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// Connecting, with no outcome yet.
    #[default]
    Starting,
    /// The sources are connected, and the last exchange with the target succeeded.
    Running,
    /// A source or the target is unavailable, or the target rejected a message, and the binding keeps retrying.
    Waiting,
    /// The target has rejected many different messages in a row, and the binding holds none of them.
    Failing,
    /// Paused by an operator.
    Paused,
    /// The configuration can never work.
    Invalid,
    /// Stopped.
    Stopped,
}

impl Phase {
    /// Returns the name used in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Failing => "failing",
            Self::Paused => "paused",
            Self::Invalid => "invalid",
            Self::Stopped => "stopped",
        }
    }
}

/// A binding's phase and the reason for it.
#[derive(Debug, Default)]
pub(super) struct State {
    inner: Mutex<Inner>,
    pub(super) skips: Skips,
    pub(super) held: HeldMessages,
    pub(super) waits: Waits,
}

#[derive(Debug, Default)]
struct Inner {
    /// The phase, apart from the target's health.
    phase: Phase,
    reason: String,
    /// Whether the reason is that a source's port is taken.
    is_port_in_use: bool,
    unopened_sources: usize,
    /// The outcome of the last exchange with the target, with a remark or the reason; `None` before the first.
    target: Option<Result<String, String>>,
    /// Whether that exchange was a request rather than a probe.
    has_sent_request: bool,
    /// Whether that exchange was a rejection.
    was_rejected: bool,
    rejections: Rejections,
    /// Why the sources with these indexes cannot read.
    source_failures: BTreeMap<usize, String>,
    /// Why a dead letter or a copy cannot be stored.
    store_failure: Option<String>,
    /// When an event was last dropped, and why.
    last_drop: Option<(Instant, String)>,
    overflow_logged_at: Option<Instant>,
    /// It is known only while the source is connected.
    progress: Option<CopyProgress>,
    /// How many offsets the source of the mirrors deleted before they were copied.
    missed_offsets: u64,
}

/// How far a binding with `keep_offsets` is.
#[derive(Clone, Debug)]
pub(super) struct CopyProgress {
    /// How many offsets the mirrors are behind their source.
    pub(super) lag: u64,
    pub(super) stuck_topics: Vec<String>,
    /// The topics that are retried after a temporary error, or whose keys have yet to be compared.
    pub(super) pending_topics: Vec<String>,
}

impl State {
    pub(super) fn set(&self, phase: Phase, reason: String) {
        let mut inner = self.inner.lock();
        inner.phase = phase;
        inner.reason = reason;
        inner.progress = None;
        inner.is_port_in_use = false;
        if phase == Phase::Paused {
            self.skips.clear();
            inner.rejections.record_pause();
        }
    }

    /// Records why a run has ended, until the next one has opened its sources.
    pub(super) fn fail_run(&self, failure: &Failure) {
        let mut inner = self.inner.lock();
        inner.phase = Phase::Waiting;
        inner.reason = failure.to_string();
        inner.is_port_in_use = failure.is_port_in_use();
        inner.progress = None;
    }

    pub(super) fn is_port_in_use(&self) -> bool {
        let inner = self.inner.lock();
        inner.phase == Phase::Waiting && inner.is_port_in_use
    }

    /// Begins a run with this many sources. The reason why the previous run failed stays until all of them are open.
    pub(super) fn begin_run(&self, sources: usize) {
        let mut inner = self.inner.lock();
        inner.unopened_sources = sources;
        inner.target = None;
        inner.has_sent_request = false;
        inner.was_rejected = false;
        inner.source_failures.clear();
        inner.store_failure = None;
        self.waits.clear();
        if inner.phase != Phase::Waiting {
            inner.phase = Phase::Starting;
            inner.reason = String::new();
        }
    }

    pub(super) fn source_opened(&self) {
        let mut inner = self.inner.lock();
        inner.unopened_sources = inner.unopened_sources.saturating_sub(1);
        if inner.unopened_sources == 0 {
            inner.phase = Phase::Running;
            inner.reason = String::new();
        }
    }

    /// Records why a source that keeps running cannot read, or that it can again.
    pub(super) fn set_source_failure(&self, index: usize, failure: Option<&Failure>) {
        let mut inner = self.inner.lock();
        match failure {
            Some(failure) => inner.source_failures.insert(index, failure.to_string()),
            None => inner.source_failures.remove(&index),
        };
    }

    /// Records why a message cannot be stored in a channel, or that it now has been.
    pub(super) fn set_store_failure(&self, reason: Option<String>) {
        self.inner.lock().store_failure = reason;
    }

    pub(super) fn set_progress(&self, progress: CopyProgress) {
        self.inner.lock().progress = Some(progress);
    }

    pub(super) fn progress(&self) -> Option<CopyProgress> {
        self.inner.lock().progress.clone()
    }

    pub(super) fn set_missed_offsets(&self, count: u64) {
        self.inner.lock().missed_offsets = count;
    }

    pub(super) fn missed_offsets(&self) -> u64 {
        self.inner.lock().missed_offsets
    }

    pub(super) fn record_drop(&self, failure: &Failure) {
        self.inner.lock().last_drop = Some((Instant::now(), failure.to_string()));
    }

    /// Returns whether a warning about a full buffer of events is due, and records it if so.
    pub(super) fn may_log_overflow(&self) -> bool {
        let mut inner = self.inner.lock();
        let is_due = inner.overflow_logged_at.is_none_or(|time| time.elapsed() >= OVERFLOW_LOG_INTERVAL);

        if is_due {
            inner.overflow_logged_at = Some(Instant::now());
        }
        is_due
    }

    /// Records that the target accepted a message.
    pub(super) fn record_acceptance(&self) {
        self.inner.lock().rejections = Rejections::default();
        self.skips.record_acceptance();
    }

    pub(super) fn skip(&self, token: Option<&str>, count: NonZeroU32) -> Option<Skip> {
        self.skips.skip(token, count, &self.held)
    }

    /// Returns whether the target has rejected so many other messages in a row that this one may not be at fault.
    pub(super) fn doubts_rejection(&self, fingerprint: u64) -> bool {
        self.inner.lock().rejections.is_doubtful(fingerprint)
    }

    /// Counts a rejection. Call it after setting the target's health.
    pub(super) fn record_rejection(&self, rejection: &Rejection<'_>) {
        let mut inner = self.inner.lock();
        inner.was_rejected = true;
        inner.rejections.record(rejection);
    }

    /// Counts the outcome of a message that is not retried.
    pub(super) fn count_outcome(&self, result: &Result<Response, Failure>) {
        match result {
            Ok(_) => self.record_acceptance(),
            Err(failure) if failure.class() == FailureClass::Unavailable => {}
            Err(failure) => {
                self.record_rejection(&Rejection { fingerprint: None, is_final: true, is_expected: false, failure })
            }
        }
    }

    pub(super) fn rejected_in_a_row(&self) -> u64 {
        self.inner.lock().rejections.count
    }

    /// Records that the target responded and nothing waits for it. The remark is shown until the next request.
    pub(super) fn set_target_healthy(&self, remark: String) {
        self.set_target(Ok(remark));
    }

    pub(super) fn set_target_failure(&self, reason: String) {
        self.set_target(Err(reason));
    }

    /// Records the outcome of a request that is not retried. A rejection shows that the target works.
    pub(super) fn record_response(&self, result: &Result<Response, Failure>) {
        match result {
            Err(failure) if failure.class() == FailureClass::Unavailable => {
                self.set_target_failure(failure.to_string())
            }
            Err(failure) if failure.is_denied() => {
                self.set_target_healthy(format!("the last request failed: {failure}"))
            }
            _ => self.set_target_healthy(String::new()),
        }
    }

    /// Records a probe, unless a request has given better evidence. Returns whether to probe again.
    pub(super) fn record_probe(&self, result: Result<(), Failure>) -> bool {
        let mut inner = self.inner.lock();
        if inner.has_sent_request {
            return false;
        }
        let has_failed = result.is_err();
        inner.target = Some(result.map(|()| String::new()).map_err(|failure| failure.to_string()));
        has_failed
    }

    fn set_target(&self, health: Result<String, String>) {
        let mut inner = self.inner.lock();
        inner.target = Some(health);
        inner.has_sent_request = true;
        inner.was_rejected = false;
    }

    pub(super) fn current(&self) -> (Phase, String) {
        let wait = self.waits.reason().or_else(|| self.waits.reason_of_queue());
        let inner = self.inner.lock();
        if inner.phase == Phase::Running {
            if let Some(reason) = inner.source_failures.values().next().or(inner.store_failure.as_ref()) {
                return (Phase::Waiting, reason.clone());
            }

            let outage = match &inner.target {
                Some(Err(reason)) if !inner.was_rejected => Some(reason.as_str()),
                _ => None,
            };
            let reasons: Vec<String> = self.held.reason(outage).into_iter().chain(wait).collect();
            if !reasons.is_empty() {
                return (Phase::Waiting, reasons.join("; "));
            }
            if outage.is_none()
                && let Some(reason) = inner.rejections.reason()
            {
                return (Phase::Failing, reason);
            }
            if let (Some(Ok(_)), Some((time, reason))) = (&inner.target, &inner.last_drop)
                && time.elapsed() < DROP_WINDOW
            {
                return (Phase::Running, format!("{DROPPED_EVENT}: {reason}"));
            }
        }
        match (inner.phase, &inner.target) {
            (Phase::Running, None) => (Phase::Starting, String::new()),
            (Phase::Running, Some(Ok(remark))) => (Phase::Running, remark.clone()),
            (Phase::Running, Some(Err(reason))) => (Phase::Waiting, reason.clone()),
            (phase, _) => (phase, inner.reason.clone()),
        }
    }
}
