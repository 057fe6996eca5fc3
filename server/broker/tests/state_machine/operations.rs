//! Tests each operation, with one table or scenario per rule.

use bytes::Bytes;
use kubemq_broker::{
    Applied, BatchOutcome, BatchView, BlockKey, ChannelId, DropReason, Effect, Kind, Limits, MoveItem, MoveMode, Name,
    Operation, OperationError, Outcome, Scheduled, Sequences, Start, State, Stored, SubscriberKey, TimerRef,
    decode_run_block,
};

pub(crate) const SECOND: u64 = 1_000_000_000;
const START: u64 = 1_700_000_000 * SECOND;

/// A state with one origin, and one second between entries.
pub(crate) struct Broker {
    pub(crate) state: State,
    pub(crate) entry: u64,
    pub(crate) time: u64,
}

impl Broker {
    pub(crate) fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    /// Returns a broker whose first entry has raised the protocol level.
    pub(crate) fn at_level(level: u32) -> Self {
        let mut broker = Self::new();
        broker.apply(Operation::Raise { level });
        broker
    }

    fn with_limits(limits: Limits) -> Self {
        Self { state: State::new(limits), entry: 0, time: START }
    }

    pub(crate) fn apply_all(&mut self, operations: &[Operation]) -> (Vec<Outcome>, Vec<Effect>) {
        self.entry += 1;
        self.time += SECOND;
        let operations: Vec<Bytes> = operations.iter().map(Operation::to_bytes).collect();
        let batch = BatchView { origin: 1, epoch: 1, number: self.entry, first_part: 1, operations: &operations };
        let Applied { responses, effects } = self.state.apply(self.entry, self.time, &[batch]);
        let BatchOutcome::Results(results) = &responses[0].outcome else { panic!("{:?}", responses[0]) };
        (results.to_vec(), effects)
    }

    pub(crate) fn apply(&mut self, operation: Operation) -> Outcome {
        self.apply_all(&[operation]).0[0]
    }

    /// Publishes messages of these sizes to a queue, in one entry.
    pub(crate) fn publish(&mut self, name: &str, sizes: &[usize]) -> ChannelId {
        let operations: Vec<Operation> = sizes.iter().map(|size| publish(name, 0, 0, *size)).collect();
        self.apply_all(&operations);
        self.id(name)
    }

    fn id(&self, name: &str) -> ChannelId {
        self.state.channel(Kind::Queue, name).expect("the channel exists").id()
    }

    pub(crate) fn unsettled(&self, name: &str) -> Vec<u64> {
        let channel = self.state.channel(Kind::Queue, name).expect("the channel exists");
        let mut unsettled = Vec::new();
        while let Some(next) = channel.next_unsettled(unsettled.last().map_or(0, |last| last + 1)) {
            unsettled.push(next);
        }
        assert_eq!(channel.waiting(), unsettled.len() as u64);
        unsettled
    }
}

/// Returns what a snapshot of the state restores to.
pub(crate) fn restored(state: &State) -> State {
    State::restore(state.snapshot().chunks().all().unwrap()).unwrap()
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

pub(crate) fn publish(channel: &str, delay_ms: u64, expiration_ms: u64, size: usize) -> Operation {
    let message = Bytes::from(vec![b'm'; size]);
    Operation::Publish { kind: Kind::Queue, channel: name(channel), delay_ms, expiration_ms, options: None, message }
}

pub(crate) fn item(sequence: u64) -> MoveItem {
    MoveItem { sequence, receive_count: 1, expires_at: 0, stored: None, arrival: None, unique_key: None }
}

fn move_all(from: ChannelId, to: &str, mode: MoveMode, sequences: &[u64]) -> Operation {
    let items = sequences.iter().copied().map(item).collect();
    Operation::Move { from, to: (Kind::Queue, name(to)), mode, items }
}

fn sequences(all: &[u64]) -> Sequences {
    all.iter().copied().collect()
}

#[test]
fn publish_gives_gap_free_sequences_from_1_and_creates_the_channel() {
    let mut broker = Broker::new();
    let (outcomes, effects) = broker.apply_all(&[publish("q", 0, 0, 1), publish("r", 0, 0, 2), publish("q", 0, 0, 3)]);
    let time = broker.time;
    assert_eq!(
        outcomes,
        [
            Outcome::Stored { sequence: 1, time },
            Outcome::Stored { sequence: 1, time },
            Outcome::Stored { sequence: 2, time }
        ]
    );
    let (q, r) = (ChannelId((1 << 16) + 1), ChannelId((1 << 16) + 2));
    assert_eq!((broker.id("q"), broker.id("r")), (q, r), "the id consists of entry and part");
    assert_eq!(
        effects,
        [
            Effect::Created { channel: q, kind: Kind::Queue, name: "q".into() },
            Effect::Created { channel: r, kind: Kind::Queue, name: "r".into() },
            Effect::Ready { channel: q },
            Effect::Ready { channel: r },
        ]
    );
    let location = broker.state.channel_by_id(q).unwrap().locate(2).found().unwrap();
    assert_eq!((location.entry, location.part, location.copy), (1, 3, None));
}

#[test]
fn publish_is_rejected_if_the_message_cannot_be_stored() {
    let full = Limits { channels: 1, ..Limits::default() };
    let events = |kind| Operation::Publish {
        kind,
        channel: name("e"),
        delay_ms: 0,
        expiration_ms: 0,
        options: None,
        message: Bytes::new(),
    };
    for (limits, operation, expected) in [
        (Limits::default(), events(Kind::Events), OperationError::NotStored),
        (Limits::default(), events(Kind::Commands), OperationError::NotStored),
        (Limits::default(), events(Kind::Queries), OperationError::NotStored),
        (full, publish("second", 0, 0, 1), OperationError::TooManyChannels),
        (full, publish("second", 50, 0, 1), OperationError::TooManyChannels),
    ] {
        let mut broker = Broker::with_limits(limits);
        broker.apply(Operation::Create { kind: Kind::Queue, channel: name("first") });
        let before = broker.state.index_bytes();
        assert_eq!(broker.apply(operation.clone()), Outcome::Rejected(expected), "{operation:?}");
        assert_eq!((broker.state.channel_count(), broker.state.index_bytes()), (1, before), "nothing changed");
    }
}

#[test]
fn a_move_works_with_and_without_the_message_location() {
    let mut broker = Broker::new();
    let q = broker.publish("q", &[15, 15]);
    let stored = Stored { entry: broker.state.entry(), part: 2, bytes: 15 };
    let items = vec![item(1), MoveItem { stored: Some(stored), ..item(2) }];
    let to = (Kind::Queue, name("r"));
    let moved = Operation::Move { from: q, to, mode: MoveMode::Requeue, items };
    assert_eq!(broker.apply(moved), Outcome::Moved { count: 2 });
    let found = broker.state.channel(Kind::Queue, "r").unwrap();
    let locations: Vec<_> = [1, 2].map(|sequence| found.locate(sequence).found().unwrap()).into();
    assert_eq!(locations.iter().map(|at| (at.entry, at.part, at.bytes)).collect::<Vec<_>>(), [(1, 1, 15), (1, 2, 15)]);
}

#[test]
fn sealed_blocks_settle_equal_shares_and_the_last_message_takes_the_remainder() {
    let mut broker = Broker::new();
    // Alternate between two channels, so that every message is a separate run.
    for number in 0..100 {
        broker.apply_all(&[publish("q", 0, 0, number), publish("r", 0, 0, 1)]);
    }
    let q = broker.id("q");
    let bytes = |broker: &Broker| broker.state.channel_by_id(q).unwrap().waiting_bytes();
    assert_eq!(bytes(&broker), 99 * 100 / 2);
    // 64 runs are sealed; their messages have 63 * 64 / 2 bytes.
    broker.apply(Operation::Ack { channel: q, sequences: sequences(&[1]) });
    assert_eq!(bytes(&broker), 4950 - 2016 / 64);
    broker.apply(Operation::Ack { channel: q, sequences: Sequences::range(3, 64) });
    broker.apply(Operation::Ack { channel: q, sequences: sequences(&[2]) });
    assert_eq!(bytes(&broker), 4950 - 2016, "the shares add up to exactly the block's total");
    broker.apply(Operation::Ack { channel: q, sequences: sequences(&[66]) });
    assert_eq!(bytes(&broker), 4950 - 2016 - 65, "in the open block each run has its own size");
}

#[test]
fn settled_messages_are_ignored() {
    let mut broker = Broker::new();
    let q = broker.publish("q", &[10, 20, 30, 40, 50]);
    for (channel, list, expected, remaining) in [
        (q, &[2][..], 1, &[1, 3, 4, 5][..]),
        (q, &[2], 0, &[1, 3, 4, 5]),
        (q, &[0, 2, 3, 99], 1, &[1, 4, 5]),
        (ChannelId(999), &[1], 0, &[1, 4, 5]),
        (q, &[1, 4, 5], 3, &[]),
        (q, &[1, 2, 3, 4, 5], 0, &[]),
    ] {
        let (outcomes, effects) = broker.apply_all(&[Operation::Ack { channel, sequences: sequences(list) }]);
        assert_eq!(outcomes, [Outcome::Settled { count: expected }], "{list:?}");
        assert_eq!(effects.is_empty(), expected == 0, "{effects:?}");
        assert_eq!(broker.unsettled("q"), remaining);
    }
    let channel = broker.state.channel_by_id(q).unwrap();
    let totals = channel.totals();
    assert_eq!((totals.sent, totals.sent_bytes, totals.settled, totals.settled_bytes), (5, 150, 5, 150));
    assert_eq!((channel.first_sequence(), channel.last_sequence(), channel.waiting_bytes()), (None, None, 0));
    assert_eq!(channel.next_sequence(), 6, "sequences are not reused");
}

#[test]
fn the_shares_of_a_run_add_up_in_any_settlement_order() {
    for order in [[1, 2, 3, 4], [4, 3, 2, 1], [2, 4, 1, 3]] {
        let mut broker = Broker::new();
        let q = broker.publish("q", &[1, 0, 9, 5]);
        let channel = broker.state.channel_by_id(q).unwrap();
        let shares: Vec<u64> = (1..=4).map(|sequence| channel.locate(sequence).found().unwrap().bytes).collect();
        assert_eq!(shares, [4, 4, 4, 3], "15 bytes in equal shares");
        let mut remaining = 15;
        for sequence in order {
            broker.apply(Operation::Ack { channel: q, sequences: Sequences::one(sequence) });
            remaining -= shares[sequence as usize - 1];
            assert_eq!(broker.state.channel_by_id(q).unwrap().waiting_bytes(), remaining);
        }
        assert_eq!(remaining, 0);
    }
}

#[test]
fn unprocessed_messages_are_reported_with_a_reason() {
    let mut broker = Broker::new();
    let q = broker.publish("q", &[1; 9]);
    let lost = |reason, count| Effect::Lost { queue: "q".into(), reason, count };
    let dropped = |reason, all: &[u64]| Operation::Drop { channel: q, sequences: sequences(all), reason };
    for (reason, expired, settled) in [(DropReason::Expired, 2, 0), (DropReason::ReceiveLimit, 2, 2)] {
        let all = if settled == 0 { [1, 3] } else { [4, 5] };
        let (outcomes, effects) = broker.apply_all(&[dropped(reason, &all)]);
        assert_eq!((outcomes, effects.contains(&lost(reason, 2))), (vec![Outcome::Settled { count: 2 }], true));
        let (outcomes, effects) = broker.apply_all(&[dropped(reason, &all)]);
        assert_eq!(
            (outcomes, effects),
            (vec![Outcome::Settled { count: 0 }], vec![]),
            "the messages were already dropped"
        );
        let totals = *broker.state.channel_by_id(q).unwrap().totals();
        assert_eq!((totals.expired, totals.settled), (expired, settled));
    }
    assert_eq!(broker.unsettled("q"), [2, 6, 7, 8, 9]);
    let purge = Operation::Purge { kind: Kind::Queue, channel: name("q"), upto: 7, in_flight: Sequences::one(6) };
    assert!(broker.apply_all(&[purge]).1.contains(&lost(DropReason::Purged, 2)));
    broker.apply(publish("q", 1_000, 0, 1));
    let delete = Operation::Delete { kind: Kind::Queue, channel: name("q") };
    assert!(
        broker.apply_all(&[delete]).1.contains(&lost(DropReason::Deleted, 4)),
        "three stored messages and one delayed message"
    );
}

#[test]
fn a_failed_delivery_is_counted_and_the_message_keeps_its_position() {
    let mut broker = Broker::new();
    let q = broker.publish("q", &[1; 4]);
    broker.apply(move_all(q, "q", MoveMode::Return, &[1]));
    let count = |broker: &Broker, sequence| {
        broker.state.channel_by_id(q).unwrap().locate(sequence).found().map(|location| location.receive_count)
    };
    let fail_delivery = |all: &[u64]| Operation::FailDelivery { channel: q, sequences: sequences(all) };
    for _ in 0..2 {
        assert_eq!(
            broker.apply(fail_delivery(&[1, 3, 5, 9])),
            Outcome::Recorded,
            "settled and unknown sequences are ignored"
        );
    }
    let seen = |broker: &Broker| [2, 3, 4, 5].map(|sequence| count(broker, sequence));
    assert_eq!((broker.unsettled("q"), seen(&broker)), (vec![2, 3, 4, 5], [Some(0), Some(2), Some(0), Some(3)]));
    assert_eq!(broker.state.channel_by_id(q).unwrap().totals().redelivered, 5);
    broker.state = restored(&broker.state);
    assert_eq!(seen(&broker), [Some(0), Some(2), Some(0), Some(3)], "the counts survive a restore");
    let before = broker.state.index_bytes();
    broker.apply(Operation::Ack { channel: q, sequences: sequences(&[3, 5]) });
    assert!(broker.state.index_bytes() < before - 192, "the counts of settled messages are freed");
}

#[test]
fn each_move_mode_sets_the_fields_of_the_copy() {
    // Each row has a mode and the expected (rerouted from, policy cleared, fresh), first for moving a newly published
    // message and then for moving a dead letter.
    for (mode, first, second) in [
        (MoveMode::Return, (None, false, false), (Some("q"), true, false)),
        (MoveMode::DeadLetter, (Some("q"), true, false), (Some("d"), true, false)),
        (MoveMode::Requeue, (None, false, true), (None, true, true)),
    ] {
        let mut broker = Broker::new();
        let q = broker.publish("q", &[7]);
        let body = broker.state.channel_by_id(q).unwrap().locate(1).found().map(|at| (at.entry, at.part)).unwrap();
        let items = vec![MoveItem {
            sequence: 1,
            receive_count: 4,
            expires_at: 77,
            stored: None,
            arrival: None,
            unique_key: None,
        }];
        broker.apply(Operation::Move { from: q, to: (Kind::Queue, name("t")), mode, items });
        let check = |broker: &Broker, channel: &str, expected: (Option<&str>, bool, bool), count: u32| {
            let channel = broker.state.channel(Kind::Queue, channel).unwrap();
            let location = channel.locate(channel.last_sequence().unwrap()).found().unwrap();
            let copy = location.copy.unwrap();
            assert_eq!((location.entry, location.part, location.bytes), (body.0, body.1, 7), "no body is copied");
            let seen = (copy.rerouted_from().map(|source| &**source), copy.cleared_policy, copy.fresh);
            assert_eq!(seen, expected, "{mode:?}");
            assert_eq!((copy.receive_count, copy.time), (count, broker.time));
        };
        check(&broker, "t", first, 4);

        let mut broker = Broker::new();
        let q = broker.publish("q", &[7]);
        broker.apply(move_all(q, "d", MoveMode::DeadLetter, &[1]));
        let d = broker.id("d");
        broker.apply(move_all(d, "t", mode, &[1]));
        check(&broker, "t", second, 1);
    }
}

#[test]
fn a_move_updates_the_counters_of_both_channels() {
    // Each row has a mode, a destination, the expected counters of q (sent, settled, dead-lettered, redelivered), and
    // the expected sent counter of t.
    for (mode, to, expected, at_target) in [
        (MoveMode::Return, "q", (3, 0, 0, 2), None),
        (MoveMode::Return, "t", (3, 2, 0, 2), Some(2)),
        (MoveMode::DeadLetter, "t", (3, 2, 2, 0), Some(2)),
        (MoveMode::DeadLetter, "q", (5, 2, 2, 0), None),
        (MoveMode::Requeue, "q", (5, 2, 0, 0), None),
        (MoveMode::Requeue, "t", (3, 2, 0, 0), Some(2)),
    ] {
        let mut broker = Broker::new();
        let q = broker.publish("q", &[1, 1, 1]);
        let (outcomes, effects) = broker.apply_all(&[move_all(q, to, mode, &[1, 2, 9])]);
        assert_eq!(outcomes, [Outcome::Moved { count: 2 }]);
        assert!(effects.contains(&Effect::Settled { channel: q, sequences: Sequences::range(1, 2) }));
        assert!(effects.contains(&Effect::Ready { channel: broker.id(to) }));
        let channel = broker.state.channel_by_id(q).unwrap();
        let totals = channel.totals();
        let seen = (totals.sent, totals.settled, totals.dead_lettered, totals.redelivered);
        assert_eq!(seen, expected, "{mode:?} to {to}");
        assert_eq!(channel.waiting(), totals.sent - totals.settled - totals.expired);
        let target = broker.state.channel(Kind::Queue, "t").map(|channel| channel.totals().sent);
        assert_eq!(target, at_target);
    }
}

#[test]
fn a_move_to_its_own_channel_goes_to_the_tail() {
    let mut broker = Broker::new();
    let q = broker.publish("q", &[1, 1, 1]);
    // The first copy gets sequence 4, which did not exist when the move was proposed.
    let outcome = broker.apply(move_all(q, "q", MoveMode::Return, &[2, 1, 2, 4]));
    assert_eq!(outcome, Outcome::Moved { count: 2 });
    assert_eq!(broker.unsettled("q"), [3, 4, 5]);
    let channel = broker.state.channel_by_id(q).unwrap();
    let parts: Vec<u16> = [3, 4, 5].map(|sequence| channel.locate(sequence).found().unwrap().part).into();
    assert_eq!(parts, [3, 2, 1], "copies are stored in the order of the move's items");
}

#[test]
fn an_impossible_move_changes_nothing() {
    let limits = Limits { channels: 1, ..Limits::default() };
    let events = (Kind::Events, name("e"));
    let mut broker = Broker::with_limits(limits);
    let q = broker.publish("q", &[1, 1]);
    for (operation, expected) in [
        (move_all(q, "dead", MoveMode::DeadLetter, &[1, 2]), Outcome::Rejected(OperationError::TooManyChannels)),
        (
            Operation::Move { from: q, to: events, mode: MoveMode::Requeue, items: vec![item(1)] },
            Outcome::Rejected(OperationError::NotStored),
        ),
        (move_all(q, "dead", MoveMode::DeadLetter, &[8, 9]), Outcome::Moved { count: 0 }),
        (move_all(q, "dead", MoveMode::DeadLetter, &[]), Outcome::Moved { count: 0 }),
        (move_all(ChannelId(5), "dead", MoveMode::DeadLetter, &[1]), Outcome::Moved { count: 0 }),
    ] {
        let (outcomes, effects) = broker.apply_all(std::slice::from_ref(&operation));
        assert_eq!((outcomes, effects), (vec![expected], vec![]), "{operation:?}");
        assert_eq!(broker.unsettled("q"), [1, 2]);
        assert_eq!(broker.state.channel_count(), 1);
    }
}

#[test]
fn a_delayed_message_has_no_sequence_until_it_is_released() {
    let mut broker = Broker::new();
    let (outcomes, effects) = broker.apply_all(&[publish("q", 2_000, 9_000, 4), publish("q", 0, 0, 1)]);
    let due = broker.time + 2 * SECOND;
    let scheduled = Scheduled::new(broker.id("q"), 9_000, 4);
    let reference = TimerRef { due, entry: 1, part: 1, scheduled: Some(scheduled) };
    assert_eq!(outcomes[0], Outcome::Scheduled { time: broker.time, due });
    assert!(effects.contains(&Effect::TimerSet { due }));
    assert_eq!(broker.unsettled("q"), [1]);
    let channel = broker.state.channel(Kind::Queue, "q").unwrap();
    assert_eq!((channel.totals().delayed, channel.totals().sent, channel.is_empty()), (1, 1, false));
    let early = broker.state.due(due - 1, SECOND, 9, u64::MAX);
    assert_eq!((early.timers, early.next_poll), (vec![], Some(due)));
    assert_eq!(broker.state.due(due, SECOND, 9, u64::MAX).timers, [reference]);

    let release = Operation::Release { timers: vec![reference] };
    assert_eq!(broker.apply(release.clone()), Outcome::Released { count: 0 }, "a message is never released early");
    let unknown = [(due + 1, 1, 1), (due, 2, 1), (due, 1, 2), (due, u64::MAX, 1)];
    let timers = unknown.map(|(due, entry, part)| TimerRef { due, entry, part, scheduled: None }).into();
    assert_eq!(broker.apply(Operation::Release { timers }), Outcome::Released { count: 0 });
    assert_eq!(broker.apply(release.clone()), Outcome::Released { count: 1 });
    assert_eq!(broker.unsettled("q"), [1, 2]);
    let copy = broker.state.channel(Kind::Queue, "q").unwrap().locate(2).found().unwrap().copy.unwrap().clone();
    assert_eq!((copy.time, copy.fresh, copy.receive_count), (broker.time, true, 0));
    assert_eq!(copy.expires_at, broker.time + 9 * SECOND, "the TTL starts when the message becomes visible");
    assert_eq!(broker.apply(release), Outcome::Released { count: 0 }, "a message is released only once");
    assert_eq!(broker.state.timer_count(), 0);
}

#[test]
fn a_purge_keeps_in_flight_and_later_messages() {
    for (upto, in_flight, count, remaining) in [
        (u64::MAX, &[][..], 6, &[][..]),
        (u64::MAX, &[1, 6], 4, &[1, 6]),
        (4, &[2, 3], 2, &[2, 3, 5, 6]),
        (4, &[0, 5, 6, u64::MAX], 4, &[5, 6]),
        (0, &[], 0, &[1, 2, 3, 4, 5, 6]),
        (3, &[1, 2, 3], 0, &[1, 2, 3, 4, 5, 6]),
    ] {
        let mut broker = Broker::new();
        broker.publish("q", &[1; 6]);
        let purge = Operation::Purge { kind: Kind::Queue, channel: name("q"), upto, in_flight: sequences(in_flight) };
        assert_eq!(broker.apply(purge), Outcome::Purged { count }, "{upto} {in_flight:?}");
        assert_eq!(broker.unsettled("q"), remaining, "{upto} {in_flight:?}");
        assert_eq!(broker.state.channel(Kind::Queue, "q").unwrap().totals().settled, count);
    }
    let mut broker = Broker::new();
    let purge = Operation::Purge { kind: Kind::Queue, channel: name("q"), upto: 9, in_flight: Sequences::new() };
    assert_eq!(broker.apply(purge), Outcome::Purged { count: 0 });
    assert_eq!(broker.state.channel_count(), 0, "a purge does not create the channel");
}

#[test]
fn create_and_delete_are_idempotent_and_a_recreated_channel_has_a_new_id() {
    let mut broker = Broker::new();
    let create = Operation::Create { kind: Kind::Queue, channel: name("q") };
    let delete = Operation::Delete { kind: Kind::Queue, channel: name("q") };
    let first = ChannelId((1 << 16) + 1);
    assert_eq!(broker.apply(create.clone()), Outcome::Created { channel: first, new: true });
    assert_eq!(broker.apply(create.clone()), Outcome::Created { channel: first, new: false });
    broker.publish("q", &[1, 1]);
    broker.apply(publish("q", 1_000, 0, 1));
    let due = broker.time + SECOND;
    let (outcomes, effects) = broker.apply_all(std::slice::from_ref(&delete));
    assert_eq!(outcomes, [Outcome::Deleted { existed: true }]);
    let lost = Effect::Lost { queue: "q".into(), reason: DropReason::Deleted, count: 3 };
    assert_eq!(effects, [lost, Effect::Deleted { channel: first }]);
    assert_eq!(broker.apply(delete), Outcome::Deleted { existed: false });
    assert!(broker.state.channel(Kind::Queue, "q").is_none());
    assert_eq!(
        broker.state.snapshot().referenced().all().unwrap().len(),
        0,
        "the delayed message is no longer referenced"
    );

    assert_eq!(broker.apply(create), Outcome::Created { channel: ChannelId((7 << 16) + 1), new: true });
    let second = broker.publish("q", &[1]);
    let release = Operation::Release { timers: broker.state.due(due, SECOND, 9, u64::MAX).timers };
    assert_eq!(
        broker.apply(release),
        Outcome::Released { count: 0 },
        "a timer belongs to one incarnation of a channel"
    );
    assert_eq!(broker.state.timer_count(), 0, "the timer is removed when it is due");
    let late = Operation::Ack { channel: first, sequences: Sequences::one(1) };
    assert_eq!(broker.apply(late), Outcome::Settled { count: 0 });
    assert_eq!((broker.unsettled("q"), broker.id("q") == second), (vec![1], true));
}

#[test]
fn channels_of_different_kinds_are_independent() {
    let mut broker = Broker::at_level(kubemq_broker::Feature::Topology.level());
    for kind in Kind::ALL {
        broker.apply(Operation::Create { kind, channel: name("x") });
    }
    assert_eq!(broker.state.channel_count(), 6);
    broker.apply(Operation::Delete { kind: Kind::Events, channel: name("x") });
    let remaining: Vec<usize> = Kind::ALL.map(|kind| broker.state.channels(kind).count()).into();
    assert_eq!(remaining, [1, 1, 0, 1, 1, 1]);
}

#[test]
fn only_idle_empty_implicit_channels_are_deleted() {
    let mut broker = Broker::new();
    let empty = broker.publish("empty", &[1]);
    broker.apply(Operation::Ack { channel: empty, sequences: Sequences::one(1) });
    let last_used = broker.time;
    broker.publish("full", &[1]);
    broker.apply(publish("delayed", 1_000_000, 0, 1));
    broker.apply(Operation::Create { kind: Kind::Queue, channel: name("wanted") });
    let first = ChannelId::default();
    assert_eq!(broker.state.idle(first, last_used, 9), (vec![], None), "the channel has not been idle long enough");
    assert_eq!(broker.state.idle(first, last_used + 1, 9), (vec![(empty, last_used)], None));
    let (found, next) = broker.state.idle(first, last_used + 1, 1);
    assert_eq!((found, next), (vec![(empty, last_used)], Some(broker.id("full"))), "the scan stops at its limit");
    assert_eq!(broker.state.idle(broker.id("full"), u64::MAX, 9), (vec![], None));
    for channel in ["full", "delayed", "wanted"] {
        let found = broker.state.channel(Kind::Queue, channel).unwrap();
        let delete_if_idle = Operation::DeleteIfIdle { channel: found.id(), last_activity: found.last_activity() };
        assert_eq!(broker.apply(delete_if_idle), Outcome::Kept, "{channel}");
    }
    let delete_if_idle = Operation::DeleteIfIdle { channel: empty, last_activity: last_used };
    let again = broker.publish("empty", &[1]);
    broker.apply(Operation::Ack { channel: again, sequences: Sequences::one(2) });
    assert_eq!(broker.apply(delete_if_idle), Outcome::Kept, "the channel was used in the meantime");
    let delete_if_idle = Operation::DeleteIfIdle { channel: empty, last_activity: broker.time - SECOND };
    assert_eq!(broker.apply(delete_if_idle.clone()), Outcome::Deleted { existed: true });
    assert_eq!(broker.apply(delete_if_idle), Outcome::Deleted { existed: false });
}

#[test]
fn a_malformed_operation_is_rejected_and_the_rest_of_the_batch_is_applied() {
    let mut state = State::default();
    let long = "n".repeat(300);
    let mut named = bytes::BytesMut::from(&[6, 1, 1, 0xac, 0x02][..]);
    named.extend_from_slice(long.as_bytes());
    let operations = [Bytes::new(), named.freeze(), publish("q", 0, 0, 1).to_bytes(), Bytes::from_static(&[99, 1])];
    let batch = BatchView { origin: 1, epoch: 1, number: 1, first_part: 1, operations: &operations };
    let applied = state.apply(1, START, &[batch]);
    let BatchOutcome::Results(results) = &applied.responses[0].outcome else { panic!("{applied:?}") };
    assert_eq!(
        results[..],
        [
            Outcome::Rejected(OperationError::Malformed),
            Outcome::Rejected(OperationError::Name),
            Outcome::Stored { sequence: 1, time: START },
            Outcome::Rejected(OperationError::Malformed),
        ]
    );
}

#[test]
fn out_of_range_entries_and_parts_are_rejected() {
    let mut state = State::default();
    let operations = [publish("q", 0, 0, 1).to_bytes(), publish("q", 0, 0, 1).to_bytes()];
    let batch = BatchView { origin: 1, epoch: 1, number: 1, first_part: u16::MAX, operations: &operations };
    let applied = state.apply(1, START, &[batch]);
    let BatchOutcome::Results(results) = &applied.responses[0].outcome else { panic!("{applied:?}") };
    assert_eq!(results[1], Outcome::Rejected(OperationError::Exhausted), "the part number overflows");
    let late = BatchView { number: 2, first_part: 1, ..batch };
    let applied = state.apply(1 << 48, START, &[late]);
    let BatchOutcome::Results(results) = &applied.responses[0].outcome else { panic!("{applied:?}") };
    assert_eq!(results[..], [Outcome::Rejected(OperationError::Exhausted); 2]);
}

#[test]
fn applying_an_entry_again_changes_nothing() {
    let mut state = State::default();
    let operations = [publish("q", 0, 0, 1).to_bytes()];
    let batch = |number| BatchView { origin: 1, epoch: 1, number, first_part: 1, operations: &operations };
    let first = state.apply(5, START, &[batch(1)]);
    let digest = state.digest();
    for entry in [0, 4, 5] {
        let again = state.apply(entry, START + 1, &[batch(1), batch(2)]);
        assert_eq!(again.responses[0], first.responses[0]);
        assert_eq!(again.responses[1].outcome, BatchOutcome::Gap { expected: 2 });
        assert_eq!((again.effects, state.digest()), (vec![], digest));
    }
}

#[test]
fn an_overflowing_delay_saturates() {
    let mut broker = Broker::new();
    let outcome = broker.apply(publish("q", u64::MAX, u64::MAX, 1));
    assert_eq!(outcome, Outcome::Scheduled { time: broker.time, due: u64::MAX });
    assert_eq!(broker.state.timer_count(), 1);
    assert!(broker.state.due(broker.time + (1 << 60), SECOND, 9, u64::MAX).timers.is_empty());
}

#[test]
fn a_block_of_64_runs_is_sealed_once_and_dropped_when_fully_settled() {
    let mut broker = Broker::new();
    let mut sealed = Vec::new();
    for _ in 0..130 {
        // Publish to another channel in between, so that each message is a separate run.
        let (_, effects) = broker.apply_all(&[publish("q", 0, 0, 1), publish("r", 0, 0, 1), publish("q", 0, 0, 1)]);
        let q = broker.id("q");
        for effect in effects {
            if let Effect::Sealed { key, block } = effect
                && let BlockKey::Runs { channel, first_sequence } = key
                && channel == q
            {
                let runs = decode_run_block(&block).unwrap();
                assert_eq!((runs.len(), runs[0].first_sequence), (64, first_sequence));
                sealed.push(key);
            }
        }
    }
    let q = broker.id("q");
    let key = |first_sequence| BlockKey::Runs { channel: q, first_sequence };
    assert_eq!(sealed, [key(1), key(65), key(129), key(193)]);
    // One old message stays unsettled, but the later blocks are still dropped.
    let ack = Operation::Ack { channel: q, sequences: Sequences::range(2, 200) };
    let before = broker.state.index_bytes();
    let (_, effects) = broker.apply_all(&[ack]);
    let dropped: Vec<&Effect> = effects.iter().filter(|effect| matches!(effect, Effect::Dropped { .. })).collect();
    assert_eq!(dropped, [&Effect::Dropped { key: key(65) }, &Effect::Dropped { key: key(129) }]);
    assert!(broker.state.index_bytes() < before);
    assert_eq!(broker.unsettled("q").len(), 61);
}

#[test]
fn corrupt_blocks_are_rejected() {
    let mut broker = Broker::new();
    let mut found = None;
    for _ in 0..65 {
        let (_, effects) = broker.apply_all(&[publish("q", 0, 0, 1)]);
        found = found.or(effects.into_iter().find_map(|effect| match effect {
            Effect::Sealed { block, .. } => Some(block),
            _ => None,
        }));
    }
    let block = found.expect("the 65th run seals the first block");
    assert!(decode_run_block(&block).is_some());
    for bit in 0..block.len() * 8 {
        let mut corrupted = block.to_vec();
        corrupted[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(decode_run_block(&corrupted.into()), None, "bit {bit}");
    }
    for length in 0..block.len() {
        assert_eq!(decode_run_block(&block.slice(..length)), None, "{length} bytes");
    }
}

pub(crate) fn publish_stored(channel: &str, size: usize) -> Operation {
    let message = Bytes::from(vec![b'm'; size]);
    Operation::Publish {
        kind: Kind::EventsStore,
        channel: name(channel),
        delay_ms: 0,
        expiration_ms: 0,
        options: None,
        message,
    }
}

fn open(channel: &str, subscriber: &SubscriberKey, start: Start) -> Operation {
    Operation::OpenCursor { channel: name(channel), subscriber: subscriber.clone(), start }
}

#[test]
fn a_new_subscriber_uses_its_start_position_and_a_known_one_resumes() {
    let mut broker = Broker::new();
    broker.apply_all(&(0..10).map(|_| publish_stored("e", 5)).collect::<Vec<_>>());
    let channel = broker.state.channel(Kind::EventsStore, "e").unwrap().id();
    assert_eq!(broker.apply(Operation::Trim { channel, upto: 3 }), Outcome::Trimmed { count: 3 });
    let rows = [
        (Start::New, 10),
        (Start::First, 3),
        (Start::Last, 9),
        (Start::At(7), 6),
        (Start::At(0), 3),
        (Start::At(2), 3),
        (Start::At(11), 10),
        (Start::At(99), 10),
        (Start::At(u64::MAX), 10),
    ];
    for (index, (start, after)) in rows.into_iter().enumerate() {
        let subscriber = SubscriberKey::client(&name(&format!("c{index}")));
        assert_eq!(broker.apply(open("e", &subscriber, start)), Outcome::Opened { channel, after }, "{start:?}");
        assert_eq!(broker.apply(open("e", &subscriber, Start::First)), Outcome::Opened { channel, after }, "known");
    }
    let group = SubscriberKey::group(&name("c0"));
    assert_eq!(
        broker.apply(open("e", &group, Start::First)),
        Outcome::Opened { channel, after: 3 },
        "a group is distinct from a client with the same name"
    );
}

#[test]
fn a_cursor_only_moves_forward_and_deliveries_are_counted() {
    let mut broker = Broker::new();
    let subscriber = SubscriberKey::group(&name("g"));
    let Outcome::Opened { channel, after: 0 } = broker.apply(open("e", &subscriber, Start::New)) else {
        panic!("opened")
    };
    broker.apply_all(&(0..10).map(|_| publish_stored("e", 5)).collect::<Vec<_>>());
    let moved = |channel, after| Operation::MoveCursor {
        channel,
        subscriber: subscriber.clone(),
        after,
        events: 2,
        bytes: 10,
        generation: 0,
    };
    for (to, after) in [(4, 4), (2, 4), (99, 10)] {
        assert_eq!(broker.apply(moved(channel, to)), Outcome::Advanced { after });
    }
    let found = broker.state.channel_by_id(channel).unwrap();
    assert_eq!((found.cursor(&subscriber), found.totals().settled, found.totals().settled_bytes), (Some(10), 6, 30));
    assert_eq!(found.waiting(), 10, "reading does not remove events");
    assert_eq!(broker.apply(moved(ChannelId(1), 5)), Outcome::Advanced { after: 0 }, "no such channel");
    broker.publish("q", &[1]);
    let queue = broker.id("q");
    assert_eq!(broker.apply(moved(queue, 1)), Outcome::Advanced { after: 0 }, "queues have no cursors");
    assert_eq!(broker.apply(Operation::Trim { channel: queue, upto: 9 }), Outcome::Trimmed { count: 0 });
    assert_eq!(broker.unsettled("q"), [1]);
}

#[test]
fn trimming_frees_log_space_and_advances_cursors() {
    let mut broker = Broker::new();
    for _ in 0..5 {
        broker.apply_all(&(0..4).map(|_| publish_stored("e", 5)).collect::<Vec<_>>());
    }
    let subscriber = SubscriberKey::client(&name("c"));
    let Outcome::Opened { channel, after: 0 } = broker.apply(open("e", &subscriber, Start::First)) else {
        panic!("opened")
    };
    let last_used = broker.state.channel_by_id(channel).unwrap().last_activity();
    let (outcomes, effects) = broker.apply_all(&[Operation::Trim { channel, upto: 10 }]);
    assert_eq!(outcomes, [Outcome::Trimmed { count: 10 }]);
    assert_eq!(effects, [Effect::Settled { channel, sequences: Sequences::range(1, 10) }]);
    let found = broker.state.channel_by_id(channel).unwrap();
    assert_eq!((found.first_sequence(), found.totals().expired, found.last_activity()), (Some(11), 10, last_used));
    let referenced = broker.state.snapshot().referenced().all().unwrap();
    let ranges: Vec<_> = referenced.iter().map(|range| (range.entry, range.first_part, range.count)).collect();
    assert_eq!(ranges, [(3, 3, 2), (4, 1, 4), (5, 1, 4)]);
    // Each event takes 5 bytes, plus 1 for the channel name, plus overhead.
    assert!(
        referenced.iter().all(|range| (12..30).contains(&(range.bytes / u32::from(range.count)))),
        "{referenced:?}"
    );
    assert_eq!(broker.apply(open("e", &subscriber, Start::New)), Outcome::Opened { channel, after: 10 });
    assert_eq!(broker.apply(Operation::Trim { channel, upto: u64::MAX }), Outcome::Trimmed { count: 10 });
    assert_eq!(broker.state.snapshot().referenced().all().unwrap().len(), 0);
    let (outcomes, _) = broker.apply_all(&[publish_stored("e", 5)]);
    assert!(matches!(outcomes[0], Outcome::Stored { sequence: 21, .. }), "sequences are not reused: {outcomes:?}");
    let delete_if_idle = Operation::DeleteIfIdle { channel, last_activity: broker.time };
    assert_eq!(broker.apply(delete_if_idle), Outcome::Kept);
}

#[test]
fn opening_a_cursor_fails_if_the_channel_cannot_be_created() {
    let limits = Limits { channels: 1, ..Limits::default() };
    let mut broker = Broker::with_limits(limits);
    let known = SubscriberKey::client(&name("known"));
    assert!(matches!(broker.apply(open("e", &known, Start::New)), Outcome::Opened { .. }));
    assert_eq!(broker.apply(open("f", &known, Start::New)), Outcome::Rejected(OperationError::TooManyChannels));
}

#[test]
fn a_cursor_is_removed_when_it_is_old_and_its_next_event_is_trimmed() {
    let mut broker = Broker::new();
    let [lost, exact, ahead] = ["lost", "exact", "ahead"].map(|client| SubscriberKey::client(&name(client)));
    let Outcome::Opened { channel, .. } = broker.apply(open("e", &lost, Start::New)) else { panic!("opened") };
    broker.apply_all(&(0..10).map(|_| publish_stored("e", 5)).collect::<Vec<_>>());
    broker.apply(open("e", &exact, Start::At(4)));
    broker.apply(open("e", &ahead, Start::At(9)));
    let last_used = broker.time;
    let remove_stale = |before| Operation::RemoveStaleCursors { channel, before };
    let cursor_of = |broker: &Broker, subscriber| broker.state.channel_by_id(channel).unwrap().cursor(subscriber);
    assert_eq!(
        broker.apply(remove_stale(u64::MAX)),
        Outcome::CursorsRemoved { count: 0 },
        "all cursors can still be resumed"
    );
    broker.apply(Operation::Trim { channel, upto: 3 });
    assert_eq!(broker.apply(remove_stale(1)), Outcome::CursorsRemoved { count: 0 }, "the cursor was used too recently");
    assert_eq!(broker.apply(remove_stale(last_used)), Outcome::CursorsRemoved { count: 1 });
    assert_eq!([&lost, &exact, &ahead].map(|subscriber| cursor_of(&broker, subscriber)), [None, Some(3), Some(8)]);
    // Using a cursor keeps it from becoming stale.
    let moved =
        Operation::MoveCursor { channel, subscriber: ahead.clone(), after: 0, events: 0, bytes: 0, generation: 0 };
    assert_eq!(broker.apply(moved), Outcome::Advanced { after: 8 });
    let now = broker.time;
    broker.apply(Operation::Trim { channel, upto: u64::MAX });
    broker.state = restored(&broker.state);
    assert_eq!(
        broker.apply(remove_stale(now)),
        Outcome::CursorsRemoved { count: 1 },
        "an empty channel does not keep old cursors"
    );
    assert_eq!([&exact, &ahead].map(|subscriber| cursor_of(&broker, subscriber)), [None, Some(8)]);
    assert_eq!(broker.apply(remove_stale(u64::MAX)), Outcome::CursorsRemoved { count: 1 });
    assert!(broker.state.channel_by_id(channel).unwrap().is_empty());
    assert_eq!(
        broker.apply(Operation::RemoveStaleCursors { channel: ChannelId(1), before: 1 }),
        Outcome::CursorsRemoved { count: 0 }
    );
}
