//! The rule that one consumer at a time holds a message, and its exceptions.

use std::collections::BTreeMap;

use super::{ChannelNumber, Id, Leadership, SECOND};
use crate::excuses::Excuse;
use crate::world::{Cause, Outage, Outages};

/// How long a leader keeps the messages of a node whose link has broken, less the drift of its clock.
const LINK_GRACE: u64 = SECOND * 985 / 1000;
/// How long what a deposed leader has assigned may still reach consumers through a follower. That two leaders never
/// assign messages at once is an invariant of the [cluster](crate::cluster).
const DEPOSED_LEADER_GRACE: u64 = 2_000_000_000;

/// A consumer, and the request that a response belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipient {
    /// The node that the consumer is connected to.
    pub node: usize,
    /// The leader that this node follows.
    pub leadership: Leadership,
    /// True time (ns) when the request was sent.
    pub requested: u64,
}

/// One delivery of a message, from its receipt until the consumer settles or releases it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The message.
    pub id: Id,
    /// Its sequence in its channel.
    pub sequence: u64,
    pub(super) channel: ChannelNumber,
    pub(super) count: u32,
    pub(super) recipient: Recipient,
    /// True time (ns) when the consumer received it.
    pub(super) received: u64,
    /// Unique among the deliveries of a run.
    pub(super) number: u64,
}

impl Hold {
    /// Returns a delivery from a channel that the oracle does not track.
    pub(crate) fn new(id: Id, sequence: u64, count: u32, recipient: Recipient, received: u64) -> Self {
        Self { id, sequence, channel: 0, count, recipient, received, number: 0 }
    }

    /// Returns whether both are deliveries of the same stored copy. A nack or a requeue stores a new one.
    pub(super) fn is_same_copy(&self, other: &Self) -> bool {
        (self.channel, self.sequence) == (other.channel, other.sequence)
    }

    /// Returns whether the consumer's node has died since the delivery.
    pub(super) fn has_node_died(&self, outages: &Outages) -> bool {
        let node = self.recipient.node;
        outages.between(node, node).any(|outage| outage.cause == Cause::Down && outage.start >= self.received)
    }
}

/// When each leader first delivered a message, by term. By then it has stopped waiting for the other nodes to report
/// what their consumers hold.
#[derive(Default)]
pub(crate) struct Takeovers(BTreeMap<u64, u64>);

impl Takeovers {
    /// Records a delivery under `leadership`.
    pub(crate) fn record(&mut self, leadership: Leadership, now: u64) {
        self.0.entry(leadership.term).or_insert(now);
    }

    /// Checks that `leadership` was not replaced, or only a moment ago.
    pub(crate) fn check_current(&self, leadership: Leadership, now: u64) -> Result<Option<Excuse>, String> {
        let Leadership { node, term } = leadership;
        match self.0.range(term + 1..).map(|(_, since)| now - since).max() {
            None => Ok(None),
            Some(stale) if stale <= DEPOSED_LEADER_GRACE => Ok(Some(Excuse::DeposedLeader)),
            Some(stale) => {
                Err(format!("node {node} delivers in term {term}, {stale} ns after a later leader began to"))
            }
        }
    }

    /// Returns why two consumers may hold the same copy. Either may have received it first: a response can be on its
    /// way at a node while that node is cut off.
    pub(crate) fn excuse_duplicate(&self, first: &Hold, second: &Hold, outages: &Outages) -> Option<Excuse> {
        self.excuse_unreported(first, second, outages).or_else(|| self.excuse_unreported(second, first, outages))
    }

    /// Returns why the leader behind `delivery` could not know of `unreported`.
    fn excuse_unreported(&self, unreported: &Hold, delivery: &Hold, outages: &Outages) -> Option<Excuse> {
        let (node, leadership) = (unreported.recipient.node, delivery.recipient.leadership);
        let earlier_term = unreported.recipient.leadership.term;
        // A node always knows what its own consumers hold.
        if node == leadership.node || node == delivery.recipient.node || earlier_term > leadership.term {
            return None;
        }
        let history = || outages.between(node, leadership.node).filter(|outage| outage.cause != Cause::Down);
        let poll = delivery.recipient.requested..=delivery.received;
        let during_poll = || history().filter(|outage| outage.overlaps(&poll));
        // An outage that begins before the node has recovered from another one continues it.
        let start = during_poll().map(|outage| outage.start).min()?;
        let (mut since, mut only_resets) = (start, during_poll().all(Outage::is_reset));
        for outage in history().rev().filter(|outage| outage.start < start && !outage.is_reset()) {
            if outage.recovered() >= since {
                (since, only_resets) = (outage.start, false);
            }
        }
        let takeover = self.0.get(&leadership.term).copied().unwrap_or(delivery.received);
        if earlier_term < leadership.term && since <= takeover {
            return Some(if only_resets { Excuse::DuplicateAtFailoverAfterReset } else { Excuse::DuplicateAtFailover });
        }
        // The link may have been reset just before the outage kept it from being opened again.
        let broke = since.saturating_sub(SECOND)..=delivery.received.saturating_sub(LINK_GRACE);
        let was_missed = !only_resets && outages.did_link_break(node, leadership.node, &broke);
        was_missed.then_some(Excuse::DuplicateAfterLinkLoss)
    }
}
