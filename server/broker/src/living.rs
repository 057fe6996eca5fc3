//! Which bodies are still referred to: what may not be removed from disk. It goes from channel to channel and lists some
//! thousand ranges at a time, in no order that means anything; a body may be named twice.

use std::sync::Arc;

use bytes::Bytes;

use crate::channel::Channel;
use crate::name::ChannelId;
use crate::previous::{Piece, Previous};
use crate::reference::Reference;
use crate::restore::RestoreError;
use crate::runs::Run;
use crate::state::State;
use crate::timer::Timer;

/// Ranges in one piece, and some more.
const PER_PIECE: usize = 4096;

/// What a message takes in the log besides itself and the name of its channel.
const OPERATION_BYTES: u64 = 16;

/// Consecutive bodies of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivingRange {
    /// The entry.
    pub entry: u64,
    /// The part that carries the first of them.
    pub first_part: u16,
    /// How many parts; never 0.
    pub count: u16,
    /// What they take in the log together: about, as messages of one run have equal shares of its size.
    pub bytes: u32,
}

/// Where the walk goes on.
#[derive(Debug)]
enum WalkStage {
    /// The first channel behind this one.
    After(Option<ChannelId>),
    /// Sealed blocks of a channel from this sequence on.
    Runs(Arc<Channel>, u64),
    /// Blocks of delayed messages from this bucket, and from this one in it on.
    Timers(u64, Reference),
    Done,
}

/// Walks over every body that a state refers to.
#[derive(Debug)]
pub struct LivingWalk {
    state: State,
    stage: WalkStage,
    previous: Previous,
    out: Vec<LivingRange>,
}

impl LivingWalk {
    pub(crate) fn new(state: State) -> Self {
        Self { state, stage: WalkStage::After(None), previous: Previous::default(), out: Vec::new() }
    }

    /// The next ranges.
    ///
    /// # Errors
    ///
    /// What left the memory is not in the chunks that were handed over.
    pub fn next_piece(&mut self) -> Result<Piece<Vec<LivingRange>>, RestoreError> {
        while self.out.len() < PER_PIECE {
            match std::mem::replace(&mut self.stage, WalkStage::Done) {
                WalkStage::After(before) => self.stage = self.channel_after(before),
                WalkStage::Runs(channel, from) => {
                    let (stage, needs_more) = self.runs(channel, from)?;
                    self.stage = stage;
                    if needs_more {
                        return Ok(Piece::Previous);
                    }
                }
                WalkStage::Timers(bucket, from) => {
                    let (stage, needs_more) = self.timers(bucket, from)?;
                    self.stage = stage;
                    if needs_more {
                        return Ok(Piece::Previous);
                    }
                }
                WalkStage::Done => break,
            }
        }
        if self.out.is_empty() { Ok(Piece::End) } else { Ok(Piece::Next(std::mem::take(&mut self.out))) }
    }

    /// Hands over the next chunk of the newest durable snapshot; nothing when there is none.
    pub fn feed(&mut self, chunk: Option<Bytes>) {
        self.previous.feed(chunk);
    }

    /// All ranges at once, of a state of which nothing left the memory.
    ///
    /// # Errors
    ///
    /// Something did.
    pub fn all(mut self) -> Result<Vec<LivingRange>, RestoreError> {
        let mut ranges = Vec::new();
        loop {
            match self.next_piece()? {
                Piece::Next(some) => ranges.extend(some),
                Piece::Previous => self.feed(None),
                Piece::End => return Ok(ranges),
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

    /// Lists the next block of a channel; says what comes next, and whether more of the snapshot before is needed first.
    fn runs(&mut self, channel: Arc<Channel>, from: u64) -> Result<(WalkStage, bool), RestoreError> {
        let Some((first, block)) = channel.runs.sealed_from(from).next() else {
            self.list(&channel, channel.runs.open().0);
            self.out.extend(channel.copies.iter().map(|copy| range(copy.body, 1, u64::from(copy.bytes), &channel)));
            return Ok((WalkStage::After(Some(channel.id())), false));
        };
        let next = first + 1;
        match block.runs() {
            Some(runs) => self.list(&channel, runs),
            None => match self.previous.runs(channel.id(), *first, block.sum())? {
                Some(runs) => self.list(&channel, &runs),
                None => return Ok((WalkStage::Runs(channel, from), true)),
            },
        }
        Ok((WalkStage::Runs(channel, next), false))
    }

    fn list(&mut self, channel: &Channel, runs: &[Run]) {
        for run in runs {
            for (first, end) in channel.alive_ranges(run.first_sequence, run.end()) {
                self.out.push(range(run.reference(first), (end - first) as u16, run.share(first, end), channel));
            }
        }
    }

    /// Lists the next block of delayed messages; says what comes next, and whether more of the snapshot before is needed
    /// first.
    fn timers(&mut self, wanted: u64, from: Reference) -> Result<(WalkStage, bool), RestoreError> {
        let none = Reference::default();
        let Some((number, bucket)) = self.state.timers.bucket_from(wanted) else { return Ok((WalkStage::Done, false)) };
        let (bucket, from) = (Arc::clone(bucket), if number == wanted { from } else { none });
        let Some((first, block)) = bucket.sealed_from(from).next() else {
            self.list_timers(bucket.open_alive());
            let next = number.checked_add(1).map_or(WalkStage::Done, |next| WalkStage::Timers(next, none));
            return Ok((next, false));
        };
        match block.timers() {
            Some(timers) => self.list_timers(block.alive(timers)),
            None => match self.previous.timers(number, *first, block.sum())? {
                Some(timers) => self.list_timers(block.alive(&timers)),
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

/// The range of `count` bodies from `first` on, whose messages have so many bytes together and are in `channel`.
fn range(first: Reference, count: u16, messages: u64, channel: &Channel) -> LivingRange {
    let bytes = messages + u64::from(count) * (OPERATION_BYTES + channel.name().len() as u64);
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    LivingRange { entry: first.entry(), first_part: first.part(), count, bytes }
}
