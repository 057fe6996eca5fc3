//! Lookups in the index of stored messages. They wait for evicted index blocks, and read the log for exact times.

use std::ops::Range;
use std::time::Duration;

use kubemq_broker::{Channel, ChannelId, DelayedPage, DelayedPosition, Lookup, MessageRange};
use kubemq_runtime::Clock;
use kubemq_storage::log::Log;

use super::bodies::{RangeRead, read_in_log_order};
use super::entry_times::EntryTimes;
use super::replica::Unavailable;
use crate::dispatch::{Dispatcher, Reserved};

/// How long a call waits for an evicted index block.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How many blocks of delayed messages are searched under one lock.
const DELAYED_BLOCKS_PER_STEP: usize = 64;

/// How many ranges of events are looked up under one lock.
const MAX_RANGES: usize = 4096;

/// See the module documentation.
#[derive(Clone, Copy)]
pub struct IndexLookup<'a> {
    pub(super) dispatcher: &'a Dispatcher,
    pub(super) log: &'a Log,
    pub(super) clock: &'a Clock,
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

    /// Like [`Self::first_event_from`], but reads only the entries that `known` leaves in doubt, and adds them to it.
    pub(crate) async fn search_by_time(
        self,
        channel: ChannelId,
        time: u64,
        known: &mut EntryTimes,
    ) -> Result<u64, Unavailable> {
        let bracket = known.bracket(self.log, time);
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
        if known.bracket(self.log, time).from.is_some_and(|from| range.entry >= from) {
            return Ok(false);
        }

        let stored_at = self.time_of(range).await?;
        known.record(range.entry, stored_at);
        Ok(stored_at < time)
    }

    /// Returns when an event or a queue message was sent, or `None` if it no longer exists.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if the time cannot be read.
    pub async fn stored_at(self, channel: ChannelId, sequence: u64) -> Result<Option<u64>, Unavailable> {
        match self.look_up(channel, |channel| channel.next_range(sequence)).await? {
            Some(range) if range.first_sequence == sequence => self.time_of(&range).await.map(Some),
            _ => Ok(None),
        }
    }

    /// Reads the time of a range's entry.
    async fn time_of(self, range: &MessageRange) -> Result<u64, Unavailable> {
        let first = MessageRange { count: 1, ..*range };
        if let Some(RangeRead::Read(read)) = read_in_log_order(self.log, &[&first], u64::MAX).await.pop() {
            return Ok(read.time);
        }

        match self.log.read_part(range.entry, range.first_part).await {
            Ok(read) => Ok(read.time),
            // One corrupt event must not break time lookups or retention for the others.
            Err(error) => self.log.time_of(range.entry).await.ok_or_else(|| Unavailable::Unreadable(error.to_string())),
        }
    }

    /// Returns up to `max` unsettled messages from sequence `from` on, including those in flight. An empty result means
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
        Ok(self.look_up(channel, |channel| messages_of(channel, from, reverse, max)).await?.unwrap_or_default())
    }

    /// Returns the unsettled message with this sequence.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if an evicted index block cannot be loaded.
    pub async fn message(self, id: ChannelId, sequence: u64) -> Result<Option<Reserved>, Unavailable> {
        self.look_up(id, |channel| channel.locate(sequence).map(|at| Reserved::new(id, sequence, &at))).await
    }

    /// Returns where the first events with these sequences are in the log: at least one if there are any, and then as
    /// many as fit into about `max_bytes`.
    pub(super) async fn ranges(
        self,
        channel: ChannelId,
        sequences: Range<u64>,
        max_bytes: u64,
    ) -> Result<Vec<MessageRange>, Unavailable> {
        Ok(self.look_up(channel, |channel| ranges_of(channel, sequences.clone(), max_bytes)).await?.unwrap_or_default())
    }

    /// Returns the sequence of the first event whose body is at this position in the log or after it.
    pub(crate) async fn first_from_body(self, channel: ChannelId, entry: u64, part: u16) -> Result<u64, Unavailable> {
        Ok(self.look_up(channel, |channel| channel.first_from_body(entry, part)).await?.unwrap_or(1))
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
            match self.dispatcher.index_blocks().delayed(channel, from, reverse, DELAYED_BLOCKS_PER_STEP) {
                Ok(page) => return Ok(page),
                Err(loaded) => self.wait_for_load(loaded).await?,
            }
        }
    }

    /// Waits, with a timeout, for evicted index blocks to be loaded.
    pub(crate) async fn wait_for_load<T>(self, loaded: impl Future<Output = T>) -> Result<T, Unavailable> {
        let timed_out = |_| Unavailable::Unreadable("timed out loading an index block".to_owned());
        self.clock.timeout(LOAD_TIMEOUT, loaded).await.map_err(timed_out)
    }

    /// Runs a query on a channel. If it needs an evicted block, retries when that is loaded.
    async fn look_up<T>(
        self,
        channel: ChannelId,
        query: impl Fn(&Channel) -> Lookup<T>,
    ) -> Result<Option<T>, Unavailable> {
        loop {
            match self.dispatcher.index_blocks().look_up(channel, &query) {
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

/// Returns the ranges of [`IndexLookup::ranges`], as far as their index blocks are in memory.
fn ranges_of(channel: &Channel, mut sequences: Range<u64>, mut bytes: u64) -> Lookup<Vec<MessageRange>> {
    let mut ranges = Vec::new();
    while !sequences.is_empty() && bytes > 0 && ranges.len() < MAX_RANGES {
        let range = match channel.next_range(sequences.start) {
            Lookup::Found(range) if range.first_sequence < sequences.end => range,
            Lookup::Evicted(block) if ranges.is_empty() => return Lookup::Evicted(block),
            _ => break,
        };
        let each = range.bytes.div_ceil(range.count.into()).max(1);
        let count = u64::from(range.count).min(sequences.end - range.first_sequence).min(bytes.div_ceil(each));
        sequences.start = range.first_sequence + count;
        bytes = bytes.saturating_sub(count * each);
        ranges.push(MessageRange { count: u16::try_from(count).unwrap_or(range.count), bytes: count * each, ..range });
    }
    Lookup::Found(ranges)
}
