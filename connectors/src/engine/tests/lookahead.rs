//! Messages that keep failing with an ambiguous error while all others wait behind them.

use super::*;
use crate::OnError;
use crate::engine::MAX_LOOKAHEAD_MESSAGES;

const LIMIT: (&str, &str) = ("max_receive_count", "2");

fn fails_x(body: &str, _: usize) -> Result<Response, Failure> {
    if body.starts_with('x') { Err(Failure::ambiguous("404")) } else { Ok(Response::done()) }
}

async fn run(bodies: &str, settings: &[(&str, &str)], batching: Batching) -> Harness {
    let bodies: Vec<String> = bodies.split(' ').map(str::to_owned).collect();
    let harness = Harness::batching(filled(&bodies), "queue", settings, SECOND / 100, fails_x, batching);

    tokio::time::sleep(60 * SECOND).await;
    harness
}

#[tokio::test(start_paused = true)]
async fn accepted_message_shows_that_those_before_it_are_at_fault() {
    for order in [("order", "strict"), ("order", "key:missing"), ("concurrency", "1")] {
        let harness = run("a x1 x2 b x3 c", &[LIMIT, order], Batching::NONE).await;

        assert_eq!(harness.received().join(" "), "a x1 x1 x2 b x3 x3 c", "{order:?}");
        assert_eq!(harness.dead_letters(), ["x1", "x2", "x3"]);
        assert_eq!(harness.memory.stored("b.dead-letters")[0].tags[ATTEMPTS_TAG], "2");
        assert_eq!(harness.memory.stored("in"), []);
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn bad_message_of_a_batch_is_isolated_and_given_up() {
    let harness = run("a b x c d e", &[LIMIT], Batching::WAITING).await;

    assert_eq!(harness.done().join(" "), "a b x x c d e");
    assert_eq!(harness.dead_letters(), ["x"]);
}

#[tokio::test(start_paused = true)]
async fn blocking_binding_never_looks_ahead() {
    let harness = run("x a", &[LIMIT, ("on_error", "block")], Batching::NONE).await;

    assert!(harness.received().len() > 2 && harness.received().iter().all(|body| body == "x"));
}

#[tokio::test(start_paused = true)]
async fn bad_messages_at_the_end_wait_for_a_new_one() {
    let harness = run("x1 x2", &[LIMIT], Batching::NONE).await;
    assert!(harness.dead_letters().is_empty());

    harness.memory.put("in", "a", &[]);
    tokio::time::sleep(20 * SECOND).await;
    assert_eq!(harness.dead_letters(), ["x1", "x2"]);
}

#[tokio::test(start_paused = true)]
async fn outage_has_few_lookaheads_and_resumes_in_order() {
    static IS_UP: AtomicBool = AtomicBool::new(false);
    let script: ResponseScript = |_, _| fails_x(if IS_UP.load(Ordering::Relaxed) { "" } else { "x" }, 0);
    let harness = Harness::with(filled(&numbers(20)), "queue", &[LIMIT], NO_LATENCY, script);

    tokio::time::sleep(450 * SECOND).await;
    let failed = harness.received();
    assert_eq!(failed.iter().filter(|body| *body != "0").count(), 2 * MAX_LOOKAHEAD_MESSAGES);

    IS_UP.store(true, Ordering::Relaxed);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.received().split_off(failed.len()), numbers(20));
    assert!(harness.dead_letters().is_empty());
}

#[tokio::test(start_paused = true)]
async fn lookahead_works_for_an_external_source() {
    let harness = Harness::start("queue", &[LIMIT, ("order", "strict")], NO_LATENCY, fails_x);

    let delivered = external::deliver(&harness, OnError::DeadLetter, &["x", "a"]);
    assert_eq!(tokio::time::timeout(60 * SECOND, delivered).await.unwrap(), [None; 2]);
    assert_eq!(harness.received(), ["x", "x", "a"]);
    assert_eq!(harness.dead_letters(), ["x"]);
}

#[tokio::test(start_paused = true)]
async fn outage_that_begins_with_a_timeout_blames_no_message() {
    let script: ResponseScript = |body, attempt| fails_x(if body == "0" && attempt == 1 { "x" } else { "" }, 0);
    let harness = Harness::with(filled(&numbers(3)), "queue", &[("max_receive_count", "1")], SECOND, script);

    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.received(), ["0", "0", "1", "2"]);
    assert!(harness.dead_letters().is_empty());
}
