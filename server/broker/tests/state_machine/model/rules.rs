//! The model of publishing, and of the other operations that channel rules use.

use kubemq_broker::{
    Arrival, ChannelId, Deferral, DeliveryOrder, DropReason, Feature, KeyHash, Kind, Operation, OperationError,
    Outcome, PublishOptions,
};

use super::jobs::full_key;
use super::topology::is_new;
use super::unique::Held;
use super::{Model, ModelCopy, Timer};

const MILLISECOND: u64 = 1_000_000;

/// A de-duplication key. It stays after its window until something forgets it.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub(super) channel: ChannelId,
    hash: KeyHash,
    start: u64,
    pub(crate) end: u64,
}

impl ModelCopy {
    /// Returns a message that counts as newly sent at `time`.
    pub(super) fn fresh(time: u64, expiration_ms: u64) -> Self {
        Self {
            receive_count: 0,
            time,
            expires_at: if expiration_ms == 0 { 0 } else { time + expiration_ms * MILLISECOND },
            rerouted_from: None,
            cleared_policy: false,
            fresh: true,
            has_expired: false,
            death: None,
        }
    }
}

impl Model {
    pub(super) fn require(&self, level: u32) -> Result<(), OperationError> {
        if self.level < level { Err(OperationError::Malformed) } else { Ok(()) }
    }

    pub(super) fn publish(&mut self, at: (u64, u16), operation: &Operation) -> Result<Outcome, OperationError> {
        let Operation::Publish { kind, channel: name, delay_ms, expiration_ms, options, message } = operation else {
            return Err(OperationError::Malformed);
        };
        let (time, size, is_queue) = (self.time, message.len() as u64, *kind == Kind::Queue);
        if !is_queue && *kind != Kind::EventsStore {
            return Err(OperationError::NotStored);
        }
        if options.is_some() {
            self.require(Feature::Rules.level())?;
        }
        let (options, existing) = (options.as_deref().copied().unwrap_or_default(), self.find(*kind, name.as_str()));
        if options.death.is_some() || options.due_at.is_some() {
            self.require(Feature::WorkControl.level())?;
        }
        if full_key(options.order).is_some() {
            self.require(Feature::Jobs.level())?;
        }
        if options.unique.is_some() {
            self.require(Feature::UniqueKeys.level())?;
        }
        if is_new(Arrival::Work(options.order)) || options.death.map(Arrival::DeadLetter).is_some_and(is_new) {
            self.require(Feature::Topology.level())?;
        }
        if is_queue && options.death.is_some() {
            let id = self.find_or_create(at, *kind, name.as_str()).ok_or(OperationError::TooManyChannels)?;
            self.channel(id).last_activity = time;
            self.channel(id).sent.0 += 1;
            self.channel(id).sent.1 += size;
            let copy = ModelCopy { cleared_policy: true, death: options.death, ..ModelCopy::fresh(time, 0) };
            return Ok(Outcome::Stored {
                sequence: self.store(id, at, size, Some(copy), DeliveryOrder::Arrival),
                time,
            });
        }
        if let Some(first) = existing.and_then(|id| self.duplicate_of(id, &options)) {
            return Ok(Outcome::Duplicate { time: first });
        }
        let (order, key) = if is_queue { (options.order, options.delay_key) } else { (DeliveryOrder::Arrival, None) };
        let stored = self.channels.iter().filter(|it| Some(it.id) == existing).flat_map(|it| &it.messages);
        let delayed = self.timers.iter().filter(|it| Some(it.channel) == existing && (key.is_none() || it.key != key));
        let is_too_many =
            options.max_messages.is_some_and(|max| (stored.clone().count() + delayed.count()) as u64 >= max);
        let is_too_large = options.max_bytes.is_some_and(|max| stored.map(|it| it.size).sum::<u64>() + size > max);
        if is_queue && (is_too_many || is_too_large) {
            return Err(OperationError::QueueFull);
        }
        if is_queue && self.is_key_full(existing, &options) {
            return Err(OperationError::KeyFull);
        }

        let replaced = self.timers.iter().find(|it| Some(it.channel) == existing && key.is_some() && it.key == key);
        self.check_quotas(*kind, name.as_str(), size.saturating_sub(replaced.map_or(0, |timer| timer.size)), None)?;

        let id = self.find_or_create(at, *kind, name.as_str()).ok_or(OperationError::TooManyChannels)?;
        self.channel(id).last_activity = time;
        if let Some(dedup) = options.dedup {
            self.remember(Key { channel: id, hash: dedup.key, start: time, end: time + dedup.window_ms * MILLISECOND });
        }
        let replaced = key.and_then(|key| self.remove_named(id, key));
        self.forget_unused_keys();
        let claim = options.dedup.map(|dedup| (dedup.key, time)).or(replaced.and_then(|timer| timer.claim));
        let unique = options.unique.filter(|_| is_queue).map(|it| Held::among(&self.unique_keys(id), it.key, time));
        let due = (time + delay_ms * MILLISECOND).max(options.due_at.filter(|_| is_queue).unwrap_or(0));
        if due > time {
            self.timers.push(Timer {
                level: self.level,
                due,
                body: at,
                channel: id,
                expiration_ms: *expiration_ms,
                size,
                order,
                key,
                claim: claim.filter(|_| key.is_some() && self.level >= Feature::UniqueKeys.level()),
                unique,
            });
            return Ok(Outcome::Scheduled { time, due });
        }
        self.channel(id).sent.0 += 1;
        self.channel(id).sent.1 += size;
        let copy = ModelCopy::fresh(time, *expiration_ms);
        let sweep_at = if is_queue { copy.expires_at } else { 0 };
        let sequence = self.store(id, at, size, (order != DeliveryOrder::Arrival).then_some(copy), order);
        self.last_message(id).sweep_at = sweep_at;
        self.last_message(id).unique = unique;
        Ok(Outcome::Stored { sequence, time })
    }

    /// Returns when the first message was stored, if a publish with these options is a duplicate.
    fn duplicate_of(&self, id: ChannelId, options: &PublishOptions) -> Option<u64> {
        let replaced =
            self.timers.iter().find(|it| it.channel == id && it.key.is_some() && it.key == options.delay_key);

        let own_hash = replaced.and_then(|timer| timer.claim).map(|(hash, _)| hash);
        let hash = options.dedup.map(|dedup| dedup.key).filter(|hash| Some(*hash) != own_hash);
        let window = self.keys.iter().find(|key| key.channel == id && Some(key.hash) == hash && self.time < key.end);

        let own_key = replaced.and_then(|timer| timer.unique).map(|held| held.key);
        let key = options.unique.filter(|it| it.is_checked && Some(it.key) != own_key).map(|it| it.key);
        let held = key.and_then(|key| self.unique_keys(id).into_iter().find(|held| held.key == key));

        window.map(|key| key.start).or(held.map(|held| held.since))
    }

    /// Forgets the de-duplication key that a canceled message has stored.
    pub(super) fn end_window(&mut self, timer: &Timer) {
        self.keys.retain(|key| key.channel != timer.channel || Some((key.hash, key.start)) != timer.claim);
    }

    /// Starts a window. Replacing a key also forgets the other expired keys of its shard, which the second
    /// word of a hash selects.
    fn remember(&mut self, key: Key) {
        let (time, hash, channel) = (self.time, key.hash, key.channel);
        let is_replacement = self.keys.iter().any(|old| (old.channel, old.hash) == (channel, hash));
        self.keys.retain(|old| (old.channel, old.hash) != (channel, hash));
        self.keys.push(key);
        if is_replacement {
            self.keys.retain(|key| key.hash.0[1] != hash.0[1] || time < key.end);
        }
    }

    /// Removes the delayed message that has this key.
    pub(super) fn remove_named(&mut self, id: ChannelId, key: KeyHash) -> Option<Timer> {
        let index = self.timers.iter().position(|timer| timer.channel == id && timer.key == Some(key))?;

        self.channel(id).last_activity = self.time;
        self.record_lost(id, DropReason::Canceled, 1);
        Some(self.timers.remove(index))
    }

    pub(super) fn defer(&mut self, id: ChannelId, items: &[Deferral]) {
        let Some(channel) = self.channels.iter_mut().find(|channel| channel.id == id) else { return };
        for item in items {
            let Some(message) = channel.messages.iter_mut().find(|it| it.sequence == item.sequence) else { continue };
            let counted = message.failed_deliveries + message.copy.as_ref().map_or(0, |copy| copy.receive_count);
            if item.deliveries > counted {
                message.failed_deliveries += item.deliveries - counted;
                channel.redelivered += 1;
            }
            if item.delay_ms > 0 {
                message.not_before = message.not_before.max(self.time + item.delay_ms * MILLISECOND);
            }
            channel.last_activity = self.time;
        }
    }

    /// Tries the members of an `AllOrNone` on a copy of the model. Returns why they must all be rejected.
    pub(super) fn try_all(&self, count: u16, following: &[Option<Operation>]) -> Result<(), OperationError> {
        self.require(Feature::Rules.level())?;
        let members = following.get(..count.into()).ok_or(OperationError::Malformed)?;
        let members: Vec<&Operation> =
            members.iter().map(Option::as_ref).collect::<Option<_>>().ok_or(OperationError::Malformed)?;
        if matches!(members.first(), Some(Operation::Route { .. })) {
            return self.try_routes(&members);
        }
        let (mut trial, mut destinations) = (self.clone(), Vec::new());
        // Any other reason comes before the channel limit.
        trial.limits.channels = u64::MAX;
        for (part, member) in (0..).zip(members) {
            match member {
                Operation::Publish { kind, channel, .. } if !destinations.contains(&(kind, channel)) => {
                    destinations.push((kind, channel));
                }
                _ => return Err(OperationError::Malformed),
            }
            trial.publish((0, part), member)?;
        }
        if trial.channels.len() as u64 > self.limits.channels { Err(OperationError::TooManyChannels) } else { Ok(()) }
    }

    /// Returns whether anything counts toward the memory limit of keys.
    pub(crate) fn has_keyed_state(&self) -> bool {
        let mut messages = self.channels.iter().flat_map(|channel| &channel.messages);
        let is_deleted = |timer: &Timer| self.channels.iter().all(|channel| channel.id != timer.channel);
        // Deleting a queue frees its keys, except those that an earlier level stored without their queue.
        let is_freed = |timer: &Timer| {
            is_deleted(timer)
                && self.level >= Feature::WorkControl.level()
                && (timer.key.is_some() || timer.level >= Feature::WorkControl.level())
        };
        let mut timers = self.timers.iter().filter(|timer| !is_freed(timer));
        !self.keys.is_empty()
            || self.channels.iter().any(|channel| !self.unique_keys(channel.id).is_empty())
            || timers.any(|timer| timer.key.is_some() || timer.order != DeliveryOrder::Arrival)
            || messages.any(|message| {
                message.ready_at() > 0 || message.lease.is_some() || message.order_in_force() != DeliveryOrder::Arrival
            })
    }
}
