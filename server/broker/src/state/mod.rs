//! The replicated state, and the only way to change it: [`State::apply`]. The individual operations are implemented in
//! `publish`, `route`, `queue`, `jobs`, `events_store`, `kafka`, `packs`, `chain`, `documents`, `quotas`, `clock`,
//! `first_sequences` and [`crate::catalog`]. No other code changes the state.

pub(crate) mod audit;
mod chain;
mod clock;
mod digest;
mod documents;
mod end_delays;
mod events_store;
pub(crate) mod expiries;
mod first_sequences;
mod jobs;
pub(crate) mod kafka;
mod legacy;
pub(crate) mod memory;
pub(crate) mod packs;
mod publish;
mod queue;
mod quotas;
mod records;
pub(crate) mod referenced;
pub(crate) mod restore;
mod resume;
mod route;
pub(crate) mod snapshot;
mod snapshot_blocks;
pub(crate) mod snapshot_format;
pub(crate) mod snapshot_reader;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use self::audit::AUDIT_ID;
use self::events_store::Progress;
use self::expiries::Expiries;
use self::kafka::KafkaState;
use self::memory::ChannelMemory;
use self::queue::Destination;
use self::restore::SnapshotLoader;
use self::snapshot::Snapshot;
use self::snapshot_format::RestoreError;
use crate::catalog::Documents;
use crate::channel::{Channel, Removed};
use crate::effect::{Applied, BatchOutcome, BatchResponse, BlockKey, Effect, OperationError, Outcome};
use crate::first_sequences::FirstSequences;
use crate::keys::Keys;
use crate::levels::Feature;
use crate::limits::{ENTRY_BOUND, Limits};
use crate::name::{ChannelId, Kind, Names};
use crate::objects::UnusedObjects;
use crate::operation::Operation;
use crate::origins::{BatchView, Origins};
use crate::quota_table::QuotaTable;
use crate::reference::Reference;
use crate::timers::{Delayed, DelayedPage, DelayedPosition, Due, Timers};

/// The result of applying all entries so far.
#[derive(Clone, Debug)]
pub struct State {
    pub(crate) limits: Limits,
    /// Index of the last entry that was applied.
    pub(crate) entry: u64,
    /// The highest timestamp of any applied entry.
    pub(crate) time: u64,
    pub(crate) channels: BTreeMap<ChannelId, Arc<Channel>>,
    pub(crate) names: [Names; Kind::ALL.len()],
    pub(crate) timers: Timers,
    pub(crate) expiries: Expiries,
    pub(crate) origins: Origins,
    pub(crate) channel_memory: ChannelMemory,
    pub(crate) documents: Documents,
    pub(crate) keys: Keys,
    pub(crate) quotas: QuotaTable,
    pub(crate) kafka: KafkaState,
    pub(crate) unused_objects: UnusedObjects,
    pub(crate) first_sequences: FirstSequences,
}

/// Collects the effects of one call of `apply`.
#[derive(Debug)]
pub(crate) struct ApplyContext {
    /// Time of the entry.
    pub(crate) time: u64,
    pub(crate) effects: Vec<Effect>,
    /// Channels that have new messages and still exist. May contain duplicates.
    pub(crate) ready: Vec<ChannelId>,
    /// When the earliest new timer is due.
    pub(crate) due: Option<u64>,
    /// The channel that was created last.
    pub(crate) created: Option<ChannelId>,
}

impl ApplyContext {
    /// Returns the effects, with one `Ready` for each channel that has new messages.
    pub(crate) fn finish(mut self) -> Vec<Effect> {
        self.ready.sort_unstable();
        self.ready.dedup();
        self.effects.extend(self.ready.into_iter().map(|channel| Effect::Ready { channel }));
        self.effects.extend(self.due.map(|due| Effect::TimerSet { due }));
        self.effects
    }

    pub(crate) fn mark_ready(&mut self, id: ChannelId) {
        if self.ready.last() != Some(&id) {
            self.ready.push(id);
        }
    }

    pub(crate) fn report_removed(&mut self, id: ChannelId, removed: Removed) {
        if removed.count > 0 {
            self.effects.push(Effect::Settled { channel: id, sequences: removed.sequences });
        }
        self.report_dropped(id, removed.dropped);
    }

    /// Reports the sealed blocks of runs that start at these sequences as no longer needed.
    pub(crate) fn report_dropped(&mut self, id: ChannelId, blocks: Vec<u64>) {
        for first_sequence in blocks {
            let key = BlockKey::Runs { channel: id, first_sequence };
            self.effects.push(Effect::Dropped { key });
        }
    }
}

impl Default for State {
    fn default() -> Self {
        Self::new(Limits::default())
    }
}

impl State {
    /// Returns the state before the first entry. All nodes must start with the same limits.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            entry: 0,
            time: 0,
            channels: BTreeMap::new(),
            names: Default::default(),
            timers: Timers::default(),
            expiries: Expiries::default(),
            origins: Origins::default(),
            channel_memory: ChannelMemory::default(),
            documents: Documents::default(),
            keys: Keys::default(),
            quotas: QuotaTable::default(),
            kafka: KafkaState::default(),
            unused_objects: UnusedObjects::default(),
            first_sequences: FirstSequences::default(),
        }
    }

    /// Applies one committed entry, given its index, its time in nanoseconds and its batches in order.
    ///
    /// Never fails, whatever the input. An entry that is not newer than the last one changes nothing. Neither does a
    /// batch that is not the next one from its origin, nor an operation that cannot be decoded.
    pub fn apply(&mut self, entry: u64, time: u64, batches: &[BatchView<'_>]) -> Applied {
        let mut applied = Applied { responses: Vec::with_capacity(batches.len()), effects: Vec::new() };
        if entry <= self.entry {
            for batch in batches {
                let batch_outcome = self.origins.check(batch).unwrap_or(BatchOutcome::Gap { expected: batch.number });
                applied.responses.push(response_to(batch, batch_outcome));
            }
            return applied;
        }

        self.entry = entry;
        // Time never runs backwards, whatever the entry says.
        self.time = self.time.max(time);

        let mut context =
            ApplyContext { time: self.time, effects: Vec::new(), ready: Vec::new(), due: None, created: None };
        for batch in batches {
            let batch_outcome = match self.origins.check(batch) {
                Some(batch_outcome) => batch_outcome,
                None => self.apply_batch(entry, batch, &mut context),
            };
            applied.responses.push(response_to(batch, batch_outcome));
        }

        context.effects.append(&mut self.expiries.announced);
        applied.effects = context.finish();
        applied
    }

    fn apply_batch(&mut self, entry: u64, batch: &BatchView<'_>, context: &mut ApplyContext) -> BatchOutcome {
        let mut results = Vec::with_capacity(batch.operations.len());
        // A rejection has more outcomes than parts.
        let mut extra_outcomes = 0;
        // The number of parts up to the last one that an `InOrder` covers.
        let mut ordered_parts: usize = 0;
        // Some operations consume those that follow them, so the number of results tells which one is next.
        while let Some((bytes, following)) =
            batch.operations.get(results.len() - extra_outcomes..).and_then(<[Bytes]>::split_first)
        {
            let part = u16::try_from(results.len() - extra_outcomes)
                .ok()
                .and_then(|index| batch.first_part.checked_add(index));
            // A `Reference` must be able to address the operation by its entry and part.
            let part = match part {
                Some(part) if entry < ENTRY_BOUND => part,
                _ => {
                    results.push(Outcome::Rejected(OperationError::Exhausted));
                    continue;
                }
            };

            match Operation::decode(bytes) {
                Ok(Operation::AllOrNone { count }) => match self.admit_all(count, following, context.time) {
                    Ok(()) => results.push(Outcome::Recorded),
                    Err(error) => {
                        let later = ordered_parts.saturating_sub(results.len() - extra_outcomes);
                        let is_ordered =
                            matches!(error, OperationError::Quota(_)) && self.documents.supports(Feature::Topology);
                        let rejected = (1 + following.len().min(count.into())).max(if is_ordered { later } else { 0 });
                        results.extend(std::iter::repeat_n(Outcome::Rejected(error), rejected));
                    }
                },
                Ok(Operation::InOrder { count }) if self.documents.supports(Feature::Quotas) => {
                    results.push(Outcome::Recorded);
                    ordered_parts = results.len() - extra_outcomes + following.len().min(count.into());
                }
                Ok(Operation::Kafka(operation)) => {
                    kafka::apply(self, Reference::new(entry, part), *operation, following, &mut results, context);
                }
                Ok(Operation::Pack(operation)) => {
                    packs::apply(self, Reference::new(entry, part), &operation, following, &mut results, context);
                }
                Ok(Operation::Reject { count }) if self.may_reject(results.len() + usize::from(count.get())) => {
                    results.extend(std::iter::repeat_n(Outcome::Rejected(OperationError::NoSpace), count.get().into()));
                    extra_outcomes += usize::from(count.get()) - 1;
                }
                Ok(operation) => {
                    let outcome = self.run(Reference::new(entry, part), operation, context);
                    results.push(outcome.unwrap_or_else(Outcome::Rejected));

                    if let Err(error @ (OperationError::Quota(_) | OperationError::KeyFull)) = outcome {
                        let later = ordered_parts.saturating_sub(results.len() - extra_outcomes);
                        results.extend(std::iter::repeat_n(Outcome::Rejected(error), later));
                    }
                }
                Err(error) => results.push(Outcome::Rejected(error.into())),
            }
        }

        // The outcomes are kept, so that a batch that is sent again gets them without being applied twice.
        let results: Arc<[Outcome]> = results.into();
        self.origins.record(batch, Arc::clone(&results), entry, self.limits.origins);
        BatchOutcome::Results(results)
    }

    /// Returns whether a rejection is valid if it brings its batch to this many outcomes.
    fn may_reject(&self, outcomes: usize) -> bool {
        self.documents.supports(Feature::Admission) && u16::try_from(outcomes).is_ok()
    }

    /// Runs the operation that is stored at `at`, or a step of it.
    pub(crate) fn run(
        &mut self,
        at: Reference,
        operation: Operation,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        match operation {
            Operation::Publish { .. } => self.publish(at, &operation, context),
            Operation::Route { .. } => route::run(self, at, operation, context),
            Operation::Ack { channel, sequences } => Ok(self.ack(channel, &sequences, context)),
            Operation::Drop { channel, sequences, reason } => self.drop_messages(channel, &sequences, reason, context),
            Operation::Move { from, to: (kind, name), mode, items } => {
                self.move_to(at, from, Destination { kind, name: &name }, mode, &items, context)
            }
            Operation::Release { timers } => Ok(self.release(&timers, context.time, context)),
            Operation::EndDelays { timers, cancels } => self.end_delays(&timers, cancels, context),
            Operation::Purge { kind, channel, upto, in_flight } => {
                Ok(self.purge(kind, &channel, upto, &in_flight, context))
            }
            Operation::Create { kind, channel } => self.create(at, kind, &channel, context),
            Operation::Delete { kind, channel } => {
                self.kafka().reject_partition(kind, channel.as_bytes())?;
                Ok(self.delete(kind, &channel, context))
            }
            Operation::DeleteIfIdle { channel, last_activity } => {
                Ok(self.delete_if_idle(channel, last_activity, context))
            }
            Operation::Tick => Ok(Outcome::Recorded),
            Operation::Trim { channel, upto } => Ok(self.trim(channel, upto, context)),
            Operation::OpenCursor { channel, subscriber, start } => {
                self.open_cursor(at, &channel, &subscriber, start, context)
            }
            Operation::RecordStart { channel, subscriber, sequence } => {
                self.record_earlier_start(channel, &subscriber, sequence)
            }
            Operation::ResumeCursor { channel, subscriber, request } => {
                self.resume_cursor(at, &channel, &subscriber, request, context)
            }
            Operation::MoveCursor { channel, subscriber, after, events, bytes, generation } => {
                self.move_cursor(channel, &subscriber, Progress { after, events, bytes, generation }, context)
            }
            Operation::RewindCursor { channel, subscriber, after, generation } => {
                self.rewind_cursor(channel, &subscriber, after, generation, context)
            }
            Operation::ResetCursor { channel, subscriber, to } => {
                self.reset_cursor(at, channel, &subscriber, to, context)
            }
            Operation::RemoveStaleCursors { channel, before } => Ok(self.remove_stale_cursors(channel, before)),
            Operation::FailDelivery { channel, sequences } => Ok(self.fail_delivery(channel, &sequences, context)),
            Operation::Raise { level } => Ok(self.raise(level)),
            Operation::Put { name, revision, value } => self.documents.put(at.entry(), name.as_str(), revision, &value),
            Operation::PutDocuments { kind, channel, documents } => {
                documents::put(self, Destination { kind, name: &channel }, &documents, context)
            }
            Operation::LimitChannels { channels } => self.limit_channels(channels),
            Operation::SkipSequences { count } => self.skip_sequences(count, context),
            Operation::SetQuota(change) => self.set_quota(at.entry(), *change),
            Operation::Chain { steps } => self.run_chain(at, steps, context),
            Operation::Defer { channel, items } => self.defer(channel, &items, context.time),
            Operation::Job { channel, operation } => jobs::run(self, channel, *operation, context),
            Operation::Cancel { channel, key } => self.cancel(&channel, key, context),
            Operation::ForgetKeys => self.forget_keys(context.time),
            Operation::Kafka(operation) => kafka::run(self, at, *operation, &[], context),
            Operation::Pack(operation) => packs::run(self, at, &operation, &[], context),
            // These apply to the parts of a batch, so they cannot be steps of a chain.
            Operation::AllOrNone { .. } | Operation::InOrder { .. } | Operation::Reject { .. } => {
                Err(OperationError::Malformed)
            }
        }
    }

    fn limit_channels(&mut self, channels: u64) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::Catalog)?;
        self.limits.channels = channels;
        Ok(Outcome::Recorded)
    }

    fn forget_keys(&mut self, time: u64) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::Rules)?;
        self.keys.dedup.forget_expired(time);
        Ok(Outcome::Recorded)
    }

    /// The protocol level and the catalog.
    #[must_use]
    pub fn documents(&self) -> &Documents {
        &self.documents
    }

    /// Index of the last entry that was applied.
    #[must_use]
    pub fn entry(&self) -> u64 {
        self.entry
    }

    /// The highest timestamp of any applied entry, in nanoseconds.
    #[must_use]
    pub fn time(&self) -> u64 {
        self.time
    }

    /// The limits that this state enforces.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The channel with this kind and name.
    #[must_use]
    pub fn channel(&self, kind: Kind, name: &str) -> Option<&Channel> {
        self.channel_by_id(self.find(kind, name)?)
    }

    /// The channel with this id.
    #[must_use]
    pub fn channel_by_id(&self, id: ChannelId) -> Option<&Channel> {
        self.channels.get(&id).map(|channel| &**channel)
    }

    /// The id of the channel with this kind and name.
    pub(crate) fn find(&self, kind: Kind, name: &str) -> Option<ChannelId> {
        self.names.get(kind.index())?.get(name)
    }

    /// Runs a function with exclusive access to a channel, and updates the accounting of memory and quotas.
    pub(crate) fn update_channel<T>(&mut self, id: ChannelId, change: impl FnOnce(&mut Channel) -> T) -> Option<T> {
        let channel = Arc::make_mut(self.channels.get_mut(&id)?);
        let before = ChannelMemory::of(channel);
        let usage = channel.quota_usage();

        let result = change(channel);

        let after = ChannelMemory::of(channel);
        self.channel_memory.replace(before, after);
        if (before.offsets == 0) != (after.offsets == 0) {
            self.kafka.track_offsets(channel);
        }
        self.quotas.replace(channel.quotas(), usage, channel.quota_usage());

        if let Some(released) = channel.take_released_objects() {
            for id in released {
                self.unused_objects.retire(id, self.time);
            }
        }
        Some(result)
    }

    /// All channels of a kind, in the order in which they were created, except the audit trail and partitions.
    pub fn channels(&self, kind: Kind) -> impl Iterator<Item = &Channel> {
        self.channel_slice(kind, ChannelId::default(), None).0
    }

    /// The part of [`Self::channels`] among the next `max` ids from `first` on, and the id at which the rest starts.
    pub fn channel_slice(
        &self,
        kind: Kind,
        first: ChannelId,
        max: Option<usize>,
    ) -> (impl Iterator<Item = &Channel>, Option<ChannelId>) {
        let ids = || self.names.get(kind.index()).into_iter().flat_map(move |names| names.ids_from(first));
        let own = ids().take(max.unwrap_or(usize::MAX)).filter(|id| *id != AUDIT_ID);
        let channels = own.filter_map(|id| self.channel_by_id(id)).filter(|channel| !channel.is_partition());

        (channels, max.and_then(|max| ids().nth(max)))
    }

    /// The channels of all kinds whose id is at least `first`, by id, except the audit trail and partitions.
    pub fn channels_from(&self, first: ChannelId) -> impl Iterator<Item = &Channel> {
        let channels = self.channels.range(first..).map(|(_, channel)| &**channel);
        channels.filter(|channel| channel.id() != AUDIT_ID && !channel.is_partition())
    }

    /// Returns the number of channels of all kinds, except the audit trail.
    #[must_use]
    pub fn channel_count(&self) -> u64 {
        self.channels.len() as u64 - u64::from(self.channels.contains_key(&AUDIT_ID))
    }

    /// Returns the number of delayed messages, including those of deleted channels.
    #[must_use]
    pub fn timer_count(&self) -> u64 {
        self.timers.count()
    }

    /// Returns when the first de-duplication key expires, in nanoseconds. From then on, [`Operation::ForgetKeys`] has
    /// memory to free.
    #[must_use]
    pub fn first_key_expiry(&self) -> Option<u64> {
        self.keys.dedup.first_expiry()
    }

    /// Returns the epoch and number of the last batch that was applied for node `origin`.
    #[must_use]
    pub fn last_batch(&self, origin: u64) -> Option<(u64, u64)> {
        self.origins.last(origin)
    }

    /// Returns up to `max` delayed messages to release at `now`. Also looks `ahead` nanoseconds into the future for
    /// evicted blocks that must be reloaded. It holds back the messages of a queue whose [`Channel::copy_bytes`] have
    /// reached `max_copy_bytes`.
    pub fn due(&mut self, now: u64, ahead: u64, max: usize, max_copy_bytes: u64) -> Due {
        let may_release =
            |id: ChannelId| self.channels.get(&id).is_none_or(|queue| queue.copy_bytes() < max_copy_bytes);

        self.timers.due(now, ahead, max, may_release)
    }

    /// Returns all delayed messages whose channel still exists and whose block is in memory, in no particular order.
    pub fn delayed(&self) -> impl Iterator<Item = Delayed> + '_ {
        let timers = self.timers.iter().filter(|timer| self.channels.contains_key(&timer.scheduled.channel));
        timers.map(Delayed::of)
    }

    /// Returns the delayed messages of a channel from position `from` on, out of at most `max_blocks` blocks.
    #[must_use]
    pub fn delayed_from(&self, id: ChannelId, from: DelayedPosition, reverse: bool, max_blocks: usize) -> DelayedPage {
        match self.channel_by_id(id) {
            Some(channel) if channel.totals().delayed > 0 => self.timers.walk(id, from, reverse, max_blocks),
            _ => DelayedPage::default(),
        }
    }

    /// Scans up to `max_channels` channels in id order, starting at `from`. Returns those that were created implicitly,
    /// are empty and have not been used since `before`, each with its last activity as [`Operation::DeleteIfIdle`]
    /// needs it. Also returns the id at which to resume, unless the scan is complete.
    #[must_use]
    pub fn idle(
        &self,
        from: ChannelId,
        before: u64,
        max_channels: usize,
    ) -> (Vec<(ChannelId, u64)>, Option<ChannelId>) {
        let idle = |channel: &Channel| self.is_disposable(channel) && channel.last_activity < before;
        let mut channels = self.channels.range(from..);
        let idle_channels = channels.by_ref().take(max_channels).filter(|(_, channel)| idle(channel));
        let found = idle_channels.map(|(id, channel)| (*id, channel.last_activity)).collect();
        (found, channels.next().map(|(id, _)| *id))
    }

    /// Takes a snapshot that can be encoded elsewhere while this state keeps changing. It costs one shared pointer per
    /// channel and per minute in which messages are due or expire. When one of those changes later, it is copied on
    /// write, block by block.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        // The channels contain their names, so the name index is rebuilt when the snapshot is restored.
        Snapshot::new(Self {
            limits: self.limits,
            entry: self.entry,
            time: self.time,
            channels: self.channels.clone(),
            names: Default::default(),
            timers: self.timers.clone(),
            expiries: self.expiries.clone(),
            origins: self.origins.clone(),
            channel_memory: self.channel_memory,
            documents: self.documents.clone(),
            keys: self.keys.clone(),
            quotas: self.quotas.clone(),
            kafka: self.kafka.clone(),
            unused_objects: self.unused_objects.clone(),
            first_sequences: self.first_sequences.clone(),
        })
    }

    /// Restores a state from a snapshot, keeping all blocks in memory. Never panics, whatever the input, and the chunk
    /// boundaries do not matter.
    pub fn restore(chunks: impl IntoIterator<Item = Bytes>) -> Result<Self, RestoreError> {
        let mut loader = SnapshotLoader::new(u64::MAX);
        chunks.into_iter().try_for_each(|chunk| loader.push(chunk))?;
        loader.finish()
    }

    /// Returns a hash that is equal for equal states and almost never equal otherwise.
    #[must_use]
    pub fn digest(&self) -> u64 {
        crate::state::digest::digest(self)
    }
}

fn response_to(batch: &BatchView<'_>, batch_outcome: BatchOutcome) -> BatchResponse {
    BatchResponse { origin: batch.origin, epoch: batch.epoch, number: batch.number, outcome: batch_outcome }
}
