//! Tells a bad message from an outage when the order lets no other message go first.
//!
//! Once a message has reached its receive limit on ambiguous failures, the next ones are sent one by one. If the target
//! accepts one, those before it are at fault. They are not retried, because that would break the order.

use std::time::Duration;

use super::job::{Job, Payload};
use crate::runtime::Instant;
use crate::source::OnError;
use crate::{Failure, Progress};

/// How many messages behind the first one may fail before a lookahead ends as an outage.
pub const MAX_LOOKAHEAD_MESSAGES: usize = 4;
/// Minimum interval between two lookaheads in an outage.
const LOOKAHEAD_INTERVAL: Duration = Duration::from_secs(300);
/// The interval is at least this many times the duration of the lookahead. An outage that ends meanwhile costs
/// dead letters, so that must stay unlikely with slow timeouts too.
const INTERVAL_PER_DURATION: u32 = 20;

/// A lookahead in progress. Its messages keep no ordering key busy, because no other request starts meanwhile.
pub(super) struct Lookahead<P> {
    /// The messages that have failed, in order, each with its last failure.
    pub(super) suspects: Vec<(Job<P>, Failure)>,
    started_at: Instant,
}

/// A lookahead in which the target accepted nothing.
pub(super) struct FailedLookahead {
    /// How many messages behind the first one it tried.
    tried: usize,
    repeat_at: Instant,
}

impl<P: Payload> Lookahead<P> {
    pub(super) fn new(job: Job<P>, failure: Failure) -> Self {
        Self { suspects: vec![(job, failure)], started_at: Instant::now() }
    }

    /// Adds a message that has failed too.
    pub(super) fn add(&mut self, mut job: Job<P>, failure: Failure) {
        // A part that has overtaken an earlier message must be sent again after it.
        let has_overtaken = self.suspects.iter().any(|(earlier, _)| is_ahead(&job.progress, &earlier.progress));
        if has_overtaken || !job.outputs.is_empty() || !job.confirmed_outputs.is_empty() {
            job.progress = Progress::default();
            job.confirmed_outputs.clear();
        }

        self.suspects.push((job, failure));
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.suspects.len() > MAX_LOOKAHEAD_MESSAGES
    }

    pub(super) fn to_failed(&self) -> FailedLookahead {
        let interval = LOOKAHEAD_INTERVAL.max(self.started_at.elapsed() * INTERVAL_PER_DURATION);
        FailedLookahead { tried: self.suspects.len() - 1, repeat_at: Instant::now() + interval }
    }
}

impl FailedLookahead {
    /// Returns whether the interval has elapsed, or the lookahead ran out of messages and there are more now.
    pub(super) fn may_repeat(&self, candidates: usize) -> bool {
        candidates.min(MAX_LOOKAHEAD_MESSAGES) > self.tried || Instant::now() >= self.repeat_at
    }

    /// Lets only the interval allow another lookahead.
    pub(super) fn wait_for_interval(&mut self) {
        self.tried = MAX_LOOKAHEAD_MESSAGES;
    }
}

/// Returns whether a message can take part in a lookahead, which may give it up.
pub(super) fn is_eligible<P>(job: &Job<P>) -> bool {
    job.rule.on_error != OnError::Block
}

/// Returns whether a message has reached its receive limit, if its ambiguous failures count.
pub(super) fn is_at_limit<P: Payload>(job: &Job<P>) -> bool {
    let attempts = job.attempts().saturating_add(job.ambiguous_failures);
    attempts >= job.payload.queue_rule(attempts).max_receive_count.unwrap_or(job.rule.max_attempts)
}

/// Returns whether `later` has a confirmation that `earlier` lacks.
fn is_ahead(later: &Progress, earlier: &Progress) -> bool {
    let unstarted = Progress::default();
    let is_part_ahead =
        |(index, part): (usize, &Progress)| is_ahead(part, earlier.parts.get(index).unwrap_or(&unstarted));

    let has_more = later.response.is_some() || later.parts.iter().enumerate().any(is_part_ahead);
    later.steps > earlier.steps || earlier.response.is_none() && has_more
}
