//! The digest covers everything that is stored: two histories that differ in one value have different digests.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_broker::{
    BatchView, ChannelId, DropReason, Kind, Limits, MoveItem, MoveMode, Operation, Sequences, Start, State,
    SubscriberKey,
};

use crate::operations::{name, publish_stored, restored};

const START: u64 = 1_700_000_000_000_000_000;

/// The parameters of a history. The test changes one at a time.
#[derive(Clone)]
struct History {
    limits: Limits,
    kind: Kind,
    name: &'static str,
    size: usize,
    delay_ms: u64,
    expiration_ms: u64,
    delayed_size: usize,
    acked: u64,
    dropped: u64,
    failed_delivery: u64,
    mode: MoveMode,
    moved: MoveItem,
    target: &'static str,
    created: &'static str,
    time: u64,
    epoch: u64,
    origin: u64,
    ticks: u64,
    subscriber: &'static str,
    start: u64,
}

impl History {
    fn baseline() -> Self {
        Self {
            limits: Limits::default(),
            kind: Kind::Queue,
            name: "q",
            size: 10,
            delay_ms: 1_000,
            expiration_ms: 50,
            delayed_size: 20,
            acked: 2,
            dropped: 4,
            failed_delivery: 8,
            mode: MoveMode::Return,
            moved: MoveItem {
                sequence: 6,
                receive_count: 1,
                expires_at: 9,
                stored: None,
                arrival: None,
                unique_key: None,
            },
            target: "t",
            created: "c",
            time: 7,
            epoch: 1,
            origin: 1,
            ticks: 0,
            subscriber: "c",
            start: 1,
        }
    }

    fn digest(&self) -> u64 {
        let publish = |size: usize, delay_ms: u64| Operation::Publish {
            kind: self.kind,
            channel: name(self.name),
            delay_ms,
            expiration_ms: self.expiration_ms,
            options: None,
            message: Bytes::from(vec![b'm'; size]),
        };
        let channel = ChannelId((1 << 16) + 1);
        let mut operations: Vec<Operation> = (0..9).map(|_| publish(self.size, 0)).collect();
        operations.extend([
            publish(self.delayed_size, self.delay_ms),
            Operation::Ack { channel, sequences: Sequences::one(self.acked) },
            Operation::Drop { channel, sequences: Sequences::one(self.dropped), reason: DropReason::Expired },
            Operation::FailDelivery { channel, sequences: Sequences::one(self.failed_delivery) },
            Operation::Move {
                from: channel,
                to: (Kind::Queue, name(self.target)),
                mode: self.mode,
                items: vec![self.moved],
            },
            Operation::Create { kind: Kind::Queue, channel: name(self.created) },
            publish_stored("stored", 5),
            publish_stored("stored", 5),
            Operation::OpenCursor {
                channel: name("stored"),
                subscriber: SubscriberKey::client(&name(self.subscriber)),
                start: Start::At(self.start),
            },
        ]);
        operations.extend((0..self.ticks).map(|_| Operation::Tick));
        let operations: Vec<Bytes> = operations.iter().map(Operation::to_bytes).collect();
        let batch =
            BatchView { origin: self.origin, epoch: self.epoch, number: 1, first_part: 1, operations: &operations };
        let mut state = State::new(self.limits);
        let applied = state.apply(1, START + self.time, &[batch]);
        assert_eq!(applied.responses.len(), 1);
        let again = restored(&state);
        assert_eq!(again.digest(), state.digest());
        state.digest()
    }
}

#[test]
fn every_value_affects_the_digest() {
    let baseline = History::baseline();
    let moved = baseline.moved;
    let all = [
        ("nothing", baseline.clone()),
        ("limits", History { limits: Limits { channels: 9, ..Limits::default() }, ..baseline.clone() }),
        ("kind", History { kind: Kind::EventsStore, ..baseline.clone() }),
        ("name", History { name: "r", ..baseline.clone() }),
        ("size", History { size: 11, ..baseline.clone() }),
        ("delay", History { delay_ms: 1_001, ..baseline.clone() }),
        ("expiration of a delayed message", History { expiration_ms: 51, ..baseline.clone() }),
        ("size of a delayed message", History { delayed_size: 21, ..baseline.clone() }),
        ("acked", History { acked: 3, ..baseline.clone() }),
        ("dropped", History { dropped: 5, ..baseline.clone() }),
        ("abandoned", History { failed_delivery: 9, ..baseline.clone() }),
        ("moved", History { moved: MoveItem { sequence: 7, ..moved }, ..baseline.clone() }),
        ("receive count", History { moved: MoveItem { receive_count: 2, ..moved }, ..baseline.clone() }),
        ("expiry of a copy", History { moved: MoveItem { expires_at: 10, ..moved }, ..baseline.clone() }),
        ("dead letter", History { mode: MoveMode::DeadLetter, ..baseline.clone() }),
        ("requeue", History { mode: MoveMode::Requeue, ..baseline.clone() }),
        ("target", History { target: "u", ..baseline.clone() }),
        ("created explicitly", History { created: "t", ..baseline.clone() }),
        ("time", History { time: 8, ..baseline.clone() }),
        ("epoch", History { epoch: 2, ..baseline.clone() }),
        ("origin", History { origin: 2, ..baseline.clone() }),
        ("reader", History { subscriber: "d", ..baseline.clone() }),
        ("cursor position", History { start: 2, ..baseline.clone() }),
        ("results", History { ticks: 1, ..baseline }),
    ];
    let mut seen: BTreeMap<u64, &str> = BTreeMap::new();
    for (label, history) in &all {
        if let Some(before) = seen.insert(history.digest(), label) {
            assert_eq!(before, *label, "these histories have the same digest");
        }
    }
    assert_eq!(seen.len(), all.len());
}
