//! The model of keys, waits and leases. It keeps no counts, and looks at every message for each decision.

use std::collections::BTreeMap;

use kubemq_broker::{
    ChannelId, DeliveryOrder, Effect, JobOperation, Kind, Lease, LeaseGuard, OperationError, Outcome, PublishOptions,
    QueueKey, Sequences, WaitScope,
};

use super::{Channel, Message, Model};

const MILLISECOND: u64 = 1_000_000;

/// The ends of the waits that cover more than one message.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waits {
    pub(crate) of_queue: u64,
    pub(crate) of_keys: BTreeMap<QueueKey, u64>,
}

/// Returns the key of an order, unless it has only the bits that earlier levels know.
pub(super) fn full_key(order: DeliveryOrder) -> Option<QueueKey> {
    match order {
        DeliveryOrder::Key(key) | DeliveryOrder::Fair { key, .. } if key.rest() != 0 => Some(key),
        _ => None,
    }
}

impl Model {
    /// Counts the stored and the delayed messages of each full key.
    pub(crate) fn messages_by_key(&self, id: ChannelId) -> BTreeMap<QueueKey, u64> {
        let stored = self.channels.iter().filter(|channel| channel.id == id).flat_map(|channel| &channel.messages);
        let delayed = self.timers.iter().filter(|timer| timer.channel == id).map(|timer| timer.order);

        let mut counts = BTreeMap::new();
        for key in stored.map(Message::order_in_force).chain(delayed).filter_map(full_key) {
            *counts.entry(key).or_default() += 1;
        }
        counts
    }

    /// Returns whether a publish would take its key past its bound. The delayed message that it replaces does not count.
    pub(super) fn is_key_full(&self, id: Option<ChannelId>, options: &PublishOptions) -> bool {
        let Some(key) = full_key(options.order) else { return false };
        let Some(max) = options.max_messages_per_key else { return false };
        let Some(id) = id else { return max == 0 };

        let named = self.timers.iter().filter(|timer| timer.channel == id && timer.key.is_some());
        let replaced = named.filter(|timer| timer.key == options.delay_key && full_key(timer.order) == Some(key));
        let count = self.messages_by_key(id).get(&key).copied().unwrap_or(0);

        count - replaced.count() as u64 >= max
    }

    /// Forgets the waits of the keys that have no message left.
    pub(super) fn forget_unused_keys(&mut self) {
        let waiting = self.channels.iter().filter(|channel| !channel.waits.of_keys.is_empty());
        let ids: Vec<ChannelId> = waiting.map(|channel| channel.id).collect();

        for id in ids {
            let counts = self.messages_by_key(id);
            self.channel(id).waits.of_keys.retain(|key, _| counts.contains_key(key));
        }
    }

    pub(super) fn job(&mut self, channel: ChannelId, operation: &JobOperation) -> Outcome {
        let time = self.time;
        let queue = self.channels.iter_mut().find(|queue| queue.id == channel && queue.kind == Kind::Queue);

        let succeeds = match *operation {
            JobOperation::Postpone { ref sequences, scope, delay_ms } => {
                queue.into_iter().for_each(|queue| queue.postpone(sequences, scope, time + delay_ms * MILLISECOND));
                true
            }
            JobOperation::EndWaits { key } => {
                if let Some(queue) = queue {
                    queue.end_waits(key);
                    self.changes.jobs.push(Effect::WaitsEnded { channel });
                }
                true
            }
            JobOperation::BeginLeases { ref sequences, token, duration_ms } => {
                let lease = Lease { token, began: time, until: time + duration_ms * MILLISECOND, duration_ms };
                let has_begun = queue.is_some_and(|queue| queue.begin_leases(sequences, lease));
                if has_begun {
                    self.changes.jobs.push(Effect::LeasesBegan { channel, sequences: sequences.clone() });
                }
                has_begun
            }
            JobOperation::ExtendLeases { ref sequences, token, duration_ms, max_ms } => {
                let mut is_extended = false;
                for message in queue.into_iter().flat_map(|queue| queue.leased(sequences, token)) {
                    is_extended |= extend(message.lease.as_mut().unwrap(), time, duration_ms, max_ms);
                }
                is_extended
            }
            JobOperation::EndLeases { ref sequences, token, guard } => {
                let ended = queue.map(|queue| queue.end_leases(sequences, token, guard, time)).unwrap_or_default();
                let has_ended = !ended.is_empty();
                if has_ended {
                    self.changes.jobs.push(Effect::LeasesEnded { channel, sequences: ended });
                }
                has_ended || guard == LeaseGuard::None
            }
        };

        if succeeds { Outcome::Recorded } else { Outcome::Rejected(OperationError::Conflict) }
    }
}

/// Extends a lease, unless it has lasted as long as it may. Returns whether it did.
fn extend(lease: &mut Lease, time: u64, duration_ms: u64, max_ms: Option<u64>) -> bool {
    let latest = max_ms.map_or(u64::MAX, |max| lease.began + max * MILLISECOND);
    if time >= latest {
        return false;
    }

    lease.until = latest.min(time + duration_ms * MILLISECOND);
    true
}

impl Channel {
    fn postpone(&mut self, sequences: &Sequences, scope: WaitScope, until: u64) {
        for message in self.messages.iter_mut().filter(|message| sequences.contains(message.sequence)) {
            let end = match full_key(message.order_in_force()) {
                _ if scope == WaitScope::Queue => &mut self.waits.of_queue,
                Some(key) if scope == WaitScope::Key => self.waits.of_keys.entry(key).or_default(),
                _ => &mut message.wait_end,
            };
            *end = until.max(*end);
        }
    }

    fn end_waits(&mut self, key: Option<QueueKey>) {
        let Some(key) = key else {
            self.waits = Waits::default();
            self.messages.iter_mut().for_each(|message| message.wait_end = 0);
            return;
        };

        self.waits.of_keys.remove(&key);
        for message in &mut self.messages {
            // A short key stands for every key that starts with it.
            let own = message.order_in_force().key();
            if own == Some(key) || own == Some(QueueKey::short(key.first())) {
                message.wait_end = 0;
            }
        }
    }

    /// Leases all of the messages or none. Returns whether it did.
    fn begin_leases(&mut self, sequences: &Sequences, lease: Lease) -> bool {
        let is_free = |sequence| self.messages.iter().any(|it| it.sequence == sequence && it.lease.is_none());
        if sequences.is_empty() || !sequences.iter().all(is_free) {
            return false;
        }

        let named = self.messages.iter_mut().filter(|message| sequences.contains(message.sequence));
        named.for_each(|message| message.lease = Some(lease));
        true
    }

    /// Returns the messages whose leases it has ended.
    fn end_leases(&mut self, sequences: &Sequences, token: u64, guard: LeaseGuard, time: u64) -> Sequences {
        let mut ended = Sequences::new();
        for message in self.leased(sequences, token) {
            if message.lease.take_if(|lease| guard != LeaseGuard::Overdue || time >= lease.until).is_some() {
                ended.add(message.sequence);
            }
        }
        ended
    }

    /// Returns those of the messages that have a lease with this token.
    fn leased(&mut self, sequences: &Sequences, token: u64) -> impl Iterator<Item = &mut Message> {
        let named = self.messages.iter_mut().filter(|message| sequences.contains(message.sequence));
        named.filter(move |message| message.lease.is_some_and(|lease| lease.token == token))
    }
}
