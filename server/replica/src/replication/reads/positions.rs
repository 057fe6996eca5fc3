//! Finds the partition and the offset under which Kafka clients see a stored event.
//!
//! A topic with several partitions indexes each event twice, and neither index refers to the other. An unpacked event
//! is matched by its position in the log. A packed one carries both of its sequences.

use std::collections::BTreeMap;

use kubemq_broker::{ChannelId, MessageRange};
use kubemq_formats::topics::RecordPosition;

use super::index::IndexLookup;
use crate::replication::unavailable::Unavailable;

impl IndexLookup<'_> {
    /// Returns the positions of a channel's events, by sequence. An event that was deleted from its partition may have none.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if an evicted index block or a pack cannot be loaded.
    pub async fn record_positions(
        self,
        id: ChannelId,
        sequences: &[u64],
    ) -> Result<BTreeMap<u64, RecordPosition>, Unavailable> {
        let mut positions = BTreeMap::new();
        let layout = self.0.shared_state().read(|state| {
            let channel = state.channel_by_id(id)?;
            let (_, own_partition) = state.packs().owner(channel)?;

            Some((own_partition.unwrap_or(0), channel.kafka().split(), channel.kafka().partition_ids().to_vec()))
        });
        let Some((own_partition, split, partitions)) = layout else { return Ok(positions) };

        let mut unpacked = Vec::new();
        for &sequence in sequences {
            if split.is_none_or(|split| sequence < split) {
                positions.insert(sequence, position(own_partition, sequence));
            } else {
                unpacked.extend(self.unpacked_ranges(id, sequence..sequence + 1, 1).await?);
            }
        }

        // One partition at a time, so that an evicted index block is loaded only once.
        for (number, partition) in (0..u16::MAX).zip(partitions) {
            if unpacked.is_empty() {
                break;
            }

            for event in &unpacked {
                if let Some(sequence) = self.unpacked_sequence_in(partition, event).await? {
                    positions.insert(event.first_sequence, position(number, sequence));
                }
            }
            unpacked.retain(|event| !positions.contains_key(&event.first_sequence));
            tokio::task::yield_now().await;
        }

        // The packs come last, because an event may be packed at any moment.
        let remaining: Vec<u64> = sequences.iter().copied().filter(|it| !positions.contains_key(it)).collect();
        for sequence in remaining {
            if let Some(found) = Box::pin(self.0.packs().first_events(id, sequence..sequence + 1, 1)).await?.pop()
                && let Some(number) = found.event.partition
                && let Some(in_partition) = found.event.sequence_in(Some(number))
            {
                positions.insert(sequence, position(number, in_partition));
            }
        }

        Ok(positions)
    }

    /// Returns the sequence that the first of `events` has among the unpacked events of another channel.
    async fn unpacked_sequence_in(self, id: ChannelId, events: &MessageRange) -> Result<Option<u64>, Unavailable> {
        let record = events.records().start;
        let first = self.look_up(id, |channel| channel.first_from_body(events.entry, events.first_part)).await?;
        let Some(mut from) = first else { return Ok(None) };

        while let Some(range) = self.look_up(id, move |channel| channel.next_range(from)).await?
            && range.body() == events.body()
        {
            if range.records().contains(&record) {
                return Ok(Some(range.first_sequence + (record - range.records().start) as u64));
            }
            from = range.sequences().end;
        }

        Ok(None)
    }
}

fn position(partition: u16, sequence: u64) -> RecordPosition {
    RecordPosition { partition, offset: sequence - 1 }
}
