//! Encodes a state as a stream of records, block by block, while the live state keeps changing. Evicted blocks are
//! copied from the previous snapshot. This module writes no bodies, does no file I/O, and buffers only about one chunk
//! of output.
//!
//! A record consists of its length, its tag and its content. The stream starts with a header and ends with a checksum
//! of everything before it. Each channel is written as its header, its settled set, its cursors, its documents, its blocks of
//! runs and its blocks of copies. The blocks of delayed messages follow, minute by minute, and then the expiry lists, the
//! origins, the catalog, the quotas, the clock's changes, the first sequences of future channels, the unused objects, the
//! keys, and Kafka's producers, groups and transactions.

use std::collections::btree_map;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::documents::{self, CHANNEL_DOCUMENTS};
use super::expiries::ExpiryKey;
use super::kafka::transactions::records as transactions;
use super::kafka::{generations, sources};
use super::records::Records;
use super::referenced::ReferenceWalk;
use super::snapshot_format::{
    BACKOFFS, CHANNEL, COPIES, CURSORS, DEDUP_KEYS, DELAYED_OPTIONS, DOCUMENT, END, EXPIRIES, FAILED_DELIVERIES, FULL,
    GENERATIONS, HEADER, MAGIC, ORIGIN, PARTIAL, RESULTS, RUNS, RestoreError, START_HISTORIES, TIMER_BLOCK,
    UNIQUE_KEYS, VERSION,
};
use super::snapshot_reader::{PreviousSnapshot, WalkStep};
use super::{State, clock, first_sequences, jobs, packs, quotas};
use crate::channel::{Channel, Totals};
use crate::codec::{Checksum, put_number, put_text};
use crate::copies::MessageCopy;
use crate::cursors::{Cursor, put_cursor, put_key};
use crate::effect::{BlockKey, OperationError, Outcome};
use crate::limits::{MAX_SNAPSHOT_CHUNK_BYTES, MAX_SNAPSHOT_RECORD_BYTES};
use crate::name::ChannelId;
use crate::objects::PackObject;
use crate::options::Arrival;
use crate::origins::Origin;
use crate::reference::Reference;
use crate::runs::Run;
use crate::state::legacy;
use crate::timer::{BUCKET_NANOS, Timer};

/// Max number of items in one record.
const ITEMS_PER_RECORD: usize = 1024;

/// Max number of cursors in one record.
const CURSORS_PER_RECORD: usize = 512;

/// Max number of bitmap blocks in one record.
const BITMAPS_PER_RECORD: usize = 64;

/// The state as of one entry. Taking a snapshot is cheap, and the live state may change freely afterward.
#[derive(Clone, Debug)]
pub struct Snapshot {
    state: State,
}

impl Snapshot {
    pub(crate) fn new(state: State) -> Self {
        Self { state }
    }

    /// Returns the index of the last entry that the snapshot includes.
    #[must_use]
    pub fn entry(&self) -> u64 {
        self.state.entry
    }

    /// Returns the digest of the snapshot's state.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.state.digest()
    }

    /// Returns a walk over every body that the snapshot references, in log order.
    #[must_use]
    pub fn referenced(&self) -> ReferenceWalk {
        ReferenceWalk::new(self.state.clone())
    }

    /// Returns the objects of all offloaded packs.
    pub fn objects(&self) -> impl Iterator<Item = PackObject> + '_ {
        self.state.packs().objects()
    }

    /// Estimates the number of bodies that are referenced: those of unpacked and delayed messages, and the parts of packs.
    #[must_use]
    pub fn bodies(&self) -> u64 {
        let of_channel = |channel: &Channel| {
            let pack_parts: u64 = channel.packs().list().iter().map(|pack| u64::from(pack.parts)).sum();
            channel.unpacked_parts() + channel.totals().delayed + pack_parts
        };

        self.state.channels_from(ChannelId::default()).map(of_channel).sum()
    }

    /// Returns every resident block that the on-disk index should hold. These are the blocks that
    /// [`crate::Effect::Sealed`] reported one at a time.
    pub fn sealed_blocks(&self) -> impl Iterator<Item = (BlockKey, Bytes)> + '_ {
        let runs = self.state.channels.values().flat_map(|channel| {
            let sealed = channel.runs.sealed_blocks();
            sealed.map(|(first_sequence, block)| (BlockKey::Runs { channel: channel.id(), first_sequence }, block))
        });
        runs.chain(self.state.timers.sealed_blocks())
    }

    /// Returns the encoded snapshot in chunks of at most 1 MiB, each produced on demand.
    #[must_use]
    pub fn chunks(&self) -> SnapshotChunks {
        SnapshotChunks::new(self.state.clone())
    }
}

/// The part of the snapshot to write next.
#[derive(Debug)]
enum Stage {
    Header,
    Channels,
    /// The documents of a channel, starting at this name.
    Documents(Arc<Channel>, Vec<u8>),
    /// Blocks of runs, starting at this sequence.
    Runs(Arc<Channel>, u64),
    /// Blocks of copies, starting at this sequence.
    Copies(Arc<Channel>, u64),
    /// Blocks of delayed messages, starting at this bucket and this block within it.
    Timers(u64, Reference),
    /// Expiry lists, starting at this list and skipping this many of its entries.
    Expiries(ExpiryKey, usize),
    Origins,
    /// The tables of keys, starting at this shard.
    Keys(u16),
    Producers,
    /// The Kafka groups whose names sort after this one.
    Groups(Arc<str>),
    /// The transactional ids whose producer ids are above this one.
    Transactions(u64),
    End,
    Done,
}

/// Encodes a snapshot chunk by chunk.
#[derive(Debug)]
pub struct SnapshotChunks {
    state: State,
    channels: btree_map::IntoIter<ChannelId, Arc<Channel>>,
    stage: Stage,
    previous: PreviousSnapshot,
    out: BytesMut,
    checksum: Checksum,
}

impl SnapshotChunks {
    fn new(mut state: State) -> Self {
        let channels = std::mem::take(&mut state.channels).into_iter();
        Self {
            state,
            channels,
            stage: Stage::Header,
            previous: PreviousSnapshot::default(),
            out: BytesMut::new(),
            checksum: Checksum::new(),
        }
    }

    /// Returns the next chunk.
    ///
    /// # Errors
    ///
    /// Fails if an evicted block is missing from the snapshot chunks that were fed in.
    pub fn next_step(&mut self) -> Result<WalkStep<Bytes>, RestoreError> {
        while self.out.len() < MAX_SNAPSHOT_CHUNK_BYTES && !matches!(self.stage, Stage::Done) {
            let (stage, needs_more) = match std::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Runs(channel, from) => self.runs(channel, from)?,
                Stage::Timers(bucket, from) => self.timers(bucket, from)?,
                stage => (self.step(stage), false),
            };
            self.stage = stage;
            if needs_more {
                return Ok(WalkStep::NeedsInput);
            }
        }
        if self.out.is_empty() {
            return Ok(WalkStep::End);
        }
        let length = self.out.len().min(MAX_SNAPSHOT_CHUNK_BYTES);
        Ok(WalkStep::Next(self.out.split_to(length).freeze()))
    }

    /// Feeds in the next chunk of the latest durable snapshot, or `None` if there are no more.
    pub fn feed(&mut self, chunk: Option<Bytes>) {
        self.previous.feed(chunk);
    }

    /// Returns all chunks at once. The state must have no evicted blocks.
    ///
    /// # Errors
    ///
    /// Fails if a block has been evicted.
    pub fn all(mut self) -> Result<Vec<Bytes>, RestoreError> {
        let mut chunks = Vec::new();
        loop {
            match self.next_step()? {
                WalkStep::Next(chunk) => chunks.push(chunk),
                WalkStep::NeedsInput | WalkStep::NeedsBytes(_) => self.feed(None),
                WalkStep::End => return Ok(chunks),
            }
        }
    }

    fn record(&mut self, tag: u8, write: impl FnOnce(&mut BytesMut)) {
        let mut content = BytesMut::new();
        content.put_u8(tag);
        write(&mut content);
        debug_assert!(
            content.len() <= MAX_SNAPSHOT_RECORD_BYTES,
            "a record above the size limit could not be read back"
        );
        self.checksum.slice(&content);
        put_number(&mut self.out, content.len() as u64);
        self.out.put_slice(&content);
    }

    fn records(&mut self, Records(records): Records) {
        for (tag, content) in records {
            self.record(tag, |out| out.put_slice(&content));
        }
    }

    /// Writes a stage that does not need the previous snapshot, and returns the next stage.
    fn step(&mut self, stage: Stage) -> Stage {
        match stage {
            Stage::Header => {
                self.header();
                Stage::Channels
            }
            Stage::Channels => match self.channels.next() {
                Some((_, channel)) => {
                    self.channel_records(&channel);
                    Stage::Documents(channel, Vec::new())
                }
                None => Stage::Timers(0, Reference::default()),
            },
            Stage::Documents(channel, first) => self.channel_documents(channel, &first),
            Stage::Runs(channel, _) => Stage::Copies(channel, 0),
            Stage::Copies(channel, from) => match channel.copies.block_from(from) {
                Some((first, block)) => {
                    self.record(COPIES, |out| put_copies(out, block));
                    Stage::Copies(Arc::clone(&channel), first + 1)
                }
                None => Stage::Channels,
            },
            Stage::Timers(bucket, from) => Stage::Timers(bucket, from),
            Stage::Expiries(from, written) => self.expiries(from, written),
            Stage::Origins => {
                self.origins();
                self.documents();
                self.records(generations::records(&self.state));
                self.records(sources::records(&self.state));
                self.records(quotas::records(&self.state));
                self.records(clock::records(&self.state));
                self.records(first_sequences::records(&self.state));
                self.records(packs::records::of_unused(&self.state.unused_objects));
                Stage::Keys(0)
            }
            Stage::Keys(shard) => self.keys(shard),
            Stage::Producers => {
                self.records(Records::of_producers(&self.state));
                Stage::Groups(Arc::default())
            }
            Stage::Groups(after) => match self.state.kafka().groups().after(&after) {
                Some((name, group)) => {
                    self.records(Records::of_group(&name, &group));
                    Stage::Groups(name)
                }
                None => {
                    self.records(transactions::of_endings(self.state.kafka().transactions()));
                    Stage::Transactions(0)
                }
            },
            Stage::Transactions(after) => match self.state.kafka().transactions().after(after) {
                Some(id) => {
                    self.records(transactions::of_id(&id));
                    Stage::Transactions(id.producer.id)
                }
                None => Stage::End,
            },
            Stage::End => {
                let checksum = self.checksum.value();
                self.record(END, |out| out.put_u64_le(checksum));
                Stage::Done
            }
            Stage::Done => Stage::Done,
        }
    }

    /// Writes the records of a channel that precede its documents.
    fn channel_records(&mut self, channel: &Channel) {
        self.channel_header(channel);
        self.settled_set(channel);
        self.cursors(channel);
        self.start_histories(channel);
        self.records(Records::of_channel(channel));
        self.records(packs::records::of_channel(channel));
        self.records(transactions::of_channel(channel));
        self.failed_deliveries(channel);
        self.records(jobs::records::of_channel(channel));
    }

    /// Writes the next documents of a channel, and returns the next stage.
    fn channel_documents(&mut self, channel: Arc<Channel>, first: &[u8]) -> Stage {
        let mut next = None;
        if !channel.documents().is_empty() {
            self.record(CHANNEL_DOCUMENTS, |out| next = documents::write(out, &channel, first));
        }

        match next {
            Some(name) => Stage::Documents(channel, name),
            None => Stage::Runs(channel, 0),
        }
    }

    /// Writes the next block of runs. Returns the next stage, and whether more of the previous snapshot is needed
    /// first.
    fn runs(&mut self, channel: Arc<Channel>, from: u64) -> Result<(Stage, bool), RestoreError> {
        let Some((first, block)) = channel.runs.sealed_from(from).next() else {
            let (open, _) = channel.runs.open();
            if !open.is_empty() {
                self.record(RUNS, |out| put_runs(out, open, None));
            }
            return Ok((Stage::Copies(channel, 0), false));
        };
        match block.runs() {
            Some(runs) => self.record(RUNS, |out| put_runs(out, runs, Some(block.bytes()))),
            None => match self.previous.runs(channel.id(), *first, block.checksum())? {
                Some(runs) => self.record(RUNS, |out| put_runs(out, &runs, Some(block.bytes()))),
                None => return Ok((Stage::Runs(channel, from), true)),
            },
        }
        let next = first + 1;
        Ok((Stage::Runs(channel, next), false))
    }

    fn header(&mut self) {
        let limits = self.state.limits;
        let entry = self.state.entry;
        let time = self.state.time;
        let level = self.state.documents.level();
        let version = legacy::snapshot_version(level).unwrap_or(VERSION);
        let level = (version > legacy::WITHOUT_CATALOG).then_some(level);

        self.record(HEADER, |out| {
            out.put_slice(MAGIC);
            out.put_u8(version);
            for number in [limits.channels, limits.origins, entry, time].into_iter().chain(level.map(u64::from)) {
                put_number(out, number);
            }
        });
    }

    fn channel_header(&mut self, channel: &Channel) {
        self.record(CHANNEL, |out| {
            put_number(out, channel.id().0);
            out.put_u8(channel.kind().number());
            out.put_u8(u8::from(channel.is_explicit()));
            put_text(out, channel.name());
            put_number(out, channel.next_sequence());
            put_number(out, channel.settled.floor());
            put_number(out, channel.last_activity());
            for total in totals_as_list(channel.totals()) {
                put_number(out, total);
            }
            // It is 0 below level 5, whose members would reject a longer record.
            if channel.totals().unprocessed > 0 {
                put_number(out, channel.totals().unprocessed);
            }
        });
    }

    fn settled_set(&mut self, channel: &Channel) {
        let full: Vec<(u64, u64)> = channel.settled.full().collect();
        for ranges in full.chunks(ITEMS_PER_RECORD) {
            self.record(FULL, |out| {
                put_number(out, ranges.len() as u64);
                for (first, end) in ranges {
                    put_number(out, *first);
                    put_number(out, *end);
                }
            });
        }
        let partial: Vec<_> = channel.settled.partial().collect();
        for blocks in partial.chunks(BITMAPS_PER_RECORD) {
            self.record(PARTIAL, |out| {
                put_number(out, blocks.len() as u64);
                for (block, bits) in blocks {
                    put_number(out, *block);
                    for word in *bits {
                        out.put_u64_le(*word);
                    }
                }
            });
        }
    }

    fn cursors(&mut self, channel: &Channel) {
        let cursors: Vec<(&[u8], Cursor)> = channel.cursors.iter().collect();
        for cursors in cursors.chunks(CURSORS_PER_RECORD) {
            self.record(CURSORS, |out| {
                put_number(out, cursors.len() as u64);
                for (subscriber, cursor) in cursors {
                    put_cursor(out, subscriber, *cursor);
                }
            });
        }
        let generations: Vec<(&[u8], u64)> = channel.cursors.generations().collect();
        for generations in generations.chunks(CURSORS_PER_RECORD) {
            self.record(GENERATIONS, |out| {
                put_number(out, generations.len() as u64);
                for (subscriber, generation) in generations {
                    put_key(out, subscriber);
                    put_number(out, *generation);
                }
            });
        }
    }

    fn start_histories(&mut self, channel: &Channel) {
        let all: Vec<_> = channel.cursors.histories().collect();

        for histories in all.chunks(CURSORS_PER_RECORD) {
            self.record(START_HISTORIES, |out| {
                put_number(out, histories.len() as u64);
                for (subscriber, history) in histories {
                    put_key(out, subscriber);
                    for number in history.numbers() {
                        put_number(out, number);
                    }
                }
            });
        }
    }

    fn failed_deliveries(&mut self, channel: &Channel) {
        let all: Vec<(u64, u32)> = channel.failed_deliveries.iter().collect();
        for counts in all.chunks(ITEMS_PER_RECORD) {
            self.record(FAILED_DELIVERIES, |out| {
                put_number(out, counts.len() as u64);
                for (sequence, deliveries) in counts {
                    put_number(out, *sequence);
                    put_number(out, u64::from(*deliveries));
                }
            });
        }
        let all: Vec<(u64, u64)> = channel.failed_deliveries.backoffs().collect();
        for backoffs in all.chunks(ITEMS_PER_RECORD) {
            self.record(BACKOFFS, |out| {
                put_number(out, backoffs.len() as u64);
                for (sequence, not_before) in backoffs {
                    put_number(out, *sequence);
                    put_number(out, *not_before);
                }
            });
        }
    }

    /// Writes the next shard of the tables of keys, and returns the next stage.
    fn keys(&mut self, from: u16) -> Stage {
        let Some(shard) = self.state.keys.next_shard(from) else { return Stage::Producers };
        for content in self.state.keys.dedup.encode(shard) {
            self.record(DEDUP_KEYS, |out| out.put_slice(&content));
        }
        for content in self.state.keys.delayed.encode(shard) {
            self.record(DELAYED_OPTIONS, |out| out.put_slice(&content));
        }
        for content in self.state.keys.unique.encode(shard) {
            self.record(UNIQUE_KEYS, |out| out.put_slice(&content));
        }
        Stage::Keys(shard + 1)
    }

    /// Writes the next entries of an expiry list, and returns the next stage.
    fn expiries(&mut self, from: ExpiryKey, written: usize) -> Stage {
        let Some((at, list)) = self.state.expiries.list_from(from) else { return Stage::Origins };
        let written = if at == from { written } else { 0 };
        let entries: Vec<_> = list.iter().skip(written).take(ITEMS_PER_RECORD).copied().collect();
        let end = written + entries.len();
        let is_complete = end == list.len();
        self.record(EXPIRIES, |out| {
            put_number(out, at.minute);
            put_number(out, at.channel.0);
            put_number(out, entries.len() as u64);
            for entry in &entries {
                put_number(out, entry.first);
                put_number(out, u64::from(entry.count));
                put_number(out, u64::from(entry.second));
            }
        });
        match at.next() {
            _ if !is_complete => Stage::Expiries(at, end),
            Some(next) => Stage::Expiries(next, 0),
            None => Stage::Origins,
        }
    }

    /// Writes the next block of delayed messages. Returns the next stage, and whether more of the previous snapshot is
    /// needed first.
    fn timers(&mut self, from_bucket: u64, from: Reference) -> Result<(Stage, bool), RestoreError> {
        let start = Reference::default();
        let Some((number, bucket)) = self.state.timers.bucket_from(from_bucket) else {
            return Ok((Stage::Expiries(ExpiryKey::default(), 0), false));
        };
        let bucket = Arc::clone(bucket);
        let from = if number == from_bucket { from } else { start };
        let Some((first, block)) = bucket.sealed_from(from).next() else {
            let (open, released) = bucket.open();
            if !open.is_empty() {
                self.record(TIMER_BLOCK, |out| put_timers(out, number, false, open, released));
            }
            let after_timers = Stage::Expiries(ExpiryKey::default(), 0);
            let next = number.checked_add(1).map_or(after_timers, |next| Stage::Timers(next, start));
            return Ok((next, false));
        };
        match block.timers() {
            Some(timers) => self.record(TIMER_BLOCK, |out| put_timers(out, number, true, timers, block.released())),
            None => match self.previous.timers(number, *first, block.checksum())? {
                Some(timers) => {
                    self.record(TIMER_BLOCK, |out| put_timers(out, number, true, &*timers, block.released()));
                }
                None => return Ok((Stage::Timers(number, from), true)),
            },
        }
        Ok((Stage::Timers(number, Reference::from_word(first.word().saturating_add(1))), false))
    }

    fn origins(&mut self) {
        let origins: Vec<(u64, Origin)> =
            self.state.origins.iter().map(|(node, origin)| (node, origin.clone())).collect();
        for (node, origin) in origins {
            self.record(ORIGIN, |out| {
                for number in [node, origin.epoch, origin.last, origin.entry, origin.recent_results.len() as u64] {
                    put_number(out, number);
                }
            });
            for results in &origin.recent_results {
                self.results(results);
            }
        }
    }

    fn documents(&mut self) {
        let documents = self.state.documents.clone();
        for (name, document) in documents.list("") {
            self.record(DOCUMENT, |out| {
                put_text(out, name);
                put_number(out, document.revision);
                put_number(out, document.value.len() as u64);
                out.put_slice(&document.value);
            });
        }
    }

    /// Writes the results of one batch as records, each with a flag that says whether another follows.
    fn results(&mut self, results: &[Outcome]) {
        let mut rest = results;
        loop {
            let (now, later) = rest.split_at(rest.len().min(ITEMS_PER_RECORD));
            self.record(RESULTS, |out| {
                out.put_u8(u8::from(!later.is_empty()));
                put_number(out, now.len() as u64);
                for outcome in now {
                    put_outcome(out, *outcome);
                }
            });
            if later.is_empty() {
                return;
            }
            rest = later;
        }
    }
}

/// The totals in the order in which they are written.
pub(crate) fn totals_as_list(totals: &Totals) -> [u64; 8] {
    [
        totals.sent,
        totals.sent_bytes,
        totals.settled,
        totals.settled_bytes,
        totals.expired,
        totals.dead_lettered,
        totals.redelivered,
        totals.delayed,
    ]
}

/// Writes a block of runs. A sealed block includes the total size of its unsettled messages.
fn put_runs(out: &mut BytesMut, runs: &[Run], sealed: Option<u64>) {
    out.put_u8(u8::from(sealed.is_some()));
    if let Some(bytes) = sealed {
        put_number(out, bytes);
    }
    put_number(out, runs.len() as u64);
    let mut before = Run { first_sequence: 0, body: Reference::default(), batch_units: 0, count: 0, bytes: 0 };
    for run in runs {
        put_number(out, run.first_sequence - before.end());
        put_number(out, run.body.entry() - before.body.entry());
        put_number(out, run.part_and_units());
        put_number(out, u64::from(run.count));
        put_number(out, u64::from(run.bytes));
        before = *run;
    }
}

fn put_copies(out: &mut BytesMut, copies: &[MessageCopy]) {
    put_number(out, copies.len() as u64);
    for copy in copies {
        put_number(out, copy.sequence);
        put_number(out, copy.body.word());
        put_number(out, copy.time);
        put_number(out, copy.expires_at);
        put_number(out, u64::from(copy.receive_count));
        put_number(out, u64::from(copy.bytes));
        let arrival = Some(copy.arrival()).filter(|arrival| *arrival != Arrival::default());
        let flags =
            [copy.cleared_policy, copy.fresh, copy.rerouted_from().is_some(), copy.has_expired, arrival.is_some()];
        out.put_u8(flags.into_iter().enumerate().map(|(bit, flag)| u8::from(flag) << bit).sum());
        if let Some(name) = copy.rerouted_from() {
            put_text(out, name);
        }
        if let Some(arrival) = arrival {
            arrival.encode(out);
        }
    }
}

/// Writes a sealed or open block of delayed messages, and which of them have been released.
fn put_timers(out: &mut BytesMut, bucket: u64, is_sealed: bool, timers: &[Timer], released: &[Reference]) {
    out.put_u8(u8::from(is_sealed));
    put_number(out, bucket);
    put_number(out, timers.len() as u64);
    let mut body = 0;
    let mut channel = 0;
    for timer in timers {
        put_number(out, timer.due - bucket * BUCKET_NANOS);
        put_number(out, timer.body.word() - body);
        // Most timers have the same channel as the previous one, so the XOR is usually zero.
        put_number(out, timer.scheduled.channel.0 ^ channel);
        put_number(out, u64::from(timer.scheduled.expiration.0));
        put_number(out, u64::from(timer.scheduled.bytes));
        (body, channel) = (timer.body.word(), timer.scheduled.channel.0);
    }
    put_number(out, released.len() as u64);
    for (index, timer) in timers.iter().enumerate() {
        if released.binary_search(&timer.body).is_ok() {
            out.put_u8(index as u8);
        }
    }
}

/// Encodes an outcome as a tag and two values.
pub(crate) fn outcome_as_numbers(outcome: Outcome) -> (u8, u64, u64) {
    match outcome {
        Outcome::Stored { sequence, time } => (1, sequence, time),
        Outcome::Scheduled { time, due } => (2, time, due),
        Outcome::Settled { count } => (3, count, 0),
        Outcome::Moved { count } => (4, count, 0),
        Outcome::Purged { count } => (5, count, 0),
        Outcome::Released { count } => (6, count, 0),
        Outcome::Created { channel, new } => (7, channel.0, u64::from(new)),
        Outcome::Deleted { existed } => (8, u64::from(existed), 0),
        Outcome::Kept => (9, 0, 0),
        Outcome::Recorded => (10, 0, 0),
        Outcome::Rejected(error @ OperationError::Quota(exceeded)) => (11, error_number(error), exceeded.limit as u64),
        Outcome::Rejected(error) => (11, error_number(error), 0),
        Outcome::Trimmed { count } => (12, count, 0),
        Outcome::Opened { channel, after } => (13, channel.0, after),
        Outcome::Advanced { after } => (14, after, 0),
        Outcome::CursorsRemoved { count } => (15, count, 0),
        Outcome::Written { revision } => (16, revision, 0),
        Outcome::Duplicate { time } => (17, time, 0),
        Outcome::AlreadyAppended { sequence, time } => (18, sequence, time),
        Outcome::ProducerId { id } => (19, id, 0),
        Outcome::Initialized { producer } => (20, producer.id, producer.epoch.into()),
        Outcome::Routed { stored, duplicates, full, unchanged } => {
            (24, u64::from(stored) | u64::from(duplicates) << 16 | u64::from(full) << 32, unchanged)
        }
    }
}

fn error_number(error: OperationError) -> u64 {
    match error {
        OperationError::Malformed => 1,
        OperationError::Name => 2,
        OperationError::TooManyChannels => 3,
        // The value 4 was in use until format version 3.
        OperationError::NotStored => 5,
        OperationError::Exhausted => 6,
        OperationError::TooManyCursors => 7,
        OperationError::Conflict => 8,
        OperationError::CatalogFull => 9,
        OperationError::QueueFull => 10,
        OperationError::UnknownPartition => 11,
        OperationError::IsPartition => 12,
        OperationError::PartitionCount => 13,
        OperationError::StaleProducerEpoch => 14,
        OperationError::OutOfOrderSequence => 15,
        OperationError::Fenced => 16,
        OperationError::GroupLimit => 17,
        OperationError::HasKafkaMembers => 18,
        OperationError::UnknownProducer => 19,
        OperationError::NoTransaction => 20,
        OperationError::TransactionLimit => 21,
        OperationError::OlderConnection => 22,
        OperationError::OffsetPending => 23,
        OperationError::NoSpace => 24,
        OperationError::Quota(_) => 25,
        OperationError::IsMirror => 26,
        OperationError::NotMirror => 27,
        OperationError::HasRecords => 28,
        OperationError::KeyFull => 29,
    }
}

fn put_outcome(out: &mut BytesMut, outcome: Outcome) {
    let (tag, first, second) = outcome_as_numbers(outcome);
    out.put_u8(tag);
    put_number(out, first);
    put_number(out, second);

    if let Outcome::Rejected(OperationError::Quota(exceeded)) = outcome {
        put_text(out, exceeded.quota.as_str());
    }
}
