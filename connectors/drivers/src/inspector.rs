//! What a migration reads from a Kafka cluster. These types exist in every build, also without the driver.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use kubemq_connectors::Failure;

/// Reads a Kafka cluster's topics and groups. It changes nothing there, and joins no group.
#[async_trait]
pub trait Inspector: Send + Sync {
    /// Returns the cluster's id.
    async fn cluster_id(&self) -> Result<String, Failure>;

    /// Returns the number of partitions of each topic that the login may see.
    async fn topics(&self) -> Result<BTreeMap<String, i32>, Failure>;

    /// Returns a topic's configuration.
    async fn config(&self, topic: &str) -> Result<TopicConfig, Failure>;

    /// Returns the partitions, by number, of those of the topics that exist.
    async fn extents(&self, topics: &BTreeSet<String>) -> Result<BTreeMap<String, Vec<Extent>>, Failure>;

    /// Returns the consumer groups that the login may see, by name.
    async fn groups(&self) -> Result<Vec<Group>, Failure>;

    /// Returns a group's offsets in these topics. For a stopped group, it fails while a transaction may still move one.
    async fn commits(&self, group: &Group, topics: &BTreeSet<String>) -> Result<Commits, Failure>;
}

/// The configuration of a topic.
#[derive(Clone, Debug, Default)]
pub struct TopicConfig {
    /// The keys that are set on the topic.
    pub explicit: BTreeMap<String, String>,
    /// The keys that it takes from its brokers.
    pub inherited: BTreeMap<String, String>,
}

/// The offsets of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The first offset.
    pub start: i64,
    /// The offset at which the oldest open transaction starts, or else the end.
    pub stable: i64,
    /// The offset that the next record gets.
    pub end: i64,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The group id.
    pub name: String,
    /// Whether it has members.
    pub is_active: bool,
    /// Whether it uses `group.protocol=consumer` (KIP-848).
    pub uses_consumer_protocol: bool,
}

/// A group's offsets by topic, each in the order of the partitions.
pub type Commits = BTreeMap<String, Vec<Commit>>;

/// A group's offset in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The partition.
    pub partition: i32,
    /// The offset of the next record to consume.
    pub offset: i64,
    /// The text that was committed with it.
    pub metadata: String,
}
