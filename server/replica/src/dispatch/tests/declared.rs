//! Tests of streaming polls, of the mark of a redelivery, and of the messages that must leave declared queues.

use kubemq_broker::{ARGUMENTS_DOCUMENT, Cause};
use kubemq_policy::rules::QueueArguments;

use super::*;

impl Fixture {
    /// Returns a streaming poll that waits for `want` messages.
    fn waiting_stream(&self, want: usize) -> Poll {
        let request = PollRequest { gateway: NODE, channel: "q".into(), max_bytes: u64::MAX, is_streaming: true };
        let mut poll = Poll::new(Arc::clone(&self.core), request);

        assert!(poll.next(want).is_empty());
        poll
    }

    fn declare(&self, arguments: &QueueArguments) {
        let documents = vec![(ARGUMENTS_DOCUMENT.into(), serde_json::to_vec(arguments).unwrap().into())];
        self.apply(Operation::PutDocuments { kind: Kind::Queue, channel: name(), documents });

        let mut core = self.core.lock();
        core.dispatch.controls.rules.declared().update(&core.state, self.queue);
        core.start_removing();
    }

    fn bound(&self, max_messages: Option<u64>, max_bytes: Option<u64>) {
        self.declare(&QueueArguments { max_messages, max_bytes, drops_oldest: true, ..QueueArguments::default() });
    }

    /// Takes the removals that are due, all of which must have this cause.
    fn removals(&self, cause: Cause) -> Vec<u64> {
        let removals = self.core.lock().take_removals(self.now()).unwrap().removals;

        assert!(removals.iter().all(|removal| removal.cause == cause));
        removals.iter().flat_map(|removal| removal.sequences.iter()).collect()
    }

    fn marks(&self, want: usize) -> Vec<bool> {
        self.poll().next(want).iter().map(|message| message.may_be_redelivered).collect()
    }
}

#[test]
fn a_burst_is_dealt_evenly_as_far_as_each_poll_wants_messages() {
    for (wants, burst, expected) in [
        ([1000, 1000, 1000], 100, [34, 33, 33]),
        ([1000, 1000, 2], 100, [50, 48, 2]),
        ([2, 1000, 1000], 100, [2, 49, 49]),
        ([5, 5, 5], 100, [5, 5, 5]),
        ([5, 5, 5], 2, [1, 1, 0]),
    ] {
        let fixture = Fixture::new();
        let mut polls = wants.map(|want| fixture.waiting_stream(want));

        fixture.publish(std::iter::repeat_n(Arrival, burst));

        assert_eq!(polls.each_mut().map(|poll| poll.next(1).len()), expected, "{wants:?}");
    }
}

#[test]
fn single_messages_go_to_each_streaming_poll_in_turn() {
    let fixture = Fixture::new();
    let mut polls = [100, 100].map(|want| fixture.waiting_stream(want));

    for sequence in 1..=6 {
        fixture.publish([Arrival]);

        let poll = &mut polls[(sequence as usize - 1) % 2];
        assert_eq!(sequences(poll.next(100)), [sequence]);
        *poll = fixture.waiting_stream(100);
    }
}

#[test]
fn a_poll_that_fills_a_batch_takes_all_that_it_wants() {
    let fixture = Fixture::new();
    let mut batch = fixture.poll();
    assert!(batch.next(8).is_empty());
    let mut stream = fixture.waiting_stream(100);

    fixture.publish([Arrival; 10]);

    assert_eq!((batch.next(8).len(), stream.next(100).len()), (8, 2));
}

#[test]
fn a_reservation_that_no_consumer_saw_neither_sets_nor_clears_the_mark() {
    let fixture = Fixture::new();
    let unfetched = fixture.waiting_stream(2);
    fixture.publish([Arrival, Arrival]);
    drop(unfetched);
    assert_eq!(fixture.marks(2), [false, false]);

    let unfetched = fixture.waiting_stream(2);
    fixture.release(1);
    drop(unfetched);
    fixture.core.lock().release_undelivered(NODE, fixture.queue, [2]);
    assert_eq!(fixture.marks(2), [true, false]);

    [1, 2].into_iter().for_each(|sequence| fixture.ack(sequence));
    assert!(fixture.core.lock().dispatch.channels.is_empty(), "a mark ends with its message");
}

#[test]
fn a_bound_of_zero_leaves_only_what_a_waiting_poll_takes() {
    let fixture = Fixture::new();
    fixture.bound(Some(0), None);
    let mut poll = fixture.waiting_stream(2);

    fixture.publish([Arrival; 3]);

    assert_eq!(sequences(poll.next(2)), [1, 2]);
    assert!(fixture.take(1).is_empty());
    assert_eq!(fixture.removals(Cause::Overflow), [3]);

    fixture.release(1);
    assert_eq!(fixture.removals(Cause::Overflow), [1]);
}

#[test]
fn a_bound_on_bytes_spares_dead_letters_and_does_not_count_messages_in_flight() {
    let fixture = Fixture::new();
    fixture.publish([Arrival, Arrival]);
    fixture.dead_letter([2]);
    assert_eq!(fixture.take(1), [1]);
    fixture.bound(None, Some(3 * MESSAGE.len() as u64));

    fixture.publish([Arrival, Priority(3), Arrival, Arrival]);

    assert_eq!(fixture.removals(Cause::Overflow), [4, 5]);
    assert_eq!(fixture.take(10), [3, 6, 7]);
}

#[test]
fn a_large_excess_is_withheld_in_several_turns() {
    let fixture = Fixture::new();
    fixture.bound(Some(1), None);

    fixture.publish(std::iter::repeat_n(Arrival, 2 * MAX_SKIPPED_PER_TURN + 2));

    assert_eq!(fixture.removals(Cause::Overflow).len(), 2 * MAX_SKIPPED_PER_TURN + 1);
    assert_eq!(fixture.core.lock().ready_count(fixture.queue), 1);
}

#[test]
fn withheld_messages_return_when_the_removals_stop() {
    for stop in [Fixture::lead_again, |fixture: &Fixture| fixture.core.lock().stop_removing()] {
        let fixture = Fixture::new();
        fixture.bound(Some(1), None);
        fixture.publish([Arrival; 3]);

        stop(&fixture);

        assert!(fixture.core.lock().take_removals(fixture.now()).is_none());
        assert_eq!(fixture.take(10), [1, 2, 3]);
    }
}

#[test]
fn only_ready_messages_are_withheld_when_they_expire() {
    let fixture = Fixture::new();
    fixture.declare(&QueueArguments::default());
    let publish = |expiration_ms| {
        let message = Bytes::from_static(MESSAGE);
        Operation::Publish { kind: Kind::Queue, channel: name(), delay_ms: 0, expiration_ms, options: None, message }
    };
    fixture.apply_all(&[100, 100, 0, 100, 500].map(|ttl| publish(ttl).to_bytes()));
    assert_eq!(fixture.take(2), [1, 2]);
    fixture.ack(1);

    fixture.advance(100);
    assert!(fixture.removals(Cause::Expired).is_empty());
    fixture.advance(20);
    assert_eq!(fixture.removals(Cause::Expired), [4]);
    fixture.advance(400);
    assert_eq!(fixture.removals(Cause::Expired), [5]);

    assert_eq!(fixture.core.lock().take_removals(fixture.now()).unwrap().next, None, "nothing wakes an idle leader");
}
