//! Guarantee: faults that users have reported of other AMQP brokers do not occur here. Those that need a cluster are in
//! `cluster`.

use std::time::Duration;

use kubemq_amqp_client::protocol::{BasicCancel, BasicConsume, Method};
use kubemq_amqp_client::{Delivery, Login, Properties, Table, Value, table};
use kubemq_tests::{now, sleep};

use super::{connect, connected, drain, exists, log_in, next, wait_until_deleted};

/// Returns the queue, the reason and the count of each entry in `x-death`.
fn deaths(delivery: &Delivery) -> Vec<(&str, &str, i64)> {
    let Some(Value::Array(entries)) = delivery.header("x-death") else { panic!("{delivery:?}") };

    let mut deaths = Vec::new();
    for entry in entries {
        let Value::Table(entry) = entry else { panic!("{entry:?}") };
        let [queue, reason] = ["queue", "reason"].map(|name| entry.get(name).unwrap().as_str().unwrap());
        deaths.push((queue, reason, entry.get("count").unwrap().as_integer().unwrap()));
    }
    deaths
}

/// Returns the arguments of a queue whose dead letters go to `queue`.
fn dying_into(queue: &str) -> Table {
    table! { "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue }
}

// rabbitmq/rabbitmq-server#11159, celery/celery#9867, cloudamqp/lavinmq#1134
#[tokio::test]
async fn a_retry_through_a_delay_queue_is_no_cycle() {
    let (_server, mut amqp) = connected().await;
    let mut delay = dying_into("work");
    delay.insert("x-message-ttl", 10);
    amqp.declare("delay", delay).await.unwrap();
    amqp.declare("work", dying_into("delay")).await.unwrap();

    amqp.publish("", "work", "job").await.unwrap();
    let mut job = next(&mut amqp, "work").await;
    for count in 1..=2 {
        amqp.put_reject(&job, false);
        job = next(&mut amqp, "work").await;
        assert_eq!(deaths(&job), [("delay", "expired", count), ("work", "rejected", count)]);
    }

    // Celery retries by publishing the message again, with the headers that it had.
    amqp.put_ack(&job);
    amqp.publish_with("", "delay", &job.properties, "job").await.unwrap();
    assert_eq!(deaths(&next(&mut amqp, "work").await), [("delay", "expired", 1)]);
}

// rabbitmq/rabbitmq-server#216
#[tokio::test]
async fn a_message_can_die_many_times_without_growing() {
    let (_server, mut amqp) = connected().await;
    amqp.declare("work", dying_into("work")).await.unwrap();
    amqp.publish("", "work", "job").await.unwrap();
    amqp.consume("work").await.unwrap();

    let mut job = amqp.delivery().await.unwrap();
    for count in 1..=50 {
        amqp.put_reject(&job, false);
        job = amqp.delivery().await.unwrap();
        assert_eq!(deaths(&job), [("work", "rejected", count)]);
    }
}

// rabbitmq/rabbitmq-server#384
#[tokio::test]
async fn a_dead_client_is_noticed_while_it_is_blocked() {
    let (server, mut amqp) = connected().await;
    amqp.declare("full", Table::default()).await.unwrap();
    server.manage(&["quotas", "set", "small", "channels=full", "maxBytes=100"]).await;

    let mut silent = log_in(&server, Login { heartbeat: 1, ..Login::default() }).await.unwrap();
    for (client, queue) in [(&mut amqp, "of-closed"), (&mut silent, "of-silent")] {
        client.declare_exclusive(queue).await.unwrap();
        client.put_message("", "full", &Properties::default(), &[0; 1000]);
        assert!(matches!(client.notice().await, Ok(Method::ConnectionBlocked(_))));
    }
    drop(amqp);

    wait_until_deleted(&server, "of-closed").await;
    wait_until_deleted(&server, "of-silent").await;
}

// rabbitmq/rabbitmq-server#11948
#[tokio::test]
async fn scheduled_tasks_do_not_stall_a_celery_worker() {
    let (server, mut amqp) = connected().await;
    amqp.declare("celery", table! { "x-queue-type": "quorum" }).await.unwrap();
    for task in ["scheduled", "due", "later"] {
        amqp.publish("", "celery", task).await.unwrap();
    }

    let mut worker = log_in(&server, Login { product: "py-amqp", ..Login::default() }).await.unwrap();
    worker.prefetch(1).await.unwrap();
    worker.consume("celery").await.unwrap();
    assert_eq!(worker.delivery().await.unwrap().text(), "scheduled");

    // The worker keeps a scheduled task, and raises its prefetch to make up for it.
    worker.prefetch(2).await.unwrap();
    assert_eq!(worker.delivery().await.unwrap().text(), "due");
    assert_eq!(drain(&mut amqp, "celery").await, ["later"]);
}

// rabbitmq/rabbitmq-common#341
#[tokio::test]
async fn no_queue_type_equals_classic() {
    let (_server, mut amqp) = connected().await;
    let classic = table! { "x-queue-type": "classic" };

    for (queue, first, second) in [("a", Table::default(), classic.clone()), ("b", classic, Table::default())] {
        amqp.declare(queue, first).await.unwrap();
        amqp.declare(queue, second).await.unwrap();
    }
}

// cloudamqp/lavinmq#2072
#[tokio::test]
async fn a_multiple_ack_never_covers_a_nack() {
    let (_server, mut amqp) = connected().await;
    amqp.declare("open", Table::default()).await.unwrap();
    amqp.declare("full", table! { "x-max-length": 1, "x-overflow": "reject-publish" }).await.unwrap();

    let queues = ["full", "open", "open", "full", "open", "open", "full", "full", "open"];
    for queue in queues {
        amqp.put_message("", queue, &Properties::default(), b"x");
    }
    amqp.synchronize().await.unwrap();

    assert_eq!(amqp.confirms, [true, true, true, false, true, true, false, false, true]);
}

// cloudamqp/lavinmq#1911, cloudamqp/lavinmq#1132
#[tokio::test]
async fn delivery_counts_survive_a_restart_and_first_deliveries_are_unmarked() {
    let (mut server, mut amqp) = connected().await;
    let marks = |delivery: &Delivery| (delivery.redelivered, delivery.header("x-delivery-count").cloned());
    amqp.declare("work", table! { "x-delivery-limit": 2 }).await.unwrap();
    amqp.publish("", "work", "poison").await.unwrap();

    for expected in [(false, None), (true, Some(1.into()))] {
        let delivery = next(&mut amqp, "work").await;
        assert_eq!(marks(&delivery), expected);
        amqp.put_reject(&delivery, true);
    }
    amqp.synchronize().await.unwrap();
    server.kill();
    server.restart().await;

    let mut amqp = connect(&server).await;
    let last = next(&mut amqp, "work").await;
    assert_eq!(marks(&last), (true, Some(2.into())));
    amqp.put_reject(&last, true);

    amqp.publish("", "work", "new").await.unwrap();
    let new = next(&mut amqp, "work").await;
    assert_eq!((new.text().as_str(), marks(&new)), ("new", (false, None)));
}

// cloudamqp/lavinmq#1607, cloudamqp/lavinmq#1299
#[tokio::test]
async fn a_hash_matches_zero_words_and_a_star_exactly_one() {
    let (_server, mut amqp) = connected().await;
    for (queue, pattern) in [("hash", "a.#"), ("star", "a.*"), ("inner", "a.#.b")] {
        amqp.declare(queue, Table::default()).await.unwrap();
        amqp.bind(queue, "amq.topic", pattern).await.unwrap();
    }
    for key in ["a", "a.b", "a.c.b", "ab"] {
        amqp.publish("amq.topic", key, key).await.unwrap();
    }

    assert_eq!(drain(&mut amqp, "hash").await, ["a", "a.b", "a.c.b"]);
    assert_eq!(drain(&mut amqp, "star").await, ["a.b"]);
    assert_eq!(drain(&mut amqp, "inner").await, ["a.b", "a.c.b"]);
}

// cloudamqp/lavinmq#1596
#[tokio::test]
async fn expiry_continues_behind_a_message_without_a_ttl() {
    let (_server, mut amqp) = connected().await;
    amqp.declare("expired", Table::default()).await.unwrap();
    amqp.declare("mixed", dying_into("expired")).await.unwrap();

    amqp.publish("", "mixed", "lasting").await.unwrap();
    let expiring = Properties { expiration: Some("10".into()), ..Properties::default() };
    amqp.publish_with("", "mixed", &expiring, "expiring").await.unwrap();

    assert_eq!(next(&mut amqp, "expired").await.text(), "expiring");
    assert_eq!(drain(&mut amqp, "mixed").await, ["lasting"]);
}

// cloudamqp/lavinmq#924
#[tokio::test]
async fn x_expires_counts_from_the_last_consumer() {
    const EXPIRES: Duration = Duration::from_secs(2);

    let (server, mut amqp) = connected().await;
    amqp.declare("session", table! { "x-expires": 2_000 }).await.unwrap();
    amqp.call(BasicConsume { queue: "session".into(), consumer_tag: "c".into(), ..Default::default() }).await.unwrap();

    sleep(2 * EXPIRES).await;
    assert!(exists(&server, "session").await);

    let canceled_at = now();
    amqp.call(BasicCancel { consumer_tag: "c".into(), no_wait: false }).await.unwrap();
    wait_until_deleted(&server, "session").await;
    assert!(now().since(canceled_at) >= EXPIRES);
}

// Particular/NServiceBus.RabbitMQ#1407
#[tokio::test]
async fn an_unroutable_dead_letter_blocks_no_other() {
    let (_server, mut amqp) = connected().await;
    let arguments = table! { "x-dead-letter-exchange": "amq.direct", "x-dead-letter-strategy": "at-least-once" };
    amqp.declare("work", arguments).await.unwrap();
    amqp.bind("work", "amq.fanout", "").await.unwrap();
    amqp.declare("errors", Table::default()).await.unwrap();
    amqp.bind("errors", "amq.direct", "routable").await.unwrap();

    for key in ["unroutable", "routable"] {
        amqp.publish("amq.fanout", key, key).await.unwrap();
        let delivery = next(&mut amqp, "work").await;
        amqp.put_reject(&delivery, false);
    }

    assert_eq!(next(&mut amqp, "errors").await.text(), "routable");
    assert_eq!(drain(&mut amqp, "work.dead").await, ["unroutable"]);
}
