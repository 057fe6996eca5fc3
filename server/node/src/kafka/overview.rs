//! A topic's partitions and Kafka groups, for operators.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Channel, Kind, Name, Partition, State, SubscriberKey, TOPIC_PREFIX};

use super::signed;
use crate::coordinator::commits::groups_with_commits;
use crate::maintenance::retention::TopicRetention;
use crate::maintenance::retention::shared::MemberSettings;
use crate::session::inspect::lag::MAX_REPORTED_SUBSCRIBERS;
use crate::session::{Error, Gateway, Session, Unavailable};
use crate::status::sizes::Sizes;
use crate::types::compaction::KeySource;
use crate::types::kafka::config::TopicConfig;
use crate::types::kafka::{GroupOverview, PartitionOverview, TopicOverview};

impl Session {
    /// Returns the partitions of a topic and its first [`MAX_REPORTED_SUBSCRIBERS`] Kafka groups, or `None` if it does
    /// not exist. `group` is among the groups if it reads the topic.
    ///
    /// # Errors
    ///
    /// If the caller may not see the channel, or there is no leader.
    pub async fn topic_overview(&self, topic: &str, group: Option<&str>) -> Result<Option<TopicOverview>, Error> {
        if !self.may_see(Kind::EventsStore, topic) {
            return Err(Error::AccessDenied);
        }
        let replica = self.gateway().replica();
        let Some(names) = replica.read(|state| Some(group_names(state, state.topic(topic)?, group))).await? else {
            return Ok(None);
        };
        let mut groups = Vec::new();
        if !names.is_empty() {
            groups = self.gateway().coordinator().describe(names).await.map_err(|_| Unavailable::NotLeader)?;
        }
        for group in &mut groups {
            group.topics.retain(|other| self.may_see(Kind::EventsStore, other));
        }
        Ok(replica.shared_state().read(|state| {
            let partitions: Vec<Partition<'_>> = state.partitions(state.topic(topic)?).collect();
            let groups = groups.into_iter().filter_map(|group| {
                let key = SubscriberKey::group(&Name::new(&group.name).ok()?);
                let offsets =
                    partitions.iter().map(|it| it.committed(&key).and_then(|(offset, _)| i64::try_from(offset).ok()));
                Some(GroupOverview { group, offsets: offsets.collect() })
            });
            Some(TopicOverview { groups: groups.collect(), partitions: partitions.iter().map(extent).collect() })
        }))
    }
}

/// The settings that are in force for topics.
#[derive(Clone, Copy)]
pub struct TopicSettings<'a> {
    gateway: &'a Gateway,
}

impl Gateway {
    /// Returns the settings that are in force for topics.
    #[must_use]
    pub fn topic_settings(&self) -> TopicSettings<'_> {
        TopicSettings { gateway: self }
    }
}

impl TopicSettings<'_> {
    /// Returns `None` while an unreadable document suspends the topic's retention, compaction and offloading.
    fn in_force(self, topic: &str) -> Option<(MemberSettings, TopicConfig)> {
        let settings = self.gateway.kafka_state().retention.known(self.gateway.replica());
        let (config, _) = settings.config(&self.gateway.replica().documents().borrow(), topic)?;

        Some((settings, config))
    }

    /// Returns the retention of a topic with its configuration, and what it would be without.
    #[must_use]
    pub fn topic_retention(self, topic: &str) -> TopicRetention {
        let Some((settings, config)) = self.in_force(topic) else { return TopicRetention::default() };
        TopicRetention {
            limits: settings.topic_limits(topic, &config),
            unconfigured: settings.topic_limits(topic, &TopicConfig::default()),
            partition_bytes: config.max_partition_bytes().flatten(),
        }
    }

    /// Returns how often an offset must be used, so that it does not lapse.
    #[must_use]
    pub fn offset_refresh_interval(self) -> Duration {
        crate::maintenance::offsets::refresh_interval(self.gateway.kafka_state().retention.own().offset_ttl)
    }

    /// Returns the age from which a channel's events move to the bucket, if they do.
    #[must_use]
    pub fn offload_after(self, topic: &str) -> Option<Duration> {
        let (settings, config) = self.in_force(topic)?;

        settings.offload_after(topic, &config)
    }

    /// Returns the channels whose events retention deletes before they are old enough to be offloaded.
    #[must_use]
    pub fn expiring_before_offload(self) -> Vec<String> {
        let replica = self.gateway.replica();
        if replica.bucket().is_none() {
            return Vec::new();
        }

        let settings = self.gateway.kafka_state().retention.known(replica);
        let documents = replica.documents().borrow().clone();
        let names: Vec<Arc<str>> = replica
            .shared_state()
            .read(|state| state.channels(Kind::EventsStore).map(|topic| Arc::clone(topic.name())).collect());

        let expiring = names.iter().filter_map(|name| {
            let (config, _) = settings.config(&documents, name)?;
            let offload_after = settings.offload_after(name, &config)?;
            (settings.topic_limits(name, &config).age? <= offload_after).then(|| name.to_string())
        });
        expiring.collect()
    }

    /// Returns by what a channel is compacted, if it is: `key` for the keys of Kafka records, or else `tags.NAME`.
    #[must_use]
    pub fn compacted_by(self, topic: &str) -> Option<String> {
        let (settings, config) = self.in_force(topic)?;
        let compaction = settings.compaction(topic, &config)?;

        Some(match compaction.key {
            KeySource::Record => "key".to_owned(),
            KeySource::Tag(name) => format!("tags.{name}"),
        })
    }

    /// Returns a topic's `cleanup.policy` if that has it compacted.
    #[must_use]
    pub fn compacting_policy(self, topic: &str) -> Option<String> {
        let (_, config) = self.in_force(topic)?;

        config.cleanup_policy().filter(|_| config.is_compacted()).map(str::to_owned)
    }

    /// Returns the topics that version 0.4.0 stored with the policy `compact`, each with its whole policy. They keep
    /// every value until that is set again.
    #[must_use]
    pub fn unconfirmed_compactions(self) -> Vec<(String, String)> {
        let documents = self.gateway.replica().documents().borrow().clone();
        let unconfirmed = documents.list(TOPIC_PREFIX).filter_map(|(topic, _)| {
            let (config, _) = TopicConfig::read(&documents, topic).ok()?;
            let policy = config.cleanup_policy().filter(|_| config.asks_for_compaction() && !config.is_compacted())?;
            Some((topic.to_owned(), policy.to_owned()))
        });

        unconfirmed.collect()
    }

    /// Returns the topics whose configuration asks for a feature that this broker lacks, each with those keys.
    #[must_use]
    pub fn ignored_topic_settings(self) -> Vec<(String, Vec<&'static str>)> {
        let documents = self.gateway.replica().documents().borrow().clone();
        let settings = self.gateway.kafka_state().retention.known(self.gateway.replica());
        let ignored = documents.list(TOPIC_PREFIX).filter_map(|(topic, _)| {
            let (config, _) = TopicConfig::read(&documents, topic).ok()?;
            let keys = config.ignored_features(settings.default_offload_after(topic, &config).is_some());
            (!keys.is_empty()).then(|| (topic.to_owned(), keys))
        });

        ignored.collect()
    }
}

fn group_names(state: &State, topic: &Channel, wanted: Option<&str>) -> Vec<String> {
    let mut names = groups_with_commits(state, topic);
    let consuming = state.groups().iter().filter(|(_, group)| group.consumes(topic.name()));
    names.extend(consuming.map(|(name, _)| name.to_owned()));

    let is_listed =
        |(index, name): &(usize, String)| *index < MAX_REPORTED_SUBSCRIBERS || Some(name.as_str()) == wanted;
    names.into_iter().enumerate().filter(is_listed).map(|(_, name)| name).collect()
}

fn extent(partition: &Partition<'_>) -> PartitionOverview {
    let offsets = partition.offsets();
    PartitionOverview {
        start_offset: signed(offsets.start),
        end_offset: signed(offsets.end),
        bytes: Sizes::of_partition(partition).original,
    }
}
