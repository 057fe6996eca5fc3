//! Applies random lists of operations to a naive model and to four replicas, which are snapshotted and restored at
//! different times. One replica also evicts blocks whenever it can. Everything observable must be equal: responses,
//! effects, messages, counters and digests.
//!
//! `KUBEMQ_LISTS` sets the number of lists (default 10,000), `KUBEMQ_FIRST` sets the first seed (default 0), and
//! `KUBEMQ_SEED` runs a single seed.

mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::common::Random;
use crate::model::{self, Batch, Model};
use bytes::{Bytes, BytesMut};
use kubemq_broker::limits::DUE_WINDOW_TIMERS;
use kubemq_broker::{
    Applied, BatchOutcome, BatchView, BlockKey, ChannelId, DeliveryOrder, DropReason, Effect, EvictionCursor,
    ExpiryKey, Kind, Limits, Lookup, MoveItem, MoveMode, Name, Operation, ReferencedRange, Sequences, Snapshot,
    SnapshotBlocks, SnapshotLoader, Start, State, Stored, SubscriberKey, TimerRef, WalkStep, decode_run_block,
};

const MILLISECOND: u64 = 1_000_000;

/// How far ahead the leader looks for due timers.
const LOOKAHEAD: u64 = 5_000 * MILLISECOND;

/// The parameters of one list. They are drawn once per list, so that some lists stress one kind of operation.
#[derive(Debug)]
struct Shape {
    names: Vec<String>,
    kinds: Vec<Kind>,
    /// The relative frequency of each kind of operation.
    weights: [u64; 15],
    entries: u64,
    /// Max number of operations in one batch.
    operations: u64,
    /// Max length of a burst of publishes, and the number of channels that it is spread over.
    burst: u64,
    spread: u64,
    max_delay_ms: u64,
    max_step_ms: u64,
    /// Whether the level is raised, and the operations of channel rules are used.
    has_rules: bool,
}

impl Shape {
    fn draw(random: &mut Random) -> Self {
        let all = ["a", "b", "orders", "orders.eu", "dead", "é"];
        // Long queues exercise bitmaps that span many blocks, sealed blocks, and the gaps between them.
        let large = random.once_in(30);
        let names = 1 + random.below(if large { 2 } else { all.len() as u64 });
        let names = all[..names as usize].iter().map(|name| (*name).to_owned()).collect();
        let kinds = match random.below(6) {
            0 => vec![Kind::EventsStore],
            1 | 2 => vec![Kind::Queue, Kind::EventsStore, Kind::Commands],
            _ => vec![Kind::Queue],
        };
        let mut weights = [0; 15];
        for weight in &mut weights {
            *weight = [0, 1, 1, 3, 8][random.below(5) as usize];
        }
        weights[0] += 4;
        if large {
            weights[0] += 16;
            weights[4] = weights[4].min(1);
            weights[6] = 0;
        }
        Self {
            names,
            kinds,
            weights,
            entries: 5 + random.below(25),
            operations: 1 + random.below(12),
            burst: if large { 600 } else { [1, 4, 30, 150][random.below(4) as usize] },
            spread: 1 + random.below(3),
            max_delay_ms: [10, 5_000, 3_600_000][random.below(3) as usize],
            max_step_ms: [2, 3_000, 2_000_000][random.below(3) as usize],
            has_rules: random.once_in(2),
        }
    }
}

/// Returns all events-store subscribers that the test uses.
fn subscribers() -> Vec<SubscriberKey> {
    let names = ["a", "b"].map(|name| Name::new(name).unwrap());
    names.iter().flat_map(|name| [SubscriberKey::client(name), SubscriberKey::group(name)]).collect()
}

/// Generates random operations based on the model's current state.
struct Generator<'a> {
    random: &'a mut Random,
    shape: &'a Shape,
    model: &'a Model,
}

impl Generator<'_> {
    fn kind(&mut self) -> Kind {
        *self.random.pick(&self.shape.kinds)
    }

    fn name(&mut self) -> Name {
        let name: &String = self.random.pick(&self.shape.names);
        Name::new(name).unwrap()
    }

    fn subscriber(&mut self) -> SubscriberKey {
        self.random.pick(&subscribers()).clone()
    }

    /// Returns a channel id, usually of a channel that exists.
    fn channel(&mut self) -> ChannelId {
        if self.model.channels.is_empty() || self.random.once_in(12) {
            return ChannelId(self.random.below(1 << 20));
        }
        self.random.pick(&self.model.channels).id
    }

    fn sequences_of(&self, id: ChannelId) -> Vec<u64> {
        let found = self.model.channels.iter().find(|channel| channel.id == id);
        found.map(|channel| channel.messages.iter().map(|message| message.sequence).collect()).unwrap_or_default()
    }

    /// Returns a mix of stored, settled and nonexistent sequences.
    fn sequences(&mut self, id: ChannelId) -> Sequences {
        let stored = self.sequences_of(id);
        let highest = stored.last().copied().unwrap_or(5);
        match self.random.below(6) {
            0 => stored.first().map(|first| Sequences::one(*first)).unwrap_or_default(),
            1 => {
                let first = self.random.below(highest + 2);
                Sequences::range(first, first + self.random.below(highest + 3))
            }
            2 => stored.iter().copied().filter(|_| self.random.once_in(2)).collect(),
            3 => stored.iter().copied().filter(|_| !self.random.once_in(10)).collect(),
            4 => {
                let from = self.random.below(highest + 2);
                let last = if self.random.once_in(4) { u64::MAX } else { highest };
                Sequences::range(from, last)
            }
            _ => (0..self.random.below(6)).map(|_| self.random.below(highest + 3)).collect(),
        }
    }

    fn publish(&mut self, kind: Kind, name: Name) -> Operation {
        let delayed = self.shape.weights[9] > 0 && self.random.once_in(3);
        let delay_ms = if delayed { 1 + self.random.below(self.shape.max_delay_ms) } else { 0 };
        let expiration_ms = if self.random.once_in(3) { self.random.below(100_000) } else { 0 };
        // All messages of a channel have the same size, so the equal shares of a run or block are exact.
        let message = Bytes::from(vec![b'm'; name.as_str().len() * 7 + usize::from(kind == Kind::Queue)]);
        let has_options = self.shape.has_rules && self.random.once_in(2);
        let options = has_options.then(|| Box::new(self.options(kind, &name, message.len() as u64)));
        Operation::Publish { kind, channel: name, delay_ms, expiration_ms, options, message }
    }

    /// Returns a message's location, as the proposer of a move would look it up.
    fn stored(&self, id: ChannelId, sequence: u64) -> Option<Stored> {
        let channel = self.model.channels.iter().find(|channel| channel.id == id)?;
        let message = channel.messages.iter().find(|message| message.sequence == sequence)?;
        let ((entry, part), bytes) = (message.body, message.size as u32);
        Some(Stored { entry, part, bytes })
    }

    fn random_move(&mut self) -> Operation {
        let from = self.channel();
        let mut items: Vec<MoveItem> = Vec::new();
        for sequence in self.sequences(from).iter().take(40) {
            let receive_count = self.random.below(5) as u32;
            let expires_at = self.random.below(3) * 1_000_000;
            items.push(MoveItem { sequence, receive_count, expires_at, stored: self.stored(from, sequence) });
        }
        if self.random.once_in(4) {
            items.reverse();
        }
        if self.random.once_in(4) {
            // Add a duplicate item, and one beyond the tail, where a copy made by this same move may be stored.
            items.extend(items.first().copied());
            let next = self.sequences_of(from).last().map_or(1, |last| last + 1);
            items.push(MoveItem { sequence: next, receive_count: 9, expires_at: 9, stored: None });
        }
        use MoveMode::{DeadLetter, Expired, Redrive, Requeue, Return, Transfer};
        let modes = [Return, DeadLetter, Requeue, Redrive, Transfer, Expired];
        let mode = *self.random.pick(if self.shape.has_rules { &modes[..] } else { &modes[..3] });
        let own = self.model.channels.iter().find(|channel| channel.id == from);
        let own = own.map(|channel| (channel.kind, Name::new(&channel.name).unwrap()));
        let to = match own {
            Some(own) if self.random.once_in(2) => own,
            _ => (self.kind(), self.name()),
        };
        Operation::Move { from, to, mode, items }
    }

    fn release(&mut self, time: u64) -> Operation {
        let soon = self.model.due(time.saturating_add(self.random.below(2) * 2_000 * MILLISECOND));
        let mut timers: Vec<TimerRef> = soon.into_iter().filter(|_| !self.random.once_in(5)).take(1024).collect();
        if self.random.once_in(4) {
            timers.extend(timers.first().copied());
            timers.truncate(1024);
        }
        if self.random.once_in(4) && timers.len() < 1024 {
            // Add a timer of an entry that does not exist yet.
            let entry = u64::MAX - self.random.below(1 << 60);
            timers.push(TimerRef { due: self.random.below(time), entry, part: 3, scheduled: None });
        }
        Operation::Release { timers }
    }

    /// Generates one operation, or a burst of them.
    fn generate(&mut self, time: u64, into: &mut Vec<Option<Operation>>) {
        if self.shape.has_rules && self.random.once_in(3) {
            return self.generate_for_rules(into);
        }
        let sum: u64 = self.shape.weights.iter().sum();
        let mut drawn = self.random.below(sum);
        let mut choice = 0;
        while drawn >= self.shape.weights[choice] {
            drawn -= self.shape.weights[choice];
            choice += 1;
        }
        let operation = match choice {
            0 => {
                let start = self.random.below(self.shape.names.len() as u64);
                let kind = self.kind();
                for number in 0..1 + self.random.below(self.shape.burst) {
                    let offset = (start + number % self.shape.spread) % self.shape.names.len() as u64;
                    let name = Name::new(&self.shape.names[offset as usize]).unwrap();
                    let operation = self.publish(kind, name);
                    into.push(Some(operation));
                }
                return;
            }
            1 => {
                let channel = self.channel();
                Operation::Ack { channel, sequences: self.sequences(channel) }
            }
            2 => self.random_move(),
            3 => {
                let channel = self.channel();
                let reason = *self.random.pick(&DropReason::ALL[..if self.shape.has_rules { 6 } else { 4 }]);
                Operation::Drop { channel, sequences: self.sequences(channel), reason }
            }
            4 => {
                let (kind, channel) = (self.kind(), self.name());
                let id = self.model.find(kind, channel.as_str()).unwrap_or(ChannelId(0));
                let in_flight = if self.random.once_in(3) { Sequences::new() } else { self.sequences(id) };
                let upto = match self.random.below(3) {
                    0 => u64::MAX,
                    _ => self.random.below(self.sequences_of(id).last().copied().unwrap_or_default() + 3),
                };
                Operation::Purge { kind, channel, upto, in_flight }
            }
            5 => Operation::Create { kind: self.kind(), channel: self.name() },
            6 if self.random.once_in(3) => Operation::Delete { kind: self.kind(), channel: self.name() },
            7 => {
                let channel = self.channel();
                let found = self.model.channels.iter().find(|one| one.id == channel);
                let last_activity = match found {
                    Some(found) if !self.random.once_in(4) => found.last_activity,
                    _ => self.random.below(time),
                };
                Operation::DeleteIfIdle { channel, last_activity }
            }
            8 => {
                into.push(None);
                return;
            }
            9 => self.release(time),
            10 => {
                let channel = self.channel();
                let highest = self.sequences_of(channel).last().copied().unwrap_or(3);
                let upto = if self.random.once_in(8) { u64::MAX } else { self.random.below(highest + 2) };
                Operation::Trim { channel, upto }
            }
            11 => {
                let (channel, subscriber) = (self.name(), self.subscriber());
                let sequence = self.random.below(12);
                let start = *self.random.pick(&[Start::New, Start::First, Start::Last, Start::At(sequence)]);
                Operation::OpenCursor { channel, subscriber, start }
            }
            12 => {
                let (channel, subscriber) = (self.channel(), self.subscriber());
                let highest = self.sequences_of(channel).last().copied().unwrap_or(3);
                let after = if self.random.once_in(8) { u64::MAX } else { self.random.below(highest + 2) };
                let (events, bytes) = (self.random.below(5), self.random.below(500));
                Operation::MoveCursor { channel, subscriber, after, events, bytes, generation: 0 }
            }
            13 => {
                let before = if self.random.once_in(3) { u64::MAX } else { self.random.below(time + 1) };
                Operation::RemoveStaleCursors { channel: self.channel(), before }
            }
            14 => {
                let channel = self.channel();
                Operation::FailDelivery { channel, sequences: self.sequences(channel) }
            }
            _ => Operation::Tick,
        };
        into.push(Some(operation));
    }
}

/// Returns bytes that cannot be decoded as an operation.
fn garbage(random: &mut Random) -> Bytes {
    let valid = Operation::Ack { channel: ChannelId(3), sequences: Sequences::range(1, 1 << 40) }.to_bytes();
    match random.below(3) {
        0 => valid.slice(..random.below(valid.len() as u64) as usize),
        1 => Bytes::from(vec![200 + random.below(50) as u8; 5]),
        _ => Bytes::from_static(&[9, 7]),
    }
}

/// A replica: its state, how frequently it restarts from a snapshot, and its latest snapshot.
struct Replica {
    state: State,
    restore_once_in: u64,
    evicts: bool,
    durable: Vec<Bytes>,
}

impl Replica {
    fn new(limits: Limits, restore_once_in: u64, evicts: bool) -> Self {
        Self { state: State::new(limits), restore_once_in, evicts, durable: Vec::new() }
    }

    fn maybe_restore(&mut self, random: &mut Random) {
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
    fn maybe_evict(&mut self, random: &mut Random) {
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
    fn reload_all(&mut self, index: &Index) {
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
    fn check_due_timers(&mut self, random: &mut Random, index: &Index, model: &Model) {
        let now = model.time.saturating_add(random.below(2) * random.below(100_000) * MILLISECOND);
        let expected = model.due(now);
        let max = 1 + random.below(200) as usize;
        loop {
            let due = self.state.due(now, random.below(100_000) * MILLISECOND, max);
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
fn write(snapshot: &Snapshot, previous: &[Bytes]) -> Vec<Bytes> {
    let (mut walk, mut chunks, mut rest) = (snapshot.chunks(), Vec::new(), previous.iter());
    loop {
        match walk.next_step().expect("the previous snapshot has the evicted blocks") {
            WalkStep::Next(chunk) => chunks.push(chunk),
            WalkStep::NeedsInput => walk.feed(rest.next().cloned()),
            WalkStep::End => return chunks,
        }
    }
}

fn referenced_ranges(snapshot: &Snapshot, previous: &[Bytes]) -> Vec<ReferencedRange> {
    let (mut walk, mut ranges, mut rest) = (snapshot.referenced(), Vec::new(), previous.iter());
    loop {
        match walk.next_step().expect("the previous snapshot has the evicted blocks") {
            WalkStep::Next(step_ranges) => ranges.extend(step_ranges),
            WalkStep::NeedsInput => walk.feed(rest.next().cloned()),
            WalkStep::End => return ranges,
        }
    }
}

fn entry_of(chunks: &[Bytes]) -> u64 {
    State::restore(chunks.iter().cloned()).unwrap().entry()
}

/// Splits a snapshot's bytes at different chunk boundaries.
fn rechunk(random: &mut Random, chunks: &[Bytes]) -> Vec<Bytes> {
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
struct Index {
    blocks: BTreeMap<BlockKey, Bytes>,
}

impl Index {
    fn apply_effects(&mut self, effects: &[Effect]) {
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
    fn check(&self, state: &State) {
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
                        assert_eq!((location.entry, location.part), (run.entry, run.first_part + offset));
                        unsettled += 1;
                    }
                }
            }
            assert!(unsettled > 0, "a fully settled block is dropped");
        }
    }
}

/// Compares the responses and effects of `apply` with the model's.
fn check_applied(applied: &Applied, outcomes: &[BatchOutcome], changes: &model::Changes) {
    let given: Vec<&BatchOutcome> = applied.responses.iter().map(|response| &response.outcome).collect();
    assert_eq!(given, outcomes.iter().collect::<Vec<_>>(), "batch outcomes");
    let mut seen = model::Changes::default();
    for effect in &applied.effects {
        match effect {
            Effect::Created { channel, .. } => seen.created.push(*channel),
            Effect::Deleted { channel } => seen.deleted.push(*channel),
            Effect::Lost { queue, reason, count } => seen.lost.push((queue.as_ref().to_owned(), *reason, *count)),
            Effect::Ready { channel } => {
                assert!(seen.ready.insert(*channel), "a channel is reported ready once per entry")
            }
            Effect::Settled { channel, sequences } => {
                for sequence in sequences.iter() {
                    assert!(seen.settled.entry(*channel).or_default().insert(sequence), "settled twice: {sequence}");
                }
            }
            Effect::TimerSet { .. } | Effect::CursorReset { .. } | Effect::Sealed { .. } | Effect::Dropped { .. } => {}
        }
    }
    assert_eq!(&seen, changes, "effects");
}

/// Compares everything observable in a state with the model.
fn check_state(state: &mut State, model: &Model) {
    assert_eq!(state.channel_count(), model.channels.len() as u64);
    assert_eq!(state.timer_count(), model.timers.len() as u64);
    assert_eq!(state.first_key_expiry(), model.keys.iter().map(|key| key.end).min());
    assert_eq!(state.key_bytes() > 0, model.has_keyed_state(), "keys take memory only while there are any");
    for kind in Kind::ALL {
        let listed: Vec<&str> = state.channels(kind).map(|channel| &**channel.name()).collect();
        let expected: Vec<&str> =
            model.channels.iter().filter(|channel| channel.kind == kind).map(|channel| &*channel.name).collect();
        assert_eq!(listed, expected, "channels of {kind:?}");
    }
    for expected in &model.channels {
        check_channel(state, expected, model);
    }
    let due = state.due(model.time, LOOKAHEAD, usize::MAX);
    // If many timers are due at once, only the first ones are returned, but at least half a window of them.
    let mut expected = model.due(model.time);
    expected.truncate(due.timers.len().max(DUE_WINDOW_TIMERS / 2));
    assert_eq!(due.timers, expected, "due timers");
    let first = model.timers.iter().map(|timer| timer.due).min();
    match (due.next_poll, first) {
        (None, None) => {}
        (Some(next_poll), Some(first)) => {
            assert!(next_poll <= first && (next_poll > model.time || !due.timers.is_empty()))
        }
        (next_poll, first) => panic!("the next poll is at {next_poll:?}, but the first timer is due at {first:?}"),
    }
}

fn check_channel(state: &State, expected: &model::Channel, model: &Model) {
    let channel = state.channel(expected.kind, &expected.name).expect("the channel is found by its name");
    assert_eq!(state.channel_by_id(expected.id).map(|found| found.id()), Some(channel.id()));
    assert_eq!((channel.kind(), channel.is_explicit()), (expected.kind, expected.explicit));
    assert_eq!(channel.next_sequence(), expected.stored + 1);
    assert_eq!(channel.waiting(), expected.messages.len() as u64);
    assert_eq!(channel.waiting_bytes(), expected.messages.iter().map(|message| message.size).sum::<u64>());
    assert_eq!(channel.first_sequence(), expected.messages.first().map(|message| message.sequence));
    assert_eq!(channel.last_sequence(), expected.messages.last().map(|message| message.sequence));
    assert_eq!(channel.last_activity(), expected.last_activity);
    let totals = channel.totals();
    assert_eq!((totals.sent, totals.sent_bytes), expected.sent);
    assert_eq!((totals.settled, totals.settled_bytes), expected.settled);
    assert_eq!(totals.expired, expected.expired);
    assert_eq!(totals.dead_lettered, expected.dead_lettered);
    assert_eq!(totals.redelivered, expected.redelivered);
    let delayed = model.timers.iter().filter(|timer| timer.channel == expected.id).count();
    assert_eq!(totals.delayed, delayed as u64);
    let unused = expected.messages.is_empty() && delayed == 0 && expected.cursors.is_empty();
    assert_eq!(channel.is_empty(), unused);
    for subscriber in subscribers() {
        let cursor = expected.cursors.iter().find(|(one, _, _)| *one == subscriber).map(|(_, after, _)| *after);
        assert_eq!(channel.cursor(&subscriber), cursor, "the cursor of {subscriber:?}");
    }
    check_reading(channel, expected);
    let is_ordered = |message: &model::Message| message.order_in_force() != DeliveryOrder::Arrival;
    assert_eq!(channel.has_ordered(), expected.messages.iter().any(is_ordered));
    assert_eq!(channel.has_backoffs(), expected.messages.iter().any(|message| message.not_before > 0));
    let backing_off = expected.messages.iter().filter(|message| message.not_before > model.time);
    assert_eq!(channel.backing_off(model.time), backing_off.count() as u64);
    let middle = expected.stored / 2;
    let copies = expected.messages.iter().filter(|message| message.copy.is_some() && message.sequence >= middle);
    assert!(channel.copies_from(middle).map(|copy| copy.sequence).eq(copies.map(|message| message.sequence)));

    let mut from = 0;
    for message in &expected.messages {
        assert_eq!(channel.next_unsettled(from), Some(message.sequence), "next unsettled sequence from {from}");
        if message.sequence > from + 1 {
            assert!(channel.locate(message.sequence - 1).found().is_none(), "{} is settled", message.sequence - 1);
        }
        let location = channel.locate(message.sequence).found().expect("an unsettled message can be located");
        assert_eq!((location.entry, location.part), message.body, "body of {}", message.sequence);
        assert_eq!(location.bytes, message.size);
        let returned_count = message.copy.as_ref().map_or(0, |copy| copy.receive_count);
        assert_eq!(
            location.receive_count,
            returned_count + message.failed_deliveries,
            "deliveries of {}",
            message.sequence
        );
        let copy = location.copy.map(|copy| model::ModelCopy {
            receive_count: copy.receive_count,
            time: copy.time,
            expires_at: copy.expires_at,
            rerouted_from: copy.rerouted_from.as_deref().map(str::to_owned),
            cleared_policy: copy.cleared_policy,
            fresh: copy.fresh,
            has_expired: copy.has_expired,
        });
        assert_eq!(copy, message.copy, "copy {}", message.sequence);
        assert_eq!(channel.order(message.sequence), message.order_in_force(), "order of {}", message.sequence);
        assert_eq!(channel.not_before(message.sequence), message.not_before, "backoff of {}", message.sequence);
        from = message.sequence + 1;
    }
    assert_eq!(channel.next_unsettled(from), None);
    assert!(channel.locate(from).found().is_none() && channel.locate(expected.stored + 1).found().is_none());
    assert!(channel.locate(0).found().is_none() && channel.locate(u64::MAX).found().is_none());
}

/// Checks that scanning a few expiry lists at a time reports exactly the expired messages.
fn check_expired(state: &mut State, model: &Model, now: u64) {
    let mut reported: BTreeMap<ChannelId, BTreeSet<u64>> = BTreeMap::new();
    let mut next = Some(ExpiryKey::default());
    while let Some(from) = next {
        let (expired, resume_at) = state.expired(from, now, 3);
        for (channel, sequences) in expired {
            reported.entry(channel).or_default().extend(sequences.iter());
        }
        next = resume_at;
    }
    assert_eq!(reported, model.expired(now), "expired messages");
}

/// Checks the queries that events-store subscribers use.
fn check_reading(channel: &kubemq_broker::Channel, expected: &model::Channel) {
    let mut read = Vec::new();
    let mut from = 0;
    while let Lookup::Found(range) = channel.next_range(from) {
        let last = range.first_sequence + u64::from(range.count) - 1;
        read.extend(
            (0..range.count)
                .map(|offset| (range.first_sequence + u64::from(offset), (range.entry, range.first_part + offset))),
        );
        from = last + 1;
    }
    let stored: Vec<_> = expected.messages.iter().map(|message| (message.sequence, message.body)).collect();
    assert_eq!(read, stored, "message ranges");

    let all: u64 = expected.messages.iter().map(|message| message.size).sum();
    for bytes in [0, all / 3, all] {
        let mut remaining = all;
        let mut upto = 0;
        for message in &expected.messages {
            if remaining <= bytes {
                break;
            }
            remaining -= message.size;
            upto = message.sequence;
        }
        assert_eq!(channel.excess_over(bytes), upto, "excess over {bytes} of {all}");
    }
    let is_contiguous = expected.messages.iter().zip(1..).all(|(message, offset)| {
        message.copy.is_none() && message.sequence == expected.stored + offset - expected.messages.len() as u64
    });
    if is_contiguous {
        for entry in expected.messages.iter().flat_map(|message| [message.body.0, message.body.0 + 1]).chain([0]) {
            let first = expected.messages.iter().find(|message| message.body.0 >= entry);
            let first = first.map_or(expected.stored + 1, |message| message.sequence);
            assert_eq!(channel.first_from_entry(entry), Lookup::Found(first), "from entry {entry}");
        }
    }
}

fn check_referenced(replica: &Replica, model: &Model) {
    let mut named = BTreeSet::new();
    for ReferencedRange { entry, first_part, count, .. } in
        referenced_ranges(&replica.state.snapshot(), &replica.durable)
    {
        named.extend((first_part..first_part + count).map(|part| (entry, part)));
    }
    assert_eq!(named, model.referenced(), "referenced bodies");
}

/// The current epoch of each origin, and the batches that it has sent in that epoch.
#[derive(Default)]
struct Senders {
    sent: BTreeMap<u64, (u64, Vec<Batch>)>,
}

impl Senders {
    /// Returns a new batch, or sometimes one that is a retry, out of order, too old or from an earlier epoch.
    fn batch(&mut self, random: &mut Random, first_part: u16, operations: Vec<Option<Operation>>) -> Batch {
        let origin = random.below(2);
        let (epoch, sent) = self.sent.entry(origin).or_insert((1, Vec::new()));
        if random.once_in(30) {
            *epoch += 1;
            sent.clear();
        }
        let number = sent.len() as u64 + 1;
        let mut batch = Batch { origin, epoch: *epoch, number, first_part, operations };
        match random.below(24) {
            0 if !sent.is_empty() => {
                let back = 1 + random.below(6.min(sent.len() as u64));
                batch = Batch { first_part, ..sent[sent.len() - back as usize].clone() };
            }
            1 => batch.number += 1 + random.below(2),
            2 => batch.epoch -= 1,
            3 => batch.number = 0,
            _ => sent.push(batch.clone()),
        }
        batch
    }
}

/// Runs one list of operations.
fn run(seed: u64, trace: bool) {
    let mut random = Random::new(seed);
    let random = &mut random;
    let shape = Shape::draw(random);
    let limits = Limits { channels: 1 + random.below(12), ..Limits::default() };
    let mut model = Model::new(limits);
    let mut replicas: Vec<Replica> = [(1_000_000, false), (6, false), (15, false), (10, true)]
        .map(|(restore_once_in, evicts)| Replica::new(limits, restore_once_in, evicts))
        .into();
    let mut senders = Senders::default();
    let mut index = Index::default();
    let mut kept: Option<(u64, Snapshot, Vec<Bytes>)> = None;
    let mut entry = 0;
    let mut time = 1_700_000_000_000 * MILLISECOND;
    if trace {
        eprintln!("{shape:#?} {limits:?}");
    }
    for _ in 0..shape.entries {
        entry += 1 + random.below(3);
        time += random.below(shape.max_step_ms) * MILLISECOND;
        let stamp = if random.once_in(20) { time - 5 * MILLISECOND } else { time };
        let mut batches = Vec::new();
        let mut part = 1;
        for _ in 0..=random.below(2) {
            let mut operations = Vec::new();
            for _ in 0..random.below(shape.operations + 1) {
                Generator { random, shape: &shape, model: &model }.generate(time, &mut operations);
            }
            let batch = senders.batch(random, part, operations);
            part += batch.operations.len() as u16;
            batches.push(batch);
        }
        if trace {
            eprintln!("entry {entry} at {stamp}: {batches:#?}");
        }
        let encoded: Vec<Vec<Bytes>> = batches.iter().map(|batch| encode(random, batch)).collect();
        let views: Vec<BatchView<'_>> = batches
            .iter()
            .zip(&encoded)
            .map(|(batch, operations)| BatchView {
                origin: batch.origin,
                epoch: batch.epoch,
                number: batch.number,
                first_part: batch.first_part,
                operations,
            })
            .collect();
        let (outcomes, changes) = model.apply(entry, stamp, &batches);
        let applied: Vec<Applied> =
            replicas.iter_mut().map(|replica| replica.state.apply(entry, stamp, &views)).collect();
        check_applied(&applied[0], &outcomes, &changes);
        for other in &applied[1..] {
            assert_eq!(other, &applied[0], "all replicas return the same results");
        }
        index.apply_effects(&applied[0].effects);
        for replica in &mut replicas {
            replica.maybe_restore(random);
            replica.maybe_evict(random);
        }
        if random.once_in(8) {
            let replica = random.pick(&replicas);
            kept = Some((replica.state.digest(), replica.state.snapshot(), replica.durable.clone()));
        }
        if random.once_in(4) {
            let replica = &mut replicas[random.below(4) as usize];
            check_referenced(replica, &model);
            replica.check_due_timers(random, &index, &model);
            replica.reload_all(&index);
            check_state(&mut replica.state, &model);
            check_expired(&mut replica.state, &model, time + random.below(100_000) * MILLISECOND);
            index.check(&replica.state);
        }
    }
    let digests: Vec<u64> = replicas.iter().map(|replica| replica.state.digest()).collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]), "digests {digests:?}");
    // The scan also removes settled entries from the expiry lists, which would otherwise still count as used memory.
    replicas.iter_mut().for_each(|replica| check_expired(&mut replica.state, &model, time));
    let bytes = replicas[0].state.index_bytes();
    for replica in &mut replicas {
        check_referenced(replica, &model);
        replica.check_due_timers(random, &index, &model);
        replica.reload_all(&index);
        check_state(&mut replica.state, &model);
        assert_eq!(replica.state.index_bytes(), bytes, "all replicas use the same amount of memory");
    }
    index.check(&random.pick(&replicas).state);
    if let Some((digest, snapshot, durable)) = kept {
        let then = State::restore(rechunk(random, &write(&snapshot, &durable))).unwrap();
        assert_eq!(then.digest(), digest, "a snapshot is unaffected by later changes");
    }
}

fn encode(random: &mut Random, batch: &Batch) -> Vec<Bytes> {
    let bytes = |operation: &Option<Operation>| match operation {
        Some(operation) => operation.to_bytes(),
        None => garbage(random),
    };
    batch.operations.iter().map(bytes).collect()
}

fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Runs the seeds with the given remainder modulo 2. Two tests share the seeds so that they use two cores.
fn run_seeds(remainder: u64) {
    let is_ours = |seed: &u64| seed % 2 == remainder;
    if let Some(seed) = number_from_environment("KUBEMQ_SEED") {
        if is_ours(&seed) {
            run(seed, true);
        }
        return;
    }
    let first = number_from_environment("KUBEMQ_FIRST").unwrap_or(0);
    let lists = number_from_environment("KUBEMQ_LISTS").unwrap_or(10_000);
    for seed in (first..first + lists).filter(is_ours) {
        let result = catch_unwind(AssertUnwindSafe(|| run(seed, false)));
        if let Err(failure) = result {
            eprintln!("replay: KUBEMQ_SEED={seed} tests/run unit random_operations --nocapture");
            std::panic::resume_unwind(failure);
        }
    }
}

#[test]
fn even_seeds_match_the_model() {
    run_seeds(0);
}

#[test]
fn odd_seeds_match_the_model() {
    run_seeds(1);
}
