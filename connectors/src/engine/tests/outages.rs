//! Whose fault a failure is.

use super::*;
use crate::engine::breaker::probe_at_start;
use crate::engine::state::State;
use crate::engine::{MAX_PENDING_MESSAGES, MAX_RETRY_AFTER, Phase};

/// Fails the bodies that are multiples of three, as a topic does with one of its partitions down.
fn one_partition_is_down(body: &str, _: usize) -> Result<Response, Failure> {
    match body.parse::<usize>().unwrap() % 3 {
        0 => Err(Failure::unavailable("no leader")),
        _ => Ok(Response::done()),
    }
}

#[tokio::test(start_paused = true)]
async fn target_that_passes_probes_and_fails_requests_makes_no_dead_letters() {
    let scripts: [ResponseScript; 2] =
        [|_, _| Err(Failure::unavailable("overloaded")), |_, _| Err(Failure::ambiguous("overloaded"))];
    for script in scripts {
        for order in [("order", "strict"), ("order", "none"), ("concurrency", "1")] {
            let settings = [order, ("max_receive_count", "1")];
            let harness = Harness::with(filled(&numbers(40)), "queue", &settings, SECOND / 100, script);
            tokio::time::sleep(600 * SECOND).await;
            assert_eq!((harness.dead_letters().len(), harness.memory.stored("in").len()), (0, 40), "{order:?}");
            let (phase, reason) = harness.worker.state.current();
            assert!(phase == Phase::Waiting && reason.contains("overloaded"), "{phase:?}: {reason}");
            assert!(harness.received().len() < 120, "{order:?}: {} requests", harness.received().len());
            assert!(order.1 == "none" || harness.received().iter().all(|body| body == "0"), "{order:?}");
            harness.shutdown().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ambiguous_failure_is_not_blamed_on_a_message_although_others_are_accepted() {
    let script: ResponseScript =
        |body, _| if body == "2" { Err(Failure::ambiguous("status 500")) } else { Ok(Response::done()) };

    for settings in [&[("concurrency", "4")][..], &[("concurrency", "4"), ("on_unclear_error", "look_ahead")]] {
        let harness = Harness::with(filled(&numbers(40)), "queue", settings, SECOND / 100, script);
        tokio::time::sleep(600 * SECOND).await;

        assert_eq!(bodies(&harness.memory.stored("in")), ["2"]);
        assert_eq!(harness.dead_letters(), [""; 0]);
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn partial_outage_neither_stalls_other_messages_nor_makes_dead_letters() {
    let settings = [("concurrency", "8")];
    let harness = Harness::with(filled(&numbers(600)), "queue", &settings, SECOND / 100, one_partition_is_down);
    tokio::time::sleep(30 * SECOND).await;
    assert_eq!(harness.memory.stored("in").len(), 200);
    tokio::time::sleep(600 * SECOND).await;
    harness.memory.put("in", "601", &[]);
    tokio::time::sleep(11 * SECOND).await;
    assert_eq!((harness.memory.stored("in").len(), harness.dead_letters().len()), (200, 0));
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stalled_key_does_not_hold_up_the_keys_behind_its_backlog() {
    let harness = Harness::start("queue", &[("order", "key:partition")], NO_LATENCY, one_partition_is_down);
    (0..300).for_each(|_| harness.memory.put("in", "0", &[("partition", "0")]));
    harness.memory.put("in", "1", &[("partition", "1")]);
    harness.memory.wait_for_count("in", 300).await;
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn messages_that_wait_for_a_retry_are_bounded() {
    let settings = [("order", "none"), ("on_error", "block")];
    let memory = filled(&numbers(2 * MAX_PENDING_MESSAGES));
    // The binding would wait at a long row of rejections, so every fifth message is accepted.
    let script: ResponseScript =
        |body, _| if body.ends_with(['0', '5']) { Ok(Response::done()) } else { Err(Failure::permanent("no")) };
    let harness = Harness::with(memory, "queue", &settings, SECOND / 1000, script);
    tokio::time::sleep(SECOND * 2 / 5).await;

    let rejected = harness.received().into_iter().filter(|body| script(body, 0).is_err());
    let held = rejected.collect::<std::collections::BTreeSet<_>>().len();
    assert!((MAX_PENDING_MESSAGES..MAX_PENDING_MESSAGES + 200).contains(&held), "{held}");
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn retry_after_is_honored_up_to_a_limit() {
    let script: ResponseScript = |body, attempt| match attempt {
        1 => Err(Failure::unavailable("busy").with_retry_after(Duration::from_secs(body.parse().unwrap()))),
        _ => Ok(Response::done()),
    };
    for (seconds, expected) in [("25", 25 * SECOND), ("999999", MAX_RETRY_AFTER)] {
        let harness = Harness::with(filled(&[seconds.to_owned()]), "queue", &[], NO_LATENCY, script);
        tokio::time::sleep(expected - SECOND).await;
        assert_eq!(harness.received().len(), 1);
        tokio::time::sleep(2 * SECOND).await;
        assert_eq!((harness.received().len(), harness.worker.state.current().0), (2, Phase::Running));
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn idle_binding_is_running_only_once_its_target_responds() {
    let harness = Harness::start("queue", &[], NO_LATENCY, always_ok);
    harness.target.is_available.store(false, Ordering::Relaxed);
    let state = State::default();
    state.begin_run(1);
    state.source_opened();
    assert_eq!(state.current().0, Phase::Starting);
    tokio::join!(probe_at_start(&*harness.target, &state), async {
        tokio::time::sleep(SECOND).await;
        assert_eq!(state.current(), (Phase::Waiting, "gone".to_owned()));
        harness.target.is_available.store(true, Ordering::Relaxed);
    });
    assert_eq!(state.current(), (Phase::Running, String::new()));
    harness.shutdown().await;
}
