//! Collects the oldest unpacked events of topics.
//!
//! The channel of a topic and those of its partitions index the same bodies, and each may have trimmed some. Merging them
//! in the order of the log gives every event that one of them holds, with its sequences in both.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use kubemq_broker::{Channel, ChannelId, LoggedMessage, MessageRange, Operation, Reference};
use kubemq_formats::batches::{EVENT_OVERHEAD_BYTES, WholeBatch};
use kubemq_formats::packs::{Batches, PackedEvent};
use kubemq_replica::MessageStore;
use kubemq_replica::reads::{RangeRead, Recovered, read_in_log_order};
use kubemq_storage::log::PartRead;

use super::due::Due;
use super::error::PackingError;

/// How much of a channel's index is looked up under one lock, as the size of its events.
const LOOKUP_BYTES: u64 = 32 << 10;

/// The oldest unpacked events of a topic.
#[derive(Default)]
pub(super) struct Gathered {
    /// They have neither times nor bytes until they are [read](read_bodies).
    pub(super) events: Vec<PackedEvent>,
    /// Where they are in the log. The sequences and sizes of these ranges mean nothing.
    ranges: Vec<MessageRange>,
    /// The batches among their bodies, once those are read.
    pub(super) batches: Batches,
    /// An estimate of their weight.
    pub(super) weight: u64,
    /// The first unpacked sequence of the topic's channel.
    pub(super) topic_start: u64,
    /// The id and the first unpacked sequence of each partition channel.
    pub(super) partitions: Vec<(ChannelId, u64)>,
    /// Whether more events are due.
    pub(super) has_more: bool,
}

impl Gathered {
    /// Adds an event, which is at `at`.
    fn push(&mut self, event: PackedEvent, at: MessageRange) {
        let is_continued = |last: &MessageRange| match at.batch {
            Some(_) => last.body() == at.body() && last.records().end == at.records().start,
            None => last.batch.is_none() && last.entry == at.entry && last.parts().end == at.first_part,
        };

        match self.ranges.last_mut() {
            Some(last) if is_continued(last) => last.count += 1,
            _ => self.ranges.push(at),
        }
        self.events.push(event);
        self.weight += at.bytes + EVENT_OVERHEAD_BYTES;
    }
}

/// Where an event is in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    body: Reference,
    /// The number of events before it in that part.
    record: usize,
}

/// Walks over the unpacked events of one channel. It looks up a batch at once, so a trim cannot leave a gap in one.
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
    async fn peek(&mut self, messages: &MessageStore) -> Result<Option<Position>, PackingError> {
        if self.ranges.is_empty() {
            self.ranges =
                messages.index().unpacked_ranges(self.channel, self.next..u64::MAX, LOOKUP_BYTES).await?.into();
            self.next = self.ranges.back().map_or(self.next, |last| last.sequences().end);
        }

        Ok(self.ranges.front().map(|range| Position { body: range.body(), record: range.records().start }))
    }

    /// Adds the next event's sequence to `event`. Returns where it is, with an estimate of its size.
    fn take(&mut self, event: &mut PackedEvent) -> Option<MessageRange> {
        let range = self.ranges.front_mut()?;
        let taken = MessageRange { count: 1, bytes: range.bytes / u64::from(range.count), ..*range };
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
            range.count -= 1;
            range.bytes -= taken.bytes;
            match &mut range.batch {
                Some(batch) => batch.first += 1,
                None => range.first_part += 1,
            }
        }
        Some(taken)
    }
}

/// Finds the oldest due events of a topic, with a weight of about `max_bytes`. They do not end within a batch.
pub(super) async fn gather(messages: &MessageStore, due: &Due, max_bytes: u64) -> Result<Gathered, PackingError> {
    let found = messages.shared_state().read(|state| {
        let topic = state.kafka().topic_by_id(due.topic.id)?;
        let partitions = state
            .kafka()
            .partition_channels(topic)
            .zip(0..)
            .map(|(channel, number)| Cursor::new(channel, Some(number)));
        Some((
            [Cursor::new(topic, None)].into_iter().chain(partitions).collect::<Vec<_>>(),
            topic.kafka().split(),
            last_packed(topic),
            // What an open transaction has written may still be aborted.
            topic.kafka().first_open_body().map_or(due.before, |open| open.min(due.before)),
        ))
    });
    let (mut cursors, split, packed_before, before) = found.ok_or(PackingError::Outdated)?;
    let partitions = cursors[1..].iter().map(|cursor| (cursor.channel, cursor.next)).collect();
    let mut gathered = Gathered { topic_start: cursors[0].next, partitions, ..Gathered::default() };

    let mut heads = BinaryHeap::new();
    for (index, cursor) in cursors.iter_mut().enumerate() {
        heads.extend(cursor.peek(messages).await?.map(|position| Reverse((position, index))));
    }

    // An earlier proposal with an unknown outcome may just have been applied. The starts would then be too low, and
    // readers, which search packs by the ends of partitions, would miss events.
    if messages.shared_state().read(|state| state.kafka().topic_by_id(due.topic.id).and_then(last_packed))
        > packed_before
    {
        return Err(PackingError::Outdated);
    }

    // Retention measures the events from before the topic grew apart from the others, so no pack has both.
    let is_unsplit = |event: &PackedEvent| split.is_some_and(|split| (1..split).contains(&event.topic_sequence));
    while let Some(&Reverse((position, _))) = heads.peek().filter(|Reverse((next, _))| next.body < before) {
        let mut event = PackedEvent { body: position.body, ..PackedEvent::default() };
        let mut at = None;
        while let Some(&Reverse((_, index))) = heads.peek().filter(|Reverse((other, _))| *other == position) {
            heads.pop();
            at = cursors[index].take(&mut event);
            heads.extend(cursors[index].peek(messages).await?.map(|next| Reverse((next, index))));
        }
        let at = at.ok_or(PackingError::Outdated)?;

        let is_full = gathered.weight + at.bytes + EVENT_OVERHEAD_BYTES > max_bytes;
        if let Some(last) = gathered.events.last()
            && last.body != event.body
            && (is_full || is_unsplit(last) != is_unsplit(&event))
        {
            gathered.has_more = true;
            break;
        }
        gathered.push(event, at);
    }
    Ok(gathered)
}

fn last_packed(topic: &Channel) -> Option<Reference> {
    topic.packs().list().back().map(|pack| pack.summary.last_body)
}

/// Reads the times and the bytes of the events of several topics, in one pass over the log. A topic that fails gets
/// its error in their place.
pub(super) async fn read_bodies(messages: &MessageStore, topics: &mut [Result<Gathered, PackingError>]) {
    let all: Vec<&MessageRange> = topics.iter().flatten().flat_map(|gathered| &gathered.ranges).collect();
    let mut reads = read_in_log_order(messages.log(), &all, u64::MAX).await.into_iter();

    for topic in topics {
        let Ok(gathered) = topic else { continue };
        let own = reads.by_ref().take(gathered.ranges.len()).collect();
        if let Err(error) = fill(messages, gathered, own).await {
            *topic = Err(error);
        }
    }
}

async fn fill(messages: &MessageStore, gathered: &mut Gathered, reads: Vec<RangeRead>) -> Result<(), PackingError> {
    let mut events = gathered.events.as_mut_slice();

    for (range, read) in gathered.ranges.iter().zip(reads) {
        let own = events.split_off_mut(..usize::from(range.count)).unwrap_or_default();
        if range.batch.is_some() {
            let batch = fill_from_batch(messages, own, range, read).await;
            gathered.batches.insert(range.body(), batch.map_err(|error| error.about(own[0].topic_sequence))?);
            continue;
        }

        let RangeRead::Read(read) = read else {
            for event in own {
                let part =
                    read_exactly(messages, event.body).await.map_err(|error| error.about(event.topic_sequence))?;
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

/// Decodes a batch into its events, and returns it. It bypasses the cache of the readers.
async fn fill_from_batch(
    messages: &MessageStore,
    events: &mut [PackedEvent],
    range: &MessageRange,
    read: RangeRead,
) -> Result<WholeBatch, PackingError> {
    let part = match read {
        RangeRead::Read(mut read) => PartRead { time: read.time, bytes: read.bytes.pop().unwrap_or_default() },
        RangeRead::Failed | RangeRead::OverLimit => read_exactly(messages, range.body()).await?,
    };

    let batch = WholeBatch::parse(part.bytes).map_err(|error| unreadable(range.body(), &error))?;
    let contents = batch.events().and_then(|all| all.get(range.records()));
    for (event, bytes) in events.iter_mut().zip(contents.map_err(|error| unreadable(range.body(), &error))?) {
        event.time = part.time;
        event.bytes = bytes;
    }
    Ok(batch)
}

/// Reads a part, from another node if necessary. Unlike a reader, it never skips one.
async fn read_exactly(messages: &MessageStore, part: Reference) -> Result<PartRead, PackingError> {
    require_read(part, Box::pin(messages.recover_body(part, || true)).await?)
}

/// Returns a part that was recovered, or why it was not.
pub(super) fn require_read(part: Reference, recovered: Recovered) -> Result<PartRead, PackingError> {
    match recovered {
        Recovered::Read(read) => Ok(read),
        Recovered::Unreferenced => Err(PackingError::Outdated),
        Recovered::Failed(cause) => Err(unreadable(part, &kubemq_runtime::chain(&cause))),
    }
}

fn set_body(event: &mut PackedEvent, time: u64, operation: &bytes::Bytes) -> Result<(), PackingError> {
    let Ok(Some(LoggedMessage { message, .. })) = Operation::decode_message(operation) else {
        return Err(unreadable(event.body, &"it is not an event"));
    };

    event.time = time;
    event.bytes = message;
    Ok(())
}

fn unreadable(part: Reference, cause: &dyn std::fmt::Display) -> PackingError {
    PackingError::Unreadable(format!("no node can read part {} of log entry {}: {cause}", part.part(), part.entry()))
}
