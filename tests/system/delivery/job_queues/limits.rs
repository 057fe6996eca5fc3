//! Guarantee: the limits of a queue and of its keys hold for the whole cluster, for bindings, and under a new leader.

use std::time::Duration;

use futures_util::future::join_all;
use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy};
use kubemq_runtime::Instant;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, unique};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::{Client, Options, Server, connected_with, get, now};
use serde_json::{Value, json};

use super::{Job, LONG_WAIT, RECEIPT_TAG, TENANT, Worker, followers, job, send_jobs, set_rule, wait_for_deliveries};

/// A queue that has reached a limit on its messages in flight.
struct FullQueue {
    name: String,
    holders: Vec<(Worker, Job)>,
    /// The message that is delivered once the first holder has finished.
    next: &'static str,
}

/// Fills a queue for each such limit. Its messages are held through the given nodes in turn.
async fn fill_to_limits(nodes: &[&Server]) -> Vec<FullQueue> {
    let cases = [
        (json!({"maxInFlight": 2}), "a1 a2 b1", "a1 a2", "b1"),
        (json!({"maxInFlight": 2, "fairBy": TENANT}), "a1 a2 b1", "a1 b1", "a2"),
        (json!({"maxInFlight": 2, "orderBy": TENANT}), "a1 b1 c1", "a1 b1", "c1"),
        (json!({"maxInFlight": 2, "lease": "1h"}), "a1 a2 b1", "a1 a2", "b1"),
        (json!({"maxInFlightPerKey": 2, "fairBy": TENANT}), "a1 a2 a3 b1", "a1 b1 a2", "a3"),
        (json!({"maxInFlightPerKey": 1, "fairBy": TENANT}), "1 2 a1", "1 a1", "2"),
        (json!({"orderBy": TENANT, "fairBy": TENANT}), "a1 a2 b1", "a1 b1", "a2"),
    ];

    let mut queues = Vec::new();
    for (rule, sent, held, next) in cases {
        let name = unique("limited");
        set_rule(nodes.iter().copied(), &name, &rule).await;
        send_jobs(nodes[0], &name, &sent.split(' ').collect::<Vec<_>>()).await;

        let mut holders = Vec::new();
        for (body, node) in held.split(' ').zip(nodes.iter().cycle()) {
            let mut worker = Worker::connect(node, &name).await;
            let job = worker.take_expected(body).await;
            holders.push((worker, job));
        }

        queues.push(FullQueue { name, holders, next });
    }

    queues
}

async fn assert_only_an_ack_frees_a_slot(server: &Server, mut queue: FullQueue) {
    let mut worker = Worker::connect(server, &queue.name).await;
    worker.assert_gets_nothing().await;

    let (holder, job) = &mut queue.holders[0];
    tokio::join!(Box::pin(worker.take_expected(queue.next)), Box::pin(holder.ack(job)));
}

#[tokio::test]
async fn messages_in_flight_are_limited() {
    let server = Server::start().await;

    for queue in fill_to_limits(&[&server]).await {
        assert_only_an_ack_frees_a_slot(&server, queue).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_counts_the_messages_in_flight_at_all_nodes() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let queues = fill_to_limits(&followers(&cluster, leader)).await;
    for queue in &queues {
        Worker::connect(&cluster.nodes[leader], &queue.name).await.assert_gets_nothing().await;
    }

    cluster.nodes[leader].kill();
    let survivors = followers(&cluster, leader);
    wait_for_deliveries(survivors).await;

    for queue in queues {
        assert_only_an_ack_frees_a_slot(survivors[1], queue).await;
    }
}

#[tokio::test]
async fn a_limited_poll_does_not_wait_for_its_batch_and_a_backoff_frees_the_slot() {
    let server = Server::start().await;
    set_rule([&server], "q", &json!({"fairBy": TENANT, "maxInFlightPerKey": 1, "backoff": {"first": "1h"}})).await;
    send_jobs(&server, "q", &["a1", "a2", "a3"]).await;

    let mut worker = Worker::connect(&server, "q").await;
    let failed = worker.take_expected("a1").await;
    worker.nack(&failed).await;

    let response = worker.stream.get(get("q", 10, LONG_WAIT)).await;
    assert_eq!(bodies(&response.messages), ["a2"]);
}

#[tokio::test]
async fn a_rate_counts_redeliveries_and_a_new_rule_ends_its_wait() {
    let server = Server::start().await;
    let cases = [
        ("whole", json!({"fairBy": TENANT, "maxDeliveryRate": "1/h"}), ["a1"].as_slice()),
        ("keyed", json!({"fairBy": TENANT, "maxDeliveryRatePerKey": "1/h"}), ["a1", "b1"].as_slice()),
    ];

    for (queue, rule, delivered) in cases {
        set_rule([&server], queue, &rule).await;
        send_jobs(&server, queue, &["a1", "a2", "b1"]).await;

        let mut worker = Worker::connect(&server, queue).await;
        for body in delivered {
            let job = worker.take_expected(body).await;
            worker.nack(&job).await;
        }
        worker.assert_gets_nothing().await;

        let unlimited = json!({"fairBy": TENANT});
        let (mut finished, ()) =
            tokio::join!(Box::pin(worker.finish(3)), Box::pin(set_rule([&server], queue, &unlimited)));
        finished.sort();
        assert_eq!(finished, ["a1", "a2", "b1"]);
    }
}

/// Has each worker finish one message, and returns when the last was done.
async fn finish_in_turn(workers: &mut [Worker]) -> Instant {
    for worker in workers {
        worker.finish(1).await;
    }

    now()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_is_shared_by_all_nodes_and_a_new_leader_keeps_it() {
    let mut cluster = Cluster::start().await;
    set_rule(&cluster.nodes, "whole", &json!({"maxDeliveryRate": "30/m"})).await;
    set_rule(&cluster.nodes, "keyed", &json!({"fairBy": TENANT, "maxDeliveryRatePerKey": "30/m"})).await;
    let leader = cluster.leader().await;
    let [first, second] = followers(&cluster, leader);

    let mut workers = Vec::new();
    for queue in ["whole", "keyed"] {
        send_jobs(first, queue, &["a1", "a2", "a3"]).await;
        workers.push([Worker::connect(first, queue).await, Worker::connect(second, queue).await]);
    }

    // Each queue measures its own time, so that the wait of one cannot hide a fault of the other.
    let began = now();
    for finished in join_all(workers.iter_mut().map(|pair| finish_in_turn(&mut pair[..]))).await {
        assert!(finished.since(began) >= Duration::from_millis(1_950));
    }

    cluster.nodes[leader].kill();
    for finished in join_all(workers.iter_mut().map(|pair| finish_in_turn(&mut pair[..1]))).await {
        assert!(finished.since(began) >= Duration::from_millis(3_950));
    }
}

#[tokio::test]
async fn a_changed_limit_applies_to_the_backlog_but_older_messages_have_no_key() {
    let server = Server::start().await;
    let per_key = |max: u32| json!({"fairBy": TENANT, "maxInFlightPerKey": max});
    send_jobs(&server, "q", &["old1", "old2"]).await;
    set_rule([&server], "q", &per_key(1)).await;
    send_jobs(&server, "q", &["a1", "a2", "a3", "a4"]).await;

    let mut worker = Worker::connect(&server, "q").await;
    worker.take_expected("old1").await;
    let first = worker.take_expected("a1").await;
    worker.take_expected("old2").await;
    worker.assert_gets_nothing().await;

    set_rule([&server], "q", &per_key(2)).await;
    let second = worker.take_expected("a2").await;
    worker.assert_gets_nothing().await;

    set_rule([&server], "q", &per_key(1)).await;
    worker.ack(&first).await;
    worker.assert_gets_nothing().await;
    worker.ack(&second).await;
    worker.take_expected("a3").await;

    // The two old messages and `a3` are in flight.
    set_rule([&server], "q", &json!({"maxInFlight": 3})).await;
    worker.assert_gets_nothing().await;

    Api::of(&server).ok("DELETE", "/rules/queues/q", &Value::Null).await;
    worker.take_expected("a4").await;
}

#[tokio::test]
async fn bindings_keep_to_the_limits_and_take_no_leases() {
    // The target accepts connections and never responds.
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", target.local_addr().unwrap());
    let (server, client) = connected_with(Options { errors_expected: true, ..Options::default() }).await;
    let api = Api::of(&server);
    let queue = |name: &str| json!({"kind": "kubemq.queue", "properties": {"channel": name}});

    set_rule([&server], "slots", &json!({"fairBy": TENANT, "maxInFlightPerKey": 2})).await;
    send_jobs(&server, "slots", &["a1", "a2", "a3", "a4", "b1"]).await;
    let http = json!({"kind": "http", "properties": {"url": url, "timeout_seconds": "10m"}});
    let spec = json!({"source": queue("slots"), "target": http, "concurrency": 16});
    api.ok("PUT", "/bindings/slots", &json!({"spec": spec})).await;

    api.get_when("/channels/queues/slots/messages/5", |message| message["holder"].is_object()).await;
    Worker::connect(&server, "slots").await.assert_gets_nothing().await;
    api.get_when("/channels/queues/slots", |queue| queue["inFlight"] == 3).await;

    // What a binding prefetched would reach its target in a burst.
    set_rule([&server], "unfetched", &json!({"maxDeliveryRate": "1000/s"})).await;
    send_jobs(&server, "unfetched", &["1", "2", "3", "4"]).await;
    let spec = json!({"source": queue("unfetched"), "target": http, "concurrency": 2});
    api.ok("PUT", "/bindings/unfetched", &json!({"spec": spec})).await;
    api.get_when("/channels/queues/unfetched", |queue| queue["inFlight"] == 2).await;
    assert_eq!(Worker::connect(&server, "unfetched").await.finish(2).await, ["3", "4"]);

    set_rule([&server], "paced", &json!({"maxDeliveryRate": "4/s", "lease": "1h"})).await;
    api.ok("PUT", "/bindings/paced", &json!({"spec": {"source": queue("paced"), "target": queue("out")}})).await;
    api.get_when("/bindings/paced", |binding| binding["status"]["state"] == "running").await;

    let began = now();
    send_jobs(&server, "paced", &["1", "2", "3", "4", "5"]).await;
    let forwarded = client.downstream().await.get(get("out", 5, LONG_WAIT)).await.messages;
    assert!(now().since(began) >= Duration::from_millis(950));
    assert_eq!(forwarded.len(), 5);
    assert!(forwarded.iter().all(|message| !message.tags.contains_key(RECEIPT_TAG)), "{forwarded:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_key_is_rejected_at_every_node_and_the_others_still_send() {
    let cluster = Cluster::start().await;
    set_rule(&cluster.nodes, "q", &json!({"fairBy": TENANT, "maxMessagesPerKey": 3})).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;

    // Messages in flight and delayed ones count.
    let policy = Some(QueueMessagePolicy { delay_seconds: 3600, ..QueueMessagePolicy::default() });
    client.fill_with([job("q", "acme1"), job("q", "acme2"), QueueMessage { policy, ..job("q", "acme3") }]).await;
    let mut worker = Worker::connect(&cluster.nodes[1], "q").await;
    let held = worker.take_expected("acme1").await;

    for node in &cluster.nodes {
        let sender = Client::connect(&node.grpc()).await;
        let results = sender.batch(["acme4", "other", "1"].map(|body| job("q", body))).await.results;

        let errors: Vec<&str> = results.iter().map(|result| result.error.as_str()).collect();
        assert_eq!(errors, ["queue is full for key acme", "", ""]);
    }
    assert_eq!(client.send(job("q", "4")).await.error, "queue is full for this message's key");

    worker.ack(&held).await;
    assert_eq!(client.send(job("q", "acme4")).await.error, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_messages_use_up_no_turns_of_a_rate() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let at_leader = &cluster.nodes[leader];
    let at_follower = followers(&cluster, leader)[0];

    for (server, rule) in [
        (at_leader, json!({"maxDeliveryRate": "1/h"})),
        (at_follower, json!({"maxDeliveryRate": "1/h"})),
        (at_follower, json!({"fairBy": TENANT, "maxDeliveryRatePerKey": "1/h"})),
    ] {
        let queue = unique("expiring");
        let client = Client::connect(&server.grpc()).await;
        let mut worker = Worker::connect(server, &queue).await;
        let before = if rule["fairBy"].is_null() { json!({"maxInFlight": 9}) } else { json!({"fairBy": TENANT}) };
        set_rule(&cluster.nodes, &queue, &before).await;

        // Without a rate, expired messages are left to consumers for some seconds. The delay outlasts the TTL.
        let policy = Some(QueueMessagePolicy { expiration_seconds: 1, ..QueueMessagePolicy::default() });
        let expiring = QueueMessage { policy, ..job(&queue, "a1") };
        client.fill_with([expiring.clone(), expiring, job(&queue, "a2"), job(&queue, "a3")]).await;
        let policy = Some(QueueMessagePolicy { delay_seconds: 2, ..QueueMessagePolicy::default() });
        client.fill_with([QueueMessage { policy, ..job("timer", "1") }]).await;
        Worker::connect(server, "timer").await.finish(1).await;

        set_rule(&cluster.nodes, &queue, &rule).await;
        worker.take_expected("a2").await;
        worker.assert_gets_nothing().await;
    }
}
