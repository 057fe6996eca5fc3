//! Brokers and topics.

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

/// A topic's partitions and Kafka groups, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOverview {
    /// The partitions, by number.
    pub partitions: Vec<PartitionOverview>,
    /// The Kafka groups that subscribe to the topic or have committed an offset in it, by name.
    pub groups: Vec<GroupOverview>,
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
