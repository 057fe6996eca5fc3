//! A key with a long backlog holds up no other key.

use super::*;
use crate::engine::{MAX_SET_ASIDE_BYTES, MAX_SET_ASIDE_MESSAGES};

const BY_KEY: (&str, &str) = ("order", "key:key");

/// Returns a broker with `count` messages of one key, followed by one of another.
fn flooded(count: usize, body_bytes: usize) -> MemoryBroker {
    let memory = MemoryBroker::default();
    let body = "x".repeat(body_bytes);
    (0..count).for_each(|_| memory.put("in", &body, &[("key", "busy")]));

    memory.put("in", "quiet", &[("key", "quiet")]);
    memory
}

#[tokio::test(start_paused = true)]
async fn binding_reads_past_the_backlog_of_a_key_up_to_its_limits() {
    for (count, body_bytes, is_reached) in [
        (MAX_SET_ASIDE_MESSAGES, 1, true),
        (MAX_SET_ASIDE_MESSAGES + 2000, 1, false),
        (100, 64 << 10, true),
        (2 * (MAX_SET_ASIDE_BYTES >> 16) + 64, 64 << 10, false),
    ] {
        let harness = Harness::with(flooded(count, body_bytes), "queue", &[BY_KEY], 10 * SECOND, always_ok);

        tokio::time::sleep(SECOND).await;
        assert_eq!(harness.received().contains(&"quiet".to_owned()), is_reached, "{count} of {body_bytes} bytes");
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn messages_that_were_set_aside_keep_the_order_of_their_key() {
    let script: ResponseScript = |body, attempt| match (body.parse::<usize>().unwrap() % 97, attempt) {
        (0, 0 | 1) => Err(Failure::retryable("once")),
        _ => Ok(Response::done()),
    };
    let key_of = |number: usize| if number.is_multiple_of(3) { number % 7 } else { 0 };
    let small_batches = Batching { max_bytes: 20, ..Batching::WAITING };

    for batching in [Batching::NONE, Batching::WAITING, small_batches] {
        let memory = MemoryBroker::default();
        (0..1500).for_each(|number| memory.put("in", &number.to_string(), &[("key", &key_of(number).to_string())]));
        let harness = Harness::batching(memory, "queue", &[BY_KEY], SECOND / 100, script, batching);
        harness.memory.wait_for_count("in", 0).await;

        let done: Vec<usize> = harness.done().iter().map(|body| body.parse().unwrap()).collect();
        for key in 0..7 {
            let mut of_key: Vec<usize> = done.iter().copied().filter(|number| key_of(*number) == key).collect();
            of_key.dedup();
            assert!(of_key.into_iter().eq((0..1500).filter(|number| key_of(*number) == key)), "{batching:?} {key}");
        }
    }
}
