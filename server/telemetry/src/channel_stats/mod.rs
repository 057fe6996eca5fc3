//! The statistics of all channels, for a scrape.
//!
//! They are read in slices under the dispatcher's lock, which every message waits for, and a node may have a million channels.
//! That is why this part of the metrics is in the optimized crate.

mod sums;

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::{Channel, DropReason, Kind, Totals};
use kubemq_gateway::Gateway;
use kubemq_gateway::inspect::Backlog;
use kubemq_gateway::inspect::lag::{Lag, lags, partition_lags};
use kubemq_gateway::pubsub::Pattern;
use kubemq_replica::dispatch::View;
use kubemq_status::Sizes;
use kubemq_status::traffic::{TEMPORARY, TrafficCounts, TrafficKind, queue_label};

pub use self::sums::Sums;

/// The max number of channels with their own label. The rest are summed under one label, to bound the size of a scrape.
pub const MAX_LABELED_CHANNELS: usize = 1_000;
/// The label under which the remaining channels are summed.
pub const OTHER_LABEL: &str = "_other";
/// The max number of events store subscribers with their own label. The rest are summed.
pub const MAX_LABELED_SUBSCRIBERS: usize = 1_000;

/// The statistics of one channel, or the sum of those without a label of their own.
#[derive(Clone, Debug, Default)]
pub struct ChannelStats {
    /// Messages that have expired.
    pub expired: u64,
    /// Messages moved to a dead-letter channel.
    pub dead_lettered: u64,
    /// Messages returned for redelivery.
    pub redelivered: u64,
    /// Events that compaction has removed.
    pub compacted: u64,
    /// The size of the stored messages.
    pub sizes: Sizes,
    /// Messages that are currently delayed.
    pub delayed: u64,
    /// Messages that are stored and not yet settled.
    pub waiting: u64,
    /// Messages that wait for their next delivery after a failed one.
    pub backing_off: u64,
    /// Messages that wait for an earlier one of their key. [`StateStats::count_backlogs`] sets this.
    pub behind_key: u64,
    /// The number of paused queues.
    pub paused: u64,
    /// The number of paused keys.
    pub paused_keys: u64,
    /// Messages that a limit, a wait or the pause of a key holds back. Only the leader counts them.
    pub limited: u64,
    /// The number of queues in which more consumers would not help for that reason. Only the leader counts them.
    pub limited_queues: u64,
    /// The queues that have keys or restrictions.
    pub uncounted: Vec<UncountedQueue>,
    /// Current subscriptions.
    pub subscribers: u64,
    /// The age of the oldest message, if known.
    pub oldest: Option<Duration>,
}

/// A queue whose keys have not been scanned yet.
#[derive(Clone, Copy, Debug)]
pub struct UncountedQueue {
    backlog: Backlog,
    in_flight: u64,
    has_waiting_poll: bool,
}

/// The lag of events store subscribers, in events, by channel, name and type.
pub(crate) type SubscriberLags = BTreeMap<(String, String, &'static str), u64>;

fn add_lags(all: &mut SubscriberLags, channel: &str, lags: Vec<Lag>) {
    for Lag { name, kind, lag, .. } in lags {
        let is_named = channel != OTHER_LABEL && all.len() < MAX_LABELED_SUBSCRIBERS;
        let key = if is_named {
            (channel.to_owned(), name, kind)
        } else {
            (OTHER_LABEL.to_owned(), OTHER_LABEL.to_owned(), "")
        };
        *all.entry(key).or_default() += lag;
    }
}

/// Monotonic sums of the per-channel counters, which the state discards when a channel is removed.
#[derive(Default)]
pub struct ChannelSums {
    queues: Sums<4>,
    events_store: Sums<4>,
}

/// The statistics of the replicated state and the dispatcher at one point in time.
#[derive(Clone, Debug, Default)]
pub struct StateStats {
    /// The queues, by label.
    pub queues: BTreeMap<String, ChannelStats>,
    /// The events store channels, by label.
    pub events_store: BTreeMap<String, ChannelStats>,
    /// Queue messages that were dropped without being processed.
    pub drops: Vec<(String, DropReason, u64)>,
    /// How far each subscriber is behind.
    pub lags: SubscriberLags,
    /// What clients sent and received.
    pub traffic: TrafficCounts,
    /// Channels of all kinds.
    pub channels: u64,
    /// Delayed messages that are not yet released.
    pub timers: u64,
    /// The bytes of memory that the index uses.
    pub index_memory: u64,
    /// Queue messages that are delivered but not yet settled.
    pub in_flight: u64,
    /// Consumers that wait for queue messages.
    pub polls: u64,
    /// Events prefetched for connections.
    pub prefetched_events: u64,
}

impl StateStats {
    /// Reads the statistics and updates the sums.
    pub async fn read(gateway: &Gateway, sums: &mut ChannelSums) -> Self {
        let mut lags = SubscriberLags::new();
        let queues = read_channels(gateway, Kind::Queue, &mut sums.queues, &mut lags).await;
        let events_store = read_channels(gateway, Kind::EventsStore, &mut sums.events_store, &mut lags).await;

        gateway.state().view(|view| Self {
            queues,
            events_store,
            drops: view.drops().map(|(queue, reason, count)| (queue.to_owned(), reason, count)).collect(),
            lags,
            traffic: read_traffic(view, gateway),
            channels: view.state().channel_count(),
            timers: view.state().timer_count(),
            index_memory: view.state().index_bytes(),
            in_flight: view.in_flight().0 as u64,
            polls: view.polls() as u64,
            prefetched_events: view.waiting_events() as u64,
        })
    }

    /// Adds the counts that take too long for one turn under the dispatcher's lock.
    pub async fn count_backlogs(&mut self, gateway: &Gateway) {
        // A follower does not know all messages in flight, nor the waiting polls.
        let is_leader = gateway.leadership().is_leader();

        for stats in self.queues.values_mut() {
            for UncountedQueue { mut backlog, in_flight, has_waiting_poll } in std::mem::take(&mut stats.uncounted) {
                backlog.count_keys(gateway.inspector()).await;
                tokio::task::coop::consume_budget().await;
                let counts = backlog.counts(in_flight);

                stats.behind_key += counts.behind_key;
                if is_leader {
                    stats.limited += counts.limited;
                    stats.limited_queues += u64::from(backlog.is_only_limited(in_flight, has_waiting_poll));
                }
            }
        }
    }
}

/// Returns the statistics of one kind by label. Server-named queues share one label, and take none from other queues.
async fn read_channels(
    gateway: &Gateway,
    kind: Kind,
    sums: &mut Sums<4>,
    all_lags: &mut SubscriberLags,
) -> BTreeMap<String, ChannelStats> {
    let now = gateway.time().now().0;
    let mut all = BTreeMap::<String, ChannelStats>::new();
    let mut named = 0;

    sums.start_scrape();
    let scan = gateway.state().scan(kind).for_each(|view, channel| {
        let label: &str = if kind == Kind::Queue { queue_label(channel.name()) } else { channel.name() };
        named += usize::from(label != TEMPORARY);
        let label = if named <= MAX_LABELED_CHANNELS || label == TEMPORARY { label } else { OTHER_LABEL };

        let Totals { expired, dead_lettered, redelivered, .. } = *channel.totals();
        sums.add(channel.name(), label, [expired, dead_lettered, redelivered, channel.packs().compacted()]);

        // Look up first, to avoid allocating the label when the entry already exists.
        let stats = match all.get_mut(label) {
            Some(stats) => stats,
            None => all.entry(label.to_owned()).or_default(),
        };
        stats.add(view, channel, now);
        if kind == Kind::EventsStore {
            stats.add_subscribers(view, channel, label, all_lags);
        }
    });
    scan.await;
    sums.finish_scrape();

    for (label, stats) in &mut all {
        [stats.expired, stats.dead_lettered, stats.redelivered, stats.compacted] = sums.for_label(label);
    }
    all
}

impl ChannelStats {
    fn add(&mut self, view: &View<'_>, channel: &Channel, now: u64) {
        self.delayed += channel.totals().delayed;
        self.waiting += channel.waiting();
        self.sizes.add(Sizes::of(channel));
        self.paused += u64::from(view.is_paused(channel.id()));

        let backlog = Backlog::of(view, channel, now);
        self.backing_off += backlog.backing_off;
        self.paused_keys += backlog.paused_keys;
        if backlog.has_keys() || backlog.is_restricted() {
            let in_flight = view.in_flight_count(channel.id());
            let has_waiting_poll = view.has_waiting_poll(channel.id());
            self.uncounted.push(UncountedQueue { backlog, in_flight, has_waiting_poll });
        }
    }

    fn add_subscribers(&mut self, view: &View<'_>, topic: &Channel, label: &str, all_lags: &mut SubscriberLags) {
        self.subscribers += view.subscriber_count(topic.name()) as u64;
        add_lags(all_lags, label, lags(topic));

        for partition in view.state().kafka().partitions(topic).filter(|it| it.channel().is_partition()) {
            let partition_name: &str = partition.channel().name();
            self.subscribers += view.subscriber_count(partition_name) as u64;
            let label = if label == OTHER_LABEL { OTHER_LABEL } else { partition_name };
            add_lags(all_lags, label, partition_lags(&partition));
        }
    }
}

fn read_traffic(view: &View<'_>, gateway: &Gateway) -> TrafficCounts {
    let pubsub = gateway.pubsub();
    gateway.traffic().snapshot(|pattern, channel| match pattern {
        TrafficKind::Messages(Kind::Events) => pubsub.is_counted_by_name(Pattern::Events, channel),
        TrafficKind::Messages(Kind::Commands) => pubsub.is_counted_by_name(Pattern::Commands, channel),
        TrafficKind::Messages(Kind::Queries) => pubsub.is_counted_by_name(Pattern::Queries, channel),
        TrafficKind::Messages(kind @ (Kind::Queue | Kind::EventsStore | Kind::Exchange)) => {
            view.state().channel(kind, channel).is_some()
        }
        TrafficKind::Responses => true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_beyond_the_label_limit_are_summed() {
        let mut all = SubscriberLags::new();
        for number in 0..MAX_LABELED_SUBSCRIBERS + 5 {
            add_lags(&mut all, "log", vec![Lag { name: number.to_string(), kind: "client", sequence: 0, lag: 2 }]);
        }
        assert_eq!(
            (all.len(), all[&(OTHER_LABEL.to_owned(), OTHER_LABEL.to_owned(), "")]),
            (MAX_LABELED_SUBSCRIBERS + 1, 10)
        );
    }
}
