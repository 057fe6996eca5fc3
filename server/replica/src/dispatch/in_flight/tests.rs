use std::sync::Arc;

use futures_util::FutureExt as _;
use kubemq_broker::{Kind, Name, Operation, Sequences, State};
use kubemq_runtime::Clock;
use parking_lot::Mutex;

use super::*;
use crate::dispatch::{Core, LeaderPoll as _, Poll, PollRequest, Reserved};
use crate::replication::testing::{apply_next, publish};

fn poll(core: &Arc<Mutex<Core>>, queue: &str, max_bytes: u64) -> Poll {
    Poll::new(Arc::clone(core), PollRequest { gateway: 1, channel: queue.into(), max_bytes, is_streaming: false })
}

/// A dispatcher with a low in-flight limit, and queues of ten messages each.
struct QueueFixture(Arc<Mutex<Core>>);

impl QueueFixture {
    fn new(max_in_flight: usize, queues: &[&str]) -> Self {
        let mut core = Core::new(State::default());
        core.dispatch.in_flight = InFlightLimit::with_max(max_in_flight);
        let fixture = Self(Arc::new(Mutex::new(core)));
        for queue in queues {
            fixture.publish(queue, 10);
        }
        fixture
    }

    fn publish(&self, queue: &str, messages: usize) {
        self.apply(&vec![publish(Kind::Queue, queue, "message"); messages]);
    }

    fn apply(&self, operations: &[Operation]) {
        let mut core = self.0.lock();
        let applied = apply_next(&mut core.state, operations);
        core.process_effects(applied.effects);
    }

    fn poll(&self, queue: &str) -> Poll {
        poll(&self.0, queue, u64::MAX)
    }

    fn ack(&self, messages: &[Reserved]) {
        let sequences: Sequences = messages.iter().map(|message| message.sequence).collect();
        self.apply(&[Operation::Ack { channel: messages[0].channel, sequences }]);
    }

    fn release(&self, messages: &[Reserved]) {
        self.0.lock().release(1, messages[0].channel, messages.iter().map(|message| message.sequence));
    }

    /// Returns the number of messages in flight, after checking it against the sum over all channels.
    fn in_flight(&self) -> usize {
        let core = self.0.lock();
        let counted: usize = core.dispatch.channels.values().map(|channel| channel.in_flight.len()).sum();
        assert_eq!(counted, core.dispatch.in_flight());
        counted
    }
}

#[test]
fn polls_wait_at_the_limit_and_are_served_in_turn() {
    let fixture = QueueFixture::new(5, &["a", "b", "c"]);
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|queue| fixture.poll(queue));
    let held = a.next(10);
    assert_eq!(held.len(), 5, "the poll gets the remaining capacity");
    assert!(b.next(10).is_empty() && c.next(2).is_empty());
    fixture.ack(&held[..2]);
    let reserved_for_b = b.next(10);
    assert_eq!((reserved_for_b.len(), fixture.in_flight()), (2, 5));
    // A release also frees capacity, and the channels take turns.
    assert!(b.next(8).is_empty());
    fixture.release(&held[2..]);
    assert_eq!((c.next(2).len(), b.next(8).len(), fixture.in_flight()), (2, 1, 5));
    // Deleting a queue frees its capacity and stops it from waiting.
    fixture.apply(&[Operation::Delete { kind: Kind::Queue, channel: Name::new("b").unwrap() }]);
    assert_eq!(fixture.in_flight(), 2);
    assert_eq!(a.next(10).len(), 3);
    assert_eq!(fixture.in_flight(), 5);
}

#[test]
fn former_leader_does_not_count_what_other_nodes_hold() {
    let fixture = QueueFixture::new(5, &["a"]);
    fixture.poll("a").next(3);
    assert_eq!(fixture.in_flight(), 3);

    fixture.0.lock().reset_for_new_leader(2);
    assert_eq!(fixture.in_flight(), 0);
}

#[test]
fn a_corrupt_message_is_not_in_flight() {
    let fixture = QueueFixture::new(1, &["a", "b"]);
    let mut a = fixture.poll("a");
    let mut b = fixture.poll("b");
    let held = a.next(1);
    assert!(b.next(1).is_empty());
    assert!(fixture.0.lock().mark_corrupt(&held[0], true));
    assert_eq!((b.next(1).len(), fixture.in_flight()), (1, 1));
}

#[test]
fn an_oversized_message_goes_to_a_consumer_that_accepts_it() {
    let fixture = QueueFixture::new(20, &["q"]);
    let poll_up_to = |max_bytes| poll(&fixture.0, "q", max_bytes);
    let mut small = poll_up_to(10);
    let mut waiting = poll_up_to(10);
    let mut late = poll_up_to(u64::MAX);
    let sequences = |messages: Vec<Reserved>| messages.iter().map(|message| message.sequence).collect::<Vec<_>>();
    let first = small.next(1);
    fixture.0.lock().skip_oversized(first[0].channel, first[0].sequence, 11);
    assert_eq!(
        sequences(small.next(9)),
        [2, 3, 4, 5, 6, 7, 8, 9, 10],
        "the oversized message does not block later ones"
    );
    assert!(waiting.next(1).is_empty());
    assert_eq!(sequences(late.next(1)), [1], "a poll that accepts it is not blocked by earlier polls that do not");
    // The same holds for a poll that is already waiting.
    assert!(late.next(1).is_empty());
    fixture.0.lock().skip_oversized(first[0].channel, first[0].sequence, 11);
    assert_eq!((sequences(waiting.next(1)), sequences(late.next(1)), fixture.in_flight()), (vec![], vec![1], 10));
}

#[test]
fn a_new_leader_recounts_the_messages_in_flight() {
    let fixture = QueueFixture::new(4, &["a", "b"]);
    let mut a = fixture.poll("a");
    let mut b = fixture.poll("b");
    let held = a.next(4);
    assert!(b.next(3).is_empty());
    fixture.0.lock().mark_settling(1, held[0].channel, held[..3].iter().map(|message| message.sequence));
    // Two of these settlements were abandoned, and the third is sent to the next leader.
    let abandoned: Sequences = held[..2].iter().map(|message| message.sequence).collect();
    fixture.0.lock().dispatch.stop_delivering();
    fixture.0.lock().release_unsettled(1, vec![(held[0].channel, abandoned)]);
    fixture.0.lock().start_delivering();
    assert_eq!((b.next(3).len(), fixture.in_flight()), (2, 4));
}

#[test]
fn a_message_that_a_dead_node_was_settling_stays_in_flight_until_it_is_released() {
    let fixture = QueueFixture::new(10, &["a"]);
    let mut poll = fixture.poll("a");
    let held = poll.next(2);
    fixture.0.lock().mark_settling(1, held[0].channel, [held[0].sequence]);
    let settling = fixture.0.lock().claim_all(1, Vec::new());
    assert_eq!(poll.next(1)[0].sequence, held[1].sequence);
    fixture.0.lock().release_unsettled(1, settling);
    assert_eq!(poll.next(1)[0].sequence, held[0].sequence);
}

#[test]
fn a_get_does_not_scan_the_messages_in_flight() {
    let clock = Clock::real();
    let quickest = [1_000, 100_000].map(|held| {
        let fixture = QueueFixture::new(200_000, &[]);
        (0..held / 1_000).for_each(|_| fixture.publish("q", 1_000));
        let mut poll = fixture.poll("q");
        assert_eq!(poll.next(held).len(), held);
        fixture.publish("q", 300);
        // The fastest of many runs is independent of other load on the machine.
        let one = |_| {
            let started_at = clock.now();
            assert_eq!(poll.next(1).len(), 1);
            clock.now().since(started_at)
        };
        (0..300).map(one).min().unwrap()
    });
    assert!(
        quickest[1] <= 20 * quickest[0],
        "latency of one Get with 1,000 and with 100,000 messages in flight: {quickest:?}"
    );
}

#[test]
fn unfetched_reservations_are_not_claimed_at_the_next_leader() {
    let fixture = QueueFixture::new(100, &[]);
    let mut poll = fixture.poll("q");
    assert!(poll.next(5).is_empty());
    fixture.publish("q", 1);
    let fetched = poll.next(5);
    // The consumer is still busy with the first message.
    fixture.publish("q", 2);
    assert_eq!(fixture.in_flight(), 3);
    fixture.0.lock().dispatch.stop_delivering();
    fixture.0.lock().reset_for_new_leader(1);
    assert_eq!(fixture.0.lock().held_at(1), [(fetched[0].channel, vec![1])]);
    assert!(poll.next(4).is_empty());
    assert_eq!(fixture.in_flight(), 1);
}

#[test]
fn a_settlement_frees_the_capacity_of_every_holder() {
    let fixture = QueueFixture::new(5, &["a"]);
    let held = fixture.poll("a").next(1);
    fixture.0.lock().claim(2, held[0].channel, [held[0].sequence]);
    assert_eq!(fixture.in_flight(), 2);
    fixture.ack(&held);
    assert_eq!(fixture.in_flight(), 0);
}

#[test]
fn a_poll_is_woken_by_a_block_that_had_no_messages_for_it() {
    let fixture = QueueFixture::new(100, &["a"]);
    let mut poll = fixture.poll("a");
    let channel = poll.next(20)[0].channel;
    fixture.0.lock().dispatch.evicted.request(channel, Some(1));
    assert_eq!(fixture.0.lock().dispatch.next_blocks().len(), 1);
    assert!(poll.next(10).is_empty() && poll.has_more());
    fixture.0.lock().on_blocks_loaded([channel]);
    assert!(poll.changed().now_or_never().is_none());
    assert!(fixture.0.lock().dispatch.next_blocks().is_empty());
    assert!(poll.changed().now_or_never().is_some() && !poll.has_more());
}
