//! One channel: which messages it holds and where their bodies are in the log. A channel only stores and settles
//! messages; [`crate::state`] handles moves, timers and limits.

mod batches;
mod kafka;
mod mirror;
mod packs;
mod quotas;
mod sizes;
mod transactions;

use std::ops::Range;
use std::sync::Arc;

pub use self::batches::BatchSlice;
pub use self::kafka::ChannelKafka;
pub use self::packs::ChannelPacks;
pub use self::sizes::{CertainSize, Piece, PieceKind};
use crate::channel_documents::ChannelDocuments;
use crate::copies::{Copies, KeyedCounts, MessageCopy, RemovedCopies};
use crate::cursors::{Cursors, SubscriberKey};
use crate::failed_deliveries::FailedDeliveries;
use crate::jobs::Jobs;
use crate::name::{ChannelId, Kind};
use crate::operation::{Deferral, MoveItem};
use crate::options::DeliveryOrder;
use crate::packed::Packed;
use crate::quota_table::QuotaSet;
use crate::reference::Reference;
use crate::runs::{Run, RunLookup, Runs, SealedBlock};
use crate::sequences::Sequences;
use crate::settled::Settled;
use crate::timer::after;
use crate::topic::TopicState;

/// Memory used by an empty channel, excluding its name: the struct and its slots in two trees and a hash map.
const CHANNEL_BYTES: u64 = 376;

/// A channel's counters since it was created. They saturate instead of overflowing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Messages stored. A message that returns to the same channel is not counted again.
    pub sent: u64,
    /// Total size of the stored messages.
    pub sent_bytes: u64,
    /// Messages that were acked, purged or moved to another channel. For an events-store channel, events delivered to
    /// subscribers.
    pub settled: u64,
    /// Total size of the settled messages.
    pub settled_bytes: u64,
    /// Messages that were dropped because they expired. For an events-store channel, events that were trimmed.
    pub expired: u64,
    /// Messages that were moved to a dead-letter channel. They also count as settled.
    pub dead_lettered: u64,
    /// Settled messages that no consumer acknowledged: dead-lettered, moved, purged or dropped. Counted from level 5 on.
    pub unprocessed: u64,
    /// Messages that were returned for redelivery.
    pub redelivered: u64,
    /// Messages that are currently delayed.
    pub delayed: u64,
}

/// Where a message is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location<'a> {
    /// The entry that contains the body.
    pub entry: u64,
    /// The part of that entry.
    pub part: u16,
    /// Size of the message. Within a run, this is an equal share of the run's total size.
    pub bytes: u64,
    /// The number of earlier deliveries: those that were returned, and those that failed because the consumer's
    /// connection broke.
    pub receive_count: u32,
    /// How the message differs from its first publish, if it was stored again.
    pub copy: Option<&'a MessageCopy>,
}

/// The result of an index lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup<T> {
    /// The item was found in memory.
    Found(T),
    /// The item is in an evicted block of runs that starts at this sequence. Read the block from the on-disk index and
    /// pass it to [`crate::State::reload`].
    Evicted(u64),
    /// The item does not exist.
    Missing,
}

impl<T> Lookup<T> {
    /// Applies a function to the found item.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Lookup<U> {
        match self {
            Self::Found(found) => Lookup::Found(convert(found)),
            Self::Evicted(block) => Lookup::Evicted(block),
            Self::Missing => Lookup::Missing,
        }
    }

    /// Returns the item if it was found in memory.
    pub fn found(self) -> Option<T> {
        match self {
            Self::Found(found) => Some(found),
            Self::Evicted(_) | Self::Missing => None,
        }
    }
}

/// Messages that are consecutive both in a channel and in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageRange {
    /// Sequence of the first message.
    pub first_sequence: u64,
    /// The entry that contains the bodies.
    pub entry: u64,
    /// The part that contains the first body.
    pub first_part: u16,
    /// Number of messages; never 0.
    pub count: u16,
    /// Total size of the messages.
    pub bytes: u64,
    /// Set if the first part is a batch that holds all of them. Otherwise each has its own part.
    pub batch: Option<BatchSlice>,
}

impl MessageRange {
    /// Returns the part that contains the first message.
    #[must_use]
    pub fn body(&self) -> Reference {
        Reference::new(self.entry, self.first_part)
    }

    /// Returns the parts that contain the messages.
    #[must_use]
    pub fn parts(&self) -> Range<u16> {
        self.first_part..self.first_part + if self.batch.is_some() { 1 } else { self.count }
    }

    /// Returns the positions of the messages among all those in their [parts](Self::parts).
    #[must_use]
    pub fn records(&self) -> Range<usize> {
        let first = self.batch.map_or(0, |batch| usize::from(batch.first));

        first..first + usize::from(self.count)
    }

    /// Returns whether the messages are some records of a batch, but not all.
    #[must_use]
    pub fn is_partial_batch(&self) -> bool {
        self.batch.is_some_and(|batch| self.count < batch.total)
    }

    /// Returns the sequences of the messages.
    #[must_use]
    pub fn sequences(&self) -> Range<u64> {
        self.first_sequence..self.first_sequence + u64::from(self.count)
    }
}

/// The messages that one settlement removed.
#[derive(Debug, Default)]
pub(crate) struct Removed {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    pub(crate) sequences: Sequences,
    /// Sealed blocks of runs that became empty.
    pub(crate) dropped: Vec<u64>,
}

/// The contents of a channel's header record in a snapshot.
pub(crate) struct ChannelHeader {
    pub(crate) id: ChannelId,
    pub(crate) kind: Kind,
    pub(crate) explicit: bool,
    pub(crate) name: Arc<str>,
    pub(crate) next: u64,
    pub(crate) floor: u64,
    pub(crate) last_activity: u64,
    pub(crate) totals: Totals,
}

/// One channel.
#[derive(Clone, Debug)]
pub struct Channel {
    id: ChannelId,
    kind: Kind,
    pub(crate) explicit: bool,
    /// The number of copies with a key or a priority.
    ordered: u32,
    name: Arc<str>,
    /// The sequence that the next message gets.
    next: u64,
    pub(crate) settled: Settled,
    pub(crate) runs: Runs,
    pub(crate) copies: Copies,
    pub(crate) cursors: Cursors,
    pub(crate) failed_deliveries: FailedDeliveries,
    pub(crate) jobs: Jobs,
    /// `None` unless the channel has served as a Kafka topic or partition.
    pub(crate) topic: Option<Box<TopicState>>,
    /// The number and the size of the unsettled messages.
    waiting: u64,
    waiting_bytes: u64,
    rare: Option<Box<RareParts>>,
    pub(crate) totals: Totals,
    pub(crate) last_activity: u64,
}

/// What few channels need, so that the others spend only one pointer on it.
#[derive(Clone, Debug, Default)]
struct RareParts {
    quotas: QuotaSet,
    /// It is counted even without a quota, because the timers may be evicted by the time that one is set.
    delayed_bytes: u64,
    /// `None` unless some events have been packed. Their sequences count as settled.
    packed: Option<Arc<Packed>>,
    documents: ChannelDocuments,
}

impl ChannelDocuments {
    /// Returns the documents of a channel, to change them.
    pub(crate) fn of(channel: &mut Channel) -> &mut Self {
        &mut channel.rare.get_or_insert_default().documents
    }
}

impl ChannelId {
    /// Returns the log entry that created the channel.
    #[must_use]
    pub fn entry(self) -> u64 {
        Reference::from_word(self.0).entry()
    }
}

impl Channel {
    pub(crate) fn new(id: ChannelId, kind: Kind, name: Arc<str>, time: u64) -> Self {
        Self {
            id,
            kind,
            explicit: false,
            ordered: 0,
            name,
            next: 1,
            settled: Settled::new(),
            runs: Runs::default(),
            copies: Copies::default(),
            cursors: Cursors::default(),
            failed_deliveries: FailedDeliveries::default(),
            jobs: Jobs::default(),
            topic: None,
            waiting: 0,
            waiting_bytes: 0,
            rare: None,
            totals: Totals::default(),
            last_activity: time,
        }
    }

    /// Returns the channel's id.
    #[must_use]
    pub fn id(&self) -> ChannelId {
        self.id
    }

    /// Returns the channel's kind.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the channel's name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Whether the channel was created explicitly. Other channels are deleted automatically when they are empty and
    /// idle.
    #[must_use]
    pub fn is_explicit(&self) -> bool {
        self.explicit
    }

    /// The sequence that the next message gets.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.next
    }

    /// The sequence below which the events of an events-store channel were trimmed.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.own_start().or_else(|| Some(self.packs().sequences()?.start)).unwrap_or(self.settled.floor())
    }

    /// The lowest sequence that is unsettled or packed. Compaction may have removed its event.
    #[must_use]
    pub fn first_sequence(&self) -> Option<u64> {
        self.next_retained(1)
    }

    /// The highest sequence that is unsettled or packed.
    #[must_use]
    pub fn last_sequence(&self) -> Option<u64> {
        self.previous_unsettled(u64::MAX).or_else(|| Some(self.packs().sequences()?.end - 1))
    }

    /// The last stored sequence at or before `from` that is unsettled.
    #[must_use]
    pub fn previous_unsettled(&self, from: u64) -> Option<u64> {
        self.settled.previous_unsettled(from.min(self.next - 1))
    }

    /// The number of unsettled messages, including those in flight, and of packed events.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.waiting.saturating_add(self.packs().size().count)
    }

    /// The original size of those messages.
    #[must_use]
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes.saturating_add(self.packs().size().bytes)
    }

    /// The number of unsettled messages that are dead letters.
    #[must_use]
    pub fn dead_letters(&self) -> u64 {
        self.copies.dead_letters()
    }

    /// The channel's counters.
    #[must_use]
    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    /// When the channel was created or a message was last stored or settled, in nanoseconds.
    #[must_use]
    pub fn last_activity(&self) -> u64 {
        self.last_activity
    }

    /// The first stored sequence at or after `from` that is unsettled.
    #[must_use]
    pub fn next_unsettled(&self, from: u64) -> Option<u64> {
        if from >= self.next {
            return None;
        }
        Some(self.settled.next_unsettled(from)).filter(|sequence| *sequence < self.next)
    }

    /// Whether `sequence` is stored and unsettled.
    #[must_use]
    pub fn is_unsettled(&self, sequence: u64) -> bool {
        sequence > 0 && sequence < self.next && !self.settled.is_settled(sequence)
    }

    /// Looks up the message with this sequence. It is missing if it is settled, is packed or was never stored.
    #[must_use]
    pub fn locate(&self, sequence: u64) -> Lookup<Location<'_>> {
        if !self.is_unsettled(sequence) {
            return Lookup::Missing;
        }
        let receive_count = self.failed_deliveries.get(sequence);
        if let Some(copy) = self.copies.find(sequence) {
            let entry = copy.body.entry();
            let part = copy.body.part();
            let receive_count = receive_count.saturating_add(copy.receive_count);
            return Lookup::Found(Location {
                entry,
                part,
                bytes: u64::from(copy.bytes),
                receive_count,
                copy: Some(copy),
            });
        }
        match self.runs.find(sequence) {
            RunLookup::Run(run) => {
                let body = run.reference(sequence);
                let bytes = run.share(sequence, sequence + 1);
                Lookup::Found(Location { entry: body.entry(), part: body.part(), bytes, receive_count, copy: None })
            }
            RunLookup::Evicted(block) => Lookup::Evicted(block),
            RunLookup::Missing => Lookup::Missing,
        }
    }

    /// Returns the copy with this sequence, if the message was stored again and is unsettled.
    #[must_use]
    pub fn copy(&self, sequence: u64) -> Option<&MessageCopy> {
        self.copies.find(sequence)
    }

    /// Returns the unsettled copies from sequence `first` on, in ascending order.
    pub fn copies_from(&self, first: u64) -> impl Iterator<Item = &MessageCopy> {
        self.copies.iter_from(first)
    }

    /// Whether any unsettled message has a key or a priority.
    #[must_use]
    pub fn has_ordered(&self) -> bool {
        self.ordered > 0
    }

    /// Counts the unsettled messages that have a key.
    #[must_use]
    #[inline]
    pub fn keyed(&self) -> KeyedCounts {
        self.copies.keyed()
    }

    /// Returns the queue's keys, waits and leases.
    #[must_use]
    #[inline]
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Returns the channel's documents.
    #[must_use]
    #[inline]
    pub fn documents(&self) -> &ChannelDocuments {
        static EMPTY: ChannelDocuments = ChannelDocuments::EMPTY;

        self.rare.as_ref().map_or(&EMPTY, |rare| &rare.documents)
    }

    /// Returns the delivery order of a message.
    #[must_use]
    pub fn order(&self, sequence: u64) -> DeliveryOrder {
        self.has_ordered().then(|| self.copy(sequence)).flatten().map(MessageCopy::order).unwrap_or_default()
    }

    /// Returns the time, in nanoseconds, before which a message must not be delivered; 0 if it never backed off and was
    /// never postponed. Its key or its queue may wait longer.
    #[must_use]
    pub fn not_before(&self, sequence: u64) -> u64 {
        self.failed_deliveries.not_before(sequence).max(self.jobs.message_wait_end(sequence))
    }

    /// Whether any unsettled message has backed off or was postponed.
    #[must_use]
    pub fn has_backoffs(&self) -> bool {
        self.failed_deliveries.backoffs().chain(self.jobs.message_waits()).next().is_some()
    }

    /// Counts the messages that are backing off or postponed at `time`.
    #[must_use]
    pub fn backing_off(&self, time: u64) -> u64 {
        let backoffs = self.failed_deliveries.backoffs().filter(|(_, end)| *end > time);
        let is_only_postponed =
            |(sequence, end): &(u64, u64)| *end > time && self.failed_deliveries.not_before(*sequence) <= time;

        (backoffs.count() + self.jobs.message_waits().filter(is_only_postponed).count()) as u64
    }

    /// Returns the body reference and size of a message that is being moved. The result is the same on every node,
    /// regardless of which blocks the node has in memory.
    pub(crate) fn body_to_move(&self, item: &MoveItem) -> Option<(Reference, u32)> {
        if !self.is_unsettled(item.sequence) {
            return None;
        }
        if let Some(copy) = self.copies.find(item.sequence) {
            return Some((copy.body, copy.bytes));
        }
        if let Some(stored) = item.stored {
            return Some((Reference::new(stored.entry, stored.part), stored.bytes));
        }
        // Only a version 1 operation lacks the location, and no block is evicted from a state that may still apply one.
        let location = self.locate(item.sequence).found()?;
        Some((Reference::new(location.entry, location.part), u32::try_from(location.bytes).unwrap_or(u32::MAX)))
    }

    /// Returns the first range of unsettled messages at or after `from` that are consecutive in the log.
    #[must_use]
    pub fn next_range(&self, from: u64) -> Lookup<MessageRange> {
        let Some(first_sequence) = self.next_unsettled(from) else { return Lookup::Missing };
        let Location { entry, part: first_part, bytes, copy, .. } = match self.locate(first_sequence) {
            Lookup::Found(location) => location,
            Lookup::Evicted(block) => return Lookup::Evicted(block),
            Lookup::Missing => return Lookup::Missing,
        };
        let one = MessageRange { first_sequence, entry, first_part, count: 1, bytes, batch: None };
        if copy.is_some() {
            return Lookup::Found(one);
        }
        let RunLookup::Run(run) = self.runs.find(first_sequence) else { return Lookup::Found(one) };
        let end = self.settled.next_settled(first_sequence, run.end());
        Lookup::Found(MessageRange {
            count: (end - first_sequence) as u16,
            bytes: run.share(first_sequence, end),
            batch: BatchSlice::of(run, first_sequence),
            ..one
        })
    }

    /// Returns the lowest unpacked sequence whose body is in `entry` or a later entry, or the next sequence if there is none.
    /// Intended for channels that contain no copies.
    #[must_use]
    pub fn first_from_entry(&self, entry: u64) -> Lookup<u64> {
        let block = self.runs.block_from_entry(entry);
        let Some(runs) = self.runs.of_block(block) else { return block.map_or(Lookup::Missing, Lookup::Evicted) };
        let first = runs.iter().find(|run| run.body.entry() >= entry).map_or(self.next, |run| run.first_sequence);
        Lookup::Found(first.max(self.first_unpacked()))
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

    /// Returns the count and total size of a run's unsettled messages.
    pub(crate) fn unsettled_in(&self, run: &Run) -> (u64, u64) {
        unsettled_in(&self.settled, run)
    }

    /// Returns a subscriber's cursor: it has received everything up to this sequence.
    #[must_use]
    pub fn cursor(&self, subscriber: &SubscriberKey) -> Option<u64> {
        self.cursors.get(subscriber)
    }

    /// Whether the channel has no stored messages, no delayed messages and no cursors.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting == 0 && self.packs().sequences().is_none() && self.totals.delayed == 0 && self.cursors.len() == 0
    }

    /// Returns the memory used by this channel, except its [`Channel::key_bytes`].
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        CHANNEL_BYTES
            + self.name.len() as u64
            + self.runs.index_bytes()
            + self.copy_bytes()
            + self.settled.index_bytes()
            + self.cursors.index_bytes()
            + self.documents().index_bytes()
            + self.failed_deliveries.index_bytes()
            + self.topic.as_ref().map_or(0, |topic| topic.index_bytes())
            + self.packs().packed().map_or(0, Packed::index_bytes)
    }

    /// Returns the memory used by messages with a key, a priority, a backoff, a wait or a lease.
    #[must_use]
    pub fn key_bytes(&self) -> u64 {
        self.copies.share_of_bytes(self.ordered) + self.failed_deliveries.key_bytes() + self.jobs.bytes()
    }

    /// Returns the memory used by copies without a key or a priority.
    #[must_use]
    pub fn copy_bytes(&self) -> u64 {
        self.copies.index_bytes() - self.copies.share_of_bytes(self.ordered)
    }

    /// Makes a new channel start at sequence `first`.
    pub(crate) fn start_at(&mut self, first: u64) {
        if let Some(settled) = Settled::restore(first, first, Vec::new(), Vec::new()) {
            self.next = first;
            self.settled = settled;
        }
    }

    /// Stores a message whose body is at `body` in the log.
    pub(crate) fn store(&mut self, body: Reference, bytes: u32) -> (u64, Option<SealedBlock>) {
        let sequence = self.next;
        (sequence, self.store_run(Run { first_sequence: sequence, body, batch_units: 0, count: 1, bytes }))
    }

    #[inline]
    fn store_run(&mut self, run: Run) -> Option<SealedBlock> {
        let settled = &self.settled;
        let sealed = self.runs.push(run, |run| unsettled_in(settled, run).1);

        self.record_stored(run.count.into(), run.bytes.into());
        sealed
    }

    /// Stores a copy and assigns its sequence.
    pub(crate) fn store_copy(&mut self, copy: MessageCopy) -> u64 {
        let sequence = self.next;
        let bytes = u64::from(copy.bytes);
        self.ordered += u32::from(copy.is_ordered());
        if let Some(key) = copy.order().full_key() {
            self.jobs.add_message(key);
        }
        self.copies.push(MessageCopy { sequence, ..copy });
        self.record_stored(1, bytes);
        sequence
    }

    fn record_stored(&mut self, count: u64, bytes: u64) {
        self.next += count;
        self.waiting += count;
        self.waiting_bytes = self.waiting_bytes.saturating_add(bytes);
    }

    /// Counts a message as sent to this channel.
    pub(crate) fn count_sent(&mut self, bytes: u64) {
        self.totals.sent = self.totals.sent.saturating_add(1);
        self.totals.sent_bytes = self.totals.sent_bytes.saturating_add(bytes);
    }

    /// Counts messages as settled in this channel.
    pub(crate) fn count_settled(&mut self, count: u64, bytes: u64) {
        self.totals.settled = self.totals.settled.saturating_add(count);
        self.totals.settled_bytes = self.totals.settled_bytes.saturating_add(bytes);
    }

    /// Removes all messages from `first` to `last`, inclusive.
    pub(crate) fn settle(&mut self, first: u64, last: u64, removed: &mut Removed) {
        if self.packs().packed().is_some() {
            self.settle_packed(&(first..last.saturating_add(1)), removed);
        }
        self.settle_unpacked(first, last, removed);
        self.advance_start(first, removed);
    }

    fn settle_unpacked(&mut self, first: u64, last: u64, removed: &mut Removed) {
        let end = last.saturating_add(1).min(self.next);
        let mut from = self.settled.next_unsettled(first.min(self.next));
        while from < end {
            let to = self.settled.next_settled(from, end);
            self.settled.mark(from, to, self.next);
            self.failed_deliveries.settle(from, to);
            self.jobs.settle(from..to);
            let (runs, run_bytes) = self.runs.settle(from, to, &self.copies, &mut removed.dropped);
            let RemovedCopies { count: copies, bytes: copy_bytes, ordered } =
                self.copies.settle(from, to, |key| self.jobs.remove_message(key));
            self.ordered -= ordered;
            debug_assert_eq!(runs + copies, to - from, "every unsettled sequence is in a run or a copy");
            self.reduce_savings(to - from, run_bytes + copy_bytes);
            self.waiting = self.waiting.saturating_sub(to - from);
            self.waiting_bytes = self.waiting_bytes.saturating_sub(run_bytes + copy_bytes);
            removed.count = removed.count.saturating_add(to - from);
            removed.bytes = removed.bytes.saturating_add(run_bytes + copy_bytes);
            removed.sequences.add_range(from, to - 1);
            from = self.settled.next_unsettled(to);
        }
    }

    /// Counts one failed delivery for each unsettled message from `first` to `last`, inclusive. Returns the number of
    /// those messages.
    pub(crate) fn count_failed_delivery(&mut self, first: u64, last: u64) -> u64 {
        let mut count = 0;
        for (from, to) in unsettled_ranges(&self.settled, first, last.saturating_add(1).min(self.next)) {
            count += to - from;
            (from..to).for_each(|sequence| self.failed_deliveries.add(sequence, 1));
        }
        count
    }

    /// Records a failed delivery at `time` and the backoff after it, unless the message is settled.
    pub(crate) fn defer(&mut self, Deferral { sequence, deliveries, delay_ms }: Deferral, time: u64) {
        if !self.is_unsettled(sequence) {
            return;
        }
        let stored_again = self.copy(sequence).map_or(0, |copy| copy.receive_count);
        let uncounted = deliveries.saturating_sub(stored_again).saturating_sub(self.failed_deliveries.get(sequence));
        if uncounted > 0 {
            self.failed_deliveries.add(sequence, uncounted);
            self.totals.redelivered = self.totals.redelivered.saturating_add(1);
        }
        if delay_ms > 0 {
            self.failed_deliveries.back_off(sequence, after(time, delay_ms));
        }
        self.last_activity = time;
    }

    /// Returns the ranges `[first, end)` of unsettled messages within `[from, to)`.
    pub(crate) fn unsettled_ranges(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        unsettled_ranges(&self.settled, from, to.min(self.next))
    }

    /// Creates a channel without messages, to be filled from a snapshot.
    pub(crate) fn restore(header: &ChannelHeader, settled: Settled) -> Self {
        Self {
            explicit: header.explicit,
            next: header.next,
            settled,
            totals: header.totals,
            last_activity: header.last_activity,
            ..Self::new(header.id, header.kind, Arc::clone(&header.name), 0)
        }
    }

    /// Counts the unsettled messages once the channel has been filled. Returns `None` if the runs, copies and settled
    /// set are inconsistent.
    pub(crate) fn finish_restore(&mut self) -> Option<()> {
        let waiting: u64 = self.unsettled_ranges(1, self.next).map(|(first, end)| end - first).sum();
        let mut in_runs = 0_u64;
        let mut bytes = 0_u64;
        let mut sealed = self.runs.sealed().peekable();
        while let Some((first, block)) = sealed.next() {
            // Settling relies on this invariant: within a block's sequence range, every unsettled message is either in
            // the block or a copy.
            let end = sealed.peek().map_or_else(|| self.runs.open_first().unwrap_or(self.next), |(next, _)| **next);
            let unsettled: u64 = self.unsettled_ranges(*first, end).map(|(first, end)| end - first).sum();
            let copies = self.copies.count_in(*first, end);
            if u64::from(block.unsettled()) + copies != unsettled {
                return None;
            }
            in_runs += u64::from(block.unsettled());
            bytes = bytes.saturating_add(block.bytes());
        }
        let (open, open_unsettled) = self.runs.open();
        for run in open {
            bytes = bytes.saturating_add(self.unsettled_in(run).1);
        }
        in_runs += u64::from(open_unsettled);
        for copy in self.copies.iter() {
            let overlaps = matches!(self.runs.find(copy.sequence), RunLookup::Run(_));
            if overlaps || self.settled.is_settled(copy.sequence) {
                return None;
            }
            bytes = bytes.saturating_add(u64::from(copy.bytes));
            self.ordered += u32::from(copy.is_ordered());
        }
        self.waiting = waiting;
        self.waiting_bytes = bytes;
        (in_runs + self.copies.count() == waiting).then_some(())
    }

    /// Checks up to `max_blocks` sealed blocks, starting with the one that holds `sequence`, and returns the first
    /// sequence of each one that is evicted.
    pub fn evicted_from(&self, sequence: u64, max_blocks: usize) -> impl Iterator<Item = u64> + '_ {
        self.runs.evicted_from(sequence, max_blocks)
    }
}

/// Returns the count and total size of a run's unsettled messages.
fn unsettled_in(settled: &Settled, run: &Run) -> (u64, u64) {
    let ranges = unsettled_ranges(settled, run.first_sequence, run.end());
    ranges.fold((0, 0), |(count, bytes), (first, end)| (count + end - first, bytes + run.share(first, end)))
}

/// Returns the ranges `[first, end)` of unsettled sequences within `[from, to)`.
fn unsettled_ranges(settled: &Settled, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
    let mut next = from;
    std::iter::from_fn(move || {
        let first = settled.next_unsettled(next.min(to));
        if first >= to {
            return None;
        }
        next = settled.next_settled(first, to);
        Some((first, next))
    })
}
