//! What the table does not show: replacements, the record of a dead letter, and corrections.

use kubemq_gateway::{Caller, Identity};
use kubemq_policy::access;
use kubemq_policy::access::{Access, Matching};

use super::*;
use crate::ManagementError;

fn with_policy(message: Message, max_receive_count: u32) -> Enqueue {
    let policy =
        Policy { max_receive_count, expiration_seconds: 600, dead_letter_queue: "dead".into(), delay_seconds: 0 };
    Enqueue { policy: Some(policy), ..message.into() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_no_duplicate_of_the_one_that_it_replaces() {
    let fixture = Fixture::start().await;
    fixture.set_rule("q", json!({"dedupBy": "tags.request", "dedupWindow": "1h"}));
    let replace = async |from: &str, id: &str, request: &str| {
        let (mut held, taken) = fixture.take(from, 1).await;
        let copy = with_policy(message("q", id, &[("request", request)]), 1);
        fixture.session.settler().replace(&mut held, taken[0].sequence, copy).await.result.unwrap().is_duplicate
    };
    fixture.send(message("q", "other", &[("request", "r2")])).await;
    fixture.session.receiver().purge("c", "q").await.unwrap();
    fixture.send(message("q", "first", &[("request", "r1")])).await;
    assert!(!replace("q", "second", "r1").await);
    fixture.fail("q").await;
    assert!(!replace("dead", "third", "r1").await, "nor of its own dead letter");
    assert_eq!(fixture.ids("q").await, ["third"]);
    let retry = fixture.session.sender().send(message("q", "first", &[("request", "r1")]).into()).await;
    assert!(retry.result.unwrap().is_duplicate, "the key is still remembered");
    assert!(replace("q", "fourth", "r2").await, "it is a duplicate of another message");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requeues_that_are_not_awaited_keep_their_order() {
    let fixture = Fixture::start().await;
    fixture.set_rule("q", json!({"orderBy": "tags.customer"}));
    let ids: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    fixture.session.sender().send_all(ids.iter().map(|id| message("from", id, &[("customer", "ann")]).into())).await;
    let (mut held, taken) = fixture.take("from", ids.len()).await;
    let to = fixture.session.settler().destination("c", "q").unwrap();
    futures_util::future::try_join_all(taken.iter().map(|it| held.requeue(&[it.sequence], to))).await.unwrap();
    assert_eq!(fixture.ids("q").await, ids);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_rule_a_requeued_dead_letter_has_no_policy_and_a_moved_message_is_unchanged() {
    let fixture = Fixture::start().await;
    fixture.send_and_fail(with_policy(message("a", "m", &[]), 1)).await;
    fixture.requeue("dead", "a").await;
    let requeued = fixture.take("a", 1).await.1.remove(0);
    assert_eq!((requeued.policy, requeued.expires_at, requeued.dead_lettered_from), (Some(Policy::default()), 0, None));

    fixture.send_and_fail(with_policy(message("b", "m", &[]), 5)).await;
    let before = fixture.browse("b").await.remove(0);
    fixture.run(JobAction::Move, "b", Some("c")).await;
    let after = fixture.browse("c").await.remove(0);
    assert_eq!((after.receive_count, after.expires_at), (1, before.expires_at));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_its_record_whatever_happens_to_it_and_to_the_rule() {
    let fixture = Fixture::start().await;
    let set_limit = |limit: u32| fixture.set_rule("q", json!({"maxReceiveCount": limit, "deadLetterQueue": "dead"}));
    set_limit(2);
    fixture.send_and_fail(message("q", "at the limit", &[]).into()).await;
    fixture.fail("q").await;
    set_limit(10);
    fixture.send_and_fail(message("q", "over the limit", &[]).into()).await;
    fixture.fail("q").await;
    set_limit(1);
    fixture.fail("q").await;
    let of_events = record(Some(Kind::EventsStore), "q");
    fixture.session.sender().send_dead_letter(message("dead", "event", &[]).into(), &of_events).await.result.unwrap();
    set_limit(7);
    for _ in 0..3 {
        fixture.fail("dead").await;
    }
    fixture.run(JobAction::Move, "dead", Some("parked")).await;

    let origin = Origin { kind: Some(Kind::Queue), channel: "q".to_owned(), ..Origin::default() };
    let own =
        |reason: &str, attempts| DeadLetter { reason: reason.into(), attempts: Some(attempts), origin: origin.clone() };
    let expected =
        [own("receive limit of 2 reached", 2), own("receive limit exceeded after 3 deliveries", 3), of_events];
    let parked = fixture.browse("parked").await;
    assert_eq!(parked.iter().filter_map(|it| it.dead_letter.clone()).collect::<Vec<_>>(), expected);
    fixture.run(JobAction::Redrive, "parked", None).await;
    assert_eq!(fixture.ids("q").await, ["at the limit", "over the limit"], "the event is not from this queue");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_correction_needs_every_permission_and_happens_once() {
    let fixture = Fixture::start().await;
    fixture.send_and_fail(with_policy(message("q", "m", &[("a", "1")]), 1)).await;
    fixture.send(message("dead", "ordinary", &[])).await;
    let body = |text: &'static str| Correction { body: Some(text.into()), ..Correction::default() };
    for allowed in ["q", "dead"] {
        let policy =
            format!(r#"[{{"ClientID": "c", "Queues": true, "Read": true, "Write": true, "Channel": "{allowed}"}}]"#);
        let access = Access::with_policy(access::Policy::parse(&policy, Matching::Whole).unwrap());
        let session =
            fixture.node.gateway().session(Caller { identity: Identity::of("c"), access, ..Caller::default() });
        assert_eq!(correct(&session, "dead", 1, body("y")).await, Err(Error::AccessDenied.into()), "{allowed}");
    }
    let session = &fixture.session;
    assert_eq!(correct(session, "dead", 2, body("y")).await.unwrap().queue, "dead", "it is no dead letter");
    assert_eq!(correct(session, "dead", 1, body("")).await, Err(Error::EmptyMessage.into()));
    assert_eq!(fixture.ids("dead").await, ["m", "ordinary"]);

    let (first, second) = tokio::join!(correct(session, "dead", 1, body("y")), correct(session, "dead", 1, body("y")));
    assert!(matches!((first, second), (Ok(_), Err(ManagementError::NotFound(_))) | (Err(_), Ok(_))));
    let [corrected] = &fixture.browse("q").await[..] else { panic!("it must be stored once") };
    let Enqueue { message: sent, policy, .. } = with_policy(message("", "m", &[("a", "1")]), 1);
    assert_eq!((&corrected.message, &corrected.policy), (&Message { body: "y".into(), ..sent }, &policy.unwrap()));
    assert!(corrected.expires_at.is_some());
    assert_eq!(fixture.ids("dead").await, ["ordinary"]);
    fixture.node.stop().await;
}
