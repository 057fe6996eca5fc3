//! The model of stored events: tracks the sequence of each event, based on what publishers and subscribers received.
//!
//! An event has the same sequence for every subscriber, and sequences have no gaps. A single subscriber is sent every
//! event after its offset, in order, possibly with redeliveries. The members of a consumer group share those events. A
//! saved offset is never beyond the events that were sent. Only events that retention has removed may be missing.

mod groups;
mod offsets;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};

pub use self::offsets::{LeaderConnection, Write, Writes};
pub use self::subscriptions::{SubscriptionId, Subscriptions};
use crate::excuses::{Excuse, Excuses};
use crate::oracle::{ChannelNumber, Id, Outcome};

/// A subscriber of a channel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Subscriber {
    /// The channel of the workload.
    pub channel: ChannelNumber,
    /// Identifies the subscriber within a run.
    pub number: u64,
    /// Whether it stands for all members of a consumer group, rather than one client.
    pub group: bool,
    /// Whether it starts at the first event, rather than with the events stored after it first subscribed.
    pub from_first: bool,
}

/// An event as it was sent to a subscriber.
#[derive(Clone, Copy, Debug)]
pub struct ObservedEvent {
    /// The event.
    pub id: Id,
    /// Its sequence.
    pub sequence: u64,
    /// Its timestamp.
    pub time: u64,
}

struct Event {
    channel: ChannelNumber,
    /// True time (ns) when it was submitted, and when its publisher received the confirmation.
    submitted: u64,
    stored: Option<u64>,
    sequence: Option<u64>,
}

/// The model of one channel.
#[derive(Default)]
struct Channel {
    /// How many events are retained; `None` means no limit.
    keep: Option<u64>,
    /// How many events may have been stored.
    submitted: u64,
    /// The event and its timestamp, by sequence.
    by_sequence: BTreeMap<u64, (Id, u64)>,
}

impl Channel {
    /// Returns whether an event may have been removed.
    fn may_be_gone(&self, sequence: u64) -> bool {
        self.keep.is_some_and(|keep| sequence + keep <= self.submitted)
    }
}

/// The progress of one subscriber.
#[derive(Default)]
struct Progress {
    /// True time (ns) when its first subscription started.
    since: Option<u64>,
    /// The sequence after which it started, once that is known.
    base: Option<u64>,
    /// It has received every retained event up to this sequence.
    complete: u64,
    /// The last event that its current subscription sent.
    last_sent: u64,
    /// The sequences that it has received beyond that.
    ahead: BTreeSet<u64>,
    /// Events that its connections accepted and that have not arrived yet: a count per sequence.
    in_flight: BTreeMap<u64, u64>,
}

impl Progress {
    fn begin(&mut self, after: u64) {
        if self.base.is_none() {
            (self.base, self.complete) = (Some(after), after);
        }
    }

    fn advance(&mut self, channel: &Channel) {
        while self.ahead.remove(&(self.complete + 1)) || channel.may_be_gone(self.complete + 1) {
            self.complete += 1;
        }
    }
}

/// The model of all stored events.
#[derive(Default)]
pub struct EventOracle {
    events: BTreeMap<Id, Event>,
    channels: BTreeMap<ChannelNumber, Channel>,
    subscribers: BTreeMap<Subscriber, Progress>,
    /// By how much the time that clients see was set back in total, in nanoseconds.
    clock_setback: u64,
    /// Which subscription has sent which event.
    pub subscriptions: Subscriptions,
    /// Counters for the report.
    pub stats: EventStats,
    /// The exceptions that this run has needed.
    pub excuses: Excuses,
}

/// The counters of a run.
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct EventStats {
    pub stored: u64,
    pub unknown: u64,
    pub subscribed: u64,
    pub read: u64,
    pub lost: u64,
    pub offsets_checked: u64,
}

impl EventOracle {
    /// Notes how far timestamps may fall from one event to the next.
    pub fn observe_clock(&mut self, history: &kubemq_broker::ClockHistory) {
        let setbacks = history.changes().windows(2).map(|pair| (pair[0].offset - pair[1].offset).max(0).unsigned_abs());

        self.clock_setback = self.clock_setback.max(setbacks.sum());
    }

    /// Records that `channel` retains only its last `keep` events.
    pub fn set_retention(&mut self, channel: ChannelNumber, keep: u64) {
        self.channels.entry(channel).or_default().keep = Some(keep);
    }

    /// An event is about to be submitted.
    pub fn publishing(&mut self, id: Id, channel: ChannelNumber, now: u64) {
        self.channels.entry(channel).or_default().submitted += 1;
        self.events.insert(id, Event { channel, submitted: now, stored: None, sequence: None });
    }

    /// Records the outcome that the publisher received.
    ///
    /// # Errors
    ///
    /// If an event was observed although it was certainly not stored.
    pub fn published(&mut self, id: Id, outcome: Outcome, now: u64) -> Result<(), String> {
        let Some(event) = self.events.get_mut(&id) else { return Ok(()) };
        match outcome {
            Outcome::Done => {
                self.stats.stored += 1;
                event.stored = Some(now);
            }
            Outcome::NotDone if event.sequence.is_some() => {
                return Err(format!(
                    "event {id:x} was sent to subscribers, but its publisher was told that it was not stored"
                ));
            }
            Outcome::NotDone => {}
            Outcome::Unknown => self.stats.unknown += 1,
        }
        Ok(())
    }

    /// A subscription has started. Events stored from now on must be sent to its subscriber.
    pub fn subscribed(&mut self, subscriber: Subscriber, now: u64) {
        self.stats.subscribed += 1;
        let progress = self.subscribers.entry(subscriber).or_default();
        progress.since.get_or_insert(now);
        progress.last_sent = 0;
        if subscriber.from_first {
            progress.begin(0);
        }
    }

    /// Returns whether a subscriber has ever had a subscription confirmed.
    #[must_use]
    pub fn is_known(&self, subscriber: Subscriber) -> bool {
        self.subscribers.get(&subscriber).is_some_and(|progress| progress.since.is_some())
    }

    /// A subscriber's connection has accepted an event. The subscriber receives it only when it has
    /// [arrived](Self::arrived).
    ///
    /// # Errors
    ///
    /// If the event was never published, another event has its sequence, or a single client's subscription goes
    /// backward.
    pub fn sent(&mut self, subscriber: Subscriber, seen: ObservedEvent) -> Result<(), String> {
        let ObservedEvent { id, sequence, time } = seen;
        let Some(event) = self.events.get_mut(&id) else { return Err(format!("event {id:x} was never published")) };
        if event.channel != subscriber.channel {
            return Err(format!("event {id:x} of channel {} was sent to {subscriber:?}", event.channel));
        }
        if let Some(other) = event.sequence.replace(sequence).filter(|other| *other != sequence) {
            return Err(format!("event {id:x} has two sequences, {other} and {sequence}"));
        }
        let channel = self.channels.entry(subscriber.channel).or_default();
        let (other, other_time) = channel.by_sequence.entry(sequence).or_insert((id, time));
        if *other != id || time != *other_time {
            return Err(format!(
                "sequence {sequence} is both event {other:x} with time {other_time:?} and event {id:x} with time {time:?}"
            ));
        }
        let progress = self.subscribers.entry(subscriber).or_default();
        let previous = std::mem::replace(&mut progress.last_sent, sequence);
        if !subscriber.group && sequence <= previous {
            return Err(format!("one subscription of {subscriber:?} sent event {sequence} after event {previous}"));
        }
        progress.begin(sequence - 1);
        *progress.in_flight.entry(sequence).or_default() += 1;
        Ok(())
    }

    /// A subscriber has received an event that its connection had accepted.
    ///
    /// # Errors
    ///
    /// If it has missed an earlier event, unless it is a consumer group.
    pub fn arrived(&mut self, subscriber: Subscriber, sequence: u64) -> Result<(), String> {
        self.remove_in_flight(subscriber, sequence);
        let (Some(channel), Some(progress)) =
            (self.channels.get(&subscriber.channel), self.subscribers.get_mut(&subscriber))
        else {
            return Ok(());
        };
        self.stats.read += 1;
        progress.advance(channel);
        if sequence <= progress.complete || !progress.ahead.insert(sequence) {
            let excuse = if subscriber.group {
                Excuse::EventRedeliveredToGroup
            } else {
                Excuse::EventRedeliveredAfterResubscribe
            };
            self.excuses.record(excuse);
            return Ok(());
        }
        if !subscriber.group && sequence > progress.complete + 1 {
            return Err(format!("{subscriber:?} was sent event {sequence}, but has a gap after {}", progress.complete));
        }
        progress.advance(channel);
        Ok(())
    }

    /// The connection broke before an event arrived.
    pub fn lost(&mut self, subscriber: Subscriber, sequence: u64) {
        self.stats.lost += 1;
        self.remove_in_flight(subscriber, sequence);
    }

    fn remove_in_flight(&mut self, subscriber: Subscriber, sequence: u64) {
        let in_flight = self.subscribers.get_mut(&subscriber).map(|progress| &mut progress.in_flight);
        let Some(in_flight) = in_flight else { return };
        if let Some(count) = in_flight.get_mut(&sequence) {
            *count -= 1;
            if *count == 0 {
                in_flight.remove(&sequence);
            }
        }
    }

    /// The broker has saved the given offset for a subscriber.
    ///
    /// # Errors
    ///
    /// If the subscriber was not sent every event up to that offset.
    pub fn check_offset(&mut self, subscriber: Subscriber, offset: u64) -> Result<(), String> {
        self.stats.offsets_checked += 1;
        let (Some(channel), Some(progress)) =
            (self.channels.get(&subscriber.channel), self.subscribers.get_mut(&subscriber))
        else {
            return Ok(());
        };
        if progress.base.is_none() {
            // Its starting point is only known once it is sent its first event.
            return Ok(());
        }
        progress.advance(channel);
        let was_sent = |sequence: &u64| {
            progress.ahead.contains(sequence)
                || progress.in_flight.contains_key(sequence)
                || channel.may_be_gone(*sequence)
        };
        match (progress.complete + 1..=offset).find(|sequence| !was_sent(sequence)) {
            Some(missing) => {
                Err(format!("the saved offset of {subscriber:?} is {offset}, but it was not sent event {missing}"))
            }
            None => Ok(()),
        }
    }

    /// Returns whether a subscriber has received every event up to `sequence`.
    #[must_use]
    pub fn has_received(&mut self, subscriber: Subscriber, sequence: u64) -> bool {
        let (Some(channel), Some(progress)) =
            (self.channels.get(&subscriber.channel), self.subscribers.get_mut(&subscriber))
        else {
            return false;
        };
        progress.advance(channel);
        progress.complete >= sequence
    }

    /// Returns the sequence of an event, once a subscriber has been sent it.
    #[must_use]
    pub fn sequence(&self, id: Id) -> Option<u64> {
        self.events.get(&id)?.sequence
    }

    /// After every subscriber has caught up, checks that no event is missing and that the order is correct.
    ///
    /// # Errors
    ///
    /// Describes the first event that is lost, or that precedes an event which was confirmed before it was submitted.
    pub fn check_read(&mut self) -> Result<(), String> {
        for (number, channel) in &self.channels {
            let last = channel.by_sequence.last_key_value().map_or(0, |(sequence, _)| *sequence);
            if let Some(gap) = (1..=last).find(|at| !channel.by_sequence.contains_key(at) && !channel.may_be_gone(*at))
            {
                return Err(format!(
                    "no subscriber was sent sequence {gap} of channel {number}, whose last sequence is {last}"
                ));
            }
            let mut latest = 0;
            for (sequence, (id, _)) in &channel.by_sequence {
                let Some(event) = self.events.get(id) else { continue };
                if event.stored.is_some_and(|stored| stored < latest) {
                    return Err(format!(
                        "event {id:x} has sequence {sequence}, after an event that was submitted when it was already \
                         stored"
                    ));
                }
                latest = latest.max(event.submitted);
            }
            let times = channel.by_sequence.values().map(|(_, time)| *time);
            if !times.is_sorted_by(|earlier, later| *earlier <= later + self.clock_setback) {
                return Err(format!("the events of channel {number} are not in timestamp order"));
            }
        }
        self.check_complete()
    }

    fn check_complete(&mut self) -> Result<(), String> {
        for (id, event) in self.events.iter().filter(|(_, event)| event.stored.is_some()) {
            let Some(channel) = self.channels.get(&event.channel) else { continue };
            let Some(sequence) = event.sequence else {
                if channel.keep.is_some() {
                    // Retention may have removed it before any subscriber read it. A loss looks the same, since the
                    // remaining sequences have no gaps.
                    continue;
                }
                return Err(format!("event {id:x} is lost: it was stored, but no subscriber was sent it"));
            };
            let subscribers = self.subscribers.iter_mut();
            let subscribers = subscribers.filter(|(subscriber, _)| subscriber.channel == event.channel);
            for (subscriber, progress) in subscribers {
                progress.advance(channel);
                let wants = subscriber.from_first || progress.since.is_some_and(|since| since < event.submitted);
                let from = progress.base.map_or(1, |base| base + 1);
                if wants && (sequence < from || sequence > progress.complete) && !channel.may_be_gone(sequence) {
                    return Err(format!("{subscriber:?} was never sent event {id:x}, sequence {sequence}"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINGLE: Subscriber = Subscriber { channel: 0, number: 1, group: false, from_first: true };
    const GROUP: Subscriber = Subscriber { channel: 0, number: 2, group: true, from_first: true };

    /// Returns an oracle with events 1 to `count` in channel 0. Event `i` has sequence `i` and is stored at time
    /// `10 * i`.
    fn stored(count: u64) -> EventOracle {
        let mut oracle = EventOracle::default();
        for id in 1..=count {
            oracle.publishing(id, 0, 10 * id);
            oracle.published(id, Outcome::Done, 10 * id + 1).unwrap();
        }
        oracle
    }

    fn seen(sequence: u64) -> ObservedEvent {
        ObservedEvent { id: sequence, sequence, time: sequence }
    }

    fn read(oracle: &mut EventOracle, subscriber: Subscriber, sequence: u64) -> Result<(), String> {
        oracle.sent(subscriber, seen(sequence))?;
        oracle.arrived(subscriber, sequence)
    }

    #[test]
    fn single_subscriber_receives_in_order_with_possible_redelivery() {
        let mut oracle = stored(4);
        for last in [2, 4] {
            oracle.subscribed(SINGLE, 0);
            (1..=last).for_each(|sequence| read(&mut oracle, SINGLE, sequence).unwrap());
        }
        oracle.check_read().unwrap();
        assert_eq!(oracle.excuses.count(Excuse::EventRedeliveredAfterResubscribe), 2);
        assert!(read(&mut oracle, SINGLE, 4).is_err(), "a repeat within one subscription");
        let mut oracle = stored(4);
        oracle.subscribed(SINGLE, 0);
        read(&mut oracle, SINGLE, 1).unwrap();
        assert!(read(&mut oracle, SINGLE, 3).is_err(), "one event is skipped");
    }

    #[test]
    fn members_of_a_group_read_in_any_order_and_miss_nothing() {
        let mut oracle = stored(3);
        oracle.subscribed(GROUP, 0);
        for sequence in [2, 3] {
            read(&mut oracle, GROUP, sequence).unwrap();
        }
        assert!(oracle.check_read().is_err(), "the first event is missing");
        read(&mut oracle, GROUP, 1).unwrap();
        oracle.check_read().unwrap();
    }

    #[test]
    fn saved_offset_covers_only_events_that_were_sent_and_not_lost() {
        let mut oracle = stored(3);
        oracle.subscribed(SINGLE, 0);
        read(&mut oracle, SINGLE, 1).unwrap();
        oracle.sent(SINGLE, seen(2)).unwrap();
        oracle.check_offset(SINGLE, 2).unwrap();
        assert!(oracle.check_offset(SINGLE, 3).is_err());
        oracle.lost(SINGLE, 2);
        assert!(oracle.check_offset(SINGLE, 2).is_err());
    }

    #[test]
    fn events_and_sequences_map_one_to_one() {
        let mut oracle = stored(3);
        read(&mut oracle, SINGLE, 1).unwrap();
        assert!(oracle.sent(SINGLE, ObservedEvent { id: 1, ..seen(2) }).is_err());
        assert!(oracle.sent(SINGLE, ObservedEvent { id: 2, ..seen(1) }).is_err());
        assert!(oracle.sent(SINGLE, ObservedEvent { time: 2, ..seen(1) }).is_err(), "an event has only one timestamp");
        assert!(oracle.sent(SINGLE, seen(9)).is_err(), "the event was never published");
        assert!(oracle.sent(Subscriber { channel: 1, ..SINGLE }, seen(2)).is_err());
    }

    #[test]
    fn confirmed_event_precedes_events_submitted_later() {
        let mut oracle = stored(2);
        for (id, sequence) in [(2, 1), (1, 2)] {
            oracle.sent(SINGLE, ObservedEvent { id, sequence, time: 1 }).unwrap();
            oracle.arrived(SINGLE, sequence).unwrap();
        }
        assert!(oracle.check_read().is_err());
    }

    #[test]
    fn only_events_beyond_retention_may_be_missing() {
        for (keep, passes) in [(2, true), (3, false)] {
            let mut oracle = stored(4);
            oracle.set_retention(0, keep);
            oracle.subscribed(SINGLE, 0);
            assert_eq!(read(&mut oracle, SINGLE, 3).is_ok(), passes, "two events are missing");
        }
    }

    #[test]
    fn late_subscriber_must_receive_later_events() {
        let late = Subscriber { from_first: false, ..SINGLE };
        let mut oracle = stored(3);
        oracle.subscribed(late, 25);
        read(&mut oracle, SINGLE, 1).unwrap();
        read(&mut oracle, SINGLE, 2).unwrap();
        read(&mut oracle, SINGLE, 3).unwrap();
        assert!(oracle.check_read().is_err(), "it subscribed before the third event");
        read(&mut oracle, late, 3).unwrap();
        oracle.check_read().unwrap();
    }

    #[test]
    fn unread_stored_event_and_read_rejected_event_both_fail() {
        let mut oracle = stored(1);
        assert!(oracle.check_read().is_err());
        read(&mut oracle, SINGLE, 1).unwrap();
        oracle.check_read().unwrap();
        assert!(oracle.published(1, Outcome::NotDone, 9).is_err());
    }
}
