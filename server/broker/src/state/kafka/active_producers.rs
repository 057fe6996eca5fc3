//! Lists the idempotent and transactional producers of a partition.

use super::KafkaView;
use crate::channel::Channel;
use crate::operation::ProducerEpoch;

/// A producer whose last batch in a partition is still remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    /// Its id, and the epoch of that batch.
    pub producer: ProducerEpoch,
    /// The producer's sequence of its last record.
    pub last_sequence: u32,
    /// When that record was stored, in nanoseconds.
    pub last_stored_at: u64,
    /// The first offset that its open transaction has in the partition.
    pub transaction_start: Option<u64>,
}

impl KafkaView<'_> {
    /// Returns the producers of a partition, by id.
    #[must_use]
    pub fn active_producers(self, topic: &Channel, partition: u16) -> Vec<ActiveProducer> {
        let producers =
            self.state.kafka.producers.of_partition(topic.id(), partition).map(|(id, state)| ActiveProducer {
                producer: ProducerEpoch { id, epoch: state.epoch },
                last_sequence: state.last_sequence(),
                last_stored_at: state.last_used(),
                transaction_start: self.transaction_start(id, topic, partition),
            });

        producers.collect()
    }

    fn transaction_start(self, producer: u64, topic: &Channel, partition: u16) -> Option<u64> {
        let open = self.transactions().of_producer(producer)?.open.as_ref()?;

        // Records from before the topic grew belong to partition 0, but are only in the topic's channel.
        if partition == 0
            && let Some(first) = open.sequences_in(topic.id()).first()
            && topic.kafka().split().is_some_and(|split| first.start < split)
        {
            return Some(first.start - 1);
        }

        let channel = self.partition(topic, partition)?.channel();
        Some(open.sequences_in(channel.id()).first()?.start - 1)
    }
}
