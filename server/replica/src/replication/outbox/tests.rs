use futures_util::FutureExt as _;
use kubemq_broker::Kind;
use kubemq_raft::batch::{MAX_OPERATION_BYTES, MAX_OPERATIONS};
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_storage::fs::MemoryDisk;
use kubemq_storage::fs::faulty::{self, Call, Fault, FaultyDisk};

use super::*;
use crate::replication::replica::Replica;
use crate::replication::testing::{self, Setup, TestReplica, start};

const TIMEOUT: Duration = Duration::from_secs(60);

fn publish(bytes: usize) -> Bytes {
    testing::publish(Kind::Queue, "q", vec![7_u8; bytes]).to_bytes()
}

fn outbox_of(replica: &Replica) -> &Arc<Outbox> {
    replica.0.proposer.outbox()
}

/// All tasks but the log's writer share one thread, so nothing is confirmed before something is awaited.
#[tokio::test]
async fn publishers_get_backpressure() {
    let node = start(&MemoryDisk::default()).await;
    let clock = &node.runtime().clock;
    let outbox = outbox_of(&node);
    for (operations, in_flight, batches) in [
        (vec![publish(1); MAX_OPERATIONS], DEEP_WINDOW, MAX_PENDING_OPERATIONS / MAX_OPERATIONS),
        (vec![publish(16 << 20)], WINDOW, MAX_PENDING_BYTES / (16 << 20)),
    ] {
        // A batch of the node's own maintenance would take a part of the window.
        clock.timeout(TIMEOUT, outbox.idle()).await.unwrap();
        // On a busy machine, its latency would also shrink the window.
        outbox.inner.lock().commit_latency = Duration::ZERO;

        let mut submitted = Vec::new();
        for _ in 0..in_flight + batches {
            assert!(outbox.wait_for_capacity().now_or_never().is_some(), "after {}", submitted.len());
            submitted.push(outbox.submit(operations.clone(), COMMON, LeaderScope::Any));
            outbox.advance();
        }
        assert!(outbox.wait_for_capacity().now_or_never().is_none());
        assert_eq!(outbox.inner.lock().unconfirmed.len(), in_flight);
        let [waiting, bytes] = outbox.queue_usage();
        assert!(waiting.0 == waiting.1 || bytes.0 >= bytes.1, "{waiting:?} {bytes:?}");
        clock.timeout(TIMEOUT, outbox.wait_for_capacity()).await.unwrap();
        for submitted in submitted {
            let outcomes = clock.timeout(TIMEOUT, submitted).await.unwrap().unwrap();
            assert!(outcomes.iter().all(|outcome| !matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn operations_that_fit_no_entry_are_too_large() {
    let node = start(&MemoryDisk::default()).await;
    let operations = vec![publish(MAX_OPERATION_BYTES / 1024); 1024];

    assert_eq!(outbox_of(&node).submit_together(operations).await, Err(Unavailable::TooLarge));
    node.stop().await;
}

#[tokio::test]
async fn a_submission_made_while_the_outbox_ends_fails() {
    /// Submits when it is woken, which happens while the outbox fails the earlier submissions.
    struct Resubmit(Arc<Outbox>, Mutex<Option<Submitted>>);
    impl std::task::Wake for Resubmit {
        fn wake(self: Arc<Self>) {
            *self.1.lock() = Some(self.0.submit(vec![publish(1)], COMMON, LeaderScope::Any));
        }
    }
    let node = start(&MemoryDisk::default()).await;
    let outbox = outbox_of(&node);
    let resubmit = Arc::new(Resubmit(Arc::clone(outbox), Mutex::default()));
    let waker = Arc::clone(&resubmit).into();
    let mut first = outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any);
    assert!(first.poll_unpin(&mut std::task::Context::from_waker(&waker)).is_pending());
    outbox.end();
    let second = resubmit.1.lock().take().unwrap();
    assert_eq!(second.now_or_never(), Some(Err(Unavailable::NotLeader)));
    node.stop().await;
}

/// Makes the outbox treat commits as fast, however long the last ones took on this machine.
fn assume_fast_commits(outbox: &Outbox) {
    outbox.inner.lock().commit_latency = Duration::ZERO;
}

/// Submits 100 operations one by one, and returns how many batches are then in flight.
async fn small_batches_in_flight(node: &TestReplica) -> usize {
    let clock = &node.runtime().clock;
    let outbox = outbox_of(node);
    let submit = |_| {
        let submitted = outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any);
        outbox.advance();
        submitted
    };
    let submitted: Vec<_> = (0..100).map(submit).collect();
    let in_flight = outbox.inner.lock().unconfirmed.len();
    for submitted in submitted {
        clock.timeout(TIMEOUT, submitted).await.unwrap().unwrap();
    }
    in_flight
}

#[tokio::test]
async fn small_submissions_accumulate_behind_two_batches() {
    let node = start(&MemoryDisk::default()).await;
    assume_fast_commits(outbox_of(&node));
    assert_eq!(small_batches_in_flight(&node).await, WINDOW);
    node.stop().await;
}

#[tokio::test]
async fn small_submissions_accumulate_behind_one_batch_when_commits_are_slow() {
    let decide = |call: &Call<'_>| match call.operation {
        faulty::Operation::Sync => Fault::Delay(2 * SLOW_COMMIT_LATENCY),
        _ => Fault::None,
    };
    let disk = FaultyDisk::new(Arc::new(MemoryDisk::default()), Runtime::real().clock, decide);
    let node = Setup::default().start(Arc::new(disk)).await;
    let clock = &node.runtime().clock;
    let outbox = outbox_of(&node);
    let learned = async {
        while outbox.inner.lock().commit_latency < SLOW_COMMIT_LATENCY {
            outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any).await.unwrap();
        }
    };
    clock.timeout(TIMEOUT, learned).await.unwrap();
    assert_eq!(small_batches_in_flight(&node).await, 1);
    node.stop().await;
}

#[tokio::test]
async fn enough_for_a_batch_does_not_wait_for_more() {
    let node = start(&MemoryDisk::default()).await;
    let outbox = outbox_of(&node);
    for (count, is_sent) in [(EAGER_SEND_OPERATIONS - 2, false), (EAGER_SEND_OPERATIONS - 1, true)] {
        outbox.idle().await;
        assume_fast_commits(outbox);
        // Yield until the sender task waits for work.
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        let before = outbox.inner.lock().next_number;
        let first = outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any);
        tokio::task::yield_now().await;
        let others = outbox.submit(vec![publish(1); count], COMMON, LeaderScope::Any);
        tokio::task::yield_now().await;
        assert_eq!(outbox.inner.lock().next_number - before, u64::from(is_sent), "after {count} more");
        first.await.unwrap();
        others.await.unwrap();
    }
    node.stop().await;
}

#[tokio::test]
async fn concurrent_submissions_form_one_batch() {
    let node = start(&MemoryDisk::default()).await;
    let tasks = &node.runtime().tasks;
    let clock = &node.runtime().clock;
    let outbox = outbox_of(&node);
    let before = outbox.inner.lock().next_number;
    let submit =
        |_| {
            let outbox = Arc::clone(outbox);
            tasks.spawn("submit", OnFailure::Log, async move {
                outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any).await
            })
        };
    let submitted: Vec<_> = (0..100).map(submit).collect();
    for submitted in submitted {
        clock.timeout(TIMEOUT, submitted).await.unwrap().unwrap().unwrap();
    }
    assert_eq!(outbox.inner.lock().next_number, before + 1);
    node.stop().await;
}

#[tokio::test]
async fn a_single_sender_sends_its_batch_itself() {
    let node = start(&MemoryDisk::default()).await;
    let outbox = outbox_of(&node);
    let submit = || outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any);
    let is_single_sender = || {
        let inner = outbox.inner.lock();
        inner.single_batches >= SINGLE_SENDER_BATCHES && inner.is_idle()
    };
    while !is_single_sender() {
        submit().await.unwrap();
    }
    let submitted = [submit(), submit(), submit()];
    assert_eq!(outbox.inner.lock().pending_operations, 2, "only the first finds the outbox idle");
    let mut sequences = Vec::new();
    for submitted in submitted {
        let [Outcome::Stored { sequence, .. }] = submitted.await.unwrap()[..] else { panic!("not stored") };
        sequences.push(sequence);
    }
    assert!(sequences.is_sorted() && !is_single_sender(), "{sequences:?}");
    node.stop().await;
}

/// Two of them at once would exceed the leader's queue.
#[tokio::test]
async fn large_batches_go_one_after_another() {
    let node = start(&MemoryDisk::default()).await;
    let clock = &node.runtime().clock;
    let outbox = outbox_of(&node);
    for size in [40 << 20, MAX_UNCONFIRMED_BYTES + 1] {
        let submitted: Vec<_> = (0..4).map(|_| outbox.submit(vec![publish(size)], COMMON, LeaderScope::Any)).collect();
        outbox.advance();
        assert_eq!(outbox.inner.lock().unconfirmed.len(), 1, "of {size} bytes");
        for submitted in submitted {
            let outcomes = clock.timeout(TIMEOUT, submitted).await.unwrap().unwrap();
            assert!(matches!(outcomes[..], [Outcome::Stored { .. }]), "{outcomes:?}");
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn queued_submissions_go_to_the_next_leader_unless_bound_to_the_last() {
    let node = start(&MemoryDisk::default()).await;
    let clock = &node.runtime().clock;
    let outbox = outbox_of(&node);
    let by_any = outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any);
    let by_this = outbox.submit(vec![publish(1)], COMMON, LeaderScope::Current);
    node.leadership().depose();
    assert_eq!(by_this.await, Err(Unavailable::NotLeader));
    let later = outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any);
    assert_eq!(outbox.submit(vec![publish(1)], COMMON, LeaderScope::Current).await, Err(Unavailable::NotLeader));
    node.leadership().resume();
    for (submitted, expected) in [(by_any, 1), (later, 2)] {
        let outcomes = clock.timeout(TIMEOUT, submitted).await.unwrap().unwrap();
        assert!(matches!(outcomes[..], [Outcome::Stored { sequence, .. }] if sequence == expected), "{outcomes:?}");
    }
    node.stop().await;
}

/// Batches that are in flight during a leader change are resent, and take effect once.
#[tokio::test(flavor = "multi_thread")]
async fn batches_in_flight_during_a_failover_are_applied_once() {
    let node = start(&MemoryDisk::default()).await;
    let clock = &node.runtime().clock;
    let outbox = outbox_of(&node);
    let mut expected = 1;
    for _ in 0..50 {
        let submitted: Vec<_> =
            (0..20).map(|_| outbox.submit(vec![publish(1); 10], COMMON, LeaderScope::Any)).collect();
        tokio::task::yield_now().await;
        node.leadership().depose();
        node.leadership().resume();
        for submitted in submitted {
            for outcome in clock.timeout(TIMEOUT, submitted).await.unwrap().unwrap() {
                assert!(matches!(outcome, Outcome::Stored { sequence, .. } if sequence == expected), "{outcome:?}");
                expected += 1;
            }
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn each_incarnation_draws_a_different_epoch() {
    let node = start(&MemoryDisk::default()).await;
    let clock = &node.runtime().clock;
    // An epoch later than any wall clock, as if the clock had been set back.
    let known = 1 << 60;
    let epoch = |incarnation| {
        let outbox = Outbox::new(outbox_of(&node).leader.clone(), clock.clone(), Random::from_seed(incarnation), 1);
        outbox.open(Some((known, 12)));
        outbox.inner.lock().epoch.unwrap()
    };
    assert!(epoch(1) > known && epoch(2) > known);
    assert_ne!(epoch(1), epoch(2));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_epoch_is_followed_by_exactly_one_new_epoch() {
    let node = start(&MemoryDisk::default()).await;
    let clock = &node.runtime().clock;
    let outbox = outbox_of(&node);
    let epoch = || outbox.inner.lock().epoch.unwrap();
    let before = epoch();
    outbox.retire(before);
    let mut next = None;
    for _ in 0..3 {
        let submitted = outbox.submit(vec![publish(1)], COMMON, LeaderScope::Any);
        assert!(clock.timeout(TIMEOUT, submitted).await.unwrap().is_ok());
        assert!(epoch() > before);
        assert_eq!(epoch(), *next.get_or_insert_with(epoch));
        node.leadership().depose();
        node.leadership().resume();
    }
    node.stop().await;
}

/// All tasks share one thread, so the spawned one runs between the opening of the outbox and its first batch.
#[tokio::test]
async fn a_new_leader_serves_even_if_its_outbox_gives_up_while_it_starts() {
    let node = start(&MemoryDisk::default()).await;
    let replica = node.replica().clone();
    let runtime = node.runtime();

    let (done, gave_up) = oneshot::channel();
    runtime.tasks.spawn("health check", OnFailure::Log, async move {
        let outbox = outbox_of(&replica);
        loop {
            let losses = replica.leadership().losses();
            let epoch = outbox.inner.lock().epoch.unwrap();
            outbox.retire(epoch);
            replica.leadership().lost_since(losses).await;
            replica.leadership().available_for_sends().await.unwrap();

            if !replica.leadership().is_serving() && outbox.inner.lock().unconfirmed.is_empty() {
                outbox.give_up();
                return done.send(()).unwrap();
            }
        }
    });

    runtime.clock.timeout(TIMEOUT, gave_up).await.unwrap().unwrap();
    runtime.clock.timeout(TIMEOUT, node.leadership().wait_until_serving()).await.expect("a leader");
    node.stop().await;
}
