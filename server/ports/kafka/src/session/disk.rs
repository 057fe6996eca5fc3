//! What this node's disk holds.

use kubemq_broker::{Channel, Kind};
use kubemq_status::Sizes;

use super::cluster::{KafkaMetadata, is_valid_in_kafka};
use super::signed;

impl KafkaMetadata<'_> {
    /// Returns the topics that the caller may see, by name, each with the stored sizes of its partitions on this node.
    #[must_use]
    pub fn partition_sizes(self) -> Vec<(String, Vec<i64>)> {
        let mut topics: Vec<(String, Vec<i64>)> = self.kafka.read(|state| {
            let sizes = |topic: &Channel| -> Vec<i64> {
                state
                    .kafka()
                    .partitions(topic)
                    .map(|partition| signed(Sizes::of_partition(&partition).stored))
                    .collect()
            };
            state.channels(Kind::EventsStore).map(|topic| (topic.name().to_string(), sizes(topic))).collect()
        });

        topics.retain(|(name, _)| is_valid_in_kafka(name) && self.kafka.may_see(name));
        topics.sort_unstable();
        topics
    }

    /// Returns the free space on this node's disk, if it is known.
    #[must_use]
    pub fn free_disk_bytes(self) -> Option<i64> {
        self.kafka.service.messages.log().free_bytes().map(signed)
    }
}
