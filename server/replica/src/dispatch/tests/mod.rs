//! Tests of delivery by key and by priority, of backoffs, and of the choice of overflowing messages.

mod declared;
mod jobs;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_broker::DeliveryOrder::{Arrival, Key, Priority};
use kubemq_broker::{
    BatchView, ChannelId, Deferral, DeliveryOrder, Feature, Kind, MoveItem, MoveMode, Name, Operation, PublishOptions,
    QueueKey, Sequences, State,
};
use kubemq_runtime::Random;
use parking_lot::Mutex;

use super::queue::MAX_SKIPPED_PER_TURN;
use super::{Bounds, Core, LeaderPoll as _, Poll, PollRequest, Reserved};

const MILLISECOND: u64 = 1_000_000;
const NODE: u64 = 1;
const MESSAGE: &[u8] = b"ten bytes.";

/// A leader with the queue `q`. Its clock is set by hand.
struct Fixture {
    core: Arc<Mutex<Core>>,
    queue: ChannelId,
    clock: Arc<AtomicU64>,
}

fn name() -> Name {
    Name::new("q").unwrap()
}

fn key(number: u32) -> DeliveryOrder {
    Key(QueueKey::new(number, 1))
}

fn sequences(reserved: Vec<Reserved>) -> Vec<u64> {
    reserved.into_iter().map(|message| message.sequence).collect()
}

fn is_woken(poll: &Poll) -> bool {
    poll.changed().now_or_never().is_some()
}

impl Fixture {
    fn new() -> Self {
        let core = Arc::new(Mutex::new(Core::new(State::default())));
        let fixture = Self { core, queue: ChannelId::default(), clock: Arc::new(MILLISECOND.into()) };
        let clock = Arc::clone(&fixture.clock);
        fixture.core.lock().dispatch.wakeups.clock = Some(Box::new(move || clock.load(Ordering::Relaxed)));

        fixture.apply(Operation::Raise { level: Feature::Jobs.level() });
        fixture.apply(Operation::Create { kind: Kind::Queue, channel: name() });
        let queue = fixture.core.lock().state.channel(Kind::Queue, "q").unwrap().id();
        Self { queue, ..fixture }
    }

    fn now(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }

    fn apply(&self, operation: Operation) {
        self.apply_all(&[operation.to_bytes()]);
    }

    fn apply_all(&self, operations: &[Bytes]) {
        let mut core = self.core.lock();
        let entry = core.state.entry() + 1;
        let batch = BatchView { origin: NODE, epoch: 1, number: entry, first_part: 1, operations };
        let applied = core.state.apply(entry, self.now(), &[batch]);
        core.process_effects(applied.effects);
    }

    fn publish(&self, orders: impl IntoIterator<Item = DeliveryOrder>) {
        let publish = |order: DeliveryOrder| {
            let options = Some(Box::new(PublishOptions { order, ..PublishOptions::default() }));
            let channel = name();
            let message = Bytes::from_static(MESSAGE);
            Operation::Publish { kind: Kind::Queue, channel, delay_ms: 0, expiration_ms: 0, options, message }
                .to_bytes()
        };
        self.apply_all(&orders.into_iter().map(publish).collect::<Vec<_>>());
    }

    fn poll(&self) -> Poll {
        let request = PollRequest { gateway: NODE, channel: "q".into(), max_bytes: u64::MAX, is_streaming: false };
        Poll::new(Arc::clone(&self.core), request)
    }

    /// Polls without waiting.
    fn take(&self, want: usize) -> Vec<u64> {
        sequences(self.poll().next(want))
    }

    fn ack(&self, sequence: u64) {
        self.apply(Operation::Ack { channel: self.queue, sequences: Sequences::one(sequence) });
    }

    fn release(&self, sequence: u64) {
        self.core.lock().release(NODE, self.queue, [sequence]);
    }

    /// Fails a delivery as a consumer does.
    fn fail(&self, sequence: u64, delay_ms: u64) {
        let items = vec![Deferral { sequence, deliveries: 1, delay_ms }];
        self.apply(Operation::Defer { channel: self.queue, items });
        self.release(sequence);
    }

    /// Gives one turn. Returns when the next one is due.
    fn turn(&self) -> Option<u64> {
        self.core.lock().wake(self.now())
    }

    /// Advances the clock, and gives all turns that are due.
    fn advance(&self, millis: u64) {
        self.clock.fetch_add(millis * MILLISECOND, Ordering::Relaxed);
        while self.turn().is_some_and(|due| due <= self.now()) {}
    }

    fn lead_again(&self) {
        let mut core = self.core.lock();
        core.dispatch.stop_delivering();
        core.reset_for_new_leader(NODE);
        core.start_delivering();
    }

    /// Returns the messages that a turn of `drop_oldest` reserves, and where it would continue.
    fn overflow(&self, messages: u64, bytes: u64, from: u64) -> (Vec<u64>, Option<u64>) {
        let sizes = (1..=7).map(|sequence| (sequence, 10)).collect();
        let overflow = self.core.lock().reserve_overflow(NODE, self.queue, Bounds { messages, bytes }, from, &sizes);
        (overflow.sequences.iter().collect(), overflow.next)
    }

    fn dead_letter(&self, sequences: impl IntoIterator<Item = u64>) {
        let item = |sequence| MoveItem {
            sequence,
            receive_count: 0,
            expires_at: 0,
            stored: None,
            arrival: None,
            unique_key: None,
        };
        let items = sequences.into_iter().map(item).collect();
        self.apply(Operation::Move { from: self.queue, to: (Kind::Queue, name()), mode: MoveMode::DeadLetter, items });
    }
}

#[test]
fn a_key_waits_for_its_oldest_message_and_others_go_on() {
    let fixture = Fixture::new();
    fixture.publish([key(1), key(1), Arrival, key(2), key(1), key(1)]);
    assert_eq!(fixture.take(10), [1, 3, 4]);
    fixture.fail(1, 0);
    assert_eq!(fixture.take(10), [1], "a failed message stays the head of its key");
    let mut waiting = fixture.poll();
    assert!(waiting.next(10).is_empty());
    // A parked message leaves without being delivered, as it does when it expires.
    fixture.ack(2);
    assert!(!is_woken(&waiting));
    fixture.ack(1);
    assert!(is_woken(&waiting));
    assert_eq!(sequences(waiting.next(10)), [5]);
}

#[test]
fn a_message_claimed_at_a_new_leader_blocks_its_key() {
    let fixture = Fixture::new();
    fixture.publish([key(1), key(1), key(2)]);
    fixture.lead_again();
    fixture.core.lock().claim(2, fixture.queue, [1]);
    assert_eq!(fixture.take(10), [3]);
    fixture.core.lock().release(2, fixture.queue, [1]);
    assert_eq!(fixture.take(10), [1]);
}

#[test]
fn the_key_of_a_dead_letter_is_dormant() {
    let fixture = Fixture::new();
    fixture.publish([key(1), key(1), key(1)]);
    fixture.dead_letter([1, 2]);
    assert_eq!(fixture.take(10), [3, 4, 5]);
}

#[test]
fn a_poll_without_a_wait_gets_past_a_blocked_key_with_a_backlog_of_several_turns() {
    let fixture = Fixture::new();
    let backlog = 2 * MAX_SKIPPED_PER_TURN + 10;
    fixture.publish([key(1)]);
    assert_eq!(fixture.take(1), [1]);
    fixture.publish(std::iter::repeat_n(key(1), backlog).chain([key(2)]));
    let mut first = fixture.poll();
    let mut second = fixture.poll();
    assert!(first.next(1).is_empty() && second.next(1).is_empty());
    let mut turns = 0;
    while !is_woken(&first) {
        assert!(first.has_more() && second.has_more(), "both must wait past their deadlines");
        fixture.turn();
        turns += 1;
        assert!(turns < 10, "the scan does not end");
    }
    assert!(turns >= 2, "one turn looked at the whole backlog");
    assert_eq!(sequences(first.next(1)), [backlog as u64 + 2]);
    assert!(is_woken(&second) && !second.has_more(), "a poll that gets nothing learns that the scan has ended");
    drop(second);
    fixture.publish([key(3)]);
    assert_eq!(fixture.take(10), [backlog as u64 + 3], "the backlog is not scanned again");
    assert_eq!(fixture.turn(), None);
}

#[test]
fn nothing_is_delivered_until_a_long_backlog_is_scanned_for_priorities() {
    let fixture = Fixture::new();
    fixture.publish(std::iter::repeat_n(Priority(1), MAX_SKIPPED_PER_TURN).chain([Priority(9)]));
    let mut poll = fixture.poll();
    assert!(poll.next(2).is_empty() && poll.has_more());
    assert_eq!(fixture.turn(), None);
    assert_eq!(sequences(poll.next(2)), [MAX_SKIPPED_PER_TURN as u64 + 1, 1]);
}

#[test]
fn a_waiting_poll_gets_a_message_when_its_backoff_ends() {
    let fixture = Fixture::new();
    fixture.publish([Arrival, Arrival]);
    assert_eq!(fixture.take(2), [1, 2]);
    let mut poll = fixture.poll();
    let signal = Arc::clone(&fixture.core.lock().dispatch.wakeups.signal);
    assert!(poll.next(1).is_empty());
    for (sequence, delay_ms) in [(1, 900), (2, 300)] {
        fixture.fail(sequence, delay_ms);
        assert!(signal.notified().now_or_never().is_some(), "the timer learns of the earlier turn");
        assert_eq!(fixture.turn(), Some(fixture.now() + delay_ms * MILLISECOND));
    }
    assert!(fixture.core.lock().visible("q", 0, 10, fixture.now()).0.is_empty(), "a peek skips them");
    fixture.advance(299);
    assert!(!is_woken(&poll));
    fixture.advance(1);
    assert_eq!(sequences(poll.next(1)), [2]);
}

#[test]
fn a_poll_without_a_wait_gets_a_message_whose_backoff_ended_while_the_log_was_idle() {
    let fixture = Fixture::new();
    fixture.publish([Arrival]);
    assert_eq!(fixture.take(1), [1]);
    fixture.fail(1, 100);
    // No poll has seen the backoff, so no turn is due.
    fixture.clock.fetch_add(100 * MILLISECOND, Ordering::Relaxed);
    assert_eq!(fixture.take(1), [1]);
}

#[test]
fn a_new_leader_forgets_the_time_that_it_estimated_before() {
    let fixture = Fixture::new();
    fixture.publish([Arrival]);
    assert_eq!(fixture.take(1), [1]);
    fixture.fail(1, 100);
    fixture.core.lock().wake(fixture.now() + 3_600_000 * MILLISECOND);
    fixture.lead_again();
    assert!(fixture.take(1).is_empty());
}

#[test]
fn overflow_takes_the_oldest_messages_except_dead_letters_and_those_in_flight() {
    let fixture = Fixture::new();
    fixture.publish([Arrival]);
    fixture.dead_letter([1]);
    fixture.publish([Arrival, key(1), Priority(9), Arrival, Arrival]);
    assert_eq!(fixture.take(1), [5]);
    assert_eq!(fixture.overflow(6, 60, 0), (vec![], None));
    assert_eq!(fixture.overflow(3, u64::MAX, 0), (vec![3, 4, 6], None));
    assert_eq!(fixture.take(10), [2, 7], "what is about to be dropped is not delivered");
    // The drop was lost with its leader.
    [2, 3, 4, 6, 7].into_iter().for_each(|sequence| fixture.release(sequence));
    assert_eq!(fixture.overflow(u64::MAX, 49, 0), (vec![3, 4], None));
    fixture.core.lock().dispatch.stop_delivering();
    assert_eq!(fixture.overflow(0, 0, 0), (vec![], None), "only the leader knows what is in flight");
}

#[test]
fn overflow_continues_where_a_full_turn_ended() {
    let fixture = Fixture::new();
    let turn = MAX_SKIPPED_PER_TURN as u64;
    fixture.publish(std::iter::repeat_n(Arrival, MAX_SKIPPED_PER_TURN + 5));
    let (dropped, next) = fixture.overflow(2, u64::MAX, 0);
    assert_eq!((dropped.len(), next), (MAX_SKIPPED_PER_TURN, Some(turn + 1)));
    fixture.apply(Operation::Ack { channel: fixture.queue, sequences: Sequences::range(1, turn) });
    assert_eq!(fixture.overflow(2, u64::MAX, turn + 1), (vec![turn + 1, turn + 2, turn + 3], None));
}

/// An unsettled message, as the contract sees it.
struct Modeled {
    order: DeliveryOrder,
    is_held: bool,
    not_before: u64,
}

/// Returns the messages that may be delivered at `now`, in the order in which they must be.
fn ready(messages: &BTreeMap<u64, Modeled>, now: u64) -> Vec<u64> {
    let mut ready = Vec::new();
    for (sequence, message) in messages {
        let is_behind =
            matches!(message.order, Key(_)) && messages.range(..*sequence).any(|(_, it)| it.order == message.order);
        if !is_behind && !message.is_held && message.not_before <= now {
            ready.push((Reverse(message.order.priority()), *sequence));
        }
    }
    ready.sort_unstable();
    ready.into_iter().map(|(_, sequence)| sequence).collect()
}

/// A queue can hold keys and priorities at once after its rule has changed.
#[test]
fn every_poll_gets_exactly_the_messages_that_are_ready() {
    for seed in 0..300 {
        let random = Random::from_seed(seed);
        let fixture = Fixture::new();
        let mut messages = BTreeMap::<u64, Modeled>::new();
        let mut next = 1;
        for step in 0..200 {
            let chosen = messages.keys().nth(random.below(messages.len() as u64 + 1) as usize).copied();
            let held = chosen.filter(|sequence| messages[sequence].is_held);
            match (random.below(12), chosen, held) {
                (0..3, ..) => {
                    let orders = [Arrival, key(1), key(1), key(2), Priority(1), Priority(9)];
                    let order = orders[random.below(1 + seed % 6) as usize];
                    fixture.publish([order]);
                    messages.insert(next, Modeled { order, is_held: false, not_before: 0 });
                    next += 1;
                }
                (3..6, Some(sequence), _) => {
                    fixture.ack(sequence);
                    messages.remove(&sequence);
                }
                (6..9, _, Some(sequence)) => {
                    let delay_ms = random.below(3) * 10;
                    let message = messages.get_mut(&sequence).unwrap();
                    fixture.fail(sequence, delay_ms);
                    message.is_held = false;
                    message.not_before = fixture.now() + delay_ms * MILLISECOND;
                }
                (9, ..) if random.below(4) == 0 => fixture.lead_again(),
                (9, ..) => fixture.advance(random.below(15)),
                _ => {
                    let want = 1 + random.below(3) as usize;
                    let mut expected = ready(&messages, fixture.now());
                    expected.truncate(want);
                    assert_eq!(fixture.take(want), expected, "seed {seed}, step {step}");
                    expected.iter().for_each(|sequence| messages.get_mut(sequence).unwrap().is_held = true);
                }
            }
        }
        fixture.apply(Operation::Ack { channel: fixture.queue, sequences: Sequences::range(1, next) });
        assert!(fixture.core.lock().dispatch.channels.is_empty(), "seed {seed}: an empty queue keeps no state");
    }
}

#[test]
fn holder_of_a_key_claims_its_successors_and_no_other_consumer_gets_them() {
    let fixture = Fixture::new();
    let successors = |held: &[u64], max: usize| sequences(fixture.core.lock().successors("q", held, max));
    fixture.publish([key(1), key(2), key(1), key(2), key(1), key(1)]);
    assert!(successors(&[1], 9).is_empty(), "it is not in flight");

    assert_eq!(fixture.take(9), [1, 2]);
    assert_eq!(successors(&[1], 2), [3, 5]);

    fixture.core.lock().claim(NODE, fixture.queue, [3, 5]);
    assert_eq!(successors(&[1, 3, 5], 9), [6]);
    assert!(successors(&[1], 9).is_empty(), "that would leave a gap");

    fixture.ack(1);
    assert!(fixture.take(9).is_empty());

    fixture.release(5);
    fixture.release(3);
    assert_eq!(fixture.take(9), [3]);
}
