//! The parts of the state that reference bodies. Each produces its ranges in log order.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::ReferencedRange;
use super::evicted::{EvictedBlocks, EvictedByOwner, Owner};
use crate::channel::Channel;
use crate::copies::MessageCopy;
use crate::pack::Pack;
use crate::reference::Reference;
use crate::runs::Run;
use crate::state::State;
use crate::state::snapshot_blocks::EncodedRuns;
use crate::state::snapshot_format::RestoreError;
use crate::state::snapshot_reader::MISSING_BLOCK;
use crate::timer::Timer;
use crate::timers::Bucket;

/// Log overhead per message, excluding the message itself and its channel name.
const OPERATION_BYTES: u64 = 16;

/// Returns all sources of a state.
pub(super) fn of(state: &State, mut evicted: EvictedByOwner) -> Vec<Source> {
    let mut sources = Vec::new();
    for (id, channel) in state.channels.iter().filter(|(_, channel)| channel.unpacked_count() > 0) {
        let runs = ChannelRuns::new(channel, evicted.remove(&Owner::Channel(*id)));
        sources.push(Source::Runs(Box::new(runs)));
        sources.extend(channel.copies.blocks().map(|block| Source::Copies(CopyBlock::new(channel, block))));
    }

    sources.push(Source::Packs(pack_ranges(state)));

    for (number, bucket) in state.timers.buckets() {
        let timers = BucketTimers::new(bucket, evicted.remove(&Owner::Bucket(*number)));
        sources.push(Source::Timers(Box::new(timers)));
    }
    sources
}

/// A sequence of ranges in log order.
#[derive(Debug)]
pub(super) enum Source {
    Runs(Box<ChannelRuns>),
    Copies(CopyBlock),
    Timers(Box<BucketTimers>),
    Packs(std::vec::IntoIter<ReferencedRange>),
}

/// What a source does next.
pub(super) enum Advance {
    Next(ReferencedRange),
    /// These bytes of the previous snapshot must be fed in first.
    NeedsBytes(Range<u64>),
    End,
}

impl Source {
    pub(super) fn advance(&mut self, state: &State) -> Result<Advance, RestoreError> {
        match self {
            Self::Runs(runs) => runs.advance(),
            Self::Copies(copies) => Ok(copies.advance()),
            Self::Timers(timers) => timers.advance(state),
            Self::Packs(ranges) => Ok(ranges.next().map_or(Advance::End, Advance::Next)),
        }
    }

    pub(super) fn feed(&mut self, bytes: Bytes) {
        let evicted = match self {
            Self::Runs(runs) => runs.evicted.as_mut(),
            Self::Copies(_) | Self::Packs(_) => None,
            Self::Timers(timers) => timers.evicted.as_mut(),
        };
        if let Some(evicted) = evicted {
            evicted.feed(bytes);
        }
    }
}

/// The unsettled messages in the runs of one channel.
#[derive(Debug)]
pub(super) struct ChannelRuns {
    channel: Arc<Channel>,
    evicted: Option<Box<EvictedBlocks>>,
    /// The next block starts at or after this sequence. `None` once the open block has been reached.
    next_block: Option<u64>,
    block: Option<RunBlock>,
    /// The run that is partly listed, and the sequence at which it continues.
    partial: Option<(Run, u64)>,
}

/// The remaining runs of a block.
#[derive(Debug)]
enum RunBlock {
    Resident { runs: Arc<Vec<Run>>, next: usize },
    Evicted(EncodedRuns),
}

impl RunBlock {
    fn resident(runs: Arc<Vec<Run>>) -> Self {
        Self::Resident { runs, next: 0 }
    }

    fn next_run(&mut self) -> Option<Run> {
        match self {
            Self::Resident { runs, next } => runs.get(*next).copied().inspect(|_| *next += 1),
            Self::Evicted(runs) => runs.next_run(),
        }
    }
}

impl ChannelRuns {
    fn new(channel: &Arc<Channel>, evicted: Option<Box<EvictedBlocks>>) -> Self {
        Self { channel: Arc::clone(channel), evicted, next_block: Some(0), block: None, partial: None }
    }

    fn advance(&mut self) -> Result<Advance, RestoreError> {
        loop {
            if let Some(range) = self.next_in_block() {
                return Ok(Advance::Next(range));
            }
            self.block = None;

            let Some(from) = self.next_block else { return Ok(Advance::End) };
            let Some((first, sealed)) = self.channel.runs.sealed_from(from).next() else {
                self.block = self.channel.runs.shared_open().map(RunBlock::resident);
                self.next_block = None;
                continue;
            };

            self.block = Some(match sealed.shared_runs() {
                Some(runs) => RunBlock::resident(runs),
                None => {
                    let evicted = self.evicted.as_mut().ok_or(MISSING_BLOCK)?;
                    if let Some(extent) = evicted.next_read() {
                        return Ok(Advance::NeedsBytes(extent));
                    }
                    RunBlock::Evicted(evicted.take_runs(sealed.checksum()).ok_or(MISSING_BLOCK)?)
                }
            });
            self.next_block = Some(first + 1);
        }
    }

    fn next_in_block(&mut self) -> Option<ReferencedRange> {
        loop {
            let (run, from) = match self.partial.take() {
                Some(partial) => partial,
                None => self.block.as_mut()?.next_run().map(|run| (run, run.first_sequence))?,
            };

            if let Some((first, end)) = self.channel.unsettled_ranges(from, run.end()).next() {
                if let Some(bytes) = run.batch_bytes() {
                    return Some(ReferencedRange {
                        entry: run.body.entry(),
                        first_part: run.body.part(),
                        count: 1,
                        bytes,
                    });
                }

                self.partial = (end < run.end()).then_some((run, end));
                return Some(range(run.reference(first), (end - first) as u16, run.share(first, end), &self.channel));
            }
        }
    }
}

/// One block of copies. A copy may refer to any earlier body, so each block is sorted by itself.
#[derive(Debug)]
pub(super) struct CopyBlock {
    channel: Arc<Channel>,
    copies: Arc<Vec<MessageCopy>>,
    /// The indexes of the remaining copies, with the next one last.
    order: Vec<u8>,
}

impl CopyBlock {
    fn new(channel: &Arc<Channel>, copies: &Arc<Vec<MessageCopy>>) -> Self {
        let mut order: Vec<u8> = (0..copies.len() as u8).collect();
        order.sort_unstable_by_key(|index| std::cmp::Reverse(copies[usize::from(*index)].body));
        Self { channel: Arc::clone(channel), copies: Arc::clone(copies), order }
    }

    fn advance(&mut self) -> Advance {
        let Some(index) = self.order.pop() else { return Advance::End };
        let copy = &self.copies[usize::from(index)];
        Advance::Next(range(copy.body, 1, u64::from(copy.bytes), &self.channel))
    }
}

/// The delayed messages of one bucket.
#[derive(Debug)]
pub(super) struct BucketTimers {
    bucket: Arc<Bucket>,
    evicted: Option<Box<EvictedBlocks>>,
    /// The next block starts at or after this body. `None` once the open block has been reached.
    next_block: Option<Reference>,
    block: std::vec::IntoIter<ReferencedRange>,
}

impl BucketTimers {
    fn new(bucket: &Arc<Bucket>, evicted: Option<Box<EvictedBlocks>>) -> Self {
        let next_block = Some(Reference::default());
        Self { bucket: Arc::clone(bucket), evicted, next_block, block: Vec::new().into_iter() }
    }

    fn advance(&mut self, state: &State) -> Result<Advance, RestoreError> {
        loop {
            if let Some(range) = self.block.next() {
                return Ok(Advance::Next(range));
            }

            let Some(from) = self.next_block else { return Ok(Advance::End) };
            let Some((first, sealed)) = self.bucket.sealed_from(from).next() else {
                self.block = timer_ranges(state, self.bucket.open_unreleased());
                self.next_block = None;
                continue;
            };

            self.block = match sealed.timers() {
                Some(timers) => timer_ranges(state, sealed.unreleased(timers)),
                None => {
                    let evicted = self.evicted.as_mut().ok_or(MISSING_BLOCK)?;
                    if let Some(extent) = evicted.next_read() {
                        return Ok(Advance::NeedsBytes(extent));
                    }
                    let timers = evicted.take_timers(sealed.checksum()).ok_or(MISSING_BLOCK)?;
                    timer_ranges(state, sealed.unreleased(&timers))
                }
            };
            self.next_block = Some(Reference::from_word(first.word().saturating_add(1)));
        }
    }
}

fn timer_ranges<'a>(state: &State, timers: impl Iterator<Item = &'a Timer>) -> std::vec::IntoIter<ReferencedRange> {
    // A timer of a deleted channel will be ignored, so its body is not needed.
    let ranges = timers.filter_map(|timer| {
        let channel = state.channels.get(&timer.scheduled.channel)?;
        Some(range(timer.body, 1, u64::from(timer.scheduled.bytes), channel))
    });
    ranges.collect::<Vec<_>>().into_iter()
}

/// Lists the packs of all channels. A rewritten pack is later in the log than its successors, so they must be sorted.
fn pack_ranges(state: &State) -> std::vec::IntoIter<ReferencedRange> {
    let range_of = |pack: &Pack| ReferencedRange {
        entry: pack.body.entry(),
        first_part: pack.body.part(),
        count: pack.parts,
        bytes: pack.stored_bytes,
    };

    let mut ranges: Vec<_> = state.channels.values().flat_map(|channel| channel.packs().list()).map(range_of).collect();
    ranges.sort_unstable_by_key(|range| range.start());
    ranges.into_iter()
}

/// Builds the range of `count` bodies starting at `first`, given the total size of their messages and their channel.
fn range(first: Reference, count: u16, message_bytes: u64, channel: &Channel) -> ReferencedRange {
    let bytes = message_bytes + u64::from(count) * (OPERATION_BYTES + channel.name().len() as u64);
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    ReferencedRange { entry: first.entry(), first_part: first.part(), count, bytes }
}
