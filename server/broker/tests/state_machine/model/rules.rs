//! The model of publishing, and of the other operations that channel rules use.

use kubemq_broker::{
    ChannelId, Deferral, DeliveryOrder, DropReason, Feature, KeyHash, Kind, Operation, OperationError, Outcome,
};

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
        let is_same = |key: &&Key| Some(key.channel) == existing && options.dedup.is_some_and(|it| it.key == key.hash);
        if let Some(first) = self.keys.iter().find(is_same).filter(|key| time < key.end) {
            return Ok(Outcome::Duplicate { time: first.start });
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

        let replaced = self.timers.iter().find(|it| Some(it.channel) == existing && key.is_some() && it.key == key);
        self.check_quotas(*kind, name.as_str(), size.saturating_sub(replaced.map_or(0, |timer| timer.size)), None)?;

        let id = self.find_or_create(at, *kind, name.as_str()).ok_or(OperationError::TooManyChannels)?;
        self.channel(id).last_activity = time;
        if let Some(dedup) = options.dedup {
            self.remember(Key { channel: id, hash: dedup.key, start: time, end: time + dedup.window_ms * MILLISECOND });
        }
        if let Some(key) = key {
            self.cancel(id, key);
        }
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
            });
            return Ok(Outcome::Scheduled { time, due });
        }
        self.channel(id).sent.0 += 1;
        self.channel(id).sent.1 += size;
        let copy = ModelCopy::fresh(time, *expiration_ms);
        let sweep_at = if is_queue { copy.expires_at } else { 0 };
        let sequence = self.store(id, at, size, (order != DeliveryOrder::Arrival).then_some(copy), order);
        self.channel(id).messages.last_mut().unwrap().sweep_at = sweep_at;
        Ok(Outcome::Stored { sequence, time })
    }

    /// Starts a window. Replacing an expired key also forgets the other expired keys of its shard, which the second
    /// word of a hash selects.
    fn remember(&mut self, key: Key) {
        let (time, hash, channel) = (self.time, key.hash, key.channel);
        let is_replacement = self.keys.iter().any(|old| (old.channel, old.hash) == (channel, hash));
        self.keys.push(key);
        if is_replacement {
            self.keys.retain(|key| key.hash.0[1] != hash.0[1] || time < key.end);
        }
    }

    /// Removes the delayed message that has this key. Returns how many there were.
    pub(super) fn cancel(&mut self, id: ChannelId, key: KeyHash) -> u64 {
        let count = self.timers.extract_if(.., |timer| timer.channel == id && timer.key == Some(key)).count();
        if count > 0 {
            self.channel(id).last_activity = self.time;
        }
        self.record_lost(id, DropReason::Canceled, count);
        count as u64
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
            || timers.any(|timer| timer.key.is_some() || timer.order != DeliveryOrder::Arrival)
            || messages.any(|message| message.not_before > 0 || message.order_in_force() != DeliveryOrder::Arrival)
    }
}
