//! The results of sent messages, and how the outcomes of their operations complete them.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Kind, OperationError, Outcome};
use kubemq_replica::{Unavailable, WallClock};
use kubemq_status::traffic::{PendingSends, Side};

use super::fan_out::FanOut;
use crate::Error;
use crate::notices::Rejected;
use crate::send::Sending;
use crate::traces::ActiveSpan;

/// The result of publishing one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The id of the message, which the node generated if the sender gave none.
    pub id: String,
    /// The receipt or the error. After [`Error::Unconfirmed`] the message may be stored; after any other it is not.
    pub result: Result<Receipt, Error>,
}

impl Published {
    /// Returns the result of a batch of one message.
    pub fn only(mut results: Vec<Self>) -> Self {
        results.pop().unwrap_or(Self { id: String::new(), result: Err(Error::Unconfirmed) })
    }
}

/// The times of a published message in nanoseconds since the Unix epoch. A time that does not apply is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// When the message was stored.
    pub stored_at: u64,
    /// When a delayed message becomes visible.
    pub delayed_until: u64,
    /// When the message expires.
    pub expires_at: u64,
    /// Whether nothing was stored, because a message with the same de-duplication key was. `stored_at` is that of the
    /// first message, and the other times are 0.
    pub is_duplicate: bool,
}

/// The results of messages that are submitted together.
#[derive(Default)]
pub(in crate::send) struct PendingResults {
    /// One per message, in order; complete once settled.
    pub(super) results: Vec<Published>,
    /// One per operation that is not part of `fan_outs`, in order.
    pub(super) waiting: Vec<SubmittedMessage>,
    pub(super) fan_outs: Vec<FanOut>,
    pub(super) sent: PendingSends,
    /// Queue messages that were rejected before submission.
    pub(super) rejected: usize,
    /// The spans of traced messages, each with the index of its result.
    pub(super) spans: Vec<(usize, ActiveSpan)>,
}

/// A message whose operation was submitted, with the index of its result and its TTL.
pub(super) struct SubmittedMessage {
    pub(super) result: usize,
    pub(super) expiration: Duration,
    pub(super) kind: Kind,
    /// The channel, for the log, if it has rules that may reject the message.
    pub(super) channel: Option<Arc<str>>,
    /// The start of its key, if that has a bound.
    pub(super) key: Option<Box<str>>,
}

impl PendingResults {
    /// Completes the results from the outcomes of the operations, and counts the failures.
    pub(in crate::send) fn finish(
        mut self,
        sending: &Sending,
        outcomes: Result<Vec<Outcome>, Unavailable>,
    ) -> Vec<Published> {
        let outcomes = if self.fan_outs.is_empty() { outcomes } else { self.finish_fan_outs(sending, outcomes) };
        let without_outcome = without_outcome(sending, outcomes.as_ref().err());

        // After an error there are no outcomes, so every message fails with `without_outcome`.
        let outcomes = outcomes.unwrap_or_default();
        let clock = sending.time.wall_clock();
        if self.rejected > 0 {
            sending.counters.count_rejected(Kind::Queue, Side::Send, self.rejected);
        }

        for (position, waiting) in self.waiting.iter().enumerate() {
            let Some(published) = self.results.get_mut(waiting.result) else { continue };
            published.result = match outcomes.get(position) {
                Some(Outcome::Rejected(OperationError::KeyFull)) => Err(Error::KeyFull(waiting.key.clone())),
                Some(outcome) => receipt(outcome, waiting.expiration, &clock),
                None => Err(without_outcome.clone()),
            };

            if published.result.as_ref().is_ok_and(|receipt| receipt.is_duplicate) {
                sending.counters.count_duplicate(waiting.kind);
            }
            if let Err(error) = &published.result {
                // These names are only for the log.
                let (channel, client) = self.sent.sender_of(position).unwrap_or_default();
                let rejected =
                    Rejected { channel: waiting.channel.as_deref().unwrap_or(channel), client, id: &published.id };
                sending.notices.rejected_send(waiting.kind, &rejected, error);
                sending.counters.count_rejected(waiting.kind, Side::Send, 1);
            }
        }
        self.sent.count_stored(&outcomes, sending.time.offset());

        for (result, span) in self.spans {
            if let Some(published) = self.results.get(result) {
                span.published(&published.id, published.result.as_ref().err());
            }
        }
        self.results
    }
}

/// Returns the error for a message whose operation has no outcome, given the failure of its submission.
pub(in crate::send) fn without_outcome(sending: &Sending, failure: Option<&Unavailable>) -> Error {
    match failure {
        Some(Unavailable::NotLeader) => sending.leadership.why_unavailable().into(),
        Some(
            error @ (Unavailable::DiskStalled
            | Unavailable::TooLarge
            | Unavailable::CatchingUp
            | Unavailable::OutOfService(_)),
        ) => error.clone().into(),
        _ => Error::Unconfirmed,
    }
}

/// Returns the result of a publish operation, with its times converted from cluster time by `clock`.
pub(super) fn receipt(outcome: &Outcome, expiration: Duration, clock: &WallClock) -> Result<Receipt, Error> {
    match outcome {
        Outcome::Stored { time, .. } => {
            let time = clock.past(*time);
            Ok(Receipt { stored_at: time, expires_at: expires(time, expiration), ..Receipt::default() })
        }
        Outcome::Scheduled { time, due } => {
            let due = clock.future(*due);
            Ok(Receipt {
                stored_at: clock.past(*time),
                delayed_until: due,
                expires_at: expires(due, expiration),
                is_duplicate: false,
            })
        }
        Outcome::Duplicate { time } => {
            Ok(Receipt { stored_at: clock.past(*time), is_duplicate: true, ..Receipt::default() })
        }
        // Only the guard of a replacement can conflict.
        Outcome::Rejected(OperationError::Conflict) => Err(Error::AlreadySettled),
        Outcome::Rejected(reason) => Err((*reason).into()),
        _ => Err(Error::Unconfirmed),
    }
}

fn expires(from: u64, expiration: Duration) -> u64 {
    if expiration.is_zero() {
        return 0;
    }
    from.saturating_add(u64::try_from(expiration.as_nanos()).unwrap_or(u64::MAX))
}
