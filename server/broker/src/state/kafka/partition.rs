//! Reads channels as topics and partitions. A record's offset is its sequence minus one.

use std::ops::Range;

use super::KafkaView;
use crate::channel::Channel;
use crate::cursors::SubscriberKey;
use crate::effect::OperationError;
use crate::name::{ChannelId, Kind};
use crate::state::audit::AUDIT_ID;
use crate::topic::Layout;

/// One partition of a topic.
#[derive(Clone, Copy, Debug)]
pub struct Partition<'a> {
    channel: &'a Channel,
    /// For partition 0 of several: the topic's channel, and the sequence below which the records are only there.
    unsplit: Option<(&'a Channel, u64)>,
}

impl<'a> Partition<'a> {
    /// Returns the channel that has the partition's new records and its cursors.
    #[must_use]
    pub fn channel(&self) -> &'a Channel {
        self.channel
    }

    /// Returns the channels that hold the partition's records, each with the sequences of those records, oldest first.
    /// The last one is [`Partition::channel`], even if it is empty.
    pub fn extents(&self) -> impl Iterator<Item = (&'a Channel, Range<u64>)> + use<'a> {
        let first = self.channel.start();
        // Once the partition's own channel is trimmed, everything before it counts as trimmed too.
        let unsplit = self.unsplit.filter(|(topic, split)| first <= *split && topic.start() < *split);
        let older = unsplit.map(|(topic, split)| (topic, topic.start()..split));
        older.into_iter().chain([(self.channel, first..self.channel.next_sequence())])
    }

    /// Returns the first offset, and the one that the next record gets.
    #[must_use]
    pub fn offsets(&self) -> Range<u64> {
        let end = self.channel.next_sequence() - 1;
        self.extents().next().map_or(end, |(_, sequences)| sequences.start - 1)..end
    }

    /// Returns the offset of the first record of the oldest open transaction, or else the one that the next record gets.
    #[must_use]
    pub fn stable_offset(&self) -> u64 {
        self.blocked_channel().unwrap_or(self.channel).stable_sequence() - 1
    }

    /// Returns the channel that has that record, if an open transaction has one.
    #[must_use]
    pub fn blocked_channel(&self) -> Option<&'a Channel> {
        self.extents()
            .find(|(channel, sequences)| channel.stable_sequence() < sequences.end)
            .map(|(channel, _)| channel)
    }

    /// Counts the offsets from `offset` on, as a consumer's lag. Those of aborted records do not count.
    #[must_use]
    pub fn records_from(&self, offset: u64) -> u64 {
        let records_in = |(channel, sequences): (&Channel, Range<u64>)| {
            let after = offset.clamp(sequences.start - 1, sequences.end - 1);
            if !channel.has_aborts() {
                return sequences.end - 1 - after;
            }
            channel.waiting_after(after).saturating_sub(channel.waiting_after(sequences.end - 1))
        };

        self.extents().map(records_in).sum()
    }

    /// Estimates the size of the records with these offsets, by the average size in each channel. An empty or aborted
    /// record counts as at least one byte.
    #[must_use]
    pub fn bytes_of(&self, offsets: &Range<u64>) -> u64 {
        let bytes_in = |(channel, sequences): (&Channel, Range<u64>)| {
            let end = sequences.end.min(offsets.end.saturating_add(1));
            let count = end.saturating_sub(sequences.start.max(offsets.start.saturating_add(1)));
            let bytes = u128::from(channel.waiting_bytes()) * u128::from(count);
            u64::try_from(bytes.div_ceil(channel.waiting().max(1).into())).unwrap_or(u64::MAX).max(count)
        };
        self.extents().map(bytes_in).fold(0, u64::saturating_add)
    }

    /// Returns a group's committed offset and its metadata. A native group's cursor counts as a commit.
    #[must_use]
    pub fn committed(&self, group: &SubscriberKey) -> Option<(u64, &'a str)> {
        match self.channel.topic.as_ref().and_then(|topic| topic.commits().get(group.name())) {
            Some(commit) => Some((commit.offset, &commit.metadata)),
            None => Some((self.channel.cursor(group)?, "")),
        }
    }
}

impl<'a> KafkaView<'a> {
    /// Returns the channel of a topic: any events-store channel but a partition or the audit trail.
    #[must_use]
    pub fn topic(self, name: &str) -> Option<&'a Channel> {
        self.topic_by_id(self.state.find(Kind::EventsStore, name)?)
    }

    /// Like [`KafkaView::topic`], by id.
    #[must_use]
    pub fn topic_by_id(self, id: ChannelId) -> Option<&'a Channel> {
        let is_topic = |channel: &&Channel| channel.kind() == Kind::EventsStore && !channel.is_partition();
        self.state.channel_by_id(id).filter(|_| id != AUDIT_ID).filter(is_topic)
    }

    /// Returns a partition of a topic.
    #[must_use]
    pub fn partition(self, topic: &'a Channel, number: u16) -> Option<Partition<'a>> {
        let Layout::Partitioned { split, partitions } = topic.kafka().layout() else {
            return (number == 0).then_some(Partition { channel: topic, unsplit: None });
        };
        let channel = self.state.channel_by_id(*partitions.get(usize::from(number))?)?;
        Some(Partition { channel, unsplit: (number == 0).then_some((topic, *split)) })
    }

    /// Returns all partitions of a topic, by number.
    pub fn partitions(self, topic: &'a Channel) -> impl Iterator<Item = Partition<'a>> {
        (0..topic.kafka().partition_count()).filter_map(move |number| self.partition(topic, number))
    }

    /// Returns the channels of a topic's partitions, if it has several.
    pub fn partition_channels(self, topic: &'a Channel) -> impl Iterator<Item = &'a Channel> {
        topic.kafka().partition_ids().iter().filter_map(move |id| self.state.channel_by_id(*id))
    }

    pub(super) fn partition_id(self, topic: ChannelId, number: u16) -> Result<ChannelId, OperationError> {
        let partition = self.topic_by_id(topic).and_then(|topic| self.partition(topic, number));
        partition.map(|partition| partition.channel.id()).ok_or(OperationError::UnknownPartition)
    }

    /// Rejects an operation that would write to a partition channel or delete it.
    #[inline]
    pub(crate) fn reject_partition(self, kind: Kind, name: &[u8]) -> Result<(), OperationError> {
        let is_partition = kind == Kind::EventsStore
            && self.state.kafka.may_have_topics
            && name.contains(&b'~')
            && std::str::from_utf8(name).is_ok_and(|name| self.state.documents.topic_of(name) != name);
        if is_partition { Err(OperationError::IsPartition) } else { Ok(()) }
    }
}
