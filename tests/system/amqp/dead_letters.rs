//! Guarantee: every way to die leads to a queue's dead-letter exchange, and what cannot be forwarded stays visible.

use kubemq_amqp_client::{Table, table};
use kubemq_tests::api::Api;
use serde_json::json;

use super::{connected, drain, next};

#[tokio::test]
async fn a_message_that_a_binding_gives_up_goes_to_the_exchange_unless_the_binding_names_a_queue() {
    let (server, mut amqp) = connected().await;
    amqp.declare("failed", Table::default()).await.unwrap();
    amqp.bind("failed", "amq.fanout", "").await.unwrap();

    for (queue, own_queue) in [("plain", None), ("own", Some("parked"))] {
        amqp.declare(queue, table! { "x-dead-letter-exchange": "amq.fanout" }).await.unwrap();
        let endpoint = |channel| json!({"kind": "kubemq.queue", "properties": {"channel": channel}});
        let mut spec =
            json!({"source": endpoint(queue), "target": endpoint("done"), "transform": ".body |= .total + 1"});
        if let Some(name) = own_queue {
            spec["dead_letter_queue"] = name.into();
        }
        Api::of(&server).ok("PUT", &format!("/bindings/{queue}"), &json!({"spec": spec})).await;

        for body in [r#"{"total":"none"}"#, r#"{"total":1}"#] {
            amqp.publish("", queue, body).await.unwrap();
        }
    }

    let dead = next(&mut amqp, "failed").await;
    assert_eq!(dead.header("x-first-death-queue"), Some(&"plain".into()));
    assert_eq!(dead.header("x-first-death-reason"), Some(&"rejected".into()));

    server.wait_for_queue("parked", &[r#"{"total":"none"}"#]).await;
    server.wait_for_queue("done", &["2", "2"]).await;
    for queue in ["plain", "own"] {
        server.wait_for_queue(queue, &[]).await;
    }
    assert_eq!(drain(&mut amqp, "failed").await, [""; 0]);
}

#[tokio::test]
async fn a_retry_loop_through_a_delivery_limit_ends_in_a_dead_letter_queue() {
    let (server, mut amqp) = connected().await;
    let work = table! { "x-delivery-limit": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "wait" };
    let wait = table! { "x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work" };
    amqp.declare("work", work).await.unwrap();
    amqp.declare("wait", wait).await.unwrap();

    amqp.publish("", "work", "poison").await.unwrap();
    let delivery = next(&mut amqp, "work").await;
    amqp.put_reject(&delivery, true);
    amqp.synchronize().await.unwrap();

    server.wait_for_queue("wait.dead", &["poison"]).await;
    assert_eq!(drain(&mut amqp, "work").await, [""; 0]);
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn dead_letters_that_wait_for_a_minute_are_listed_and_reported_until_they_are_forwarded() {
    use kubemq_tests::operator::printed;
    use kubemq_tests::wait::WAIT_TIMEOUT;
    use kubemq_tests::{Options, Server};

    let clock = kubemq_tests::shim::wall_clock(-3600);
    let options = Options { environment: clock.environment(), ..Options::default() };
    let mut server = Server::start_with(super::with_amqp(options)).await;
    let mut amqp = super::connect(&server).await;
    let wait = table! { "x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "full" };
    amqp.declare("full", table! { "x-max-length": 1, "x-overflow": "reject-publish" }).await.unwrap();
    amqp.declare("wait", wait).await.unwrap();
    amqp.publish("", "full", "first").await.unwrap();
    amqp.publish("", "wait", "second").await.unwrap();

    let is_stuck = |overview: &serde_json::Value| overview["problems"].to_string().contains("forwarding_stuck");
    server.wait_for_log("wait..forward").await;
    assert!(!is_stuck(&Api::of(&server).get("/overview").await));
    assert!(printed(&kubemq_tests::shell::run(&server, &["queues", "list"], "").await, 0).contains("wait..forward"));

    drop(amqp);
    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;
    clock.set(0);
    server.restart().await;

    let api = Api::of(&server);
    let overview = api.get_when("/overview", is_stuck).await;
    let found = overview["problems"].as_array().unwrap().iter().find(|it| it["code"] == "forwarding_stuck").unwrap();
    assert_eq!(found["subject"], "wait..forward");

    let mut amqp = super::connect(&server).await;
    for expected in ["first", "second"] {
        let delivery = next(&mut amqp, "full").await;
        assert_eq!(delivery.text(), expected);
        amqp.put_ack(&delivery);
    }
    api.get_when("/overview", |overview| !is_stuck(overview)).await;
}
