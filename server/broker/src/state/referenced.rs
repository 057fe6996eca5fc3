//! Lists the bodies that the state still references, which must not be removed from disk. The walk goes channel by
//! channel and returns a few thousand ranges at a time, in no particular order. A body may be listed twice.

use std::sync::Arc;

use bytes::Bytes;

use super::State;
use super::restore::RestoreError;
use super::snapshot_reader::{PreviousSnapshot, WalkStep};
use crate::channel::Channel;
use crate::name::ChannelId;
use crate::reference::Reference;
use crate::runs::Run;
use crate::timer::Timer;

/// A step ends once it has at least this many ranges.
const RANGES_PER_STEP: usize = 4096;

/// Log overhead per message, excluding the message itself and its channel name.
const OPERATION_BYTES: u64 = 16;

/// Consecutive bodies of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReferencedRange {
    /// The entry.
    pub entry: u64,
    /// The part that contains the first body.
    pub first_part: u16,
    /// Number of parts; never 0.
    pub count: u16,
    /// Their total size in the log. This is approximate, because the messages of a run are assumed to have equal sizes.
    pub bytes: u32,
}

/// Where the walk resumes.
#[derive(Debug)]
enum WalkStage {
    /// At the first channel after this one.
    After(Option<ChannelId>),
    /// At a channel's sealed blocks, starting at this sequence.
    Runs(Arc<Channel>, u64),
    /// At the blocks of delayed messages, starting at this bucket and this block within it.
    Timers(u64, Reference),
    Done,
}

/// Walks over every body that a state references.
#[derive(Debug)]
pub struct ReferenceWalk {
    state: State,
    stage: WalkStage,
    previous: PreviousSnapshot,
    out: Vec<ReferencedRange>,
}

impl ReferenceWalk {
    pub(crate) fn new(state: State) -> Self {
        Self { state, stage: WalkStage::After(None), previous: PreviousSnapshot::default(), out: Vec::new() }
    }

    /// Returns the next ranges.
    ///
    /// # Errors
    ///
    /// Fails if an evicted block is missing from the snapshot chunks that were fed in.
    pub fn next_step(&mut self) -> Result<WalkStep<Vec<ReferencedRange>>, RestoreError> {
        while self.out.len() < RANGES_PER_STEP {
            match std::mem::replace(&mut self.stage, WalkStage::Done) {
                WalkStage::After(before) => self.stage = self.channel_after(before),
                WalkStage::Runs(channel, from) => {
                    let (stage, needs_more) = self.runs(channel, from)?;
                    self.stage = stage;
                    if needs_more {
                        return Ok(WalkStep::NeedsInput);
                    }
                }
                WalkStage::Timers(bucket, from) => {
                    let (stage, needs_more) = self.timers(bucket, from)?;
                    self.stage = stage;
                    if needs_more {
                        return Ok(WalkStep::NeedsInput);
                    }
                }
                WalkStage::Done => break,
            }
        }
        if self.out.is_empty() { Ok(WalkStep::End) } else { Ok(WalkStep::Next(std::mem::take(&mut self.out))) }
    }

    /// Feeds in the next chunk of the latest durable snapshot, or `None` if there are no more.
    pub fn feed(&mut self, chunk: Option<Bytes>) {
        self.previous.feed(chunk);
    }

    /// Returns all ranges at once. The state must have no evicted blocks.
    ///
    /// # Errors
    ///
    /// Fails if a block has been evicted.
    pub fn all(mut self) -> Result<Vec<ReferencedRange>, RestoreError> {
        let mut ranges = Vec::new();
        loop {
            match self.next_step()? {
                WalkStep::Next(step_ranges) => ranges.extend(step_ranges),
                WalkStep::NeedsInput => self.feed(None),
                WalkStep::End => return Ok(ranges),
            }
        }
    }

    fn channel_after(&mut self, before: Option<ChannelId>) -> WalkStage {
        let from = before.map_or(0, |id| id.0.saturating_add(1));
        match self.state.channels.range(ChannelId(from)..).next() {
            Some((_, channel)) => WalkStage::Runs(Arc::clone(channel), 0),
            None => WalkStage::Timers(0, Reference::default()),
        }
    }

    /// Lists the next block of a channel. Returns the next stage, and whether more of the previous snapshot is needed
    /// first.
    fn runs(&mut self, channel: Arc<Channel>, from: u64) -> Result<(WalkStage, bool), RestoreError> {
        let Some((first, block)) = channel.runs.sealed_from(from).next() else {
            self.list(&channel, channel.runs.open().0);
            self.out.extend(channel.copies.iter().map(|copy| range(copy.body, 1, u64::from(copy.bytes), &channel)));
            return Ok((WalkStage::After(Some(channel.id())), false));
        };
        let next = first + 1;
        match block.runs() {
            Some(runs) => self.list(&channel, runs),
            None => match self.previous.runs(channel.id(), *first, block.checksum())? {
                Some(runs) => self.list(&channel, &runs),
                None => return Ok((WalkStage::Runs(channel, from), true)),
            },
        }
        Ok((WalkStage::Runs(channel, next), false))
    }

    fn list(&mut self, channel: &Channel, runs: &[Run]) {
        for run in runs {
            for (first, end) in channel.unsettled_ranges(run.first_sequence, run.end()) {
                self.out.push(range(run.reference(first), (end - first) as u16, run.share(first, end), channel));
            }
        }
    }

    /// Lists the next block of delayed messages. Returns the next stage, and whether more of the previous snapshot is
    /// needed first.
    fn timers(&mut self, from_bucket: u64, from: Reference) -> Result<(WalkStage, bool), RestoreError> {
        let start = Reference::default();
        let Some((number, bucket)) = self.state.timers.bucket_from(from_bucket) else {
            return Ok((WalkStage::Done, false));
        };
        let bucket = Arc::clone(bucket);
        let from = if number == from_bucket { from } else { start };
        let Some((first, block)) = bucket.sealed_from(from).next() else {
            self.list_timers(bucket.open_unreleased());
            let next = number.checked_add(1).map_or(WalkStage::Done, |next| WalkStage::Timers(next, start));
            return Ok((next, false));
        };
        match block.timers() {
            Some(timers) => self.list_timers(block.unreleased(timers)),
            None => match self.previous.timers(number, *first, block.checksum())? {
                Some(timers) => self.list_timers(block.unreleased(&timers)),
                None => return Ok((WalkStage::Timers(number, from), true)),
            },
        }
        Ok((WalkStage::Timers(number, Reference::from_word(first.word().saturating_add(1))), false))
    }

    fn list_timers<'a>(&mut self, timers: impl Iterator<Item = &'a Timer>) {
        // A timer of a deleted channel will be ignored, so its body is not needed.
        self.out.extend(timers.filter_map(|timer| {
            let channel = self.state.channels.get(&timer.scheduled.channel)?;
            Some(range(timer.body, 1, u64::from(timer.scheduled.bytes), channel))
        }));
    }
}

/// Builds the range of `count` bodies starting at `first`, given the total size of their messages and their channel.
fn range(first: Reference, count: u16, message_bytes: u64, channel: &Channel) -> ReferencedRange {
    let bytes = message_bytes + u64::from(count) * (OPERATION_BYTES + channel.name().len() as u64);
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    ReferencedRange { entry: first.entry(), first_part: first.part(), count, bytes }
}
