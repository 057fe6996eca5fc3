//! How batches are formed and split.

use super::*;

fn start(bodies: &[String], settings: &[(&str, &str)], script: ResponseScript, batching: Batching) -> Harness {
    Harness::batching(filled(bodies), "queue", settings, SECOND / 100, script, batching)
}

#[tokio::test(start_paused = true)]
async fn waiting_messages_form_batches_and_a_lone_one_is_not_delayed() {
    let harness = start(&numbers(1200), &[], always_ok, Batching::WAITING);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!((harness.batches(), harness.done()), (vec![500, 500, 200], numbers(1200)));
    let stats = harness.worker.metrics.stats();
    assert_eq!((stats.requests.0, stats.responses.0, stats.in_flight), (1200, 1200, 0));
    harness.memory.put("in", "lone", &[]);
    tokio::time::sleep(SECOND / 50).await;
    assert_eq!(harness.done().last().unwrap(), "lone");
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn failed_batch_is_split_until_the_bad_message_stands_alone() {
    let script: ResponseScript = |body, _| match body {
        "17" => Err(Failure::permanent("no")),
        "300" => Err(Failure::retryable("not now")),
        _ => Ok(Response::done()),
    };
    let harness = start(&numbers(400), &[("max_receive_count", "2")], script, Batching::WAITING);
    harness.memory.wait_for_count("in", 0).await;
    let mut expected = numbers(400);
    expected.insert(300, "300".to_owned());
    assert_eq!((harness.dead_letters(), harness.done()), (vec!["17".to_owned(), "300".to_owned()], expected));
    assert!(harness.batches().len() < 40, "{:?}", harness.batches());
    assert_eq!(harness.worker.metrics.stats().errors, 3);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn outage_does_not_split_a_batch() {
    let harness = start(&numbers(100), &[], always_ok, Batching::WAITING);
    harness.target.is_available.store(false, Ordering::Relaxed);
    tokio::time::sleep(60 * SECOND).await;
    harness.target.is_available.store(true, Ordering::Relaxed);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!((harness.batches(), harness.done()), (vec![100, 100], numbers(100)));
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_batches_keep_the_order_of_each_key() {
    let script: ResponseScript = |body, attempt| match (body, attempt) {
        ("21" | "58", 0 | 1) => Err(Failure::retryable("not now")),
        _ => Ok(Response::done()),
    };
    let batching = Batching { max_messages: 4, ..Batching::WAITING };
    let harness = start(&[], &[("order", "key:key")], script, batching);
    (0..200).for_each(|number| harness.memory.put("in", &number.to_string(), &[("key", &(number % 7).to_string())]));
    harness.memory.wait_for_count("in", 0).await;
    let done: Vec<usize> = harness.done().iter().map(|body| body.parse().unwrap()).collect();
    assert_eq!(done.len(), 202);
    for key in 0..7 {
        assert!(done.iter().filter(|number| **number % 7 == key).is_sorted(), "{key}: {done:?}");
    }
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn collecting_target_gets_a_batch_when_it_is_full_or_old() {
    let batching = Batching { max_messages: 2000, max_bytes: 1 << 20, max_age: 60 * SECOND };
    let harness = start(&numbers(2010), &[], always_ok, batching);
    tokio::time::sleep(59 * SECOND).await;
    assert_eq!((harness.batches(), harness.memory.stored("in").len()), (vec![2000], 10));
    tokio::time::sleep(2 * SECOND).await;
    assert_eq!(harness.batches(), [2000, 10]);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn target_that_responds_at_once_gets_full_batches_in_order() {
    let harness = Harness::batching(filled(&numbers(3000)), "queue", &[], NO_LATENCY, always_ok, Batching::WAITING);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!((harness.batches(), harness.done()), (vec![500; 6], numbers(3000)));
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stop_settles_the_batch_in_flight_and_leaves_the_prefetched_messages() {
    let harness = start(&numbers(1600), &[], always_ok, Batching::WAITING);
    while harness.batches().len() < 2 {
        tokio::time::sleep(SECOND / 1000).await;
    }
    let memory = harness.memory.clone();
    harness.shutdown().await;
    assert_eq!(bodies(&memory.stored("in")), numbers(1600)[1000..]);
}
