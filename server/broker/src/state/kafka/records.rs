//! The snapshot records of Kafka's state, which the digest hashes too. A state that Kafka never touched has none.

use bytes::{BufMut, Bytes};

use crate::channel::Channel;
use crate::codec::{
    put_number, put_slice, put_text, take_byte, take_bytes, take_number, take_number_u16, take_number_u32, take_text,
};
use crate::cursors::SubscriberKey;
use crate::groups::Group;
use crate::limits::{MAX_COMMIT_METADATA_BYTES, MAX_GROUP_RECORD_BYTES, MAX_PARTITIONS, MAX_STORED_MEMBER_BYTES};
use crate::name::{ChannelId, Kind, Name};
use crate::operation::BatchCodec;
use crate::pending_offsets::Commit;
use crate::producers::{ProducerKey, ProducerState, StoredBatch};
use crate::state::State;
use crate::state::records::{Records, put_numbers};
use crate::time_index::{EventTimes, Span};
use crate::topic::{CompressedBatch, Layout, Savings};

/// The records that belong to a channel. They follow its cursors.
pub(crate) const TOPIC: u8 = 20;
const TIME_SPANS: u8 = 21;
pub(crate) const COMMITS: u8 = 22;
/// The records that follow the keys.
pub(crate) const COUNTERS: u8 = 23;
const PRODUCERS: u8 = 24;
const GROUP: u8 = 25;
const GROUP_TOPICS: u8 = 26;
const GROUP_MEMBER: u8 = 27;
/// A further part of the member before it.
pub(crate) const MEMBER_PART: u8 = 28;

const SINGLE: u8 = 0;
const PARTITIONED: u8 = 1;
const PARTITION_OF: u8 = 2;
/// Starts the last compressed batch, which precedes the layout. No topic has one below level 6.
const LAST_COMPRESSED: u8 = 3;
/// Starts the savings, which come next. No topic has any below level 8.
const SAVINGS: u8 = 4;
/// Marks a mirror, and comes next. There is none below level 8.
const MIRROR: u8 = 5;

impl Records {
    pub(crate) fn of_channel(channel: &Channel) -> Self {
        let mut records = Self::default();
        let Some(topic) = &channel.topic else { return records };
        let out = records.record(TOPIC);
        put_numbers(out, [topic.times.start, topic.times.open_bytes]);
        if let Some(CompressedBatch { codec, end }) = topic.last_compressed {
            out.put_slice(&[LAST_COMPRESSED, codec as u8]);
            put_number(out, end);
        }
        if topic.savings != Savings::default() {
            out.put_u8(SAVINGS);
            put_numbers(out, [topic.savings.parts, topic.savings.bytes]);
        }
        if topic.is_mirror {
            out.put_u8(MIRROR);
        }
        match &topic.layout {
            Layout::Single => out.put_u8(SINGLE),
            Layout::Partitioned { split, partitions } => {
                out.put_u8(PARTITIONED);
                put_number(out, *split);
                put_numbers(out, partitions.iter().map(|id| id.0));
            }
            Layout::PartitionOf(topic) => {
                out.put_u8(PARTITION_OF);
                put_number(out, topic.0);
            }
        }
        for Span { end, greatest } in &topic.times.spans {
            put_numbers(records.item(TIME_SPANS), [*end, greatest.timestamp_ms, greatest.stored_at]);
        }
        for (group, commit) in topic.commits() {
            let out = records.item(COMMITS);
            put_text(out, group);
            put_number(out, commit.offset);
            put_text(out, &commit.metadata);
        }
        records
    }

    pub(crate) fn of_producers(state: &State) -> Self {
        let mut records = Self::default();
        let producers = &state.kafka.producers;
        let counters = [producers.last_id, producers.highest_forgotten, state.kafka.groups.epoch];
        if counters != [0; 3] {
            put_numbers(records.record(COUNTERS), counters);
        }
        for (key, ProducerState { epoch, batches }) in producers.iter() {
            let out = records.item(PRODUCERS);
            put_numbers(out, [key.topic.0, key.partition.into(), key.producer, (*epoch).into(), batches.len() as u64]);
            for batch in batches {
                put_numbers(out, [batch.sequence.into(), batch.count.into(), batch.stored_as, batch.time]);
            }
        }
        records
    }

    pub(crate) fn of_group(name: &str, group: &Group) -> Self {
        let mut records = Self::default();
        let out = records.record(GROUP);
        put_text(out, name);
        put_slice(out, &group.header);
        group.topics.iter().for_each(|topic| put_text(records.item(GROUP_TOPICS), topic));
        for member in &group.members {
            let mut parts = member.chunks(MAX_GROUP_RECORD_BYTES);
            put_slice(records.record(GROUP_MEMBER), parts.next().unwrap_or_default());
            parts.for_each(|part| put_slice(records.record(MEMBER_PART), part));
        }
        records
    }
}

/// Reads a record from [`TOPIC`] to [`COMMITS`].
pub(crate) fn read_of_channel(tag: u8, record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    if channel.kind() != Kind::EventsStore || channel.topic.is_some() == (tag == TOPIC) {
        return None;
    }
    if tag == TOPIC {
        return read_topic(record, channel);
    }
    while !record.is_empty() {
        if tag == TIME_SPANS { read_span(record, channel) } else { read_commit(record, channel) }?;
    }
    Some(())
}

fn read_topic(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    let sequences = 1..=channel.next_sequence();
    let topic = channel.topic_from(take_number(record).ok().filter(|start| sequences.contains(start))?);
    topic.times.open_bytes = take_number(record).ok()?;

    let mut kind = take_byte(record).ok()?;
    if kind == LAST_COMPRESSED {
        let codec = BatchCodec::from_number(take_byte(record).ok()?)?;
        let end = take_number(record).ok().filter(|end| sequences.contains(end))?;
        topic.last_compressed = Some(CompressedBatch { codec, end });
        kind = take_byte(record).ok()?;
    }
    if kind == SAVINGS {
        topic.savings = Savings { parts: take_number(record).ok()?, bytes: take_number(record).ok()? };
        kind = take_byte(record).ok()?;
    }
    if kind == MIRROR {
        topic.is_mirror = true;
        kind = take_byte(record).ok()?;
    }

    topic.layout = match kind {
        SINGLE => Layout::Single,
        PARTITIONED => {
            let split = take_number(record).ok().filter(|split| sequences.contains(split))?;
            let mut partitions = Vec::new();
            while !record.is_empty() {
                partitions.push(ChannelId(take_number(record).ok()?));
            }
            (2..=MAX_PARTITIONS.into())
                .contains(&partitions.len())
                .then_some(Layout::Partitioned { split, partitions })?
        }
        PARTITION_OF => Layout::PartitionOf(ChannelId(take_number(record).ok()?)),
        _ => return None,
    };
    Some(())
}

fn read_span(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    let end = take_number(record).ok().filter(|end| *end <= channel.next_sequence())?;
    let greatest = EventTimes { timestamp_ms: take_number(record).ok()?, stored_at: take_number(record).ok()? };
    let times = &mut channel.topic_mut().times;
    (times.spans.back().map_or(times.start, |last| last.end) < end)
        .then(|| times.spans.push_back(Span { end, greatest }))
}

fn read_commit(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    let group = take_name(record)?;
    let offset = take_number(record).ok()?;
    let metadata = take_text(record).ok().filter(|metadata| metadata.len() <= MAX_COMMIT_METADATA_BYTES)?;
    channel.cursor(&SubscriberKey::group(&group))?;
    channel.topic_mut().set_commit(group.as_str(), Commit { offset, metadata: metadata.into() });
    Some(())
}

fn take_name(record: &mut Bytes) -> Option<Name> {
    Name::from_bytes(take_bytes(record).ok()?).ok()
}

/// Reads the records that belong to no channel.
#[derive(Default)]
pub(crate) struct Reader {
    /// The group that has been read only in part.
    group: Option<(Name, Group)>,
}

impl Reader {
    /// Reads a record from [`COUNTERS`] to [`MEMBER_PART`].
    pub(crate) fn read(&mut self, tag: u8, record: &mut Bytes, state: &mut State) -> Option<()> {
        match tag {
            COUNTERS => {
                state.kafka.producers.last_id = take_number(record).ok()?;
                state.kafka.producers.highest_forgotten = take_number(record).ok()?;
                state.kafka.groups.epoch = take_number(record).ok()?;
            }
            PRODUCERS => {
                while !record.is_empty() {
                    read_producer(record, state)?;
                }
            }
            GROUP => {
                self.finish_group(state)?;
                let name = take_name(record)?;
                self.group = Some((name, Group { header: take_bytes(record).ok()?, ..Group::default() }));
            }
            GROUP_TOPICS => {
                while !record.is_empty() {
                    self.group.as_mut()?.1.topics.push(take_name(record)?.as_str().to_owned());
                }
            }
            GROUP_MEMBER => self.group.as_mut()?.1.members.push(take_bytes(record).ok()?),
            _ => {
                let member = self.group.as_mut()?.1.members.last_mut()?;
                let part =
                    take_bytes(record).ok().filter(|part| member.len() + part.len() <= MAX_STORED_MEMBER_BYTES)?;
                *member = Bytes::from([&member[..], &part[..]].concat());
            }
        }
        Some(())
    }

    fn finish_group(&mut self, state: &mut State) -> Option<()> {
        let Some((name, group)) = self.group.take() else { return Some(()) };
        let is_valid = group.topics.is_sorted() && state.kafka.groups.get(name.as_str()).is_none();
        is_valid.then(|| state.kafka.groups.set(name.as_str(), group))?
    }

    /// Completes the state. Returns `None` if the last group is invalid, or topics and partitions do not match.
    pub(crate) fn finish(mut self, state: &mut State) -> Option<()> {
        self.finish_group(state)?;
        let mut unclaimed = 0_i64;
        for channel in state.channels.values().filter(|channel| channel.topic.is_some()) {
            state.kafka.may_have_topics = true;
            state.kafka.may_have_mirrors |= channel.kafka().is_mirror();
            unclaimed += i64::from(channel.is_partition());
            for (number, id) in channel.kafka().partition_ids().iter().enumerate() {
                let partition = state.channels.get(id)?;
                let is_own = *partition.kafka().layout() == Layout::PartitionOf(channel.id())
                    && **partition.name() == crate::catalog::partition_name(channel.name(), number);
                unclaimed -= is_own.then_some(1)?;
            }
            if channel.kafka().partition_count() > 1 {
                state.documents.set_partition_count(channel.name(), Some(channel.kafka().partition_count()));
            }
        }
        (unclaimed == 0).then_some(())
    }
}

fn read_producer(record: &mut Bytes, state: &mut State) -> Option<()> {
    let key = ProducerKey {
        topic: ChannelId(take_number(record).ok()?),
        partition: take_number_u16(record).ok()?,
        producer: take_number(record).ok()?,
    };
    let mut producer = ProducerState { epoch: take_number_u16(record).ok()?, batches: Vec::new() };
    for _ in 0..take_number(record).ok()? {
        producer.batches.push(StoredBatch {
            sequence: take_number_u32(record).ok()?,
            count: take_number_u16(record).ok()?,
            stored_as: take_number(record).ok()?,
            time: take_number(record).ok()?,
        });
    }
    state.kafka.producers.restore(key, producer)
}
