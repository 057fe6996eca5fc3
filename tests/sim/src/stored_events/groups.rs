//! Finds the cause when a consumer group receives an event again although the member that has it is still subscribed.

use std::collections::BTreeMap;

use super::Subscriber;
use super::offsets::Writes;
use super::subscriptions::{Subscription, SubscriptionId};
use crate::excuses::Excuse;
use crate::oracle::Leadership;
use crate::world::{Outage, Outages};

/// How long a member must have stopped reading before its events may go to another, in nanoseconds.
const MIN_PAUSE: u64 = 1_000_000_000;

/// One event as it was sent to a member of a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assignment {
    pub(super) subscription: SubscriptionId,
    /// The node that the member is connected to.
    pub(super) node: usize,
    /// The leader that this node follows.
    pub(super) leadership: Leadership,
    /// True time, in nanoseconds.
    pub(super) at: u64,
}

/// The assignments of each event, by group and sequence, oldest first.
#[derive(Default)]
pub(super) struct Groups(BTreeMap<(Subscriber, u64), Vec<Assignment>>);

impl Groups {
    /// An event was sent to a member of `group`. Returns its earlier assignments.
    pub(super) fn assign(&mut self, group: Subscriber, sequence: u64, assignment: Assignment) -> Vec<Assignment> {
        let assignments = self.0.entry((group, sequence)).or_default();
        let earlier = assignments.clone();
        assignments.push(assignment);
        earlier
    }

    /// Returns whether an event before `sequence` was sent after `time`, and so has held back the group's offset.
    pub(super) fn is_held_back(&self, group: Subscriber, sequence: u64, time: u64) -> bool {
        let mut earlier = self.0.range((group, 0)..(group, sequence)).filter_map(|(_, assignments)| assignments.last());
        earlier.any(|assignment| assignment.at > time)
    }
}

impl Assignment {
    /// Returns why the event of this assignment, which `member` still has, may be sent again as `second`.
    /// `is_held_back` tells whether an earlier event kept the group's offset from covering it.
    pub(super) fn excuse_duplicate(
        &self,
        second: &Self,
        member: &Subscription,
        is_held_back: bool,
        writes: &Writes,
        outages: &Outages,
    ) -> Option<Excuse> {
        let span = self.at..=second.at;
        // The node that was out of reach may have sent the event before or after the other one.
        let hidden = [(self, second), (second, self)]
            .into_iter()
            .filter(|(hidden, other)| hidden.leadership.term <= other.leadership.term)
            .filter(|(hidden, other)| hidden.node != other.leadership.node)
            .flat_map(|(hidden, other)| outages.between(hidden.node, other.leadership.node))
            .filter(|outage| outage.overlaps(&span));
        match hidden.map(Outage::is_reset).min() {
            Some(false) => Some(Excuse::GroupDuplicateDuringOutage),
            Some(true) => Some(Excuse::GroupDuplicateAfterReset),
            None => {
                let saved = if is_held_back { None } else { writes.saved_by(member, self.at) };
                self.precedes_pause(member, saved, second.at).then_some(Excuse::GroupDuplicateAfterPause)
            }
        }
    }

    /// Returns whether `member` began a pause before the event was `saved`, and that pause is long enough by `now`.
    fn precedes_pause(&self, member: &Subscription, saved: Option<u64>, now: u64) -> bool {
        let unsaved = self.at..saved.unwrap_or(u64::MAX);
        let mut pauses = member.pauses.iter();
        pauses.any(|pause| unsaved.contains(&pause.start) && pause.start + MIN_PAUSE <= pause.end.min(now))
    }
}
