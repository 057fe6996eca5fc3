//! Batches whose messages succeed or fail independently.

use super::*;

const CONCURRENT: &[(&str, &str)] = &[("concurrency", "2"), ("max_receive_count", "2")];

fn start(count: usize, settings: &[(&str, &str)], script: ResponseScript) -> Harness {
    let batching = Batching { max_messages: 10, ..Batching::WAITING };
    let harness = Harness::batching(filled(&numbers(count)), "queue", settings, SECOND, script, batching);
    harness.target.is_unordered.store(true, Ordering::Relaxed);
    harness
}

/// Returns the messages that the target received more than once, with how often.
fn repeated(harness: &Harness) -> Vec<(usize, usize)> {
    let mut counts = BTreeMap::new();
    harness.received().iter().for_each(|body| *counts.entry(body.parse().unwrap()).or_default() += 1);
    counts.into_iter().filter(|(_, count)| *count > 1).collect()
}

#[tokio::test(start_paused = true)]
async fn only_a_binding_without_an_order_forms_them() {
    for (settings, batches) in [(CONCURRENT, &[10, 10, 5][..]), (&[], &[]), (&[("order", "key:key")], &[])] {
        let harness = start(25, settings, always_ok);
        harness.memory.wait_for_count("in", 0).await;
        assert_eq!(harness.batches(), batches, "{settings:?}");
        assert_eq!(harness.received(), numbers(25), "{settings:?}");
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_message_is_retried_alone_and_no_other_is_repeated() {
    let harness = start(20, CONCURRENT, |body, _| match body {
        "3" => Err(Failure::permanent("no")),
        "4" | "15" => Err(Failure::retryable("not now")),
        _ => Ok(Response::done()),
    });
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(repeated(&harness), [(3, 2), (4, 3), (15, 3)], "the attempt in the batch does not count");
    assert_eq!(harness.batches(), [10, 10]);
    let stats = harness.worker.metrics.stats();
    assert_eq!((harness.dead_letters().len(), stats.responses.0, stats.errors, stats.in_flight), (3, 17, 5, 0));
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn outage_for_part_of_a_batch_repeats_only_that_part_and_blames_nothing() {
    let harness = start(10, CONCURRENT, |body, attempt| match (body, attempt) {
        ("2" | "7", ..=5) => Err(Failure::unavailable("no leader")),
        ("8", _) => Err(Failure::permanent("no")),
        _ => Ok(Response::done()),
    });
    harness.memory.wait_for_count("in", 0).await;
    let repeated = repeated(&harness);
    assert_eq!((&repeated[..2], repeated.len()), (&[(2, 6), (7, 6)][..], 3));
    assert_eq!(harness.dead_letters(), ["8"]);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stop_settles_the_confirmed_part_of_the_batches_in_flight() {
    let script: ResponseScript =
        |body, _| if body == "3" { Err(Failure::unavailable("no leader")) } else { Ok(Response::done()) };
    let harness = start(22, CONCURRENT, script);
    tokio::time::sleep(SECOND / 2).await;
    let memory = harness.memory.clone();
    harness.shutdown().await;
    assert_eq!(bodies(&memory.stored("in")), ["3", "20", "21"]);
}
