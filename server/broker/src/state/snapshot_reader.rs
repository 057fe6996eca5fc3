//! Reads a snapshot incrementally: splits its chunks into records, and finds the blocks that have been evicted from
//! memory. It does no file I/O, and buffers at most one chunk and one record.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::snapshot_blocks::{EncodedRuns, read_timers};
use super::snapshot_format::{CHANNEL, END, HEADER, MAGIC, RUNS, RestoreError, TIMER_BLOCK};
use crate::codec::take_number;
use crate::effect::BlockKey;
use crate::limits::MAX_SNAPSHOT_RECORD_BYTES;
use crate::name::ChannelId;
use crate::reference::Reference;
use crate::runs::{Run, Seal, encode_run_block};
use crate::timer::{TimerBlock, encode_timer_block};

/// The error for an evicted block that the previous snapshot lacks, or holds with another checksum.
pub(crate) const MISSING_BLOCK: RestoreError =
    RestoreError::Inconsistent("an evicted block is missing from the previous snapshot");

/// One step of a walk that leaves all I/O to its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalkStep<T> {
    /// The next piece of output.
    Next(T),
    /// The caller must first feed in the next chunk of the latest durable snapshot.
    NeedsInput,
    /// The caller must first feed in these bytes again. The offsets count through all chunks that it has fed in.
    NeedsBytes(Range<u64>),
    /// The walk is complete.
    End,
}

/// Splits a stream of chunks into records, regardless of the chunk boundaries.
#[derive(Debug, Default)]
pub(crate) struct Records {
    buffered: Bytes,
    /// How many bytes precede the next record.
    offset: u64,
}

impl Records {
    /// Appends the next chunk.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        if self.buffered.is_empty() {
            self.buffered = chunk;
        } else {
            let mut both = BytesMut::with_capacity(self.buffered.len() + chunk.len());
            both.extend_from_slice(&self.buffered);
            both.extend_from_slice(&chunk);
            self.buffered = both.freeze();
        }
    }

    /// Returns the next record (tag and content) once it is complete.
    pub(crate) fn next_record(&mut self) -> Result<Option<Bytes>, RestoreError> {
        let mut length = 0_usize;
        for index in 0..4 {
            let Some(byte) = self.buffered.get(index) else { return Ok(None) };
            length |= usize::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 != 0 && index < 3 {
                continue;
            }
            if length == 0 || length > MAX_SNAPSHOT_RECORD_BYTES {
                return Err(RestoreError::Record(0));
            }
            if self.buffered.len() < index + 1 + length {
                return Ok(None);
            }
            let mut record = self.buffered.split_to(index + 1 + length);
            self.offset += record.len() as u64;
            return Ok(Some(record.split_off(index + 1)));
        }
        Ok(None)
    }

    /// Whether all input has been consumed as records.
    pub(crate) fn is_empty(&self) -> bool {
        self.buffered.is_empty()
    }
}

/// A block as stored in a snapshot.
#[derive(Debug)]
enum Block {
    Runs(Seal, EncodedRuns),
    /// A sealed block of timers. Which of them have been released does not matter here.
    Timers(Box<TimerBlock>),
}

/// A block and its position in a snapshot.
pub(crate) struct StoredBlock {
    pub(crate) key: BlockKey,
    /// The offsets of its record.
    pub(crate) extent: Range<u64>,
    content: Block,
}

/// Reads the blocks of a snapshot in their stored order, which is key order.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    records: Records,
    version: u8,
    channel: ChannelId,
    ended: bool,
}

impl Blocks {
    /// Appends the next chunk; `None` marks the end of the input.
    pub(crate) fn feed(&mut self, chunk: Option<Bytes>) {
        match chunk {
            Some(chunk) => self.records.push(chunk),
            None => self.ended = true,
        }
    }

    /// The snapshot's format version.
    pub(crate) fn version(&self) -> u8 {
        self.version
    }

    /// Whether no more chunks follow.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Returns the next block once it is complete.
    pub(crate) fn next_block(&mut self) -> Result<Option<StoredBlock>, RestoreError> {
        loop {
            let start = self.records.offset;
            let Some(record) = self.records.next_record()? else { return Ok(None) };

            if let Some((key, content)) = self.read(record)? {
                return Ok(Some(StoredBlock { key, extent: start..self.records.offset, content }));
            }
        }
    }

    /// Reads a record, and returns it if it is a block.
    fn read(&mut self, mut record: Bytes) -> Result<Option<(BlockKey, Block)>, RestoreError> {
        match record.split_to(1)[..] {
            [HEADER] => self.version = record.get(MAGIC.len()).copied().unwrap_or_default(),
            [CHANNEL] => {
                let id = take_number(&mut record).map_err(|_| RestoreError::Record(CHANNEL))?;
                self.channel = ChannelId(id);
            }
            [RUNS] => {
                let (seal, runs) = EncodedRuns::open(record, self.version).ok_or(RestoreError::Record(RUNS))?;
                let first_sequence = runs.clone().next_run().ok_or(RestoreError::Record(RUNS))?.first_sequence;
                let key = BlockKey::Runs { channel: self.channel, first_sequence };
                return Ok(Some((key, Block::Runs(seal, runs))));
            }
            [TIMER_BLOCK] => {
                let unreadable = RestoreError::Record(TIMER_BLOCK);
                let (bucket, is_sealed, block) = read_timers(&mut record).ok_or(unreadable)?;
                if !is_sealed {
                    return Ok(None);
                }

                let timers = Box::<TimerBlock>::try_from(block.timers.into_boxed_slice()).map_err(|_| unreadable)?;
                let first = timers.first().map_or(0, |timer| timer.body.word());
                return Ok(Some((BlockKey::Timers { bucket, first }, Block::Timers(timers))));
            }
            [END] => self.ended = true,
            _ => {}
        }
        Ok(None)
    }
}

/// Finds evicted blocks in the previous snapshot.
#[derive(Debug, Default)]
pub(crate) struct PreviousSnapshot(Blocks);

impl PreviousSnapshot {
    /// Appends the next chunk; `None` marks the end of the input.
    pub(crate) fn feed(&mut self, chunk: Option<Bytes>) {
        self.0.feed(chunk);
    }

    /// Returns the runs of the block of `channel` that starts at `first_sequence`, or `None` if more chunks are needed.
    /// Blocks must be requested in ascending key order.
    pub(crate) fn runs(
        &mut self,
        channel: ChannelId,
        first_sequence: u64,
        checksum: u32,
    ) -> Result<Option<Vec<Run>>, RestoreError> {
        self.block(BlockKey::Runs { channel, first_sequence }, |block| match block {
            Block::Runs(_, mut runs) => runs.decode().filter(|runs| encode_run_block(runs).1 == checksum),
            Block::Timers(_) => None,
        })
    }

    /// Does the same for a block of delayed messages.
    pub(crate) fn timers(
        &mut self,
        bucket: u64,
        first: Reference,
        checksum: u32,
    ) -> Result<Option<Box<TimerBlock>>, RestoreError> {
        self.block(BlockKey::Timers { bucket, first: first.word() }, |block| match block {
            Block::Timers(timers) if encode_timer_block(&timers).1 == checksum => Some(timers),
            _ => None,
        })
    }

    fn block<T>(&mut self, key: BlockKey, extract: impl Fn(Block) -> Option<T>) -> Result<Option<T>, RestoreError> {
        while let Some(block) = self.0.next_block()? {
            if block.key < key {
                continue;
            }
            let extracted = if block.key == key { extract(block.content) } else { None };
            return extracted.map(Some).ok_or(MISSING_BLOCK);
        }

        if self.0.ended {
            return Err(RestoreError::Inconsistent("an evicted block is not in any snapshot"));
        }
        Ok(None)
    }
}

/// Extracts the sealed blocks from a snapshot's chunks, in the format of the on-disk index.
#[derive(Debug, Default)]
pub struct SnapshotBlocks(Blocks);

impl SnapshotBlocks {
    /// Appends the next chunk.
    pub fn push(&mut self, chunk: Bytes) {
        self.0.records.push(chunk);
    }

    /// Returns the next block from the chunks received so far.
    ///
    /// # Errors
    ///
    /// Fails if the chunks are not a snapshot or are corrupt.
    pub fn next_block(&mut self) -> Result<Option<(BlockKey, Bytes)>, RestoreError> {
        while let Some(StoredBlock { key, content, .. }) = self.0.next_block()? {
            match content {
                Block::Runs(Seal::Open, _) => {}
                Block::Runs(Seal::Sealed { .. }, mut runs) => {
                    let runs = runs.decode().ok_or(RestoreError::Record(RUNS))?;
                    return Ok(Some((key, encode_run_block(&runs).0)));
                }
                Block::Timers(timers) => return Ok(Some((key, encode_timer_block(&timers).0))),
            }
        }
        Ok(None)
    }
}
