//! Guarantee: to an AMQP client, three nodes behave like one.

use std::collections::BTreeSet;

use kubemq_amqp_client::protocol::{BasicConsume, BasicQos, ExchangeDeclare, QueueDeclare};
use kubemq_amqp_client::{Connection, Login, Properties, Table, field, table};
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, wait_until};

use super::{
    ACCESS_REFUSED, CONNECTION_FORCED, RESOURCE_LOCKED, close_code, code, connect, drain, exists, log_in, next,
    wait_until_deleted, with_amqp,
};

/// Returns a cluster, and the indexes of its leader and its two followers.
async fn start() -> (Cluster, [usize; 3]) {
    let cluster = Cluster::start_with(&with_amqp(Options::default())).await;
    cluster.wait_until_healthy().await;
    let leader = cluster.leader().await;

    (cluster, [0, 1, 2].map(|offset| (leader + offset) % 3))
}

/// Sends numbered messages to the queue `sent`, without waiting for their confirms.
async fn send_burst(amqp: &mut Connection, numbers: std::ops::Range<usize>) {
    for number in numbers {
        amqp.put_message("", "sent", &Properties::default(), number.to_string().as_bytes());
    }
    amqp.flush().await.unwrap();
}

#[tokio::test]
async fn queues_take_turns_under_the_prefetch_of_their_channel() {
    let (cluster, [leader, follower, _]) = start().await;
    cluster.nodes[leader].manage(&["rules", "set", "queues", "paced.*", "maxDeliveryRate=10/s"]).await;

    for (node, group) in [(leader, "near"), (follower, "far"), (leader, "paced.near-"), (follower, "paced.far-")] {
        let queues = ["a", "b", "c"].map(|name| format!("{group}{name}"));
        let mut worker = log_in(&cluster.nodes[node], Login { product: "py-amqp", ..Login::default() }).await.unwrap();
        for queue in &queues {
            worker.declare(queue, Table::default()).await.unwrap();
            for _ in 0..30 {
                worker.put_message("", queue, &Properties::default(), queue.as_bytes());
            }
        }
        worker.synchronize().await.unwrap();

        worker.prefetch(1).await.unwrap();
        for queue in &queues {
            worker.consume(queue).await.unwrap();
        }

        let mut served = BTreeSet::new();
        for _ in 0..30 {
            let delivery = worker.delivery().await.unwrap();
            worker.put_ack(&delivery);
            served.insert(delivery.text());
        }
        assert_eq!(served, BTreeSet::from(queues));
    }
}

#[tokio::test]
async fn queues_take_turns_if_their_consumers_have_a_prefetch_too() {
    let (cluster, [leader, ..]) = start().await;
    let queues = ["a", "b", "c"].map(str::to_owned);
    let mut worker = connect(&cluster.nodes[leader]).await;
    for queue in &queues {
        worker.declare(queue, Table::default()).await.unwrap();
        for _ in 0..40 {
            worker.put_message("", queue, &Properties::default(), queue.as_bytes());
        }
    }
    worker.synchronize().await.unwrap();

    worker.prefetch(1).await.unwrap();
    worker.call(BasicQos { prefetch_count: 2, global: true, ..Default::default() }).await.unwrap();
    for queue in &queues {
        worker.consume(queue).await.unwrap();
    }

    let mut served = BTreeSet::new();
    for _ in 0..40 {
        let delivery = worker.delivery().await.unwrap();
        worker.put_ack(&delivery);
        served.insert(delivery.text());
    }
    assert_eq!(served, BTreeSet::from(queues));
}

#[tokio::test]
async fn every_node_counts_the_consumers_of_all_nodes() {
    let (cluster, _) = start().await;
    let mut workers = Vec::new();
    for node in &cluster.nodes {
        let mut worker = connect(node).await;
        worker.declare("work", Table::default()).await.unwrap();
        worker.consume("work").await.unwrap();
        workers.push(worker);
    }

    for node in &cluster.nodes {
        let client = Client::connect(&node.grpc()).await;
        let counts_all = async || (client.queue_info("work").await.subscribers == 3).then_some(());
        wait_until("the node to count three consumers", WAIT_TIMEOUT, counts_all).await;
    }
}

#[tokio::test]
async fn a_change_of_leader_keeps_connections_consumers_and_tags_until_the_majority_is_lost() {
    let (mut cluster, [leader, follower, other]) = start().await;
    let mut sender = connect(&cluster.nodes[follower]).await;
    let mut worker = connect(&cluster.nodes[follower]).await;
    sender.declare("sent", Table::default()).await.unwrap();
    worker.declare_exclusive("work").await.unwrap();
    worker.consume("work").await.unwrap();
    sender.publish("", "work", "held").await.unwrap();
    let held = worker.delivery().await.unwrap();

    send_burst(&mut sender, 0..100).await;
    cluster.nodes[leader].manage(&["cluster", "transfer", NAMES[other]]).await;
    send_burst(&mut sender, 100..200).await;
    cluster.nodes[other].kill();
    send_burst(&mut sender, 200..300).await;
    sender.synchronize().await.unwrap();
    assert_eq!(sender.confirms, [true; 301]);

    sender.publish("", "work", "later").await.unwrap();
    let later = worker.delivery().await.unwrap();
    assert_eq!((later.text().as_str(), later.tag, &later.consumer), ("later", 2, &held.consumer));
    worker.put_ack(&held);
    worker.put_ack(&later);
    worker.synchronize().await.unwrap();
    cluster.nodes[follower].wait_for_queue("work", &[]).await;

    sender.consume("sent").await.unwrap();
    for number in 0..300 {
        assert_eq!(sender.delivery().await.unwrap().text(), number.to_string());
    }

    cluster.nodes[leader].kill();
    let unknown = sender.put_message("", "sent", &Properties::default(), b"without a majority");
    assert_eq!(code(sender.confirm(unknown).await), CONNECTION_FORCED);
    assert_eq!(close_code(&mut worker).await, CONNECTION_FORCED);
}

// rabbitmq/rabbitmq-server#9798
#[tokio::test]
async fn a_killed_nodes_messages_return_and_its_late_sweep_spares_a_redeclared_queue() {
    let (mut cluster, [leader, killed, other]) = start().await;
    let mut before = connect(&cluster.nodes[killed]).await;
    before.declare_exclusive("redeclared").await.unwrap();
    before.declare_exclusive("abandoned").await.unwrap();
    before.declare("work", Table::default()).await.unwrap();
    before.publish("", "work", "held").await.unwrap();
    assert!(!next(&mut before, "work").await.redelivered);

    let mut after = connect(&cluster.nodes[other]).await;
    assert_eq!(code(after.declare_exclusive("redeclared").await), RESOURCE_LOCKED);
    cluster.nodes[killed].kill();
    after.declare_exclusive("redeclared").await.unwrap();
    after.publish("", "redeclared", "kept").await.unwrap();

    let returned = next(&mut after, "work").await;
    assert_eq!((returned.text().as_str(), returned.redelivered), ("held", true));

    wait_until_deleted(&cluster.nodes[leader], "abandoned").await;
    cluster.nodes[killed].restart().await;
    assert_eq!(drain(&mut after, "redeclared").await, ["kept"]);
}

// nameko/nameko#359
#[tokio::test]
async fn exclusive_queues_end_with_their_connection_when_a_node_is_cut_off() {
    let (cluster, [leader, silent, _]) = start().await;
    let mut amqp = connect(&cluster.nodes[silent]).await;
    amqp.declare_exclusive("replies").await.unwrap();
    assert!(exists(&cluster.nodes[leader], "replies").await);

    cluster.nodes[silent].freeze_during(wait_until_deleted(&cluster.nodes[leader], "replies")).await;
    assert_eq!(close_code(&mut amqp).await, CONNECTION_FORCED);

    cluster.wait_until_healthy().await;
    cluster.nodes[silent].wait_until_in_service().await;
    connect(&cluster.nodes[silent]).await.declare_exclusive("replies").await.unwrap();
}

#[tokio::test]
async fn single_active_and_exclusive_consumers_hold_across_nodes() {
    let (cluster, [leader, follower, other]) = start().await;
    let mut sender = connect(&cluster.nodes[leader]).await;
    let mut first = connect(&cluster.nodes[follower]).await;
    let mut second = connect(&cluster.nodes[other]).await;

    sender.declare("alone", Table::default()).await.unwrap();
    let exclusively = || BasicConsume { queue: "alone".into(), exclusive: true, ..Default::default() };
    first.call(exclusively()).await.unwrap();
    assert_eq!(code(second.consume("alone").await), ACCESS_REFUSED);
    assert_eq!(code(sender.call(exclusively()).await), ACCESS_REFUSED);

    sender.declare("single", table! { "x-single-active-consumer": true }).await.unwrap();
    first.prefetch(2).await.unwrap();
    first.consume("single").await.unwrap();
    second.consume("single").await.unwrap();
    for body in ["1", "2", "3", "4"] {
        sender.publish("", "single", body).await.unwrap();
    }

    let done = first.delivery().await.unwrap();
    first.put_ack(&done);
    for expected in ["2", "3"] {
        assert_eq!(first.delivery().await.unwrap().text(), expected);
    }
    let counts = second.inspect("single").await.unwrap();
    assert_eq!((counts.message_count, counts.consumer_count, second.deliveries.len()), (1, 2, 0));

    first.close().await.unwrap();
    for expected in [("2", true), ("3", true), ("4", false)] {
        let delivery = second.delivery().await.unwrap();
        assert_eq!((delivery.text().as_str(), delivery.redelivered), expected);
    }
    second.call(exclusively()).await.unwrap();
}

#[tokio::test]
async fn a_rolling_restart_waits_for_held_messages_and_closes_with_320() {
    let (mut cluster, nodes) = start().await;
    let mut amqp = connect(&cluster.nodes[0]).await;
    amqp.declare("work", Table::default()).await.unwrap();
    for body in ["1", "2", "3", "4"] {
        amqp.publish("", "work", body).await.unwrap();
    }
    amqp.close().await.unwrap();

    let mut done = BTreeSet::new();
    for node in nodes {
        let node = &mut cluster.nodes[node];
        let mut idle = connect(node).await;
        let mut worker = connect(node).await;
        worker.prefetch(1).await.unwrap();
        worker.consume("work").await.unwrap();
        let held = worker.delivery().await.unwrap();

        node.terminate();
        assert_eq!(close_code(&mut idle).await, CONNECTION_FORCED);
        node.wait_for_log("waiting for consumers to settle").await;
        worker.put_ack(&held);
        assert_eq!(close_code(&mut worker).await, CONNECTION_FORCED);
        assert!(done.insert(held.text()) && worker.deliveries.is_empty());

        drop((idle, worker));
        assert!(node.wait_exit(WAIT_TIMEOUT).await.success());
        node.restart().await;
        cluster.wait_until_healthy().await;
    }

    let mut amqp = connect(&cluster.nodes[0]).await;
    let remaining = async || Some(drain(&mut amqp, "work").await).filter(|bodies| !bodies.is_empty());
    assert_eq!(wait_until("the last message", WAIT_TIMEOUT, remaining).await, ["4"]);
}

#[tokio::test]
async fn what_is_declared_again_after_a_kill_is_not_auto_deleted_with_the_old_consumer() {
    let (mut cluster, [leader, killed, other]) = start().await;
    let exchange =
        ExchangeDeclare { exchange: field("x"), kind: field("fanout"), auto_delete: true, ..Default::default() };
    let queue = QueueDeclare { queue: field("q"), auto_delete: true, ..Default::default() };

    let mut before = connect(&cluster.nodes[killed]).await;
    before.call(exchange.clone()).await.unwrap();
    before.declare_exclusive("bound").await.unwrap();
    before.bind("bound", "x", "").await.unwrap();
    before.call(queue.clone()).await.unwrap();
    before.consume("q").await.unwrap();
    before.declare_exclusive("abandoned").await.unwrap();

    let mut subscriber = connect(&cluster.nodes[other]).await;
    let mut sender = connect(&cluster.nodes[other]).await;
    cluster.nodes[killed].kill();
    let send = async {
        sender.call(queue).await.unwrap();
        sender.publish("", "q", "kept").await.unwrap();
    };
    tokio::join!(Box::pin(subscriber.call(exchange)), Box::pin(send)).0.unwrap();

    wait_until_deleted(&cluster.nodes[leader], "abandoned").await;
    subscriber.declare_exclusive("bound").await.unwrap();
    subscriber.bind("bound", "x", "").await.unwrap();
    assert_eq!(drain(&mut sender, "q").await, ["kept"]);
}

#[tokio::test]
async fn messages_leave_a_queue_with_a_ttl_in_order_although_the_leader_changes() {
    let (mut cluster, [leader, follower, _]) = start().await;
    let mut amqp = connect(&cluster.nodes[follower]).await;
    let arguments = table! { "x-message-ttl": 3000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "due" };
    amqp.declare("due", Table::default()).await.unwrap();
    amqp.declare("wait", arguments).await.unwrap();

    let bodies: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    for (index, body) in bodies.iter().enumerate() {
        if index == bodies.len() / 2 {
            cluster.nodes[leader].kill();
        }
        amqp.publish("", "wait", body).await.unwrap();
    }

    for body in bodies {
        assert_eq!(next(&mut amqp, "due").await.text(), body);
    }
}
