//! A naive reference model of the broker: plain lists of messages with linear search. It implements the meaning of each
//! operation independently of the core's data structures.

mod cursors;
mod end_delays;
mod jobs;
mod quotas;
mod rules;
mod topology;
mod unique;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kubemq_broker::{
    Arrival, BatchOutcome, ChannelId, ChannelLimits, Death, DeliveryOrder, DropReason, Effect, FIRST_LEVEL, Feature,
    KeyHash, Kind, Lease, Limits, MoveMode, Operation, OperationError, Outcome, QuotaName, Scheduled, SubscriberKey,
    TimerRef,
};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ModelCopy {
    pub(crate) receive_count: u32,
    pub(crate) time: u64,
    pub(crate) expires_at: u64,
    pub(crate) rerouted_from: Option<String>,
    pub(crate) cleared_policy: bool,
    pub(crate) fresh: bool,
    pub(crate) has_expired: bool,
    pub(crate) death: Option<Death>,
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) sequence: u64,
    pub(crate) body: (u64, u16),
    pub(crate) size: u64,
    pub(crate) copy: Option<ModelCopy>,
    /// The order that it was sent with.
    pub(crate) order: DeliveryOrder,
    /// Deliveries that failed while it kept its position.
    pub(crate) failed_deliveries: u32,
    /// The end of its latest backoff, or 0.
    pub(crate) not_before: u64,
    /// The time until which it was postponed by itself, or 0.
    pub(crate) wait_end: u64,
    pub(crate) lease: Option<Lease>,
    /// When the background sweep should remove it; 0 means never.
    pub(crate) sweep_at: u64,
    unique: Option<unique::Held>,
}

#[derive(Clone, Debug)]
pub(crate) struct Channel {
    pub(crate) id: ChannelId,
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) explicit: bool,
    pub(crate) stored: u64,
    pub(crate) messages: Vec<Message>,
    pub(crate) sent: (u64, u64),
    pub(crate) settled: (u64, u64),
    pub(crate) expired: u64,
    pub(crate) dead_lettered: u64,
    pub(crate) redelivered: u64,
    pub(crate) last_activity: u64,
    /// Each subscriber with its cursor and the time when the cursor was last used.
    pub(crate) cursors: Vec<(SubscriberKey, u64, u64)>,
    pub(crate) waits: jobs::Waits,
    /// The names and values of its documents, in no order.
    pub(crate) documents: Vec<(Bytes, Bytes)>,
    starts: BTreeMap<SubscriberKey, cursors::Starts>,
}

#[derive(Clone, Debug)]
pub(crate) struct Timer {
    /// The protocol level when it was set.
    pub(crate) level: u32,
    pub(crate) due: u64,
    pub(crate) body: (u64, u16),
    pub(crate) channel: ChannelId,
    pub(crate) expiration_ms: u64,
    pub(crate) size: u64,
    order: DeliveryOrder,
    key: Option<KeyHash>,
    /// The de-duplication key that it has stored, and when.
    claim: Option<(KeyHash, u64)>,
    unique: Option<unique::Held>,
}

#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) origin: u64,
    pub(crate) epoch: u64,
    pub(crate) number: u64,
    pub(crate) first_part: u16,
    /// `None` stands for an operation that cannot be decoded.
    pub(crate) operations: Vec<Option<Operation>>,
}

/// The changes that an entry caused, to be compared with the core's effects.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Changes {
    pub(crate) settled: BTreeMap<ChannelId, BTreeSet<u64>>,
    pub(crate) ready: BTreeSet<ChannelId>,
    pub(crate) created: Vec<ChannelId>,
    pub(crate) deleted: Vec<ChannelId>,
    /// Queue messages that were removed without being processed.
    pub(crate) lost: Vec<(String, DropReason, u64)>,
    /// What happened to waits and leases, in order.
    pub(crate) jobs: Vec<Effect>,
    /// What happened to documents, in order.
    pub(crate) documents: Vec<Effect>,
}

#[derive(Clone, Debug)]
struct Origin {
    epoch: u64,
    results: Vec<Vec<Outcome>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(crate) limits: Limits,
    pub(crate) time: u64,
    pub(crate) channels: Vec<Channel>,
    pub(crate) timers: Vec<Timer>,
    pub(crate) keys: Vec<rules::Key>,
    pub(crate) level: u32,
    pub(crate) quotas: BTreeMap<QuotaName, ChannelLimits>,
    /// The last sequences of the events stores that were deleted for being idle.
    kept_sequences: BTreeMap<String, u64>,
    origins: BTreeMap<u64, Origin>,
    changes: Changes,
}

impl Message {
    /// Returns its delivery order. That of a dead letter is dormant.
    pub(crate) fn order_in_force(&self) -> DeliveryOrder {
        if self.copy.as_ref().is_some_and(|copy| copy.cleared_policy) { DeliveryOrder::Arrival } else { self.order }
    }

    /// Returns when both its backoff and its own wait are over.
    pub(crate) fn ready_at(&self) -> u64 {
        self.not_before.max(self.wait_end)
    }
}

impl Channel {
    fn set_cursor(&mut self, subscriber: &SubscriberKey, after: u64, time: u64) {
        self.cursors.retain(|(one, _, _)| one != subscriber);
        self.cursors.push((subscriber.clone(), after, time));
    }
}

impl Model {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            time: 0,
            channels: Vec::new(),
            timers: Vec::new(),
            keys: Vec::new(),
            level: FIRST_LEVEL,
            quotas: BTreeMap::new(),
            kept_sequences: BTreeMap::new(),
            origins: BTreeMap::new(),
            changes: Changes::default(),
        }
    }

    pub(crate) fn apply(&mut self, entry: u64, time: u64, batches: &[Batch]) -> (Vec<BatchOutcome>, Changes) {
        self.time = self.time.max(time);
        self.changes = Changes::default();
        let outcomes = batches.iter().map(|batch| self.batch(entry, batch)).collect();
        let mut changes = std::mem::take(&mut self.changes);
        changes.ready.retain(|id| self.channels.iter().any(|channel| channel.id == *id));
        (outcomes, changes)
    }

    fn batch(&mut self, entry: u64, batch: &Batch) -> BatchOutcome {
        let known = self.origins.get(&batch.origin).cloned();
        if let Some(known) = &known
            && batch.epoch < known.epoch
        {
            return BatchOutcome::Retired { epoch: known.epoch };
        }
        let mut origin = match known {
            Some(known) if known.epoch == batch.epoch => known,
            _ => Origin { epoch: batch.epoch, results: Vec::new() },
        };
        let last = origin.results.len() as u64;
        if batch.number != last + 1 {
            if batch.number > 0 && batch.number <= last && batch.number + 4 > last {
                return BatchOutcome::Results(origin.results[batch.number as usize - 1].clone().into());
            }
            return BatchOutcome::Gap { expected: last + 1 };
        }
        let mut results = Vec::new();
        // The members of an `AllOrNone` end before this index, and share its rejection.
        let (mut group_end, mut rejection) = (0, None);
        for (index, operation) in batch.operations.iter().enumerate() {
            let at = (entry, batch.first_part + index as u16);
            results.push(match operation {
                member if index < group_end => match rejection {
                    Some(error) => Outcome::Rejected(error),
                    None => self.send(at, member.as_ref().unwrap()).expect("all members succeed"),
                },
                Some(Operation::AllOrNone { count }) => {
                    (group_end, rejection) =
                        (index + 1 + usize::from(*count), self.try_all(*count, &batch.operations[index + 1..]).err());
                    rejection.map_or(Outcome::Recorded, Outcome::Rejected)
                }
                Some(operation) => self.operation(at, operation),
                None => Outcome::Rejected(OperationError::Malformed),
            });
            self.forget_unused_keys();
        }
        origin.results.push(results.clone());
        self.origins.insert(batch.origin, origin);
        BatchOutcome::Results(results.into())
    }

    fn operation(&mut self, at: (u64, u16), operation: &Operation) -> Outcome {
        let time = self.time;
        let level = match operation {
            Operation::ResumeCursor { .. } | Operation::RecordStart { .. } => {
                kubemq_broker::Feature::StartPositions.level()
            }
            Operation::Job { .. } => Feature::Jobs.level(),
            Operation::PutDocuments { .. } | Operation::Create { kind: Kind::Exchange, .. } => {
                Feature::Topology.level()
            }
            Operation::SetQuota(_) => Feature::Quotas.level(),
            Operation::EndDelays { .. } => kubemq_broker::Feature::WorkControl.level(),
            Operation::Defer { .. }
            | Operation::Cancel { .. }
            | Operation::ForgetKeys
            | Operation::Drop { reason: DropReason::Overflow | DropReason::Canceled, .. } => Feature::Rules.level(),
            Operation::Drop { reason: DropReason::Rejected, .. } => Feature::Topology.level(),
            Operation::Move { to: (Kind::Queue | Kind::EventsStore, _), mode, items, .. } => match mode {
                _ if items.iter().filter_map(|item| item.arrival).any(|it| jobs::full_key(it.order()).is_some()) => {
                    Feature::Jobs.level()
                }
                _ if items.iter().filter_map(|item| item.arrival).any(topology::is_new) => Feature::Topology.level(),
                _ if items.iter().any(|item| item.unique_key.is_some()) => Feature::UniqueKeys.level(),
                _ if items.iter().any(|item| item.arrival.is_some()) => Feature::WorkControl.level(),
                MoveMode::Return | MoveMode::DeadLetter | MoveMode::Requeue => FIRST_LEVEL,
                MoveMode::Redrive | MoveMode::Transfer => Feature::Catalog.level(),
                MoveMode::Expired => Feature::Rules.level(),
            },
            _ => FIRST_LEVEL,
        };
        if let Err(error) = self.require(level) {
            return Outcome::Rejected(error);
        }
        match operation {
            Operation::Publish { .. } | Operation::Route { .. } => {
                self.send(at, operation).unwrap_or_else(Outcome::Rejected)
            }
            Operation::PutDocuments { kind, channel, documents } => self.put_documents(*kind, channel, documents),
            Operation::Ack { channel, sequences } => {
                let removed = self.remove(*channel, |sequence| sequences.contains(sequence));
                self.count_settled(*channel, &removed);
                Outcome::Settled { count: removed.len() as u64 }
            }
            Operation::Drop { channel, sequences, reason } => {
                let removed = self.remove(*channel, |sequence| sequences.contains(sequence));
                if *reason != DropReason::Expired {
                    self.count_settled(*channel, &removed);
                } else if !removed.is_empty() {
                    self.channel(*channel).expired += removed.len() as u64;
                }
                self.record_lost(*channel, *reason, removed.len());
                Outcome::Settled { count: removed.len() as u64 }
            }
            Operation::Purge { kind, channel, upto, in_flight } => {
                let Some(id) = self.find(*kind, channel.as_str()) else { return Outcome::Purged { count: 0 } };
                let removed = self.remove(id, |sequence| sequence <= *upto && !in_flight.contains(sequence));
                self.count_settled(id, &removed);
                self.record_lost(id, DropReason::Purged, removed.len());
                Outcome::Purged { count: removed.len() as u64 }
            }
            Operation::Move { from, to: (kind, name), mode, items } => {
                if !matches!(kind, Kind::Queue | Kind::EventsStore) {
                    return Outcome::Rejected(OperationError::NotStored);
                }
                let Some(source) = self.channels.iter().find(|channel| channel.id == *from).cloned() else {
                    return Outcome::Moved { count: 0 };
                };
                let mut named: Vec<_> = Vec::new();
                for item in items {
                    let before = named.iter().any(|(earlier, _): &(u64, _)| *earlier == item.sequence);
                    if let Some(message) = source.messages.iter().find(|message| message.sequence == item.sequence)
                        && !before
                    {
                        named.push((item.sequence, (message.clone(), *item)));
                    }
                }
                if named.is_empty() {
                    return Outcome::Moved { count: 0 };
                }
                let moved =
                    items.iter().filter_map(|item| source.messages.iter().find(|it| it.sequence == item.sequence));
                let bytes = moved.map(|message| message.size).sum();
                if matches!(mode, MoveMode::Requeue | MoveMode::Redrive | MoveMode::Transfer)
                    && let Err(error) = self.check_quotas(*kind, name.as_str(), bytes, Some(&source.name))
                {
                    return Outcome::Rejected(error);
                }
                let Some(to) = self.find_or_create(at, *kind, name.as_str()) else {
                    return Outcome::Rejected(OperationError::TooManyChannels);
                };
                let held_before = self.unique_keys(to);
                let removed = self.remove(*from, |sequence| named.iter().any(|(one, _)| *one == sequence));
                assert_eq!(removed.len(), named.len());
                let returns_to_source = *mode == MoveMode::Return && to == *from;
                if !returns_to_source {
                    self.count_settled(*from, &removed);
                }
                match mode {
                    MoveMode::Return => self.channel(*from).redelivered += removed.len() as u64,
                    MoveMode::DeadLetter | MoveMode::Expired => {
                        self.channel(*from).dead_lettered += removed.len() as u64
                    }
                    MoveMode::Requeue | MoveMode::Redrive | MoveMode::Transfer => {}
                }
                for (_, (message, item)) in &named {
                    let old = message.copy.as_ref();
                    let was_cleared = old.is_some_and(|copy| copy.cleared_policy);
                    let previous_queue = old.and_then(|copy| copy.rerouted_from.clone());
                    let (rerouted_from, cleared_policy, fresh) = match mode {
                        MoveMode::Redrive => (None, false, true),
                        MoveMode::Return | MoveMode::Transfer => (previous_queue, was_cleared, false),
                        MoveMode::DeadLetter | MoveMode::Expired => (Some(source.name.clone()), true, false),
                        MoveMode::Requeue => (None, was_cleared, true),
                    };
                    let has_expired = match mode {
                        MoveMode::Return | MoveMode::Transfer => old.is_some_and(|copy| copy.has_expired),
                        _ => *mode == MoveMode::Expired,
                    };
                    let (order, death) = match (item.arrival, mode) {
                        (Some(Arrival::Work(order)), _) => (order, None),
                        (Some(Arrival::DeadLetter(death)), _) => (DeliveryOrder::Arrival, Some(death)),
                        (None, MoveMode::Return | MoveMode::Transfer) => (message.order, old.and_then(|it| it.death)),
                        (None, _) => (message.order, None),
                    };
                    // A dead letter that records its queue keeps no full key.
                    let loses_key = rerouted_from.is_some() && jobs::full_key(order).is_some();
                    let order = if loses_key { DeliveryOrder::Arrival } else { order };
                    let copy = ModelCopy {
                        receive_count: item.receive_count,
                        time,
                        expires_at: item.expires_at,
                        rerouted_from,
                        cleared_policy: cleared_policy || death.is_some(),
                        fresh,
                        has_expired,
                        death,
                    };
                    if !returns_to_source {
                        self.channel(to).sent.0 += 1;
                        self.channel(to).sent.1 += message.size;
                    }
                    self.store(to, message.body, message.size, Some(copy), order);
                    let own_key = message.unique.filter(|_| returns_to_source).map(|held| held.key);
                    let key = item.unique_key.or(own_key).filter(|_| *kind == Kind::Queue);
                    self.last_message(to).unique = key.map(|key| unique::Held::among(&held_before, key, time));
                    self.channel(to).last_activity = time;
                }
                Outcome::Moved { count: named.len() as u64 }
            }
            Operation::Release { timers } => Outcome::Released { count: self.release(timers, time) },
            Operation::EndDelays { timers, cancels } => self.end_delays(timers, *cancels),
            Operation::Create { kind, channel } => {
                if let Err(error) = self.check_quotas(*kind, channel.as_str(), 0, None) {
                    return Outcome::Rejected(error);
                }
                let new = self.find(*kind, channel.as_str()).is_none();
                match self.find_or_create(at, *kind, channel.as_str()) {
                    Some(id) => {
                        self.channel(id).explicit = true;
                        self.channel(id).last_activity = time;
                        Outcome::Created { channel: id, new }
                    }
                    None => Outcome::Rejected(OperationError::TooManyChannels),
                }
            }
            Operation::Delete { kind, channel } => {
                let found = self.find(*kind, channel.as_str());
                if let Some(id) = found {
                    self.delete(id);
                }
                Outcome::Deleted { existed: found.is_some() }
            }
            Operation::DeleteIfIdle { channel, last_activity } => {
                let Some(found) = self.channels.iter().find(|one| one.id == *channel) else {
                    return Outcome::Deleted { existed: false };
                };
                let delayed = self.timers.iter().any(|timer| timer.channel == *channel);
                let used = found.last_activity != *last_activity;
                let kept = !found.messages.is_empty() || !found.cursors.is_empty() || !found.documents.is_empty();
                let has_keys = self.keys.iter().any(|key| key.channel == *channel);
                if found.explicit || used || delayed || kept || has_keys {
                    return Outcome::Kept;
                }
                if found.kind == Kind::EventsStore && self.level >= Feature::KeptSequences.level() {
                    self.kept_sequences.insert(found.name.clone(), found.stored);
                }
                self.delete(*channel);
                Outcome::Deleted { existed: true }
            }
            Operation::SetQuota(change) => self.set_quota(at.0, change),
            Operation::Tick => Outcome::Recorded,
            Operation::Trim { channel, upto } => {
                let Some(before) = self.events_store(*channel).cloned() else { return Outcome::Trimmed { count: 0 } };
                let removed = self.remove(*channel, |sequence| sequence <= *upto);
                self.channel(*channel).expired += removed.len() as u64;
                self.channel(*channel).last_activity = before.last_activity;
                Outcome::Trimmed { count: removed.len() as u64 }
            }
            Operation::OpenCursor { channel, subscriber, start } => {
                self.open_cursor(at, channel.as_str(), subscriber, *start)
            }
            Operation::ResumeCursor { channel, subscriber, request } => {
                self.resume_cursor(at, channel.as_str(), subscriber, *request)
            }
            Operation::RecordStart { channel, subscriber, sequence } => {
                self.record_start(*channel, subscriber, *sequence)
            }
            Operation::MoveCursor { channel, subscriber, after, events, bytes, .. } => {
                if self.events_store(*channel).is_none() {
                    return Outcome::Advanced { after: 0 };
                }
                let channel = self.channel(*channel);
                channel.last_activity = time;
                channel.settled.0 += events;
                channel.settled.1 += bytes;
                let known =
                    channel.cursors.iter().find(|(one, _, _)| one == subscriber).map_or(0, |(_, after, _)| *after);
                let after = known.max(*after.min(&channel.stored));
                channel.set_cursor(subscriber, after, time);
                Outcome::Advanced { after }
            }
            Operation::RemoveStaleCursors { channel, before } => {
                if self.events_store(*channel).is_none() {
                    return Outcome::CursorsRemoved { count: 0 };
                }
                let channel = self.channel(*channel);
                let (first, known) = (channel.messages.first().map(|message| message.sequence), channel.cursors.len());
                let misses = |after: u64| first.is_none_or(|first| after + 1 < first);
                channel.cursors.retain(|(_, after, used)| used >= before || !misses(*after));
                channel.starts.retain(|subscriber, _| channel.cursors.iter().any(|(one, _, _)| one == subscriber));
                Outcome::CursorsRemoved { count: (known - channel.cursors.len()) as u64 }
            }
            Operation::FailDelivery { channel, sequences } => {
                if let Some(channel) = self.channels.iter_mut().find(|one| one.id == *channel) {
                    let named = channel.messages.iter_mut().filter(|message| sequences.contains(message.sequence));
                    let count = named.map(|message| message.failed_deliveries += 1).count();
                    if count > 0 {
                        channel.redelivered += count as u64;
                        channel.last_activity = time;
                    }
                }
                Outcome::Recorded
            }
            Operation::Defer { channel, items } => {
                self.defer(*channel, items);
                Outcome::Recorded
            }
            Operation::Job { channel, operation } => self.job(*channel, operation),
            Operation::Cancel { channel, key } => {
                let id = self.find(Kind::Queue, channel.as_str());
                let timer = id.and_then(|id| self.remove_named(id, *key));
                timer.iter().for_each(|timer| self.end_window(timer));
                Outcome::Settled { count: timer.is_some().into() }
            }
            Operation::ForgetKeys => {
                self.keys.retain(|key| time < key.end);
                Outcome::Recorded
            }
            Operation::Raise { level } => {
                self.level = self.level.max(*level);
                Outcome::Recorded
            }
            Operation::AllOrNone { .. } | Operation::InOrder { .. } | Operation::Reject { .. } => {
                unreachable!("it applies to a batch")
            }
            Operation::Put { .. }
            | Operation::Chain { .. }
            | Operation::RewindCursor { .. }
            | Operation::ResetCursor { .. }
            | Operation::Kafka(_)
            | Operation::Pack(_)
            | Operation::SkipSequences { .. }
            | Operation::LimitChannels { .. } => {
                panic!("the model covers channels only; see the tests of the catalog")
            }
        }
    }

    fn release(&mut self, timers: &[TimerRef], due_by: u64) -> u64 {
        let mut count = 0;
        for wanted in timers {
            let is_wanted = |timer: &Timer| timer.due == wanted.due && timer.body == (wanted.entry, wanted.part);
            let Some(index) = self.timers.iter().position(is_wanted) else { continue };
            if wanted.due > due_by {
                continue;
            }
            let timer = self.timers.remove(index);
            if !self.channels.iter().any(|channel| channel.id == timer.channel) {
                continue;
            }
            count += 1;
            let time = self.time;
            let copy = ModelCopy::fresh(time, timer.expiration_ms);
            let channel = self.channel(timer.channel);
            channel.sent.0 += 1;
            channel.sent.1 += timer.size;
            channel.last_activity = time;
            self.store(timer.channel, timer.body, timer.size, Some(copy), timer.order);
            self.last_message(timer.channel).unique = timer.unique;
        }
        count
    }

    pub(crate) fn find(&self, kind: Kind, name: &str) -> Option<ChannelId> {
        self.channels.iter().find(|channel| channel.kind == kind && channel.name == name).map(|channel| channel.id)
    }

    fn find_or_create(&mut self, at: (u64, u16), kind: Kind, name: &str) -> Option<ChannelId> {
        if let Some(id) = self.find(kind, name) {
            return Some(id);
        }
        if self.channels.len() as u64 >= self.limits.channels {
            return None;
        }
        let id = ChannelId(at.0 * 65_536 + u64::from(at.1));
        let kept = (kind == Kind::EventsStore).then(|| self.kept_sequences.remove(name)).flatten();
        self.channels.push(Channel {
            id,
            kind,
            name: name.to_owned(),
            explicit: false,
            stored: kept.unwrap_or(0),
            messages: Vec::new(),
            sent: (0, 0),
            settled: (0, 0),
            expired: 0,
            dead_lettered: 0,
            redelivered: 0,
            last_activity: self.time,
            cursors: Vec::new(),
            waits: jobs::Waits::default(),
            documents: Vec::new(),
            starts: BTreeMap::new(),
        });
        self.changes.created.push(id);
        Some(id)
    }

    fn events_store(&self, id: ChannelId) -> Option<&Channel> {
        self.channels.iter().find(|channel| channel.id == id && channel.kind == Kind::EventsStore)
    }

    fn channel(&mut self, id: ChannelId) -> &mut Channel {
        self.channels.iter_mut().find(|channel| channel.id == id).unwrap()
    }

    fn store(
        &mut self,
        id: ChannelId,
        body: (u64, u16),
        size: u64,
        copy: Option<ModelCopy>,
        order: DeliveryOrder,
    ) -> u64 {
        self.changes.ready.insert(id);
        let channel = self.channel(id);
        channel.stored += 1;
        let sequence = channel.stored;
        let sweepable = copy.as_ref().filter(|copy| !copy.cleared_policy && channel.kind == Kind::Queue);
        let sweep_at = sweepable.map_or(0, |copy| copy.expires_at);
        channel.messages.push(Message {
            sequence,
            body,
            size,
            copy,
            order,
            failed_deliveries: 0,
            not_before: 0,
            wait_end: 0,
            lease: None,
            sweep_at,
            unique: None,
        });
        sequence
    }

    fn remove(&mut self, id: ChannelId, which: impl Fn(u64) -> bool) -> Vec<Message> {
        let time = self.time;
        let Some(channel) = self.channels.iter_mut().find(|channel| channel.id == id) else { return Vec::new() };
        let (removed, kept) = channel.messages.drain(..).partition(|message| which(message.sequence));
        channel.messages = kept;
        let removed: Vec<Message> = removed;
        if !removed.is_empty() {
            channel.last_activity = time;
            let settled = self.changes.settled.entry(id).or_default();
            settled.extend(removed.iter().map(|message| message.sequence));
        }
        removed
    }

    fn count_settled(&mut self, id: ChannelId, removed: &[Message]) {
        if !removed.is_empty() {
            let channel = self.channel(id);
            channel.settled.0 += removed.len() as u64;
            channel.settled.1 += removed.iter().map(|message| message.size).sum::<u64>();
        }
    }

    fn record_lost(&mut self, id: ChannelId, reason: DropReason, count: usize) {
        let queue = self.channels.iter().find(|channel| channel.id == id && channel.kind == Kind::Queue);
        if let Some(queue) = queue.filter(|_| count > 0) {
            self.changes.lost.push((queue.name.clone(), reason, count as u64));
        }
    }

    fn delete(&mut self, id: ChannelId) {
        if !self.channel(id).documents.is_empty() {
            self.changes.documents.push(Effect::DeclarationsChanged);
        }
        let delayed = self.timers.iter().filter(|timer| timer.channel == id).count();
        let stored = self.channel(id).messages.len();
        self.record_lost(id, DropReason::Deleted, stored + delayed);
        self.channels.retain(|channel| channel.id != id);
        self.keys.retain(|key| key.channel != id);
        self.changes.deleted.push(id);
    }

    /// Returns the due timers in release order.
    pub(crate) fn due(&self, now: u64) -> Vec<TimerRef> {
        let due = self.timers.iter().filter(|timer| timer.due <= now);
        let mut due: Vec<_> = due
            .map(|timer| TimerRef {
                due: timer.due,
                entry: timer.body.0,
                part: timer.body.1,
                scheduled: Some(Scheduled::new(timer.channel, timer.expiration_ms, timer.size as u32)),
            })
            .collect();
        due.sort();
        due
    }

    /// Returns the expired messages, with a resolution of one second.
    pub(crate) fn expired(&self, now: u64) -> BTreeMap<ChannelId, BTreeSet<u64>> {
        let is_expired =
            |message: &&Message| message.sweep_at > 0 && message.sweep_at / 1_000_000_000 < now / 1_000_000_000;
        let of =
            |channel: &Channel| channel.messages.iter().filter(is_expired).map(|message| message.sequence).collect();
        let all = self.channels.iter().map(|channel| (channel.id, of(channel)));
        all.filter(|(_, expired): &(ChannelId, BTreeSet<u64>)| !expired.is_empty()).collect()
    }

    /// Returns every body that is still referenced.
    pub(crate) fn referenced(&self) -> BTreeSet<(u64, u16)> {
        let exists = |timer: &&Timer| self.channels.iter().any(|channel| channel.id == timer.channel);
        let stored = self.channels.iter().flat_map(|channel| channel.messages.iter().map(|message| message.body));
        stored.chain(self.timers.iter().filter(exists).map(|timer| timer.body)).collect()
    }
}
