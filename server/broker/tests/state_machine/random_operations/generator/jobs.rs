//! Generates full keys, waits and leases.

use kubemq_broker::{
    ChannelId, DeliveryOrder, Feature, JobOperation, LeaseGuard, Operation, QueueKey, Sequences, WaitScope,
};

use super::Generator;

/// There are so few tokens that most operations on leases find one.
const TOKENS: [u64; 2] = [1, u64::MAX];

impl Generator<'_> {
    /// Returns one of four full keys, or one of the two short keys that they start with.
    fn queue_key(&mut self) -> QueueKey {
        QueueKey::new(*self.random.pick(&[0, u32::MAX]), *self.random.pick(&[0, 1, u64::MAX]))
    }

    /// Returns an order with a key.
    pub(super) fn keyed_order(&mut self) -> DeliveryOrder {
        let key = self.queue_key();
        if key.is_short() || self.random.once_in(2) {
            return DeliveryOrder::Key(key);
        }

        DeliveryOrder::Fair { key, priority: self.random.below(10) as u8 }
    }

    /// Sometimes returns a bound that is close to what the key of `order` has.
    pub(super) fn key_bound(&mut self, id: Option<ChannelId>, order: DeliveryOrder) -> Option<u64> {
        let key = order.key().filter(|_| self.random.once_in(3))?;
        let count = id.and_then(|id| self.model.messages_by_key(id).get(&key).copied());

        Some(count.unwrap_or(0) + self.random.below(3))
    }

    /// Returns a duration that may be zero, or as long as a few entries.
    fn duration_ms(&mut self) -> u64 {
        self.random.below(3) * self.random.below(self.shape.max_step_ms)
    }

    /// Returns a few stored messages, or sometimes any sequences.
    fn job_sequences(&mut self, id: ChannelId) -> Sequences {
        let stored = self.sequences_of(id);
        if stored.is_empty() || self.random.once_in(3) {
            return self.sequences(id);
        }

        (0..=self.random.below(3)).map(|_| *self.random.pick(&stored)).collect()
    }

    /// Returns an operation on waits or leases. Below their level it usually raises that instead.
    pub(super) fn job(&mut self) -> Operation {
        if self.model.level < Feature::Jobs.level() && !self.random.once_in(4) {
            return Operation::Raise { level: Feature::Jobs.level() };
        }

        let channel = self.channel();
        let token = *self.random.pick(&TOKENS);
        let duration_ms = self.duration_ms();

        let operation = match self.random.below(12) {
            0..4 => JobOperation::Postpone {
                sequences: self.job_sequences(channel),
                scope: *self.random.pick(&WaitScope::ALL),
                delay_ms: duration_ms,
            },
            4 => JobOperation::EndWaits { key: (!self.random.once_in(4)).then(|| self.queue_key()) },
            5..8 => JobOperation::BeginLeases { sequences: self.job_sequences(channel), token, duration_ms },
            8..10 => {
                let max_ms = self.random.once_in(2).then(|| self.duration_ms());
                JobOperation::ExtendLeases { sequences: self.sequences(channel), token, duration_ms, max_ms }
            }
            _ => {
                let guard = *self.random.pick(&LeaseGuard::ALL);
                JobOperation::EndLeases { sequences: self.sequences(channel), token, guard }
            }
        };
        operation.on(channel)
    }
}
