//! Lets an operator dead-letter the messages that block a binding.
//!
//! A message may be waiting for its retry, in flight, or back with its source. So it is only marked here, and the
//! scheduler that holds it, or sees it fail next, gives it up.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::held::{Blocker, HeldMessages};
use crate::runtime::{self, Instant};
use crate::{Failure, Fault};

/// How many skipped messages can wait to be given up. The oldest mark is forgotten first.
const MAX_MARKS: usize = super::MAX_PENDING_MESSAGES;
/// The rest of a count expires this long after its last use, so that it does not apply to a later fault.
const ALLOWANCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a message that an operator was shown stays the one to skip, although others fail after it.
const SHOWN_TIMEOUT: Duration = Duration::from_secs(300);
/// How the reason of a skipped message's dead letter starts.
pub(super) const SKIPPED: &str = "skipped by an operator";

/// What became of a message that an operator skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipOutcome {
    /// The binding gave it up.
    Skipped,
    /// The target accepted it.
    Delivered,
    /// It went back to its source, because the binding or its queue was paused or stopped.
    Canceled,
    /// Its attempt has not ended yet.
    Pending,
}

/// A message that is marked to be skipped.
#[derive(Debug)]
pub struct Skip {
    /// The message.
    pub blocker: Blocker,
    outcome: oneshot::Receiver<SkipOutcome>,
}

impl Skip {
    /// Waits up to `timeout` for the outcome.
    pub async fn outcome(&mut self, timeout: Duration) -> SkipOutcome {
        match runtime::timeout(timeout, &mut self.outcome).await {
            Ok(outcome) => outcome.unwrap_or(SkipOutcome::Canceled),
            Err(_) => SkipOutcome::Pending,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Skips {
    inner: Mutex<Inner>,
    marked: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The message that failed last.
    blocker: Option<Blocker>,
    /// The fingerprint of the message that an operator was last shown, and when.
    shown: Option<(u64, Instant)>,
    marks: VecDeque<Mark>,
    allowance: Option<Allowance>,
}

#[derive(Debug)]
struct Mark {
    blocker: Blocker,
    /// Only the first message of a skip reports its outcome.
    outcome: Option<oneshot::Sender<SkipOutcome>>,
}

/// How many further messages are skipped if they fail.
#[derive(Debug)]
struct Allowance {
    remaining: usize,
    /// That of the first skipped message. An outage that begins meanwhile is no reason to skip.
    fault: Fault,
    used_at: Instant,
}

impl Allowance {
    fn covers(&self, failure: &Failure) -> bool {
        self.remaining > 0
            && failure.fault() == self.fault
            && failure.retry_after().is_none()
            && self.used_at.elapsed() < ALLOWANCE_TIMEOUT
    }
}

impl Inner {
    fn find(&self, token: Option<&str>, held: &HeldMessages) -> Option<Blocker> {
        let is_wanted = |blocker: &Blocker| token.is_none_or(|token| token == blocker.token());

        held.find(is_wanted).or_else(|| self.blocker.clone().filter(is_wanted))
    }
}

impl Skips {
    pub(super) fn set_blocker(&self, blocker: Blocker) {
        let mut inner = self.inner.lock();
        let shown = inner.shown.filter(|(_, time)| time.elapsed() < SHOWN_TIMEOUT).map(|(fingerprint, _)| fingerprint);

        if inner.blocker.as_ref().is_none_or(|current| Some(current.fingerprint) != shown) {
            inner.blocker = Some(blocker);
        }
    }

    /// Returns whether there is a message to skip.
    pub(super) fn has_blocker(&self, held: &HeldMessages) -> bool {
        self.inner.lock().find(None, held).is_some()
    }

    /// Returns the oldest held message, or else the one that failed last. With a `token`, it must be that message.
    pub(super) fn show(&self, token: Option<&str>, held: &HeldMessages) -> Option<Blocker> {
        let mut inner = self.inner.lock();
        let blocker = inner.find(token, held)?;

        inner.shown = Some((blocker.fingerprint, Instant::now()));
        Some(blocker)
    }

    /// Marks the message that [`show`](Self::show) returns, and further held ones up to `count`. The rest of `count` is
    /// left for the messages that fail next.
    pub(super) fn skip(&self, token: Option<&str>, count: NonZeroU32, held: &HeldMessages) -> Option<Skip> {
        let mut inner = self.inner.lock();
        let first = inner.find(token, held)?;
        inner.blocker = None;
        held.remove(first.fingerprint);

        let further = count.get() as usize - 1;
        let others = held.take_oldest(further.min(MAX_MARKS - 1));
        let remaining = further - others.len();
        inner.allowance = Some(Allowance { remaining, fault: first.failure.fault(), used_at: Instant::now() });

        let (sender, outcome) = oneshot::channel();
        inner.marks.push_front(Mark { blocker: first.clone(), outcome: Some(sender) });
        for blocker in others {
            inner.marks.push_front(Mark { blocker, outcome: None });
        }
        inner.marks.truncate(MAX_MARKS);

        self.marked.send_replace(());
        Some(Skip { blocker: first, outcome })
    }

    /// Returns whether the rest of a count applies to a message with this failure.
    pub(super) fn covers(&self, failure: &Failure) -> bool {
        self.inner.lock().allowance.as_ref().is_some_and(|allowance| allowance.covers(failure))
    }

    /// Returns the reason for the dead letter of a message that has just failed, if it is marked or within the count.
    pub(super) fn claim(&self, fingerprint: u64, failure: &Failure) -> Option<Failure> {
        if let Some(reason) = self.forget(fingerprint, SkipOutcome::Skipped) {
            return Some(reason);
        }

        let mut inner = self.inner.lock();
        let allowance = inner.allowance.as_mut().filter(|allowance| allowance.covers(failure))?;
        allowance.remaining -= 1;
        allowance.used_at = Instant::now();
        Some(failure.clone().with_context(SKIPPED))
    }

    /// Discards the rest of a count, because the row of failing messages has ended.
    pub(super) fn record_acceptance(&self) {
        self.inner.lock().allowance = None;
    }

    /// Returns a receiver that changes with each new mark.
    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.marked.subscribe()
    }

    pub(super) fn marks(&self) -> Vec<u64> {
        self.inner.lock().marks.iter().rev().map(|mark| mark.blocker.fingerprint).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        let inner = self.inner.lock();
        inner.blocker.is_none() && inner.marks.is_empty()
    }

    /// Forgets a message that will not be retried. Returns the reason for its dead letter if it was marked.
    pub(super) fn forget(&self, fingerprint: u64, outcome: SkipOutcome) -> Option<Failure> {
        let mut inner = self.inner.lock();
        inner.blocker.take_if(|blocker| blocker.fingerprint == fingerprint);
        let index = inner.marks.iter().position(|mark| mark.blocker.fingerprint == fingerprint)?;
        let mark = inner.marks.remove(index)?;

        if let Some(sender) = mark.outcome {
            // The operator may have stopped waiting.
            sender.send(outcome).ok();
        }
        Some(mark.blocker.failure.with_context(SKIPPED))
    }

    pub(super) fn clear(&self) {
        *self.inner.lock() = Inner::default();
    }
}
