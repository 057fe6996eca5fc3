//! What the clients of one channel did and saw, and the checks that hold under every rule. All times are true
//! nanoseconds unless they are called cluster time.

use std::collections::BTreeMap;

use super::stage::Stage;
use crate::excuses::Excuse;
use crate::oracle::{Hold, Recipient};

/// The recorded calls on one channel, against which its guarantees are checked.
#[derive(Default)]
pub(super) struct History {
    /// The index of a send is the id of its message.
    pub(super) sends: Vec<Sent>,
    /// The polls that got a response.
    pub(super) polls: Vec<Polled>,
    /// In the order in which they were received.
    pub(super) deliveries: Vec<Delivered>,
}

/// One attempt to send a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    /// The value of the tag `key`.
    pub(super) key: u64,
    pub(super) is_delayed: bool,
    pub(super) started: u64,
    /// The cluster time of the last entry that the node had applied by then.
    pub(super) applied_time: u64,
    pub(super) ended: u64,
    pub(super) outcome: SendOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendOutcome {
    Stored,
    Duplicate,
    /// Rejected because its key has reached its bound.
    KeyFull,
    Rejected,
    Unknown,
}

/// One poll with its response.
#[derive(Clone, Debug)]
pub(super) struct Polled {
    pub(super) recipient: Recipient,
    pub(super) received: u64,
    /// Whether the response has as many messages as were requested.
    pub(super) is_full: bool,
    /// The sequences below this one were stored at the node's leader when the poll was requested.
    pub(super) stored_before: u64,
    /// The sequences that were unsettled at the node when it responded.
    pub(super) unsettled: Vec<u64>,
}

/// What a consumer does with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Ack,
    Nack,
    /// Its connection breaks.
    Abandon,
    /// It moves the message to the tail of the same queue.
    Requeue,
    /// It closes its connection in an orderly way.
    Release,
}

/// One delivery of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivered {
    pub(super) id: usize,
    pub(super) key: u64,
    pub(super) sequence: u64,
    pub(super) count: u32,
    /// When the message was stored, in cluster time.
    pub(super) stored_at: u64,
    /// The index of its poll.
    pub(super) poll: usize,
    pub(super) recipient: Recipient,
    pub(super) received: u64,
    /// When the consumer acted or died.
    pub(super) ended: u64,
    pub(super) action: Action,
    pub(super) confirmation: Option<Confirmation>,
}

/// The confirmation of a settlement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmation {
    pub(super) at: u64,
    /// The term of the consumer's node at that time.
    pub(super) term: u64,
    /// Whether the settlement reported that the message was no longer there.
    pub(super) was_gone: bool,
}

impl Delivered {
    /// Returns whether the consumer's action counts as a failed delivery.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.action, Action::Nack | Action::Abandon)
    }

    /// Returns whether this delivery rules out a later one with the same sequence.
    fn excludes(&self, later: &Self) -> bool {
        let is_retry = self.has_failed() && later.count > self.count;
        later.received < self.ended || (self.confirmation.is_some() && !is_retry)
    }

    fn hold(&self) -> Hold {
        Hold::new(self.id as u64, self.sequence, self.count, self.recipient, self.received)
    }
}

impl History {
    /// Returns the deliveries of each sequence.
    pub(super) fn by_sequence(&self) -> BTreeMap<u64, Vec<&Delivered>> {
        let mut by_sequence: BTreeMap<u64, Vec<&Delivered>> = BTreeMap::new();
        for delivery in &self.deliveries {
            by_sequence.entry(delivery.sequence).or_default().push(delivery);
        }
        by_sequence
    }

    /// Returns the deliveries of one message.
    pub(super) fn deliveries_of(&self, id: usize) -> impl Iterator<Item = &Delivered> {
        self.deliveries.iter().filter(move |delivery| delivery.id == id)
    }

    /// Returns how many sends had this outcome.
    pub(super) fn count(&self, outcome: SendOutcome) -> usize {
        self.sends.iter().filter(|sent| sent.outcome == outcome).count()
    }

    /// Checks that only stored messages were delivered, to one consumer at a time, and that confirmed settlements hold.
    pub(super) fn check_deliveries(&self, stage: &Stage) -> Result<(), String> {
        for (sequence, deliveries) in self.by_sequence() {
            for (index, later) in deliveries.iter().enumerate() {
                let outcome = self.sends[later.id].outcome;
                if matches!(outcome, SendOutcome::Rejected | SendOutcome::KeyFull | SendOutcome::Duplicate) {
                    return Err(format!("a message was delivered although its send was {outcome:?}: {later:?}"));
                }
                for earlier in &deliveries[..index] {
                    let is_from_deposed_leader = later.recipient.leadership.term < earlier.recipient.leadership.term;
                    if earlier.id != later.id {
                        return Err(format!("two messages have sequence {sequence}: {earlier:?} and {later:?}"));
                    }
                    if later.count < earlier.count && !is_from_deposed_leader {
                        return Err(format!("a receive count went down: {earlier:?} and {later:?}"));
                    }
                    // A delivery under a deposed leader was checked and counted when it was received.
                    if earlier.excludes(later) && !is_from_deposed_leader {
                        let excuse = stage.excuse_duplicate(&earlier.hold(), &later.hold());
                        stage.excuse(excuse.ok_or_else(|| format!("delivered twice: {earlier:?} and {later:?}"))?);
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that each stored message for which `is_expected` is true was acked, or failed `limit` times. Call it once
    /// the queue is empty.
    pub(super) fn check_none_lost(&self, limit: u32, is_expected: impl Fn(usize) -> bool) -> Result<(), String> {
        let is_final = |it: &Delivered| it.action == Action::Ack || (it.has_failed() && it.count >= limit);
        for (id, sent) in self.sends.iter().enumerate() {
            if sent.outcome == SendOutcome::Stored && is_expected(id) && !self.deliveries_of(id).any(is_final) {
                return Err(format!("message {id} is lost: {sent:?}, {:?}", self.deliveries_of(id).last()));
            }
        }
        Ok(())
    }

    /// Checks that no message was removed while a consumer held it, other than by a second consumer.
    pub(super) fn check_none_removed_in_flight(&self, stage: &Stage) -> Result<(), String> {
        for deliveries in self.by_sequence().values() {
            for held in deliveries {
                let Some(confirmation) = held.confirmation.filter(|it| it.was_gone) else { continue };
                let is_rival = |other: &&Delivered| other.poll != held.poll && other.action != Action::Release;
                if deliveries.iter().any(|other| is_rival(other) && other.ended <= confirmation.at) {
                    stage.excuse(Excuse::FirstSettlementWins);
                } else if stage.was_cut_off(held.recipient.node, &(held.recipient.requested..=confirmation.at)) {
                    stage.excuse(Excuse::DroppedWhileCutOff);
                } else {
                    return Err(format!("a message was removed while it was in flight: {held:?}"));
                }
            }
        }
        Ok(())
    }
}
