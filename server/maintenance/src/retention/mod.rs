//! Retention of stored events by age, count and size, with defaults and per-channel rules, and retention of subscriber
//! offsets and producer states. See `idle` for the channels themselves, `holders` for the events that the default age
//! spares, `copies` for those that a mirror keeps, and `shared` for members whose settings differ.
//!
//! Every ten seconds, the leader takes a view of each topic. One pure function makes the decision what to trim. Where
//! the view has no exact figure, it asks for a lookup in the index or the log.
//!
//! Of offloaded events, only the blocks at a cut are downloaded. If the bucket fails or is slow, the topic is cut between
//! blocks instead, which its directories suffice for.

mod copies;
mod decision;
mod holders;
mod lookup;
pub(crate) mod shared;
mod view;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, KafkaOperation, Kind, Operation, State};
use kubemq_formats::topics::config::TopicConfig;
use kubemq_policy::pattern_list::PatternList;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::reads::{EXACT_LOOKUP_TIMEOUT, Precision};
use kubemq_replica::{ClusterClock, Leadership, MessageStore, NodeStatus, Proposer, Replica, Unavailable};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::report::SparedEvents;
use serde::{Deserialize, Serialize};
use tokio::task::coop::consume_budget;

use self::decision::{Answers, Decision, Question, decide};
use self::holders::Holders;
use self::lookup::Lookups;
pub use self::shared::{DOCUMENT, MemberRetention, MemberSettings, SharedRetention};
use self::view::{Revision, TopicView};

/// How often retention is enforced.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The backoff while a member has not published its settings.
const UNKNOWN_SETTINGS_BACKOFF: Duration = Duration::from_millis(500);

/// How long a node leads before it lets offsets lapse. After an outage or a hold, subscribers need time to return.
const LAPSE_DELAY: Duration = Duration::from_secs(60);
/// The max number of channels with spared events that are reported.
const MAX_REPORTED_CHANNELS: usize = 100;

/// With more partitions, offloaded events are always cut between blocks. An exact cut would download most of an object.
const MAX_EXACT_PARTITIONS: usize = 16;

/// How long the state of an idempotent producer is kept after its last batch.
pub const PRODUCER_TTL: Duration = Duration::from_secs(24 * 3600);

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
#[derive(Clone, Copy, Debug, Default)]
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
    /// Whether the default age was not configured, and so spares the events that a saved offset has not read.
    #[serde(default)]
    pub spares_unread: bool,
    /// Limits for channels whose names match a pattern. The first match applies.
    pub rules: PatternList<RetentionLimits>,
    /// How long an unused subscriber offset is kept; it is then removed if it is no longer useful. `None` keeps offsets
    /// forever.
    pub offset_ttl: Option<Duration>,
    /// How long an empty, unused channel that was not created explicitly is kept. `None` keeps such channels forever.
    pub idle: Option<Duration>,
    /// The age from which events move to the bucket, where a channel's rule sets none. `None` keeps them on the disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offload_after: Option<Duration>,
}

impl Default for Retention {
    fn default() -> Self {
        let week = Duration::from_secs(7 * 24 * 3600);
        let month = Duration::from_secs(30 * 24 * 3600);
        let day = Duration::from_secs(24 * 3600);
        let defaults = RetentionLimits { age: Some(week), ..RetentionLimits::default() };
        Self {
            defaults,
            spares_unread: true,
            rules: PatternList::default(),
            offset_ttl: Some(month),
            idle: Some(day),
            offload_after: None,
        }
    }
}

impl Retention {
    /// Returns the rule that applies to the channel with this name.
    #[must_use]
    pub fn rule_for(&self, channel: &str) -> Option<&(String, RetentionLimits)> {
        self.rules.first_match(channel)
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

/// Removes the stored events, offsets and producers that have exceeded their limits.
#[doc(hidden)]
pub struct RetentionEnforcer {
    clock: Clock,
    time: ClusterClock,
    leadership: SyncArc<Leadership>,
    shared_state: SharedState,
    catalog: Catalog,
    messages: MessageStore,
    proposer: Proposer,
    node_status: NodeStatus,
}

impl RetentionEnforcer {
    /// Returns the task that trims the stored events of `replica`.
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            leadership: replica.leadership().clone(),
            shared_state: replica.shared_state().clone(),
            catalog: Catalog::new(replica),
            messages: replica.messages(),
            proposer: replica.proposer(),
            node_status: replica.status(),
        }
    }

    /// Enforces retention until the node stops. Only a leader's proposals take effect.
    pub async fn run(self, mut shared: MemberRetention) {
        let clock = &self.clock;
        let mut known = RetentionCache::default();
        let catalog = &self.catalog;
        let mut active_since = None;
        loop {
            if !self.leadership.is_leader() || catalog.is_on_hold() {
                active_since = None;
                self.node_status.spared_events().lock().clear();
            }
            catalog.wait_until_active_leader().await;
            let active_for = clock.now().since(*active_since.get_or_insert(clock.now()));

            let Some(mut retention) = shared.of_members() else {
                clock.sleep(UNKNOWN_SETTINGS_BACKOFF).await;
                continue;
            };
            if retention.offset_ttl().is_some_and(|ttl| active_for < ttl.min(LAPSE_DELAY)) {
                retention = retention.keeping_offsets();
            }

            self.enforce_once(&retention, &mut known, self.time.now().0).await;
            clock.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Removes what has exceeded its limits at the cluster time `now`.
    pub async fn enforce_once(&self, retention: &MemberSettings, known: &mut RetentionCache, now: u64) {
        let (decisions, offloaded) = self.decide_local_trims(retention, known, now).await;

        let mut operations = Vec::new();
        for (topic, decision) in decisions {
            match trim_operations(&self.messages, &topic, decision).await {
                Ok(trims) => operations.extend(trims),
                Err(error) => report_failed_read(topic.own.id, &error),
            }
            consume_budget().await;
        }
        operations.extend(self.stale_offset_removals(retention.offset_ttl(), now).await);
        operations.extend(self.producer_expiry(now));
        self.propose(operations).await;

        if !offloaded.is_empty() {
            let operations = Box::pin(self.offloaded_trims(known, offloaded)).await;
            self.propose(operations).await;
        }

        let mut operations = Vec::new();
        let topics = self.shared_state.scan(Kind::EventsStore);
        topics.for_each(|view, topic| operations.extend(gap_trims(view.state(), topic, retention, now))).await;
        self.propose(operations).await;

        let spared = self.describe_spared(retention, known, now).await;
        *self.node_status.spared_events().lock() = spared;
    }

    /// Returns the decisions that trim topics without offloaded events, and the views of the topics that have some.
    async fn decide_local_trims(
        &self,
        retention: &MemberSettings,
        known: &mut RetentionCache,
        now: u64,
    ) -> (Vec<(TopicView, Decision)>, Vec<TopicView>) {
        let mut decisions = Vec::new();
        let mut offloaded = Vec::new();
        let mut viewed = BTreeSet::new();

        let mut scan = self.shared_state.scan(Kind::EventsStore);
        let mut slice = Some(Vec::from_iter(self.shared_state.read(|state| view_audit_trail(state, now))));
        while let Some(topics) = slice {
            for topic in topics {
                viewed.extend(topic.channels().map(|channel| channel.id));
                if topic.has_objects {
                    offloaded.push(topic);
                    continue;
                }

                match Box::pin(known.decide(&self.messages, &topic)).await {
                    Ok(decision) if decision.trims.is_empty() && decision.after_split.is_none() => {}
                    Ok(decision) => decisions.push((topic, decision)),
                    Err(error) => report_failed_read(topic.own.id, &error),
                }
            }
            slice = scan.next_slice(|view, topic| view_topic(view.state(), topic, retention, now)).await;
        }

        known.retain_only(&viewed);
        (decisions, offloaded)
    }

    /// Returns the topics in which the most events were spared.
    async fn describe_spared(&self, retention: &MemberSettings, known: &RetentionCache, now: u64) -> Vec<SparedEvents> {
        let mut spared = Vec::new();

        for (id, expired) in &known.spared {
            spared.extend(self.shared_state.read(|state| {
                let topic = state.kafka().topic_by_id(*id)?;
                let (config, _) = retention.config(state.documents(), topic.name())?;
                holders(state, topic, retention, &config, now)?.describe(expired)
            }));
            consume_budget().await;
        }

        spared.sort_by_key(|spared| Reverse(spared.events));
        spared.truncate(MAX_REPORTED_CHANNELS);
        spared
    }

    /// Returns the operations for topics with offloaded events. They share one deadline for the bucket.
    async fn offloaded_trims(&self, known: &mut RetentionCache, topics: Vec<TopicView>) -> Vec<Bytes> {
        let clock = &self.clock;
        let deadline = clock.now() + EXACT_LOOKUP_TIMEOUT;
        let mut operations = Vec::new();

        for mut topic in topics {
            consume_budget().await;
            if topic.partitions.len() <= MAX_EXACT_PARTITIONS
                && clock.now() < deadline
                && let Ok(Ok(trims)) = clock.timeout_at(deadline, known.trims(&self.messages, &topic)).await
            {
                operations.extend(trims);
                continue;
            }

            topic.precision = Precision::Sections;
            match known.trims(&self.messages, &topic).await {
                Ok(trims) => operations.extend(trims),
                Err(error) => report_failed_read(topic.own.id, &error),
            }
        }
        operations
    }

    async fn propose(&self, operations: Vec<Bytes>) {
        if !operations.is_empty()
            && let Err(error) = self.proposer.propose(operations).await
        {
            tracing::debug!(%error, "could not trim channels; will retry");
        }
    }

    /// Returns the operation that removes expired producer states, if there are any.
    fn producer_expiry(&self, now: u64) -> Option<Bytes> {
        let before = time_before(now, PRODUCER_TTL);
        self.shared_state.read(|state| state.kafka().oldest_producer_use()).filter(|used| *used < before)?;
        Some(Operation::from(KafkaOperation::ForgetProducers { before }).to_bytes())
    }

    /// Returns the operations that remove stale subscriber offsets.
    async fn stale_offset_removals(&self, offset_ttl: Option<Duration>, now: u64) -> Vec<Bytes> {
        let Some(offset_ttl) = offset_ttl else { return Vec::new() };
        let before = time_before(now, offset_ttl);

        let mut removals = Vec::new();
        let mut check = |state: &State, topic: &Channel| {
            let channels = state.kafka().partition_channels(topic).chain([topic]);
            let stale = channels.filter(|channel| channel.stale_cursors(before) > 0);
            removals.extend(stale.map(|it| Operation::RemoveStaleCursors { channel: it.id(), before }.to_bytes()));
        };

        self.shared_state.scan(Kind::EventsStore).for_each(|view, topic| check(view.state(), topic)).await;
        self.shared_state.read(|state| state.audit_trail().map(|trail| check(state, trail)));
        removals
    }
}

/// Returns the offsets for which a topic's age limit spares events, unless it is a hard limit.
fn holders<'a>(
    state: &'a State,
    topic: &'a Channel,
    retention: &MemberSettings,
    config: &TopicConfig,
    now: u64,
) -> Option<Holders<'a>> {
    let used_since = retention.offset_ttl().map_or(0, |ttl| time_before(now, ttl));

    retention.spares_unread(topic.name(), config).then_some(Holders { state, topic, used_since })
}

/// Returns the trims for a topic's channels in which only an expired gap is left. Kafka's tools would count its offsets
/// as records.
fn gap_trims(state: &State, topic: &Channel, retention: &MemberSettings, now: u64) -> Vec<Bytes> {
    let channels = || state.kafka().partition_channels(topic).chain([topic]);
    if !channels().any(|channel| channel.kafka().is_expired_gap(now)) {
        return Vec::new();
    }

    let Some((config, _)) = retention.config(state.documents(), topic.name()) else { return Vec::new() };
    let Some(age) = retention.topic_limits(topic.name(), &config).age else { return Vec::new() };
    let holders = holders(state, topic, retention, &config, now);
    let copy_bounds = copies::last_removable(state, topic, &config, now);

    let mut trims = Vec::new();
    for channel in channels().filter(|channel| channel.kafka().is_expired_gap(time_before(now, age))) {
        // A Kafka consumer whose offset is below the start is reset, and may then skip new records.
        let held = holders.and_then(|holders| holders.last_removable(channel));
        let upto = held.unwrap_or(channel.next_sequence() - 1);
        let upto = copy_bounds.get(&channel.id()).map_or(upto, |bound| upto.min(*bound));
        if upto >= channel.start() {
            trims.push(Operation::Trim { channel: channel.id(), upto }.to_bytes());
        }
    }
    trims
}

fn view_topic(state: &State, topic: &Channel, retention: &MemberSettings, now: u64) -> Option<TopicView> {
    let (config, _) = retention.config(state.documents(), topic.name())?;
    let limits = retention.topic_limits(topic.name(), &config);
    let holders = holders(state, topic, retention, &config, now);
    let view = TopicView::new(state, topic, limits, holders, config.max_partition_bytes().flatten(), now)?;

    Some(TopicView { copy_bounds: copies::last_removable(state, topic, &config, now), ..view })
}

fn view_audit_trail(state: &State, now: u64) -> Option<TopicView> {
    TopicView::new(state, state.audit_trail()?, AUDIT_LIMITS, None, None, now)
}

/// What earlier checks have learned, so that an idle topic is not read again.
#[derive(Default)]
#[doc(hidden)]
pub struct RetentionCache {
    /// The answers on which each topic's last decision rested.
    answers: BTreeMap<ChannelId, (Revision, Precision, Answers)>,
    lookups: Lookups,
    /// The [`Decision::spared`] of each topic that has any.
    spared: BTreeMap<ChannelId, BTreeMap<ChannelId, u64>>,
}

impl RetentionCache {
    fn retain_only(&mut self, ids: &BTreeSet<ChannelId>) {
        self.answers.retain(|id, _| ids.contains(id));
        self.spared.retain(|id, _| ids.contains(id));
        self.lookups.retain_only(ids);
    }

    async fn trims(&mut self, messages: &MessageStore, topic: &TopicView) -> Result<Vec<Bytes>, Unavailable> {
        let decision = Box::pin(self.decide(messages, topic)).await?;

        trim_operations(messages, topic, decision).await
    }

    /// Answers the questions about a topic until there is a decision. Fails only if the bucket does.
    async fn decide(&mut self, messages: &MessageStore, topic: &TopicView) -> Result<Decision, Unavailable> {
        let (revision, precision, mut earlier) = self.answers.remove(&topic.own.id).unwrap_or_default();
        let is_current = revision == topic.revision && precision == topic.precision;
        // The question for a block's size names its messages, so that answer cannot become stale.
        earlier.retain(|question, _| is_current || matches!(question, Question::BlockBytes { .. }));

        // The questions about one view are finite, and none is asked twice.
        let mut answers = Answers::new();
        let decision = loop {
            let questions = match decide(topic, &answers) {
                Ok(decision) => break decision,
                Err(questions) => questions,
            };

            for question in questions {
                let answer = match earlier.remove(&question).flatten() {
                    Some(answer) => Some(answer),
                    None => match self.lookups.answer(messages, question, topic.precision).await {
                        Ok(answer) => answer,
                        Err(error @ Unavailable::Offloaded(_)) => return Err(error),
                        Err(error) => {
                            report_failed_read(topic.own.id, &error);
                            None
                        }
                    },
                };
                answers.insert(question, answer);
            }
        };

        if decision.spared.is_empty() {
            self.spared.remove(&topic.own.id);
        } else {
            self.spared.insert(topic.own.id, decision.spared.clone());
        }

        // The next check asks about another time.
        answers.retain(|question, _| !matches!(question, Question::FirstSince { .. }));
        if !answers.is_empty() {
            self.answers.insert(topic.own.id, (topic.revision, topic.precision, answers));
        }
        Ok(decision)
    }
}

fn report_failed_read(topic: ChannelId, error: &Unavailable) {
    tracing::warn!(channel = topic.0, %error, "could not read stored events; retention keeps them, and will retry");
}

/// Returns the operations that carry out a decision.
async fn trim_operations(
    messages: &MessageStore,
    view: &TopicView,
    decision: Decision,
) -> Result<Vec<Bytes>, Unavailable> {
    let topic = view.own.id;
    let mut operations = Vec::new();

    for (channel, upto) in decision.trims {
        operations.extend(Box::pin(messages.packs().prepare_trim(channel, upto, view.precision)).await?);
        operations.push(Operation::Trim { channel, upto });
    }
    if let Some(upto) = decision.after_split {
        operations.extend(Box::pin(messages.packs().prepare_trim(topic, upto, view.precision)).await?);
        operations.push(KafkaOperation::TrimAfterSplit { topic, upto }.into());
    }
    Ok(operations.iter().map(Operation::to_bytes).collect())
}

/// Returns the cluster time that lies `age` before `now`.
fn time_before(now: u64, age: Duration) -> u64 {
    now.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use kubemq_replica::testing::{apply_next, publish};

    use super::*;

    #[test]
    fn the_first_matching_rule_applies_and_falls_back_to_the_defaults() {
        let limits = |age: u64, events: u64, bytes: u64| {
            let some = |value: u64| (value > 0).then_some(value);
            RetentionLimits { age: some(age).map(Duration::from_secs), events: some(events), bytes: some(bytes) }
        };
        let rules = [("a.*", limits(0, 5, 0)), ("a.b", limits(1, 1, 1)), ("x", limits(7, 0, 9))];
        let rules = rules.map(|(pattern, limits)| (pattern.to_owned(), limits)).to_vec().into();
        let retention = Retention { defaults: limits(60, 100, 0), rules, ..Retention::default() };
        assert_eq!(retention.limits_for("a.b"), limits(60, 5, 0));
        assert_eq!(retention.limits_for("x"), limits(7, 100, 9));
        assert_eq!(retention.limits_for("y"), limits(60, 100, 0));
    }

    #[test]
    fn the_audit_trail_has_its_own_retention() {
        let record = publish(Kind::EventsStore, kubemq_broker::AUDIT_CHANNEL, vec![0_u8; 1 << 20]);
        let mut operations = vec![record; (MAX_AUDIT_BYTES >> 20) as usize + 3];
        operations[0] = Operation::Raise { level: kubemq_broker::NEWEST_LEVEL };
        let mut state = State::default();
        let _applied = apply_next(&mut state, &operations);
        let trail = view_audit_trail(&state, u64::MAX).unwrap();
        assert_eq!(trail.room, Some(view::Room { events: u64::MAX, bytes: Some(MAX_AUDIT_BYTES) }));
        assert_eq!(trail.expired_before, Some(time_before(u64::MAX, AUDIT_RETENTION)));
    }
}
