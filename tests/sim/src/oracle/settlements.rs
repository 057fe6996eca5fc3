//! How acks, nacks, requeues and broken connections can move a message.

use std::collections::BTreeSet;

use super::message::{Message, expires};
use super::{ChannelNumber, Hold, Id, Location, Oracle, Outcome};
use crate::excuses::Excuse;

/// How a client tries to settle a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settle {
    /// It was processed.
    Ack,
    /// It was not processed.
    Nack,
    /// It is sent again, to this channel.
    Requeue(ChannelNumber),
}

/// A settlement of one message that is in progress.
#[derive(Debug)]
pub struct PendingSettlement {
    /// The message.
    pub id: Id,
    /// The index of its [`Attempt`].
    attempt: usize,
    version: u64,
    observations: usize,
    before: BTreeSet<Location>,
}

/// A settlement that a consumer has submitted.
pub(super) struct Attempt {
    pub(super) hold: Hold,
    /// The outcome, as far as the consumer knows.
    pub(super) outcome: Outcome,
    /// Where the message may be once it is applied.
    after: BTreeSet<Location>,
    /// A later delivery of the same copy that no excuse covers. It proves that this settlement was dropped.
    pub(super) disproved_by: Option<Hold>,
}

impl Attempt {
    /// Returns whether it may yet be applied: a node keeps a settlement for the next leader.
    pub(super) fn is_in_progress(&self) -> bool {
        self.outcome == Outcome::Unknown && self.disproved_by.is_none()
    }
}

impl Message {
    /// Returns where the settlements in progress, and broken connections, may yet put the message.
    pub(super) fn pending_locations(&self) -> BTreeSet<Location> {
        let in_progress = self.attempts.iter().filter(|attempt| attempt.is_in_progress());
        in_progress.flat_map(|attempt| &attempt.after).chain(&self.after_abandoned).copied().collect()
    }

    /// Returns the settlements by other consumers of the copy in `hold` that were, or may yet be, applied.
    fn rivals(&self, hold: &Hold) -> impl Iterator<Item = &Attempt> {
        let others = self.attempts.iter().filter(move |other| other.hold != *hold && other.hold.is_same_copy(hold));
        others.filter(|other| other.outcome == Outcome::Done || other.is_in_progress())
    }

    /// Returns whether another consumer may have moved the copy in `hold` to a new sequence.
    pub(super) fn may_have_moved(&self, hold: &Hold) -> bool {
        self.rivals(hold).next().is_some() || self.abandoned.iter().any(|other| other.is_same_copy(hold))
    }
}

impl Oracle {
    /// A consumer has released a message without settling it.
    pub fn released(&mut self, hold: &Hold) {
        if self.messages.get_mut(&hold.id).is_some_and(|message| message.release(hold)) {
            self.stats.returned += 1;
        }
    }

    /// A consumer has closed its stream or transaction. If the message has a dead-letter channel, the closes at one node
    /// may count as receives after the first three.
    pub fn closed(&mut self, hold: &Hold) {
        let Some(message) = self.messages.get_mut(&hold.id) else { return };
        if message.sent.dead_letter.is_none() || message.closed.contains(hold) {
            return;
        }

        message.closed.push(*hold);
        let is_alike = |other: &&Hold| other.is_same_copy(hold) && other.recipient.node == hold.recipient.node;
        if message.closed.iter().filter(is_alike).count() > 3 {
            self.abandoned(hold);
        }
    }

    /// The connection of a consumer broke. Unless its settlement was confirmed, that may count as a receive.
    pub fn abandoned(&mut self, hold: &Hold) {
        let Some(message) = self.messages.get_mut(&hold.id) else { return };
        if message.attempts.iter().any(|attempt| attempt.hold == *hold && attempt.outcome == Outcome::Done) {
            return;
        }
        let mut after: BTreeSet<Location> =
            message.possible.iter().flat_map(|location| message.sent.may_be_after(*location, Settle::Nack)).collect();
        // Each node compares the limit with the count that it showed, so two consumers of the last but one delivery
        // both count.
        let limit = message.sent.max_receive;
        let is_second = message.abandoned.iter().any(|other| other.is_same_copy(hold) && other.count == hold.count);
        if is_second && hold.count + 1 == limit {
            after.insert(Location::At { channel: hold.channel, count: limit + 1, cleared: false });
        }
        message.possible.extend(&after);
        message.after_abandoned.extend(after);
        message.abandoned.push(*hold);
        message.version += 1;
    }

    /// A consumer is about to submit a settlement.
    pub fn settling(&mut self, hold: &Hold, settle: Settle, now: u64) -> Option<PendingSettlement> {
        let message = self.messages.get_mut(&hold.id)?;
        match settle {
            Settle::Ack => self.stats.acked += 1,
            Settle::Nack => self.stats.nacked += 1,
            Settle::Requeue(_) => self.stats.requeued += 1,
        }
        message.release(hold);
        let before = message.possible.clone();
        let is_too_late = message.rivals(hold).any(|rival| rival.outcome == Outcome::Done)
            || message.latest.is_some_and(|latest| !latest.is_same_copy(hold)) && message.may_have_moved(hold);
        let mut after: BTreeSet<Location> =
            before.iter().flat_map(|location| message.sent.may_be_after(*location, settle)).collect();
        after.extend(message.rivals(hold).flat_map(|rival| &rival.after));
        if is_too_late {
            self.excuses.record(Excuse::FirstSettlementWins);
            after.extend(&before);
        }
        if matches!(settle, Settle::Requeue(_)) {
            message.expires = message.expires.min(expires(now, 0, message.sent.expiration));
        }
        message.version += 1;
        message.possible.extend(&after);
        let attempt = message.attempts.len();
        message.attempts.push(Attempt { hold: *hold, outcome: Outcome::Unknown, after, disproved_by: None });
        Some(PendingSettlement {
            id: hold.id,
            attempt,
            version: message.version,
            observations: message.seen.len(),
            before,
        })
    }

    /// Records the outcome of a settlement that the consumer received.
    ///
    /// # Errors
    ///
    /// If the outcome contradicts what was observed in the meantime.
    pub fn settled(&mut self, pending: &PendingSettlement, outcome: Outcome, now: u64) -> Result<(), String> {
        let id = pending.id;
        let Some(message) = self.messages.get_mut(&id) else { return Ok(()) };
        let Some(attempt) = message.attempts.get_mut(pending.attempt) else { return Ok(()) };
        attempt.outcome = outcome;
        let locations = match outcome {
            Outcome::Done => {
                self.stats.confirmed += 1;
                if let Some(again) = attempt.disproved_by {
                    let hold = attempt.hold;
                    return Err(format!("message {id:x} was settled as {hold:?}, and meanwhile delivered: {again:?}"));
                }
                message.last_settled = now;
                &attempt.after.clone() | &message.pending_locations()
            }
            Outcome::NotDone => {
                let unchanged = &pending.before | &message.pending_locations();
                // If another consumer has submitted a settlement since, that explains any observation.
                let next =
                    message.seen.get(pending.observations).filter(|_| message.attempts.len() == pending.attempt + 1);
                if let Some(location) = next.filter(|location| !unchanged.contains(location)) {
                    return Err(format!("message {id:x} was certainly not settled, but was delivered as {location:?}"));
                }
                unchanged
            }
            Outcome::Unknown => return Ok(()),
        };
        if message.version == pending.version {
            message.possible = locations;
        }
        Ok(())
    }
}
