//! Finds the evicted blocks in the previous snapshot, and reads them back separately for each channel and bucket.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use crate::effect::BlockKey;
use crate::limits::WALK_READ_AHEAD_BYTES;
use crate::name::ChannelId;
use crate::runs::encode_run_block;
use crate::state::State;
use crate::state::snapshot_blocks::{EncodedRuns, read_timers};
use crate::state::snapshot_format::RestoreError;
use crate::state::snapshot_reader::{Blocks, MISSING_BLOCK, Records};
use crate::timer::{TimerBlock, encode_timer_block};

/// Max size of one read.
const MAX_EXTENT_BYTES: u64 = 64 << 10;

/// What a block belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    Channel(ChannelId),
    Bucket(u64),
}

/// The evicted blocks of each owner that has any.
pub(super) type EvictedByOwner = BTreeMap<Owner, Box<EvictedBlocks>>;

/// Scans the previous snapshot up to the last evicted block.
#[derive(Debug)]
pub(super) struct Locator {
    blocks: Blocks,
    found: EvictedByOwner,
    /// How many blocks have not been found yet.
    missing: usize,
    /// Each owner's part of the read-ahead.
    extent_bytes: u64,
}

impl Locator {
    pub(super) fn new(state: &State) -> Self {
        let of_channels = state.channels.values().map(|channel| channel.runs.evicted_blocks());
        let of_buckets = state.timers.buckets().map(|(_, bucket)| bucket.evicted_blocks());

        let mut missing = 0;
        let mut owners = 0;
        for blocks in of_channels.chain(of_buckets) {
            missing += blocks;
            owners += u64::from(blocks > 0);
        }

        let extent_bytes = (WALK_READ_AHEAD_BYTES / owners.max(1)).min(MAX_EXTENT_BYTES);
        Self { blocks: Blocks::default(), found: BTreeMap::new(), missing, extent_bytes }
    }

    pub(super) fn feed(&mut self, chunk: Option<Bytes>) {
        self.blocks.feed(chunk);
    }

    /// Returns the positions of all evicted blocks, or `None` if the next chunk is needed.
    pub(super) fn locate(&mut self, state: &State) -> Result<Option<EvictedByOwner>, RestoreError> {
        while self.missing > 0 {
            let Some(block) = self.blocks.next_block()? else {
                return if self.blocks.has_ended() { Err(MISSING_BLOCK) } else { Ok(None) };
            };
            if state.is_evicted(block.key) {
                self.add(block.key, block.extent);
            }
        }

        Ok(Some(std::mem::take(&mut self.found)))
    }

    fn add(&mut self, key: BlockKey, extent: Range<u64>) {
        let owner = match key {
            BlockKey::Runs { channel, .. } => Owner::Channel(channel),
            BlockKey::Timers { bucket, .. } => Owner::Bucket(bucket),
        };
        let blocks = self.found.entry(owner).or_default();
        blocks.version = self.blocks.version();

        match blocks.extents.back_mut() {
            Some(last) if last.end == extent.start && extent.end - last.start <= self.extent_bytes => {
                last.end = extent.end;
            }
            _ => blocks.extents.push_back(extent),
        }
        self.missing -= 1;
    }
}

/// The evicted blocks of one owner, in order.
#[derive(Debug, Default)]
pub(super) struct EvictedBlocks {
    /// The parts of the snapshot that remain to be read. Each consists of whole blocks.
    extents: VecDeque<Range<u64>>,
    records: Records,
    /// The snapshot's format version.
    version: u8,
}

impl EvictedBlocks {
    /// Returns the bytes that must be fed in before the next block can be taken, if any.
    pub(super) fn next_read(&mut self) -> Option<Range<u64>> {
        if self.records.is_empty() { self.extents.pop_front() } else { None }
    }

    pub(super) fn feed(&mut self, bytes: Bytes) {
        self.records.push(bytes);
    }

    /// Takes the next block, if it holds runs with this checksum. They stay encoded, which takes a third of the memory.
    pub(super) fn take_runs(&mut self, checksum: u32) -> Option<EncodedRuns> {
        let (_, runs) = EncodedRuns::open(self.take_content()?, self.version)?;
        let decoded = runs.clone().decode()?;
        (encode_run_block(&decoded).1 == checksum).then_some(runs)
    }

    /// Takes the next block, if it holds timers with this checksum.
    pub(super) fn take_timers(&mut self, checksum: u32) -> Option<Box<TimerBlock>> {
        let (_, _, block) = read_timers(&mut self.take_content()?)?;
        let timers = Box::<TimerBlock>::try_from(block.timers.into_boxed_slice()).ok()?;
        (encode_timer_block(&timers).1 == checksum).then_some(timers)
    }

    /// Returns the next record without its tag.
    fn take_content(&mut self) -> Option<Bytes> {
        Some(self.records.next_record().ok()??.slice(1..))
    }
}
