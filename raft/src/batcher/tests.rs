use bytes::Bytes;
use futures_util::FutureExt as _;

use super::*;
use crate::backlog::MAX_UNWRITTEN_BYTES;
use crate::batch::Origin;
use crate::entry_format::Envelope;
use crate::time::Stamp;

/// The proposals in flight.
type Proposed = Arc<Mutex<VecDeque<(Proposal, Completion)>>>;

struct FakeProposer {
    proposed: Proposed,
    /// If set, each proposal waits for a permit instead of being enqueued immediately.
    gate: Option<Arc<tokio::sync::Semaphore>>,
}

impl Proposer for FakeProposer {
    fn propose(&self, proposal: Proposal, done: Completion) -> Option<BoxFuture<'static, ()>> {
        let Some(gate) = self.gate.clone() else {
            self.proposed.lock().push_back((proposal, done));
            return None;
        };
        let proposed = Arc::clone(&self.proposed);
        Some(Box::pin(async move {
            gate.acquire().await.unwrap().forget();
            proposed.lock().push_back((proposal, done));
        }))
    }
}

/// Disks that have space for sends unless this is set.
#[derive(Default)]
struct FakeDisks(Mutex<bool>);

impl Admit for FakeDisks {
    fn fits(&self, _bytes: u64, has_sends: &dyn Fn() -> bool) -> bool {
        !*self.0.lock() || !has_sends()
    }

    fn reserve(&self, _bytes: u64) {}

    fn release(&self, _bytes: u64) {}
}

/// Takes every operation that is not empty for a send.
fn reject_sends(operations: &[Bytes]) -> Option<Vec<Bytes>> {
    operations.iter().any(|operation| !operation.is_empty()).then(|| vec![Bytes::new()])
}

struct Fixture {
    batcher: Batcher,
    disks: Arc<FakeDisks>,
    proposed: Proposed,
    errors: Arc<Mutex<Vec<(u64, ProposeError)>>>,
    clock: kubemq_runtime::Clock,
    next: Mutex<u64>,
}

fn fixture(gate: Option<Arc<tokio::sync::Semaphore>>) -> Fixture {
    let runtime = Runtime::real();
    let proposed = Proposed::default();
    let time = ClusterTime::new(runtime.clock.clone(), Box::new(|| None), Stamp::default(), None);
    let clock = runtime.clock.clone();
    let fake = FakeProposer { proposed: Arc::clone(&proposed), gate };
    let disks = Arc::new(FakeDisks::default());
    let limits = DiskLimits {
        backlog: Backlog::default(),
        admission: Arc::clone(&disks) as _,
        reject_sends: Box::new(reject_sends),
    };
    let batcher = Batcher::new(Box::new(fake), limits, time, runtime);
    Fixture { batcher, disks, proposed, errors: Arc::default(), clock, next: Mutex::new(1) }
}

impl Fixture {
    /// Submits a batch of `count` operations of `bytes` bytes each. Batches are numbered from 1.
    fn submit_within(&self, count: usize, bytes: usize, timeout: Duration) -> Result<(), ProposeError> {
        let number = {
            let mut next = self.next.lock();
            *next += 1;
            *next - 1
        };
        // Zeroed pages use no memory until they are touched.
        let operations = vec![Bytes::from(vec![0; bytes]); count];
        let batch = Batch { origin: Origin { node: 1, epoch: 1 }, number, operations: operations.into() };
        let errors = Arc::clone(&self.errors);
        let deadline = self.clock.now() + timeout;
        self.batcher.submit(batch, deadline, Box::new(move |error| errors.lock().push((number, error))))
    }

    fn submit(&self, count: usize) {
        self.submit_within(count, 10, Duration::from_secs(60)).unwrap();
    }

    /// Completes the oldest entry and returns the numbers of its batches.
    fn complete(&self, outcome: Outcome) -> Vec<u64> {
        let (proposal, done) = self.proposed.lock().pop_front().expect("an entry in flight");
        let numbers = Envelope::from_parts(&proposal.parts).unwrap().batches.iter().map(|batch| batch.number).collect();
        done.complete(outcome);
        numbers
    }

    fn commit(&self) -> Vec<u64> {
        self.complete(Outcome::Committed(LogId::default()))
    }

    fn in_flight(&self) -> usize {
        self.proposed.lock().len()
    }

    async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let deadline = self.clock.now() + Duration::from_secs(20);
        while !condition(self) {
            assert!(self.clock.now() < deadline, "timed out waiting for the condition");
            self.clock.sleep(Duration::from_millis(1)).await;
        }
    }
}

#[tokio::test]
async fn an_entry_holds_the_batches_that_arrived_during_earlier_commits() {
    let fixture = fixture(None);
    for _ in 0..6 {
        fixture.submit(1);
    }
    assert_eq!(fixture.in_flight(), 2, "at most two entries are in flight");
    assert_eq!(fixture.commit(), [1]);
    assert_eq!(fixture.commit(), [2]);
    assert_eq!(fixture.in_flight(), 1, "a completed entry proposes the next");
    assert_eq!(fixture.commit(), [3, 4, 5, 6]);
    assert_eq!(fixture.batcher.queue_usage().map(|(waiting, _)| waiting), [0, 0]);
    assert!(fixture.errors.lock().is_empty());
}

#[tokio::test]
async fn full_entries_do_not_wait_for_earlier_ones() {
    let fixture = fixture(None);
    for _ in 0..10 {
        fixture.submit(1000);
    }
    assert_eq!(fixture.in_flight(), MAX_FULL_IN_FLIGHT);
    fixture.submit(1);
    assert_eq!(fixture.commit(), [1]);
    assert_eq!(fixture.in_flight(), MAX_FULL_IN_FLIGHT, "the next full entry is proposed");
    for entry in 2..=9 {
        assert_eq!(fixture.commit(), [entry]);
    }
    assert_eq!(fixture.commit(), [10, 11]);
}

#[tokio::test]
async fn entries_are_bounded_and_stamps_increase() {
    let fixture = fixture(None);
    fixture.submit(1);
    fixture.submit(1);
    for _ in 0..3 {
        fixture.submit(500);
    }
    fixture.submit_within(1, 2 * batch::MAX_BYTES, Duration::from_secs(60)).unwrap();
    fixture.submit(1);
    let mut times = Vec::new();
    let mut entries = Vec::new();
    while fixture.in_flight() > 0 {
        times.push(fixture.proposed.lock()[0].0.time);
        entries.push(fixture.commit());
    }
    assert_eq!(entries, [vec![1], vec![2], vec![3, 4], vec![5], vec![6], vec![7]]);
    assert!(times.windows(2).all(|pair| pair[0] < pair[1]), "{times:?}");
}

#[tokio::test]
async fn batches_that_cannot_be_split_get_entries_of_their_own() {
    let fixture = fixture(None);
    for operations in [1, 1, 1, batch::MAX_ATOMIC_OPERATIONS, batch::MAX_ATOMIC_OPERATIONS, 1, 1] {
        fixture.submit(operations);
    }
    let entries: Vec<_> = std::iter::from_fn(|| (fixture.in_flight() > 0).then(|| fixture.commit())).collect();
    assert_eq!(entries[..5], [[1], [2], [3], [4], [5]]);
    assert_eq!(entries[5..].concat(), [6, 7]);
}

#[tokio::test]
async fn large_operations_make_smaller_entries() {
    for (operations, bytes, expected) in [(150, 1024, vec![3, 4, 5, 6]), (3, 50 * 1024, vec![3])] {
        let fixture = fixture(None);
        for _ in 0..6 {
            fixture.submit_within(operations, bytes, Duration::from_secs(60)).unwrap();
        }
        assert_eq!((fixture.commit(), fixture.commit(), fixture.commit()), (vec![1], vec![2], expected));
    }
}

#[tokio::test]
async fn a_batch_that_violates_the_limits_is_rejected() {
    let fixture = fixture(None);
    let timeout = Duration::from_secs(1);
    assert_eq!(fixture.submit_within(0, 0, timeout), Err(ProposeError::Malformed));
    assert_eq!(fixture.submit_within(batch::MAX_ATOMIC_OPERATIONS + 1, 1, timeout), Err(ProposeError::Malformed));
    assert_eq!(fixture.submit_within(2, batch::MAX_OPERATION_BYTES / 2 + 1, timeout), Err(ProposeError::Malformed));
    assert_eq!(fixture.submit_within(1, batch::MAX_OPERATION_BYTES + 1, timeout), Err(ProposeError::Malformed));
    assert_eq!(fixture.in_flight(), 0);
}

#[tokio::test]
async fn a_full_queue_rejects_new_batches_and_keeps_accepted_ones() {
    let fixture = fixture(None);
    let accepted = (0..).take_while(|_| fixture.submit_within(1000, 1, Duration::from_secs(60)).is_ok()).count();
    assert_eq!(accepted, MAX_FULL_IN_FLIGHT + MAX_QUEUED_OPERATIONS / 1000);
    assert_eq!(fixture.submit_within(1000, 1, Duration::from_secs(60)), Err(ProposeError::Overloaded));
    fixture.commit();
    fixture.submit_within(1000, 1, Duration::from_secs(60)).expect("the queue has capacity again");
    let fixture = self::fixture(None);
    for large in 0..=MAX_IN_FLIGHT {
        let accepted = fixture.submit_within(1, MAX_QUEUED_BYTES + 1, Duration::from_secs(60));
        assert_eq!(accepted, Ok(()), "an oversized batch is accepted when the queue is empty: {large}");
    }
    assert_eq!(fixture.submit_within(1, 1, Duration::from_secs(60)), Err(ProposeError::Overloaded));
}

#[tokio::test]
async fn errors_are_reported_to_the_submitter() {
    let fixture = fixture(None);
    fixture.submit(1);
    fixture.submit(1);
    fixture.submit(1);
    fixture.complete(Outcome::NotLeader(Some(3)));
    fixture.complete(Outcome::Unknown);
    assert_eq!(fixture.commit(), [3]);
    assert_eq!(*fixture.errors.lock(), [(1, ProposeError::NotLeader { leader: Some(3) }), (2, ProposeError::Unknown)]);
}

#[tokio::test]
async fn without_a_lease_everything_is_proposed_again_in_order() {
    let fixture = fixture(None);
    for _ in 0..4 {
        fixture.submit(1);
    }
    assert_eq!(fixture.complete(Outcome::NoLease), [1]);
    assert_eq!(fixture.complete(Outcome::NoLease), [2]);
    fixture.until(|fixture| fixture.in_flight() == 1).await;
    assert_eq!(fixture.commit(), [1, 2, 3, 4]);
    assert!(fixture.errors.lock().is_empty());
    assert_eq!(fixture.batcher.queue_usage().map(|(waiting, _)| waiting), [0, 0]);
}

#[tokio::test]
async fn without_a_lease_a_batch_fails_at_its_deadline() {
    let fixture = fixture(None);
    fixture.submit_within(1, 1, Duration::ZERO).unwrap();
    fixture.submit(1);
    fixture.complete(Outcome::NoLease);
    assert_eq!(*fixture.errors.lock(), [(1, ProposeError::Deadline)]);
    fixture.complete(Outcome::NoLease);
    fixture.until(|fixture| fixture.in_flight() == 1).await;
    assert_eq!(fixture.commit(), [2]);
}

#[tokio::test]
async fn a_proposal_that_must_wait_is_not_overtaken() {
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let fixture = fixture(Some(Arc::clone(&gate)));
    fixture.submit(1);
    fixture.submit(1);
    fixture.submit(1);
    assert_eq!(fixture.in_flight(), 0);
    gate.add_permits(3);
    fixture.until(|fixture| fixture.in_flight() == 2).await;
    assert_eq!(fixture.commit(), [1]);
    assert_eq!(fixture.commit(), [2, 3]);
}

#[tokio::test]
async fn all_batches_are_rejected_when_consensus_stops() {
    let fixture = fixture(None);
    for _ in 0..4 {
        fixture.submit(1);
    }
    // Consensus drops its pending proposals when it stops.
    let entry = fixture.proposed.lock().pop_front();
    drop(entry);
    let mut errors = fixture.errors.lock().clone();
    errors.sort_by_key(|(number, _)| *number);
    assert_eq!(errors, [(1, ProposeError::Stopped), (3, ProposeError::Stopped), (4, ProposeError::Stopped)]);
    assert_eq!(fixture.submit_within(1, 1, Duration::from_secs(1)), Err(ProposeError::Stopped));
    assert_eq!(fixture.complete(Outcome::NoLease), [2], "a batch cannot be requeued after the stop");
    assert!(fixture.errors.lock().contains(&(2, ProposeError::Stopped)));
}

#[tokio::test]
async fn a_time_tick_is_proposed_only_when_idle() {
    let fixture = fixture(None);
    fixture.batcher.propose_tick(Duration::from_secs(3600));
    assert_eq!(fixture.in_flight(), 0, "the idle period has not passed");
    fixture.batcher.propose_tick(Duration::ZERO);
    assert_eq!(fixture.in_flight(), 1);
    fixture.batcher.propose_tick(Duration::ZERO);
    assert_eq!(fixture.in_flight(), 1, "an entry is already in flight");
    assert_eq!(fixture.proposed.lock()[0].0.parts.count(), 1, "the entry has only an envelope");
    assert!(fixture.commit().is_empty());
}

#[tokio::test]
async fn a_leader_proposes_nothing_while_its_disk_is_too_far_behind() {
    let fixture = fixture(None);
    let backlog = &fixture.batcher.0.disk.backlog;
    backlog.add(MAX_UNWRITTEN_BYTES);
    fixture.batcher.propose_tick(Duration::ZERO);
    fixture.submit(1);
    fixture.submit(1);
    assert_eq!(fixture.in_flight(), 0);
    backlog.remove(1);
    fixture.until(|fixture| fixture.in_flight() == 1).await;
    assert_eq!(fixture.commit(), [1, 2]);
    assert!(fixture.errors.lock().is_empty());
}

#[tokio::test]
async fn a_hold_keeps_batches_queued_until_it_is_dropped() {
    let fixture = fixture(None);
    let hold = fixture.batcher.hold();
    fixture.submit(1);
    assert!(fixture.batcher.is_idle());
    drop(hold);
    assert_eq!(fixture.commit(), [1]);
}

#[tokio::test]
async fn a_parked_entry_waits_for_earlier_ones_and_is_not_overtaken() {
    let fixture = fixture(None);
    fixture.submit(1);
    *fixture.disks.0.lock() = true;
    fixture.submit(5);
    fixture.submit_within(1, 0, Duration::from_secs(60)).unwrap();
    assert_eq!(fixture.batcher.wait_for_parked().now_or_never(), None);
    assert_eq!(fixture.commit(), [1]);

    let parked = fixture.batcher.wait_for_parked().await;
    assert!(parked.has_sends && fixture.in_flight() == 0);
    fixture.batcher.reject_sends(parked);

    assert_eq!(fixture.proposed.lock()[0].0.parts.count(), 3, "an envelope, a rejection and the other operation");
    assert_eq!(fixture.commit(), [2, 3]);
}

#[tokio::test]
async fn only_the_batches_that_were_examined_are_admitted() {
    let fixture = fixture(None);
    *fixture.disks.0.lock() = true;
    fixture.submit(1);
    let parked = fixture.batcher.wait_for_parked().await;
    fixture.submit(1);

    fixture.batcher.admit(parked);
    assert_eq!(fixture.commit(), [1]);

    fixture.batcher.wait_for_parked().await;
    fixture.batcher.fail_parked(ProposeError::NotLeader { leader: None });
    assert_eq!(*fixture.errors.lock(), [(2, ProposeError::NotLeader { leader: None })]);
}
