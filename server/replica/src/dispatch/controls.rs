//! What the leader knows about a queue beyond its messages: its rules, its pauses, and whether another leader has served it.

use kubemq_broker::{Channel, Kind, Location};
use kubemq_policy::rules::Rules;

use super::pace::Rates;
use super::pauses::Pauses;
use super::reserve::Conditions;

/// The moment at which this node began to deliver.
#[derive(Clone, Copy)]
pub(super) struct Takeover {
    pub(super) entry: u64,
    pub(super) time: u64,
}

impl Takeover {
    /// Returns whether a message was stored before, so that another leader may have delivered it.
    #[inline]
    pub(super) fn follows(self, message: &Location<'_>) -> bool {
        message.entry <= self.entry && message.copy.is_none_or(|copy| copy.time <= self.time)
    }
}

/// The sources of the [`Conditions`] of all queues.
#[derive(Default)]
pub(super) struct Controls {
    pub(super) rules: Rules,
    pub(super) pauses: Pauses,
    pub(super) takeover: Option<Takeover>,
}

impl Controls {
    /// Returns what a queue may deliver now. It calls `now` only if the time matters.
    #[inline]
    pub(super) fn of(&self, queue: &Channel, now: impl FnOnce() -> u64) -> Conditions<'_> {
        let settings = self.rules.resolve(Kind::Queue, queue.name());
        let limits = settings.as_ref().map(|settings| settings.delivery_limits).unwrap_or_default();
        let is_timed = limits.is_any() || queue.has_backoffs() || !queue.jobs().is_empty();
        let takeover = self.takeover.filter(|takeover| queue.id().entry() <= takeover.entry);

        Conditions {
            is_fair: settings.is_some_and(|settings| settings.fair_by.is_some()),
            rates: Rates {
                limits,
                taken_over_at: takeover.map(|takeover| takeover.time),
                now: if is_timed { now() } else { 0 },
            },
            paused_keys: self.pauses.keys_of(queue.id()),
            takeover,
        }
    }
}
