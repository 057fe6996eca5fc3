//! The consumer groups of all channels, with their lag.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use kubemq_broker::{Channel, ChannelId, Kind, Name, State, SubscriberKey};
use kubemq_gateway::Session;
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;

use super::{COUNT_TIMEOUT, Offset, Saved, partitioned};

/// For how many channels at once the other nodes count their subscriptions.
const CONCURRENT_COUNTS: usize = 100;

/// A consumer group on one channel.
#[derive(Clone, Debug)]
pub struct GroupFigures {
    /// The name of the group.
    pub name: String,
    /// The channel.
    pub channel: Arc<str>,
    /// Whether it has Kafka members or Kafka commits there.
    pub is_kafka: bool,
    /// Its progress, unless it has no offset yet.
    pub offset: Option<Offset>,
    /// The number of partitions with records in which a Kafka group has no offset.
    pub uncommitted_partitions: u64,
    /// The number of its members. Native ones are unknown until [`count_native_members`] adds them.
    pub members: Option<u64>,
}

impl GroupFigures {
    fn read(state: &State, channel: ChannelId, name: String) -> Option<Self> {
        let topic = state.channel_by_id(channel)?;
        let key = SubscriberKey::group(&Name::new(&name).ok()?);
        let active = state.kafka().groups().get(&name).filter(|group| group.consumes(topic.name()));
        let is_kafka =
            active.is_some() || state.kafka().partitions(topic).any(|it| it.channel().kafka().has_commit(&name));

        let mut figures = Self {
            name,
            channel: Arc::clone(topic.name()),
            is_kafka,
            offset: Saved::read(state, topic, &key).map(|saved| saved.offset()),
            uncommitted_partitions: 0,
            members: None,
        };
        if is_kafka {
            let uncommitted = state.kafka().partitions(topic).filter(|it| it.committed(&key).is_none());
            figures.uncommitted_partitions = uncommitted.filter(|it| it.records_from(0) > 0).count() as u64;
            figures.members = Some(active.map_or(0, |group| group.members.len() as u64));
        }

        Some(figures)
    }

    fn subscribes_natively(&self) -> bool {
        !self.is_kafka && self.offset.is_some_and(|offset| offset.partitions.is_none())
    }
}

/// Calls `visit` for each group on each channel that the caller may see, as of this node's state. The state is locked
/// for one group at a time, so that a long list does not delay the entries that wait to be applied.
pub async fn for_each(session: &Session, mut visit: impl FnMut(GroupFigures) + Send) {
    let state_reader = session.gateway().state();
    let mut active = state_reader.read_local(active_kafka_groups);
    let mut from = ChannelId(0);

    loop {
        let next = state_reader.read_local(|state| {
            let topic = state.channels_from(from).find(|channel| channel.kind() == Kind::EventsStore)?;
            Some((topic.id(), Arc::clone(topic.name()), groups_with_offsets(state, topic)))
        });
        let Some((id, channel, mut names)) = next else { return };
        from = ChannelId(id.0 + 1);

        if session.may_see(Kind::EventsStore, &channel) {
            names.extend(active.remove(&*channel).unwrap_or_default());
            for name in names {
                if let Some(figures) = state_reader.read_local(|state| GroupFigures::read(state, id, name)) {
                    visit(figures);
                }
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Adds the members of the native groups that subscribe to a whole channel. Returns the nodes that did not respond.
pub async fn count_native_members(session: &Session, groups: &mut [GroupFigures]) -> Vec<u64> {
    let native = groups.iter().filter(|group| group.subscribes_natively());
    let mut channels: Vec<Arc<str>> = native.map(|group| Arc::clone(&group.channel)).collect();
    channels.sort_unstable();
    channels.dedup();

    let mut missing = BTreeSet::new();
    for chunk in channels.chunks(CONCURRENT_COUNTS) {
        let mut requests = Vec::new();
        for channel in chunk {
            requests.push(session.gateway().inspector().subscription_counts(channel, COUNT_TIMEOUT));
        }
        let responses = join_all(requests).await;

        for (channel, counts) in chunk.iter().zip(responses) {
            for group in groups.iter_mut().filter(|group| group.channel == *channel && group.subscribes_natively()) {
                let all = counts.received.values().flatten();
                let own = all.filter(|(key, _)| key.is_group() && key.name() == group.name);
                let members: u64 = own.map(|(_, count)| *count).sum();
                group.members = Some(members);
            }
            missing.extend(counts.missing.into_keys());
        }
    }

    missing.into_iter().collect()
}

/// Returns the Kafka groups that have members, by topic.
fn active_kafka_groups(state: &State) -> BTreeMap<String, Vec<String>> {
    let mut by_topic = BTreeMap::<String, Vec<String>>::new();
    for (name, group) in state.kafka().groups().iter().filter(|(_, group)| !group.members.is_empty()) {
        for topic in &group.topics {
            by_topic.entry(topic.clone()).or_default().push(name.to_owned());
        }
    }

    by_topic
}

fn groups_with_offsets(state: &State, topic: &Channel) -> BTreeSet<String> {
    let own = topic.cursor_infos().filter(|cursor| cursor.is_group).map(|cursor| cursor.name);
    let names: BTreeSet<&str> = own.chain(partitioned::group_names(state, topic)).collect();

    names.into_iter().filter(|name| !name.starts_with(ONE_OFF_CLIENT_PREFIX)).map(str::to_owned).collect()
}
