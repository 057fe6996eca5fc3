//! Set-up faults, runs of rejections, and messages that an operator skips.

use super::*;
use crate::engine::Phase;

fn phase(harness: &Harness) -> Phase {
    harness.worker.state.current().0
}

fn start(bodies: &[String], settings: &[(&str, &str)], script: ResponseScript) -> Harness {
    let harness = Harness::with(filled(bodies), "queue", settings, NO_LATENCY, script);
    harness.worker.state.begin_run(1);
    harness
}

#[tokio::test(start_paused = true)]
async fn setup_fault_counts_against_no_message() {
    let script: ResponseScript = |body, _| if body == "0" { Err(Failure::setup("no right")) } else { always_ok("", 0) };
    let harness = start(&numbers(20), &[("max_receive_count", "1"), ("order", "none")], script);
    tokio::time::sleep(600 * SECOND).await;
    let (phase, reason) = harness.worker.state.current();
    assert!(phase == Phase::Waiting && reason.ends_with("no right"), "{phase:?}: {reason}");
    assert_eq!((bodies(&harness.memory.stored("in")), harness.dead_letters()), (numbers(1), Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn ten_different_rejections_make_a_binding_failing_until_one_is_accepted() {
    let script: ResponseScript =
        |body, _| if body == "good" { always_ok("", 0) } else { Err(Failure::retryable("no")) };
    let harness = start(&numbers(9), &[("max_receive_count", "3")], script);
    tokio::time::sleep(600 * SECOND).await;
    assert_eq!((phase(&harness), harness.worker.state.rejected_in_a_row()), (Phase::Running, 9));
    for (body, expected) in [("tenth", (Phase::Failing, 10)), ("good", (Phase::Running, 0))] {
        harness.memory.put("in", body, &[]);
        tokio::time::sleep(600 * SECOND).await;
        assert_eq!((phase(&harness), harness.worker.state.rejected_in_a_row()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn skip_dead_letters_only_the_blocking_message() {
    let ambiguous: ResponseScript =
        |body, _| if body == "1" { Err(Failure::ambiguous("500")) } else { always_ok("", 0) };
    let unavailable: ResponseScript =
        |body, _| if body == "1" { Err(Failure::unavailable("503")) } else { always_ok("", 0) };
    let rejected: ResponseScript = |body, _| if body == "1" { Err(Failure::permanent("no")) } else { always_ok("", 0) };
    for (on_error, script) in [("skip", unavailable), ("block", ambiguous), ("block", rejected), ("requeue", rejected)]
    {
        let harness = start(&numbers(3), &[("on_error", on_error)], script);
        tokio::time::sleep(600 * SECOND).await;
        assert_eq!(phase(&harness), Phase::Waiting, "{on_error}");
        assert!(harness.worker.state.skip(None, NonZeroU32::MIN).is_some(), "{on_error}");
        tokio::time::sleep(600 * SECOND).await;
        assert_eq!(
            (harness.memory.stored("in").len(), harness.dead_letters()),
            (0, vec!["1".to_owned()]),
            "{on_error}"
        );
        assert!(harness.memory.stored("b.dead-letters")[0].tags[REASON_TAG].starts_with("skipped by an operator"));
        assert_eq!(phase(&harness), Phase::Running, "{on_error}");
        assert!(harness.worker.state.skip(None, NonZeroU32::MIN).is_none(), "{on_error}");
    }
}

#[tokio::test(start_paused = true)]
async fn message_that_has_recovered_cannot_be_skipped() {
    let script: ResponseScript =
        |_, attempt| if attempt == 1 { Err(Failure::unavailable("gone")) } else { always_ok("", 0) };
    let harness = start(&numbers(1), &[], script);
    tokio::time::sleep(600 * SECOND).await;
    assert!(harness.worker.state.skip(None, NonZeroU32::MIN).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_binding_waits_while_it_cannot_store_a_dead_letter() {
    let harness = start(&numbers(1), &[], |_, _| Err(Failure::permanent("no")));
    for (is_full, expected) in [(true, Phase::Waiting), (false, Phase::Running)] {
        harness.memory.set_full(is_full);
        tokio::time::sleep(600 * SECOND).await;
        assert_eq!(phase(&harness), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_event_is_reported_for_a_minute() {
    let script: ResponseScript = |body, _| if body == "bad" { Err(Failure::permanent("no")) } else { always_ok("", 0) };
    let harness = Harness::start("events", &[("on_error", "skip")], NO_LATENCY, script);
    harness.worker.state.begin_run(1);
    tokio::time::sleep(SECOND).await;
    for body in ["bad", "good"] {
        let event = Message { channel: "in".into(), body: body.into(), ..Message::default() };
        crate::broker::Broker::send(&harness.memory, Pattern::Events, event, &Policy::default()).await.unwrap();
    }
    for is_reported in [true, false] {
        tokio::time::sleep(40 * SECOND).await;
        assert_eq!(harness.worker.state.current().1.starts_with(crate::engine::DROPPED_EVENT), is_reported);
    }
}

#[tokio::test(start_paused = true)]
async fn ordered_binding_acknowledges_nothing_ahead_of_an_unstored_dead_letter() {
    let script: ResponseScript = |body, _| if body == "0" { Err(Failure::permanent("no")) } else { always_ok("", 0) };

    for (order, remaining) in [("strict", 3), ("none", 1)] {
        let harness = start(&numbers(3), &[("order", order)], script);
        harness.memory.set_full(true);
        tokio::time::sleep(60 * SECOND).await;
        assert_eq!(bodies(&harness.memory.stored("in")), numbers(remaining));

        harness.memory.set_full(false);
        harness.memory.wait_for_count("in", 0).await;
        assert_eq!(harness.dead_letters(), numbers(1));
    }
}

#[tokio::test(start_paused = true)]
async fn on_error_skip_drops_only_ten_messages_in_a_row() {
    let permanent: ResponseScript = |_, _| Err(Failure::permanent("400"));
    let retryable: ResponseScript = |_, _| Err(Failure::retryable("409"));

    for (order, script) in [("strict", permanent), ("none", permanent), ("strict", retryable), ("none", retryable)] {
        let harness = start(&numbers(25), &[("on_error", "skip"), ("order", order)], script);
        tokio::time::sleep(600 * SECOND).await;

        assert_eq!((harness.memory.stored("in").len(), harness.dead_letters().len()), (15, 0), "{order}");
        assert_eq!(phase(&harness), Phase::Waiting, "{order}");
    }
}
