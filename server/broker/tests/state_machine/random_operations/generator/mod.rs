//! Generates random operations that fit the state of the model.

mod jobs;
mod quotas;
mod rules;
mod topology;

use bytes::Bytes;
use kubemq_broker::{
    ChannelId, DropReason, Feature, Kind, MoveItem, MoveMode, Name, Operation, Sequences, Start, StartRequest, Stored,
    SubscriberKey, TimerRef,
};

use super::MILLISECOND;
use crate::common::Random;
use crate::model::Model;

/// The parameters of one list. They are drawn once per list, so that some lists stress one kind of operation.
#[derive(Debug)]
pub(super) struct Shape {
    names: Vec<String>,
    kinds: Vec<Kind>,
    /// The relative frequency of each kind of operation.
    weights: [u64; 15],
    pub(super) entries: u64,
    /// Max number of operations in one batch.
    pub(super) operations: u64,
    /// Max length of a burst of publishes, and the number of channels that it is spread over.
    burst: u64,
    spread: u64,
    max_delay_ms: u64,
    pub(super) max_step_ms: u64,
    /// Whether the level is raised, and the operations of channel rules are used.
    has_rules: bool,
    /// Whether quotas are set among those operations.
    has_quotas: bool,
    /// Whether full keys, waits and leases are among them.
    has_jobs: bool,
    /// Whether exchanges, documents and routes are among them.
    has_topology: bool,
}

impl Shape {
    pub(super) fn draw(random: &mut Random) -> Self {
        let all = ["a", "b", "orders", "orders.eu", "dead", "é"];
        // Long queues exercise bitmaps that span many blocks, sealed blocks, and the gaps between them.
        let large = random.once_in(30);
        let names = 1 + random.below(if large { 2 } else { all.len() as u64 });
        let names = all[..names as usize].iter().map(|name| (*name).to_owned()).collect();
        let kinds = match random.below(6) {
            0 => vec![Kind::EventsStore],
            1 | 2 => vec![Kind::Queue, Kind::EventsStore, Kind::Commands],
            _ => vec![Kind::Queue],
        };
        let mut weights = [0; 15];
        for weight in &mut weights {
            *weight = [0, 1, 1, 3, 8][random.below(5) as usize];
        }
        weights[0] += 4;
        if large {
            weights[0] += 16;
            weights[4] = weights[4].min(1);
            weights[6] = 0;
        }
        Self {
            names,
            kinds,
            weights,
            entries: 5 + random.below(25),
            operations: 1 + random.below(12),
            burst: if large { 600 } else { [1, 4, 30, 150][random.below(4) as usize] },
            spread: 1 + random.below(3),
            max_delay_ms: [10, 5_000, 3_600_000][random.below(3) as usize],
            max_step_ms: [2, 3_000, 2_000_000][random.below(3) as usize],
            has_rules: random.once_in(2),
            has_quotas: !large && random.once_in(2),
            has_jobs: !large && random.once_in(2),
            has_topology: !large && random.once_in(3),
        }
    }
}

/// Returns all events-store subscribers that the test uses.
pub(super) fn subscribers() -> Vec<SubscriberKey> {
    let names = ["a", "b"].map(|name| Name::new(name).unwrap());
    names.iter().flat_map(|name| [SubscriberKey::client(name), SubscriberKey::group(name)]).collect()
}

/// Generates random operations based on the model's current state.
pub(super) struct Generator<'a> {
    pub(super) random: &'a mut Random,
    pub(super) shape: &'a Shape,
    pub(super) model: &'a Model,
}

impl Generator<'_> {
    pub(super) fn kind(&mut self) -> Kind {
        *self.random.pick(&self.shape.kinds)
    }

    pub(super) fn name(&mut self) -> Name {
        let name: &String = self.random.pick(&self.shape.names);
        Name::new(name).unwrap()
    }

    fn subscriber(&mut self) -> SubscriberKey {
        self.random.pick(&subscribers()).clone()
    }

    /// Returns a channel id, usually of a channel that exists.
    pub(super) fn channel(&mut self) -> ChannelId {
        if self.model.channels.is_empty() || self.random.once_in(12) {
            return ChannelId(self.random.below(1 << 20));
        }
        self.random.pick(&self.model.channels).id
    }

    fn sequences_of(&self, id: ChannelId) -> Vec<u64> {
        let found = self.model.channels.iter().find(|channel| channel.id == id);
        found.map(|channel| channel.messages.iter().map(|message| message.sequence).collect()).unwrap_or_default()
    }

    /// Returns a mix of stored, settled and nonexistent sequences.
    fn sequences(&mut self, id: ChannelId) -> Sequences {
        let stored = self.sequences_of(id);
        let highest = stored.last().copied().unwrap_or(5);
        match self.random.below(6) {
            0 => stored.first().map(|first| Sequences::one(*first)).unwrap_or_default(),
            1 => {
                let first = self.random.below(highest + 2);
                Sequences::range(first, first + self.random.below(highest + 3))
            }
            2 => stored.iter().copied().filter(|_| self.random.once_in(2)).collect(),
            3 => stored.iter().copied().filter(|_| !self.random.once_in(10)).collect(),
            4 => {
                let from = self.random.below(highest + 2);
                let last = if self.random.once_in(4) { u64::MAX } else { highest };
                Sequences::range(from, last)
            }
            _ => (0..self.random.below(6)).map(|_| self.random.below(highest + 3)).collect(),
        }
    }

    /// All messages of a channel have the same size, so the equal shares of a run or block are exact. With routes, that is
    /// one size for all queues.
    fn message(&self, kind: Kind, name: &str) -> Bytes {
        let units = if self.shape.has_topology { 1 } else { name.len() };

        Bytes::from(vec![b'm'; units * 7 + usize::from(kind == Kind::Queue)])
    }

    fn publish(&mut self, kind: Kind, name: Name) -> Operation {
        let delayed = self.shape.weights[9] > 0 && self.random.once_in(3);
        let delay_ms = if delayed { 1 + self.random.below(self.shape.max_delay_ms) } else { 0 };
        let expiration_ms = if self.random.once_in(3) { self.random.below(100_000) } else { 0 };
        let message = self.message(kind, name.as_str());
        let has_options = self.shape.has_rules && self.random.once_in(2);
        let options = has_options.then(|| Box::new(self.options(kind, &name, message.len() as u64)));
        Operation::Publish { kind, channel: name, delay_ms, expiration_ms, options, message }
    }

    /// Returns a message's location, as the proposer of a move would look it up.
    fn stored(&self, id: ChannelId, sequence: u64) -> Option<Stored> {
        let channel = self.model.channels.iter().find(|channel| channel.id == id)?;
        let message = channel.messages.iter().find(|message| message.sequence == sequence)?;
        let ((entry, part), bytes) = (message.body, message.size as u32);
        Some(Stored { entry, part, bytes })
    }

    fn random_move(&mut self) -> Operation {
        let from = self.channel();
        let mut items: Vec<MoveItem> = Vec::new();
        for sequence in self.sequences(from).iter().take(40) {
            let receive_count = self.random.below(5) as u32;
            let expires_at = self.random.below(3) * 1_000_000;
            items.push(MoveItem {
                sequence,
                receive_count,
                expires_at,
                stored: self.stored(from, sequence),
                arrival: None,
                unique_key: None,
            });
        }
        if self.shape.has_rules && self.random.once_in(2) {
            items.iter_mut().for_each(|item| item.arrival = self.arrival());
            items.iter_mut().for_each(|item| item.unique_key = self.unique_key());
        }
        if self.random.once_in(4) {
            items.reverse();
        }
        if self.random.once_in(4) {
            // Add a duplicate item, and one beyond the tail, where a copy made by this same move may be stored.
            items.extend(items.first().copied());
            let next = self.sequences_of(from).last().map_or(1, |last| last + 1);
            items.push(MoveItem {
                sequence: next,
                receive_count: 9,
                expires_at: 9,
                stored: None,
                arrival: None,
                unique_key: None,
            });
        }
        use MoveMode::{DeadLetter, Expired, Redrive, Requeue, Return, Transfer};
        let modes = [Return, DeadLetter, Requeue, Redrive, Transfer, Expired];
        let mode = *self.random.pick(if self.shape.has_rules { &modes[..] } else { &modes[..3] });
        let own = self.model.channels.iter().find(|channel| channel.id == from);
        let own = own.map(|channel| (channel.kind, Name::new(&channel.name).unwrap()));
        let to = match own {
            Some(own) if self.random.once_in(2) => own,
            _ => (self.kind(), self.name()),
        };
        Operation::Move { from, to, mode, items }
    }

    fn release(&mut self, time: u64) -> Operation {
        let soon = self.model.due(time.saturating_add(self.random.below(2) * 2_000 * MILLISECOND));
        let mut timers: Vec<TimerRef> = soon.into_iter().filter(|_| !self.random.once_in(5)).take(1024).collect();
        if self.random.once_in(4) {
            timers.extend(timers.first().copied());
            timers.truncate(1024);
        }
        if self.random.once_in(4) && timers.len() < 1024 {
            // Add a timer of an entry that does not exist yet.
            let entry = u64::MAX - self.random.below(1 << 60);
            timers.push(TimerRef { due: self.random.below(time), entry, part: 3, scheduled: None });
        }
        Operation::Release { timers }
    }

    /// Generates one operation, or a burst of them.
    pub(super) fn generate(&mut self, time: u64, into: &mut Vec<Option<Operation>>) {
        if self.shape.has_rules && self.shape.has_topology && self.random.once_in(3) {
            return self.generate_for_topology(into);
        }
        if self.shape.has_rules && self.shape.has_jobs && self.random.once_in(3) {
            return into.push(Some(self.job()));
        }
        if self.shape.has_rules && self.random.once_in(3) {
            return self.generate_for_rules(into);
        }
        let sum: u64 = self.shape.weights.iter().sum();
        let mut drawn = self.random.below(sum);
        let mut choice = 0;
        while drawn >= self.shape.weights[choice] {
            drawn -= self.shape.weights[choice];
            choice += 1;
        }
        let operation = match choice {
            0 => {
                let start = self.random.below(self.shape.names.len() as u64);
                let kind = self.kind();
                for number in 0..1 + self.random.below(self.shape.burst) {
                    let offset = (start + number % self.shape.spread) % self.shape.names.len() as u64;
                    let name = Name::new(&self.shape.names[offset as usize]).unwrap();
                    let operation = self.publish(kind, name);
                    into.push(Some(operation));
                }
                return;
            }
            1 => {
                let channel = self.channel();
                Operation::Ack { channel, sequences: self.sequences(channel) }
            }
            2 => self.random_move(),
            3 => {
                let channel = self.channel();
                let reason = *self.random.pick(&DropReason::ALL[..if self.shape.has_rules { 7 } else { 4 }]);
                Operation::Drop { channel, sequences: self.sequences(channel), reason }
            }
            4 => {
                let (kind, channel) = (self.kind(), self.name());
                let id = self.model.find(kind, channel.as_str()).unwrap_or(ChannelId(0));
                let in_flight = if self.random.once_in(3) { Sequences::new() } else { self.sequences(id) };
                let upto = match self.random.below(3) {
                    0 => u64::MAX,
                    _ => self.random.below(self.sequences_of(id).last().copied().unwrap_or_default() + 3),
                };
                Operation::Purge { kind, channel, upto, in_flight }
            }
            5 => Operation::Create { kind: self.kind(), channel: self.name() },
            6 if self.random.once_in(3) => Operation::Delete { kind: self.kind(), channel: self.name() },
            7 => {
                let channel = self.channel();
                let found = self.model.channels.iter().find(|one| one.id == channel);
                let last_activity = match found {
                    Some(found) if !self.random.once_in(4) => found.last_activity,
                    _ => self.random.below(time),
                };
                Operation::DeleteIfIdle { channel, last_activity }
            }
            8 => {
                into.push(None);
                return;
            }
            9 => self.release(time),
            10 => {
                let channel = self.channel();
                let highest = self.sequences_of(channel).last().copied().unwrap_or(3);
                let upto = if self.random.once_in(8) { u64::MAX } else { self.random.below(highest + 2) };
                Operation::Trim { channel, upto }
            }
            11 => {
                let (channel, subscriber) = (self.name(), self.subscriber());
                let sequence = self.random.below(12);
                let start = *self.random.pick(&[Start::New, Start::First, Start::Last, Start::At(sequence)]);

                match self.random.below(8) {
                    0 if self.model.level < Feature::StartPositions.level() => {
                        Operation::Raise { level: Feature::StartPositions.level() }
                    }
                    1 => Operation::RecordStart { channel: self.channel(), subscriber, sequence },
                    2..5 => Operation::OpenCursor { channel, subscriber, start },
                    _ => {
                        let start = if self.random.once_in(2) { start } else { Start::At(sequence) };
                        let request = StartRequest {
                            start,
                            is_sequence: !self.random.once_in(5),
                            is_forced: self.random.once_in(5),
                        };
                        Operation::ResumeCursor { channel, subscriber, request }
                    }
                }
            }
            12 => {
                let (channel, subscriber) = (self.channel(), self.subscriber());
                let highest = self.sequences_of(channel).last().copied().unwrap_or(3);
                let after = if self.random.once_in(8) { u64::MAX } else { self.random.below(highest + 2) };
                let (events, bytes) = (self.random.below(5), self.random.below(500));
                Operation::MoveCursor { channel, subscriber, after, events, bytes, generation: 0 }
            }
            13 => {
                let before = if self.random.once_in(3) { u64::MAX } else { self.random.below(time + 1) };
                Operation::RemoveStaleCursors { channel: self.channel(), before }
            }
            14 => {
                let channel = self.channel();
                Operation::FailDelivery { channel, sequences: self.sequences(channel) }
            }
            _ => Operation::Tick,
        };
        into.push(Some(operation));
    }
}

/// Returns bytes that cannot be decoded as an operation.
pub(super) fn garbage(random: &mut Random) -> Bytes {
    let valid = Operation::Ack { channel: ChannelId(3), sequences: Sequences::range(1, 1 << 40) }.to_bytes();
    match random.below(3) {
        0 => valid.slice(..random.below(valid.len() as u64) as usize),
        1 => Bytes::from(vec![200 + random.below(50) as u8; 5]),
        _ => Bytes::from_static(&[9, 7]),
    }
}
