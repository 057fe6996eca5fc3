//! An hour of rates and backlogs, for the whole broker and for its busiest channels. Each node samples its own, in
//! memory.

pub(crate) mod conditions;
pub(crate) mod documents;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use kubemq_api::Sample;
use kubemq_api_codec::time;
use kubemq_broker::{Kind, State};
use kubemq_gateway::{Caller, Gateway};
use kubemq_management::inventory::{ChannelFigures, ReportCache};
use kubemq_runtime::FixedHashMap;
use parking_lot::Mutex;

use self::conditions::{Candidates, Conditions, Trends};

/// The time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of samples in a series.
const MAX_SAMPLES: usize = 360;
/// The max number of channels that have a series.
const MAX_CHANNELS: usize = 100;

/// The time series that this node has sampled in the last hour. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct History(Arc<Mutex<AllSeries>>);

#[derive(Default)]
struct AllSeries {
    broker: Series,
    channels: BTreeMap<ChannelKey, Series>,
}

/// A hash of a channel's kind and name. It keeps the counters of 100,000 channels small.
type ChannelKey = u64;

#[derive(Default)]
struct Series(VecDeque<(Interval, Activity)>);

#[derive(Clone, Copy)]
struct Interval {
    /// In nanoseconds since the Unix epoch.
    end: u64,
    length: Duration,
}

/// The messages that were sent and delivered during an interval, and the backlog at its end.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Activity {
    sent: u64,
    delivered: u64,
    backlog: u64,
}

/// The counters of every channel at the last sample: messages sent and delivered.
type Counters = FixedHashMap<ChannelKey, (u64, u64)>;

impl History {
    pub(crate) fn of_broker(&self) -> Vec<Sample> {
        self.0.lock().broker.samples()
    }

    pub(crate) fn of_channel(&self, kind: Kind, name: &str) -> Vec<Sample> {
        self.0.lock().channels.get(&key(kind, name)).map(Series::samples).unwrap_or_default()
    }

    /// Takes samples, and evaluates `conditions` with each, until the future is dropped.
    pub(crate) async fn record(self, gateway: Gateway, reports: &ReportCache, conditions: &Conditions) {
        let mut trends = Trends::default();
        let session = gateway.session(Caller::default());
        let clock = &gateway.runtime().clock;
        let mut counters = Counters::default();
        let mut reporting = Vec::new();
        let mut sampled_at = clock.now();
        loop {
            let inventory = reports.inventory(&session).await;
            let nodes = Vec::from_iter(inventory.reports.nodes.keys().copied());
            let now = clock.now();
            let mut round = Round::new(&counters, self.0.lock().channels.keys().copied());
            // Growing the map would move all its entries at once.
            let channels = gateway.state().read_local(State::channel_count);
            round.counters.reserve(usize::try_from(channels).unwrap_or(0).max(counters.len()));
            let mut candidates = Candidates::default();
            let visit = |channel: ChannelFigures| {
                round.add(&channel);
                candidates.consider(&channel);
            };
            inventory.for_each(visit).await;
            // Counters jump when this node catches up, and when another node's part comes or goes.
            if nodes == reporting && !inventory.is_stale {
                let end = gateway.time().wall_time();
                self.0.lock().add(Interval { end, length: now.since(sampled_at) }, &mut round);
            }
            counters = round.counters;
            (reporting, sampled_at) = (if inventory.is_stale { Vec::new() } else { nodes }, now);
            trends.evaluate(&session, &inventory.reports, candidates, conditions).await;
            drop(inventory);
            clock.sleep(SAMPLE_INTERVAL).await;
        }
    }
}

/// The result of one scan of all channels.
struct Round<'a> {
    before: &'a Counters,
    counters: Counters,
    broker: Activity,
    /// The channels that already have a series. One that no longer exists stays `None`.
    tracked: BTreeMap<ChannelKey, Option<Activity>>,
    /// The busiest of the others, with their traffic.
    candidates: BinaryHeap<Reverse<(u64, ChannelKey, Activity)>>,
}

impl<'a> Round<'a> {
    fn new(before: &'a Counters, tracked: impl Iterator<Item = ChannelKey>) -> Self {
        Self {
            before,
            counters: Counters::default(),
            broker: Activity::default(),
            tracked: tracked.map(|key| (key, None)).collect(),
            candidates: BinaryHeap::new(),
        }
    }

    fn add(&mut self, channel: &ChannelFigures) {
        let backlog = if channel.kind == Kind::Queue { channel.waiting } else { 0 };
        self.add_counts(key(channel.kind, &channel.name), channel.sent(), channel.delivered(), backlog);
    }

    fn add_counts(&mut self, key: ChannelKey, sent: u64, delivered: u64, backlog: u64) {
        self.counters.insert(key, (sent, delivered));
        let (sent_before, delivered_before) = self.before.get(&key).copied().unwrap_or_default();
        let activity = Activity {
            sent: sent.saturating_sub(sent_before),
            delivered: delivered.saturating_sub(delivered_before),
            backlog,
        };
        self.broker.sent += activity.sent;
        self.broker.delivered += activity.delivered;
        self.broker.backlog += backlog;
        if let Some(tracked) = self.tracked.get_mut(&key) {
            *tracked = Some(activity);
        } else if activity != Activity::default() {
            self.candidates.push(Reverse((activity.sent + activity.delivered, key, activity)));
            if self.candidates.len() > MAX_CHANNELS {
                self.candidates.pop();
            }
        }
    }
}

impl AllSeries {
    fn add(&mut self, interval: Interval, round: &mut Round<'_>) {
        self.broker.push(interval, round.broker);
        let candidates = round.candidates.drain().map(|Reverse((_, key, activity))| (key, Some(activity)));
        for (key, activity) in std::mem::take(&mut round.tracked).into_iter().chain(candidates) {
            match activity {
                Some(activity) => self.channels.entry(key).or_default().push(interval, activity),
                None => drop(self.channels.remove(&key)),
            }
        }
        let mut by_traffic =
            Vec::from_iter(self.channels.iter().map(|(key, series)| (Reverse(series.traffic()), *key)));
        by_traffic.sort_unstable();
        for (_, key) in by_traffic.iter().skip(MAX_CHANNELS) {
            self.channels.remove(key);
        }
    }
}

impl Series {
    fn push(&mut self, interval: Interval, activity: Activity) {
        if self.0.len() == MAX_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back((interval, activity));
    }

    /// Returns the average traffic of a sample, in thousandths of a message, and the number of samples.
    fn traffic(&self) -> (u64, usize) {
        let messages: u64 = self.0.iter().map(|(_, activity)| activity.sent + activity.delivered).sum();
        (messages.saturating_mul(1000) / self.0.len().max(1) as u64, self.0.len())
    }

    fn samples(&self) -> Vec<Sample> {
        let sample = |(interval, activity): &(Interval, Activity)| {
            let rate = |count: u64| (count as f64 / interval.length.as_secs_f64() * 100.0).round() / 100.0;
            let sent = rate(activity.sent);
            let delivered = rate(activity.delivered);
            Sample { time: time::format(interval.end), sent, delivered, backlog: activity.backlog }
        };
        self.0.iter().map(sample).collect()
    }
}

fn key(kind: Kind, name: &str) -> ChannelKey {
    let mut hasher = DefaultHasher::new();
    (kind, name).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a sample from channels with these keys and counts of sent messages.
    fn sample(all: &mut AllSeries, counters: &mut Counters, channels: impl IntoIterator<Item = (u64, u64)>) {
        let mut round = Round::new(counters, all.channels.keys().copied());
        channels.into_iter().for_each(|(key, sent)| round.add_counts(key, sent, 0, 0));
        all.add(Interval { end: 0, length: SAMPLE_INTERVAL }, &mut round);
        *counters = round.counters;
    }

    #[test]
    fn a_deleted_channel_does_not_lower_the_rate() {
        let mut all = AllSeries::default();
        let mut counters = Counters::default();
        sample(&mut all, &mut counters, [(2, 1000), (1, 10)]);
        sample(&mut all, &mut counters, [(1, 30), (3, 5)]);
        assert_eq!(all.broker.samples().iter().map(|sample| sample.sent).collect::<Vec<_>>(), [101.0, 2.5]);
        assert_eq!(Vec::from_iter(all.channels.keys().copied()), [1, 3]);
    }

    #[test]
    fn history_keeps_an_hour_of_the_busiest_channels() {
        let mut all = AllSeries::default();
        let mut counters = Counters::default();
        for round in 1..=400 {
            sample(&mut all, &mut counters, (1..=300).map(|key| (key, key * round)));
        }
        assert_eq!(Vec::from_iter(all.channels.keys().copied()), Vec::from_iter(201..=300));
        assert!(all.channels.values().chain([&all.broker]).all(|series| series.0.len() == MAX_SAMPLES));
    }
}
