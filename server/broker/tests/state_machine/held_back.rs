//! The delayed messages of queues that have no memory for more released ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_broker::limits::{DUE_WINDOW_TIMERS, MAX_HELD_BACK_QUEUES};
use kubemq_broker::{BlockKey, EvictionCursor, Kind, Operation, Sequences, TimerRef};

use crate::operations::{Broker, SECOND, publish};

/// A queue is held back as soon as it has a released message.
const MAX_COPY_BYTES: u64 = 1;

/// A leader that keeps no block in memory between two polls.
struct Leader {
    broker: Broker,
    blocks: BTreeMap<BlockKey, Bytes>,
    released: Vec<TimerRef>,
}

impl Leader {
    /// Sends the messages, and lets two minutes pass.
    fn with(sends: &[Operation]) -> Self {
        let mut broker = Broker::new();
        broker.apply_all(sends);
        broker.time += 120 * SECOND;

        let blocks = broker.state.snapshot().sealed_blocks().collect();
        Self { broker, blocks, released: Vec::new() }
    }

    /// Releases what it can, `max` at a time. Returns whether it holds messages back.
    fn release(&mut self, max: usize) -> bool {
        loop {
            let state = &mut self.broker.state;
            state.evict(state.entry(), 0, 0, EvictionCursor::default(), usize::MAX);
            let due = state.due(self.broker.time, SECOND, max, MAX_COPY_BYTES);
            if due.timers.is_empty() && due.evicted.is_empty() {
                return due.holds_back;
            }

            for key in due.evicted {
                assert!(state.reload(key, &self.blocks[&key]));
            }
            self.released.extend(&due.timers);
            self.broker.apply(Operation::Release { timers: due.timers });
        }
    }

    fn delayed(&self, queue: &str) -> u64 {
        self.broker.state.channel(Kind::Queue, queue).unwrap().totals().delayed
    }

    fn consume(&mut self, queue: &str) {
        let channel = self.broker.state.channel(Kind::Queue, queue).unwrap().id();
        self.broker.apply(Operation::Ack { channel, sequences: Sequences::range(1, u64::MAX) });
    }
}

#[test]
fn unread_queues_hold_up_no_other_and_keep_their_order() {
    // Each has more than a window of messages, and they share their blocks.
    let queues = ["unread", "slow"].into_iter().cycle();
    let delays = (0..DUE_WINDOW_TIMERS as u64 * 5 / 2).map(|number| 1 + number + number * 7_919 % 500);
    let mut sends: Vec<Operation> = queues.zip(delays).map(|(queue, delay)| publish(queue, delay, 0, 1)).collect();
    sends.push(publish("quiet", 100_000, 0, 1));
    sends.push(publish("slow", 3_600_000, 0, 1));
    let mut leader = Leader::with(&sends);

    assert!(leader.release(1_000));
    assert_eq!(leader.delayed("quiet"), 0);
    let unread = leader.delayed("unread");
    assert!(unread > DUE_WINDOW_TIMERS as u64);

    leader.released.clear();
    while leader.delayed("slow") > 1 {
        leader.consume("slow");
        assert!(leader.release(1_000));
    }
    assert!(leader.released.is_sorted_by(|a, b| a < b));
    assert_eq!(leader.delayed("unread"), unread);

    // The queue that has caught up is part of the common window again.
    leader.consume("slow");
    leader.broker.time += 3_600 * SECOND;
    assert!(leader.release(1_000));
    assert_eq!(leader.delayed("slow"), 0);

    leader.broker.apply(Operation::Delete { kind: Kind::Queue, channel: crate::operations::name("unread") });
    assert!(!leader.release(1_000));
    assert_eq!(leader.broker.state.timer_count(), 0);
}

#[test]
fn queues_beyond_the_limit_are_held_back_in_the_common_window() {
    let queues: Vec<String> = (0..MAX_HELD_BACK_QUEUES + 5).map(|number| format!("q{number}")).collect();
    let sends: Vec<Operation> =
        queues.iter().flat_map(|queue| [1, 2].map(|delay| publish(queue, delay, 0, 1))).collect();
    let mut leader = Leader::with(&sends);

    assert!(leader.release(1));
    assert!(queues.iter().all(|queue| leader.delayed(queue) == 1));

    queues.iter().for_each(|queue| leader.consume(queue));
    assert!(!leader.release(1));
    assert_eq!(leader.broker.state.timer_count(), 0);
}
