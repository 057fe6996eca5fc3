//! Lists the bodies that the state still references, which must not be removed from disk. Each is listed once, in log
//! order.
//!
//! The runs of a channel and the timers of a bucket are already in log order, so the walk merges these [`sources`]. If
//! blocks are [`evicted`], it first scans the previous snapshot for their positions, and reads each again when the merge
//! reaches it. It holds about one encoded block for each source, and a fixed read-ahead for all of them together.

mod evicted;
mod output;
mod sources;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use bytes::Bytes;

use self::evicted::Locator;
use self::output::Output;
pub use self::output::ReferencedRange;
use self::sources::{Advance, Source};
use super::State;
use super::snapshot_format::RestoreError;
use super::snapshot_reader::WalkStep;
use crate::reference::Reference;

/// Walks over every body that a state references.
#[derive(Debug)]
pub struct ReferenceWalk {
    state: State,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Nothing is prepared until the first step, which may run on another thread.
    Created,
    Locating(Locator),
    Merging(Merge),
}

impl ReferenceWalk {
    pub(crate) fn new(state: State) -> Self {
        Self { state, stage: Stage::Created }
    }

    /// Returns the next ranges. They follow all earlier ones in the log, and do not overlap.
    ///
    /// # Errors
    ///
    /// Fails if an evicted block is missing from the snapshot that was fed in.
    pub fn next_step(&mut self) -> Result<WalkStep<Vec<ReferencedRange>>, RestoreError> {
        loop {
            self.stage = match &mut self.stage {
                Stage::Created => Stage::Locating(Locator::new(&self.state)),
                Stage::Locating(locator) => match locator.locate(&self.state)? {
                    Some(evicted) => Stage::Merging(Merge::new(sources::of(&self.state, evicted))),
                    None => return Ok(WalkStep::NeedsInput),
                },
                Stage::Merging(merge) => return merge.next_step(&self.state),
            };
        }
    }

    /// Feeds in the part of the latest durable snapshot that the last step asked for, or `None` if there is no more.
    pub fn feed(&mut self, bytes: Option<Bytes>) {
        match &mut self.stage {
            Stage::Created => {}
            Stage::Locating(locator) => locator.feed(bytes),
            Stage::Merging(merge) => merge.feed(bytes.unwrap_or_default()),
        }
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
                WalkStep::NeedsInput | WalkStep::NeedsBytes(_) => self.feed(None),
                WalkStep::End => return Ok(ranges),
            }
        }
    }
}

/// Merges the sources.
#[derive(Debug)]
struct Merge {
    sources: Vec<Source>,
    /// The next range of each source, unless the source has yet to produce it.
    heads: Vec<Option<ReferencedRange>>,
    /// For each source that has not ended: where its next range starts at the earliest, and the source's index.
    queue: BinaryHeap<Reverse<(Reference, usize)>>,
    output: Output,
}

impl Merge {
    fn new(sources: Vec<Source>) -> Self {
        let heads = vec![None; sources.len()];
        let queue = (0..sources.len()).map(|index| Reverse((Reference::default(), index))).collect();
        Self { sources, heads, queue, output: Output::default() }
    }

    fn next_step(&mut self, state: &State) -> Result<WalkStep<Vec<ReferencedRange>>, RestoreError> {
        while !self.output.is_full() {
            let Some(mut first) = self.queue.peek_mut() else { break };
            let Reverse((_, index)) = *first;
            if let Some(range) = self.heads[index].take() {
                self.output.push(range)?;
            }

            match self.sources[index].advance(state)? {
                Advance::Next(range) => {
                    self.heads[index] = Some(range);
                    *first = Reverse((range.start(), index));
                }
                Advance::NeedsBytes(extent) => return Ok(WalkStep::NeedsBytes(extent)),
                Advance::End => drop(PeekMut::pop(first)),
            }
        }

        let ranges = self.output.take();
        Ok(if ranges.is_empty() { WalkStep::End } else { WalkStep::Next(ranges) })
    }

    /// The source that asked for the bytes is still the first in the queue.
    fn feed(&mut self, bytes: Bytes) {
        if let Some(Reverse((_, index))) = self.queue.peek() {
            self.sources[*index].feed(bytes);
        }
    }
}
