//! What this node's disk holds.

use kubemq_broker::{Channel, State};
use kubemq_status::Sizes;

use super::cluster::KafkaMetadata;
use super::signed;

impl KafkaMetadata<'_> {
    /// Returns the topics that the caller may see, by name, each with the stored sizes of its partitions on this node.
    pub async fn partition_sizes(self) -> Vec<(String, Vec<i64>)> {
        let sizes = |state: &State, topic: &Channel| {
            let partitions = state.kafka().partitions(topic);
            (topic.name().to_string(), partitions.map(|it| signed(Sizes::of_partition(&it).stored)).collect())
        };

        self.visible_topics(sizes).await
    }

    /// Returns the free space on this node's disk, if it is known.
    #[must_use]
    pub fn free_disk_bytes(self) -> Option<i64> {
        self.kafka.service.messages.log().free_bytes().map(signed)
    }
}
