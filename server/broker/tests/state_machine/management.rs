//! Tests what the management API needs: the audit trail, resets, the moves of jobs, and walks over delayed messages.

use kubemq_broker::{
    AUDIT_CHANNEL, AUDIT_ID, ChannelId, DelayedPosition, Effect, Kind, MoveItem, MoveMode, Operation, OperationError,
    Outcome, Start, Step,
};

use crate::catalog::raised;
use crate::kafka::{key, restart};
use crate::operations::{Broker, name, publish, publish_stored, restored};
use crate::packs::MALFORMED;

fn open(broker: &mut Broker, subscriber: &str) -> (ChannelId, u64) {
    broker.apply(Operation::OpenCursor { channel: name("e"), subscriber: key(subscriber), start: Start::First });
    let channel = broker.state.channel(Kind::EventsStore, "e").unwrap();
    (channel.id(), channel.cursor_generation(&key(subscriber)))
}

/// Commits an offset, after a restart from a snapshot, and returns the cursor.
fn commit(broker: &mut Broker, subscriber: &str, (channel, generation): (ChannelId, u64), after: u64) -> Option<u64> {
    restart(broker);
    let subscriber = key(subscriber);
    let moved =
        Operation::MoveCursor { channel, subscriber: subscriber.clone(), after, events: 1, bytes: 1, generation };
    broker.apply(moved);
    broker.state.channel_by_id(channel).unwrap().cursor(&subscriber)
}

#[test]
fn a_late_commit_undoes_neither_a_reset_nor_a_removal() {
    let mut broker = raised();
    broker.apply_all(&vec![publish_stored("e", 5); 9]);
    let (first, other) = (open(&mut broker, "g"), open(&mut broker, "other"));
    let reset = |subscriber: &str, to| Operation::ResetCursor { channel: first.0, subscriber: key(subscriber), to };
    assert_eq!(commit(&mut broker, "g", first, 7), Some(7));
    let applied = broker.apply_all(&[reset("g", Some(Start::At(3)))]);
    assert_eq!(applied, (vec![Outcome::Advanced { after: 2 }], vec![Effect::CursorReset { channel: first.0 }]));
    assert_eq!(commit(&mut broker, "g", first, 8), Some(2));
    let second = open(&mut broker, "g");
    assert_eq!(commit(&mut broker, "g", second, 4), Some(4));

    assert_eq!(broker.apply(reset("g", None)), Outcome::CursorsRemoved { count: 1 });
    assert_eq!(broker.apply(reset("g", None)), Outcome::Rejected(OperationError::Conflict));
    assert_eq!(commit(&mut broker, "other", other, 5), Some(5), "other subscribers are not affected");
    broker.apply(reset("other", None));
    assert_eq!(commit(&mut broker, "g", second, 8), None);
    let third = open(&mut broker, "g");
    assert_eq!(commit(&mut broker, "g", second, 8), Some(0));
    assert_eq!(commit(&mut broker, "g", third, 1), Some(1));
}

#[test]
fn resets_and_the_moves_of_jobs_need_the_level() {
    let mut broker = Broker::new();
    let ((channel, _), from) = (open(&mut broker, "g"), broker.publish("q", &[1]));
    assert_eq!(broker.apply(Operation::ResetCursor { channel, subscriber: key("g"), to: None }), MALFORMED);
    for mode in [MoveMode::Redrive, MoveMode::Transfer] {
        let items = vec![MoveItem {
            sequence: 1,
            receive_count: 0,
            expires_at: 0,
            stored: None,
            arrival: None,
            unique_key: None,
        }];
        assert_eq!(broker.apply(Operation::Move { from, to: (Kind::Queue, name("t")), mode, items }), MALFORMED);
    }
}

#[test]
fn a_transfer_keeps_a_dead_letter_as_it_is_and_a_redrive_restores_its_policy() {
    let mut broker = raised();
    let mut from = broker.publish("q", &[1]);
    for (to, mode, expected) in [
        ("dead", MoveMode::DeadLetter, (Some("q"), true)),
        ("parked", MoveMode::Transfer, (Some("q"), true)),
        ("again", MoveMode::Redrive, (None, false)),
    ] {
        let items = vec![MoveItem {
            sequence: 1,
            receive_count: 0,
            expires_at: 0,
            stored: None,
            arrival: None,
            unique_key: None,
        }];
        broker.apply(Operation::Move { from, to: (Kind::Queue, name(to)), mode, items });
        let target = broker.state.channel(Kind::Queue, to).unwrap();
        let copy = target.locate(1).found().unwrap().copy.unwrap();
        assert_eq!((copy.rerouted_from().map(|source| &**source), copy.cleared_policy), expected, "{mode:?}");

        let restored = restored(&broker.state);
        for state in [&broker.state, &restored] {
            let count: u64 = state.channels(Kind::Queue).map(|queue| queue.dead_letters()).sum();
            assert_eq!(count, u64::from(expected.1), "{mode:?}");
        }
        from = target.id();
    }
}

#[test]
fn the_audit_trail_is_hidden_and_needs_no_capacity() {
    let mut broker = raised();
    broker.apply(Operation::LimitChannels { channels: 1 });
    let create = |queue| {
        let create = Operation::Create { kind: Kind::Queue, channel: name(queue) };
        Operation::Chain { steps: vec![Step::Run(create), Step::Run(publish_stored(AUDIT_CHANNEL, 5))] }
    };
    assert!(matches!(broker.apply(create("q")), Outcome::Created { new: true, .. }));
    assert_eq!(broker.apply(create("r")), Outcome::Rejected(OperationError::TooManyChannels));
    let state = restored(&broker.state);
    let trail = state.audit_trail().unwrap();
    assert_eq!((trail.id(), trail.waiting(), trail.is_explicit()), (AUDIT_ID, 1, true));
    assert_eq!((state.channel_count(), state.channels(Kind::EventsStore).count()), (1, 0));
}

#[test]
fn a_walk_visits_each_delayed_message_of_its_channel_once() {
    let mut broker = Broker::new();
    let delayed =
        |number: u64| publish(if number.is_multiple_of(5) { "other" } else { "q" }, 60_000 * (1 + number % 3), 0, 1);
    broker.apply_all(&(0..700).map(delayed).collect::<Vec<_>>());
    let (state, channel) = (&broker.state, broker.state.channel(Kind::Queue, "q").unwrap().id());
    let mut expected: Vec<_> = state.delayed().filter(|message| message.channel == channel).collect();
    expected.sort_by_key(DelayedPosition::of);
    assert_eq!(expected.len(), 560);
    for reverse in [false, true] {
        for skipped in [0, 1, 100, 559] {
            let (mut next, mut seen) = (Some(DelayedPosition::of(&expected[skipped])), Vec::new());
            while let Some(from) = next {
                let page = state.delayed_from(channel, from, reverse, 2);
                seen.extend(page.messages);
                next = page.next;
            }
            assert_eq!(seen, expected[skipped..], "reverse: {reverse}, skipped: {skipped}");
        }
        expected.reverse();
    }
}
