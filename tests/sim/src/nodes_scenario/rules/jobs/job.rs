//! What a worker knows about one delivery. All times are true nanoseconds.

use std::ops::RangeInclusive;
use std::time::Duration;

use kubemq_broker::WaitScope;
use kubemq_gateway::settle::LeaseReceipt;

use super::super::stage::Stage;
use crate::oracle::{Hold, Recipient};

/// The rule `lease` of every queue that has one.
pub(super) const LEASE: Duration = Duration::from_secs(2);

/// How a worker ends a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Ack,
    Nack,
    /// Its stream ends with an error.
    Abandon,
    /// It closes its stream, or has lost it and has no receipt.
    Release,
    Postpone(WaitScope, Duration),
    AckByReceipt,
    NackByReceipt,
}

/// One delivery to a worker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) id: usize,
    pub(super) key: u64,
    pub(super) sequence: u64,
    pub(super) count: u32,
    pub(super) recipient: Recipient,
    pub(super) received: u64,
    pub(super) receipt: Option<LeaseReceipt>,
    /// When its stream stopped holding it.
    pub(super) stream_ended: u64,
    /// When the last successful extension was requested, or else the delivery. The lease has its duration from then on.
    pub(super) extended: u64,
    /// When the last call began that found the lease held.
    pub(super) last_held: u64,
    /// `None` while the worker runs, and if it has let the lease run out.
    pub(super) ending: Option<Ending>,
    /// When the worker began to end it.
    pub(super) ended: u64,
    /// When the ending was confirmed.
    pub(super) confirmed: u64,
}

impl Job {
    pub(super) fn hold(&self) -> Hold {
        Hold::new(self.id as u64, self.sequence, self.count, self.recipient, self.received)
    }

    /// Returns whether the worker has the job at `time`, and its lease, if there is one, cannot have ended.
    pub(super) fn is_held_at(&self, stage: &Stage, time: u64) -> bool {
        if !(self.received..self.ended).contains(&time) {
            return false;
        }

        let is_renewed = time < self.stream_ended && !stage.was_any_cut_off(&(self.recipient.requested..=time));
        self.receipt.is_none()
            || time <= self.last_held
            || is_renewed
            || stage.check_elapsed(self.extended..=time, LEASE).is_err()
    }

    /// Returns whether the worker may have removed the message from its position by `time`. Without a lease, a settlement
    /// on a stream is valid for as long as the message is there.
    pub(super) fn may_have_removed(&self, time: u64) -> bool {
        let removes = self.ending == Some(Ending::Ack) || (self.ending == Some(Ending::Nack) && self.receipt.is_none());

        removes && self.ended <= time
    }

    /// Returns the span in which the leader chose the message.
    pub(super) fn poll(&self) -> RangeInclusive<u64> {
        self.recipient.requested..=self.received
    }

    /// Returns whether the worker may have lost the message to another by `time`, while it held it. A lease prevents that.
    pub(super) fn is_overtaken(&self, jobs: &[Self], time: u64) -> bool {
        self.receipt.is_none() && self.may_be_gone(jobs, time)
    }

    /// Returns whether another delivery of the same message may have removed it by `time`.
    pub(super) fn may_be_gone(&self, jobs: &[Self], time: u64) -> bool {
        let is_rival = |other: &&Self| other.sequence == self.sequence && other.received != self.received;

        jobs.iter().filter(is_rival).any(|other| other.may_have_removed(time))
    }
}
