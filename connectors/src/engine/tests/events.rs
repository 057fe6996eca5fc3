//! Events that wait for their target.

use super::*;
use crate::engine::MAX_BUFFERED_EVENTS;

async fn start(latency: Duration) -> Harness {
    let harness = Harness::start("events", &[], latency, always_ok);
    tokio::time::sleep(SECOND).await;
    harness
}

async fn publish(memory: &MemoryBroker, bodies: &[String]) {
    for body in bodies {
        let event = Message { channel: "in".into(), body: body.clone().into(), ..Message::default() };
        crate::Broker::send(memory, Pattern::Events, event, &Policy::default()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn events_wait_for_the_target_and_keep_their_order() {
    let harness = start(NO_LATENCY).await;
    harness.target.is_available.store(false, Ordering::Relaxed);
    publish(&harness.memory, &numbers(100)).await;
    tokio::time::sleep(600 * SECOND).await;

    harness.target.is_available.store(true, Ordering::Relaxed);
    tokio::time::sleep(60 * SECOND).await;
    assert_eq!((harness.done(), harness.dead_letters()), (numbers(100), Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn oldest_events_become_dead_letters_when_the_buffer_is_full() {
    let harness = start(NO_LATENCY).await;
    harness.target.is_available.store(false, Ordering::Relaxed);
    publish(&harness.memory, &numbers(MAX_BUFFERED_EVENTS + 3)).await;

    tokio::time::sleep(60 * SECOND).await;
    assert_eq!(harness.dead_letters(), numbers(3));
}

#[tokio::test(start_paused = true)]
async fn stop_sends_what_it_can_and_dead_letters_the_rest() {
    for (latency, sent) in [(SECOND / 1000, 300), (2 * SECOND, 2), (600 * SECOND, 0)] {
        let harness = start(latency).await;
        publish(&harness.memory, &numbers(300)).await;
        harness.stop.cancel();
        tokio::time::sleep(10 * SECOND).await;

        assert!(harness.task.is_finished());
        assert_eq!(harness.done().len(), sent);
        assert_eq!([harness.done(), harness.dead_letters()].concat(), numbers(300));
    }
}

#[tokio::test(start_paused = true)]
async fn standby_that_never_starts_keeps_its_events_as_dead_letters() {
    let memory = MemoryBroker::default();
    let engine = crate::Engine::new(Arc::new(memory.clone()));
    engine.stand_by((*worker(&memory, "events", &[]).binding).clone()).await.unwrap();
    publish(&memory, &numbers(3)).await;

    engine.retain_standbys(&Default::default());
    assert_eq!(bodies(&memory.wait_for_count("b.dead-letters", 3).await), numbers(3));
}
