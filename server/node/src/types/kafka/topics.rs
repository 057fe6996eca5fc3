//! Brokers, topics and their configuration.

use serde::{Deserialize, Serialize};

use super::{GroupDescription, Replicas};

/// Where Kafka clients reach a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    /// A host name, or an IP address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// One advertised address, which several nodes may share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// The broker id, which starts at 1 and stays with its address.
    pub id: i32,
    /// The address.
    pub address: Address,
}

/// The cluster as Kafka clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster id.
    pub id: String,
    /// The brokers that are reachable, by id. There is at least one.
    pub brokers: Vec<Broker>,
    /// The other brokers.
    pub offline: Vec<Broker>,
    /// The brokers that were recently removed from the cluster.
    pub removed: Vec<Broker>,
    /// The controller, the coordinator of all groups and the leader of all partitions. It is one of `brokers`.
    pub leader: Broker,
    /// The replicas of every partition.
    pub replicas: Replicas,
}

/// One partition of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition {
    /// The topic.
    pub topic: String,
    /// The partition, starting at 0.
    pub partition: i32,
}

/// A topic that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The name.
    pub name: String,
    /// The topic id, which is never 0. A topic that is deleted and created again gets another one.
    pub id: u128,
    /// The number of partitions.
    pub partitions: i32,
    /// What its leader epoch adds to that of the cluster.
    pub generation: i32,
}

/// A topic to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewTopic {
    /// The name.
    pub name: String,
    /// The number of partitions.
    pub partitions: i32,
    /// The configuration, as keys and values.
    pub config: Vec<(String, String)>,
}

/// A change of one key of a topic's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigChange {
    /// Sets the value.
    Set(String),
    /// Restores the default.
    Delete,
    /// Adds these comma-separated items to a list.
    Append(String),
    /// Removes these comma-separated items from a list.
    Subtract(String),
}

/// The type of a configuration value, with Kafka's number for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
#[expect(missing_docs, reason = "the Kafka protocol defines them")]
pub enum ConfigType {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// One key of a topic's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The key.
    pub name: &'static str,
    /// The value that is in force.
    pub value: String,
    /// Its type.
    pub value_type: ConfigType,
    /// Whether the key is set on the topic (`DYNAMIC_TOPIC_CONFIG`) and not a default (`DEFAULT_CONFIG`).
    pub is_explicit: bool,
    /// Whether the broker acts on the key. Otherwise it only stores it.
    pub has_effect: bool,
}

/// A topic's partitions and Kafka groups, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOverview {
    /// The partitions, by number.
    pub partitions: Vec<PartitionOverview>,
    /// The Kafka groups that subscribe to the topic or have committed an offset in it, by name.
    pub groups: Vec<GroupOverview>,
}

/// Where Kafka clients find a stored event in its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordPosition {
    /// The number of the partition.
    pub partition: u16,
    /// The offset in that partition.
    pub offset: u64,
}

/// The extent of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionOverview {
    /// The first offset.
    pub start_offset: i64,
    /// The next offset.
    pub end_offset: i64,
    /// The size of the records.
    pub bytes: u64,
}

/// One Kafka group on one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOverview {
    /// The group with its members.
    pub group: GroupDescription,
    /// The committed offset of each partition, by number.
    pub offsets: Vec<Option<i64>>,
}
