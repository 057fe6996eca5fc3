//! A binding follows the rule of its queue in each setting that it does not have itself.

use super::*;
use crate::broker::QueueRule;

fn rule(max_receive_count: u32) -> QueueRule {
    QueueRule {
        max_receive_count: Some(max_receive_count),
        dead_letter_queue: Some("of-rule".to_owned()),
        backoff: Some(100 * SECOND),
    }
}

fn start(settings: &[(&str, &str)], rule: QueueRule) -> Harness {
    let harness = Harness::start("queue", settings, NO_LATENCY, |_, _| Err(Failure::retryable("no")));
    harness.memory.set_rule(rule);
    harness
}

#[tokio::test(start_paused = true)]
async fn each_setting_comes_from_the_message_the_binding_or_the_rule() {
    let none = Policy::default();
    let own_limit = Policy { max_receive_count: 2, ..Policy::default() };
    let own_queue = Policy { max_receive_count: 9, dead_letter_queue: "of-message".into(), ..Policy::default() };
    let rows = [
        (vec![], rule(7), &none, "7", "of-rule"),
        (vec![("max_receive_count", "5")], rule(2), &none, "5", "of-rule"),
        (vec![("dead_letter_queue", "of-binding")], rule(2), &none, "2", "of-binding"),
        (vec![], QueueRule { dead_letter_queue: None, ..rule(2) }, &none, "2", "b.dead-letters"),
        (vec![], QueueRule { max_receive_count: None, ..rule(2) }, &none, "5", "of-rule"),
        (vec![], rule(7), &own_limit, "2", "of-rule"),
        (vec![], rule(3), &own_queue, "3", "of-message"),
    ];
    for (settings, rule, policy, attempts, queue) in rows {
        let harness = start(&settings, rule);
        harness.memory.store(Message { channel: "in".into(), body: "a".into(), ..Message::default() }, policy);
        let dead = harness.memory.wait_for_count(queue, 1).await;
        assert_eq!(dead[0].tags[ATTEMPTS_TAG], attempts, "{settings:?} {policy:?}");
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn backoff_is_that_of_the_rule_and_a_new_rule_applies_to_a_held_message() {
    let harness = start(&[], rule(10));
    harness.memory.put("in", "a", &[]);
    tokio::time::sleep(150 * SECOND).await;
    assert_eq!(harness.done().len(), 2);
    harness.memory.set_rule(rule(3));
    assert_eq!(harness.memory.wait_for_count("of-rule", 1).await[0].tags[ATTEMPTS_TAG], "3");
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn outage_does_not_count_against_the_limit_of_the_rule() {
    let harness = Harness::start("queue", &[], NO_LATENCY, always_ok);
    harness.memory.set_rule(rule(1));
    harness.target.is_available.store(false, Ordering::Relaxed);
    harness.memory.put("in", "a", &[]);
    tokio::time::sleep(3600 * SECOND).await;
    harness.target.is_available.store(true, Ordering::Relaxed);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.done(), ["a"]);
    assert_eq!(harness.memory.stored("of-rule"), []);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stopping_never_uses_up_the_last_delivery_of_the_rule() {
    for (limit, counted) in [(1, 0), (2, 1)] {
        let harness = start(&[("on_error", "block"), ("order", "none")], rule(limit));
        let memory = harness.memory.clone();
        memory.put("in", "a", &[]);
        tokio::time::sleep(SECOND).await;
        harness.shutdown().await;
        let subscription = crate::broker::Subscription { channel: "in".into(), ..Default::default() };
        let consumer = crate::Broker::open(&memory, Pattern::Queue, &subscription).await.unwrap();
        assert_eq!(consumer.receive(1, SECOND).await.unwrap()[0].receive_count, counted + 1);
    }
}

/// Stops the binding after its message has failed once, and returns whether the queue counted that delivery.
async fn is_counted_at_stop(harness: Harness, policy: &Policy) -> bool {
    let memory = harness.memory.clone();
    memory.store(Message { channel: "in".into(), body: "a".into(), ..Message::default() }, policy);
    tokio::time::sleep(SECOND / 10).await;
    assert_eq!(harness.done(), ["a"]);
    harness.shutdown().await;
    let subscription = crate::broker::Subscription { channel: "in".into(), ..Default::default() };
    let consumer = crate::Broker::open(&memory, Pattern::Queue, &subscription).await.unwrap();
    consumer.receive(1, SECOND).await.unwrap()[0].receive_count == 2
}

#[tokio::test(start_paused = true)]
async fn stopping_never_uses_up_the_last_delivery_of_the_message() {
    for (limit, is_counted) in [(0, true), (1, false), (2, true)] {
        let policy = Policy { max_receive_count: limit, ..Policy::default() };
        assert_eq!(is_counted_at_stop(start(&[], QueueRule::default()), &policy).await, is_counted, "{limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_starts_no_backoff_that_would_break_the_order() {
    for (order, is_counted) in [("strict", false), ("key:k", false), ("none", true)] {
        let harness = start(&[("order", order)], rule(10));
        assert_eq!(is_counted_at_stop(harness, &Policy::default()).await, is_counted, "{order}");
    }
}
