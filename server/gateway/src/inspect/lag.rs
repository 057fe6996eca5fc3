//! The lag of subscribers to stored events, for channel lists and metrics.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kubemq_broker::{Channel, Kind, Name, Partition, State, SubscriberKey};
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;
use serde::Serialize;

/// The maximum number of subscribers reported per channel. The most recently active ones are chosen.
pub const MAX_REPORTED_SUBSCRIBERS: usize = 100;

/// The progress of one subscriber.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Lag {
    /// The client id of an individual subscriber, or the name of a consumer group.
    pub name: String,
    /// `client` or `group`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The sequence of the last event that it received.
    pub sequence: u64,
    /// The number of stored events that it has not received.
    pub lag: u64,
}

/// Returns the lag of a channel's subscribers, sorted by name. One-time subscribers are left out.
#[must_use]
pub fn lags(channel: &Channel) -> Vec<Lag> {
    if channel.kind() != Kind::EventsStore {
        return Vec::new();
    }
    let mut cursors: Vec<_> =
        channel.cursor_infos().filter(|cursor| !cursor.name.starts_with(ONE_OFF_CLIENT_PREFIX)).collect();
    cursors.sort_unstable_by_key(|cursor| Reverse(cursor.last_used));
    cursors.truncate(MAX_REPORTED_SUBSCRIBERS);

    let mut lags: Vec<Lag> = cursors
        .iter()
        .map(|cursor| Lag {
            name: cursor.name.to_owned(),
            kind: if cursor.is_group { "group" } else { "client" },
            sequence: cursor.after,
            lag: channel.waiting_after(cursor.after),
        })
        .collect();
    lags.sort_unstable();
    lags
}

/// Like [`lags`], for a partition. A Kafka group also has to read the records from before the topic grew.
#[must_use]
pub fn partition_lags(partition: &Partition<'_>) -> Vec<Lag> {
    let channel = partition.channel();
    let mut lags = lags(channel);
    for lag in lags.iter_mut().filter(|lag| lag.kind == "group" && channel.kafka().has_commit(&lag.name)) {
        lag.lag = partition.records_from(lag.sequence);
    }
    lags
}

/// Like [`lags`], and also with the groups that read the channel by partition, each with the sum of its lags.
#[must_use]
pub fn topic_lags(state: &State, channel: &Channel) -> Vec<Lag> {
    let mut all = lags(channel);
    if channel.kafka().partition_count() == 1 {
        return all;
    }
    let mut sums = BTreeMap::<String, u64>::new();
    for partition in state.kafka().partitions(channel) {
        for lag in partition_lags(&partition).into_iter().filter(|lag| lag.kind == "group") {
            *sums.entry(lag.name).or_default() += lag.lag;
        }
    }
    for (name, lag) in sums.into_iter().take(MAX_REPORTED_SUBSCRIBERS) {
        if Name::new(&name).is_ok_and(|group| reads_by_partition(state, channel, &SubscriberKey::group(&group))) {
            all.retain(|other| other.kind != "group" || other.name != name);
            all.push(Lag { name, kind: "group", sequence: channel.next_sequence().saturating_sub(lag + 1), lag });
        }
    }
    all.sort_unstable();
    all
}

/// Returns how many messages of a channel a group has not received. Where it has no offset, it has received none.
#[must_use]
pub fn backlog(state: &State, channel: &Channel, group: Option<&SubscriberKey>) -> u64 {
    if let Some(group) = group.filter(|group| reads_by_partition(state, channel, group)) {
        let offset = |partition: &Partition<'_>| partition.channel().cursor(group).unwrap_or(0);
        return state.kafka().partitions(channel).map(|partition| partition.records_from(offset(&partition))).sum();
    }
    let offset = group.and_then(|group| channel.cursor(group)).unwrap_or(0);
    channel.waiting_after(offset)
}

/// Returns whether a group's progress is in the partitions of a topic. An offset in the topic's own channel comes
/// first, unless Kafka members have taken over from the native ones that left it.
#[must_use]
pub fn reads_by_partition(state: &State, topic: &Channel, group: &SubscriberKey) -> bool {
    state.kafka().partition_channels(topic).any(|partition| partition.cursor(group).is_some())
        && (topic.cursor(group).is_none() || state.kafka().has_members(topic.name(), group))
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{Operation, Start};
    use kubemq_replica::testing::{apply_next, publish};

    use super::*;

    #[test]
    fn the_most_recently_active_subscribers_are_reported() {
        let mut state = State::default();
        let mut apply = |operation: Operation| {
            let _applied = apply_next(&mut state, &[operation]);
            state.channel(Kind::EventsStore, "e").map(lags).unwrap_or_default()
        };
        let channel = || Name::new("e").unwrap();
        let names = (0..=MAX_REPORTED_SUBSCRIBERS).map(|number| format!("c{number:03}"));
        for name in names.chain([format!("{ONE_OFF_CLIENT_PREFIX}x")]) {
            let reader = SubscriberKey::client(&Name::new(&name).unwrap());
            apply(Operation::OpenCursor { channel: channel(), subscriber: reader, start: Start::First });
        }
        let lags = apply(publish(Kind::EventsStore, "e", "event"));
        assert_eq!(lags.len(), MAX_REPORTED_SUBSCRIBERS);
        assert_eq!(lags[0], Lag { name: "c001".to_owned(), kind: "client", sequence: 0, lag: 1 });
    }
}
