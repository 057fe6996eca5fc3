//! Assembles a state from the records of a snapshot, and checks that they are consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::channel::{
    read_backoffs, read_channel_header, read_cursors, read_expiries, read_failed_deliveries, read_full,
    read_generations, read_partial, read_start_histories,
};
use super::origin::{PartialOrigin, read_origin, read_outcome};
use crate::catalog::Documents;
use crate::channel::{Channel, ChannelHeader};
use crate::codec::{Malformed, take_bytes, take_number};
use crate::copies::MessageCopy;
use crate::name::{ChannelId, Kind, Name};
use crate::runs::{Run, Runs, SEALED_LIST_BYTES, Seal};
use crate::settled::{Bits, Settled};
use crate::state::State;
use crate::state::clock::{self, CLOCK_CHANGES};
use crate::state::documents::{self, CHANNEL_DOCUMENTS};
use crate::state::first_sequences::{self, KEPT_SEQUENCES, SEQUENCE_FLOOR};
use crate::state::jobs::records::{self as jobs, LEASES, QUEUE_KEYS};
use crate::state::kafka::generations::{self, GENERATION_STARTS};
use crate::state::kafka::records::{self as kafka, COMMITS, COUNTERS, MEMBER_PART, TOPIC};
use crate::state::kafka::sources::{self, MIRROR_SOURCES};
use crate::state::kafka::transactions::records::{self as transactions, ENDINGS, OFFSETS, OWN_START, PENDING_OFFSETS};
use crate::state::legacy::{WITHOUT_EXPIRIES, WITHOUT_TIMER_BLOCKS};
use crate::state::memory::ChannelMemory;
use crate::state::packs::records::{self as packs, OFFLOADED_PACKS, PACKED, PACKS, RETIRED_OBJECTS, UPLOADS};
use crate::state::quotas::{self, QUOTA};
use crate::state::snapshot_blocks::{read_copies, read_runs, read_single_timers, read_timers};
use crate::state::snapshot_format::{
    BACKOFFS, CHANNEL, COPIES, CURSORS, DEDUP_KEYS, DELAYED_OPTIONS, DOCUMENT, EXPIRIES, FAILED_DELIVERIES, FULL,
    GENERATIONS, ORIGIN, PARTIAL, RESULTS, RUNS, RestoreError, START_HISTORIES, TIMER_BLOCK, TIMERS, UNIQUE_KEYS,
    take_flag,
};
use crate::timer::{Scheduled, Timer};
use crate::timers::{RestoredTimers, SEALED_TIMERS_BYTES};

/// The number of blocks at the head of each channel, which are read first after startup. Half of the memory budget is
/// reserved for them.
const HEAD_BLOCKS: usize = 2;

/// A channel that has been read only in part.
struct PartialChannel {
    header: ChannelHeader,
    full: Vec<(u64, u64)>,
    partial: Vec<(u64, Box<Bits>)>,
    /// Set when the first block arrives, at which point the settled set is complete.
    channel: Option<Channel>,
}

/// Everything that has been read so far.
pub(super) struct PartialState {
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

/// Returns whether a record continues the channel before it.
fn belongs_to_channel(tag: u8) -> bool {
    let is_common =
        matches!(tag, FULL | PARTIAL | CURSORS | GENERATIONS | START_HISTORIES | CHANNEL_DOCUMENTS | RUNS | COPIES);
    let is_of_queue = matches!(tag, FAILED_DELIVERIES | BACKOFFS | QUEUE_KEYS..=LEASES);
    let is_of_topic = matches!(tag, TOPIC..=COMMITS | PACKED..=PACKS | OFFLOADED_PACKS | OWN_START..=PENDING_OFFSETS);

    is_common || is_of_queue || is_of_topic
}

impl PartialState {
    pub(super) fn new(version: u8, state: State, budget: u64) -> Self {
        Self {
            version,
            state,
            building: None,
            origin: None,
            kafka: kafka::Reader::default(),
            transactions: transactions::Reader::default(),
            delayed: BTreeMap::new(),
            timers: Vec::new(),
            names: BTreeSet::new(),
            head_budget: budget / 2,
            budget: budget - budget / 2,
        }
    }

    pub(super) fn record(&mut self, tag: u8, record: &mut Bytes) -> Result<(), RestoreError> {
        if tag != RESULTS {
            self.finish_origin()?;
        }
        if !belongs_to_channel(tag) {
            self.finish_channel()?;
        }

        self.read_record(tag, record)
    }

    /// Passes a record to the reader of its tag.
    fn read_record(&mut self, tag: u8, record: &mut Bytes) -> Result<(), RestoreError> {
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
            QUEUE_KEYS..=LEASES => jobs::read(tag, record, self.channel()?).ok_or(RestoreError::Record(tag)),
            CHANNEL_DOCUMENTS => documents::read(record, self.channel()?).ok_or(RestoreError::Record(tag)),
            DEDUP_KEYS => self.state.keys.dedup.restore(record).ok_or(RestoreError::Record(tag)),
            DELAYED_OPTIONS => self.state.keys.delayed.restore(record).ok_or(RestoreError::Record(tag)),
            UNIQUE_KEYS => self.state.keys.unique.restore(record).ok_or(RestoreError::Record(tag)),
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
            SEQUENCE_FLOOR | KEPT_SEQUENCES => {
                first_sequences::read(tag, record, &mut self.state).ok_or(RestoreError::Record(tag))
            }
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
            GENERATION_STARTS => generations::read(record, &mut self.state).ok_or(RestoreError::Record(tag)),
            MIRROR_SOURCES => sources::read(record, &mut self.state).ok_or(RestoreError::Record(tag)),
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
        self.state.kafka.track_offsets(&channel);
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

    pub(super) fn finish(mut self) -> Result<State, RestoreError> {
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

        crate::state::quotas::count_quotas(&mut self.state);
        Ok(self.state)
    }
}

fn read_document(record: &mut Bytes, documents: &mut Documents) -> Option<()> {
    let name = Name::from_bytes(take_bytes(record).ok()?).ok()?;
    let revision = take_number(record).ok().filter(|revision| *revision > 0)?;
    let value = take_bytes(record).ok().filter(|value| !value.is_empty())?;
    documents.restore(revision, name.as_str(), &value).ok().map(drop)
}
