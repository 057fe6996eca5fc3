//! What every protocol needs to know about topics: the settings that are in force, and who consumes them as records.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::{ChannelId, Kind, Name, RecordOptions, SubscriberKey, TOPIC_PREFIX};
use kubemq_formats::topics::KeySource;
use kubemq_formats::topics::config::TopicConfig;
use kubemq_maintenance::refresh_interval;
use kubemq_maintenance::retention::{MemberSettings, RetentionLimits, SharedRetention, TopicRetention};
use kubemq_policy::rules::Rules;
use kubemq_proto::kafka::{Placement, placement};
use kubemq_replica::Replica;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use parking_lot::Mutex;

/// The settings that are in force for topics.
pub struct TopicSettings {
    retention: SharedRetention,
    catalog: Catalog,
    rules: Rules,
    shared_state: SharedState,
    has_bucket: bool,
}

impl TopicSettings {
    pub(super) fn new(replica: &Replica, retention: SharedRetention) -> Self {
        Self {
            retention,
            catalog: Catalog::new(replica),
            rules: replica.rules().clone(),
            shared_state: replica.shared_state().clone(),
            has_bucket: replica.bucket().is_some(),
        }
    }

    /// Returns this node's retention settings, which it shares with the other members.
    #[must_use]
    pub fn retention(&self) -> &SharedRetention {
        &self.retention
    }

    /// Returns the settings of this node, and of the members that have published theirs.
    #[must_use]
    pub fn of_members(&self) -> MemberSettings {
        self.retention.known(&self.catalog, &self.rules)
    }

    /// Returns the limits that a topic has as a whole with this configuration.
    #[must_use]
    pub fn limits(&self, topic: &str, config: &TopicConfig) -> RetentionLimits {
        self.of_members().topic_limits(topic, config)
    }

    /// Returns whether offloading is on for a topic with this configuration.
    #[must_use]
    pub fn is_offloading(&self, topic: &str, config: &TopicConfig) -> bool {
        self.of_members().default_offload_after(topic, config).is_some()
    }

    /// Returns `None` while an unreadable document suspends the topic's retention, compaction and offloading.
    fn in_force(&self, topic: &str) -> Option<(MemberSettings, TopicConfig)> {
        let settings = self.of_members();
        let (config, _) = self.catalog.read(|documents| settings.config(documents, topic))?;

        Some((settings, config))
    }

    /// Returns the retention of a topic with its configuration, and what it would be without.
    #[must_use]
    pub fn topic_retention(&self, topic: &str) -> TopicRetention {
        let Some((settings, config)) = self.in_force(topic) else { return TopicRetention::default() };
        TopicRetention {
            limits: settings.topic_limits(topic, &config),
            unconfigured: settings.topic_limits(topic, &TopicConfig::default()),
            partition_bytes: config.max_partition_bytes().flatten(),
        }
    }

    /// Returns how often an offset must be used, so that it does not lapse.
    #[must_use]
    pub fn offset_refresh_interval(&self) -> Duration {
        refresh_interval(self.retention.own().offset_ttl)
    }

    /// Returns the age from which a channel's events move to the bucket, if they do.
    #[must_use]
    pub fn offload_after(&self, topic: &str) -> Option<Duration> {
        let (settings, config) = self.in_force(topic)?;

        settings.offload_after(topic, &config)
    }

    /// Returns the channels whose events retention deletes before they are old enough to be offloaded.
    pub async fn expiring_before_offload(&self) -> Vec<String> {
        if !self.has_bucket {
            return Vec::new();
        }

        let settings = self.of_members();
        let expiring = self.shared_state.scan(Kind::EventsStore).filter_map(|view, topic| {
            let name = topic.name();
            let (config, _) = settings.config(view.state().documents(), name)?;
            let offload_after = settings.offload_after(name, &config)?;
            (settings.topic_limits(name, &config).age? <= offload_after).then(|| name.to_string())
        });
        expiring.await
    }

    /// Returns by what a channel is compacted, if it is: `key` for the keys of Kafka records, or else `tags.NAME`.
    #[must_use]
    pub fn compacted_by(&self, topic: &str) -> Option<String> {
        let (settings, config) = self.in_force(topic)?;
        let compaction = settings.compaction(topic, &config)?;

        Some(match compaction.key {
            KeySource::Record => "key".to_owned(),
            KeySource::Tag(name) => format!("tags.{name}"),
            KeySource::Metadata => "metadata".to_owned(),
        })
    }

    /// Returns a topic's `cleanup.policy` if that has it compacted.
    #[must_use]
    pub fn compacting_policy(&self, topic: &str) -> Option<String> {
        let (_, config) = self.in_force(topic)?;

        config.cleanup_policy().filter(|_| config.is_compacted()).map(str::to_owned)
    }

    /// Returns the topics that version 0.4.0 stored with the policy `compact`, each with its whole policy. They keep
    /// every value until that is set again.
    #[must_use]
    pub fn unconfirmed_compactions(&self) -> Vec<(String, String)> {
        let documents = self.catalog.documents();
        let unconfirmed = documents.list(TOPIC_PREFIX).filter_map(|(topic, _)| {
            let (config, _) = TopicConfig::read(&documents, topic).ok()?;
            let policy = config.cleanup_policy().filter(|_| config.asks_for_compaction() && !config.is_compacted())?;
            Some((topic.to_owned(), policy.to_owned()))
        });

        unconfirmed.collect()
    }

    /// Returns the topics whose configuration asks for a feature that this broker lacks, each with those keys.
    #[must_use]
    pub fn ignored_topic_settings(&self) -> Vec<(String, Vec<&'static str>)> {
        let documents = self.catalog.documents();
        let settings = self.of_members();
        let ignored = documents.list(TOPIC_PREFIX).filter_map(|(topic, _)| {
            let (config, _) = TopicConfig::read(&documents, topic).ok()?;
            let keys = config.ignored_features(settings.default_offload_after(topic, &config).is_some());
            (!keys.is_empty()).then(|| (topic.to_owned(), keys))
        });

        ignored.collect()
    }
}

/// The consumers that fetch records from partitions. They have no subscriptions, so the dispatcher does not count them.
pub struct TopicConsumers {
    shared_state: SharedState,
    /// How many records this node has returned to them, for each topic and each channel of a partition.
    fetched: Mutex<BTreeMap<ChannelId, u64>>,
}

impl TopicConsumers {
    pub(super) fn new(shared_state: SharedState) -> Self {
        Self { shared_state, fetched: Mutex::default() }
    }

    /// Counts records that a fetch returns from a partition. With one partition, both ids are the same.
    pub fn count_fetched(&self, topic: ChannelId, partition: ChannelId, records: u64) {
        let mut fetched = self.fetched.lock();

        *fetched.entry(topic).or_default() += records;
        if partition != topic {
            *fetched.entry(partition).or_default() += records;
        }
    }

    /// Returns how many records of each channel this node has returned to consumers, and forgets deleted channels.
    pub(super) fn fetched_records(&self) -> Vec<(String, u64)> {
        let fetched = self.fetched.lock().clone();
        let mut counts = Vec::new();

        for (id, records) in fetched {
            match self.shared_state.read(|state| Some(state.channel_by_id(id)?.name().to_string())) {
                Some(name) => counts.push((name, records)),
                None => drop(self.fetched.lock().remove(&id)),
            }
        }
        counts
    }

    /// Returns the stored groups with members on a channel or on its topic, each with the number of its members.
    pub(super) fn member_counts(&self, channel: &str) -> Vec<(SubscriberKey, u64)> {
        self.shared_state.read(|state| {
            let topic = state.documents().topic_of(channel);
            let groups = state.kafka().groups().iter().filter(|(_, group)| group.consumes(topic));
            let count = |name, members: usize| Some((SubscriberKey::group(&Name::new(name).ok()?), members as u64));
            groups.filter_map(|(name, group)| count(name, group.members.len())).collect()
        })
    }
}

/// Returns the partition and the timestamp that the tags of a native event give it, unless they are the defaults.
#[inline]
pub(super) fn record_options<'a>(tag: impl Fn(&str) -> Option<&'a str>) -> Option<RecordOptions> {
    let Placement { partition, timestamp } = Some(placement(tag)).filter(|it| *it != Placement::default())?;
    let timestamp_ms = timestamp.map(|timestamp| timestamp.max(0).unsigned_abs());
    Some(RecordOptions { partition, timestamp_ms })
}
