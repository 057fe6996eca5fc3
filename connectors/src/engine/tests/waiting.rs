//! Messages that wait after an unclear error, and skips with a count.

use std::cell::Cell;

use super::external::deliver;
use super::*;
use crate::OnError;
use crate::broker::QueueRule;
use crate::engine::Phase;

const ORDERS: [(&str, &str); 4] = [("order", "strict"), ("order", "key:key"), ("order", "none"), ("concurrency", "1")];
const LONG: Duration = Duration::from_secs(400);

thread_local! {
    /// Whether the target of this thread's test accepts every message.
    static IS_REPAIRED: Cell<bool> = const { Cell::new(false) };
}

/// Fails a body that starts with a status, until the target is repaired.
fn by_status(body: &str, _: usize) -> Result<Response, Failure> {
    match body.split('-').next() {
        _ if IS_REPAIRED.get() => Ok(Response::done()),
        Some("400") => Err(Failure::permanent("status 400")),
        Some("404") => Err(Failure::ambiguous("status 404")),
        Some("409") => Err(Failure::retryable("status 409")),
        Some("503") => Err(Failure::unavailable("status 503")),
        Some("locked") => Err(Failure::unavailable("a locked row").partial()),
        Some("timeout") => Err(Failure::timed_out("no responder")),
        _ => Ok(Response::done()),
    }
}

fn row(status: &str, count: usize) -> String {
    numbers(count).iter().map(|number| format!("{status}-{number} ")).collect::<Vec<_>>().concat()
}

/// Sends each word as a message. The word is also its id, and its last character is its key.
fn send(harness: &Harness, words: &str) {
    for word in words.split_whitespace() {
        let tags = [("key".to_owned(), word[word.len() - 1..].to_owned())].into();
        let body = word.to_owned().into();
        let message = Message { id: word.into(), channel: "in".into(), body, tags, ..Message::default() };
        harness.memory.store(message, &Policy::default());
    }
}

fn start(kind: &str, settings: &[(&str, &str)], batching: Batching) -> Harness {
    IS_REPAIRED.set(false);

    Harness::batching(MemoryBroker::default(), kind, settings, SECOND / 100, by_status, batching)
}

async fn run(words: &str, settings: &[(&str, &str)], batching: Batching) -> Harness {
    let harness = start("queue", settings, batching);
    send(&harness, words);

    tokio::time::sleep(LONG).await;
    harness
}

async fn repair(harness: &Harness) {
    IS_REPAIRED.set(true);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.worker.state.current().0, Phase::Running);
}

fn queued(harness: &Harness) -> String {
    bodies(&harness.memory.stored("in")).join(" ")
}

#[track_caller]
fn assert_waits(harness: &Harness, text: &str) {
    let (phase, reason) = harness.worker.state.current();
    assert!(phase == Phase::Waiting && reason.contains(text), "{phase:?}: {reason}");
}

/// Returns the id of the first skipped message, after one backoff of the circuit breaker.
async fn skip(harness: &Harness, count: u32) -> String {
    let first = harness.worker.state.skip(None, NonZeroU32::new(count).unwrap()).unwrap();
    tokio::time::sleep(20 * SECOND).await;
    first.blocker.id
}

#[tokio::test(start_paused = true)]
async fn unclear_error_holds_up_only_what_the_order_demands() {
    let remaining = ["404-a 2a 3b", "404-a 2a", "404-a", "404-a 2a 3b"];

    for (order, remaining) in ORDERS.into_iter().zip(remaining) {
        for on_error in ["dead_letter", "skip", "requeue", "block"] {
            for batching in [Batching::NONE, Batching::WAITING] {
                let settings = [order, ("on_error", on_error), ("max_receive_count", "1")];
                let harness = run("1a 404-a 2a 3b", &settings, batching).await;
                assert_eq!(queued(&harness), remaining, "{settings:?}");
                assert_eq!(harness.done().contains(&"2a".to_owned()), order.1 == "none", "{settings:?}");
                assert_waits(&harness, "(id 404-a)");

                repair(&harness).await;
                assert_eq!(harness.done().iter().filter(|body| *body != "404-a").count(), 3, "{settings:?}");
                assert!(harness.dead_letters().is_empty(), "{settings:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn flaky_target_gets_every_message() {
    let script: ResponseScript = |body, attempt| {
        let failures = body.parse::<usize>().unwrap() % 9;
        if attempt <= failures { Err(Failure::ambiguous("404")) } else { Ok(Response::done()) }
    };
    let harness = Harness::with(filled(&numbers(100)), "queue", &[("order", "none")], SECOND / 100, script);

    harness.memory.wait_for_count("in", 0).await;
    assert!(harness.dead_letters().is_empty());
}

#[tokio::test(start_paused = true)]
async fn stored_events_and_transformed_messages_wait_too() {
    for (kind, settings) in [("events-store", &[][..]), ("queue", &[("transform", ".")])] {
        let harness = start(kind, settings, Batching::WAITING);
        tokio::time::sleep(SECOND).await;
        send(&harness, "404-a b");

        tokio::time::sleep(LONG).await;
        assert_waits(&harness, "(id 404-a)");
        assert!(harness.done().iter().all(|body| body == "404-a"), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn held_message_is_shown_while_others_succeed() {
    for id in ["404-a", "503-a", "timeout-a"] {
        let harness = run(id, &[("order", "none")], Batching::NONE).await;
        send(&harness, "b");

        harness.memory.wait_for_count("in", 1).await;
        assert_waits(&harness, &format!("(id {id})"));
    }
}

#[tokio::test(start_paused = true)]
async fn outage_is_shown_beside_the_held_message() {
    let harness = run("404-a", &[], Batching::NONE).await;
    harness.target.is_available.store(false, Ordering::Relaxed);

    tokio::time::sleep(LONG).await;
    assert_waits(&harness, "status 404; the latest error: gone");
}

#[tokio::test(start_paused = true)]
async fn no_receive_limit_applies_and_a_stop_keeps_the_order() {
    let harness = start("queue", &[], Batching::NONE);
    harness.memory.set_rule(QueueRule { max_receive_count: Some(1), ..QueueRule::default() });
    let policy = Policy { max_receive_count: 1, dead_letter_queue: "own".into(), ..Policy::default() };
    harness.memory.store(Message { channel: "in".into(), body: "404".into(), ..Message::default() }, &policy);
    send(&harness, "b");
    tokio::time::sleep(LONG).await;

    let memory = harness.memory.clone();
    let state = Arc::clone(&harness.worker.state);
    harness.shutdown().await;
    assert_eq!(state.held.reason(None), None);

    let next = Harness::with(memory, "queue", &[], NO_LATENCY, always_ok);
    next.memory.wait_for_count("in", 0).await;
    assert_eq!(next.done(), ["404", "b"]);
}

#[tokio::test(start_paused = true)]
async fn binding_waits_after_ten_rejections_in_a_row() {
    for order in ORDERS {
        for (status, batching) in [("400", Batching::NONE), ("409", Batching::NONE), ("400", Batching::WAITING)] {
            for (on_error, dead_letters) in [("dead_letter", 10), ("skip", 0)] {
                let harness = run(&row(status, 30), &[order, ("on_error", on_error)], batching).await;
                tokio::time::sleep(4 * LONG).await;
                assert_eq!(harness.memory.stored("in").len(), 20, "{order:?} {status} {on_error}");
                assert_waits(&harness, "more than 10 messages in a row");

                repair(&harness).await;
                assert_eq!(harness.dead_letters().len(), dead_letters, "{order:?} {status} {on_error}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bad_messages_among_good_ones_are_no_row_even_if_their_retries_are() {
    for (status, batching) in [("409", Batching::NONE), ("400", Batching::WAITING)] {
        let harness = start("queue", &[("order", "none")], batching);
        harness.target.is_unordered.store(true, Ordering::Relaxed);
        send(&harness, &row(&format!("good {status}"), 30));

        harness.memory.wait_for_count("b.dead-letters", 30).await;
        assert_eq!(harness.worker.state.current().0, Phase::Running, "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn items_of_an_external_source_wait() {
    for on_error in [OnError::Block, OnError::Requeue, OnError::Skip, OnError::DeadLetter] {
        for (words, given_up) in [("404-a b c".to_owned(), 0), (row("400", 15), 10)] {
            let harness = start("queue", &[("max_receive_count", "1")], Batching::NONE);
            let words: Vec<&str> = words.split_whitespace().collect();

            let (outcomes, ()) = tokio::join!(deliver(&harness, on_error, &words), async {
                tokio::time::sleep(LONG).await;
                assert_waits(&harness, "(id id-40");
                IS_REPAIRED.set(true);
            });

            let kept = outcomes.iter().flatten().count() + harness.dead_letters().len();
            assert_eq!(kept, if on_error == OnError::Skip { 0 } else { given_up }, "{on_error:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn skip_takes_exactly_its_count_and_starts_with_the_shown_message() {
    for order in ORDERS {
        for (status, given_up) in [("404", 0), ("400", 10)] {
            for batching in [Batching::NONE, Batching::WAITING] {
                let harness = run(&row(status, 80), &[order], batching).await;
                let (_, reason) = harness.worker.state.current();

                let first = skip(&harness, 60).await;
                assert!(reason.contains(&format!("(id {first})")), "{first}: {reason}");
                assert_eq!(harness.dead_letters().len(), given_up + 60, "{order:?} {status}");

                tokio::time::sleep(LONG).await;
                assert_eq!(harness.memory.stored("in").len(), 20 - given_up, "{order:?} {status}");
                harness.shutdown().await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn rest_of_a_count_applies_to_no_later_fault() {
    for (words, later, remaining) in
        [("404-a 404-b c 404-d", "", "404-d"), ("404-a 404-b 503-c", "", "503-c"), ("404-a 404-b", "404-c", "404-c")]
    {
        let harness = run(words, &[], Batching::NONE).await;
        skip(&harness, 100).await;
        tokio::time::sleep(60 * SECOND).await;
        send(&harness, later);

        tokio::time::sleep(LONG).await;
        assert_eq!(harness.dead_letters(), ["404-a", "404-b"]);
        assert_eq!(queued(&harness), remaining);
    }
}

#[tokio::test(start_paused = true)]
async fn held_messages_delay_no_other_key_and_are_retried_slowly() {
    for order in ["key:key", "none"] {
        for batching in [Batching::NONE, Batching::WAITING] {
            let harness = start("queue", &[("order", order), ("concurrency", "2")], batching);
            send(&harness, &row("404", 60));

            for good in ["a", "b", "c"] {
                send(&harness, good);
                tokio::time::sleep(3 * SECOND).await;
                assert_eq!(harness.memory.stored("in").len(), 60, "{order} {good}");

                let before = harness.received().len();
                tokio::time::sleep(LONG).await;
                assert!(harness.received().len() - before < 60, "{order}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pause_does_not_end_a_row_of_rejections() {
    let harness = run(&row("400", 30), &[("on_error", "skip")], Batching::NONE).await;
    harness.stop.cancel();
    harness.task.await.unwrap().unwrap();
    harness.worker.state.set(Phase::Paused, String::new());

    let _resumed = spawn_forwarding(&harness.worker, harness.target, &CancellationToken::new());
    tokio::time::sleep(LONG).await;
    assert_eq!(harness.memory.stored("in").len(), 20);
}

#[tokio::test(start_paused = true)]
async fn batch_waits_only_at_its_locked_row() {
    for (order, remaining) in ORDERS.into_iter().zip(["locked-c 2c d", "locked-c 2c", "locked-c", "locked-c 2c d"]) {
        let harness = run("a b locked-c 2c d", &[order], Batching::WAITING).await;
        assert_eq!(queued(&harness), remaining, "{order:?}");

        assert_eq!(skip(&harness, 1).await, "locked-c");
        assert_eq!(queued(&harness), "", "{order:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_skipped_while_a_batch_is_halved() {
    let memory = filled(&[numbers(15), vec!["locked".to_owned()]].concat());
    let harness = Harness::batching(memory, "queue", &[], 10 * SECOND, by_status, Batching::WAITING);

    tokio::time::sleep(15 * SECOND).await;
    assert_waits(&harness, "a locked row");
    assert!(harness.worker.state.skip(None, NonZeroU32::MIN).is_none());
}
