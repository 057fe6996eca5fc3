//! The waits that a target has asked for with `Retry-After`. All sources of a binding share them.
//!
//! A wait outlasts the message that caused it, unless an operator skips that message or resumes its queue.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::Failure;
use crate::broker::StoredConsumer;
use crate::runtime::{self, Instant};

/// The longest delay that a target can request with `Retry-After`.
pub const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// How many waits a binding remembers. The one that ends first makes way for a new one.
pub const MAX_WAITS: usize = 1024;
/// Minimum interval between two warnings about waits.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The messages that one wait covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WaitGroup {
    /// Only the message that caused it.
    Message,
    Key(String),
    Host(String),
    All,
}

#[derive(Debug, Default)]
pub(super) struct Waits {
    inner: Mutex<Inner>,
    ended: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Oldest first. Some may have ended.
    waits: Vec<Wait>,
    logged_at: Option<Instant>,
    /// The consumers of this run. Their queues may still wait after an earlier run.
    sources: Vec<Weak<dyn StoredConsumer>>,
}

#[derive(Debug)]
struct Wait {
    group: WaitGroup,
    /// The fingerprint of the message that caused it.
    cause: u64,
    duration: Duration,
    end: Instant,
    /// Whether its source sends one message at a time, so that none can pass those that wait.
    is_serial: bool,
}

impl Waits {
    /// Begins a wait of at most [`MAX_RETRY_AFTER`], and returns its end.
    pub(super) fn begin(&self, group: WaitGroup, cause: u64, duration: Duration, is_serial: bool) -> Instant {
        let now = Instant::now();
        let duration = duration.min(MAX_RETRY_AFTER);
        let end = now + duration;

        let waits = &mut self.inner.lock().waits;
        waits.retain(|wait| wait.end > now);
        if waits.len() >= MAX_WAITS
            && let Some(index) = (0..waits.len()).min_by_key(|index| waits[*index].end)
        {
            waits.remove(index);
        }

        waits.push(Wait { group, cause, duration, end, is_serial });
        end
    }

    /// Logs a failure that has begun a wait, at a bounded rate.
    pub(super) fn log(&self, binding: &str, failure: &Failure) {
        let mut inner = self.inner.lock();
        if inner.logged_at.is_some_and(|time| time.elapsed() < LOG_INTERVAL) {
            return;
        }

        inner.logged_at = Some(Instant::now());
        tracing::warn!(
            binding,
            failure = %failure.one_line(),
            "target sent Retry-After; the messages that it covers wait, and others continue"
        );
    }

    /// Returns until when the messages of a group must wait, if at all.
    pub(super) fn end_of(&self, group: &WaitGroup) -> Option<Instant> {
        if *group == WaitGroup::Message {
            return None;
        }

        let inner = self.inner.lock();
        let end = inner.waits.iter().filter(|wait| wait.group == *group).map(|wait| wait.end).max()?;
        Some(end).filter(|end| *end > Instant::now())
    }

    pub(super) fn covers_all(&self) -> bool {
        self.end_of(&WaitGroup::All).is_some()
    }

    /// Returns once no wait covers all messages.
    pub(super) async fn until_any_may_be_sent(&self) {
        let mut ended = self.subscribe();
        while let Some(end) = self.end_of(&WaitGroup::All) {
            tokio::select! {
                biased;
                Ok(()) = ended.changed() => {}
                () = runtime::sleep_until(end) => {}
            }
        }
    }

    /// Ends the waits that a message has caused.
    pub(super) fn end(&self, cause: u64) {
        let count = self.inner.lock().waits.extract_if(.., |wait| wait.cause == cause).count();
        if count > 0 {
            self.ended.send_replace(());
        }
    }

    /// Returns a receiver that changes when a wait ends early.
    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.ended.subscribe()
    }

    pub(super) fn clear(&self) {
        self.inner.lock().waits.clear();
    }

    /// Makes [`Self::reason_of_queue`] cover the queue of a source, for as long as its consumer exists.
    pub(super) fn follow(&self, source: &Arc<dyn StoredConsumer>) {
        let sources = &mut self.inner.lock().sources;

        sources.retain(|source| source.strong_count() > 0);
        sources.push(Arc::downgrade(source));
    }

    /// Describes for operators the wait of a whole source queue, if there is one.
    pub(super) fn reason_of_queue(&self) -> Option<String> {
        let sources = self.inner.lock().sources.clone();
        let remaining = sources.iter().find_map(|source| source.upgrade()?.as_local_queue()?.remaining_wait())?;

        let seconds = remaining.as_secs_f64().ceil();
        Some(format!("its queue is postponed for another {seconds} s; `kubemq queues resume` ends that wait"))
    }

    /// Describes the oldest wait for operators.
    pub(super) fn reason(&self) -> Option<String> {
        let inner = self.inner.lock();
        let mut current = inner.waits.iter().filter(|wait| wait.end > Instant::now());
        let wait = current.next()?;

        let seconds = wait.duration.as_secs_f64().ceil();
        let covered = match &wait.group {
            WaitGroup::Message => "one message".to_owned(),
            WaitGroup::Key(_) => "the messages of one key".to_owned(),
            WaitGroup::Host(host) => format!("the messages to {host}"),
            WaitGroup::All => "all messages".to_owned(),
        };
        let holds_up_all = wait.is_serial && wait.group != WaitGroup::All;
        let effect = if holds_up_all { " and holds up all others, because they are sent one at a time" } else { "" };
        let reason = format!("the target asked for a wait of {seconds} s, which covers {covered}{effect}");

        match current.count() {
            0 => Some(reason),
            others => Some(format!("{reason}, and for {others} more")),
        }
    }
}
