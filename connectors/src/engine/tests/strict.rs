//! Batches in strict order to a channel, whose broker stores a prefix of each.

use super::*;
use crate::channel_target::Channel;
use crate::{Values, channels, path};

/// Forwards the queue `in` to the queue that `channel` names, until it is dropped.
fn forward(memory: &MemoryBroker, channel: &str, settings: &[(&str, &str)]) -> tokio_util::sync::DropGuard {
    let values = Values::check(&[channels::target(Pattern::Queue).fields], [("channel", channel)]).unwrap();
    let target = Channel::new(Arc::new(memory.clone()), Pattern::Queue, &values).unwrap();
    let target = target.in_local_broker().with_options("here".to_owned(), false);

    let worker = worker(memory, "queue", settings);
    let stop = CancellationToken::new();
    spawn_forwarding(&worker, Arc::new(target), &stop);
    stop.drop_guard()
}

#[tokio::test(start_paused = true)]
async fn only_a_binding_in_strict_order_stores_prefixes() {
    for (order, calls) in [("strict", &[500, 500, 200][..]), ("none", &[]), ("key:key", &[])] {
        let memory = filled(&numbers(1200));
        let _running = forward(&memory, "out", &[("order", order)]);

        memory.wait_for_count("in", 0).await;
        assert_eq!(memory.ordered_calls(), calls, "{order}");
        assert_eq!(bodies(&memory.stored("out")), numbers(1200), "{order}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_overtakes_a_rejected_message_and_nothing_is_repeated() {
    for transform in [None, Some(("transform", "."))] {
        let memory = filled(&numbers(1200));
        memory.reject("700", Failure::permanent("no"));
        let settings: Vec<_> = transform.into_iter().chain([("on_error", "block")]).collect();
        let blocked = forward(&memory, "out", &settings);
        memory.wait_for_count("in", 500).await;
        tokio::time::sleep(600 * SECOND).await;
        assert_eq!(bodies(&memory.stored("out")), numbers(700));
        drop(blocked);
        tokio::time::sleep(SECOND).await;

        let _running = forward(&memory, "out", transform.as_slice());
        memory.wait_for_count("in", 0).await;
        let mut expected = numbers(1200);
        assert_eq!(bodies(&memory.stored("b.dead-letters")), [expected.remove(700)]);
        assert_eq!(bodies(&memory.stored("out")), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn outage_blames_nothing_and_is_retried_with_one_message() {
    let memory = filled(&numbers(100));
    memory.set_full(true);
    let _running = forward(&memory, "out", &[("max_receive_count", "1")]);
    tokio::time::sleep(600 * SECOND).await;

    memory.set_full(false);
    memory.wait_for_count("in", 0).await;
    assert_eq!(memory.ordered_calls(), [100, 1, 2, 4, 8, 16, 32, 37]);
    assert_eq!(bodies(&memory.stored("out")), numbers(100));
}

#[tokio::test(start_paused = true)]
async fn a_call_ends_at_another_channel_and_at_a_message_that_is_not_sent() {
    let memory = MemoryBroker::default();
    let to_a = ("to", "a");
    let rows: [&[_]; 9] =
        [&[to_a], &[to_a], &[("to", "b")], &[to_a], &[to_a, (path::TAG, "here/a")], &[to_a], &[], &[to_a], &[to_a]];
    for (number, tags) in rows.iter().enumerate() {
        memory.put("in", &number.to_string(), tags);
    }
    let _running = forward(&memory, "{tags.to}", &[]);

    memory.wait_for_count("in", 0).await;
    assert_eq!(memory.ordered_calls(), [2, 1, 1, 1, 2]);
    assert_eq!(bodies(&memory.stored("a")), ["0", "1", "3", "5", "7", "8"]);
    assert_eq!(bodies(&memory.stored("b")), ["2"]);
    assert_eq!(bodies(&memory.stored("b.dead-letters")), ["6"]);
}
