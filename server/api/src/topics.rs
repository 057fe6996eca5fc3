//! A channel of stored events as Kafka clients see it.

use serde::{Deserialize, Serialize};

/// The partitions of a channel of stored events, and its Kafka consumer groups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Topic {
    /// The partitions, by number.
    pub partitions: Vec<TopicPartition>,
    /// The first 100 groups that subscribe to the topic or have committed an offset in it, by name.
    pub groups: Vec<KafkaGroup>,
}

/// One partition of a topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TopicPartition {
    /// Its number, starting at 0.
    pub partition: i32,
    /// The offset of its oldest record.
    pub start_offset: i64,
    /// The offset that the next record gets.
    pub end_offset: i64,
    /// The number of its records, without aborted ones. In a compacted topic, it may include removed ones.
    #[serde(default)]
    pub records: u64,
    /// The size of its records before compression.
    pub bytes: u64,
}

/// A Kafka consumer group, on one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct KafkaGroup {
    /// The group id.
    pub name: String,
    /// Kafka's name for its state: `Empty`, `PreparingRebalance`, `CompletingRebalance` or `Stable`.
    pub state: String,
    /// The assignor that its members use; empty unless it is stable.
    pub assignor: String,
    /// The sum of the lags in `offsets`.
    pub lag: u64,
    /// Its members, by id.
    pub members: Vec<KafkaMember>,
    /// The partitions in which it has committed an offset.
    pub offsets: Vec<KafkaOffset>,
}

/// A member of a Kafka consumer group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct KafkaMember {
    /// The member id that the broker assigned.
    pub id: String,
    /// The `group.instance.id` of a static member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
    /// Its client id.
    pub client_id: String,
    /// Its IP address.
    pub host: String,
    /// The partitions of this topic that it consumes.
    pub partitions: Vec<i32>,
}

/// The committed offset of a Kafka consumer group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct KafkaOffset {
    /// The partition.
    pub partition: i32,
    /// The offset of the next record that the group consumes.
    pub offset: i64,
    /// The number of stored records from that offset on, without aborted ones. In a compacted topic, it may include
    /// removed ones.
    pub lag: u64,
}

/// Selects the groups of a topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TopicQuery {
    /// A group to return even if it is not among the first 100.
    pub group: Option<String>,
}
