//! The table in the manual, cell by cell for every way in.

use futures_util::future::join_all;

use super::*;

/// A column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Sent,
    Returned,
    DeadLetter,
}

const WAYS: [(Way, Case); 14] = [
    (Way::Client, Case::Sent),
    (Way::Schedule, Case::Sent),
    (Way::FanOut, Case::Sent),
    (Way::AckAndSend, Case::Sent),
    (Way::Requeue, Case::Returned),
    (Way::RequeuedDeadLetter, Case::Returned),
    (Way::Move, Case::Returned),
    (Way::Redrive, Case::Returned),
    (Way::RedrivenOfBinding, Case::Returned),
    (Way::Correction, Case::Returned),
    (Way::ReceiveLimit, Case::DeadLetter),
    (Way::Expiry, Case::DeadLetter),
    (Way::Binding, Case::DeadLetter),
    (Way::Parked, Case::DeadLetter),
];

/// Runs `check` for each way, on a node of its own whose queue `q` has this rule.
async fn for_each_way(rule: Value, check: impl AsyncFn(&Fixture, Way, Case)) {
    let run = async |(way, case): (Way, Case)| {
        let fixture = Fixture::start().await;
        fixture.set_rule("q", rule.clone());
        check(&fixture, way, case).await;
        fixture.node.stop().await;
    };
    join_all(WAYS.map(|way| Box::pin(run(way)))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_send_is_deduplicated() {
    for_each_way(json!({"dedupBy": "tags.request", "dedupWindow": "1h"}), async |fixture, way, case| {
        fixture.send(message("q", "first", &[("request", "r")])).await;
        fixture.arrive(way, message("q", "second", &[("request", "r")])).await.unwrap();
        let expected: &[&str] = if case == Case::Sent { &["first"] } else { &["first", "second"] };
        assert_eq!(fixture.ids("q").await, expected, "{way:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_send_is_a_duplicate_of_a_unique_job() {
    for_each_way(json!({"uniqueBy": "tags.job"}), async |fixture, way, case| {
        fixture.send(message("q", "first", &[("job", "j")])).await;
        fixture.arrive(way, message("q", "second", &[("job", "j")])).await.unwrap();
        let expected: &[&str] = if case == Case::Sent { &["first"] } else { &["first", "second"] };
        assert_eq!(fixture.ids("q").await, expected, "{way:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn work_holds_its_unique_key() {
    for_each_way(json!({"uniqueBy": "tags.job"}), async |fixture, way, case| {
        fixture.arrive(way, message("q", "first", &[("job", "j")])).await.unwrap();
        fixture.send(message("q", "second", &[("job", "j")])).await;
        let expected: &[&str] = if case == Case::DeadLetter { &["first", "second"] } else { &["first"] };
        assert_eq!(fixture.ids("q").await, expected, "{way:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_send_is_rejected_by_a_full_queue() {
    for rule in [json!({"maxMessages": 1}), json!({"maxBytes": 150})] {
        for_each_way(rule, async |fixture, way, case| {
            let large = |id| Message { body: vec![7; 80].into(), ..message("q", id, &[]) };
            fixture.send(large("first")).await;
            let result = fixture.arrive(way, large("second")).await;
            assert_eq!(result.err(), (case == Case::Sent).then_some(Error::QueueFull), "{way:?}");
            assert_eq!(fixture.ids("q").await.len(), if case == Case::Sent { 1 } else { 2 }, "{way:?}");
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_dead_letter_is_never_dropped_as_the_oldest() {
    for_each_way(json!({"maxMessages": 1, "overflow": "drop_oldest"}), async |fixture, way, case| {
        fixture.arrive(way, message("q", "old", &[])).await.unwrap();
        fixture.send(message("q", "new", &[])).await;
        wait_until(async || fixture.ids("q").await.len() == 1).await;
        assert_eq!(fixture.ids("q").await, [if case == Case::DeadLetter { "old" } else { "new" }], "{way:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn work_gets_its_key_from_the_queue() {
    for_each_way(json!({"orderBy": "tags.customer"}), async |fixture, way, case| {
        for (id, customer) in [("create", "ann"), ("pay", "ann"), ("other", "bob")] {
            fixture.arrive(way, message("q", id, &[("customer", customer)])).await.unwrap();
        }
        let (_held, messages) = fixture.take("q", 2).await;
        let ids: Vec<&str> = messages.iter().map(|it| it.message.id.as_str()).collect();
        assert_eq!(ids, ["create", if case == Case::DeadLetter { "pay" } else { "other" }], "{way:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_keeps_a_key_in_a_queue_without_a_rule() {
    for_each_way(Value::Null, async |fixture, way, _| {
        for id in ["first", "second"] {
            fixture.arrive(way, message("q", id, &[])).await.unwrap();
        }
        assert_eq!(fixture.take("q", 2).await.1.len(), 2, "{way:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn work_gets_its_priority_from_the_queue() {
    for_each_way(json!({"priorityBy": "tags.priority"}), async |fixture, way, case| {
        fixture.send(message("q", "plain", &[])).await;
        fixture.arrive(way, message("q", "urgent", &[("priority", "9")])).await.unwrap();
        let first = fixture.take("q", 1).await.1.remove(0).message.id;
        assert_eq!(first, if case == Case::DeadLetter { "plain" } else { "urgent" }, "{way:?}");
        if case != Case::Sent {
            fixture.arrive(way, message("q", "malformed", &[("priority", "high")])).await.unwrap();
            assert_eq!(fixture.ids("q").await, ["plain", "urgent", "malformed"], "{way:?}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn work_gets_the_whole_receive_limit_of_the_queue() {
    for_each_way(json!({"maxReceiveCount": 2, "deadLetterQueue": "end"}), async |fixture, way, case| {
        fixture.arrive(way, message("q", "poison", &[])).await.unwrap();
        fixture.fail("q").await;
        assert_eq!(fixture.ids("q").await, ["poison"], "{way:?}");
        fixture.fail("q").await;
        let last = fixture.browse(if case == Case::DeadLetter { "q" } else { "end" }).await;
        let letter = last.first().and_then(|stored| stored.dead_letter.as_ref());
        let died_here = letter.map(|it| it.origin.channel == "q" && it.attempts == Some(2));
        assert_eq!(died_here, Some(case != Case::DeadLetter), "{way:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn work_gets_the_max_age_of_the_queue() {
    for_each_way(json!({"maxAge": "2d"}), async |fixture, way, case| {
        fixture.arrive(way, message("q", "m", &[])).await.unwrap();
        let stored = fixture.browse("q").await.remove(0);
        let hours = stored.expires_at.map(|at| (at - stored.stored_at).div_ceil(3_600_000_000_000));
        assert_eq!(hours, (case != Case::DeadLetter).then_some(48), "{way:?}");
        assert_eq!(stored.dead_letter.is_some(), case == Case::DeadLetter, "{way:?}");
    })
    .await;
}
