//! Tests that no sequence is assigned twice after a restore, or after an idle channel was deleted.

use kubemq_broker::{
    Feature, KafkaOperation, Kind, Operation, OperationError, Outcome, SetTopic, Start, SubscriberKey,
};

use crate::kafka::restart;
use crate::operations::{Broker, name};

const GAP: u64 = 1 << 40;

/// Stores a message after a restart from a snapshot, and returns its sequence.
fn store(broker: &mut Broker, kind: Kind, channel: &str) -> u64 {
    restart(broker);

    let channel = name(channel);
    let publish =
        Operation::Publish { kind, channel, delay_ms: 0, expiration_ms: 0, options: None, message: "x".into() };
    let Outcome::Stored { sequence, .. } = broker.apply(publish) else { panic!("it was rejected") };
    sequence
}

/// Stores an event in the channel `idle`, trims it, and deletes the channel for being idle.
fn use_and_delete(broker: &mut Broker) {
    store(broker, Kind::EventsStore, "idle");
    let idle = broker.state.channel(Kind::EventsStore, "idle").unwrap();
    let channel = idle.id();
    let last_activity = idle.last_activity();

    broker.apply(Operation::Trim { channel, upto: u64::MAX });
    assert_eq!(broker.apply(Operation::DeleteIfIdle { channel, last_activity }), Outcome::Deleted { existed: true });
}

fn create_topic(broker: &mut Broker, topic: &str, mirror: Option<bool>) {
    let change = SetTopic { name: name(topic), id: None, partitions: Some(1), document: None, mirror, followers: 0 };

    let outcome = broker.apply(KafkaOperation::SetTopic(change).into());
    assert!(matches!(outcome, Outcome::Created { .. }), "{outcome:?}");
}

fn next_sequence(broker: &Broker, channel: &str) -> u64 {
    broker.state.channel(Kind::EventsStore, channel).unwrap().next_sequence()
}

#[test]
fn an_idle_channel_continues_its_sequences_from_level_9_on() {
    for (level, expected) in [(Feature::KeptSequences.level() - 1, 1), (Feature::KeptSequences.level(), 3)] {
        let mut broker = Broker::at_level(level);
        use_and_delete(&mut broker);
        use_and_delete(&mut broker);

        assert_eq!(store(&mut broker, Kind::EventsStore, "other"), 1);
        assert_eq!(store(&mut broker, Kind::Queue, "idle"), 1);
        assert_eq!(store(&mut broker, Kind::EventsStore, "idle"), expected);
    }
}

#[test]
fn a_subscriber_recreates_an_idle_channel_as_a_placeholder() {
    let mut broker = Broker::at_level(Feature::KeptSequences.level());
    use_and_delete(&mut broker);

    let subscriber = SubscriberKey::client(&name("c"));
    let opened = broker.apply(Operation::OpenCursor { channel: name("idle"), subscriber, start: Start::At(2) });

    assert!(matches!(opened, Outcome::Opened { after: 1, .. }), "{opened:?}");
    assert!(broker.state.kafka().topic("idle").unwrap().kafka().is_placeholder());
}

#[test]
fn a_restore_skips_sequences_in_stored_events_of_any_age() {
    let mut broker = Broker::at_level(Feature::KeptSequences.level());
    store(&mut broker, Kind::EventsStore, "saved");
    store(&mut broker, Kind::Queue, "saved");
    use_and_delete(&mut broker);

    assert_eq!(broker.apply(Operation::SkipSequences { count: GAP }), Outcome::Recorded);

    assert_eq!(store(&mut broker, Kind::EventsStore, "saved"), GAP + 2);
    assert_eq!(store(&mut broker, Kind::EventsStore, "idle"), GAP + 2);
    assert_eq!(store(&mut broker, Kind::EventsStore, "lost"), GAP + 1);
    assert_eq!(store(&mut broker, Kind::Queue, "saved"), 2);

    let saved = broker.state.kafka().topic("saved").unwrap();
    assert_eq!((saved.start(), saved.waiting(), saved.waiting_after(1)), (1, 2, 1));
}

#[test]
fn a_mirror_skips_no_sequences() {
    let mut broker = Broker::at_level(Feature::KeptSequences.level());
    create_topic(&mut broker, "before", Some(true));

    broker.apply(Operation::SkipSequences { count: GAP });
    create_topic(&mut broker, "after", Some(true));
    create_topic(&mut broker, "plain", None);

    assert_eq!(["before", "after", "plain"].map(|topic| next_sequence(&broker, topic)), [1, 1, GAP + 1]);
}

#[test]
fn a_skip_needs_its_level_and_must_leave_sequences() {
    let skip = |level, count| Broker::at_level(level).apply(Operation::SkipSequences { count });

    assert_eq!(skip(Feature::KeptSequences.level() - 1, GAP), Outcome::Rejected(OperationError::Malformed));
    assert_eq!(skip(Feature::KeptSequences.level(), u64::MAX), Outcome::Rejected(OperationError::Exhausted));
}
