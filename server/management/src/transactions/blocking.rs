//! Which transactions hold readers back, and which readers and events wait behind them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Channel, Kind, Name, OpenTransaction, Partition, State, SubscriberKey};
use kubemq_gateway::Session;
use kubemq_gateway::inspect::lag::reads_by_partition;
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;

use super::{TransactionKey, age_of, open_keys};
use crate::offsets::SubscriberName;

/// A transaction is reported as holding readers back once it has been open for this long.
pub const MIN_BLOCKING_AGE: Duration = Duration::from_secs(30);

/// A transaction that has been open for [`MIN_BLOCKING_AGE`], and holds back readers of a topic.
#[derive(Clone, Debug)]
pub struct Blocker {
    /// The topic, or the partition's channel if a subscriber reads that.
    pub channel: Arc<str>,
    /// The transactional id, if the caller may see it.
    pub id: Option<Arc<str>>,
    /// How long it has been open.
    pub age: Duration,
    /// How long it may stay open.
    pub timeout: Duration,
    producer: u64,
}

impl Blocker {
    /// Returns `None` if the transaction has ended.
    fn new(session: &Session, key: TransactionKey, channel: Arc<str>) -> Option<Self> {
        let is_visible = key.visible_topics(session).is_some();
        let now = session.gateway().time().now().0;

        key.read(session, |_, id, open| Self {
            channel,
            id: is_visible.then(|| Arc::clone(&id.name)),
            age: age_of(open, now),
            timeout: Duration::from_millis(id.timeout_ms.into()),
            producer: key.producer,
        })
    }
}

/// Returns the blockers of the topics that the caller may see, the oldest first.
#[must_use]
pub fn blockers(session: &Session) -> Vec<Blocker> {
    let mut all = Vec::new();
    for key in open_keys(session, MIN_BLOCKING_AGE) {
        // The transaction may have ended since it was listed.
        let Some(topics) = key.read(session, |state, _, open| blocked_topics(state, key.producer, open)) else {
            continue;
        };

        for topic in topics {
            if session.may_see(Kind::EventsStore, &topic) {
                all.extend(Blocker::new(session, key, topic));
            }
        }
    }
    all
}

/// Returns the topics in which this producer's transaction is the one that holds readers back.
fn blocked_topics(state: &State, producer: u64, open: &OpenTransaction) -> BTreeSet<Arc<str>> {
    let mut topics = BTreeSet::new();
    for (topic_id, number) in open.partitions() {
        if let Some(topic) = state.kafka().topic_by_id(topic_id)
            && let Some(partition) = state.kafka().partition(topic, number)
            && let Some(channel) = partition.blocked_channel()
            && channel.kafka().blocking_producer() == Some(producer)
        {
            topics.insert(Arc::clone(topic.name()));
        }
    }
    topics
}

/// Returns the old transactions that have sent an offset, oldest first, each with the group of one such offset. Until
/// the transaction ends, a consumer of that group cannot learn where to start.
#[must_use]
pub fn offset_blockers(session: &Session) -> Vec<(Blocker, String)> {
    let blocker_of = |key: TransactionKey| {
        let groups = key.read(session, |state, _, open| pending_groups(state, open))?;
        let (topic, group) = groups.into_iter().find(|(topic, _)| session.may_see(Kind::EventsStore, topic))?;
        Some((Blocker::new(session, key, topic)?, group))
    };

    open_keys(session, MIN_BLOCKING_AGE).into_iter().filter_map(blocker_of).collect()
}

/// Returns the topics of a transaction's offsets, each with one of their groups.
fn pending_groups(state: &State, open: &OpenTransaction) -> BTreeMap<Arc<str>, String> {
    let mut groups = BTreeMap::new();
    for (topic, partition, group) in open.offsets() {
        // An ordinary commit replaces a pending offset.
        if let Some(topic) = state.kafka().topic_by_id(topic)
            && state
                .kafka()
                .partition(topic, partition)
                .is_some_and(|it| it.channel().kafka().has_pending_offset(group))
        {
            groups.entry(Arc::clone(topic.name())).or_insert_with(|| group.to_owned());
        }
    }
    groups
}

/// Returns the blocker behind which a native subscriber waits, if the caller may see the channel.
#[must_use]
pub fn blocker_of(session: &Session, name: &str, subscriber: &SubscriberName) -> Option<Blocker> {
    let subscriber = subscriber.key()?;
    if !session.may_see(Kind::EventsStore, name) {
        return None;
    }

    let key = session.gateway().state().read_local(|state| {
        let channel = state.channel(Kind::EventsStore, name)?;
        let producer = channel.kafka().blocking_producer()?;
        let offset = channel.cursor(&subscriber)?;
        if !is_waiting(channel, offset) {
            return None;
        }

        TransactionKey::of(state.kafka().transactions().of_producer(producer)?)
    })?;

    Blocker::new(session, key, name.into()).filter(|blocker| blocker.age >= MIN_BLOCKING_AGE)
}

/// Returns the subscribers and groups that have read a topic or a partition up to its blocker. The broker does not know
/// the position of a Kafka consumer without a group.
#[must_use]
pub fn waiting_readers(session: &Session, blocker: &Blocker) -> BTreeSet<SubscriberName> {
    let is_blocked = |channel: &Channel| channel.kafka().blocking_producer() == Some(blocker.producer);

    session.gateway().state().read_local(|state| {
        let Some(topic) = state.kafka().topic(&blocker.channel) else { return BTreeSet::new() };

        // A reader may wait in many partitions, so its name is copied only at the end.
        let mut readers = BTreeSet::new();
        if is_blocked(topic) {
            readers.extend(waiting_cursors(topic, topic));
        }

        let groups = state.kafka().groups().iter().filter(|(_, group)| group.consumes(topic.name()));
        let groups: Vec<&str> = groups.map(|(name, _)| name).collect();
        for partition in state.kafka().partitions(topic) {
            let Some(blocked) = partition.blocked_channel() else { continue };
            if !is_blocked(blocked) {
                continue;
            }

            readers.extend(waiting_cursors(partition.channel(), blocked));

            // A group that is blocked at its first record has committed nothing, so it has no cursor to be found by.
            let uncommitted = groups.iter().filter(|group| !partition.channel().kafka().has_commit(group));
            readers.extend(uncommitted.map(|&name| Reader { is_group: true, name }));
        }

        readers
            .into_iter()
            .map(|Reader { is_group, name }| SubscriberName { is_group, name: name.to_owned() })
            .collect()
    })
}

/// A subscriber or a group, with its name borrowed from the state.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Reader<'a> {
    is_group: bool,
    name: &'a str,
}

/// Returns the readers whose cursors in `channel` have reached the oldest open transaction in `blocked`.
fn waiting_cursors<'a>(channel: &'a Channel, blocked: &'a Channel) -> impl Iterator<Item = Reader<'a>> {
    let cursors = channel.cursor_infos().filter(|cursor| !cursor.name.starts_with(ONE_OFF_CLIENT_PREFIX));

    cursors
        .filter(|cursor| is_waiting(blocked, cursor.after))
        .map(|cursor| Reader { is_group: cursor.is_group, name: cursor.name })
}

/// Returns whether a reader at `offset` has read everything before the oldest open transaction, and nothing of it. A
/// consumer with `read_uncommitted` may be past that point, and does not wait.
fn is_waiting(channel: &Channel, offset: u64) -> bool {
    offset < channel.stable_sequence() && channel.last_stable_event() <= Some(offset)
}

/// Counts the events of a channel from the first record of its oldest open transaction on.
#[must_use]
pub fn withheld_events(channel: &Channel) -> u64 {
    if channel.kafka().blocking_producer().is_none() {
        return 0;
    }

    channel.waiting_after(channel.stable_sequence() - 1)
}

/// Returns the part of a group's lag in a channel that it cannot read until a transaction ends.
#[must_use]
pub fn withheld_from_group(state: &State, channel: &Channel, group: &str) -> u64 {
    let Ok(group) = Name::new(group).map(|name| SubscriberKey::group(&name)) else { return 0 };

    if !reads_by_partition(state, channel, &group) {
        let is_held_back = channel.cursor(&group).is_some_and(|offset| offset < channel.stable_sequence());
        return if is_held_back { withheld_events(channel) } else { 0 };
    }

    let is_held_back = |partition: &Partition<'_>| {
        partition.channel().cursor(&group).is_some_and(|offset| offset <= partition.stable_offset())
    };
    state
        .kafka()
        .partitions(channel)
        .filter(is_held_back)
        .map(|partition| partition.records_from(partition.stable_offset()))
        .sum()
}
