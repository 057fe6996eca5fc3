//! Generates the operations that channel rules use.

use kubemq_broker::{
    Arrival, Cause, Death, Dedup, Deferral, DeliveryOrder, Feature, KeyHash, Kind, Name, Operation, PublishOptions,
    QueueKey, Unique,
};

use super::Generator;

impl Generator<'_> {
    /// Returns one of a few keys. They are in so few shards that one `ForgetKeys` sweeps all of them.
    fn key(&mut self) -> KeyHash {
        let number = self.random.below(24);
        KeyHash([number, number % 8])
    }

    /// Returns options for a message of `size` bytes, with bounds that are close to what its channel holds.
    pub(super) fn options(&mut self, kind: Kind, name: &Name, size: u64) -> PublishOptions {
        let id = self.model.find(kind, name.as_str());
        let stored = self.model.channels.iter().filter(|it| Some(it.id) == id).flat_map(|it| &it.messages);
        let delayed = self.model.timers.iter().filter(|timer| Some(timer.channel) == id);
        let window_ms = self.random.below(3 * self.shape.max_step_ms);
        let order = self.order();
        let options = PublishOptions {
            max_messages: self
                .random
                .once_in(5)
                .then(|| (stored.clone().count() + delayed.count()) as u64 + self.random.below(4)),
            max_bytes: self
                .random
                .once_in(5)
                .then(|| stored.map(|it| it.size).sum::<u64>() + size * self.random.below(4)),
            max_messages_per_key: self.key_bound(id, order),
            dedup: self.random.once_in(3).then(|| Dedup { key: self.key(), window_ms }),
            order,
            delay_key: self.random.once_in(6).then(|| self.key()),
            // What becomes of a time that has passed depends on the blocks of timers, which the model does not have.
            due_at: self.random.once_in(12).then(|| self.model.time + (1 << 50)),
            death: self.random.once_in(8).then(|| self.death()),
            record: None,
            unique: self.unique_key().map(|key| Unique { key, is_checked: !self.random.once_in(5) }),
        };
        if !self.random.once_in(4) {
            return options;
        }

        // A rule may name one tag in all three settings.
        let key = KeyHash([self.random.below(3), 0]);
        PublishOptions {
            dedup: options.dedup.map(|dedup| Dedup { key, ..dedup }),
            delay_key: Some(key),
            unique: options.unique.map(|unique| Unique { key, ..unique }),
            ..options
        }
    }

    /// Returns a unique key or none. Below their level, there is rarely one.
    pub(super) fn unique_key(&mut self) -> Option<KeyHash> {
        let once_in = if self.model.level < Feature::UniqueKeys.level() { 100 } else { 2 };
        self.random.once_in(once_in).then(|| self.key())
    }

    fn order(&mut self) -> DeliveryOrder {
        match self.random.below(4) {
            _ if self.shape.has_jobs && self.random.once_in(2) => self.keyed_order(),
            0 => DeliveryOrder::Key(QueueKey::short(self.random.next() as u32)),
            1 if self.shape.has_topology => DeliveryOrder::Priority(1 + self.random.below(127) as u8),
            1 => DeliveryOrder::Priority(1 + self.random.below(9) as u8),
            _ => DeliveryOrder::Arrival,
        }
    }

    fn death(&mut self) -> Death {
        Death { cause: *self.random.pick(&Cause::ALL), attempts: self.random.below(300) as u32 }
    }

    /// Returns what a moved message arrives as, if the move says.
    pub(super) fn arrival(&mut self) -> Option<Arrival> {
        match self.random.below(3) {
            0 => Some(Arrival::Work(self.order())),
            1 => Some(Arrival::DeadLetter(self.death())),
            _ => None,
        }
    }

    /// Ends the delays of a few messages, which earlier operations of the same batch may have ended already.
    fn end_delays(&mut self) -> Operation {
        if self.model.level < kubemq_broker::Feature::WorkControl.level() && self.random.once_in(2) {
            return Operation::Raise { level: kubemq_broker::Feature::WorkControl.level() };
        }
        let mut timers: Vec<_> =
            self.model.due(u64::MAX).into_iter().filter(|_| self.random.once_in(9)).take(20).collect();
        if self.random.once_in(4) {
            timers.extend(timers.first().copied());
        }
        Operation::EndDelays { timers, cancels: self.random.once_in(2) }
    }

    /// Generates one operation, or an `AllOrNone` with its members.
    pub(super) fn generate_for_rules(&mut self, into: &mut Vec<Option<Operation>>) {
        let operation = match self.random.below(8) {
            _ if self.shape.has_quotas && self.random.once_in(2) => self.set_quota(),
            _ if self.model.level < Feature::Rules.level() && !self.random.once_in(3) => Operation::Raise {
                level: if self.random.once_in(4) { Feature::Catalog.level() } else { Feature::Rules.level() },
            },
            _ if self.model.level < Feature::WorkControl.level() && self.random.once_in(3) => {
                Operation::Raise { level: Feature::WorkControl.level() }
            }
            _ if self.model.level < Feature::UniqueKeys.level() && self.random.once_in(8) => {
                Operation::Raise { level: Feature::UniqueKeys.level() }
            }
            0..3 => {
                let channel = self.channel();
                let sequences = self.sequences(channel);
                let deferral = |sequence| {
                    let delay_ms = self.random.below(2) * self.random.below(self.shape.max_delay_ms);
                    Deferral { sequence, deliveries: self.random.below(7) as u32, delay_ms }
                };
                Operation::Defer { channel, items: sequences.iter().take(40).map(deferral).collect() }
            }
            3 => Operation::Cancel { channel: self.name(), key: self.key() },
            4 => Operation::Cancel { channel: self.name(), key: KeyHash([self.random.below(3), 0]) },
            5 if self.random.once_in(2) => self.end_delays(),
            5 => Operation::ForgetKeys,
            _ => {
                let count = self.random.below(4) as u16;
                // Sometimes it takes in the next operation, whatever that is.
                into.push(Some(Operation::AllOrNone { count: count + u16::from(self.random.once_in(8)) }));
                for _ in 0..count {
                    let (kind, name) = (self.kind(), self.name());
                    into.push(Some(self.publish(kind, name)));
                }
                return;
            }
        };
        into.push(Some(operation));
    }
}
