//! Reads channels as topics and partitions. A record's offset is its sequence minus one.

use std::ops::Range;

use crate::channel::{Channel, Lookup};
use crate::cursors::SubscriberKey;
use crate::effect::OperationError;
use crate::name::{ChannelId, Kind};
use crate::operation::BatchCodec;
use crate::state::State;
use crate::state::audit::AUDIT_ID;
use crate::time_index::{EventTimes, TimeSpan};
use crate::topic::{Layout, TopicState};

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

impl State {
    /// Returns the channel of a topic: any events-store channel but a partition or the audit trail.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Channel> {
        self.topic_by_id(self.find(Kind::EventsStore, name)?)
    }

    /// Like [`State::topic`], by id.
    #[must_use]
    pub fn topic_by_id(&self, id: ChannelId) -> Option<&Channel> {
        let is_topic = |channel: &&Channel| channel.kind() == Kind::EventsStore && !channel.is_partition();
        self.channel_by_id(id).filter(|_| id != AUDIT_ID).filter(is_topic)
    }

    /// Returns a partition of a topic.
    #[must_use]
    pub fn partition<'a>(&'a self, topic: &'a Channel, number: u16) -> Option<Partition<'a>> {
        let Layout::Partitioned { split, partitions } = topic.layout() else {
            return (number == 0).then_some(Partition { channel: topic, unsplit: None });
        };
        let channel = self.channel_by_id(*partitions.get(usize::from(number))?)?;
        Some(Partition { channel, unsplit: (number == 0).then_some((topic, *split)) })
    }

    /// Returns all partitions of a topic, by number.
    pub fn partitions<'a>(&'a self, topic: &'a Channel) -> impl Iterator<Item = Partition<'a>> {
        (0..topic.partition_count()).filter_map(|number| self.partition(topic, number))
    }

    /// Returns the channels of a topic's partitions, if it has several.
    pub fn partition_channels<'a>(&'a self, topic: &'a Channel) -> impl Iterator<Item = &'a Channel> {
        topic.partition_ids().iter().filter_map(|id| self.channel_by_id(*id))
    }

    pub(super) fn partition_id(&self, topic: ChannelId, number: u16) -> Result<ChannelId, OperationError> {
        let partition = self.topic_by_id(topic).and_then(|topic| self.partition(topic, number));
        partition.map(|partition| partition.channel.id()).ok_or(OperationError::UnknownPartition)
    }

    /// Rejects an operation that would write to a partition channel or delete it.
    #[inline]
    pub(crate) fn reject_partition(&self, kind: Kind, name: &[u8]) -> Result<(), OperationError> {
        let is_partition = kind == Kind::EventsStore
            && self.kafka.may_have_topics
            && name.contains(&b'~')
            && std::str::from_utf8(name).is_ok_and(|name| self.documents.topic_of(name) != name);
        if is_partition { Err(OperationError::IsPartition) } else { Ok(()) }
    }
}

impl Channel {
    pub(crate) fn layout(&self) -> &Layout {
        const SINGLE: &Layout = &Layout::Single;
        self.topic.as_ref().map_or(SINGLE, |topic| &topic.layout)
    }

    /// Returns whether the channel is a partition of a topic. Clients may read it, but neither write nor delete it.
    #[must_use]
    pub fn is_partition(&self) -> bool {
        matches!(self.layout(), Layout::PartitionOf(_))
    }

    /// Returns the ids of a topic's partition channels. A topic with one partition has none.
    #[must_use]
    pub fn partition_ids(&self) -> &[ChannelId] {
        match self.layout() {
            Layout::Partitioned { partitions, .. } => partitions,
            Layout::Single | Layout::PartitionOf(_) => &[],
        }
    }

    /// Returns the number of partitions that the channel has as a topic.
    #[must_use]
    pub fn partition_count(&self) -> u16 {
        u16::try_from(self.partition_ids().len()).unwrap_or(u16::MAX).max(1)
    }

    /// Returns the first sequence that [`Channel::find_by_time`] covers. Earlier events were stored before the channel
    /// served as a topic.
    #[must_use]
    pub fn time_index_start(&self) -> u64 {
        self.topic.as_ref().map_or(self.next_sequence(), |topic| topic.times.start)
    }

    /// Returns the first sequences from `from` on among which an event may be at or after `times`.
    #[must_use]
    pub fn find_by_time(&self, from: u64, times: EventTimes) -> Option<Range<u64>> {
        self.topic.as_ref()?.times.find(from, times)
    }

    /// Returns the codec of the last batch that a producer sent compressed, unless it ends before `sequence`. With Apache
    /// Kafka, a consumer that reads on from there would get that batch, so it must know the codec.
    #[must_use]
    pub fn codec_from(&self, sequence: u64) -> Option<BatchCodec> {
        self.topic.as_ref()?.last_compressed.filter(|batch| sequence < batch.end).map(|batch| batch.codec)
    }

    /// Returns the spans of the time index that have some of `sequences`.
    #[must_use]
    pub fn time_spans(&self, sequences: &Range<u64>) -> Vec<TimeSpan> {
        self.topic.as_ref().map(|topic| topic.times.spans_among(sequences)).unwrap_or_default()
    }

    /// Returns the lowest unpacked sequence whose body is at this position in the log or after it, or the next sequence if there
    /// is none. Intended for channels that contain no copies.
    #[must_use]
    pub fn first_from_body(&self, entry: u64, part: u16) -> Lookup<u64> {
        let mut sequence = match self.first_from_entry(entry) {
            Lookup::Found(sequence) => sequence,
            other => return other,
        };
        loop {
            let range = match self.next_range(sequence) {
                Lookup::Found(range) if range.entry == entry => range,
                Lookup::Evicted(block) => return Lookup::Evicted(block),
                Lookup::Found(_) | Lookup::Missing => return Lookup::Found(sequence),
            };
            let earlier = match part.saturating_sub(range.first_part) {
                1.. if range.batch.is_some() => range.count,
                parts => parts.min(range.count),
            };
            sequence = range.first_sequence + u64::from(earlier);
            if earlier < range.count {
                return Lookup::Found(sequence);
            }
        }
    }

    pub(crate) fn topic_mut(&mut self) -> &mut TopicState {
        self.topic_from(self.next_sequence())
    }

    /// Returns the topic state. If there is none yet, its time index starts at sequence `start`.
    pub(crate) fn topic_from(&mut self, start: u64) -> &mut TopicState {
        self.topic.get_or_insert_with(|| Box::new(TopicState::starting_at(start)))
    }
}
