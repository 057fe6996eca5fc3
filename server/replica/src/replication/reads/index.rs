//! Lookups in the index of stored messages. They wait for evicted index blocks, and read the log for exact times and for
//! packed events. An event may be packed at any moment, but never leaves the packs for the index again.

use std::ops::Range;
use std::time::Duration;

use kubemq_broker::{Channel, ChannelId, DelayedPage, DelayedPosition, Lookup, MessageRange, PackedRange, Reference};

use super::bodies::{RangeRead, read_in_log_order};
use super::entry_times::EntryTimes;
use super::events::ReadPlan;
use super::packs::{FoundEvent, Precision, Target};
use crate::dispatch::Reserved;
use crate::replication::reads::store::MessageStore;
use crate::replication::unavailable::Unavailable;

/// How long a call waits for an evicted index block.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How many blocks of delayed messages are searched under one lock.
const DELAYED_BLOCKS_PER_STEP: usize = 64;

/// How many ranges of events are looked up under one lock.
const MAX_RANGES: usize = 4096;

/// How many packed events one plan has.
const MAX_PACKED_EVENTS: u64 = 64 * 1024;

/// A handle for lookups in a replica's index that may have to wait for the disk.
#[derive(Clone, Copy)]
pub struct IndexLookup<'a>(pub(super) &'a MessageStore);

impl MessageStore {
    /// Returns the lookups in the index of stored messages.
    #[must_use]
    #[inline]
    pub fn index(&self) -> IndexLookup<'_> {
        IndexLookup(self)
    }
}

impl IndexLookup<'_> {
    /// Returns the sequence of the first event that was stored at or after `time`, or the channel's next sequence if
    /// there is none.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if the index or the log cannot be read.
    pub async fn first_event_from(self, channel: ChannelId, time: u64) -> Result<u64, Unavailable> {
        self.search_by_time(channel, time, &mut EntryTimes::default()).await
    }

    /// Converts a time that a client searches for to cluster time. No event before the result has that timestamp or a later
    /// one, and the first event from there on does.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if the index or the log cannot be read.
    pub async fn search_start(self, channel: ChannelId, wall_time: u64) -> Result<u64, Unavailable> {
        let mut periods = self.0.time().wall_clock().periods_from(wall_time);
        let last = periods.pop().map_or(u64::MAX, |last| last.start);

        // A clock that was ahead for a while matters only to the channels that got an event then.
        let mut known = EntryTimes::default();
        for period in periods {
            let first = self.search_by_time(channel, period.start, &mut known).await?;
            if first < self.search_by_time(channel, period.end, &mut known).await? {
                return Ok(period.start);
            }
        }
        Ok(last)
    }

    /// Like [`Self::first_event_from`], but reads only the entries that `known` leaves in doubt, and adds them to it.
    pub async fn search_by_time(
        self,
        channel: ChannelId,
        time: u64,
        known: &mut EntryTimes,
    ) -> Result<u64, Unavailable> {
        loop {
            let packed_end = self.packed_end(channel);
            if let Some(found) = Box::pin(self.0.packs().seek(channel, Target::Time(time), Precision::Events)).await? {
                return Ok(found);
            }

            let found = self.search_unpacked_by_time(channel, time, known).await?;
            if self.is_unaffected(channel, found, packed_end) {
                return Ok(found);
            }
        }
    }

    /// Returns the sequence after a channel's last packed one, or 0 if it has none.
    fn packed_end(self, channel: ChannelId) -> u64 {
        self.0
            .shared_state()
            .read(|state| state.channel_by_id(channel)?.packs().sequences())
            .map_or(0, |packed| packed.end)
    }

    /// Returns whether the result of a search among unpacked events holds, although more may have been packed since the
    /// packs ended at `packed_end`.
    fn is_unaffected(self, channel: ChannelId, found: u64, packed_end: u64) -> bool {
        let now = self.packed_end(channel);

        now <= packed_end || now < found
    }

    /// Like [`Self::search_by_time`], but ignores packed events.
    pub async fn search_unpacked_by_time(
        self,
        channel: ChannelId,
        time: u64,
        known: &mut EntryTimes,
    ) -> Result<u64, Unavailable> {
        let bracket = known.bracket(self.0.log(), time);
        let first_entry = bracket.before.map_or(0, |before| before + 1);
        let low = self.look_up(channel, |channel| channel.first_from_entry(first_entry)).await?;
        let high = match bracket.from {
            Some(entry) => self.look_up(channel, |channel| channel.first_from_entry(entry)).await?,
            None => self.look_up(channel, |channel| Lookup::Found(channel.next_sequence())).await?,
        };
        let Some(mut sequences) = low.zip(high).map(|(low, high)| low..high) else { return Ok(1) };

        while !sequences.is_empty() {
            let middle = sequences.start.midpoint(sequences.end);
            // A missing event says nothing about those before it, so the next one that exists decides.
            match self.look_up(channel, |channel| channel.next_range(middle)).await? {
                Some(range) if self.is_before(&range, time, known).await? => sequences.start = range.sequences().end,
                _ => sequences.end = middle,
            }
        }

        Ok(sequences.start)
    }

    /// Returns whether a range of events was stored before `time`.
    async fn is_before(self, range: &MessageRange, time: u64, known: &mut EntryTimes) -> Result<bool, Unavailable> {
        if known.bracket(self.0.log(), time).from.is_some_and(|from| range.entry >= from) {
            return Ok(false);
        }

        let stored_at = self.time_of(range).await?;
        known.record(range.entry, stored_at);
        Ok(stored_at < time)
    }

    /// Returns when an event or a queue message was sent, or `None` if it no longer exists. For an event that compaction
    /// has removed, returns the time of the next one.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if the time cannot be read.
    pub async fn stored_at(self, channel: ChannelId, sequence: u64) -> Result<Option<u64>, Unavailable> {
        match self.look_up(channel, |channel| channel.next_range(sequence)).await? {
            Some(range) if range.first_sequence == sequence => self.time_of(&range).await.map(Some),
            _ => {
                let packed = Box::pin(self.0.packs().first_events(channel, sequence..u64::MAX, 1)).await?;
                Ok(packed.first().map(|found| found.event.time))
            }
        }
    }

    /// Reads the time of a range's entry.
    async fn time_of(self, range: &MessageRange) -> Result<u64, Unavailable> {
        let first = MessageRange { count: 1, ..*range };
        if let Some(RangeRead::Read(read)) = read_in_log_order(self.0.log(), &[&first], u64::MAX).await.pop() {
            return Ok(read.time);
        }

        match self.0.log().read_part(range.entry, range.first_part).await {
            Ok(read) => Ok(read.time),
            // One corrupt event must not break time lookups or retention for the others.
            Err(error) => {
                self.0.log().time_of(range.entry).await.ok_or_else(|| Unavailable::Unreadable(error.to_string()))
            }
        }
    }

    /// Returns up to `max` messages from sequence `from` on, including those in flight or packed. An empty result means
    /// that there are none.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if an evicted index block cannot be loaded.
    pub async fn messages(
        self,
        channel: ChannelId,
        from: u64,
        reverse: bool,
        max: usize,
    ) -> Result<Vec<Reserved>, Unavailable> {
        if reverse {
            let unpacked = self.look_up(channel, |channel| messages_of(channel, from, true, max)).await?;
            if let Some(unpacked) = unpacked.filter(|unpacked| !unpacked.is_empty()) {
                return Ok(unpacked);
            }

            let packed = Box::pin(self.0.packs().last_events(channel, from, max as u64)).await?;
            return Ok(packed.iter().map(|found| location_of(channel, found)).collect());
        }

        let mut from = from;
        loop {
            let packed_end = self.packed_end(channel);
            if from < packed_end {
                let packed = Box::pin(self.0.packs().first_events(channel, from..packed_end, max)).await?;
                if !packed.is_empty() {
                    return Ok(packed.iter().map(|found| location_of(channel, found)).collect());
                }
                from = packed_end;
            }

            let unpacked = self.look_up(channel, |channel| messages_of(channel, from, false, max)).await?;
            if self.packed_end(channel) <= from {
                return Ok(unpacked.unwrap_or_default());
            }
        }
    }

    /// Returns the message with this sequence, if it is unsettled or packed. A packed event has the location at which it
    /// was first stored.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if an evicted index block or a pack cannot be loaded.
    pub async fn message(self, id: ChannelId, sequence: u64) -> Result<Option<Reserved>, Unavailable> {
        if let Some(message) = self.unpacked_message(id, sequence).await? {
            return Ok(Some(message));
        }

        let packed = Box::pin(self.0.packs().first_events(id, sequence..sequence.saturating_add(1), 1)).await?;
        Ok(packed.first().map(|found| location_of(id, found)))
    }

    /// Like [`Self::messages`], but ends before the oldest open transaction.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if an evicted index block cannot be loaded.
    pub async fn committed_messages(
        self,
        channel: ChannelId,
        from: u64,
        reverse: bool,
        max: usize,
    ) -> Result<Vec<Reserved>, Unavailable> {
        // Read it first. By the time of the lookup, whatever was aborted below it is gone.
        let stable = self.stable_sequence(channel);
        let from = if reverse { from.min(stable - 1) } else { from };

        let mut messages = self.messages(channel, from, reverse, max).await?;
        messages.retain(|message| message.sequence < stable);
        Ok(messages)
    }

    /// Like [`Self::message`], but finds nothing from the oldest open transaction on.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if an evicted index block or a pack cannot be loaded.
    pub async fn committed_message(self, id: ChannelId, sequence: u64) -> Result<Option<Reserved>, Unavailable> {
        if sequence < self.stable_sequence(id) { self.message(id, sequence).await } else { Ok(None) }
    }

    fn stable_sequence(self, channel: ChannelId) -> u64 {
        self.0.shared_state().read(|state| state.channel_by_id(channel).map_or(1, Channel::stable_sequence))
    }

    /// Returns the unsettled message with this sequence.
    pub(crate) async fn unpacked_message(self, id: ChannelId, sequence: u64) -> Result<Option<Reserved>, Unavailable> {
        self.look_up(id, |channel| channel.locate(sequence).map(|at| Reserved::new(id, sequence, &at))).await
    }

    /// Returns where the first events with these sequences are: at least one if there are any, and then as many as fit
    /// into about `max_bytes`. That limit does not cut a batch.
    pub(super) async fn plan(
        self,
        id: ChannelId,
        sequences: Range<u64>,
        max_bytes: u64,
    ) -> Result<ReadPlan, Unavailable> {
        let plan = self.look_up(id, |channel| plan_of(channel, &sequences, max_bytes)).await?;

        Ok(plan.unwrap_or(ReadPlan::unpacked(id, Vec::new())))
    }

    /// Like [`Self::plan`], but ignores packed events.
    pub async fn unpacked_ranges(
        self,
        channel: ChannelId,
        sequences: Range<u64>,
        max_bytes: u64,
    ) -> Result<Vec<MessageRange>, Unavailable> {
        Ok(self.look_up(channel, |channel| ranges_of(channel, sequences.clone(), max_bytes)).await?.unwrap_or_default())
    }

    /// Returns the sequence of the first event that was stored at this position in the log or after it.
    pub async fn first_from_body(self, channel: ChannelId, entry: u64, part: u16) -> Result<u64, Unavailable> {
        loop {
            let packed_end = self.packed_end(channel);
            if let Some(found) =
                Box::pin(self.0.packs().seek(channel, Target::Body(Reference::new(entry, part)), Precision::Events))
                    .await?
            {
                return Ok(found);
            }

            let found = self.look_up(channel, |channel| channel.first_from_body(entry, part)).await?.unwrap_or(1);
            if self.is_unaffected(channel, found, packed_end) {
                return Ok(found);
            }
        }
    }

    /// Returns the next delayed messages of a channel. There may be none although the page has a successor.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if an evicted index block cannot be loaded.
    pub async fn delayed(
        self,
        channel: ChannelId,
        from: DelayedPosition,
        reverse: bool,
    ) -> Result<DelayedPage, Unavailable> {
        loop {
            match self.0.shared_state().index_blocks().delayed(channel, from, reverse, DELAYED_BLOCKS_PER_STEP) {
                Ok(page) => return Ok(page),
                Err(loaded) => self.wait_for_load(loaded).await?,
            }
        }
    }

    /// Waits, with a timeout, for evicted index blocks to be loaded.
    pub async fn wait_for_load<T>(self, loaded: impl Future<Output = T>) -> Result<T, Unavailable> {
        let timed_out = |_| Unavailable::Unreadable("timed out loading an index block".to_owned());
        self.0.runtime().clock.timeout(LOAD_TIMEOUT, loaded).await.map_err(timed_out)
    }

    /// Runs a query on a channel. If it needs an evicted block, retries when that is loaded.
    pub(super) async fn look_up<T>(
        self,
        channel: ChannelId,
        query: impl Fn(&Channel) -> Lookup<T>,
    ) -> Result<Option<T>, Unavailable> {
        loop {
            match self.0.shared_state().index_blocks().look_up(channel, &query) {
                Ok(found) => return Ok(found),
                Err(loaded) => self.wait_for_load(loaded).await?,
            }
        }
    }
}

/// Returns up to `max` messages from `from` on, as far as their index blocks are in memory.
fn messages_of(channel: &Channel, from: u64, reverse: bool, max: usize) -> Lookup<Vec<Reserved>> {
    let seek = |from| if reverse { channel.previous_unsettled(from) } else { channel.next_unsettled(from) };
    let sequences = std::iter::successors(seek(from), |last| seek(if reverse { last - 1 } else { last + 1 }));
    let mut messages = Vec::new();
    for sequence in sequences.take(max) {
        match channel.locate(sequence) {
            Lookup::Found(location) => messages.push(Reserved::new(channel.id(), sequence, &location)),
            Lookup::Evicted(block) if messages.is_empty() => return Lookup::Evicted(block),
            Lookup::Evicted(_) => break,
            Lookup::Missing => {}
        }
    }
    Lookup::Found(messages)
}

fn location_of(channel: ChannelId, FoundEvent { sequence, event }: &FoundEvent) -> Reserved {
    let entry = event.body.entry();
    let part = event.body.part();

    Reserved {
        channel,
        sequence: *sequence,
        entry,
        part,
        bytes: event.bytes.len() as u64,
        receive_count: 0,
        may_be_redelivered: false,
        copy: None,
    }
}

/// Returns the plan of [`IndexLookup::plan`], as far as its index blocks are in memory.
fn plan_of(channel: &Channel, sequences: &Range<u64>, max_bytes: u64) -> Lookup<ReadPlan> {
    let Some(packed) = channel.packs().plan(sequences.clone(), MAX_PACKED_EVENTS, max_bytes) else {
        return ranges_of(channel, sequences.clone(), max_bytes).map(|ranges| ReadPlan::unpacked(channel.id(), ranges));
    };

    let end = sequences.end.min(channel.packs().sequences().map_or(0, |packed| packed.end));
    let bytes_left = if packed.sequences.end == end { max_bytes.saturating_sub(packed.bytes) } else { 0 };
    let ranges = ranges_of(channel, sequences.clone(), bytes_left).found().unwrap_or_default();

    // The count and the size limit the read. Its sequences must not, because gaps may be longer than their average.
    let packed = PackedRange { sequences: sequences.start..end, ..packed };
    Lookup::Found(ReadPlan { packed: Some(packed), ..ReadPlan::unpacked(channel.id(), ranges) })
}

/// Returns the ranges of [`IndexLookup::unpacked_ranges`], as far as their index blocks are in memory.
fn ranges_of(channel: &Channel, mut sequences: Range<u64>, mut bytes: u64) -> Lookup<Vec<MessageRange>> {
    let mut ranges = Vec::new();
    while !sequences.is_empty() && bytes > 0 && ranges.len() < MAX_RANGES {
        let range = match channel.next_range(sequences.start) {
            Lookup::Found(range) if range.first_sequence < sequences.end => range,
            Lookup::Evicted(block) if ranges.is_empty() => return Lookup::Evicted(block),
            _ => break,
        };
        let each = range.bytes.div_ceil(range.count.into()).max(1);
        let affordable = if range.batch.is_some() { u64::MAX } else { bytes.div_ceil(each) };
        let count = u64::from(range.count).min(sequences.end - range.first_sequence).min(affordable);
        sequences.start = range.first_sequence + count;
        bytes = bytes.saturating_sub(count * each);
        let size = range.bytes.min(count * each);
        ranges.push(MessageRange { count: u16::try_from(count).unwrap_or(range.count), bytes: size, ..range });
    }
    Lookup::Found(ranges)
}
