//! The rules `maxDeliveryRate` and `maxDeliveryRatePerKey`: deliveries are spaced evenly, so an idle queue saves up no
//! burst.

use std::collections::VecDeque;
use std::time::Duration;

use kubemq_broker::QueueKey;
use kubemq_policy::rules::{DeliveryLimits, Rate};
use kubemq_runtime::FixedHashMap;

use super::queue::Reserved;

/// A delivery that is late by up to this many nanoseconds does not move the following ones. Timers are not exact, and a
/// high rate needs several deliveries for each tick.
const MAX_CATCH_UP: u64 = 10_000_000;
/// How many of a queue's latest turns can be returned.
const MAX_RETURNABLE_TURNS: usize = 256;
/// The bounds, in nanoseconds, on how early a retry can reserve its turn. The lower one allows for late timers.
const MIN_RETRY_LEAD: u64 = 20_000_000;
const MAX_RETRY_LEAD: u64 = 250_000_000;

/// The leader's response to a consumer that wants to retry a message which it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum RetryTurn {
    /// The retry is counted against the rates, and may start after this time.
    Granted(Duration),
    /// Nothing is counted. The consumer must request a turn again after this time.
    TooEarly(Duration),
}

/// Returns the time between two deliveries. It allows for catching up, so that no period has more than the rate's count.
fn interval(rate: Rate) -> u64 {
    let period = u64::try_from(rate.period.as_nanos()).unwrap_or(u64::MAX);

    period.saturating_add(MAX_CATCH_UP).div_ceil(rate.count)
}

/// When a queue and its keys had their last deliveries. The times are those of the schedule, not the actual ones.
#[derive(Default)]
pub(super) struct Pace {
    last: Option<u64>,
    last_by_key: FixedHashMap<QueueKey, u64>,
    /// The entries of `last_by_key` in the order in which they were written, including those replaced since.
    written: VecDeque<(u64, QueueKey)>,
    /// From this time on, nothing here delays a delivery.
    pub(super) obsolete_at: u64,
    /// The queue's latest turns, oldest first, as far as it may still turn out that no consumer got them.
    returnable: VecDeque<Turn>,
}

/// One use of a queue's rate.
struct Turn {
    sequence: u64,
    /// The time of the turn before it.
    previous: Option<u64>,
    is_returned: bool,
}

/// The rates of one queue at one moment.
#[derive(Clone, Copy)]
pub(super) struct Rates {
    pub(super) limits: DeliveryLimits,
    /// When this leader took the queue over. The previous one may have delivered any key until then.
    pub(super) taken_over_at: Option<u64>,
    pub(super) now: u64,
}

impl Rates {
    /// Returns the earliest time of the queue's next delivery.
    pub(super) fn queue_ready_at(self, pace: Option<&Pace>) -> u64 {
        self.limits.rate.map_or(0, |rate| self.ready_at(rate, pace.and_then(|pace| pace.last)))
    }

    /// Returns the earliest time of a key's next delivery.
    pub(super) fn key_ready_at(self, pace: Option<&Pace>, key: QueueKey) -> u64 {
        let last = || pace?.last_by_key.get(&key).copied();

        self.limits.rate_per_key.map_or(0, |rate| self.ready_at(rate, last()))
    }

    fn ready_at(self, rate: Rate, last: Option<u64>) -> u64 {
        last.max(self.taken_over_at).map_or(0, |last| last.saturating_add(interval(rate)))
    }

    /// Counts the delivery of a message, for which the queue and its key must be ready. An expired message does not count,
    /// because no consumer gets it. Only the expiry of a copy is known here; see [`Pace::return_turn`] for the others.
    #[inline]
    pub(super) fn record(self, pace: &mut Option<Box<Pace>>, message: &Reserved, key: Option<QueueKey>) {
        if let Some(copy) = &message.copy {
            // An earlier turn of this message was a real delivery, and must not be returned.
            if let Some(pace) = pace {
                pace.returnable.clear();
            }
            if copy.expires_at != 0 && copy.expires_at < self.now {
                return;
            }
        }

        let earliest = self.now.saturating_sub(MAX_CATCH_UP);

        if let Some(rate) = self.limits.rate {
            let time = self.queue_ready_at(pace.as_deref()).max(earliest);
            debug_assert!(time <= self.now, "a delivery exceeds the rate of its queue");

            let pace = pace.get_or_insert_default();
            let previous = pace.record_for_queue(rate, time);
            if !message.is_copy() {
                pace.add_returnable(Turn { sequence: message.sequence, previous, is_returned: false });
            }
        }

        if let Some((rate, key)) = self.limits.rate_per_key.zip(key) {
            let time = self.key_ready_at(pace.as_deref(), key).max(earliest);
            debug_assert!(time <= self.now, "a delivery exceeds the rate of its key");

            pace.get_or_insert_default().record_for_key(rate, key, time, earliest);
        }
    }

    /// Counts a retry like a delivery, if its turn is near. The turn is reserved before it is due, because a waiting poll
    /// would otherwise always get it first. The queue delivers nothing until then, so the lead is about one interval.
    pub(super) fn reserve_retry(self, pace: &mut Option<Box<Pace>>, key: Option<QueueKey>) -> RetryTurn {
        let key_ready_at = key.map_or(0, |key| self.key_ready_at(pace.as_deref(), key));
        let time = self.queue_ready_at(pace.as_deref()).max(key_ready_at).max(self.now);
        let wait = time - self.now;

        let lead = self.limits.rate.map_or(MAX_RETRY_LEAD, interval).clamp(MIN_RETRY_LEAD, MAX_RETRY_LEAD);
        if wait > lead {
            return RetryTurn::TooEarly(Duration::from_nanos(wait - lead));
        }

        if let Some(rate) = self.limits.rate {
            let pace = pace.get_or_insert_default();
            pace.record_for_queue(rate, time);
            // The schedule must not move back past this turn.
            pace.returnable.clear();
        }
        if let Some((rate, key)) = self.limits.rate_per_key.zip(key) {
            pace.get_or_insert_default().record_for_key(rate, key, time, self.now.saturating_sub(MAX_CATCH_UP));
        }
        RetryTurn::Granted(Duration::from_nanos(wait))
    }
}

impl Pace {
    /// Records a turn of the queue, and returns the time of the previous one.
    fn record_for_queue(&mut self, rate: Rate, time: u64) -> Option<u64> {
        self.obsolete_at = self.obsolete_at.max(time + interval(rate) + MAX_CATCH_UP);
        self.last.replace(time)
    }

    /// Records a turn of a key, and forgets the keys whose turns delay nothing from `earliest` on.
    fn record_for_key(&mut self, rate: Rate, key: QueueKey, time: u64, earliest: u64) {
        self.forget_keys_before(earliest.saturating_sub(interval(rate)));
        self.last_by_key.insert(key, time);
        self.written.push_back((time, key));
        self.obsolete_at = self.obsolete_at.max(time + interval(rate) + MAX_CATCH_UP);
    }

    fn add_returnable(&mut self, turn: Turn) {
        if self.returnable.len() == MAX_RETURNABLE_TURNS {
            self.returnable.pop_front();
        }
        self.returnable.push_back(turn);
    }

    /// Takes back the latest turn of a message that no consumer got. The schedule moves back only as far as the last real
    /// delivery, so deliveries never get closer than the rate allows.
    pub(super) fn return_turn(&mut self, sequence: u64) {
        if let Some(turn) = self.returnable.iter_mut().rfind(|turn| turn.sequence == sequence) {
            turn.is_returned = true;
        }

        while let Some(turn) = self.returnable.pop_back_if(|turn| turn.is_returned) {
            self.last = turn.previous;
        }
    }

    /// Records that a consumer may have got a message, so that the schedule never moves back past its turn.
    pub(super) fn keep_turn(&mut self, sequence: u64) {
        if let Some(position) = self.returnable.iter().rposition(|turn| turn.sequence == sequence) {
            self.returnable.drain(..=position);
        }
    }

    fn forget_keys_before(&mut self, time: u64) {
        while let Some((last, key)) = self.written.pop_front_if(|(last, _)| *last < time) {
            if self.last_by_key.get(&key) == Some(&last) {
                self.last_by_key.remove(&key);
            }
        }
    }
}
