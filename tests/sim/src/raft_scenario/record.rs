//! The state of the scenario's state machine, and its snapshot format. Writes that a durable snapshot contains are
//! copied into the next snapshot from that one, never from memory.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_raft::{PartRange, RestoreError, Restorer, SnapshotSource, StateWalker, WalkStep};

use crate::world::Fingerprint;

/// How many of the latest writes have bodies that remain referenced.
pub(super) const REFERENCED_WRITES: usize = 300;

/// The size reported for each of those bodies. Most are about this large.
const BODY_BYTES: u32 = 100;

/// Writes in one chunk of a snapshot.
const WRITES_PER_CHUNK: usize = 512;

/// One write as it was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) entry: u64,
    pub(super) part: u16,
    pub(super) checksum: u64,
}

/// The state of a state machine.
#[derive(Clone, Default)]
pub(super) struct Record {
    pub(super) last: u64,
    /// All writes, for the final comparison. Those in the newest durable snapshot are never copied from here into
    /// another snapshot.
    pub(super) writes: Vec<Write>,
    /// How many of the writes are in that snapshot.
    pub(super) durable: usize,
    pub(super) digest: Fingerprint,
}

impl Record {
    pub(super) fn push(&mut self, write: Write) {
        for word in [write.number, write.entry, u64::from(write.part), write.checksum] {
            self.digest.word(word);
        }
        self.writes.push(write);
    }
}

/// The state read from a snapshot so far.
#[derive(Default)]
pub(super) struct RecordRestorer(pub(super) Record);

impl Restorer for RecordRestorer {
    fn push(&mut self, mut chunk: Bytes) -> Result<(), RestoreError> {
        let short = |_| RestoreError("a chunk is truncated".to_owned());
        self.0.last = chunk.try_get_u64_le().map_err(short)?;
        while chunk.has_remaining() {
            let (number, entry) = (chunk.try_get_u64_le().map_err(short)?, chunk.try_get_u64_le().map_err(short)?);
            let (part, checksum) = (chunk.try_get_u16_le().map_err(short)?, chunk.try_get_u64_le().map_err(short)?);
            self.0.push(Write { number, entry, part, checksum });
        }
        Ok(())
    }
}

/// A point-in-time view of the state: the writes that are in no durable snapshot, and the number of those that are.
pub(super) struct RecordSnapshot {
    pub(super) last: u64,
    pub(super) durable: usize,
    pub(super) writes: Vec<Write>,
}

impl RecordSnapshot {
    fn walk(&self) -> MergingWalker {
        MergingWalker {
            last: self.last,
            missing: self.durable,
            writes: self.writes.clone(),
            has_yielded: false,
            fed: None,
        }
    }
}

fn encode(last: u64, writes: &[Write]) -> Bytes {
    let mut chunk = BytesMut::new();
    chunk.put_u64_le(last);
    for write in writes {
        chunk.put_u64_le(write.number);
        chunk.put_u64_le(write.entry);
        chunk.put_u16_le(write.part);
        chunk.put_u64_le(write.checksum);
    }
    chunk.freeze()
}

impl SnapshotSource for RecordSnapshot {
    fn chunks(&self) -> Box<dyn StateWalker<Bytes>> {
        Box::new(ChunkWalker(self.walk()))
    }

    fn referenced_parts(&self) -> Box<dyn StateWalker<Vec<PartRange>>> {
        let walk = self.walk();
        Box::new(ReferenceWalker {
            unreferenced: (self.durable + self.writes.len()).saturating_sub(REFERENCED_WRITES),
            walk,
        })
    }
}

/// Iterates over all writes: first those in the previous snapshot, then those in memory.
struct MergingWalker {
    last: u64,
    /// How many writes remain to be read from the previous snapshot.
    missing: usize,
    writes: Vec<Write>,
    has_yielded: bool,
    fed: Option<Vec<Write>>,
}

impl MergingWalker {
    fn step(&mut self) -> Result<WalkStep<Vec<Write>>, RestoreError> {
        if let Some(writes) = self.fed.take() {
            if writes.is_empty() {
                return Err(RestoreError(format!("{} writes are not in the previous snapshot", self.missing)));
            }
            self.has_yielded = true;
            return Ok(WalkStep::Item(writes));
        }
        if self.missing > 0 {
            return Ok(WalkStep::NeedPreviousChunk);
        }
        let rest = self.writes.split_off(self.writes.len().min(WRITES_PER_CHUNK));
        let writes = std::mem::replace(&mut self.writes, rest);
        // An empty state still produces one chunk.
        let is_done = writes.is_empty() && self.has_yielded;
        self.has_yielded = true;
        Ok(if is_done { WalkStep::End } else { WalkStep::Item(writes) })
    }

    fn feed(&mut self, chunk: Option<Bytes>) {
        let mut read = RecordRestorer::default();
        // An unreadable chunk yields no writes, which the next step reports as an error.
        chunk.map_or(Ok(()), |chunk| read.push(chunk)).ok();
        let RecordRestorer(Record { mut writes, .. }) = read;
        writes.truncate(self.missing);
        self.missing -= writes.len();
        self.fed = Some(writes);
    }
}

struct ChunkWalker(MergingWalker);

impl StateWalker<Bytes> for ChunkWalker {
    fn next(&mut self) -> Result<WalkStep<Bytes>, RestoreError> {
        Ok(match self.0.step()? {
            WalkStep::Item(writes) => WalkStep::Item(encode(self.0.last, &writes)),
            WalkStep::NeedPreviousChunk => WalkStep::NeedPreviousChunk,
            WalkStep::NeedPreviousBytes(range) => WalkStep::NeedPreviousBytes(range),
            WalkStep::End => WalkStep::End,
        })
    }

    fn feed(&mut self, chunk: Option<Bytes>) {
        self.0.feed(chunk);
    }
}

struct ReferenceWalker {
    /// How many leading writes are no longer referenced.
    unreferenced: usize,
    walk: MergingWalker,
}

impl StateWalker<Vec<PartRange>> for ReferenceWalker {
    fn next(&mut self) -> Result<WalkStep<Vec<PartRange>>, RestoreError> {
        Ok(match self.walk.step()? {
            WalkStep::Item(writes) => {
                let unreferenced = self.unreferenced.min(writes.len());
                self.unreferenced -= unreferenced;
                let referenced = writes.iter().skip(unreferenced);
                let referenced = referenced.map(|write| PartRange {
                    entry: write.entry,
                    first: write.part,
                    count: 1,
                    bytes: BODY_BYTES,
                });
                WalkStep::Item(referenced.collect())
            }
            WalkStep::NeedPreviousChunk => WalkStep::NeedPreviousChunk,
            WalkStep::NeedPreviousBytes(range) => WalkStep::NeedPreviousBytes(range),
            WalkStep::End => WalkStep::End,
        })
    }

    fn feed(&mut self, chunk: Option<Bytes>) {
        self.walk.feed(chunk);
    }
}
