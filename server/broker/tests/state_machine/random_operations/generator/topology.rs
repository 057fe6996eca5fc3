//! Generates exchanges, documents and routes.

use bytes::Bytes;
use kubemq_broker::{ChannelId, Feature, Kind, Name, Operation, RouteHeader, Target, Targets};

use super::Generator;

impl Generator<'_> {
    /// Generates one operation, or an `AllOrNone` with its routes.
    pub(super) fn generate_for_topology(&mut self, into: &mut Vec<Option<Operation>>) {
        let level = Feature::Topology.level();
        let kind = if self.random.once_in(2) { Kind::Exchange } else { self.kind() };

        let operation = match self.random.below(12) {
            _ if self.model.level < level && self.random.once_in(3) => Operation::Raise { level },
            0 | 1 => Operation::Create { kind, channel: self.name() },
            2 if self.random.once_in(3) => Operation::Delete { kind, channel: self.name() },
            2..5 => {
                let documents = (0..self.random.below(4)).map(|_| self.document()).collect();
                Operation::PutDocuments { kind, channel: self.name(), documents }
            }
            5 => {
                into.push(Some(Operation::AllOrNone { count: 2 }));
                into.push(Some(self.route(1)));
                self.route(1)
            }
            _ => {
                let queues = self.random.below(6);
                self.route(queues)
            }
        };
        into.push(Some(operation));
    }

    fn document(&mut self) -> (Bytes, Bytes) {
        let name = Bytes::from(*self.random.pick(&["", "a", "ab", "abc", "ac", "b"]));
        let size = if self.random.once_in(20) { 4_096 + self.random.below(2) } else { self.random.below(3) };

        (name, vec![self.random.next() as u8; size as usize].into())
    }

    fn route(&mut self, queues: u64) -> Operation {
        let mut ids: Vec<ChannelId> = (0..queues).map(|_| self.channel()).collect();
        if !self.random.once_in(20) {
            ids.sort_unstable();
            ids.dedup();
        }

        let is_delayed = self.random.once_in(if ids.len() == 1 { 3 } else { 30 });
        let header = RouteHeader {
            delay_ms: if is_delayed { 1 + self.random.below(self.shape.max_delay_ms) } else { 0 },
            expiration_ms: self.random.below(2) * self.random.below(100_000),
            is_returned: self.random.once_in(6),
            died_in: self.random.once_in(2).then(|| "origin".into()),
        };

        let message = self.message(Kind::Queue, "");
        let targets: Vec<Target> = ids.into_iter().map(|id| self.target(id, &header, message.len() as u64)).collect();
        Operation::Route { header, targets: Targets::new(&targets), message }
    }

    fn target(&mut self, queue: ChannelId, header: &RouteHeader, size: u64) -> Target {
        let channel = self.model.channels.iter().find(|channel| channel.id == queue);
        let name = Name::new(channel.map_or("missing", |channel| &channel.name)).unwrap();

        Target {
            queue,
            expiration_ms: if self.random.once_in(4) { self.random.below(100_000) } else { header.expiration_ms },
            options: self.random.once_in(2).then(|| Box::new(self.options(Kind::Queue, &name, size))),
        }
    }
}
