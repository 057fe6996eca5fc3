//! The history of all subscriptions to stored events. It decides whether an event may be sent again.

use std::ops::Range;

use super::Subscriber;
use super::groups::{Assignment, Groups};
use super::offsets::{LeaderConnection, Writes};
use crate::excuses::Excuse;
use crate::oracle::Leadership;
use crate::world::Outages;

/// Identifies a subscription within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscriptionId(usize);

/// One subscription of a client, or of a member of a group. Times are true nanoseconds.
pub(super) struct Subscription {
    pub(super) subscriber: Subscriber,
    /// The node that the client is connected to.
    pub(super) node: usize,
    /// It must not send events up to this sequence, because earlier subscriptions have saved their offsets.
    min_offset: u64,
    /// The sequence and time of each event that it sent.
    pub(super) sent: Vec<(u64, u64)>,
    /// The periods in which the client did not read.
    pub(super) pauses: Vec<Range<u64>>,
    pub(super) ended: Option<u64>,
    /// If the client closed it, the leader connection of its node at that time.
    pub(super) closed_cleanly: Option<LeaderConnection>,
}

/// Every subscription to stored events that the run has opened.
#[derive(Default)]
pub struct Subscriptions {
    all: Vec<Subscription>,
    groups: Groups,
    /// When each node was able to save offsets.
    pub writes: Writes,
}

impl Subscriptions {
    /// A subscription that was requested at time `requested` has started at `node`.
    pub fn open(&mut self, subscriber: Subscriber, node: usize, requested: u64) -> SubscriptionId {
        let min_offset = if subscriber.group { 0 } else { self.writes.min_offset(&self.all, subscriber, requested) };
        let (sent, pauses) = (Vec::new(), Vec::new());
        self.all.push(Subscription { subscriber, node, min_offset, sent, pauses, ended: None, closed_cleanly: None });
        SubscriptionId(self.all.len() - 1)
    }

    /// The client does not read during `pause`.
    pub fn pause(&mut self, id: SubscriptionId, pause: Range<u64>) {
        self.all[id.0].pauses.push(pause);
    }

    /// The client closes its subscription while its node has the given connection to the leader.
    pub fn close_cleanly(&mut self, id: SubscriptionId, connection: LeaderConnection) {
        self.all[id.0].closed_cleanly = Some(connection);
    }

    /// A subscription has ended, for whatever reason.
    pub fn end(&mut self, id: SubscriptionId, now: u64) {
        self.all[id.0].ended = Some(now);
    }

    /// A subscription whose node follows `leadership` has sent an event. Returns the excuse that this needs because
    /// another member of its group has the event.
    ///
    /// # Errors
    ///
    /// If the event was sent before and nothing allows it to be sent again.
    pub fn sent(
        &mut self,
        id: SubscriptionId,
        sequence: u64,
        leadership: Leadership,
        now: u64,
        outages: &Outages,
    ) -> Result<Option<Excuse>, String> {
        self.all[id.0].sent.push((sequence, now));
        let Subscription { subscriber, node, min_offset, .. } = self.all[id.0];
        if sequence <= min_offset {
            return Err(format!(
                "{subscriber:?} was sent event {sequence} again, although its node had time to save offset {min_offset}"
            ));
        }
        if !subscriber.group {
            return Ok(None);
        }
        let second = Assignment { subscription: id, node, leadership, at: now };
        let earlier = self.groups.assign(subscriber, sequence, second);
        let Some(first) = earlier.last() else { return Ok(None) };
        // After an excused duplicate several members have the event, and each of them can cause another.
        let member = |assignment: &Assignment| &self.all[assignment.subscription.0];
        let mut holders = earlier.iter().filter(|held| member(held).ended.is_none_or(|ended| ended >= first.at));
        if holders.clone().any(|held| member(held).ended.is_some()) {
            return Ok(None);
        }
        let excuse = holders.find_map(|held| {
            let is_held_back = self.groups.is_held_back(subscriber, sequence, held.at);
            held.excuse_duplicate(&second, member(held), is_held_back, &self.writes, outages)
        });
        excuse.map(Some).ok_or_else(|| {
            format!(
                "{subscriber:?} was sent event {sequence} twice: {first:?} and {second:?}; the first member paused \
                 during {:?}; {}",
                member(first).pauses,
                outages.describe(first.node, leadership.node)
            )
        })
    }
}

#[cfg(test)]
mod tests;
