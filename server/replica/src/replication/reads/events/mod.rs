//! Reads stored events, for subscribers, bindings, Kafka fetches, searches, browsing and export.
//!
//! A read has two steps, so that its caller can reserve memory in between: the index yields a [`ReadPlan`], and the log
//! the events, from their entries or from [packs](super::packs). An event that cannot be read now ends the read with an
//! error. It is skipped only if its channel no longer has it, or if it is lost on every node, which is logged and
//! counted (see [`corruption`](crate::replication::corruption)).

mod batched;
mod packed;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, LoggedMessage, MessageRange, Operation, PackedRange, Reference};
use kubemq_formats::batches::WholeBatch;
use kubemq_storage::log::PartsRead;

use super::bodies::{self, RangeRead};
use super::body_recovery::{Body, Recovered};
use crate::dispatch::StoredEvent;
use crate::replication::reads::store::MessageStore;
use crate::replication::unavailable::Unavailable;

/// Where some events of a channel are in the log.
#[derive(Clone, Debug)]
pub struct ReadPlan {
    /// The channel of the events.
    pub channel: ChannelId,
    /// The packed events, which come first. A read that ends among them reads none of the others.
    pub packed: Option<PackedRange>,
    /// Where the events that are not packed are in the log.
    pub ranges: Vec<MessageRange>,
    /// A batch of up to this uncompressed size is not decoded, if all its records are wanted.
    pub max_whole_bytes: u64,
}

impl ReadPlan {
    /// Returns the plan for events that are not packed.
    pub fn unpacked(channel: ChannelId, ranges: Vec<MessageRange>) -> Self {
        Self { channel, packed: None, ranges, max_whole_bytes: 0 }
    }

    /// Returns whether a range is read in one pass with the others. A batch of which only some records are wanted is
    /// larger than their reserved memory, and usually decoded already.
    fn is_read_together(range: &MessageRange) -> bool {
        !range.is_partial_batch()
    }

    /// Returns whether there is nothing to read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.packed.is_none() && self.ranges.is_empty()
    }

    /// Returns the number and the estimated size of the events of each range, the packed one first.
    pub fn sizes(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let packed = self.packed.iter().map(|range| (range.count, range.bytes));

        packed.chain(self.ranges.iter().map(|range| (range.count.into(), range.bytes)))
    }

    /// Estimates the size of the events, with `overhead` bytes added to each.
    pub fn bytes(&self, overhead: u64) -> u64 {
        self.sizes().map(|(count, bytes)| bytes + count * overhead).sum()
    }

    /// Shortens the plan to the events that fit into `memory`, with `overhead` bytes added to each. Returns the rest of
    /// that memory.
    pub fn cut_to(&mut self, mut memory: u64, overhead: u64) -> u64 {
        let mut afford = |count: u64, bytes: u64| {
            let each = bytes.div_ceil(count);
            let affordable = count.min(memory / (each + overhead));
            memory = memory.saturating_sub((each + overhead) * count);
            (affordable, each * affordable)
        };

        self.packed = self.packed.take().and_then(|range| {
            let (count, bytes) = afford(range.count, range.bytes);
            (count > 0).then_some(PackedRange { count, bytes, ..range })
        });
        self.ranges.retain_mut(|range| {
            let (count, bytes) = afford(range.count.into(), range.bytes);
            range.count = u16::try_from(count).unwrap_or(range.count);
            range.bytes = bytes;
            count > 0
        });
        memory
    }
}

/// A batch that was not decoded.
#[derive(Debug)]
pub struct ReadBatch {
    /// The sequence of its first record.
    pub sequence: u64,
    pub batch: WholeBatch,
}

impl ReadBatch {
    /// Returns the sequence after its last record.
    pub fn end(&self) -> u64 {
        self.sequence + u64::from(self.batch.count())
    }
}

/// The events of a plan, or the first of them.
#[derive(Debug, Default)]
pub struct Events {
    /// One for each planned sequence, in order. One that is skipped has no content, and among packed events it stands for
    /// all sequences since the one before it.
    pub events: Vec<StoredEvent>,
    /// In order. They take the place of their events, as far as [`ReadPlan::max_whole_bytes`] allows.
    pub batches: Vec<ReadBatch>,
    /// Why the following event cannot be read now.
    pub error: Option<Unavailable>,
}

impl Events {
    /// Returns the sequence at which the next read continues, unless nothing was read.
    pub fn next_sequence(&self) -> Option<u64> {
        self.events.last().map(|last| last.sequence + 1).max(self.batches.last().map(ReadBatch::end))
    }

    /// Returns whether no event was read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty() && self.batches.is_empty()
    }

    /// Adds a gap.
    fn skip(&mut self, sequences: Range<u64>) {
        if !sequences.is_empty() {
            self.events.pop_if(|last| last.event.is_none() && last.sequence + 1 == sequences.start);
            self.events.push(StoredEvent { sequence: sequences.end - 1, time: 0, wall_time: None, event: None });
        }
    }

    /// Fails only if there is no event before the error. Otherwise the next read meets the error again.
    pub fn or_error(self) -> Result<Self, Unavailable> {
        match self.error {
            Some(error) if self.is_empty() => Err(error),
            _ => Ok(self),
        }
    }
}

/// Events that were in the log's memory.
#[derive(Default)]
pub struct CachedEvents {
    pub events: Vec<StoredEvent>,
    /// The size of those that do not share that memory, because they were decoded or are too small a part of it.
    pub copied_bytes: u64,
}

/// A handle for planning and performing reads of a replica's stored events.
#[derive(Clone, Copy)]
pub struct EventReader<'a>(pub(super) &'a MessageStore);

impl MessageStore {
    /// Returns the reader of stored events.
    #[must_use]
    #[inline]
    pub fn events(&self) -> EventReader<'_> {
        EventReader(self)
    }
}

impl EventReader<'_> {
    /// Returns the sequence below which the channel's events were removed, or `None` if the channel was deleted.
    pub fn start(self, channel: ChannelId) -> Option<u64> {
        self.0.shared_state().read(|state| state.channel_by_id(channel).map(Channel::start))
    }

    /// Plans to read the first events with these sequences: at least one if there are any, and then as many as fit into
    /// about `max_bytes`. That limit does not cut a batch.
    pub async fn plan(
        self,
        channel: ChannelId,
        sequences: Range<u64>,
        max_bytes: u64,
    ) -> Result<ReadPlan, Unavailable> {
        self.0.index().plan(channel, sequences, max_bytes).await
    }

    /// Removes the first events from a plan and returns them, as far as they are in memory.
    pub fn take_cached(self, plan: &mut ReadPlan) -> CachedEvents {
        let mut cached = CachedEvents::default();
        let mut taken = 0;
        for range in plan.ranges.iter().filter(|_| plan.packed.is_none()) {
            if range.batch.is_some() {
                let Some(events) = self.batch_in_memory(range) else { break };
                cached.events.extend(events);
                cached.copied_bytes += range.bytes;
                taken += 1;
                continue;
            }

            let Some(entry) = self.0.log().cached_entry(range.entry) else { break };
            let parts: Option<Vec<Bytes>> = range.parts().map(|part| entry.part(part)).collect();
            let Some(mut parts) = parts else { break };

            let bytes = bodies::total_bytes(&parts);
            if entry.is_pinned_by_too_little(bytes) {
                bodies::detach(&mut parts);
                cached.copied_bytes += bytes as u64;
            }

            cached.events.extend(decode_range(range, PartsRead { time: entry.time, bytes: parts }));
            taken += 1;
        }

        plan.ranges.drain(..taken);
        cached
    }

    /// Reads all events of a plan, up to the first error.
    pub async fn read(self, plan: &ReadPlan) -> Events {
        self.read_all(&[plan], u64::MAX).await.pop().unwrap_or_default()
    }

    /// Reads several plans in one pass over the log, and returns a result for each. Planned sizes are averages, so the
    /// pass also ends once it has read about `max_bytes`.
    pub async fn read_all(self, plans: &[&ReadPlan], max_bytes: u64) -> Vec<Events> {
        let ranges = plans.iter().flat_map(|plan| &plan.ranges);
        let ranges: Vec<&MessageRange> = ranges.filter(|range| ReadPlan::is_read_together(range)).collect();
        let mut reads = bodies::read_in_log_order(self.0.log(), &ranges, max_bytes).await.into_iter();

        let mut all = Vec::with_capacity(plans.len());
        for plan in plans {
            let own =
                plan.ranges.iter().map(|range| if ReadPlan::is_read_together(range) { reads.next() } else { None });
            let own = own.collect();
            all.push(self.assemble(plan, own).await);
        }

        all
    }

    async fn assemble(self, plan: &ReadPlan, reads: Vec<Option<RangeRead>>) -> Events {
        let mut read = Events::default();
        if let Some(packed) = &plan.packed {
            read = Box::pin(self.read_packed(plan, packed)).await;
            if read.next_sequence() != Some(packed.sequences.end) {
                return read;
            }
        }

        let single = plan.ranges.iter().filter(|range| range.batch.is_none());
        read.events.reserve(single.map(|range| usize::from(range.count)).sum());
        for (range, range_read) in plan.ranges.iter().zip(reads) {
            match range_read {
                Some(RangeRead::OverLimit) => break,
                range_read if range.batch.is_some() => {
                    if let Err(error) = Box::pin(self.add_batch(plan, range, range_read, &mut read)).await {
                        return Events { error: Some(error), ..read };
                    }
                }
                Some(RangeRead::Read(parts)) => read.events.extend(decode_range(range, parts)),
                Some(RangeRead::Failed) | None => {
                    for sequence in range.sequences() {
                        match Box::pin(self.recover(plan.channel, sequence)).await {
                            Ok(event) => read.events.push(event),
                            Err(error) => return Events { error: Some(error), ..read },
                        }
                    }
                }
            }
        }
        read
    }

    /// Looks up an event again and reads it: it has moved, was packed or removed, or is corrupt on this node.
    async fn recover(self, channel: ChannelId, sequence: u64) -> Result<StoredEvent, Unavailable> {
        let store = self.0;
        let skipped = StoredEvent { sequence, time: 0, wall_time: None, event: None };

        if let Some(event) = store.index().unpacked_message(channel, sequence).await? {
            let part = Reference::new(event.entry, event.part);
            let is_referenced = || {
                store
                    .shared_state()
                    .read(|state| state.channel_by_id(channel).is_some_and(|it| it.is_unsettled(sequence)))
            };
            match store.recover_body(part, is_referenced).await? {
                Recovered::Read(read) => return Ok(decode(sequence, read.time, &read.bytes)),
                Recovered::Failed(cause) => {
                    return store.skip_lost(Body { channel, sequence, count: 1, part }, &cause).map(|()| skipped);
                }
                Recovered::Unreferenced => {}
            }
        }

        let packed = store.packs().first_events(channel, sequence..sequence + 1, 1).await?;
        Ok(packed.first().map_or(skipped, |found| StoredEvent {
            sequence,
            time: found.event.time,
            wall_time: None,
            event: Some(Bytes::copy_from_slice(&found.event.bytes)),
        }))
    }
}

fn decode_range(range: &MessageRange, PartsRead { time, bytes }: PartsRead) -> impl Iterator<Item = StoredEvent> {
    range.sequences().zip(bytes).map(move |(sequence, operation)| decode(sequence, time, &operation))
}

fn decode(sequence: u64, time: u64, operation: &Bytes) -> StoredEvent {
    let event = match Operation::decode_message(operation) {
        Ok(Some(LoggedMessage { message, .. })) => Some(message),
        _ => None,
    };

    StoredEvent { sequence, time, wall_time: None, event }
}
