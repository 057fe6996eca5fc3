//! A channel as a Kafka topic or partition: its layout, its time index, and the offsets of its groups.

use std::ops::Range;

use super::Channel;
use crate::name::{ChannelId, Name};
use crate::operation::BatchCodec;
use crate::time_index::{EventTimes, TimeSpan};
use crate::topic::{Layout, TopicState, new_offset_bytes};

/// What a channel is to Kafka. One that has never served as a topic has one partition and no offsets.
#[derive(Clone, Copy, Debug)]
pub struct ChannelKafka<'a> {
    pub(super) channel: &'a Channel,
}

impl<'a> ChannelKafka<'a> {
    pub(crate) fn layout(self) -> &'a Layout {
        const SINGLE: &Layout = &Layout::Single;
        self.channel.topic.as_ref().map_or(SINGLE, |topic| &topic.layout)
    }

    /// Returns the ids of a topic's partition channels. A topic with one partition has none.
    #[must_use]
    #[inline]
    pub fn partition_ids(self) -> &'a [ChannelId] {
        match self.layout() {
            Layout::Partitioned { partitions, .. } => partitions,
            Layout::Single | Layout::PartitionOf(_) => &[],
        }
    }

    /// Returns the number of partitions that the channel has as a topic.
    #[must_use]
    #[inline]
    pub fn partition_count(self) -> u16 {
        u16::try_from(self.partition_ids().len()).unwrap_or(u16::MAX).max(1)
    }

    /// For a topic with several partitions, returns the first sequence that is indexed in a partition channel too.
    #[must_use]
    #[inline]
    pub fn split(self) -> Option<u64> {
        match self.channel.topic.as_ref()?.layout {
            Layout::Partitioned { split, .. } => Some(split),
            Layout::Single | Layout::PartitionOf(_) => None,
        }
    }

    /// Returns the last sequence that a trim after the split may remove. The newest event stays, so that subscribers move
    /// past the gap.
    #[must_use]
    pub fn max_gap_end(self) -> u64 {
        self.channel.next_sequence().saturating_sub(2)
    }

    /// Returns whether the channel exists only because a client has subscribed to it. A new topic or partition may take
    /// its name, and the subscriptions continue there.
    #[must_use]
    pub fn is_placeholder(self) -> bool {
        !self.channel.is_explicit() && self.channel.totals().sent == 0
    }

    /// Returns whether the channel is a topic that accepts only copies, which keep the offsets of their source.
    #[must_use]
    #[inline]
    pub fn is_mirror(self) -> bool {
        self.channel.topic.as_ref().is_some_and(|topic| topic.is_mirror)
    }

    /// Returns the first sequence that [`ChannelKafka::find_by_time`] covers. Earlier events were stored before the channel
    /// served as a topic.
    #[must_use]
    pub fn time_index_start(self) -> u64 {
        self.channel.topic.as_ref().map_or(self.channel.next_sequence(), |topic| topic.times.start)
    }

    /// Returns the first sequences from `from` on among which an event may be at or after `times`.
    #[must_use]
    pub fn find_by_time(self, from: u64, times: EventTimes) -> Option<Range<u64>> {
        self.channel.topic.as_ref()?.times.find(from, times)
    }

    /// Returns the codec of the last batch that a producer sent compressed, unless it ends before `sequence`. With Apache
    /// Kafka, a consumer that reads on from there would get that batch, so it must know the codec.
    #[must_use]
    pub fn codec_from(self, sequence: u64) -> Option<BatchCodec> {
        self.channel.topic.as_ref()?.last_compressed.filter(|batch| sequence < batch.end).map(|batch| batch.codec)
    }

    /// Returns the spans of the time index that have some of `sequences`.
    #[must_use]
    pub fn time_spans(self, sequences: &Range<u64>) -> Vec<TimeSpan> {
        self.channel.topic.as_ref().map(|topic| topic.times.spans_among(sequences)).unwrap_or_default()
    }

    /// Returns whether a Kafka commit was the last to set this group's cursor.
    #[must_use]
    pub fn has_commit(self, group: &str) -> bool {
        self.channel.topic.as_ref().is_some_and(|topic| topic.commits().contains_key(group))
    }

    /// Returns the groups for which [`ChannelKafka::has_commit`] holds, by name.
    #[must_use]
    pub fn groups(self) -> Vec<Name> {
        let groups = self.channel.topic.iter().flat_map(|topic| topic.commits().keys());
        groups.filter_map(|group| Name::new(group).ok()).collect()
    }

    /// Returns the number of [`ChannelKafka::groups`].
    #[must_use]
    pub fn offset_count(self) -> usize {
        self.channel.topic.as_ref().map_or(0, |topic| topic.commits().len())
    }

    /// Estimates the memory of the offsets of Kafka groups.
    #[must_use]
    pub fn offset_bytes(self) -> u64 {
        self.channel.topic.as_ref().map_or(0, |topic| topic.offset_bytes())
    }

    /// Returns what a commit would add to [`ChannelKafka::offset_bytes`].
    #[must_use]
    pub fn offset_growth(self, group: &str, metadata: &str) -> u64 {
        match self.channel.topic.as_ref().and_then(|topic| topic.commits().get(group)) {
            Some(before) => metadata.len().saturating_sub(before.metadata.len()) as u64,
            None => new_offset_bytes(group, metadata),
        }
    }

    /// Returns whether an open transaction has sent an offset for this group.
    #[must_use]
    pub fn has_pending_offset(self, group: &str) -> bool {
        self.channel.topic.as_ref().is_some_and(|topic| topic.pending.contains(group))
    }

    /// Returns the groups for which [`ChannelKafka::has_pending_offset`] holds, by name.
    pub fn pending_groups(self) -> impl Iterator<Item = &'a str> {
        self.channel.topic.iter().flat_map(|topic| topic.pending.groups())
    }
}

impl Channel {
    /// Returns the channel as a Kafka topic or partition.
    #[inline]
    #[must_use]
    pub fn kafka(&self) -> ChannelKafka<'_> {
        ChannelKafka { channel: self }
    }

    /// Returns whether the channel is a partition of a topic. Clients may read it, but neither write nor delete it.
    #[must_use]
    pub fn is_partition(&self) -> bool {
        matches!(self.kafka().layout(), Layout::PartitionOf(_))
    }

    pub(crate) fn topic_mut(&mut self) -> &mut TopicState {
        self.topic_from(self.next_sequence())
    }

    /// Returns the topic state. If there is none yet, its time index starts at sequence `start`.
    pub(crate) fn topic_from(&mut self, start: u64) -> &mut TopicState {
        self.topic.get_or_insert_with(|| Box::new(TopicState::starting_at(start)))
    }
}
