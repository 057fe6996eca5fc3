//! What the random operations do not cover of keys, waits and leases: chains, ordered publishes, the level and the digest.

use std::collections::BTreeSet;

use kubemq_broker::{
    Arrival, ChannelId, Deferral, DeliveryOrder, DropReason, Feature, JobOperation, Kind, LeaseGuard, MoveItem,
    MoveMode, Operation, OperationError, Outcome, PublishOptions, QueueKey, Sequences, Step, WaitScope,
};

use crate::keys::publish_with;
use crate::operations::{Broker, item, name, publish, restored};

const KEY: QueueKey = QueueKey::new(7, 1);
const FAIR: DeliveryOrder = DeliveryOrder::Fair { key: KEY, priority: 0 };
const HOUR_MS: u64 = 3_600_000;

fn send(order: DeliveryOrder) -> Operation {
    publish_with(0, PublishOptions { order, ..PublishOptions::default() })
}

/// Returns a broker whose queue has one message of this order.
fn broker_with(order: DeliveryOrder) -> (Broker, ChannelId) {
    let mut broker = Broker::at_level(Feature::Jobs.level());
    broker.apply(send(order));

    let queue = broker.state.channel(Kind::Queue, "q").unwrap().id();
    (broker, queue)
}

fn postpone(scope: WaitScope, delay_ms: u64) -> JobOperation {
    JobOperation::Postpone { sequences: Sequences::one(1), scope, delay_ms }
}

fn begin(token: u64, duration_ms: u64) -> JobOperation {
    JobOperation::BeginLeases { sequences: Sequences::one(1), token, duration_ms }
}

fn end(token: u64, guard: LeaseGuard) -> JobOperation {
    JobOperation::EndLeases { sequences: Sequences::one(1), token, guard }
}

#[test]
fn full_keys_waits_and_leases_are_rejected_below_their_level() {
    let mut broker = Broker::at_level(Feature::Jobs.level() - 1);
    let queue = broker.publish("q", &[1]);
    let items = vec![MoveItem { arrival: Some(Arrival::Work(FAIR)), ..item(1) }];
    let ack = Operation::Ack { channel: queue, sequences: Sequences::one(1) };
    let operations = [
        send(DeliveryOrder::Key(KEY)),
        send(FAIR),
        postpone(WaitScope::Message, 1).on(queue),
        JobOperation::EndWaits { key: None }.on(queue),
        begin(5, 1).on(queue),
        JobOperation::ExtendLeases { sequences: Sequences::one(1), token: 5, duration_ms: 1, max_ms: None }.on(queue),
        end(5, LeaseGuard::Held).on(queue),
        Operation::Chain { steps: vec![Step::Leased { token: 5, operation: ack }] },
        Operation::Move { from: queue, to: (Kind::Queue, name("q")), mode: MoveMode::Requeue, items },
    ];

    assert_eq!(broker.apply_all(&operations).0, [Outcome::Rejected(OperationError::Malformed); 9]);
    assert!(matches!(broker.apply(send(DeliveryOrder::Key(KEY.shortened()))), Outcome::Stored { .. }));
    assert!(broker.state.channel_by_id(queue).unwrap().jobs().is_empty(), "the previous release could not read them");

    broker.apply(Operation::Raise { level: Feature::Jobs.level() });
    let outcomes = broker.apply_all(&operations).0;
    assert!(!outcomes.iter().any(|outcome| matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
}

#[test]
fn a_full_key_rejects_the_later_publishes_that_must_stay_in_order() {
    let (mut broker, _) = broker_with(FAIR);
    let bounded = PublishOptions { order: FAIR, max_messages_per_key: Some(1), ..PublishOptions::default() };
    let plain = publish("q", 0, 0, 1);

    let operations = [Operation::InOrder { count: 2 }, publish_with(0, bounded), plain.clone(), plain];
    let outcomes = broker.apply_all(&operations).0;

    assert_eq!(outcomes[1..3], [Outcome::Rejected(OperationError::KeyFull); 2]);
    assert_eq!(broker.unsettled("q"), [1, 2], "the publish after them is stored");
}

#[test]
fn only_the_current_holder_settles_through_a_guarded_chain() {
    let (mut broker, queue) = broker_with(FAIR);
    let ack = |token, guard| {
        let ack = Operation::Ack { channel: queue, sequences: Sequences::one(1) };
        Operation::Chain { steps: vec![Step::Run(end(token, guard).on(queue)), Step::Run(ack)] }
    };
    broker.apply(begin(5, 1).on(queue));
    assert_eq!(broker.apply(end(5, LeaseGuard::Overdue).on(queue)), Outcome::Recorded);
    broker.apply(begin(6, HOUR_MS).on(queue));

    for stale in [ack(5, LeaseGuard::Held), ack(6, LeaseGuard::Overdue)] {
        assert_eq!(broker.apply(stale), Outcome::Rejected(OperationError::Conflict));
        assert_eq!(broker.unsettled("q"), [1]);
    }

    assert_eq!(broker.apply(ack(6, LeaseGuard::Held)), Outcome::Recorded);
    assert!(broker.unsettled("q").is_empty());
}

#[test]
fn a_leased_step_touches_only_the_messages_with_its_token() {
    let (_, queue) = broker_with(FAIR);
    let all = Sequences::range(1, 3);
    let deferrals = all.iter().map(|sequence| Deferral { sequence, deliveries: 1, delay_ms: HOUR_MS }).collect();
    let to = (Kind::Queue, name("other"));
    let settlements = [
        Operation::Ack { channel: queue, sequences: all.clone() },
        Operation::Drop { channel: queue, sequences: all.clone(), reason: DropReason::ReceiveLimit },
        Operation::Move { from: queue, to, mode: MoveMode::Requeue, items: all.iter().map(item).collect() },
        Operation::Defer { channel: queue, items: deferrals },
    ];

    // The second message has another holder, and the third has none.
    let effects = |operation: Operation| {
        let (mut broker, _) = broker_with(FAIR);
        broker.apply_all(&[send(FAIR), send(FAIR), begin(5, HOUR_MS).on(queue)]);
        broker.apply(JobOperation::BeginLeases { sequences: Sequences::one(2), token: 6, duration_ms: 1 }.on(queue));
        broker.apply(Operation::Chain { steps: vec![Step::Leased { token: 5, operation }] });

        let channel = broker.state.channel_by_id(queue).unwrap();
        let removed = 3 - broker.unsettled("q").len() as u64;
        assert!(channel.is_unsettled(2) && channel.is_unsettled(3));
        removed + channel.totals().redelivered
    };

    assert_eq!(settlements.map(effects), [1; 4]);
}

#[test]
fn a_key_keeps_its_wait_while_its_only_message_is_released_or_returned() {
    let (mut broker, queue) = broker_with(FAIR);
    let wait_end = |broker: &Broker| broker.state.channel_by_id(queue).unwrap().jobs().key_wait_end(KEY);
    broker.apply(publish_with(1, PublishOptions { order: FAIR, ..PublishOptions::default() }));
    broker.apply(postpone(WaitScope::Key, HOUR_MS).on(queue));
    let end = wait_end(&broker);
    broker.apply(Operation::Ack { channel: queue, sequences: Sequences::one(1) });

    let timers = broker.state.due(broker.time, 0, 1, u64::MAX).timers;
    assert_eq!(broker.apply(Operation::Release { timers }), Outcome::Released { count: 1 });
    assert_eq!(wait_end(&broker), end);

    let to = (Kind::Queue, name("q"));
    broker.apply(Operation::Move { from: queue, to, mode: MoveMode::Return, items: vec![item(2)] });
    assert_eq!((broker.unsettled("q"), wait_end(&broker)), (vec![3], end));

    broker.apply(Operation::Ack { channel: queue, sequences: Sequences::one(3) });
    assert!(end > broker.time && wait_end(&broker) == 0, "the wait ends with the last message");
}

#[test]
fn the_digest_covers_keys_waits_and_leases() {
    let mut histories = vec![
        (DeliveryOrder::Fair { key: QueueKey::new(7, 2), priority: 0 }, begin(5, 1)),
        (DeliveryOrder::Fair { key: KEY, priority: 1 }, begin(5, 1)),
        (DeliveryOrder::Key(KEY), begin(5, 1)),
        (FAIR, begin(5, 1)),
        (FAIR, begin(6, 1)),
        (FAIR, begin(5, 2)),
    ];
    for scope in WaitScope::ALL {
        histories.extend([(FAIR, postpone(scope, 1)), (FAIR, postpone(scope, 2))]);
    }

    let mut digests = BTreeSet::new();
    for (order, operation) in histories {
        let (mut broker, queue) = broker_with(order);
        broker.apply(operation.clone().on(queue));

        assert_eq!(restored(&broker.state).digest(), broker.state.digest());
        assert!(digests.insert(broker.state.digest()), "{order:?}, {operation:?}");
    }
}
