//! Remembers for a minute in which channels this node has rejected or lost messages, for operators.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::{DropReason, Kind};
use kubemq_replica::dispatch::SharedState;
use kubemq_runtime::Instant;
use kubemq_status::report::Incident;
use parking_lot::Mutex;

use super::{Error, validate};
use crate::pubsub::{Pattern, PubSub};

/// How long an incident is reported after its last message.
const INCIDENT_WINDOW: Duration = Duration::from_secs(60);
/// The max number of channels with rejections that are remembered by name.
const MAX_REJECTING_CHANNELS: usize = 1000;

/// The recent rejections and losses on this node, by channel.
#[derive(Default)]
pub struct Incidents {
    /// The last rejection in each channel.
    rejections: Mutex<BTreeMap<(Kind, String), (Instant, Error)>>,
    /// Each counter of lost messages, and when it was last seen to rise.
    losses: Mutex<BTreeMap<LossCounter, (u64, Instant)>>,
}

/// A channel and a cause.
pub(super) type LossCounter = (Kind, String, &'static str);

impl Incidents {
    pub fn record_rejection(&self, kind: Kind, channel: &str, error: &Error, now: Instant) {
        let mut rejections = self.rejections.lock();
        let mut key = (kind, if validate::channel_name(channel).is_ok() { channel.to_owned() } else { String::new() });
        if rejections.len() >= MAX_REJECTING_CHANNELS && !rejections.contains_key(&key) {
            key.1.clear();
        }
        rejections.insert(key, (now, error.clone()));
    }

    /// Returns the incidents of the last minute, given the current counters of lost messages. A loss is dated by the
    /// first call that sees it.
    pub(super) fn recent(&self, counters: Vec<(LossCounter, u64)>, now: Instant) -> Vec<Incident> {
        let remaining = |time: Instant| INCIDENT_WINDOW.saturating_sub(now.since(time));
        let mut incidents = Vec::new();
        let mut rejections = self.rejections.lock();
        rejections.retain(|_, (time, _)| !remaining(*time).is_zero());
        for ((kind, channel), (time, error)) in &*rejections {
            // These errors quote the message, which not every operator may read.
            let cause = match error {
                Error::InvalidTag(_) => "a tag that a rule uses is malformed".to_owned(),
                Error::Route(_) => "the route is invalid".to_owned(),
                // After a routed send, the quota may be that of another team's destination.
                Error::Quota(exceeded) => format!("a quota has reached its {}", exceeded.limit.setting()),
                error => error.to_string(),
            };
            let channel = channel.clone();
            incidents.push(Incident { kind: *kind, channel, is_loss: false, cause, remaining: remaining(*time) });
        }
        drop(rejections);
        let mut losses = self.losses.lock();
        let before = std::mem::take(&mut *losses);
        for (counter, count) in counters {
            let time = before.get(&counter).filter(|(known, _)| *known == count).map_or(now, |(_, time)| *time);
            let remaining = remaining(time);
            if !remaining.is_zero() {
                let (kind, channel, cause) = counter.clone();
                incidents.push(Incident { kind, channel, is_loss: true, cause: cause.to_owned(), remaining });
            }
            losses.insert(counter, (count, time));
        }
        incidents
    }
}

/// Returns how many messages each channel has lost, by cause.
pub(super) fn loss_counters(shared_state: &SharedState, pubsub: &PubSub) -> Vec<(LossCounter, u64)> {
    let mut counters = Vec::new();
    shared_state.view(|view| {
        for (queue, reason, count) in view.drops() {
            counters.extend(cause_of(reason).map(|cause| ((Kind::Queue, queue.to_owned(), cause), count)));
        }
    });

    for pattern in Pattern::ALL {
        for (name, counts) in pubsub.channel_counters(pattern) {
            if counts.dropped > 0 {
                counters.push(((pattern.kind(), name.into(), "a subscriber reads too slowly"), counts.dropped));
            }
        }
    }
    counters
}

/// Returns `None` for what a client or an operator asked for.
fn cause_of(reason: DropReason) -> Option<&'static str> {
    match reason {
        DropReason::Expired => Some("they expired"),
        DropReason::ReceiveLimit => {
            Some("they reached their receive limit under `onReceiveLimit: drop` or `compatibility: strict`")
        }
        DropReason::Overflow => Some("the queue is full and drops its oldest messages"),
        DropReason::Rejected | DropReason::Purged | DropReason::Deleted | DropReason::Canceled => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incident_ends_a_minute_after_its_last_message() {
        let incidents = Incidents::default();
        let start = Instant::default();
        let lost = |count| vec![((Kind::Queue, "orders".to_owned(), "they expired"), count)];
        incidents.record_rejection(Kind::Queue, "orders", &Error::QueueFull, start);
        assert_eq!(incidents.recent(lost(1), start).len(), 2);
        assert_eq!(incidents.recent(lost(1), start + INCIDENT_WINDOW), []);
        assert_eq!(incidents.recent(lost(2), start + INCIDENT_WINDOW).len(), 1);
    }
}
