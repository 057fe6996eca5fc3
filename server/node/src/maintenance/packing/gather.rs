//! Collects the oldest unpacked events of topics.
//!
//! The channel of a topic and those of its partitions index the same bodies, and each may have trimmed some. Merging them
//! in the order of the log gives every event that one of them holds, with its sequences in both.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use kubemq_broker::{Channel, ChannelId, MessageRange, Operation, Reference};

use super::due::Due;
use super::error::PackingError;
use crate::packs::{EVENT_OVERHEAD_BYTES, PackedEvent};
use crate::replication::reads::bodies::{RangeRead, read_in_log_order};
use crate::replication::reads::body_recovery::Recovered;
use crate::replication::replica::Replica;

/// How much of a channel's index is looked up under one lock, as the size of its events.
const LOOKUP_BYTES: u64 = 32 << 10;

/// The oldest unpacked events of a topic.
pub(super) struct Gathered {
    /// They have neither times nor bytes until they are [read](read_bodies).
    pub(super) events: Vec<PackedEvent>,
    /// The first unpacked sequence of the topic's channel.
    pub(super) topic_start: u64,
    /// The id and the first unpacked sequence of each partition channel.
    pub(super) partitions: Vec<(ChannelId, u64)>,
    /// Whether more events are due.
    pub(super) has_more: bool,
}

/// Walks over the unpacked events of one channel.
struct Cursor {
    channel: ChannelId,
    partition: Option<u16>,
    /// The events that were looked up and are not taken yet.
    ranges: VecDeque<MessageRange>,
    /// The sequence at which the next lookup starts.
    next: u64,
}

impl Cursor {
    fn new(channel: &Channel, partition: Option<u16>) -> Self {
        Self { channel: channel.id(), partition, ranges: VecDeque::new(), next: channel.first_unpacked() }
    }

    /// Returns the position of the next event.
    async fn peek(&mut self, replica: &Replica) -> Result<Option<Reference>, PackingError> {
        if self.ranges.is_empty() {
            self.ranges =
                replica.index().unpacked_ranges(self.channel, self.next..u64::MAX, LOOKUP_BYTES).await?.into();
            self.next = self.ranges.back().map_or(self.next, |last| last.sequences().end);
        }

        Ok(self.ranges.front().map(|range| Reference::new(range.entry, range.first_part)))
    }

    /// Adds the next event's sequence to `event`. Returns an estimate of its size.
    fn take(&mut self, event: &mut PackedEvent) -> u64 {
        let Some(range) = self.ranges.front_mut() else { return 0 };
        let bytes = range.bytes / u64::from(range.count);
        if self.partition.is_some() {
            event.partition = self.partition;
            event.partition_sequence = range.first_sequence;
        } else {
            event.topic_sequence = range.first_sequence;
        }

        if range.count == 1 {
            self.ranges.pop_front();
        } else {
            range.first_sequence += 1;
            range.first_part += 1;
            range.count -= 1;
            range.bytes -= bytes;
        }
        bytes
    }
}

/// Finds the oldest due events of a topic, with a weight of about `max_bytes`.
pub(super) async fn gather(replica: &Replica, due: &Due, max_bytes: u64) -> Result<Gathered, PackingError> {
    let found = replica.shared_state().read(|state| {
        let topic = state.topic_by_id(due.topic.id)?;
        let partitions =
            state.partition_channels(topic).zip(0..).map(|(channel, number)| Cursor::new(channel, Some(number)));
        Some((
            [Cursor::new(topic, None)].into_iter().chain(partitions).collect::<Vec<_>>(),
            topic.split(),
            last_packed(topic),
            // What an open transaction has written may still be aborted.
            topic.first_open_body().map_or(due.before, |open| open.min(due.before)),
        ))
    });
    let (mut cursors, split, packed_before, before) = found.ok_or(PackingError::Outdated)?;
    let partitions = cursors[1..].iter().map(|cursor| (cursor.channel, cursor.next)).collect();
    let mut gathered = Gathered { events: Vec::new(), topic_start: cursors[0].next, partitions, has_more: false };

    let mut heads = BinaryHeap::new();
    for (index, cursor) in cursors.iter_mut().enumerate() {
        heads.extend(cursor.peek(replica).await?.map(|body| Reverse((body, index))));
    }

    // An earlier proposal with an unknown outcome may just have been applied. The starts would then be too low, and
    // readers, which search packs by the ends of partitions, would miss events.
    if replica.shared_state().read(|state| state.topic_by_id(due.topic.id).and_then(last_packed)) > packed_before {
        return Err(PackingError::Outdated);
    }

    // Retention measures the events from before the topic grew apart from the others, so no pack has both.
    let is_unsplit = |event: &PackedEvent| split.is_some_and(|split| (1..split).contains(&event.topic_sequence));
    let mut bytes = 0;
    while let Some(&Reverse((body, _))) = heads.peek().filter(|Reverse((body, _))| *body < before) {
        let mut event = PackedEvent { body, ..PackedEvent::default() };
        let mut event_bytes = 0;
        while let Some(&Reverse((_, index))) = heads.peek().filter(|Reverse((other, _))| *other == body) {
            heads.pop();
            event_bytes = cursors[index].take(&mut event);
            heads.extend(cursors[index].peek(replica).await?.map(|body| Reverse((body, index))));
        }

        bytes += event_bytes + EVENT_OVERHEAD_BYTES;
        if gathered.events.first().is_some_and(|first| bytes > max_bytes || is_unsplit(first) != is_unsplit(&event)) {
            gathered.has_more = true;
            break;
        }
        gathered.events.push(event);
    }
    Ok(gathered)
}

fn last_packed(topic: &Channel) -> Option<Reference> {
    topic.packs().back().map(|pack| pack.summary.last_body)
}

/// Reads the times and the bytes of the events of several topics, in one pass over the log. Returns a result for each.
pub(super) async fn read_bodies(replica: &Replica, topics: &mut [&mut [PackedEvent]]) -> Vec<Result<(), PackingError>> {
    let ranges: Vec<Vec<MessageRange>> = topics.iter().map(|events| ranges_of(events)).collect();
    let all: Vec<&MessageRange> = ranges.iter().flatten().collect();
    let mut reads = read_in_log_order(replica.log(), &all, u64::MAX).await.into_iter();

    let mut results = Vec::with_capacity(topics.len());
    for (events, ranges) in topics.iter_mut().zip(&ranges) {
        let own = reads.by_ref().take(ranges.len()).collect();
        results.push(fill(replica, events, ranges, own).await);
    }
    results
}

/// Returns the positions of the events, with neighbors joined. The sequences and sizes of the ranges mean nothing.
fn ranges_of(events: &[PackedEvent]) -> Vec<MessageRange> {
    let are_neighbors = |one: &PackedEvent, next: &PackedEvent| one.body.word() + 1 == next.body.word();
    let range = |events: &[PackedEvent]| MessageRange {
        first_sequence: 0,
        entry: events[0].body.entry(),
        first_part: events[0].body.part(),
        count: u16::try_from(events.len()).unwrap_or(u16::MAX),
        bytes: 0,
    };

    events.chunk_by(are_neighbors).map(range).collect()
}

async fn fill(
    replica: &Replica,
    mut events: &mut [PackedEvent],
    ranges: &[MessageRange],
    reads: Vec<RangeRead>,
) -> Result<(), PackingError> {
    for (range, read) in ranges.iter().zip(reads) {
        let own = events.split_off_mut(..usize::from(range.count)).unwrap_or_default();
        let RangeRead::Read(read) = read else {
            for event in own {
                let part =
                    read_exactly(replica, event.body).await.map_err(|error| error.about(event.topic_sequence))?;
                set_body(event, part.time, &part.bytes)?;
            }
            continue;
        };

        for (index, event) in own.iter_mut().enumerate() {
            set_body(event, read.time, &read.bytes.get(index).cloned().unwrap_or_default())?;
        }
    }
    Ok(())
}

/// Reads a part, from another node if necessary. Unlike a reader, it never skips one.
pub(super) async fn read_exactly(
    replica: &Replica,
    part: Reference,
) -> Result<kubemq_storage::log::PartRead, PackingError> {
    match Box::pin(replica.recover_body(part, || true)).await? {
        Recovered::Read(read) => Ok(read),
        Recovered::Unreferenced => Err(PackingError::Outdated),
        Recovered::Failed(cause) => Err(unreadable(part, &kubemq_runtime::chain(&cause))),
    }
}

fn set_body(event: &mut PackedEvent, time: u64, operation: &bytes::Bytes) -> Result<(), PackingError> {
    let Ok(Some(Operation::Publish { message, .. })) = Operation::decode_message(operation) else {
        return Err(unreadable(event.body, &"it is not an event"));
    };

    event.time = time;
    event.bytes = message;
    Ok(())
}

fn unreadable(part: Reference, cause: &dyn std::fmt::Display) -> PackingError {
    PackingError::Unreadable(format!("no node can read part {} of log entry {}: {cause}", part.part(), part.entry()))
}
