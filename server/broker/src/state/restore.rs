//! Restores a state from the bytes that [`crate::state::snapshot`] wrote. It never panics: input that is corrupt, truncated,
//! inconsistent or of an unknown version gives a [`RestoreError`], and nothing is accepted that would break the state
//! later.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::State;
use super::clock::{self, CLOCK_CHANGES};
use super::expiries::{Expiries, Expiring, ExpiryKey};
use super::kafka::records::{self as kafka, COMMITS, COUNTERS, MEMBER_PART, TOPIC};
use super::kafka::transactions::records::{self as transactions, ENDINGS, OFFSETS, OWN_START, PENDING_OFFSETS};
use super::memory::ChannelMemory;
use super::packs::records::{self as packs, OFFLOADED_PACKS, PACKED, PACKS, RETIRED_OBJECTS, UPLOADS};
use super::quotas::{self, QUOTA};
use super::snapshot::{
    BACKOFFS, CHANNEL, COPIES, CURSORS, DEDUP_KEYS, DELAYED_OPTIONS, DOCUMENT, END, EXPIRIES, FAILED_DELIVERIES, FULL,
    GENERATIONS, HEADER, MAGIC, OLDEST_VERSION, ORIGIN, PARTIAL, RESULTS, RUNS, START_HISTORIES, TIMER_BLOCK, TIMERS,
    VERSION, WITHOUT_CATALOG, WITHOUT_EXPIRIES, WITHOUT_LAST_USED, WITHOUT_SIZES, WITHOUT_TIMER_BLOCKS,
};
use super::snapshot_reader::Records;
use crate::catalog::Documents;
use crate::channel::{Channel, ChannelHeader, Totals};
use crate::codec::{
    Checksum, Malformed, take_byte, take_bytes, take_number, take_number_u16, take_number_u32, take_word,
};
use crate::copies::MessageCopy;
use crate::effect::{OperationError, Outcome};
use crate::levels::{Feature, NEWEST_LEVEL};
use crate::limits::{
    BITS_PER_BLOCK, COPIES_PER_BLOCK, ENTRY_BOUND, Limits, MAX_CURSORS_PER_CHANNEL, RUNS_PER_BLOCK, TIMERS_PER_BLOCK,
};
use crate::name::{ChannelId, Kind, Name};
use crate::operation::ProducerEpoch;
use crate::options::Arrival;
use crate::origins::Origin;
use crate::quota::{QuotaExceeded, QuotaLimit, QuotaName};
use crate::reference::Reference;
use crate::runs::{Run, Runs, SEALED_LIST_BYTES, Seal};
use crate::settled::{Bits, Settled};
use crate::start_history::StartHistory;
use crate::timer::{BUCKET_NANOS, Expiration, Scheduled, Timer};
use crate::timers::{RestoredTimers, SEALED_TIMERS_BYTES};

/// Sequences stay below this bound, so that incrementing them never overflows.
const SEQUENCE_BOUND: u64 = 1 << 62;

/// The number of blocks at the head of each channel, which are read first after startup. Half of the memory budget is
/// reserved for them.
const HEAD_BLOCKS: usize = 2;

/// Why a snapshot could not be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The input is truncated.
    #[error("the snapshot is truncated")]
    Truncated,
    /// The bytes do not start with a snapshot header.
    #[error("this is not a snapshot")]
    NotASnapshot,
    /// The snapshot has an unsupported format version.
    #[error("the snapshot has unknown version {0}")]
    UnknownVersion(u8),
    /// The snapshot has a protocol level that this program does not support.
    #[error("the snapshot has unknown protocol level {0}: use the version of kubemq that wrote it")]
    UnknownLevel(u32),
    /// The checksum does not match.
    #[error("the snapshot is corrupt: checksum mismatch")]
    Checksum,
    /// A record cannot be decoded.
    #[error("the snapshot is corrupt: cannot decode a record with tag {0}")]
    Record(u8),
    /// The records are inconsistent with each other.
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(&'static str),
    /// Extra bytes follow the end record.
    #[error("the snapshot has trailing bytes")]
    Trailing,
}

/// A channel that has been read only in part.
struct PartialChannel {
    header: ChannelHeader,
    full: Vec<(u64, u64)>,
    partial: Vec<(u64, Box<Bits>)>,
    /// Set when the first block arrives, at which point the settled set is complete.
    channel: Option<Channel>,
}

/// An origin whose results have been read only in part.
struct PartialOrigin {
    node: u64,
    origin: Origin,
    batches: u64,
    results: Vec<Outcome>,
}

/// Everything that has been read so far.
struct PartialState {
    version: u8,
    state: State,
    building: Option<PartialChannel>,
    origin: Option<PartialOrigin>,
    kafka: kafka::Reader,
    transactions: transactions::Reader,
    /// The number of timers per channel, to be checked against the channels' own counters.
    delayed: BTreeMap<ChannelId, u64>,
    /// Timers of old snapshots, which stored them individually instead of in blocks.
    timers: Vec<Timer>,
    /// Interned channel names that copies refer to.
    names: BTreeSet<Arc<str>>,
    /// Remaining memory budget, in bytes, for the first sealed blocks of channels.
    head_budget: u64,
    /// Remaining memory budget, in bytes, for all other sealed blocks.
    budget: u64,
}

/// Restores a state from a snapshot, chunk by chunk.
pub struct SnapshotLoader {
    records: Records,
    checksum: Checksum,
    budget: u64,
    /// Set once the header has been read.
    partial_state: Option<PartialState>,
    ended: bool,
}

impl std::fmt::Debug for SnapshotLoader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotLoader").field("ended", &self.ended).finish_non_exhaustive()
    }
}

impl SnapshotLoader {
    /// Starts a restore that keeps at most about `budget` bytes of sealed blocks in memory. If the blocks need more
    /// than that, the caller must be able to reload the evicted ones.
    #[must_use]
    pub fn new(budget: u64) -> Self {
        Self { records: Records::default(), checksum: Checksum::new(), budget, partial_state: None, ended: false }
    }

    /// Appends the next chunk. The chunk boundaries do not matter.
    ///
    /// # Errors
    ///
    /// Fails if the input so far is not the start of a valid snapshot.
    pub fn push(&mut self, chunk: Bytes) -> Result<(), RestoreError> {
        self.records.push(chunk);
        while !self.ended {
            let next = self.records.next_record();
            let next = if self.partial_state.is_some() { next } else { next.map_err(|_| RestoreError::NotASnapshot) };
            let Some(record) = next? else { return Ok(()) };
            self.record(record)?;
        }
        if self.records.is_empty() { Ok(()) } else { Err(RestoreError::Trailing) }
    }

    fn record(&mut self, record: Bytes) -> Result<(), RestoreError> {
        let before = self.checksum.value();
        self.checksum.slice(&record);
        let mut content = record.slice(1..);
        let tag = record[0];
        let Some(partial_state) = &mut self.partial_state else {
            if tag != HEADER || !content.starts_with(MAGIC) {
                return Err(RestoreError::NotASnapshot);
            }
            content.advance(MAGIC.len());
            let (version, state) = read_header(&mut content)?;
            self.partial_state = Some(PartialState {
                version,
                state,
                building: None,
                origin: None,
                kafka: kafka::Reader::default(),
                transactions: transactions::Reader::default(),
                delayed: BTreeMap::new(),
                timers: Vec::new(),
                names: BTreeSet::new(),
                head_budget: self.budget / 2,
                budget: self.budget - self.budget / 2,
            });
            return Ok(());
        };
        if tag == END {
            let written = take_word(&mut content).map_err(|_| RestoreError::Record(END))?;
            if written != before || !content.is_empty() {
                return Err(RestoreError::Checksum);
            }
            self.ended = true;
            return Ok(());
        }
        partial_state.record(tag, &mut content)?;
        if content.is_empty() { Ok(()) } else { Err(RestoreError::Record(tag)) }
    }

    /// Returns the restored state.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is incomplete or inconsistent.
    pub fn finish(self) -> Result<State, RestoreError> {
        match self.partial_state {
            Some(partial_state) if self.ended => partial_state.finish(),
            _ => Err(RestoreError::Truncated),
        }
    }
}

fn read_header(header: &mut Bytes) -> Result<(u8, State), RestoreError> {
    let unreadable = |_| RestoreError::Record(HEADER);
    let version = take_byte(header).map_err(unreadable)?;
    if !(OLDEST_VERSION..=VERSION).contains(&version) {
        return Err(RestoreError::UnknownVersion(version));
    }
    let mut number = || take_number(header).map_err(unreadable);
    let channels = number()?;
    if version <= WITHOUT_SIZES {
        // Skip the index size limit, which used to be part of the state.
        number()?;
    }
    let origins = number()?;
    let entry = number()?;
    let time = number()?;
    let mut state = State::new(Limits { channels, origins });
    if version > WITHOUT_CATALOG {
        match take_number_u32(header).map_err(unreadable)? {
            level @ ..=NEWEST_LEVEL if level >= Feature::Catalog.level() => state.documents.raise(level),
            level => return Err(RestoreError::UnknownLevel(level)),
        }
    }
    if !header.is_empty() {
        return Err(RestoreError::Record(HEADER));
    }
    state.entry = entry;
    state.time = time;
    if version <= WITHOUT_TIMER_BLOCKS {
        state.timers.without_blocks(entry);
    }
    Ok((version, state))
}

/// Returns whether a record continues the channel before it.
fn belongs_to_channel(tag: u8) -> bool {
    let is_common = matches!(tag, FULL | PARTIAL | CURSORS | GENERATIONS | START_HISTORIES | RUNS | COPIES);
    let is_of_queue = matches!(tag, FAILED_DELIVERIES | BACKOFFS);
    let is_of_topic = matches!(tag, TOPIC..=COMMITS | PACKED..=PACKS | OFFLOADED_PACKS | OWN_START..=PENDING_OFFSETS);

    is_common || is_of_queue || is_of_topic
}

impl PartialState {
    fn record(&mut self, tag: u8, record: &mut Bytes) -> Result<(), RestoreError> {
        if tag != RESULTS {
            self.finish_origin()?;
        }
        if !belongs_to_channel(tag) {
            self.finish_channel()?;
        }
        let unreadable = |_: Malformed| RestoreError::Record(tag);
        match tag {
            CHANNEL => {
                let header = read_channel_header(record).ok_or(RestoreError::Record(tag))?;
                self.building = Some(PartialChannel { header, full: Vec::new(), partial: Vec::new(), channel: None });
                Ok(())
            }
            FULL => self.settled_set(|building| read_full(record, &mut building.full).map_err(unreadable)),
            PARTIAL => self.settled_set(|building| read_partial(record, &mut building.partial).map_err(unreadable)),
            CURSORS => {
                let version = self.version;
                let channel = self.channel()?;
                read_cursors(record, version, channel).ok_or(RestoreError::Record(tag))
            }
            RUNS => {
                let (seal, runs) = read_runs(record, self.version).ok_or(RestoreError::Record(tag))?;
                self.runs(seal, runs)
            }
            COPIES => {
                let copies = read_copies(record, &mut self.names).ok_or(RestoreError::Record(tag))?;
                self.copies(copies).ok_or(RestoreError::Inconsistent("message copies are out of order"))
            }
            START_HISTORIES => read_start_histories(record, self.channel()?).ok_or(RestoreError::Record(tag)),
            GENERATIONS => read_generations(record, self.channel()?).ok_or(RestoreError::Record(tag)),
            FAILED_DELIVERIES => read_failed_deliveries(record, self.channel()?).ok_or(RestoreError::Record(tag)),
            BACKOFFS => read_backoffs(record, self.channel()?).ok_or(RestoreError::Record(tag)),
            DEDUP_KEYS => self.state.keys.dedup.restore(record).ok_or(RestoreError::Record(tag)),
            DELAYED_OPTIONS => self.state.keys.delayed.restore(record).ok_or(RestoreError::Record(tag)),
            EXPIRIES => read_expiries(record, &mut self.state.expiries).ok_or(RestoreError::Record(tag)),
            TIMERS if self.version <= WITHOUT_TIMER_BLOCKS => {
                read_single_timers(record, &mut self.timers).ok_or(RestoreError::Record(tag))
            }
            TIMER_BLOCK if self.version > WITHOUT_TIMER_BLOCKS => {
                let (bucket, is_sealed, block) = read_timers(record).ok_or(RestoreError::Record(tag))?;
                self.timers(bucket, is_sealed, block)
            }
            ORIGIN => {
                self.origin = Some(read_origin(record).map_err(unreadable)?);
                Ok(())
            }
            RESULTS => self.results(record).ok_or(RestoreError::Record(tag)),
            DOCUMENT => read_document(record, &mut self.state.documents).ok_or(RestoreError::Record(tag)),
            QUOTA => quotas::read(record, &mut self.state).ok_or(RestoreError::Record(tag)),
            CLOCK_CHANGES => clock::read(record, &mut self.state).ok_or(RestoreError::Record(tag)),
            TOPIC..=COMMITS => kafka::read_of_channel(tag, record, self.channel()?).ok_or(RestoreError::Record(tag)),
            UPLOADS | RETIRED_OBJECTS => {
                packs::read_unused(tag, record, &mut self.state.unused_objects).ok_or(RestoreError::Record(tag))
            }
            PACKED..=PACKS | OFFLOADED_PACKS => {
                packs::read(tag, record, self.channel()?).ok_or(RestoreError::Record(tag))
            }
            COUNTERS..=MEMBER_PART => self.kafka.read(tag, record, &mut self.state).ok_or(RestoreError::Record(tag)),
            OWN_START..=PENDING_OFFSETS => {
                transactions::read_of_channel(tag, record, self.channel()?).ok_or(RestoreError::Record(tag))
            }
            ENDINGS..=OFFSETS => self.transactions.read(tag, record, &mut self.state).ok_or(RestoreError::Record(tag)),
            other => Err(RestoreError::Record(other)),
        }
    }

    /// Reads part of the current channel's settled set, which precedes its blocks.
    fn settled_set(
        &mut self,
        read: impl FnOnce(&mut PartialChannel) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        match &mut self.building {
            Some(building) if building.channel.is_none() => read(building),
            _ => Err(RestoreError::Inconsistent("a settled-set record does not belong to a channel")),
        }
    }

    /// Returns the current channel, with its complete settled set.
    fn channel(&mut self) -> Result<&mut Channel, RestoreError> {
        let building =
            self.building.as_mut().ok_or(RestoreError::Inconsistent("a block does not belong to a channel"))?;
        let channel = match building.channel.take() {
            Some(channel) => channel,
            None => {
                let full = std::mem::take(&mut building.full);
                let partial = std::mem::take(&mut building.partial);
                let floor = building.header.floor;
                let next = building.header.next;
                let settled = Settled::restore(floor, next, partial, full);
                let settled = settled.ok_or(RestoreError::Inconsistent("a settled set is not in canonical form"))?;
                Channel::restore(&building.header, settled)
            }
        };
        Ok(building.channel.insert(channel))
    }

    fn runs(&mut self, mut seal: Seal, runs: Vec<Run>) -> Result<(), RestoreError> {
        let is_head = self.channel()?.runs.sealed_from(0).nth(HEAD_BLOCKS - 1).is_none();
        // A block can be evicted only if the snapshot recorded its size.
        if let Seal::Sealed { bytes: Some(_), keep_resident: resident } = &mut seal {
            let budget =
                if is_head && self.head_budget >= SEALED_LIST_BYTES { &mut self.head_budget } else { &mut self.budget };
            *resident = *budget >= SEALED_LIST_BYTES;
            *budget -= if *resident { SEALED_LIST_BYTES } else { 0 };
        }
        let channel = self.channel()?;
        let mut all: Runs = std::mem::take(&mut channel.runs);
        let restored = all.restore_block(runs, seal, channel.next_sequence(), |run| channel.unsettled_in(run));
        channel.runs = all;
        restored.ok_or(RestoreError::Inconsistent("runs are out of order, or a block has no unsettled messages"))
    }

    fn copies(&mut self, copies: Vec<MessageCopy>) -> Option<()> {
        let sweep_times: Vec<(u64, u64)> = copies.iter().map(|copy| (copy.sequence, copy.sweep_at())).collect();
        let has_expiry_lists = self.version > WITHOUT_EXPIRIES;
        let channel = self.channel().ok()?;
        let id = channel.id();
        let next = channel.next_sequence();
        let is_queue = channel.kind() == Kind::Queue;
        channel.copies.restore_block(copies, next)?;
        for (sequence, at) in sweep_times.into_iter().filter(|(_, at)| !has_expiry_lists && is_queue && *at > 0) {
            self.state.expiries.add(id, sequence, at);
        }
        Some(())
    }

    fn finish_channel(&mut self) -> Result<(), RestoreError> {
        if self.building.is_none() {
            return Ok(());
        }
        self.channel()?;
        let Some(mut channel) = self.building.take().and_then(|building| building.channel) else { return Ok(()) };
        channel
            .finish_restore()
            .ok_or(RestoreError::Inconsistent("the unsettled sequences do not match the stored messages"))?;
        let id = channel.id();
        if self.state.channels.last_key_value().is_some_and(|(before, _)| *before >= id) {
            return Err(RestoreError::Inconsistent("channels are out of order"));
        }
        let names = self.state.names.get_mut(channel.kind().index());
        let names = names.ok_or(RestoreError::Inconsistent("a channel has no kind"))?;
        if !names.insert(channel.name(), id) {
            return Err(RestoreError::Inconsistent("two channels have the same name"));
        }
        self.state.channel_memory.replace(ChannelMemory::default(), ChannelMemory::of(&channel));
        self.state.channels.insert(id, Arc::new(channel));
        Ok(())
    }

    fn timers(&mut self, bucket: u64, is_sealed: bool, block: RestoredTimers) -> Result<(), RestoreError> {
        for timer in &block.timers {
            if block.released.binary_search(&timer.body).is_err() {
                self.count_delayed(timer.scheduled);
            }
        }
        let restored = if is_sealed {
            let resident = self.budget >= SEALED_TIMERS_BYTES;
            self.budget -= if resident { SEALED_TIMERS_BYTES } else { 0 };
            self.state.timers.restore_sealed(bucket, block, resident)
        } else {
            self.state.timers.restore_open(bucket, block)
        };
        restored.ok_or(RestoreError::Inconsistent("delayed messages are out of order"))
    }

    fn count_delayed(&mut self, message: Scheduled) {
        *self.delayed.entry(message.channel).or_default() += 1;

        if let Some(channel) = self.state.channels.get_mut(&message.channel).map(Arc::make_mut) {
            channel.add_delayed_bytes(message.bytes);
        }
    }

    /// Groups the individually stored timers of an old snapshot into blocks.
    fn finish_timers(&mut self) -> Result<(), RestoreError> {
        let mut timers = std::mem::take(&mut self.timers);
        timers.sort_unstable_by_key(|timer| timer.body);
        for timer in timers {
            if !self.state.timers.can_append(&timer) {
                return Err(RestoreError::Inconsistent("a delayed message appears twice"));
            }
            self.count_delayed(timer.scheduled);
            self.state.timers.add(timer);
        }
        Ok(())
    }

    fn results(&mut self, record: &mut Bytes) -> Option<()> {
        let building = self.origin.as_mut()?;
        let more = take_flag(record)?;
        for _ in 0..take_number(record).ok()? {
            building.results.push(read_outcome(record)?);
        }
        if !more {
            building.batches = building.batches.checked_sub(1)?;
            building.origin.recent_results.push_back(std::mem::take(&mut building.results).into());
        }
        Some(())
    }

    fn finish_origin(&mut self) -> Result<(), RestoreError> {
        let Some(building) = self.origin.take() else { return Ok(()) };
        let complete = building.batches == 0 && building.results.is_empty();
        let limit = self.state.limits.origins;
        let restored = complete.then(|| self.state.origins.restore(building.node, building.origin, limit)).flatten();
        restored.ok_or(RestoreError::Inconsistent("an origin is incomplete"))
    }

    fn finish(mut self) -> Result<State, RestoreError> {
        self.finish_origin()?;
        self.finish_channel()?;
        self.finish_timers()?;
        self.kafka.finish(&mut self.state).ok_or(RestoreError::Inconsistent("a Kafka topic or group is invalid"))?;
        self.transactions.finish(&mut self.state).ok_or(RestoreError::Inconsistent("a transaction is invalid"))?;
        for channel in self.state.channels.values() {
            let delayed = self.delayed.get(&channel.id()).copied().unwrap_or_default();
            if channel.totals.delayed != delayed {
                return Err(RestoreError::Inconsistent(
                    "a channel's count of delayed messages does not match its timers",
                ));
            }
        }

        self.state.count_quotas();
        Ok(self.state)
    }
}

fn take_flag(from: &mut Bytes) -> Option<bool> {
    match take_byte(from).ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn read_channel_header(record: &mut Bytes) -> Option<ChannelHeader> {
    let id = ChannelId(take_number(record).ok()?);
    let kind = Kind::from_number(take_byte(record).ok()?)?;
    let explicit = take_flag(record)?;
    let name = Name::from_bytes(take_bytes(record).ok()?).ok()?;
    let next = take_number(record).ok()?;
    let floor = take_number(record).ok()?;
    let last_activity = take_number(record).ok()?;
    let mut totals = [0; 8];
    for total in &mut totals {
        *total = take_number(record).ok()?;
    }
    let [sent, sent_bytes, settled, settled_bytes, expired, dead_lettered, redelivered, delayed] = totals;
    let unprocessed = if record.is_empty() { 0 } else { take_number(record).ok()? };
    let totals =
        Totals { sent, sent_bytes, settled, settled_bytes, expired, dead_lettered, unprocessed, redelivered, delayed };
    if next == 0 || next > SEQUENCE_BOUND {
        return None;
    }
    Some(ChannelHeader { id, kind, explicit, name: Arc::from(name.as_str()), next, floor, last_activity, totals })
}

fn read_full(record: &mut Bytes, full: &mut Vec<(u64, u64)>) -> Result<(), Malformed> {
    for _ in 0..take_number(record)? {
        full.push((take_number(record)?, take_number(record)?));
    }
    Ok(())
}

fn read_partial(record: &mut Bytes, partial: &mut Vec<(u64, Box<Bits>)>) -> Result<(), Malformed> {
    for _ in 0..take_number(record)? {
        let block = take_number(record)?;
        let mut bits = Box::new([0; (BITS_PER_BLOCK / 64) as usize]);
        for word in bits.iter_mut() {
            *word = take_word(record)?;
        }
        partial.push((block, bits));
    }
    Ok(())
}

fn read_cursors(record: &mut Bytes, version: u8, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let subscriber = crate::cursors::SubscriberKey::decode(record).ok()?;
        let after = take_number(record).ok().filter(|after| *after < channel.next_sequence())?;
        let last_used = if version > WITHOUT_LAST_USED { take_number(record).ok()? } else { channel.last_activity };
        channel.cursors.restore(subscriber.as_bytes(), crate::cursors::Cursor { after, last_used })?;
    }
    (channel.kind() == Kind::EventsStore && channel.cursors.len() <= MAX_CURSORS_PER_CHANNEL).then_some(())
}

fn read_start_histories(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let subscriber = crate::cursors::SubscriberKey::decode(record).ok()?;
        let constant = take_number(record).ok()?;
        let flags = take_number(record).ok().filter(|flags| *flags <= 0b11)?;
        let is_estimate = flags & 0b01 != 0;
        let is_reset_pending = flags & 0b10 != 0;
        let floor = take_number(record).ok().filter(|floor| *floor < channel.next_sequence())?;

        channel.cursor(&subscriber)?;
        channel.cursors.set_history(&subscriber, StartHistory { constant, is_estimate, floor, is_reset_pending });
    }
    Some(())
}

fn read_generations(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let subscriber = take_bytes(record).ok()?;
        let generation = take_number(record).ok().filter(|generation| *generation > 0)?;
        channel.cursors.restore_generation(&subscriber, generation)?;
    }
    (channel.kind() == Kind::EventsStore).then_some(())
}

fn read_failed_deliveries(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let sequence = take_number(record).ok()?;
        let deliveries = take_number_u32(record).ok()?;
        if deliveries == 0 || !channel.is_unsettled(sequence) || channel.failed_deliveries.get(sequence) > 0 {
            return None;
        }
        channel.failed_deliveries.add(sequence, deliveries);
    }
    Some(())
}

fn read_backoffs(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let sequence = take_number(record).ok()?;
        let not_before = take_number(record).ok()?;
        if not_before == 0 || !channel.is_unsettled(sequence) || channel.not_before(sequence) > 0 {
            return None;
        }
        channel.failed_deliveries.back_off(sequence, not_before);
    }
    Some(())
}

fn read_expiries(record: &mut Bytes, expiries: &mut Expiries) -> Option<()> {
    let at = ExpiryKey { minute: take_number(record).ok()?, channel: ChannelId(take_number(record).ok()?) };
    at.minute.checked_mul(BUCKET_NANOS)?;
    for _ in 0..take_number(record).ok()? {
        let first = take_number(record).ok()?;
        let count = take_number_u32(record).ok()?;
        expiries.restore(at, Expiring { first, count, second: take_number_u32(record).ok()? })?;
    }
    Some(())
}

/// Decodes a block of runs from a snapshot of the given version, and whether it was sealed.
pub(crate) fn read_runs(record: &mut Bytes, version: u8) -> Option<(Seal, Vec<Run>)> {
    let (seal, mut encoded) = EncodedRuns::open(std::mem::take(record), version)?;
    let runs = encoded.decode()?;
    *record = encoded.rest;
    Some((seal, runs))
}

/// The remaining runs of a block in a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct EncodedRuns {
    rest: Bytes,
    count: usize,
    /// The end and the entry of the previous run, to which the next one is relative.
    end: u64,
    entry: u64,
}

impl EncodedRuns {
    /// Reads the start of a record, which also says whether the block was sealed.
    pub(crate) fn open(mut record: Bytes, version: u8) -> Option<(Seal, Self)> {
        let seal = match take_flag(&mut record)? {
            false => Seal::Open,
            true if version <= WITHOUT_SIZES => Seal::Sealed { bytes: None, keep_resident: true },
            true => Seal::Sealed { bytes: Some(take_number(&mut record).ok()?), keep_resident: true },
        };

        let count = usize::try_from(take_number(&mut record).ok()?).ok().filter(|count| *count <= RUNS_PER_BLOCK)?;
        Some((seal, Self { rest: record, count, end: 0, entry: 0 }))
    }

    /// Returns the next run, or `None` at the end or if it is malformed.
    pub(crate) fn next_run(&mut self) -> Option<Run> {
        self.count = self.count.checked_sub(1)?;

        let mut rest = &self.rest[..];
        let first_sequence = self.end.checked_add(take_number(&mut rest).ok()?)?;
        let entry = self.entry.checked_add(take_number(&mut rest).ok()?).filter(|entry| *entry < ENTRY_BOUND)?;
        let part_and_units = take_number_u32(&mut rest).ok()?;
        let body = Reference::new(entry, part_and_units as u16);
        let batch_units = (part_and_units >> u16::BITS) as u16;
        let count = take_number_u16(&mut rest).ok()?;
        let bytes = take_number_u32(&mut rest).ok()?;

        self.rest.advance(self.rest.len() - rest.len());
        self.end = first_sequence.checked_add(u64::from(count))?;
        self.entry = entry;
        Some(Run { first_sequence, body, batch_units, count, bytes })
    }

    /// Returns all remaining runs, or `None` if one is malformed.
    pub(crate) fn decode(&mut self) -> Option<Vec<Run>> {
        let mut runs = Vec::with_capacity(self.count);
        while self.count > 0 {
            runs.push(self.next_run()?);
        }
        Some(runs)
    }
}

/// Decodes a block of delayed messages: its bucket, whether it was sealed, and its contents.
pub(crate) fn read_timers(record: &mut Bytes) -> Option<(u64, bool, RestoredTimers)> {
    let is_sealed = take_flag(record)?;
    let bucket = take_number(record).ok()?;
    let begin = bucket.checked_mul(BUCKET_NANOS)?;
    let count = usize::try_from(take_number(record).ok()?).ok().filter(|count| *count <= TIMERS_PER_BLOCK)?;
    let mut timers = Vec::with_capacity(count);
    let mut body = 0_u64;
    let mut channel = 0;
    for _ in 0..count {
        let due = begin.checked_add(take_number(record).ok()?)?;
        body = body.checked_add(take_number(record).ok()?)?;
        channel ^= take_number(record).ok()?;
        let expiration = Expiration(take_number_u32(record).ok()?);
        let scheduled = Scheduled { channel: ChannelId(channel), expiration, bytes: take_number_u32(record).ok()? };
        timers.push(Timer { due, body: Reference::from_word(body), scheduled });
    }
    let mut released = Vec::new();
    for _ in 0..take_number(record).ok()? {
        released.push(timers.get(usize::from(take_byte(record).ok()?))?.body);
    }
    Some((bucket, is_sealed, RestoredTimers { timers, released }))
}

/// Decodes delayed messages in the format used up to version 4.
fn read_single_timers(record: &mut Bytes, timers: &mut Vec<Timer>) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let due = take_number(record).ok()?;
        let body = Reference::from_word(take_number(record).ok()?);
        let channel = ChannelId(take_number(record).ok()?);
        let expiration = Expiration(take_number_u32(record).ok()?);
        let bytes = take_number_u32(record).ok()?;
        timers.push(Timer { due, body, scheduled: Scheduled { channel, expiration, bytes } });
    }
    Some(())
}

fn read_copies(record: &mut Bytes, names: &mut BTreeSet<Arc<str>>) -> Option<Vec<MessageCopy>> {
    let count = usize::try_from(take_number(record).ok()?).ok().filter(|count| *count <= COPIES_PER_BLOCK)?;
    let mut copies = Vec::with_capacity(count);
    for _ in 0..count {
        let sequence = take_number(record).ok()?;
        let body = Reference::from_word(take_number(record).ok()?);
        let time = take_number(record).ok()?;
        let expires_at = take_number(record).ok()?;
        let receive_count = take_number_u32(record).ok()?;
        let bytes = take_number_u32(record).ok()?;
        let flags = take_byte(record).ok().filter(|flags| *flags < 32)?;
        let rerouted_from = if flags & 4 == 0 { None } else { Some(intern_name(record, names)?) };
        let arrival = if flags & 16 == 0 { Arrival::default() } else { Arrival::decode(record).ok()? };
        if arrival.death().is_some() && flags & 1 == 0 {
            return None;
        }
        copies.push(MessageCopy {
            sequence,
            expires_at,
            rerouted_from,
            receive_count,
            cleared_policy: flags & 1 != 0,
            fresh: flags & 2 != 0,
            has_expired: flags & 8 != 0,
            ..MessageCopy::new(body, bytes, time, arrival)
        });
    }
    Some(copies)
}

/// Decodes a name and interns it, because many copies may share it.
fn intern_name(record: &mut Bytes, names: &mut BTreeSet<Arc<str>>) -> Option<Arc<str>> {
    let name = Name::from_bytes(take_bytes(record).ok()?).ok()?;
    if let Some(known) = names.get(name.as_str()) {
        return Some(Arc::clone(known));
    }
    let name: Arc<str> = Arc::from(name.as_str());
    names.insert(Arc::clone(&name));
    Some(name)
}

fn read_document(record: &mut Bytes, documents: &mut Documents) -> Option<()> {
    let name = Name::from_bytes(take_bytes(record).ok()?).ok()?;
    let revision = take_number(record).ok().filter(|revision| *revision > 0)?;
    let value = take_bytes(record).ok().filter(|value| !value.is_empty())?;
    documents.put(revision, name.as_str(), Some(0), &value).ok().map(drop)
}

fn read_origin(record: &mut Bytes) -> Result<PartialOrigin, Malformed> {
    let node = take_number(record)?;
    let epoch = take_number(record)?;
    let last = take_number(record)?;
    let entry = take_number(record)?;
    let batches = take_number(record)?;
    let origin = Origin { epoch, last, recent_results: VecDeque::new(), entry };
    Ok(PartialOrigin { node, origin, batches, results: Vec::new() })
}

fn read_outcome(record: &mut Bytes) -> Option<Outcome> {
    let tag = take_byte(record).ok()?;
    let first = take_number(record).ok()?;
    let second = take_number(record).ok()?;
    let flag = |number: u64| (number < 2).then_some(number == 1);
    Some(match tag {
        1 => Outcome::Stored { sequence: first, time: second },
        2 => Outcome::Scheduled { time: first, due: second },
        3 => Outcome::Settled { count: first },
        4 => Outcome::Moved { count: first },
        5 => Outcome::Purged { count: first },
        6 => Outcome::Released { count: first },
        7 => Outcome::Created { channel: ChannelId(first), new: flag(second)? },
        8 => Outcome::Deleted { existed: flag(first)? },
        9 => Outcome::Kept,
        10 => Outcome::Recorded,
        11 => Outcome::Rejected(match first {
            1 => OperationError::Malformed,
            2 => OperationError::Name,
            3 => OperationError::TooManyChannels,
            5 => OperationError::NotStored,
            // Up to version 3, the state had an index size limit, and 4 meant that it had been reached.
            4 | 6 => OperationError::Exhausted,
            7 => OperationError::TooManyCursors,
            8 => OperationError::Conflict,
            9 => OperationError::CatalogFull,
            10 => OperationError::QueueFull,
            11 => OperationError::UnknownPartition,
            12 => OperationError::IsPartition,
            13 => OperationError::PartitionCount,
            14 => OperationError::StaleProducerEpoch,
            15 => OperationError::OutOfOrderSequence,
            16 => OperationError::Fenced,
            17 => OperationError::GroupLimit,
            18 => OperationError::HasKafkaMembers,
            19 => OperationError::UnknownProducer,
            20 => OperationError::NoTransaction,
            21 => OperationError::TransactionLimit,
            22 => OperationError::OlderConnection,
            23 => OperationError::OffsetPending,
            24 => OperationError::NoSpace,
            25 => OperationError::Quota(QuotaExceeded {
                quota: QuotaName::decode(record).ok()?,
                limit: [QuotaLimit::Bytes, QuotaLimit::Channels].into_iter().find(|limit| *limit as u64 == second)?,
            }),
            26 => OperationError::IsMirror,
            27 => OperationError::NotMirror,
            28 => OperationError::HasRecords,
            _ => return None,
        }),
        12 => Outcome::Trimmed { count: first },
        13 => Outcome::Opened { channel: ChannelId(first), after: second },
        14 => Outcome::Advanced { after: first },
        15 => Outcome::CursorsRemoved { count: first },
        16 => Outcome::Written { revision: first },
        17 => Outcome::Duplicate { time: first },
        18 => Outcome::AlreadyAppended { sequence: first, time: second },
        19 => Outcome::ProducerId { id: first },
        20 => Outcome::Initialized { producer: ProducerEpoch { id: first, epoch: second.try_into().ok()? } },
        _ => return None,
    })
}
