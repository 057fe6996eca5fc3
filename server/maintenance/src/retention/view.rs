//! What retention needs to know about a topic, copied from the state. A native channel is a topic with one partition.

use std::collections::BTreeMap;
use std::ops::Range;

use kubemq_broker::{Channel, ChannelId, Piece, State};
use kubemq_replica::reads::Precision;

use super::holders::Holders;
use super::{RetentionLimits, time_before};

/// How much may stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Room {
    pub(super) events: u64,
    /// Their original size, if that is limited.
    pub(super) bytes: Option<u64>,
}

impl Room {
    /// Returns the room that is left beside these events, or `None` if they do not fit.
    pub(super) fn after(self, events: u64, bytes: u64) -> Option<Self> {
        let bytes = match self.bytes {
            Some(room) => Some(room.checked_sub(bytes)?),
            None => None,
        };

        Some(Self { events: self.events.checked_sub(events)?, bytes })
    }
}

/// Changes whenever a topic's events or packs do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Revision {
    next_sequence: u64,
    events: u64,
    pack_bytes: u64,
}

/// The channel of a topic or of a partition.
#[derive(Debug)]
pub(super) struct ChannelView {
    pub(super) id: ChannelId,
    /// From its first retained sequence to its last; empty if it retains none.
    pub(super) sequences: Range<u64>,
    pub(super) is_compacted: bool,
    pub(super) has_aborts: bool,
    /// The last sequence that the age may remove, if an offset holds the events after it.
    pub(super) last_removable: Option<u64>,
    /// Its events, oldest first, as far as a limit on their number or size needs them. No piece spans the topic's split.
    pub(super) pieces: Vec<Piece>,
}

/// A copy of the figures from which retention decides what to remove from one topic.
#[derive(Debug)]
pub(super) struct TopicView {
    /// The topic's own channel.
    pub(super) own: ChannelView,
    /// The channels of its partitions, if it has several.
    pub(super) partitions: Vec<ChannelView>,
    /// While partition 0 starts in the topic's own channel: the sequence at which the topic grew.
    pub(super) split: Option<u64>,
    /// See [`kubemq_broker::ChannelKafka::max_gap_end`].
    pub(super) max_gap_end: u64,
    /// Whether a partition's channel has ever dropped an event.
    pub(super) has_trimmed_partition: bool,
    pub(super) has_objects: bool,
    /// How closely its offloaded events are examined, and so where a trim may end among them.
    pub(super) precision: Precision,
    pub(super) revision: Revision,
    /// Events that were stored before this cluster time are too old.
    pub(super) expired_before: Option<u64>,
    /// The limits of rules and of the store, if the topic's own channel may exceed them.
    pub(super) room: Option<Room>,
    /// `retention.bytes`, if a partition may have reached it. It measures packs: events do not count until they are
    /// packed, because their compressed size is unknown.
    pub(super) partition_limit: Option<u64>,
    /// The last sequence that any limit may remove, for each channel with [copies](super::copies) that must stay.
    pub(super) copy_bounds: BTreeMap<ChannelId, u64>,
}

impl TopicView {
    /// Returns `None` if the topic has no events. The age spares the events that `holders` have not read.
    pub(super) fn new(
        state: &State,
        topic: &Channel,
        limits: RetentionLimits,
        holders: Option<Holders<'_>>,
        partition_bytes: Option<u64>,
        now: u64,
    ) -> Option<Self> {
        let channels = || state.kafka().partition_channels(topic).chain([topic]);
        channels().find_map(Channel::first_sequence)?;

        let may_exceed = limits.events.is_some_and(|events| topic.waiting() > events)
            || limits.bytes.is_some_and(|bytes| topic.may_exceed(bytes));
        let room = may_exceed.then(|| Room { events: limits.events.unwrap_or(u64::MAX), bytes: limits.bytes });

        let pack_bytes = topic.packs().stored_bytes() + topic.packs().offloaded_bytes();
        let partition_limit = partition_bytes.filter(|limit| pack_bytes >= *limit);
        let detail = if partition_limit.is_some() { Detail::Packed } else { Detail::None };

        let starts_in_topic =
            state.kafka().partition(topic, 0).is_some_and(|partition| partition.extents().count() > 1);
        let split = if starts_in_topic { topic.kafka().split() } else { None };
        let events = channels().map(Channel::waiting).fold(0, u64::saturating_add);
        let view = |channel: &Channel, detail| {
            ChannelView::new(channel, detail, holders.and_then(|holders| holders.last_removable(channel)))
        };

        Some(Self {
            own: view(topic, if may_exceed { Detail::All } else { detail }),
            partitions: state.kafka().partition_channels(topic).map(|channel| view(channel, detail)).collect(),
            split,
            max_gap_end: topic.kafka().max_gap_end(),
            has_trimmed_partition: state.kafka().partition_channels(topic).any(|channel| channel.totals().expired > 0),
            has_objects: topic.packs().object_count() > 0,
            precision: Precision::Events,
            revision: Revision { next_sequence: topic.next_sequence(), events, pack_bytes },
            expired_before: limits.age.map(|age| time_before(now, age)),
            room,
            partition_limit,
            copy_bounds: BTreeMap::new(),
        })
    }

    pub(super) fn channels(&self) -> impl Iterator<Item = &ChannelView> {
        self.partitions.iter().chain([&self.own])
    }
}

/// Which pieces of a channel are listed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Detail {
    None,
    Packed,
    All,
}

impl ChannelView {
    fn new(channel: &Channel, detail: Detail, last_removable: Option<u64>) -> Self {
        let next = channel.next_sequence();
        let split = channel.kafka().split().unwrap_or(1);

        let mut pieces = Vec::new();
        if detail >= Detail::Packed {
            pieces.extend(channel.packs().pieces(1..split).chain(channel.packs().pieces(split..next)));
        }
        if detail == Detail::All {
            pieces.extend(channel.unpacked_pieces(1..split).chain(channel.unpacked_pieces(split..next)));
        }

        Self {
            id: channel.id(),
            sequences: channel.first_sequence().unwrap_or(next)..next,
            is_compacted: channel.packs().compacted() > 0,
            has_aborts: channel.has_aborts(),
            last_removable,
            pieces,
        }
    }
}
