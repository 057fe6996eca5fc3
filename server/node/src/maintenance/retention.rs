//! Retention of stored events by age, count and size, with defaults and per-channel rules, and retention of subscriber
//! offsets. See [`idle`](super::idle) for the channels themselves, and
//! [`shared_retention`](super::shared_retention) for members whose settings differ. Kafka topics add
//! [`topic_retention`](super::topic_retention).
//!
//! The leader checks every ten seconds and proposes what to trim. It removes whole ranges, oldest first, and reads the
//! log only to find the age of events, and [their sizes](super::size_cuts) where a limit cuts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{
    Channel, ChannelId, CutBlock, KafkaOperation, Kind, Measure, Operation, PACK_LEVEL, SizeCut, State, TopicExcess,
};
use serde::{Deserialize, Serialize};

use super::packing::MIN_PACK_BYTES;
use super::shared_retention::{MemberSettings, SharedRetention};
use super::size_cuts::{SizeCuts, block_after_packs};
use super::topic_retention::{PartitionedTopic, follow_topic, producer_expiry};
use crate::catalog::Catalog;
use crate::replication::entry_times::EntryTimes;
use crate::replication::replica::{Replica, Unavailable};
use crate::types::kafka::config::TopicConfig;
use crate::types::wildcard;

/// How often retention is enforced.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The backoff while a member has not published its settings.
const UNKNOWN_SETTINGS_BACKOFF: Duration = Duration::from_millis(500);

/// So many bytes of unpacked events do not count toward `retention.bytes`, because their compressed size is unknown.
const MAX_UNCOUNTED_BYTES: u64 = 64 << 20;

/// How long the records of the audit trail are kept.
const AUDIT_RETENTION: Duration = Duration::from_secs(90 * 24 * 3600);
/// The max size of the audit trail. Beyond it, the oldest records are removed early.
pub const MAX_AUDIT_BYTES: u64 = 1 << 30;
const AUDIT_LIMITS: RetentionLimits =
    RetentionLimits { age: Some(AUDIT_RETENTION), events: None, bytes: Some(MAX_AUDIT_BYTES) };

/// The retention limits of a channel. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionLimits {
    /// The maximum age of an event.
    pub age: Option<Duration>,
    /// The maximum number of events.
    pub events: Option<u64>,
    /// The maximum total size of the events, in bytes.
    pub bytes: Option<u64>,
}

/// What the configuration of a Kafka topic does to the retention of its channel.
#[derive(Clone, Copy, Debug)]
pub struct TopicRetention {
    /// The limits that are in force.
    pub limits: RetentionLimits,
    /// The limits that would apply without the configuration.
    pub unconfigured: RetentionLimits,
    /// The max size of each partition.
    pub partition_bytes: Option<u64>,
}

/// The retention settings of all channels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The default limits, which apply where a channel's rule sets none.
    pub defaults: RetentionLimits,
    /// Limits for channels whose names match a pattern. The first match applies.
    pub rules: Vec<(String, RetentionLimits)>,
    /// How long an unused subscriber offset is kept; it is then removed if it is no longer useful. `None` keeps offsets
    /// forever.
    pub offset_ttl: Option<Duration>,
    /// How long an empty, unused channel that was not created explicitly is kept. `None` keeps such channels forever.
    pub idle: Option<Duration>,
}

impl Default for Retention {
    fn default() -> Self {
        let week = Duration::from_secs(7 * 24 * 3600);
        let month = Duration::from_secs(30 * 24 * 3600);
        let day = Duration::from_secs(24 * 3600);
        let defaults = RetentionLimits { age: Some(week), ..RetentionLimits::default() };
        Self { defaults, rules: Vec::new(), offset_ttl: Some(month), idle: Some(day) }
    }
}

impl Retention {
    /// Returns the rule that applies to the channel with this name.
    #[must_use]
    pub fn rule_for(&self, channel: &str) -> Option<&(String, RetentionLimits)> {
        self.rules.iter().find(|(pattern, _)| wildcard::matches(pattern, channel))
    }

    /// Returns the limits of the channel with this name.
    #[must_use]
    pub fn limits_for(&self, channel: &str) -> RetentionLimits {
        self.limits_over(channel, self.defaults)
    }

    /// Like [`Retention::limits_for`], with other defaults.
    pub(super) fn limits_over(&self, channel: &str, defaults: RetentionLimits) -> RetentionLimits {
        let own = self.rule_for(channel).map(|(_, limits)| *limits).unwrap_or_default();
        RetentionLimits {
            age: own.age.or(defaults.age),
            events: own.events.or(defaults.events),
            bytes: own.bytes.or(defaults.bytes),
        }
    }
}

/// The facts about a channel that decide what to trim.
struct RetainedChannel {
    id: ChannelId,
    /// The sequence of the oldest event.
    first: u64,
    /// Whether that event is packed.
    is_packed: bool,
    /// The last sequence that the count limit removes.
    by_count: u64,
    by_size: SizeCut,
    /// What those two limits must remove beyond that, among packed events that only their packs can locate.
    rest: Option<PackedExcess>,
    /// What the topic's `retention.bytes` removes. Partitions follow the other limits, but not this one.
    excess: TopicExcess,
    age: Option<Duration>,
    /// What must be measured before the size limit removes packed events.
    block_after_packs: Option<CutBlock>,
}

struct PackedExcess {
    count: u64,
    bytes: u64,
    /// How many events compaction had removed when this was calculated.
    compacted: u64,
}

impl PackedExcess {
    fn after(channel: &Channel, limits: RetentionLimits, upto: u64) -> Option<Self> {
        if channel.packed_sequences().is_none() || upto >= channel.first_unpacked() {
            return None;
        }

        let removed = channel.packed_size_of(1..upto + 1);
        let excess = |held: u64, limit: Option<u64>| limit.map_or(0, |limit| held.saturating_sub(limit));
        Some(Self {
            count: excess(channel.waiting(), limits.events).saturating_sub(removed.count),
            bytes: excess(channel.waiting_bytes(), limits.bytes).saturating_sub(removed.bytes),
            compacted: channel.compacted(),
        })
    }
}

impl RetainedChannel {
    fn new(channel: &Channel, limits: RetentionLimits, excess: Option<TopicExcess>, cuts: &SizeCuts) -> Option<Self> {
        let first = channel.first_sequence()?;
        let block_after_packs = limits.bytes.and_then(|limit| block_after_packs(channel, limit));
        let limits =
            RetentionLimits { bytes: limits.bytes.map(|limit| cuts.corrected_limit(channel, limit)), ..limits };

        let by_count = limits.events.map_or(0, |events| channel.excess_over_count(events));
        let by_size = limits.bytes.map(|bytes| channel.excess_over(bytes)).unwrap_or_default();
        let excess = excess.unwrap_or_default();
        let is_packed = first < channel.first_unpacked();
        let rest = PackedExcess::after(channel, limits, by_count.max(by_size.upto));

        Some(Self {
            id: channel.id(),
            first,
            is_packed,
            by_count,
            by_size,
            rest,
            excess,
            age: limits.age,
            block_after_packs,
        })
    }

    /// Returns the last sequence that the count and size limits remove. In doubt, it removes less.
    async fn last_over_limits(&self, replica: &Replica) -> u64 {
        let upto = self.by_count.max(self.by_size.upto);
        let Some(PackedExcess { count, bytes, compacted }) = self.rest else { return upto };
        let exact = Box::pin(replica.packs().last_to_remove(self.id, upto, count, bytes)).await;

        let compacted_now = replica.dispatcher().read(|state| state.channel_by_id(self.id).map(Channel::compacted));
        exact.ok().filter(|_| compacted_now == Some(compacted)).unwrap_or(upto)
    }
}

/// Enforces retention until the node stops. Only a leader's proposals take effect.
pub(crate) async fn enforce_retention(replica: Replica, mut shared: SharedRetention) {
    let clock = replica.runtime().clock.clone();
    let mut oldest = OldestEvents::default();
    loop {
        Catalog::new(&replica).wait_until_active_leader().await;
        let Some(retention) = shared.of_members(&replica) else {
            clock.sleep(UNKNOWN_SETTINGS_BACKOFF).await;
            continue;
        };
        enforce_once(&replica, &retention, &mut oldest).await;
        clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Removes what has exceeded its limits by now.
pub(crate) async fn enforce_once(replica: &Replica, retention: &MemberSettings, oldest: &mut OldestEvents) {
    let retained = Box::pin(measure_channels(replica, retention, &mut oldest.size_cuts)).await;
    oldest.retain_only(&retained);

    let mut trims = Vec::new();
    for channel in &retained {
        let by_age = oldest.last_expired(replica, channel).await.unwrap_or_else(|error| {
            tracing::warn!(channel = channel.id.0, %error, "could not read the age of stored events; age-based retention of this channel will be retried");
            0
        });
        let mut upto = channel.excess.from_start.upto.max(by_age);
        let over_limits = channel.last_over_limits(replica).await;
        // If the index cannot be read, the topic keeps its events too, so that the next check finds them again.
        if over_limits >= channel.first
            && let Ok(partitions) = follow_topic(replica, channel.id, over_limits).await
        {
            trims.extend(partitions);
            upto = upto.max(over_limits);
        }
        trims.push((channel.id, upto));
    }

    let mut unheld = BTreeMap::new();
    for topic in replica.dispatcher().read(PartitionedTopic::all) {
        // The lookup may have to decode packs, so it is repeated only after a change.
        let upto = match oldest.unheld.remove(&topic.id) {
            Some((known, upto)) if known == topic => Ok(upto),
            _ => topic.last_unheld(replica).await,
        };
        if let Ok(upto) = upto {
            trims.push((topic.id, upto));
            unheld.insert(topic.id, (topic, upto));
        }
    }
    oldest.unheld = unheld;

    replica.dispatcher().read(|state| {
        trims.retain(|(id, upto)| {
            state.channel_by_id(*id).and_then(Channel::first_sequence).is_some_and(|first| first <= *upto)
        });
    });

    let mut operations = trim_operations(replica, trims, &retained).await;
    operations.extend(stale_offset_removals(replica, retention.offset_ttl()));
    operations.extend(producer_expiry(replica));

    if !operations.is_empty()
        && let Err(error) = replica.propose(operations).await
    {
        tracing::debug!(%error, "could not trim channels; will retry");
    }
}

/// Returns what each channel must drop, by the measured sizes of its events.
async fn measure_channels(replica: &Replica, retention: &MemberSettings, cuts: &mut SizeCuts) -> Vec<RetainedChannel> {
    let limits_for = |name: &str, config: &TopicConfig| retention.topic_limits(name, config);
    let will_pack = |topic: ChannelId| replica.packing().will_pack(topic);
    let read =
        |cuts: &SizeCuts| replica.dispatcher().read(|state| retained_channels(state, limits_for, will_pack, cuts));

    cuts.begin_check();
    let mut retained = read(cuts);

    let blocks: Vec<(ChannelId, CutBlock)> =
        retained.iter().filter_map(|it| Some((it.id, it.block_after_packs?))).collect();
    if !blocks.is_empty() {
        for (channel, block) in blocks {
            cuts.measure(replica, channel, block).await;
        }
        retained = read(cuts);
    }

    for channel in &mut retained {
        for cut in [&mut channel.by_size, &mut channel.excess.from_start, &mut channel.excess.after_split] {
            cuts.correct(replica, channel.id, cut).await;
        }
    }
    retained
}

/// Returns the operations that trim each channel once. A channel whose packs cannot be read now is left for the next check.
async fn trim_operations(replica: &Replica, trims: Vec<(ChannelId, u64)>, retained: &[RetainedChannel]) -> Vec<Bytes> {
    let mut furthest = BTreeMap::new();
    for (channel, upto) in trims {
        furthest.entry(channel).and_modify(|known: &mut u64| *known = upto.max(*known)).or_insert(upto);
    }

    let from_start = furthest.into_iter().map(|(channel, upto)| (channel, upto, Operation::Trim { channel, upto }));
    let after_split = retained.iter().filter_map(|it| {
        let upto = it.excess.last_after_split()?;
        Some((it.id, upto, KafkaOperation::TrimAfterSplit { topic: it.id, upto }.into()))
    });
    let all: Vec<(ChannelId, u64, Operation)> = from_start.chain(after_split).collect();

    let mut operations = Vec::new();
    for (channel, upto, trim) in all {
        if let Ok(preparation) = Box::pin(replica.packs().prepare_trim(channel, upto)).await {
            operations.extend(preparation.into_iter().chain([trim]).map(|operation| operation.to_bytes()));
        }
    }
    operations
}

fn retained_channels(
    state: &State,
    limits_for: impl Fn(&str, &TopicConfig) -> RetentionLimits,
    will_pack: impl Fn(ChannelId) -> bool,
    cuts: &SizeCuts,
) -> Vec<RetainedChannel> {
    let mut retained = Vec::new();
    for channel in state.channels(Kind::EventsStore) {
        let (config, _) = TopicConfig::read(state.documents(), channel.name());
        let limits = limits_for(channel.name(), &config);
        let partition_bytes = config.max_partition_bytes().flatten();
        let will_pack = || state.documents().level() >= PACK_LEVEL && will_pack(channel.id());
        let excess_of = |own: &Channel| partition_bytes.map(|limit| topic_excess(state, own, limit, will_pack()));
        retained.extend(RetainedChannel::new(channel, limits, excess_of(channel), cuts));

        let by_age = RetentionLimits { age: limits.age, ..RetentionLimits::default() };
        let partitions = state.partition_channels(channel);
        retained.extend(
            partitions.filter_map(|partition| RetainedChannel::new(partition, by_age, excess_of(partition), cuts)),
        );
    }

    retained.extend(state.audit_trail().and_then(|trail| RetainedChannel::new(trail, AUDIT_LIMITS, None, cuts)));
    retained
}

/// Returns what `retention.bytes` removes from the channel of a topic or of a partition.
fn topic_excess(state: &State, channel: &Channel, limit: u64, will_pack: bool) -> TopicExcess {
    let fills_a_pack = channel.unpacked_bytes() >= MIN_PACK_BYTES;

    // The limit measures packs, and only one of full size shows how much space the events will take.
    if will_pack && fills_a_pack && channel.packed_size().bytes < MIN_PACK_BYTES {
        return TopicExcess::default();
    }

    let is_estimated = fills_a_pack && channel.packed_sequences().is_some();
    let uncounted = if is_estimated { channel.unpacked_bytes().min(MAX_UNCOUNTED_BYTES) } else { 0 };
    state.topic_excess(channel, limit.saturating_add(channel.measure_unpacked(uncounted, Measure::Stored)))
}

/// Returns the operations that remove stale subscriber offsets.
fn stale_offset_removals(replica: &Replica, offset_ttl: Option<Duration>) -> Vec<Bytes> {
    let Some(offset_ttl) = offset_ttl else { return Vec::new() };
    let before = replica.time().0.saturating_sub(u64::try_from(offset_ttl.as_nanos()).unwrap_or(u64::MAX));
    replica.dispatcher().read(|state| {
        let channels = state.channels(Kind::EventsStore).chain(state.audit_trail());
        let channels = channels.flat_map(|channel| state.partition_channels(channel).chain([channel]));
        let channels = channels.filter(|channel| channel.stale_cursors(before) > 0);
        channels.map(|channel| Operation::RemoveStaleCursors { channel: channel.id(), before }.to_bytes()).collect()
    })
}

/// What earlier checks have learned. With it, a check reads a few events for each distinct age limit, however many
/// channels there are.
#[derive(Default)]
pub(crate) struct OldestEvents {
    /// The sequence and the entry of each channel's oldest event, whose index block may be evicted.
    entries: BTreeMap<ChannelId, (u64, u64)>,
    /// The sequence and the time of each channel's oldest event, if that is packed.
    packed_times: BTreeMap<ChannelId, (u64, u64)>,
    /// The last result of [`PartitionedTopic::last_unheld`] for each topic.
    unheld: BTreeMap<ChannelId, (PartitionedTopic, u64)>,
    times: EntryTimes,
    size_cuts: SizeCuts,
}

impl OldestEvents {
    fn retain_only(&mut self, retained: &[RetainedChannel]) {
        let ids: BTreeSet<ChannelId> = retained.iter().map(|channel| channel.id).collect();
        self.entries.retain(|id, _| ids.contains(id));
        self.packed_times.retain(|id, _| ids.contains(id));
    }

    /// Returns the sequence of the last event that is too old, or 0 if there is none.
    async fn last_expired(&mut self, replica: &Replica, channel: &RetainedChannel) -> Result<u64, Unavailable> {
        let Some(age) = channel.age else { return Ok(0) };
        let limit = replica.time().0.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX));
        if channel.is_packed {
            return self.last_expired_packed(replica, channel, limit).await;
        }

        let oldest_entry = match self.entries.get(&channel.id) {
            Some((first, entry)) if *first == channel.first => *entry,
            _ => {
                // If the event was already trimmed, check again next time.
                let Some(oldest) = replica.index().message(channel.id, channel.first).await? else { return Ok(0) };
                self.entries.insert(channel.id, (channel.first, oldest.entry));
                oldest.entry
            }
        };
        if self.times.bracket(replica.log(), limit).from.is_some_and(|from| oldest_entry >= from) {
            return Ok(0);
        }

        Ok(replica.index().search_by_time(channel.id, limit, &mut self.times).await? - 1)
    }

    /// Once a pack has started to expire, a search decodes it. So there is one only when its next event has expired.
    async fn last_expired_packed(
        &mut self,
        replica: &Replica,
        channel: &RetainedChannel,
        limit: u64,
    ) -> Result<u64, Unavailable> {
        if self.packed_times.get(&channel.id).is_some_and(|(first, time)| *first == channel.first && *time >= limit) {
            return Ok(0);
        }

        let first_kept = replica.index().search_by_time(channel.id, limit, &mut self.times).await?;
        if first_kept > 1
            && let Some(time) = replica.index().stored_at(channel.id, first_kept).await?
        {
            self.packed_times.insert(channel.id, (first_kept, time));
        }
        Ok(first_kept - 1)
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{Name, SubscriberKey};
    use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
    use kubemq_proto::kubemq::{Event, Subscribe};
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::node::Options;
    use crate::node::tests::{options, start_with};

    #[test]
    fn the_first_matching_rule_applies_and_falls_back_to_the_defaults() {
        let limits = |age: u64, events: u64, bytes: u64| {
            let some = |value: u64| (value > 0).then_some(value);
            RetentionLimits { age: some(age).map(Duration::from_secs), events: some(events), bytes: some(bytes) }
        };
        let rules = [("a.*", limits(0, 5, 0)), ("a.b", limits(1, 1, 1)), ("x", limits(7, 0, 9))];
        let rules = rules.map(|(pattern, limits)| (pattern.to_owned(), limits)).to_vec();
        let retention = Retention { defaults: limits(60, 100, 0), rules, ..Retention::default() };
        assert_eq!(retention.limits_for("a.b"), limits(60, 5, 0));
        assert_eq!(retention.limits_for("x"), limits(7, 100, 9));
        assert_eq!(retention.limits_for("y"), limits(60, 100, 0));
    }

    #[test]
    fn the_audit_trail_has_its_own_retention() {
        let channel = Name::new(kubemq_broker::AUDIT_CHANNEL).unwrap();
        let message = vec![0; 1 << 20].into();
        let record = Operation::Publish {
            kind: Kind::EventsStore,
            channel,
            delay_ms: 0,
            expiration_ms: 0,
            options: None,
            message,
        };
        let mut operations = vec![record.to_bytes(); (MAX_AUDIT_BYTES >> 20) as usize + 3];
        operations[0] = Operation::Raise { level: kubemq_broker::NEWEST_LEVEL }.to_bytes();
        let batch = kubemq_broker::BatchView { origin: 1, epoch: 1, number: 1, first_part: 1, operations: &operations };
        let mut state = State::default();
        let _applied = state.apply(1, 1, &[batch]);
        let defaults = RetentionLimits { age: None, events: Some(1), bytes: None };
        let retained = retained_channels(&state, |_, _| defaults, |_| false, &SizeCuts::default());
        assert_eq!((retained[0].by_size.upto, retained[0].age), (2, Some(AUDIT_RETENTION)));
    }

    fn subscribe(client: &str, from: EventsStoreType) -> Subscribe {
        Subscribe {
            subscribe_type_data: SubscribeType::EventsStore as i32,
            client_id: client.to_owned(),
            channel: "e".to_owned(),
            events_store_type_data: from as i32,
            ..Subscribe::default()
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn offsets_expire_only_for_disconnected_subscribers() {
        let all = RetentionLimits { events: Some(1), ..RetentionLimits::default() };
        let retention = Retention { defaults: all, offset_ttl: Some(Duration::from_secs(4)), ..Retention::default() };
        let node = start_with(Options { retention, ..options() }, &MemoryDisk::default()).await;
        let session = node.session();
        let subscribed = async |client: &str| {
            let subscribe = subscribe(client, EventsStoreType::StartFromFirst);
            session.kubemq().subscribe_stored(&subscribe).await.unwrap()
        };
        // Neither subscriber consumes anything. One leaves and the other stays.
        drop(subscribed("gone").await);
        let stays = subscribed("stays").await;
        for _ in 0..3 {
            let event = Event {
                client_id: "c".to_owned(),
                channel: "e".to_owned(),
                body: "x".into(),
                store: true,
                ..Event::default()
            };
            assert!(session.kubemq().send_event(event).await.unwrap().sent);
        }
        let clock = &node.replica().runtime().clock;
        let offset = |client: &str| {
            let subscriber = SubscriberKey::client(&Name::new(client).unwrap());
            node.replica().dispatcher().read(|state| state.channel(Kind::EventsStore, "e").unwrap().cursor(&subscriber))
        };
        assert_eq!((offset("gone"), offset("stays")), (Some(0), Some(0)));
        let removed = async {
            while offset("gone").is_some() {
                clock.sleep(Duration::from_millis(20)).await;
            }
        };
        clock.timeout(Duration::from_secs(60), removed).await.unwrap();
        assert_eq!(offset("stays"), Some(0), "the subscriber is still connected");
        drop(stays);
        node.stop().await;
    }
}
