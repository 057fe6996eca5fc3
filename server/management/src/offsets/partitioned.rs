//! A group that has its offsets in the partitions of a topic, which operators see and change as a whole.

use std::ops::Range;

use kubemq_broker::limits::MAX_CHAIN_STEPS;
use kubemq_broker::{
    Channel, ChannelId, KafkaOperation, Name, Operation, Partition, SetCursor, Start, State, SubscriberKey,
};
use kubemq_gateway::Session;
use kubemq_gateway::inspect::lag::reads_by_partition;

use super::{Offset, ResetTo};
use crate::error::ManagementError;

/// Leaves room in a chain for the two steps of its guard, and for the audit record. Each chain is atomic, so only
/// a topic with more partitions than this can be left half changed.
const PARTITIONS_PER_CHAIN: usize = MAX_CHAIN_STEPS - 3;

/// Returns the name of a group for each offset that it has in a topic's partition channels.
pub(super) fn group_names<'a>(state: &'a State, topic: &'a Channel) -> impl Iterator<Item = &'a str> {
    let cursors = state.kafka().partition_channels(topic).flat_map(|channel| channel.cursor_infos());

    cursors.filter(|cursor| cursor.is_group).map(|cursor| cursor.name)
}

/// A copy of a group's offsets in a topic.
pub(super) struct PartitionedGroup {
    name: Name,
    topic: ChannelId,
    /// The sequence of the topic's last event.
    last_sequence: u64,
    /// The coordinator's epoch, if the group has Kafka commits in the topic.
    kafka_epoch: Option<u64>,
    /// Every partition for a Kafka group. For a native group, only those in which it has an offset.
    positions: Vec<Position>,
}

/// Where a group is in one partition.
struct Position {
    partition: u16,
    channel: ChannelId,
    /// The channels with the records that the group can read, and their sequences, oldest first.
    extents: Vec<(ChannelId, Range<u64>)>,
    saved: Option<u64>,
    /// The saved cursor, or the one that a reset will save.
    cursor: Option<u64>,
    /// The number of records after `cursor`.
    lag: Option<u64>,
    /// The first record of the oldest open transaction, or else the end.
    stable: u64,
}

impl PartitionedGroup {
    /// Returns `None` unless the subscriber is a group that reads the topic by partition.
    pub(super) fn read(state: &State, topic: &Channel, key: &SubscriberKey) -> Option<Self> {
        if !key.is_group() || !reads_by_partition(state, topic, key) {
            return None;
        }

        let is_kafka = state.kafka().partition_channels(topic).any(|channel| channel.kafka().has_commit(key.name()));
        let positions = (0..topic.kafka().partition_count())
            .filter_map(|number| Some(Position::read(number, &state.kafka().partition(topic, number)?, key, is_kafka)))
            .filter(|position| is_kafka || position.saved.is_some());

        Some(Self {
            name: Name::new(key.name()).ok()?,
            topic: topic.id(),
            last_sequence: topic.next_sequence() - 1,
            kafka_epoch: is_kafka.then_some(state.kafka().groups().epoch()),
            positions: positions.collect(),
        })
    }

    /// Returns the progress over all partitions in which the group has an offset.
    pub(super) fn offset(&self) -> Offset {
        let lags = || self.positions.iter().filter_map(|position| position.lag);
        let lag: u64 = lags().sum();

        Offset { sequence: self.last_sequence.saturating_sub(lag), lag, partitions: Some(lags().count() as u64) }
    }

    /// Moves the offsets in this copy.
    pub(super) async fn move_to(&mut self, session: &Session, to: ResetTo) -> Result<(), ManagementError> {
        for position in &mut self.positions {
            let next = match to {
                ResetTo::First => position.first(),
                ResetTo::End => position.stable,
                ResetTo::Time(time) => position.first_from(session, time).await?,
                ResetTo::Sequence(_) => {
                    let reason = "each partition has its own sequences; use `first`, `last` or a time, \
                                  or reset the group in one partition's channel, TOPIC~NUMBER";
                    return Err(ManagementError::invalid("/to", reason));
                }
            };

            position.cursor = Some(next - 1);
            position.lag = session.gateway().state().read_local(|state| {
                position
                    .count_lag(&state.kafka().partition(state.kafka().topic_by_id(self.topic)?, position.partition)?)
            });
        }

        Ok(())
    }

    /// Returns the chains that save this copy's offsets.
    pub(super) fn saving_chains(&self) -> Vec<Vec<Operation>> {
        // A Kafka commit is accepted even if a member has joined in the meantime, but a reset is not. So each chain
        // starts with the reset of one existing cursor, and then restores the commit that this removes.
        let existing = self.positions.iter().find(|position| self.kafka_epoch.is_some() && position.saved.is_some());
        let guard = existing.map_or_else(Vec::new, |it| vec![self.reset(it, Some(Start::New)), self.save(it)]);

        self.positions
            .chunks(PARTITIONS_PER_CHAIN)
            .map(|chunk| guard.iter().cloned().chain(chunk.iter().map(|position| self.save(position))).collect())
            .collect()
    }

    /// Returns the chains that remove the group's offsets.
    pub(super) fn removing_chains(&self) -> Vec<Vec<Operation>> {
        let existing = self.positions.iter().filter(|position| position.saved.is_some());
        let removals: Vec<Operation> = existing.map(|position| self.reset(position, None)).collect();

        removals.chunks(PARTITIONS_PER_CHAIN).map(<[Operation]>::to_vec).collect()
    }

    /// Unlike a reset, a Kafka commit can create a cursor, and can point to a record from before the topic grew.
    fn save(&self, position: &Position) -> Operation {
        let offset = position.cursor.unwrap_or(0);
        let Some(epoch) = self.kafka_epoch else { return self.reset(position, Some(Start::At(offset + 1))) };

        Operation::from(KafkaOperation::SetCursor(SetCursor {
            epoch,
            topic: self.topic,
            partition: position.partition,
            group: self.name.clone(),
            offset,
            metadata: String::new(),
            sender: None,
        }))
    }

    fn reset(&self, position: &Position, to: Option<Start>) -> Operation {
        Operation::ResetCursor { channel: position.channel, subscriber: SubscriberKey::group(&self.name), to }
    }
}

impl Position {
    fn read(number: u16, partition: &Partition<'_>, key: &SubscriberKey, is_kafka: bool) -> Self {
        let channel = partition.channel().id();
        let saved = partition.channel().cursor(key);

        // Only Kafka clients get the records from before the topic grew as a part of partition 0.
        let extents = partition.extents().map(|(holder, sequences)| (holder.id(), sequences));
        let extents = extents.filter(|(holder, _)| is_kafka || *holder == channel).collect();

        let stable = if is_kafka { partition.stable_offset() + 1 } else { partition.channel().stable_sequence() };
        let position = Self { partition: number, channel, extents, saved, cursor: saved, lag: None, stable };
        Self { lag: position.count_lag(partition), ..position }
    }

    fn first(&self) -> u64 {
        self.extents.first().map_or(1, |(_, sequences)| sequences.start)
    }

    fn end(&self) -> u64 {
        self.extents.last().map_or(1, |(_, sequences)| sequences.end)
    }

    fn count_lag(&self, partition: &Partition<'_>) -> Option<u64> {
        self.cursor.map(|cursor| partition.records_from(cursor.max(self.first() - 1)))
    }

    /// Returns the sequence of the first record that was stored at or after a time, or else the end.
    async fn first_from(&self, session: &Session, time: u64) -> Result<u64, ManagementError> {
        let gateway = session.gateway();

        for (channel, sequences) in &self.extents {
            let start = gateway.state().index().search_start(*channel, time).await?;
            let found = gateway.state().index().first_event_from(*channel, start).await?;
            if found < sequences.end {
                return Ok(found.max(sequences.start));
            }
        }

        Ok(self.end())
    }
}
