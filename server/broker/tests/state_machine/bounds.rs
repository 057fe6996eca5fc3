//! Tests the limits of the core that no other scenario reaches.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_broker::limits::{
    DUE_WINDOW_TIMERS, Limits, MAX_CURSORS_PER_CHANNEL, MAX_MOVE_ITEMS, MAX_RELEASE_TIMERS, MAX_SEQUENCE_RANGES,
};
use kubemq_broker::{
    BatchOutcome, BatchView, ChannelId, DecodeError, EvictionCursor, Kind, MoveMode, Operation, OperationError,
    Outcome, Sequences, SnapshotLoader, Start, State, SubscriberKey, TimerRef, WalkStep,
};

use crate::operations::{SECOND, item, name, publish};

/// Applies one batch as the next entry, and returns its outcomes.
fn apply(state: &mut State, time: u64, operations: &[Operation]) -> Vec<Outcome> {
    let operations: Vec<Bytes> = operations.iter().map(Operation::to_bytes).collect();
    let entry = state.entry() + 1;
    let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations: &operations };

    let applied = state.apply(entry, time, &[batch]);
    assert_eq!(applied.responses.len(), 1);
    let BatchOutcome::Results(results) = &applied.responses[0].outcome else { panic!("{applied:?}") };
    results.to_vec()
}

/// Returns a delayed message. All are due within half a minute, in shuffled order.
fn send(number: u64) -> Operation {
    publish("q", 30_000 + number * 7_919 % 30_000, 0, 1)
}

#[test]
fn lists_over_their_limit_are_malformed() {
    let moved = |count: usize| Operation::Move {
        from: ChannelId(1),
        to: (Kind::Queue, name("q")),
        mode: MoveMode::Requeue,
        items: (1..=count as u64).map(item).collect(),
    };
    let released = |count: usize| Operation::Release {
        timers: (1..=count as u64).map(|entry| TimerRef { due: 1, entry, part: 1, scheduled: None }).collect(),
    };
    // Use every other sequence, so that each is a separate range.
    let acked = |count: usize| Operation::Ack {
        channel: ChannelId(1),
        sequences: (1..=count as u64).map(|number| 2 * number).collect(),
    };
    for (max, operation) in [
        (MAX_MOVE_ITEMS, &moved as &dyn Fn(usize) -> Operation),
        (MAX_RELEASE_TIMERS, &released),
        (MAX_SEQUENCE_RANGES, &acked),
    ] {
        let whole = operation(max);
        assert_eq!(Operation::decode(&whole.to_bytes()), Ok(whole));
        assert_eq!(Operation::decode(&operation(max + 1).to_bytes()), Err(DecodeError::TooMany), "{max}");
    }
    let long: Sequences = (1..=MAX_SEQUENCE_RANGES as u64 + 1).map(|number| 2 * number).collect();
    let pieces = long.split();
    assert_eq!(pieces.len(), 2, "a larger settlement is split into several operations");
}

#[test]
fn a_channel_rejects_cursors_over_its_limit() {
    let mut state = State::new(Limits::default());
    let mut entry = 0;
    let mut open = |from: usize, to: usize| {
        entry += 1;
        let open = |number| Operation::OpenCursor {
            channel: name("e"),
            subscriber: SubscriberKey::client(&name(&format!("c{number}"))),
            start: Start::New,
        };
        let operations: Vec<Operation> = (from..to).map(open).collect();
        apply(&mut state, entry, &operations)
    };
    for from in (0..MAX_CURSORS_PER_CHANNEL).step_by(1000) {
        assert!(open(from, from + 1000).iter().all(|outcome| matches!(outcome, Outcome::Opened { .. })));
    }
    let next = MAX_CURSORS_PER_CHANNEL;
    assert_eq!(open(next, next + 1), [Outcome::Rejected(OperationError::TooManyCursors)]);
    assert!(matches!(open(7, 8)[..], [Outcome::Opened { .. }]), "an existing subscriber can still open its cursor");
}

/// Schedules tens of thousands of delayed messages, some of them after the first poll. Each poll returns a bounded
/// number of due messages, and releasing them reveals the rest, each exactly once and in order.
#[test]
fn due_timers_are_returned_in_bounded_batches() {
    let mut state = State::default();
    let pieces = |count: u64| (0..count / 1000).map(|piece| (piece * 1000..(piece + 1) * 1000).map(send).collect());
    let sent: Vec<Vec<Operation>> = pieces(3 * DUE_WINDOW_TIMERS as u64).collect();
    for operations in &sent {
        apply(&mut state, 1000 * SECOND, operations);
    }
    let later = 2000 * SECOND;
    let due = state.due(later, SECOND, usize::MAX, u64::MAX).timers;
    assert_eq!(due.len(), DUE_WINDOW_TIMERS, "one poll returns at most a full window");
    // Many of these new messages are due before most of the earlier ones.
    for operations in &sent {
        apply(&mut state, 1000 * SECOND, operations);
    }
    let due = state.due(later, SECOND, usize::MAX, u64::MAX).timers;
    assert!((DUE_WINDOW_TIMERS..=2 * DUE_WINDOW_TIMERS).contains(&due.len()), "the poll returned {} timers", due.len());

    let mut released: Vec<TimerRef> = Vec::new();
    while state.timer_count() > 0 {
        let timers = state.due(later, SECOND, MAX_RELEASE_TIMERS, u64::MAX).timers;
        released.extend(&timers);
        apply(&mut state, later, &[Operation::Release { timers }]);
    }
    assert_eq!(released.len(), 2 * sent.iter().map(Vec::len).sum::<usize>());
    assert!(released.is_sorted_by(|a, b| a < b), "timers are released in order and without duplicates");
}

/// When a restore cannot keep all blocks in memory, it keeps the blocks of each channel that consumers will read first.
#[test]
fn the_head_of_each_channel_is_resident_after_a_restore() {
    const CHANNELS: u64 = 50;
    let mut state = State::default();
    let channel = |number: u64| format!("q{number}");
    let operations: Vec<Operation> = (0..CHANNELS).map(|number| publish(&channel(number), 0, 0, 1)).collect();
    for entry in 1..=64 * 6 + 1 {
        apply(&mut state, entry, &operations);
    }
    let mut loader = SnapshotLoader::new(state.sealed_bytes() * 2 / 3);
    let mut chunks = state.snapshot().chunks();
    while let WalkStep::Next(chunk) = chunks.next_step().unwrap() {
        loader.push(chunk).unwrap();
    }
    let restored = loader.finish().unwrap();
    assert_eq!(restored.digest(), state.digest());
    assert_eq!(restored.sealed_bytes(), state.sealed_bytes() * 2 / 3);
    let evicted = |number| restored.channel(Kind::Queue, channel(number).as_str()).unwrap().evicted_from(1, 2).count();
    assert_eq!((0..CHANNELS).map(evicted).sum::<usize>(), 0);
}

/// Every block has timers from all over the same half minute, and yet no two have to be in memory together.
#[test]
fn timers_are_released_in_order_with_one_block_in_memory() {
    let mut state = State::default();
    let sends: Vec<Operation> = (0..DUE_WINDOW_TIMERS as u64 * 3 / 2).map(send).collect();
    for operations in sends.chunks(1000) {
        apply(&mut state, 1000 * SECOND, operations);
    }
    let blocks: BTreeMap<_, _> = state.snapshot().sealed_blocks().collect();

    let mut released: Vec<TimerRef> = Vec::new();
    while state.timer_count() > 0 {
        state.evict(state.entry(), 0, 0, EvictionCursor::default(), usize::MAX);
        assert_eq!(state.sealed_blocks(), 0);

        let due = state.due(2000 * SECOND, SECOND, MAX_RELEASE_TIMERS, u64::MAX);
        if due.timers.is_empty() {
            assert!(state.reload(due.evicted[0], &blocks[&due.evicted[0]]));
        } else {
            released.extend(&due.timers);
            apply(&mut state, 2000 * SECOND, &[Operation::Release { timers: due.timers }]);
        }
    }
    assert_eq!(released.len(), sends.len());
    assert!(released.is_sorted_by(|a, b| a < b));
}
