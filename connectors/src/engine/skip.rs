//! Lets an operator dead-letter the messages that block a binding.
//!
//! A message may be waiting for its retry, in flight, or back with its source. So it is only marked here, and the
//! scheduler that holds it, or sees it fail next, gives it up.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::held::{Blocker, HeldMessages};
use crate::runtime::Instant;
use crate::{Failure, Fault};

/// How many skipped messages can wait to be given up. The oldest mark is forgotten first.
const MAX_MARKS: usize = super::MAX_PENDING_MESSAGES;
/// The rest of a count expires this long after its last use, so that it does not apply to a later fault.
const ALLOWANCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How the reason of a skipped message's dead letter starts.
pub(super) const SKIPPED: &str = "skipped by an operator";

#[derive(Debug, Default)]
pub(super) struct Skips {
    inner: Mutex<Inner>,
    marked: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The message that failed last.
    blocker: Option<Blocker>,
    marks: VecDeque<Blocker>,
    allowance: Option<Allowance>,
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

impl Skips {
    pub(super) fn set_blocker(&self, blocker: Blocker) {
        self.inner.lock().blocker = Some(blocker);
    }

    /// Marks up to `count` held messages, or else the message that failed last, and returns the first. The rest of
    /// `count` is left for the messages that fail next.
    pub(super) fn skip(&self, count: NonZeroU32, held: &HeldMessages) -> Option<Blocker> {
        let count = count.get() as usize;
        let mut blockers = held.take_oldest(count.min(MAX_MARKS));

        let mut inner = self.inner.lock();
        let last_failed = inner.blocker.take();
        if blockers.is_empty() {
            blockers.extend(last_failed);
        }
        let first = blockers.first()?.clone();

        let remaining = count - blockers.len();
        inner.allowance = Some(Allowance { remaining, fault: first.failure.fault(), used_at: Instant::now() });
        for blocker in blockers {
            inner.marks.truncate(MAX_MARKS - 1);
            inner.marks.push_front(blocker);
        }

        self.marked.send_replace(());
        Some(first)
    }

    /// Returns whether the rest of a count applies to a message with this failure.
    pub(super) fn covers(&self, failure: &Failure) -> bool {
        self.inner.lock().allowance.as_ref().is_some_and(|allowance| allowance.covers(failure))
    }

    /// Returns the reason for the dead letter of a message that has just failed, if it is marked or within the count.
    pub(super) fn claim(&self, fingerprint: u64, failure: &Failure) -> Option<Failure> {
        if let Some(reason) = self.forget(fingerprint) {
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
        self.inner.lock().marks.iter().rev().map(|mark| mark.fingerprint).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        let inner = self.inner.lock();
        inner.blocker.is_none() && inner.marks.is_empty()
    }

    /// Forgets a message that will not be retried. Returns the reason for its dead letter if it was marked.
    pub(super) fn forget(&self, fingerprint: u64) -> Option<Failure> {
        let mut inner = self.inner.lock();
        inner.blocker.take_if(|blocker| blocker.fingerprint == fingerprint);
        let index = inner.marks.iter().position(|mark| mark.fingerprint == fingerprint)?;
        inner.marks.remove(index).map(|mark| mark.failure.with_context(SKIPPED))
    }

    pub(super) fn clear(&self) {
        *self.inner.lock() = Inner::default();
    }
}
