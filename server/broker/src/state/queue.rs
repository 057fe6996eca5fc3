//! Implements the operations on channels and their stored messages. Each one is atomic, and references to messages or
//! channels that no longer exist have no effect.

use std::sync::Arc;

use super::audit::AUDIT_ID;
use super::memory::ChannelMemory;
use super::{ApplyContext, State, jobs, kafka};
use crate::catalog::Documents;
use crate::channel::{Channel, Removed};
use crate::channel_documents::ARGUMENTS_DOCUMENT;
use crate::copies::MessageCopy;
use crate::effect::{Effect, OperationError, Outcome};
use crate::keys::{HeldKey, Holder};
use crate::levels::Feature;
use crate::name::{ChannelId, Kind, Name};
use crate::operation::{Deferral, DropReason, MoveItem, MoveMode};
use crate::options::Arrival;
use crate::quota::QuotaUsage;
use crate::reference::Reference;
use crate::sequences::Sequences;

/// The channel that an operation stores messages in.
#[derive(Clone, Copy)]
pub(crate) struct Destination<'a> {
    pub(crate) kind: Kind,
    pub(crate) name: &'a Name,
}

impl State {
    pub(crate) fn find_or_create(
        &mut self,
        at: Reference,
        kind: Kind,
        name: &Name,
        context: &mut ApplyContext,
    ) -> Result<ChannelId, OperationError> {
        if let Some(id) = self.find(kind, name.as_str()) {
            return Ok(id);
        }

        let id = if self.is_audit_trail(kind, name) { AUDIT_ID } else { self.new_channel_id(at, context)? };
        let name: Arc<str> = Arc::from(name.as_str());
        let mut channel = Channel::new(id, kind, Arc::clone(&name), context.time);
        if kind == Kind::EventsStore {
            channel.start_at(self.first_sequences.take(&name));
        }
        channel.explicit = id == AUDIT_ID;
        channel.set_quotas(self.quotas_for(kind, &name));

        self.quotas.replace(channel.quotas(), QuotaUsage::default(), channel.quota_usage());
        self.channel_memory.replace(ChannelMemory::default(), ChannelMemory::of(&channel));
        self.channels.insert(id, Arc::new(channel));
        if let Some(names) = self.names.get_mut(kind.index()) {
            names.insert(&name, id);
        }

        context.effects.push(Effect::Created { channel: id, kind, name });
        Ok(id)
    }

    fn new_channel_id(&self, at: Reference, context: &mut ApplyContext) -> Result<ChannelId, OperationError> {
        if self.channel_count() >= self.limits.channels {
            return Err(OperationError::TooManyChannels);
        }
        // The id is unique, because no two operations share both entry and part. The steps of a chain do, so only one
        // of them may create a channel.
        let id = ChannelId(at.word());
        if context.created.replace(id) == Some(id) { Err(OperationError::Malformed) } else { Ok(id) }
    }

    /// Records when the newest message of a queue expires. Stored events are removed by retention instead.
    pub(crate) fn track_expiry(&mut self, id: ChannelId, sequence: u64, at: u64) {
        if at > 0
            && let Some(queue) = self.channels.get(&id).filter(|channel| channel.kind() == Kind::Queue)
        {
            self.expiries.add(id, sequence, at);
            if queue.documents().get(ARGUMENTS_DOCUMENT).is_some() {
                self.expiries.announce(id, sequence, at);
            }
        }
    }

    /// Stores a copy in a channel. Returns its sequence, or `None` if the channel does not exist.
    pub(crate) fn store_copy(
        &mut self,
        id: ChannelId,
        copy: MessageCopy,
        change: impl FnOnce(&mut Channel),
    ) -> Option<u64> {
        let sweep_at = copy.sweep_at();
        let sequence = self.update_channel(id, |channel| {
            channel.last_activity = copy.time;
            change(channel);
            channel.store_copy(copy)
        })?;
        self.track_expiry(id, sequence, sweep_at);
        Some(sequence)
    }

    /// Settles ranges of one channel. The callback updates the channel's counters.
    fn settle(
        &mut self,
        id: ChannelId,
        ranges: impl Iterator<Item = (u64, u64)>,
        context: &mut ApplyContext,
        update_totals: impl FnOnce(&mut Channel, &Removed),
    ) -> u64 {
        let mut removed = Removed::default();
        self.update_channel(id, |channel| {
            for (first, last) in ranges {
                channel.settle(first, last, &mut removed);
            }
            if removed.count > 0 {
                channel.last_activity = context.time;
                update_totals(channel, &removed);
            }
        });

        let settled = removed.count;
        self.keys.unique.settle(id, &removed.sequences);
        context.report_removed(id, removed);
        settled
    }

    pub(crate) fn ack(&mut self, id: ChannelId, sequences: &Sequences, context: &mut ApplyContext) -> Outcome {
        let ranges = sequences.ranges().iter().copied();
        let count =
            self.settle(id, ranges, context, |channel, removed| channel.count_settled(removed.count, removed.bytes));
        Outcome::Settled { count }
    }

    pub(crate) fn drop_messages(
        &mut self,
        id: ChannelId,
        sequences: &Sequences,
        reason: DropReason,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        // The reasons from `Overflow` on are unknown to nodes below this level.
        if reason >= DropReason::Overflow {
            self.documents.require(Feature::Rules)?;
        }
        if reason == DropReason::Rejected {
            self.documents.require(Feature::Topology)?;
        }

        let ranges = sequences.ranges().iter().copied();
        let count = self.settle(id, ranges, context, |channel, removed| match reason {
            DropReason::Expired => channel.totals.expired = channel.totals.expired.saturating_add(removed.count),
            _ => channel.count_settled(removed.count, removed.bytes),
        });

        if reason != DropReason::Expired {
            self.count_unprocessed(id, count);
        }
        self.report_lost(id, reason, count, context);
        Ok(Outcome::Settled { count })
    }

    /// Counts settled messages that no consumer acknowledged. Members below level 5 do not, so it starts there.
    fn count_unprocessed(&mut self, id: ChannelId, count: u64) {
        if count > 0 && self.documents.supports(Feature::UnprocessedCounts) {
            self.update_channel(id, |channel| {
                channel.totals.unprocessed = channel.totals.unprocessed.saturating_add(count);
            });
        }
    }

    /// Reports queue messages that were removed without being processed. Removed events are not reported.
    pub(crate) fn report_lost(&self, id: ChannelId, reason: DropReason, count: u64, context: &mut ApplyContext) {
        if let Some(channel) = self.channels.get(&id).filter(|channel| channel.kind() == Kind::Queue && count > 0) {
            context.effects.push(Effect::Lost { queue: Arc::clone(channel.name()), reason, count });
        }
    }

    pub(crate) fn fail_delivery(&mut self, id: ChannelId, sequences: &Sequences, context: &ApplyContext) -> Outcome {
        self.update_channel(id, |channel| {
            let ranges = sequences.ranges().iter();
            let count: u64 = ranges.map(|(first, last)| channel.count_failed_delivery(*first, *last)).sum();
            if count > 0 {
                channel.last_activity = context.time;
                channel.totals.redelivered = channel.totals.redelivered.saturating_add(count);
            }
        });
        Outcome::Recorded
    }

    pub(crate) fn defer(&mut self, id: ChannelId, items: &[Deferral], time: u64) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::Rules)?;
        self.update_channel(id, |channel| items.iter().for_each(|item| channel.defer(*item, time)));
        Ok(Outcome::Recorded)
    }

    pub(crate) fn purge(
        &mut self,
        kind: Kind,
        name: &Name,
        upto: u64,
        in_flight: &Sequences,
        context: &mut ApplyContext,
    ) -> Outcome {
        let Some(id) = self.find(kind, name.as_str()) else { return Outcome::Purged { count: 0 } };
        let ranges = purge_ranges(upto, in_flight);
        let count =
            self.settle(id, ranges, context, |channel, removed| channel.count_settled(removed.count, removed.bytes));
        self.count_unprocessed(id, count);
        self.report_lost(id, DropReason::Purged, count, context);
        Outcome::Purged { count }
    }

    pub(crate) fn move_to(
        &mut self,
        at: Reference,
        from: ChannelId,
        to: Destination<'_>,
        mode: MoveMode,
        items: &[MoveItem],
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        let Destination { kind, name } = to;
        if !kind.is_stored() {
            return Err(OperationError::NotStored);
        }
        self.kafka().check_writable(to.kind, to.name)?;
        require_move_features(&self.documents, mode, items)?;

        let Some(source) = self.channels.get(&from) else { return Ok(Outcome::Moved { count: 0 }) };
        // A move with nothing to move does not create the destination channel.
        if !items.iter().any(|item| source.is_unsettled(item.sequence)) {
            return Ok(Outcome::Moved { count: 0 });
        }

        self.admit_move(source, to, mode, items)?;

        let end = source.next_sequence();
        let key_waits = jobs::key_waits(source, items);
        let target = self.find_or_create(at, kind, name, context)?;
        // A message that returns to its own queue counts as neither sent nor settled.
        let returned = mode == MoveMode::Return && target == from;

        let mut removed = Removed::default();
        let mut count = 0;
        // Ignore sequences that this move itself assigns, which happens when source and destination are the same
        // channel.
        for item in items.iter().filter(|item| item.sequence < end) {
            let Some(copy) = self.take_copy(from, item, mode, context.time, &mut removed) else { continue };
            count += 1;
            let bytes = u64::from(copy.bytes);
            let stored = self.store_copy(target, copy, |channel| {
                if !returned {
                    channel.count_sent(bytes);
                }
            });
            if let Some(sequence) = stored.filter(|_| kind == Kind::Queue) {
                let own_key = || self.keys.unique.key_of(from, Holder::Stored(item.sequence)).filter(|_| returned);
                let held = item.unique_key.or_else(own_key).map(|key| HeldKey { key, since: context.time });
                self.keys.unique.add(target, Holder::Stored(sequence), held);
            }
        }

        self.keys.unique.settle(from, &removed.sequences);
        self.update_channel(from, |channel| {
            channel.last_activity = context.time;
            key_waits.into_iter().for_each(|(key, end)| channel.jobs.postpone_key(key, end));
            if !returned {
                channel.count_settled(count, removed.bytes);
            }
            count_moved(channel, mode, count);
        });
        if !returned {
            self.count_unprocessed(from, count);
        }

        context.report_removed(from, removed);
        context.mark_ready(target);
        Ok(Outcome::Moved { count })
    }

    /// Removes one message from its channel and returns the copy to store.
    fn take_copy(
        &mut self,
        from: ChannelId,
        item: &MoveItem,
        mode: MoveMode,
        time: u64,
        removed: &mut Removed,
    ) -> Option<MessageCopy> {
        let source = self.channels.get(&from)?;
        let before = source.copy(item.sequence);
        let (body, bytes) = source.body_to_move(item)?;

        let was_cleared = before.is_some_and(|copy| copy.cleared_policy);
        let (rerouted_from, cleared_policy) = match mode {
            MoveMode::Return | MoveMode::Transfer => {
                (before.and_then(|copy| copy.rerouted_from().cloned()), was_cleared)
            }
            MoveMode::DeadLetter | MoveMode::Expired => (Some(Arc::clone(source.name())), true),
            MoveMode::Requeue => (None, was_cleared),
            MoveMode::Redrive => (None, false),
        };

        // The delivery order survives any move. The record of a death survives only a return or a transfer.
        let keeps_origin = matches!(mode, MoveMode::Return | MoveMode::Transfer);
        let kept = before.map(MessageCopy::arrival).filter(|arrival| keeps_origin || arrival.death().is_none());
        let arrival: Arrival = item.arrival.or(kept).unwrap_or_default();

        let copy = MessageCopy {
            expires_at: item.expires_at,
            receive_count: item.receive_count,
            cleared_policy: cleared_policy || arrival.death().is_some(),
            fresh: matches!(mode, MoveMode::Requeue | MoveMode::Redrive),
            has_expired: mode == MoveMode::Expired || keeps_origin && before.is_some_and(|copy| copy.has_expired),
            ..MessageCopy::new(body, bytes, time, arrival).with_source(rerouted_from)
        };

        self.update_channel(from, |channel| channel.settle(item.sequence, item.sequence, removed));
        Some(copy)
    }

    pub(crate) fn create(
        &mut self,
        at: Reference,
        kind: Kind,
        name: &Name,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        if kind == Kind::Exchange {
            self.documents.require(Feature::Topology)?;
        }
        self.admit_channel(Destination { kind, name })?;

        let new = self.find(kind, name.as_str()).is_none();
        let id = self.find_or_create(at, kind, name, context)?;
        self.update_channel(id, |channel| {
            channel.explicit = true;
            channel.last_activity = context.time;
        });
        Ok(Outcome::Created { channel: id, new })
    }

    pub(crate) fn delete(&mut self, kind: Kind, name: &Name, context: &mut ApplyContext) -> Outcome {
        let existed = match self.find(kind, name.as_str()) {
            Some(id) => self.remove(id, context),
            None => false,
        };
        Outcome::Deleted { existed }
    }

    pub(crate) fn delete_if_idle(&mut self, id: ChannelId, last_activity: u64, context: &mut ApplyContext) -> Outcome {
        let Some(channel) = self.channels.get(&id) else { return Outcome::Deleted { existed: false } };
        if !self.is_disposable(channel) || channel.last_activity != last_activity {
            return Outcome::Kept;
        }

        if channel.kind() == Kind::EventsStore && self.documents.supports(Feature::KeptSequences) {
            self.first_sequences.keep(channel.name(), channel.next_sequence());
        }
        Outcome::Deleted { existed: self.remove(id, context) }
    }

    /// Whether a channel was created implicitly and holds nothing, not even documents or de-duplication keys.
    pub(crate) fn is_disposable(&self, channel: &Channel) -> bool {
        !channel.explicit
            && channel.is_empty()
            && channel.documents().is_empty()
            && !self.keys.dedup.has_keys(channel.id())
    }

    pub(super) fn remove(&mut self, id: ChannelId, context: &mut ApplyContext) -> bool {
        let remaining = self.channels.get(&id).map_or(0, |channel| channel.waiting() + channel.totals().delayed);
        self.report_lost(id, DropReason::Deleted, remaining, context);
        let Some(channel) = self.channels.remove(&id) else { return false };
        self.channel_memory.replace(ChannelMemory::of(&channel), ChannelMemory::default());
        self.kafka.with_offsets.remove(&id);
        self.quotas.replace(channel.quotas(), channel.quota_usage(), QuotaUsage::default());
        if let Some(names) = self.names.get_mut(channel.kind().index()) {
            names.remove(channel.name());
        }
        self.keys.dedup.forget_channel(id);
        self.keys.unique.forget_channel(id);
        for object in channel.packs().objects() {
            self.unused_objects.retire(object.id, self.time);
        }
        if channel.kind() == Kind::EventsStore {
            kafka::remove_topic(self, &channel, context);
        }
        if channel.totals().delayed > 0 {
            self.forget_deleted_delays();
        }
        if !channel.documents().is_empty() {
            context.effects.push(Effect::DeclarationsChanged);
        }
        context.ready.retain(|ready| *ready != id);
        context.effects.push(Effect::Deleted { channel: id });
        true
    }

    /// Frees the keys of the delayed messages of deleted queues. Below level 5, they stay until the messages are due.
    fn forget_deleted_delays(&mut self) {
        if self.documents.supports(Feature::DelayKeyCleanup) {
            self.keys.delayed.retain_channels(|id| self.channels.contains_key(&id));
        }
    }

    /// Raises the protocol level.
    pub(crate) fn raise(&mut self, level: u32) -> Outcome {
        self.documents.raise(level);
        self.forget_deleted_delays();
        super::quotas::count_quotas(self);
        Outcome::Recorded
    }
}

/// Counts the messages that a move has taken from `channel` as redelivered or dead-lettered.
fn count_moved(channel: &mut Channel, mode: MoveMode, count: u64) {
    match mode {
        MoveMode::Return => channel.totals.redelivered = channel.totals.redelivered.saturating_add(count),
        MoveMode::DeadLetter | MoveMode::Expired => {
            channel.totals.dead_lettered = channel.totals.dead_lettered.saturating_add(count);
        }
        MoveMode::Requeue | MoveMode::Redrive | MoveMode::Transfer => {}
    }
}

/// Checks that the protocol level allows a move.
fn require_move_features(documents: &Documents, mode: MoveMode, items: &[MoveItem]) -> Result<(), OperationError> {
    match mode {
        MoveMode::Return | MoveMode::DeadLetter | MoveMode::Requeue => {}
        MoveMode::Redrive | MoveMode::Transfer => documents.require(Feature::Redrives)?,
        MoveMode::Expired => documents.require(Feature::Rules)?,
    }
    if items.iter().any(|item| item.arrival.is_some()) {
        documents.require(Feature::Arrivals)?;
    }
    if items.iter().any(|item| item.arrival.is_some_and(|arrival| arrival.order().full_key().is_some())) {
        documents.require(Feature::Jobs)?;
    }
    if items.iter().any(|item| item.arrival.is_some_and(Arrival::needs_topology)) {
        documents.require(Feature::Topology)?;
    }
    if items.iter().any(|item| item.unique_key.is_some()) {
        documents.require(Feature::UniqueKeys)?;
    }
    Ok(())
}

/// Returns the inclusive ranges from 1 to `upto`, excluding the messages in flight.
fn purge_ranges(upto: u64, in_flight: &Sequences) -> impl Iterator<Item = (u64, u64)> + '_ {
    let mut from = 1_u64;
    let holes = in_flight.ranges().iter().copied().chain([(u64::MAX, u64::MAX)]);
    holes.filter_map(move |(first, last)| {
        let range = (from, first.saturating_sub(1).min(upto));
        from = from.max(last.saturating_add(1));
        (range.0 <= range.1).then_some(range)
    })
}
