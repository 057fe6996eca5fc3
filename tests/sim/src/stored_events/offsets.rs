//! The rule that a client without a group resumes where it stopped: after a clean close it gets nothing again, and
//! otherwise only its last second of events.
//!
//! A node saves an offset with a write to the log, which any fault can delay. The model therefore counts only the time
//! in which the node demonstrably could write, because publishers at that node had their events confirmed.

use std::collections::BTreeMap;

use super::Subscriber;
use super::subscriptions::Subscription;

/// An event is covered by the second save after it was sent, and saves are at most this far apart.
const SAVE_INTERVAL: u64 = 500_000_000;

/// Identifies a node's connection to its leader. A save that is pending when it ends may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderConnection {
    /// The incarnation of the node.
    pub incarnation: u64,
    /// How many leader connections that incarnation had lost before.
    pub losses: u64,
}

/// A write that a node submitted and had confirmed over the same leader connection. Times are true nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// The connection.
    pub connection: LeaderConnection,
    /// When the node received the request.
    pub submitted: u64,
    /// When the node responded.
    pub confirmed: u64,
    /// The same two moments on the node's monotonic clock, which does not advance while its machine is suspended.
    pub node_times: (u64, u64),
}

/// The confirmed writes of each node, in the order of confirmation.
#[derive(Default)]
pub struct Writes(BTreeMap<usize, Vec<Write>>);

impl Writes {
    /// Records a write that `node` has just confirmed.
    pub fn record(&mut self, node: usize, write: Write) {
        self.0.entry(node).or_default().push(write);
    }

    /// Returns the earliest confirmation of a write that `node` submitted after `time`.
    fn first_after(&self, node: usize, time: u64) -> Option<&Write> {
        let writes = self.0.get(&node)?;
        let start = writes.partition_point(|write| write.confirmed <= time);
        writes[start..].iter().find(|write| write.submitted > time)
    }

    /// Returns the earliest confirmation of a write that `node` submitted a whole save interval after `previous`.
    fn after_interval(&self, node: usize, previous: &Write) -> Option<&Write> {
        let writes = self.0.get(&node)?;
        let start = writes.partition_point(|write| write.confirmed <= previous.confirmed);
        let is_restarted = |write: &Write| write.connection.incarnation != previous.connection.incarnation;
        writes[start..]
            .iter()
            .find(|write| is_restarted(write) || write.node_times.0 > previous.node_times.1 + SAVE_INTERVAL)
    }

    /// Returns the time by which `subscription` has saved an offset that covers an event which it sent at `sent`,
    /// provided that it is still open then.
    pub(super) fn saved_by(&self, subscription: &Subscription, sent: u64) -> Option<u64> {
        let mut from = sent;
        loop {
            // The first write shows that a save which was already in progress has ended.
            let first = self.first_after(subscription.node, from)?;
            let second = self.after_interval(subscription.node, first)?;
            let third = self.after_interval(subscription.node, second)?;
            // The simulated clients are in the node's process, where only the next read confirms an event.
            let pause = subscription.pauses.iter().find(|pause| pause.start < third.confirmed && pause.end > from);
            from = match pause {
                Some(pause) => pause.end,
                None if first.connection != third.connection => first.confirmed,
                None => return Some(third.confirmed),
            };
        }
    }

    /// Returns the last event of an ended `subscription` that its saved offset covers at time `now`.
    fn last_saved(&self, subscription: &Subscription, now: u64) -> Option<u64> {
        let ended = subscription.ended?;
        let final_save = self.first_after(subscription.node, ended).filter(|write| write.confirmed < now);
        let is_complete = final_save.is_some_and(|write| Some(write.connection) == subscription.closed_cleanly);
        let is_saved = |sent| is_complete || self.saved_by(subscription, sent).is_some_and(|saved| saved < ended);
        subscription.sent.iter().rev().find(|(_, sent)| is_saved(*sent)).map(|(sequence, _)| *sequence)
    }

    /// Returns the sequence up to which `subscriber` must not be sent events again if it subscribes at time `now`.
    pub(super) fn min_offset(&self, earlier: &[Subscription], subscriber: Subscriber, now: u64) -> u64 {
        let own = earlier.iter().filter(|subscription| subscription.subscriber == subscriber);
        own.filter_map(|subscription| self.last_saved(subscription, now)).max().unwrap_or(0)
    }
}
