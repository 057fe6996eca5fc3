//! What retention does in addition for Kafka topics: it keeps a topic and its partitions in step, and forgets producers.
//!
//! Age applies to a topic's channel and its partitions alike. `retention.bytes` applies to each partition, and the
//! topic's channel then drops what no partition holds, or what exceeds their combined limit. The count and size limits
//! of rules and of the store measure the topic's channel, and the partitions follow it.
//! [`State::topic_excess`] protects the records that partition 0 has only in the topic's channel.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, KafkaOperation, Kind, Operation, State};

use crate::replication::replica::{Replica, Unavailable};

/// How long the state of an idempotent producer is kept after its last batch.
pub const PRODUCER_TTL: Duration = Duration::from_secs(24 * 3600);

/// Returns the operation that removes expired producer states, if there are any.
pub(super) fn producer_expiry(replica: &Replica) -> Option<Bytes> {
    let before = replica.time().0.saturating_sub(u64::try_from(PRODUCER_TTL.as_nanos()).unwrap_or(u64::MAX));
    replica.dispatcher().read(State::oldest_producer_use).filter(|used| *used < before)?;
    Some(Operation::from(KafkaOperation::ForgetProducers { before }).to_bytes())
}

/// Returns the last sequence of each partition channel that goes when the topic's events up to `upto` do.
pub(super) async fn follow_topic(
    replica: &Replica,
    topic: ChannelId,
    upto: u64,
) -> Result<Vec<(ChannelId, u64)>, Unavailable> {
    let partitions =
        replica.dispatcher().read(|state| state.channel_by_id(topic).map(|topic| topic.partition_ids().to_vec()));
    let Some(partitions) = partitions.filter(|partitions| !partitions.is_empty()) else { return Ok(Vec::new()) };
    // Compaction may have removed the event with that very sequence.
    let Some(last) = replica.index().messages(topic, upto, true, 1).await?.pop() else { return Ok(Vec::new()) };
    let mut trims = Vec::new();
    for partition in partitions {
        let first_kept = replica.index().first_from_body(partition, last.entry, last.part.saturating_add(1)).await?;
        trims.push((partition, first_kept - 1));
    }
    Ok(trims)
}

/// A topic with several partitions.
#[derive(PartialEq, Eq)]
pub(super) struct PartitionedTopic {
    pub(super) id: ChannelId,
    /// The sequence of its last event.
    last: u64,
    /// The oldest record of each partition that has any, as a channel and a sequence.
    oldest: Vec<(ChannelId, u64)>,
}

impl PartitionedTopic {
    /// Returns those that hold events that their partitions may have dropped.
    pub(super) fn all(state: &State) -> Vec<Self> {
        let mut topics = Vec::new();
        for topic in state.channels(Kind::EventsStore).filter(|topic| topic.partition_count() > 1) {
            let is_trimmed = state.partition_channels(topic).any(|partition| partition.totals().expired > 0);
            if is_trimmed && topic.waiting() > 0 {
                // A partition may have had nothing but aborted records. In the topic's own channel, they still mark
                // where partition 0 starts.
                let has_records = |(channel, sequences): &(&Channel, Range<u64>)| {
                    channel.id() == topic.id()
                        || channel.next_retained(sequences.start).is_some_and(|first| first < sequences.end)
                };
                let held = state.partitions(topic).filter_map(|partition| partition.extents().find(has_records));
                let oldest = held.map(|(channel, sequences)| (channel.id(), sequences.start)).collect();
                topics.push(Self { id: topic.id(), last: topic.next_sequence() - 1, oldest });
            }
        }
        topics
    }

    /// Returns the topic's last sequence before the oldest event that a partition holds.
    pub(super) async fn last_unheld(&self, replica: &Replica) -> Result<u64, Unavailable> {
        // Partition 0 starts where the topic's channel does, even if compaction has removed its first records.
        if self.oldest.iter().any(|(channel, _)| *channel == self.id) {
            return Ok(0);
        }

        let mut bodies = Vec::new();
        for (channel, sequence) in &self.oldest {
            // The records were trimmed in the meantime. Check again next time.
            let Some(record) = replica.index().messages(*channel, *sequence, false, 1).await?.pop() else {
                return Ok(0);
            };
            bodies.push((record.entry, record.part));
        }
        let Some((entry, part)) = bodies.into_iter().min() else { return Ok(self.last) };
        // A partition that was empty may hold the events after `last` by now.
        Ok(self.last.min(replica.index().first_from_body(self.id, entry, part).await? - 1))
    }
}
