//! Which messages wait after `Retry-After`, and what ends the wait.

use super::*;
use crate::engine::{MAX_PENDING_MESSAGES, Phase};

const WAIT: Duration = Duration::from_secs(600);
const UNORDERED: (&str, &str) = ("order", "none");

/// Asks for a wait at the first attempt at a body that starts with `429`.
fn limited_once(body: &str, attempt: usize) -> Result<Response, Failure> {
    match attempt {
        1 if body.starts_with("429") => Err(Failure::unavailable("status 429").with_retry_after(WAIT)),
        _ if body == "409" => Err(Failure::retryable("status 409")),
        _ => Ok(Response::done()),
    }
}

fn start(settings: &[(&str, &str)]) -> Harness {
    Harness::start("queue", settings, SECOND / 1000, limited_once)
}

/// Sends the words, one second apart. The last character of a word is its key and its host.
async fn send(harness: &Harness, scope: &str, words: &str) {
    for word in words.split_whitespace() {
        let last = &word[word.len() - 1..];
        harness.memory.put("in", word, &[("scope", scope), ("key", last), ("host", last)]);
        tokio::time::sleep(SECOND).await;
    }
}

fn queued(harness: &Harness) -> String {
    bodies(&harness.memory.stored("in")).join(" ")
}

async fn skip(harness: &Harness) {
    harness.worker.state.skip(None, NonZeroU32::MIN).unwrap();
    tokio::time::sleep(SECOND).await;
}

#[track_caller]
fn assert_waits(harness: &Harness, text: &str) {
    let (phase, reason) = harness.worker.state.current();
    assert!(phase == Phase::Waiting && reason.contains(text), "{phase:?}: {reason}");
}

/// A scope, an order, the messages that wait among `429a 2a 3b`, and how the status describes them.
const CASES: [(&str, (&str, &str), &str, &str); 8] = [
    ("message", UNORDERED, "429a", "one message"),
    ("message", ("order", "key:key"), "429a 2a", "one message"),
    ("message", ("order", "strict"), "429a 2a 3b", "one message"),
    ("key", UNORDERED, "429a 2a", "the messages of one key"),
    ("key", ("order", "key:key"), "429a 2a", "the messages of one key"),
    ("host", UNORDERED, "429a 2a", "the messages to a"),
    ("host", ("concurrency", "1"), "429a 2a 3b", "the messages to a"),
    ("all", UNORDERED, "429a 2a 3b", "all messages"),
];

#[tokio::test(start_paused = true)]
async fn wait_covers_its_scope_and_costs_no_attempt() {
    for (scope, order, waiting, description) in CASES {
        for transform in [&[][..], &[("transform", ".")]] {
            let harness = start(&[&[order, ("max_receive_count", "1")], transform].concat());
            send(&harness, scope, "429a 2a 3b").await;

            tokio::time::sleep(WAIT - 4 * SECOND).await;
            assert_eq!(queued(&harness), waiting, "{scope} {order:?}");
            assert_eq!(harness.worker.metrics.stats().errors, 1, "{scope} {order:?}");
            assert_waits(
                &harness,
                &format!("status 429; the target asked for a wait of 600 s, which covers {description}"),
            );

            tokio::time::sleep(2 * SECOND).await;
            assert_eq!(queued(&harness), "", "{scope} {order:?}");
            assert_eq!(harness.dead_letters(), [""; 0]);
            assert_eq!(harness.worker.state.current().0, Phase::Running);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn skip_ends_the_wait_of_its_message() {
    for (scope, order, ..) in CASES {
        let harness = start(&[order]);
        send(&harness, scope, "429a 2a 3b").await;

        skip(&harness).await;
        assert_eq!(queued(&harness), "", "{scope} {order:?}");
        assert_eq!(harness.dead_letters(), ["429a"]);
        assert_eq!(harness.worker.state.current().0, Phase::Running);
    }
}

#[tokio::test(start_paused = true)]
async fn skip_ends_no_other_wait() {
    for (scope, waiting) in [("message", "429b"), ("key", "429b 2b"), ("host", "429b 2b")] {
        let harness = start(&[UNORDERED]);
        send(&harness, scope, "429a 429b 2a 2b").await;
        assert_waits(&harness, "and for 1 more");

        skip(&harness).await;
        assert_eq!(queued(&harness), waiting, "{scope}");
        assert_waits(&harness, "a wait of 600 s");
    }
}

#[tokio::test(start_paused = true)]
async fn wait_is_kept_and_shown_after_its_message_has_left() {
    let harness = Harness::start("events", &[], NO_LATENCY, limited_once);
    tokio::time::sleep(SECOND).await;

    // The third event makes the first one a dead letter.
    for body in ["429".to_owned(), "a".repeat(9 << 20), "b".repeat(9 << 20)] {
        let event = Message { channel: "in".into(), body: body.into(), ..Message::default() };
        crate::Broker::send(&harness.memory, Pattern::Events, event, &Policy::default()).await.unwrap();
        tokio::time::sleep(SECOND).await;
    }

    assert_eq!(harness.dead_letters()[0], "429");
    assert_eq!(harness.received().len(), 1);
    assert_waits(&harness, "a wait of 600 s");
}

#[tokio::test(start_paused = true)]
async fn wait_covers_the_next_attempt_of_a_request_in_flight() {
    let retries = [("properties.retry_attempts", "5"), ("properties.retry_delay_milliseconds", "2000")];
    let harness = start(&[UNORDERED, retries[0], retries[1]]);
    send(&harness, "all", "409 429a").await;

    tokio::time::sleep(WAIT / 2).await;
    assert_eq!(harness.received(), ["409", "429a"]);
}

#[tokio::test(start_paused = true)]
async fn wait_covers_the_other_sources_of_the_binding() {
    let harness = start(&[]);
    send(&harness, "all", "429a").await;

    let delivery = external::deliver(&harness, crate::OnError::Block, &["item"]);
    tokio::join!(delivery, async {
        tokio::time::sleep(WAIT / 2).await;
        assert_eq!(harness.received(), ["429a"]);
        skip(&harness).await;
        assert_eq!(harness.received(), ["429a", "item"]);
    });
}

#[tokio::test(start_paused = true)]
async fn backlog_of_a_waiting_host_holds_up_no_other_and_uses_no_rate() {
    let harness = start(&[UNORDERED, ("properties.rate_per_seconds", "1")]);
    send(&harness, "host", "429a").await;
    for body in numbers(2 * MAX_PENDING_MESSAGES) {
        harness.memory.put("in", &body, &[("scope", "host"), ("host", "a")]);
    }

    send(&harness, "host", "2b").await;
    assert_eq!(harness.received(), ["429a", "2b"]);
}

#[tokio::test(start_paused = true)]
async fn many_postponed_messages_hold_up_no_other() {
    let harness = start(&[UNORDERED]);
    for number in numbers(2 * MAX_PENDING_MESSAGES) {
        harness.memory.put("in", &format!("429-{number}"), &[("scope", "message")]);
    }

    send(&harness, "message", "good").await;
    assert_eq!(harness.memory.stored("in").len(), 2 * MAX_PENDING_MESSAGES);
}
