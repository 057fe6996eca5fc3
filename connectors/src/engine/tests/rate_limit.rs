//! A rate limit delays requests without keeping a pause, a stop or an outage from reaching them.

use super::external::deliver;
use super::*;
use crate::OnError;
use crate::engine::Phase;

const ONE_PER_SECOND: (&str, &str) = ("properties.rate_per_seconds", "1");
const UNORDERED: (&str, &str) = ("order", "none");

/// Runs a whole binding with its `echo` target.
async fn run_binding(memory: &MemoryBroker, kind: &str, settings: &[(&str, &str)]) -> Arc<Worker> {
    let worker = worker(memory, kind, settings);
    tokio::spawn(Arc::clone(&worker).run());

    tokio::time::sleep(SECOND / 10).await;
    worker
}

/// Pauses a binding, and returns how many calls it makes from then on.
async fn calls_after_pause(worker: &Worker) -> u64 {
    let before = worker.metrics.stats().responses.0;
    worker.pause();

    tokio::time::sleep(2 * SECOND).await;
    assert_eq!(worker.state.current().0, Phase::Paused);
    worker.metrics.stats().responses.0 - before
}

#[tokio::test(start_paused = true)]
async fn paused_binding_sends_no_further_stored_message() {
    for kind in ["queue", "events-store"] {
        let memory = filled(&numbers(50));
        let worker = run_binding(&memory, kind, &[ONE_PER_SECOND, UNORDERED]).await;
        tokio::time::sleep(2 * SECOND).await;

        assert_eq!(calls_after_pause(&worker).await, 0, "{kind}");
        assert_eq!(memory.stored("in").len(), 47, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn pause_interrupts_the_outputs_of_a_message_and_keeps_it_queued() {
    let memory = filled(&["{}".to_owned()]);
    let settings = [ONE_PER_SECOND, ("transform", ". as $message | range(50) | $message"), ("max_receive_count", "1")];
    let worker = run_binding(&memory, "queue", &settings).await;

    assert_eq!(calls_after_pause(&worker).await, 1);
    assert_eq!(memory.stored("in").len(), 1);
    assert_eq!(memory.stored("b.dead-letters").len(), 0);
}

#[tokio::test(start_paused = true)]
async fn commands_that_wait_fail_after_a_pause_and_get_longer_in_a_stop() {
    for (is_pause, expected) in [(true, 2), (false, 6)] {
        let memory = MemoryBroker::default();
        let worker = run_binding(&memory, "command", &[ONE_PER_SECOND]).await;

        let commands = join_all((0..20).map(|_| memory.call(Pattern::Commands, "in", "a")));
        let (responses, ()) = tokio::join!(commands, async {
            tokio::time::sleep(SECOND / 2).await;
            if is_pause { worker.pause() } else { worker.stop(10 * SECOND) }
        });

        let errors: Vec<&RpcResponse> = responses.iter().filter(|response| !response.executed).collect();
        assert_eq!(errors.len(), 20 - expected);
        assert!(errors.iter().all(|response| response.error == "the binding is stopping"), "{errors:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_binding_sends_no_further_item_of_an_external_source() {
    let harness = Harness::start("queue", &[ONE_PER_SECOND], NO_LATENCY, always_ok);

    tokio::join!(deliver(&harness, OnError::Block, &["a", "b", "c", "d"]), async {
        tokio::time::sleep(SECOND * 3 / 2).await;
        harness.stop.cancel();
    });

    assert_eq!(harness.received(), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn no_call_follows_retry_after_or_an_outage() {
    let scripts: [ResponseScript; 2] =
        [|_, _| Err(Failure::unavailable("busy").with_retry_after(600 * SECOND)), always_ok];

    for (script, is_available) in scripts.into_iter().zip([true, false]) {
        let harness = Harness::with(filled(&numbers(50)), "queue", &[ONE_PER_SECOND, UNORDERED], NO_LATENCY, script);
        harness.target.is_available.store(is_available, Ordering::Relaxed);

        tokio::time::sleep(500 * SECOND).await;
        assert_eq!(harness.received(), ["0"]);
    }
}

#[tokio::test(start_paused = true)]
async fn rate_is_reached_and_not_exceeded() {
    for rate in ["30", "700", "5000"] {
        let count: usize = rate.parse().unwrap();
        let begin = Instant::now();
        let settings = [("properties.rate_per_seconds", rate), UNORDERED];
        let harness = Harness::with(filled(&numbers(count + 1)), "queue", &settings, NO_LATENCY, always_ok);

        harness.memory.wait_for_count("in", 0).await;
        assert!((999..1020).contains(&begin.elapsed().as_millis()), "{rate}: {:?}", begin.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_messages_do_not_count_against_the_rate() {
    let memory = filled(&numbers(100));
    run_binding(&memory, "queue", &[ONE_PER_SECOND, ("transform", "empty")]).await;

    assert_eq!(memory.stored("in").len(), 0);
}
