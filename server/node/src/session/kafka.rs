//! What a gateway keeps for [Kafka's calls](crate::kafka), and what the other protocols need to know about them.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_broker::{ChannelId, Feature, Name, RecordOptions, SubscriberKey};
use kubemq_proto::kafka::{Placement, placement};
use parking_lot::Mutex;

use super::Gateway;
use crate::maintenance::retention::shared::SharedRetention;
use crate::types::log_limiter::LogLimiter;

/// How many warnings are remembered as logged. Beyond it, all are forgotten and may be logged again.
const MAX_REMEMBERED_WARNINGS: usize = 4096;

/// The state that the Kafka sessions of a node share.
pub(crate) struct KafkaState {
    pub(crate) retention: SharedRetention,
    pub(crate) rejections: LogLimiter,
    /// The warnings that were logged, each as a setting and what it was about.
    warned: Mutex<BTreeSet<(&'static str, String)>>,
    /// How many records this node has returned to consumers, for each topic and each channel of a partition.
    fetched: Mutex<BTreeMap<ChannelId, u64>>,
}

impl KafkaState {
    pub(super) fn new(retention: SharedRetention) -> Self {
        Self { retention, rejections: LogLimiter::default(), warned: Mutex::default(), fetched: Mutex::default() }
    }

    /// Counts records that a fetch returns from a partition. With one partition, both ids are the same.
    pub(crate) fn count_fetched(&self, topic: ChannelId, partition: ChannelId, records: u64) {
        let mut fetched = self.fetched.lock();

        *fetched.entry(topic).or_default() += records;
        if partition != topic {
            *fetched.entry(partition).or_default() += records;
        }
    }

    /// Returns true only the first time that this node warns about a setting for a subject.
    pub(crate) fn is_new_warning(&self, setting: &'static str, subject: &str) -> bool {
        let mut warned = self.warned.lock();
        if warned.len() >= MAX_REMEMBERED_WARNINGS {
            warned.clear();
        }
        warned.insert((setting, subject.to_owned()))
    }
}

impl Gateway {
    pub(crate) fn kafka_state(&self) -> &KafkaState {
        &self.0.kafka
    }

    /// Returns whether every member can serve Kafka's transaction version 2.
    #[must_use]
    pub fn supports_transaction_epochs(&self) -> bool {
        self.replica().supports(Feature::TransactionEpochs)
    }

    /// Returns the partition and the timestamp that the tags of a native event give it, unless they are the defaults.
    #[inline]
    pub(super) fn record_options<'a>(&self, tag: impl Fn(&str) -> Option<&'a str>) -> Option<RecordOptions> {
        let Placement { partition, timestamp } = Some(placement(tag)).filter(|it| *it != Placement::default())?;
        let timestamp_ms = timestamp.map(|timestamp| timestamp.max(0).unsigned_abs());
        Some(RecordOptions { partition, timestamp_ms })
    }

    /// Returns how many records of each channel this node has returned to consumers, and forgets deleted channels.
    pub(super) fn fetched_records(&self) -> Vec<(String, u64)> {
        let fetched = self.kafka_state().fetched.lock().clone();
        let mut counts = Vec::new();

        for (id, records) in fetched {
            match self.replica().shared_state().read(|state| Some(state.channel_by_id(id)?.name().to_string())) {
                Some(name) => counts.push((name, records)),
                None => drop(self.kafka_state().fetched.lock().remove(&id)),
            }
        }
        counts
    }

    /// Returns the Kafka groups with members on a channel or on its topic, each with the number of its members.
    pub(super) fn kafka_member_counts(&self, channel: &str) -> Vec<(SubscriberKey, u64)> {
        self.replica().shared_state().read(|state| {
            let topic = state.documents().topic_of(channel);
            let groups = state.groups().iter().filter(|(_, group)| group.consumes(topic));
            let count = |name, members: usize| Some((SubscriberKey::group(&Name::new(name).ok()?), members as u64));
            groups.filter_map(|(name, group)| count(name, group.members.len())).collect()
        })
    }
}
