//! Publishing: the checks that a message must pass, storing or delaying it, and releasing or canceling delayed ones.

use std::sync::Arc;

use bytes::Bytes;

use super::queue::Destination;
use super::{ApplyContext, State, kafka, route};
use crate::channel::Channel;
use crate::copies::MessageCopy;
use crate::effect::{BlockKey, Effect, OperationError, Outcome};
use crate::keys::{HeldKey, Holder};
use crate::levels::Feature;
use crate::name::{ChannelId, Kind, Name};
use crate::operation::{DropReason, Operation};
use crate::options::{Arrival, Cause, DeliveryOrder, KeyHash, PublishOptions};
use crate::quota_table::Growth;
use crate::reference::Reference;
use crate::timer::{Scheduled, Timer, TimerRef, after};
use crate::timers::Released;

/// How a message arrives in one channel, with its size in its place.
#[derive(Clone, Copy)]
pub(crate) struct Incoming<'a> {
    pub(crate) kind: Kind,
    pub(crate) delay_ms: u64,
    pub(crate) expiration_ms: u64,
    /// Whether that TTL differs from the one that is read with the body.
    pub(crate) has_own_expiration: bool,
    pub(crate) bytes: u32,
    pub(crate) options: Option<&'a PublishOptions>,
    /// The queue that a dead letter died in, unless its tags say so.
    pub(crate) died_in: Option<&'a Arc<str>>,
}

impl<'a> Incoming<'a> {
    /// Returns `None` for any operation but a publish.
    pub(crate) fn of(operation: &'a Operation) -> Option<(Destination<'a>, Self)> {
        let Operation::Publish { kind, channel, delay_ms, expiration_ms, options, message } = operation else {
            return None;
        };

        let incoming = Self {
            kind: *kind,
            delay_ms: *delay_ms,
            expiration_ms: *expiration_ms,
            has_own_expiration: false,
            bytes: u32::try_from(message.len()).unwrap_or(u32::MAX),
            options: options.as_deref(),
            died_in: None,
        };
        Some((Destination { kind: *kind, name: channel }, incoming))
    }

    fn queue_options(self) -> Option<&'a PublishOptions> {
        self.options.filter(|_| self.kind == Kind::Queue)
    }

    /// Makes the checks that the options ask for. For a duplicate, returns when the first message was stored.
    pub(super) fn check_options(
        self,
        state: &State,
        channel: Option<&Channel>,
        time: u64,
    ) -> Result<Option<u64>, OperationError> {
        let Some(options) = self.options else { return Ok(None) };
        state.documents.require(options.feature())?;
        // A dead letter is exempt from de-duplication and from the queue's bounds.
        if options.death.is_some() && self.kind == Kind::Queue {
            return Ok(None);
        }

        let id = channel.map(Channel::id);
        // A retry of a stored message succeeds even if the queue has filled up since.
        let first = id.and_then(|id| state.keys.duplicate_of(id, options, time));
        if first.is_some() || self.kind != Kind::Queue {
            return Ok(first);
        }

        // A delayed message that this one replaces does not count against `max_messages`.
        let replaced = id.zip(options.delay_key).and_then(|(id, key)| state.keys.delayed.find(id, key));
        let others = channel.map_or(0, |channel| channel.waiting().saturating_add(channel.totals().delayed));
        let others = others.saturating_sub(u64::from(replaced.is_some()));
        let bytes = channel.map_or(0, Channel::waiting_bytes).saturating_add(u64::from(self.bytes));

        let is_full =
            options.max_messages.is_some_and(|max| others >= max) || options.max_bytes.is_some_and(|max| bytes > max);
        if is_full {
            return Err(OperationError::QueueFull);
        }

        let Some((key, max)) = options.order.full_key().zip(options.max_messages_per_key) else { return Ok(None) };
        let replaces_own = replaced.is_some_and(|timer| state.keys.delayed.order(&timer).key() == Some(key));
        let of_key = channel.map_or(0, |channel| channel.jobs.key_messages(key)).saturating_sub(replaces_own.into());
        if of_key >= max { Err(OperationError::KeyFull) } else { Ok(None) }
    }

    /// Returns the bytes that the message adds to the quotas of its channel, unless no quota can reject it.
    #[inline]
    pub(super) fn quota_bytes(self, state: &State, id: Option<ChannelId>) -> Option<u64> {
        if state.quotas.is_empty() || self.queue_options().is_some_and(|options| options.death.is_some()) {
            return None;
        }

        let delay_key = self.queue_options().and_then(|options| options.delay_key);
        let replaced = id.zip(delay_key).and_then(|(id, key)| state.keys.delayed.find(id, key));
        Some(self.bytes.saturating_sub(replaced.map_or(0, |timer| timer.scheduled.bytes)).into())
    }
}

impl State {
    pub(crate) fn publish(
        &mut self,
        at: Reference,
        operation: &Operation,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        let (to, message) = Incoming::of(operation).ok_or(OperationError::Malformed)?;
        if let Some(first) = self.admit(to, message, context.time)? {
            return Ok(Outcome::Duplicate { time: first });
        }

        let existing = self.find(to.kind, to.name.as_str());
        if let Some(bytes) = message.quota_bytes(self, existing) {
            self.quotas.check(&[self.growth(to, existing, bytes)])?;
        }

        let id = match existing {
            Some(id) => id,
            None => self.find_or_create(at, to.kind, to.name, context)?,
        };
        self.store_admitted(at, id, message, context)
    }

    /// Stores or delays a message that has passed all checks.
    #[inline]
    pub(super) fn store_admitted(
        &mut self,
        at: Reference,
        id: ChannelId,
        message: Incoming<'_>,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        let time = context.time;
        let queue_options = message.queue_options();
        if let Some(death) = queue_options.and_then(|options| options.death) {
            let copy = MessageCopy {
                has_expired: message.died_in.is_some() && death.cause == Cause::Expired,
                ..MessageCopy::new(at, message.bytes, time, Arrival::DeadLetter(death))
                    .with_source(message.died_in.cloned())
            };
            let sequence = self.store_copy(id, copy, |channel| channel.count_sent(u64::from(message.bytes)));
            context.mark_ready(id);
            return sequence.map(|sequence| Outcome::Stored { sequence, time }).ok_or(OperationError::TooManyChannels);
        }

        let claim = message.options.and_then(|options| self.keys.claim_window(id, options, time));
        let claim = claim.filter(|_| self.documents.supports(Feature::UniqueKeys));
        let unique = queue_options.and_then(|options| options.unique).map(|it| HeldKey { key: it.key, since: time });
        let order = queue_options.map(|options| options.order).unwrap_or_default();
        let delay_key = queue_options.and_then(|options| options.delay_key);
        if let Some(replaced) = delay_key.and_then(|key| self.keys.delayed.find(id, key)) {
            self.remove_timer(&replaced.scheduled.reference(replaced.key()), context);
        }

        let Incoming { delay_ms, expiration_ms, bytes, .. } = message;
        if let Some(due) = self.due_time(id, delay_ms, queue_options.and_then(|options| options.due_at), time) {
            let timer = Timer { due, body: at, scheduled: Scheduled::new(id, expiration_ms, bytes) };
            // In a real log, references only increase, so this check never fails. With other input, a duplicate or
            // out-of-order timer is ignored.
            if self.timers.can_append(&timer) {
                self.schedule(timer, order, context);
                self.keys.delayed.add(timer, order, delay_key, self.documents.supports(Feature::DelayKeyCleanup));
                self.keys.delayed.set_claim(id, delay_key, claim);
                self.keys.unique.add(id, Holder::Delayed(at), unique);
            }
            return Ok(Outcome::Scheduled { time, due: timer.due });
        }

        let expires_at = if expiration_ms == 0 { 0 } else { after(time, expiration_ms) };
        // A run has no room for a delivery order or a TTL of its own, so a message with one is indexed individually.
        let sequence = if order == DeliveryOrder::Arrival && !message.has_own_expiration {
            self.store_in_run(id, at, bytes, context).inspect(|sequence| self.track_expiry(id, *sequence, expires_at))
        } else {
            let copy = MessageCopy { expires_at, ..MessageCopy::new(at, bytes, time, Arrival::Work(order)) };
            self.store_copy(id, copy, |channel| channel.count_sent(u64::from(bytes)))
        };
        let sequence = sequence.ok_or(OperationError::TooManyChannels)?;

        self.keys.unique.add(id, Holder::Stored(sequence), unique);
        if message.kind == Kind::EventsStore {
            kafka::index_event(self, id, at, bytes, message.options.and_then(|options| options.record), context);
        }
        context.mark_ready(id);
        Ok(Outcome::Stored { sequence, time })
    }

    /// Returns when a message that is published at `time` is due, or `None` if it is stored at once.
    #[inline]
    fn due_time(&self, id: ChannelId, delay_ms: u64, due_at: Option<u64>, time: u64) -> Option<u64> {
        let Some(due_at) = due_at else { return (delay_ms > 0).then(|| after(time, delay_ms)) };
        let due = due_at.max(after(time, delay_ms));
        // A message whose time has just passed must not overtake those with the same time that await their release.
        let may_overtake = || {
            self.channel_by_id(id).is_some_and(|channel| channel.totals().delayed > 0) && self.timers.may_be_due(time)
        };
        (due > time || may_overtake()).then_some(due)
    }

    /// Makes every check of a publish except those of the quotas and the channel limit. For a duplicate, returns when
    /// the first message was stored.
    fn admit(&self, to: Destination<'_>, message: Incoming<'_>, time: u64) -> Result<Option<u64>, OperationError> {
        if !to.kind.is_stored() {
            return Err(OperationError::NotStored);
        }
        self.kafka().check_writable(to.kind, to.name)?;

        if message.options.is_none() {
            return Ok(None);
        }
        message.check_options(self, self.channel(to.kind, to.name.as_str()), time)
    }

    /// Checks that the `count` operations at the start of `following` are publishes or routes to different channels, and
    /// that all of them will succeed.
    pub(crate) fn admit_all(&self, count: u16, following: &[Bytes], time: u64) -> Result<(), OperationError> {
        self.documents.require(Feature::Rules)?;
        let members = following.get(..usize::from(count)).ok_or(OperationError::Malformed)?;
        let members: Vec<Operation> = members.iter().map(Operation::decode).collect::<Result<_, _>>()?;
        if matches!(members.first(), Some(Operation::Route { .. })) {
            return route::admit_all(self, members, time);
        }

        let mut destinations = Vec::with_capacity(members.len());
        let mut growths: Vec<Growth> = Vec::new();
        let mut new_channels = 0;
        for member in &members {
            let (to, message) = Incoming::of(member).ok_or(OperationError::Malformed)?;
            let Destination { kind, name } = to;
            if destinations.contains(&(kind, name)) {
                return Err(OperationError::Malformed);
            }
            destinations.push((kind, name));

            let id = self.find(kind, name.as_str());
            if self.admit(to, message, time)?.is_none() && !self.quotas.is_empty() {
                // A dead letter is never rejected, but it takes space from the members after it.
                let checked = message.quota_bytes(self, id).map(|bytes| self.growth(to, id, bytes));
                if let Some(growth) = checked {
                    self.quotas.check_after(&growths, &[growth])?;
                }
                growths.push(checked.unwrap_or_else(|| self.growth(to, id, message.bytes.into())));
            }
            new_channels += u64::from(id.is_none());
        }
        let has_room = new_channels == 0 || self.channel_count() + new_channels <= self.limits.channels;
        if has_room { Ok(()) } else { Err(OperationError::TooManyChannels) }
    }

    /// Stores a message that needs no state of its own. Returns its sequence, or `None` if the channel does not exist.
    fn store_in_run(&mut self, id: ChannelId, body: Reference, bytes: u32, context: &mut ApplyContext) -> Option<u64> {
        let (sequence, sealed) = self.update_channel(id, |channel| {
            channel.last_activity = context.time;
            channel.count_sent(u64::from(bytes));
            channel.store(body, bytes)
        })?;
        if let Some(block) = sealed {
            let key = BlockKey::Runs { channel: id, first_sequence: block.first_sequence };
            context.effects.push(Effect::Sealed { key, block: block.bytes });
        }
        Some(sequence)
    }

    fn schedule(&mut self, timer: Timer, order: DeliveryOrder, context: &mut ApplyContext) {
        self.update_channel(timer.scheduled.channel, |channel| {
            channel.last_activity = context.time;
            channel.totals.delayed = channel.totals.delayed.saturating_add(1);
            channel.add_delayed_bytes(timer.scheduled.bytes);
            if let Some(key) = order.full_key() {
                channel.jobs.add_message(key);
            }
        });
        if let Some((key, block)) = self.timers.add(timer) {
            context.effects.push(Effect::Sealed { key, block });
        }
        context.due = Some(context.due.map_or(timer.due, |due| due.min(timer.due)));
    }

    /// Removes a delayed message. Returns its timer and its delivery order, or `None` if it is already gone. The caller
    /// takes it out of the count of its key.
    fn unschedule(&mut self, timer: &TimerRef, context: &mut ApplyContext) -> Option<(Timer, DeliveryOrder)> {
        let Released { timer, dropped } = self.timers.release(timer)?;
        context.effects.extend(dropped.map(|key| Effect::Dropped { key }));
        Some((timer, self.keys.delayed.remove(&timer)))
    }

    /// Stores those of `timers` that are due at `due_by` or earlier.
    pub(crate) fn release(&mut self, timers: &[TimerRef], due_by: u64, context: &mut ApplyContext) -> Outcome {
        let time = context.time;
        let mut count = 0;

        for timer in timers.iter().filter(|timer| timer.due <= due_by) {
            let Some((timer, order)) = self.unschedule(timer, context) else { continue };
            let Scheduled { channel, expiration, bytes } = timer.scheduled;
            // The time to live starts when the delay ends.
            let expires_at = expiration.expires_at(time);
            let copy = MessageCopy { expires_at, ..MessageCopy::new(timer.body, bytes, time, Arrival::Work(order)) };
            let stored = self.store_copy(channel, copy, |channel| {
                channel.count_delay_ended(bytes);
                channel.count_sent(u64::from(bytes));
            });

            // The key forgets its wait if it has no message for a moment, so the copy is counted first.
            if let Some(key) = order.full_key() {
                self.update_channel(channel, |channel| channel.jobs.remove_message(key));
            }

            // If the channel has been deleted, the timer was all that remained of the message.
            if let Some(sequence) = stored {
                let unique = self.keys.unique.take_delayed(channel, timer.body);
                self.keys.unique.add(channel, Holder::Stored(sequence), unique);
                count += 1;
                context.mark_ready(channel);
            }
        }

        Outcome::Released { count }
    }

    pub(crate) fn cancel(
        &mut self,
        queue: &Name,
        key: KeyHash,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::Rules)?;
        let timer = self.find(Kind::Queue, queue.as_str()).and_then(|id| self.keys.delayed.find(id, key));
        let canceled = timer.is_some_and(|timer| self.cancel_timer(&timer.scheduled.reference(timer.key()), context));
        Ok(Outcome::Settled { count: u64::from(canceled) })
    }

    /// Removes a delayed message so that it can be sent again. Returns whether it was still delayed.
    pub(super) fn cancel_timer(&mut self, timer: &TimerRef, context: &mut ApplyContext) -> bool {
        self.keys.end_window(timer);
        self.remove_timer(timer, context)
    }

    /// Removes a delayed message and reports it as canceled. Returns whether it was still delayed.
    pub(super) fn remove_timer(&mut self, timer: &TimerRef, context: &mut ApplyContext) -> bool {
        let Some((timer, order)) = self.unschedule(timer, context) else { return false };
        let id = timer.scheduled.channel;
        self.keys.unique.take_delayed(id, timer.body);
        self.update_channel(id, |channel| {
            channel.last_activity = context.time;
            channel.count_delay_ended(timer.scheduled.bytes);
            if let Some(key) = order.full_key() {
                channel.jobs.remove_message(key);
            }
        });
        self.report_lost(id, DropReason::Canceled, 1, context);
        true
    }
}
