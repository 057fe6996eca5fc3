//! Finds out whether the target works while a message keeps failing with an ambiguous error, and the order lets no other
//! message go first.
//!
//! A lookahead sends the messages behind that suspect one by one, until the target accepts one. It settles none of them
//! and gives none up: each returns to its position in the backlog. The acceptance is only
//! [`Evidence`](super::blame::Evidence), by which the suspect's next failures count against its receive limit.
//!
//! When the accepted message has its turn, it is confirmed without another request, unless an earlier message may have
//! overwritten it meanwhile. Then it is sent again, so that the target ends with the newest value.
//!
//! A repeat that the target rejects as a duplicate counts as delivered. After a restart or a pause the acceptance is
//! forgotten, and such a repeat becomes a dead letter.
//!
//! All of this assumes that a target which accepts one message is healthy. No recheck can make that true in a partial
//! outage, so add none: `on_unclear_error: wait` is the remedy.

use std::time::Duration;

use super::backlog::Backlog;
use super::job::{Job, Payload};
use crate::failure::Effect;
use crate::runtime::Instant;
use crate::source::OnError;
use crate::{Failure, FailureClass, Progress, Response};

/// How many messages behind the suspect may fail before a lookahead ends as an outage.
pub const MAX_LOOKAHEAD_MESSAGES: usize = 4;
/// Minimum interval between two lookaheads in an outage. One that meets the end of the outage costs a duplicate.
const LOOKAHEAD_INTERVAL: Duration = Duration::from_secs(300);
/// A request that fails after this long may have timed out. It is just under the shortest `timeout_seconds`.
const MIN_TIMEOUT: Duration = Duration::from_millis(900);

/// The target's confirmation of a message that a lookahead sent before its turn.
pub(super) struct EarlyConfirmation {
    pub(super) response: Response,
    /// Whether an earlier message may have taken effect after it.
    pub(super) is_overwritten: bool,
    /// Whether the target has accepted an earlier message after it.
    is_overwrite_certain: bool,
}

impl EarlyConfirmation {
    /// Returns whether this rejection of the message's repeat leaves nothing to correct at the target.
    pub(super) fn stands_despite(&self, failure: &Failure) -> bool {
        match failure.effect() {
            Effect::Duplicate => true,
            Effect::Conflict => !self.is_overwrite_certain,
            Effect::Rejected | Effect::Possible => false,
        }
    }
}

/// The lookaheads of one scheduler. No other request is in flight during one.
#[derive(Default)]
pub(super) struct Lookahead {
    /// The positions of the suspect and of the messages that have failed behind it; empty between lookaheads.
    failed: Vec<u64>,
    /// The last lookahead, if the target has accepted nothing in it or since.
    outage: Option<Outage>,
    /// Whether the backlog may hold an [`EarlyConfirmation`]. Without one, requests need not search it.
    has_confirmations: bool,
}

struct Outage {
    /// How many messages behind the suspect were tried.
    tried: usize,
    repeat_at: Instant,
}

impl Lookahead {
    pub(super) fn is_active(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Returns whether it is time to try the messages behind one that has just failed.
    pub(super) fn is_due<P: Payload>(&self, suspect: &Job<P>, backlog: &Backlog<P>) -> bool {
        if !is_eligible(suspect) || !keeps_failing(suspect) {
            return false;
        }

        let count = candidates(suspect, backlog).take(MAX_LOOKAHEAD_MESSAGES).count();
        // A lookahead that ran out of messages is repeated as soon as there are more.
        let may_repeat = |outage: &Outage| count > outage.tried || Instant::now() >= outage.repeat_at;
        count > 0 && self.outage.as_ref().is_none_or(may_repeat)
    }

    pub(super) fn start<P: Payload>(&mut self, mut suspect: Job<P>, backlog: &mut Backlog<P>) {
        self.failed.push(suspect.position);
        suspect.max_batch = 1;
        backlog.put_back(vec![suspect]);
    }

    /// Takes the next message to try, or ends the lookahead as an outage. A message that the target has already accepted
    /// is the last resort, because it makes a duplicate.
    pub(super) fn take_next<P: Payload>(&mut self, backlog: &mut Backlog<P>) -> Option<Job<P>> {
        let candidates = || backlog.unblocked().take_while(|job| is_eligible(job));
        let is_untried = |job: &&Job<P>| !self.failed.contains(&job.position);

        let mut next = None;
        if self.failed.len() <= MAX_LOOKAHEAD_MESSAGES {
            next = candidates().filter(|job| job.early_confirmation.is_none()).find(is_untried);
        }
        if next.is_none() {
            next = candidates().filter(|job| job.early_confirmation.is_some()).last().filter(is_untried);
        }

        let Some(position) = next.map(|job| job.position) else {
            self.end_as_outage(self.failed.len() - 1);
            return None;
        };
        backlog.take_one(|job| job.position == position)
    }

    /// Ends the lookahead with a message that the target has accepted, which then waits for its turn.
    pub(super) fn record_success<P: Payload>(&mut self, mut job: Job<P>, response: Response, backlog: &mut Backlog<P>) {
        self.failed.clear();
        self.has_confirmations = true;

        let early = EarlyConfirmation { response, is_overwritten: false, is_overwrite_certain: false };
        job.early_confirmation = Some(Box::new(early));
        job.max_batch = 1;
        forget_progress_from(&mut job, backlog);
        backlog.insert(job);
    }

    /// Returns a message that has failed too to its position. The failure does not count against it.
    pub(super) fn record_failure<P: Payload>(&mut self, mut job: Job<P>, failure: &Failure, backlog: &mut Backlog<P>) {
        self.failed.push(job.position);
        if is_outage(failure) {
            self.end_as_outage(MAX_LOOKAHEAD_MESSAGES);
        } else if is_recognized(&job, failure) {
            self.failed.clear();
        } else {
            job.is_rejected_early = failure.class() != FailureClass::Unavailable;
        }

        // A part that has overtaken an earlier message must be sent again after it.
        let has_overtaken = backlog
            .unblocked()
            .take_while(|earlier| earlier.rank() < job.rank())
            .any(|earlier| is_ahead(&job.progress, &earlier.progress));
        if has_overtaken || !job.outputs.is_empty() || !job.confirmed_outputs.is_empty() {
            forget_progress_from(&mut job, backlog);
        }

        job.stalls = job.stalls.saturating_add(1);
        job.max_batch = 1;
        backlog.insert(job);
    }

    /// Records that messages may have taken effect, so that those that were accepted ahead of them are sent again.
    pub(super) fn record_write<P: Payload>(&mut self, jobs: &[Job<P>], is_accepted: bool, backlog: &mut Backlog<P>) {
        if !self.has_confirmations {
            return;
        }

        for job in jobs {
            for confirmation in backlog.behind(job).filter_map(|later| later.early_confirmation.as_mut()) {
                confirmation.is_overwritten = true;
                confirmation.is_overwrite_certain |= is_accepted;
            }
        }

        // During a lookahead, the message in flight may have one.
        self.has_confirmations = self.is_active() || backlog.has_waiting(|job| job.early_confirmation.is_some());
    }

    /// Lets the next lookahead start at any time, because the target has accepted a message or the suspect is gone.
    pub(super) fn forget_outage(&mut self) {
        self.outage = None;
    }

    pub(super) fn cancel(&mut self) {
        self.failed.clear();
    }

    fn end_as_outage(&mut self, tried: usize) {
        self.failed.clear();
        self.outage = Some(Outage { tried, repeat_at: Instant::now() + LOOKAHEAD_INTERVAL });
    }
}

/// Returns whether a failure is certainly not the fault of its message.
pub(super) fn is_outage(failure: &Failure) -> bool {
    failure.class() == FailureClass::Unavailable && !failure.is_ambiguous()
}

/// Returns whether the target rejects a message because it has accepted it before. That shows that it works.
pub(super) fn is_recognized<P>(job: &Job<P>, failure: &Failure) -> bool {
    job.early_confirmation.is_some() && matches!(failure.effect(), Effect::Duplicate | Effect::Conflict)
}

/// Returns whether a request may have taken effect although it failed: the target failed in the middle of it, its
/// connection broke, or it timed out.
pub(super) fn is_outcome_unknown(failure: &Failure, duration: Duration) -> bool {
    failure.effect() == Effect::Possible || is_outage(failure) || failure.is_ambiguous() && duration >= MIN_TIMEOUT
}

/// Returns whether the last attempt of a suspect counts only after the target has accepted another message, because an
/// outage may have begun since the last one. If only an accepted message is left to try, that costs a duplicate. It is worth
/// it if that message must be repeated anyway, or to prevent a loss.
pub(super) fn needs_recheck<P: Payload>(suspect: &Job<P>, backlog: &Backlog<P>) -> bool {
    if !suspect.is_last_attempt() {
        return false;
    }

    // The target will never accept a message that is bad too, so waiting for that would block both.
    let mut usable = candidates(suspect, backlog).filter(|job| !job.is_rejected_early);
    let needs_request = |job: &Job<P>| job.early_confirmation.as_ref().is_none_or(|early| early.is_overwritten);
    match suspect.rule.on_error {
        OnError::Block => false,
        OnError::Skip => usable.next().is_some(),
        OnError::DeadLetter | OnError::Requeue => usable.any(needs_request),
    }
}

fn candidates<'a, P: Payload>(suspect: &'a Job<P>, backlog: &'a Backlog<P>) -> impl Iterator<Item = &'a Job<P>> {
    backlog.unblocked_without(suspect).take_while(|job| is_eligible(job))
}

fn is_eligible<P>(job: &Job<P>) -> bool {
    job.rule.on_error != OnError::Block
}

/// Returns whether a message has failed as often as its receive limit allows, and for as long as its rule's first backoff.
/// A shorter fault is no reason to depart from the order.
fn keeps_failing<P: Payload>(job: &Job<P>) -> bool {
    let min_duration = match job.rule.on_error {
        // Its backoff must not hold up the others.
        OnError::Requeue => Duration::ZERO,
        _ => job.payload.queue_rule(1).backoff.unwrap_or_default(),
    };

    job.is_limit(job.attempts().saturating_add(job.ambiguous_failures))
        && job.failing_since.is_some_and(|since| since.elapsed() >= min_duration)
}

/// Makes the next attempt at a message send all of its parts. The messages behind it must then do the same.
fn forget_progress_from<P: Payload>(job: &mut Job<P>, backlog: &mut Backlog<P>) {
    job.forget_progress();
    backlog.behind(job).for_each(Job::forget_progress);
}

/// Returns whether `later` has a confirmation that `earlier` lacks.
fn is_ahead(later: &Progress, earlier: &Progress) -> bool {
    let unstarted = Progress::default();
    let is_part_ahead =
        |(index, part): (usize, &Progress)| is_ahead(part, earlier.parts.get(index).unwrap_or(&unstarted));

    let has_more = later.response.is_some() || later.parts.iter().enumerate().any(is_part_ahead);
    later.steps > earlier.steps || earlier.response.is_none() && has_more
}
