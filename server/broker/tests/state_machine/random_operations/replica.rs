//! A replica under test, with its snapshots and its index of evicted blocks.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use kubemq_broker::{
    BlockKey, Effect, EvictionCursor, Limits, ReferencedRange, Snapshot, SnapshotBlocks, SnapshotLoader, State,
    WalkStep, decode_run_block,
};

use super::MILLISECOND;
use crate::common::Random;
use crate::model::Model;

/// A replica: its state, how frequently it restarts from a snapshot, and its latest snapshot.
pub(super) struct Replica {
    pub(super) state: State,
    pub(super) restore_once_in: u64,
    pub(super) evicts: bool,
    pub(super) durable: Vec<Bytes>,
}

impl Replica {
    pub(super) fn new(limits: Limits, restore_once_in: u64, evicts: bool) -> Self {
        Self { state: State::new(limits), restore_once_in, evicts, durable: Vec::new() }
    }

    pub(super) fn maybe_restore(&mut self, random: &mut Random) {
        if random.once_in(self.restore_once_in) {
            let digest = self.state.digest();
            let written = write(&self.state.snapshot(), &self.durable);
            let budget = if self.evicts { random.below(4) * 2_000 } else { u64::MAX };
            let mut loader = SnapshotLoader::new(budget);
            rechunk(random, &written).into_iter().try_for_each(|chunk| loader.push(chunk)).unwrap();
            let restored = loader.finish().unwrap();
            assert_eq!(restored.digest(), digest, "digest after a restore");
            assert_eq!(restored.key_bytes(), self.state.key_bytes(), "memory of keys after a restore");
            if !self.evicts {
                assert_eq!(
                    restored.index_bytes(),
                    self.state.index_bytes(),
                    "a restore arrives at the same memory usage"
                );
            }
            assert!(restored.sealed_bytes() <= budget);
            self.state = restored;
            self.durable = written;
        }
    }

    /// Sometimes evicts blocks that a snapshot contains.
    pub(super) fn maybe_evict(&mut self, random: &mut Random) {
        if !self.evicts || random.once_in(3) {
            return;
        }
        let digest = self.state.digest();
        if random.once_in(2) {
            self.durable = write(&self.state.snapshot(), &self.durable);
        }
        if self.durable.is_empty() {
            return;
        }
        let entry = entry_of(&self.durable);
        let goal = if random.once_in(2) { 0 } else { self.state.index_bytes().saturating_sub(random.below(5_000)) };
        let keep = random.below(3) as usize;
        let mut next = Some(EvictionCursor::default());
        while let Some(from) = next {
            next = self.state.evict(entry, goal, keep, from, 1 + random.below(3) as usize);
        }
        assert_eq!(self.state.digest(), digest, "eviction does not change the digest");
    }

    /// Reloads all evicted blocks from the on-disk index.
    pub(super) fn reload_all(&mut self, index: &Index) {
        let evicted: Vec<BlockKey> = index.blocks.keys().copied().filter(|key| self.state.is_evicted(*key)).collect();
        assert_eq!(
            self.state.sealed_blocks() + evicted.len() as u64,
            index.blocks.len() as u64,
            "every sealed block is resident or evicted"
        );
        for key in evicted {
            self.reload(index, key);
        }
    }

    fn reload(&mut self, index: &Index, key: BlockKey) {
        if let Some((_, other)) = index.blocks.iter().find(|(other, _)| **other != key) {
            assert!(!self.state.reload(key, other), "the wrong block is rejected");
        }
        assert!(self.state.reload(key, &index.blocks[&key]), "{key:?} is reloaded");
    }

    /// Polls for due timers while some blocks are evicted, and reloads the requested blocks a few at a time. Each poll
    /// must return a prefix of the due timers in order, and eventually all of them.
    pub(super) fn check_due_timers(&mut self, random: &mut Random, index: &Index, model: &Model) {
        let now = model.time.saturating_add(random.below(2) * random.below(100_000) * MILLISECOND);
        let expected = model.due(now);
        let max = 1 + random.below(200) as usize;
        loop {
            let due = self.state.due(now, random.below(100_000) * MILLISECOND, max, u64::MAX);
            assert_eq!(due.timers, expected[..due.timers.len()], "due timers are returned in order");
            assert!(due.evicted.iter().all(|key| self.state.is_evicted(*key)), "only evicted blocks are requested");
            if due.timers.len() == max.min(expected.len()) {
                return;
            }
            let count = 1 + random.below(due.evicted.len() as u64) as usize;
            due.evicted[..count].iter().for_each(|key| self.reload(index, *key));
        }
    }
}

/// Encodes a snapshot, copying evicted blocks from the previous one.
pub(super) fn write(snapshot: &Snapshot, previous: &[Bytes]) -> Vec<Bytes> {
    let (mut walk, mut chunks, mut rest) = (snapshot.chunks(), Vec::new(), previous.iter());
    loop {
        match walk.next_step().expect("the previous snapshot has the evicted blocks") {
            WalkStep::Next(chunk) => chunks.push(chunk),
            WalkStep::NeedsInput => walk.feed(rest.next().cloned()),
            WalkStep::NeedsBytes(_) => unreachable!("a snapshot is written in the order of the previous one"),
            WalkStep::End => return chunks,
        }
    }
}

pub(super) fn referenced_ranges(snapshot: &Snapshot, previous: &[Bytes]) -> Vec<ReferencedRange> {
    let whole = Bytes::from(previous.concat());
    let mut rest = previous.iter();
    let mut walk = snapshot.referenced();
    let mut ranges = Vec::new();

    loop {
        match walk.next_step().expect("the previous snapshot has the evicted blocks") {
            WalkStep::Next(step_ranges) => ranges.extend(step_ranges),
            WalkStep::NeedsInput => walk.feed(rest.next().cloned()),
            WalkStep::NeedsBytes(extent) => walk.feed(Some(whole.slice(extent.start as usize..extent.end as usize))),
            WalkStep::End => return ranges,
        }
    }
}

fn entry_of(chunks: &[Bytes]) -> u64 {
    State::restore(chunks.iter().cloned()).unwrap().entry()
}

/// Splits a snapshot's bytes at different chunk boundaries.
pub(super) fn rechunk(random: &mut Random, chunks: &[Bytes]) -> Vec<Bytes> {
    let mut all = BytesMut::new();
    for chunk in chunks {
        all.extend_from_slice(chunk);
    }
    let mut rest = all.freeze();
    let mut chunks = Vec::new();
    while !rest.is_empty() {
        let max_length = 1 + random.below(3000);
        let length = 1 + random.below(max_length.min(rest.len() as u64));
        chunks.push(rest.split_to(length as usize));
    }
    chunks
}

/// A stand-in for the on-disk index.
#[derive(Default)]
pub(super) struct Index {
    blocks: BTreeMap<BlockKey, Bytes>,
}

impl Index {
    pub(super) fn apply_effects(&mut self, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Sealed { key, block } => {
                    assert!(self.blocks.insert(*key, block.clone()).is_none(), "{key:?} was sealed twice");
                }
                Effect::Dropped { key } => {
                    assert!(self.blocks.remove(key).is_some(), "{key:?} was dropped but not sealed");
                }
                Effect::Deleted { channel } => {
                    self.blocks.retain(|key, _| !matches!(key, BlockKey::Runs { channel: of, .. } if of == channel));
                }
                _ => {}
            }
        }
    }

    /// Checks that every unsettled message of a sealed block is at the location that the block records, and that no
    /// block without unsettled messages is kept.
    pub(super) fn check(&self, state: &State) {
        let again: BTreeMap<BlockKey, Bytes> = state.snapshot().sealed_blocks().collect();
        let mut written = SnapshotBlocks::default();
        write(&state.snapshot(), &[]).into_iter().for_each(|chunk| written.push(chunk));
        let written: Vec<_> = std::iter::from_fn(|| written.next_block().unwrap()).collect();
        assert!(
            written.iter().map(|(key, block)| (key, block)).eq(again.iter()),
            "the snapshot contains the same blocks"
        );
        assert_eq!(again.keys().collect::<Vec<_>>(), self.blocks.keys().collect::<Vec<_>>(), "sealed blocks");
        assert!(again == self.blocks, "rebuilding the index yields the same sealed blocks");
        for (key, block) in &self.blocks {
            let BlockKey::Runs { channel, first_sequence } = key else { continue };
            let runs = decode_run_block(block).expect("a sealed block can be decoded");
            let channel = state.channel_by_id(*channel).expect("the blocks of a deleted channel are dropped");
            assert_eq!(runs.len(), 64);
            assert_eq!(runs[0].first_sequence, *first_sequence);
            let mut unsettled = 0;
            for run in runs {
                for offset in 0..run.count {
                    if let Some(location) = channel.locate(run.first_sequence + u64::from(offset)).found() {
                        assert!(location.copy.is_none());
                        assert_eq!((location.entry, location.part), (run.body.entry(), run.body.part() + offset));
                        unsettled += 1;
                    }
                }
            }
            assert!(unsettled > 0, "a fully settled block is dropped");
        }
    }
}
