//! Bindings with a transform. In most of these tests a body is an array, and each of its elements is an output.

use super::*;
use crate::{ItemRules, OnError};

const SPLIT: (&str, &str) = ("transform", ".body = .body[]");

fn start(bodies: &[&str], settings: &[(&str, &str)], script: ResponseScript, batching: Batching) -> Harness {
    let bodies: Vec<String> = bodies.iter().map(|body| (*body).to_owned()).collect();
    Harness::batching(filled(&bodies), "queue", &[settings, &[SPLIT]].concat(), SECOND, script, batching)
}

#[tokio::test(start_paused = true)]
async fn message_is_acknowledged_once_all_of_its_outputs_are_confirmed() {
    let script: ResponseScript = |body, attempt| match (body, attempt) {
        ("2", ..=2) => Err(Failure::retryable("not now")),
        _ => Ok(Response::done()),
    };
    let harness = start(&["[1,2,3]", "[]", "[4]"], &[], script, Batching::NONE);
    while !harness.received().contains(&"3".to_owned()) {
        assert_eq!(harness.memory.stored("in").len(), 3);
        tokio::time::sleep(SECOND / 10).await;
    }
    assert_eq!(harness.memory.stored("in").len(), 3, "the last output is in flight");
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.received().concat(), "122234", "a retry skips the confirmed outputs");
    let stats = harness.worker.metrics.stats();
    assert_eq!((stats.dropped, stats.responses.0, stats.errors, stats.dead_letters), (1, 4, 2, 0));
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn retry_sends_the_outputs_of_the_first_attempt() {
    let script: ResponseScript =
        |_, attempt| if attempt < 3 { Err(Failure::retryable("not now")) } else { Ok(Response::done()) };
    let code = [("transform", ".body = now")];
    let harness = Harness::batching(filled(&["1".to_owned()]), "queue", &code, SECOND, script, Batching::NONE);
    harness.memory.wait_for_count("in", 0).await;
    let received = harness.received();
    assert!(received.len() == 3 && received.iter().all(|body| *body == received[0]), "{received:?}");
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn outputs_form_batches_in_order_within_the_limits_of_the_target() {
    let batching = Batching { max_messages: 4, ..Batching::WAITING };
    let harness = start(&["[1]", "[]", "[2,3]", "[4,5,6,7,8,9]", "[100]", "[200]"], &[], always_ok, batching);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.done().concat(), "123456789100200");
    assert_eq!((harness.batches(), harness.worker.metrics.stats().dropped), (vec![4, 4, 1, 2], 1));
    harness.shutdown().await;

    let grow = [("transform", r#".body = "x" * .body[]"#)];
    let batching = Batching { max_bytes: 100, ..Batching::WAITING };
    let bodies = ["[40,40,40]", "[150]", "[1]", "[2]"].map(str::to_owned);
    let harness = Harness::batching(filled(&bodies), "queue", &grow, SECOND, always_ok, batching);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.batches(), [2, 1, 1, 2]);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn failure_of_the_program_or_of_an_output_dead_letters_the_input() {
    let script: ResponseScript = |body, _| if body == "6" { Err(Failure::permanent("no")) } else { always_ok("", 0) };
    for (batching, is_unordered) in [(Batching::NONE, false), (Batching::WAITING, false), (Batching::WAITING, true)] {
        let order = if is_unordered { &[("order", "none"), ("concurrency", "1")][..] } else { &[] };
        let harness = start(&["[1,2]", "[]", " 3 ", "[4,5,6,7]", "[]", "[8]"], order, script, batching);
        harness.target.is_unordered.store(is_unordered, Ordering::Relaxed);
        harness.memory.wait_for_count("in", 0).await;
        let mut done = harness.done();
        done.retain(|body| body != "6");
        assert_eq!(done.concat(), if is_unordered { "124578" } else { "12458" }, "{batching:?}");
        assert_eq!(harness.dead_letters(), [" 3 ", "[4,5,6,7]"]);
        let reason = &harness.memory.stored("b.dead-letters")[0].tags[REASON_TAG];
        assert_eq!(reason, "the transform failed: cannot use 3 as an array or an object");
        let stats = harness.worker.metrics.stats();
        assert_eq!((stats.dropped, stats.errors), (2, 2), "{batching:?}");
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn failure_of_the_program_follows_on_error() {
    for (on_error, waiting, done) in [("skip", 0, "2"), ("block", 2, "")] {
        let harness = start(&["1", "[2]"], &[("on_error", on_error)], always_ok, Batching::WAITING);
        tokio::time::sleep(600 * SECOND).await;
        assert_eq!((harness.memory.stored("in").len(), harness.done().concat().as_str()), (waiting, done));
        assert!(harness.dead_letters().is_empty());
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_message_is_no_sign_that_the_target_is_up() {
    let settings = [("concurrency", "2"), ("max_receive_count", "1")];
    let harness = start(&["[1]"], &settings, |_, _| Err(Failure::ambiguous("500")), Batching::NONE);
    for _ in 0..60 {
        harness.memory.put("in", "[]", &[]);
        tokio::time::sleep(10 * SECOND).await;
    }
    assert!(harness.worker.metrics.stats().dropped > 10 && harness.received().len() > 10);
    assert_eq!(harness.dead_letters(), [""; 0]);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn items_of_an_external_source_are_transformed() {
    let harness = start(&[], &[], always_ok, Batching::WAITING);
    let outcomes = external::deliver(&harness, OnError::DeadLetter, &["[1,2]", "[]", "3", "[4]"]).await;
    assert_eq!((outcomes, harness.done().concat()), (vec![None; 4], "124".to_owned()));
    assert_eq!(harness.dead_letters(), ["3"]);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn items_reach_a_local_channel_in_order_although_they_are_sent_concurrently() {
    // The first item needs a long run, the second overfills its batch, and the fourth fails.
    let code = [("transform", r#"(select(.body[0] == 0) | "x" * 2000000 | empty), .body = .body[]"#)];
    let items = ["[0]", "[1,2,3,4]", "[5]", "true", "[]", "[6,7]", "[8]", "[9]"];
    for batching in [Batching::NONE, Batching { max_messages: 3, ..Batching::WAITING }] {
        let harness = Harness::batching(MemoryBroker::default(), "queue", &code, SECOND, always_ok, batching);
        harness.target.is_unordered.store(true, Ordering::Relaxed);
        let started_at = Instant::now();
        external::deliver_with(&harness, OnError::DeadLetter, &items, ItemRules::default(), true).await;
        assert_eq!((harness.received().concat(), harness.dead_letters()), ("0123456789".into(), vec!["true".into()]));
        assert!(started_at.elapsed() < 6 * SECOND, "only the outputs of one item wait for each other");
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn query_gets_the_response_to_its_last_output_which_may_be_a_request() {
    let code = r#".body = {metadata: {method: "get"}, data: {n: .body[]}}"#;
    let echo: ResponseScript = |data, _| Ok(Response::done().with_metadata("got", data));
    let harness = Harness::start("query", &[("transform", code)], NO_LATENCY, echo);
    let call = async |body| -> serde_json::Value {
        serde_json::from_slice(&harness.memory.call(Pattern::Queries, "in", body).await.body).unwrap()
    };
    assert_eq!(call("[1,2]").await["metadata"]["got"], r#"{"n":2}"#);
    assert_eq!(call("[]").await["metadata"]["result"], "dropped");
    assert!(call("3").await["error"].as_str().unwrap().starts_with("the transform failed"));
    assert_eq!(harness.received(), [r#"{"n":1}"#, r#"{"n":2}"#]);
    harness.shutdown().await;
}
