//! Tests when a subscriber's start position wins over its cursor.

use kubemq_broker::{Feature, Operation, OperationError, Outcome, Start, StartRequest, SubscriberKey};

use crate::kafka::{id_of, restart};
use crate::operations::{Broker, name, publish_stored, restored};

/// Returns a broker with nine events.
fn filled(level: u32) -> Broker {
    let mut broker = Broker::at_level(level);

    for _ in 0..9 {
        broker.apply(publish_stored("e", 5));
    }
    broker
}

fn client() -> SubscriberKey {
    SubscriberKey::client(&name("c"))
}

fn resume(start: Start) -> Operation {
    let request = StartRequest { start, is_sequence: matches!(start, Start::At(_)), is_forced: false };
    Operation::ResumeCursor { channel: name("e"), subscriber: client(), request }
}

/// Subscribes after a restart from a snapshot, and receives all events. Returns the sequence at which it started.
fn read(broker: &mut Broker, start: Start) -> u64 {
    restart(broker);

    let Outcome::Opened { channel, after } = broker.apply(resume(start)) else { panic!("it was rejected") };
    let generation = broker.state.channel_by_id(channel).unwrap().cursor_generation(&client());
    broker.apply(Operation::MoveCursor { channel, subscriber: client(), after: 9, events: 0, bytes: 0, generation });

    after + 1
}

fn read_at<const N: usize>(broker: &mut Broker, sequences: [u64; N]) -> [u64; N] {
    sequences.map(|sequence| read(broker, Start::At(sequence)))
}

#[test]
fn a_constant_start_resumes_and_any_other_sequence_goes_back() {
    let mut broker = filled(Feature::StartPositions.level());

    assert_eq!(read_at(&mut broker, [3, 3, 5, 5, 3, 2]), [3, 10, 5, 5, 10, 2]);
    assert_eq!(read(&mut broker, Start::First), 10);
}

#[test]
fn an_older_offset_takes_the_lowest_sequence_as_its_constant_start() {
    let mut broker = filled(Feature::WorkControl.level());
    broker.apply(Operation::OpenCursor { channel: name("e"), subscriber: client(), start: Start::New });
    assert_eq!(broker.apply(resume(Start::At(5))), Outcome::Rejected(OperationError::Malformed));

    broker.apply(Operation::Raise { level: Feature::StartPositions.level() });
    assert_eq!(read_at(&mut broker, [5, 6, 3, 3, 5]), [10, 6, 10, 10, 5]);

    assert_eq!(read(&mut broker, Start::First), 10);
    assert_eq!(read_at(&mut broker, [2]), [2]);
}

#[test]
fn a_reconnect_does_not_undo_a_reset() {
    let mut broker = filled(Feature::StartPositions.level());
    let channel = id_of(&broker, "e").unwrap();
    let reset = |to| Operation::ResetCursor { channel, subscriber: client(), to };
    read(&mut broker, Start::First);

    broker.apply(reset(Some(Start::At(7))));
    assert_eq!(read_at(&mut broker, [3, 3, 8]), [7, 7, 8]);

    broker.apply(reset(Some(Start::At(2))));
    assert_eq!(read_at(&mut broker, [8, 4]), [2, 4]);

    broker.apply(reset(None));
    assert_eq!(read_at(&mut broker, [6, 3]), [6, 10], "the SDK reconnects, then its program restarts");
}

#[test]
fn a_reset_wins_over_a_forced_position_until_the_cursor_moves() {
    let mut broker = filled(Feature::StartPositions.level());
    let channel = id_of(&broker, "e").unwrap();
    let request = StartRequest { start: Start::At(6), is_sequence: true, is_forced: true };
    let forced = || Operation::ResumeCursor { channel: name("e"), subscriber: client(), request };
    broker.apply(forced());

    for after in [1, 7] {
        broker.apply(Operation::ResetCursor { channel, subscriber: client(), to: Some(Start::At(after + 1)) });
        for _ in 0..2 {
            broker.state = restored(&broker.state);
            assert_eq!(broker.apply(forced()), Outcome::Opened { channel, after });
        }

        read(&mut broker, Start::First);
        for _ in 0..2 {
            assert_eq!(broker.apply(forced()), Outcome::Opened { channel, after: 5 });
        }
    }
}

#[test]
fn a_rewind_only_moves_back_and_never_undoes_a_reset() {
    let rewind = |broker: &mut Broker, after| {
        let channel = id_of(broker, "e").unwrap();
        broker.apply(Operation::RewindCursor { channel, subscriber: client(), after, generation: 0 });
        broker.state.channel_by_id(channel).unwrap().cursor(&client())
    };

    let mut older = filled(Feature::GroupRewinds.level() - 1);
    read(&mut older, Start::First);
    assert_eq!(rewind(&mut older, 4), Some(9));

    let mut broker = filled(Feature::GroupRewinds.level());
    assert_eq!(rewind(&mut broker, 4), None);
    read(&mut broker, Start::First);
    assert_eq!(rewind(&mut broker, 4), Some(4));
    assert_eq!(rewind(&mut broker, 6), Some(4));

    let channel = id_of(&broker, "e").unwrap();
    broker.apply(Operation::ResetCursor { channel, subscriber: client(), to: Some(Start::New) });
    assert_eq!(rewind(&mut broker, 4), Some(9));
}
