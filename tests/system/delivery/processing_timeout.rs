//! Guarantee: under `processingTimeout` a hung consumer blocks nobody, and its late settlement changes nothing.

use std::time::Duration;

use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, AckRange, NAckAll, ReQueueAll};
use kubemq_proto::kubemq::{QueueMessage, QueuesDownstreamRequest, StreamQueueMessagesRequest, StreamRequestType};
use kubemq_tests::api::Api;
use kubemq_tests::client::{Downstream, bodies, legacy_receive, legacy_request, message, receive_counts};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::{Client, Options, Server, connected_with, get, now, settle};
use serde_json::{Value, json};

const TIMEOUTS: &str = "kubemq_processing_timeouts_total";

async fn set_rule(server: &Server, spec: Value) {
    Api::of(server).ok("PUT", "/rules/queues/q", &json!({"spec": spec})).await;
}

fn keyed(body: &'static str) -> QueueMessage {
    QueueMessage { tags: [("k".to_owned(), "key".to_owned())].into(), ..message("q", body) }
}

/// Waits for the next message of `q`.
async fn poll(stream: &mut Downstream) -> (String, Vec<QueueMessage>) {
    let response = stream.get(get("q", 1, 120_000)).await;
    (response.transaction_id, response.messages)
}

#[tokio::test]
async fn a_hung_worker_frees_its_key_and_its_late_settlements_are_ignored() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    set_rule(&server, json!({"orderBy": "tags.k", "processingTimeout": "1s"})).await;
    client.fill_with([keyed("first"), keyed("second")]).await;
    let mut worker = client.downstream().await;
    let began = now();
    let (hung, _) = poll(&mut worker).await;
    server.wait_for_metric(TIMEOUTS, |count| count == 1.0).await;
    assert!(now().since(began) >= Duration::from_secs(1));
    set_rule(&server, json!({"orderBy": "tags.k", "processingTimeout": "1h"})).await;
    // The same stream gets the same sequence again.
    let (again, messages) = poll(&mut worker).await;
    assert_eq!((bodies(&messages), receive_counts(&messages)), (vec!["first".to_owned()], vec![2]));

    let mut other_stream = client.downstream().await;
    let range = QueuesDownstreamRequest { sequence_range: vec![1], ..settle(AckRange, &hung) };
    let requeue = QueuesDownstreamRequest { re_queue_channel: "other".to_owned(), ..settle(ReQueueAll, &hung) };
    for request in [settle(AckAll, &hung), settle(NAckAll, &hung), range, requeue] {
        worker.send(request.clone()).await;
        other_stream.send(request).await;
    }
    // An error would arrive before these responses.
    assert!(other_stream.active_offsets(&hung).await.is_empty());
    assert_eq!(worker.active_offsets(&again).await, [1]);
    assert_eq!(server.metric("kubemq_late_settlements_total"), 8.0);
    assert_eq!(client.queue_info("q").await.waiting, 2);
    worker.send(settle(AckAll, &again)).await;
    assert_eq!(bodies(&poll(&mut worker).await.1), ["second"]);
    server.wait_for_log("did not settle its messages within processingTimeout").await;
}

#[tokio::test]
async fn a_new_rule_catches_the_rest_of_a_batch_and_the_failure_counts() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    client.fill("q", ["done", "hung", "not reached"]).await;
    let mut worker = client.downstream().await;
    let (batch, _) = worker.hold("q", 3).await;
    worker.send(QueuesDownstreamRequest { sequence_range: vec![1], ..settle(AckRange, &batch) }).await;
    assert_eq!(worker.active_offsets(&batch).await, [2, 3]);
    set_rule(&server, json!({"processingTimeout": "1s", "maxReceiveCount": 1, "deadLetterQueue": "dead"})).await;
    Api::of(&server).get_when("/channels/queues/dead", |queue| queue["ready"] == 2).await;
    assert_eq!(bodies(&client.take("dead", 2).await), ["hung", "not reached"]);
    assert_eq!(server.metric(TIMEOUTS), 2.0);
}

#[tokio::test]
async fn the_time_counts_from_the_delivery_and_not_while_a_batch_fills() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    set_rule(&server, json!({"processingTimeout": "1s"})).await;
    client.fill("q", ["only"]).await;
    let mut worker = client.downstream().await;
    let began = now();
    assert_eq!(worker.get(get("q", 2, 1_500)).await.messages.len(), 1);
    assert_eq!(receive_counts(&poll(&mut worker).await.1), [2]);
    assert!(now().since(began) >= Duration::from_millis(2_500));
}

#[tokio::test]
async fn only_a_visibility_timeout_that_the_client_sends_takes_its_place() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    set_rule(&server, json!({"processingTimeout": "1s", "backoff": {"first": "1h"}})).await;
    client.fill("q", ["with", "without"]).await;
    let mut with = client.stream().await;
    assert!(with.round_trip(legacy_receive("q", 3_600, 60)).await.message.is_some());
    let mut without = client.stream().await;
    assert!(without.round_trip(legacy_receive("q", 0, 60)).await.message.is_some());
    assert!(without.next().await.error.contains("visibility timer expired"));
    assert_eq!(server.metric(TIMEOUTS), 1.0);
    Api::of(&server).get_when("/channels/queues/q", |queue| queue["backingOff"] == 1).await;
    let ack = StreamQueueMessagesRequest { ref_sequence: 1, ..legacy_request(StreamRequestType::AckMessage, "q") };
    let response = with.round_trip(ack).await;
    assert!(!response.is_error, "{response:?}");
}

#[tokio::test]
async fn a_binding_is_exempt_and_shows_as_the_holder() {
    // The target accepts the connection and never responds.
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (server, client) = connected_with(Options { errors_expected: true, ..Options::default() }).await;
    let api = Api::of(&server);
    api.ok("PUT", "/rules/queues/%3E", &json!({"spec": {"processingTimeout": "1s"}})).await;
    let url = format!("http://{}/", target.local_addr().unwrap());
    let spec = json!({
        "source": {"kind": "kubemq.queue", "properties": {"channel": "bound"}},
        "target": {"kind": "http", "properties": {"url": url, "timeout_seconds": "10m"}},
    });
    api.ok("PUT", "/bindings/slow", &json!({"spec": spec})).await;
    client.fill("bound", ["slow"]).await;
    api.get_when("/channels/queues/bound/messages/1", |message| message["holder"].is_object()).await;

    // A later delivery to a client times out.
    client.fill("q", ["hung"]).await;
    let mut worker = client.downstream().await;
    poll(&mut worker).await;
    let (transaction, _) = poll(&mut worker).await;
    worker.send(settle(AckAll, &transaction)).await;
    let message = api.get("/channels/queues/bound/messages/1").await;
    assert_eq!((&message["holder"]["clientId"], &message["receiveCount"]), (&json!("bindings-slow"), &json!(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeout_holds_through_a_failover() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let [near, far] = [1, 2].map(|step| (leader + step) % 3);
    let hung_client = Client::connect(&cluster.nodes[near].grpc()).await;
    let other_client = Client::connect(&cluster.nodes[far].grpc()).await;
    set_rule(&cluster.nodes[near], json!({"orderBy": "tags.k", "processingTimeout": "2s"})).await;
    hung_client.fill_with([keyed("first"), keyed("second")]).await;
    let mut hung_worker = hung_client.downstream().await;
    let began = now();
    let (hung, _) = poll(&mut hung_worker).await;
    cluster.nodes[leader].kill();

    let mut worker = other_client.downstream().await;
    let (again, messages) = poll(&mut worker).await;
    assert!(now().since(began) >= Duration::from_secs(2));
    assert_eq!((bodies(&messages), receive_counts(&messages)), (vec!["first".to_owned()], vec![2]));
    // This node forwards the late settlement to the one that has the transaction.
    worker.send(settle(NAckAll, &hung)).await;
    worker.send(settle(AckAll, &again)).await;
    assert_eq!(bodies(&poll(&mut worker).await.1), ["second"]);
    assert!(hung_worker.active_offsets(&hung).await.is_empty());
    let counted = [TIMEOUTS, "kubemq_late_settlements_total"].map(|name| cluster.nodes[near].metric(name));
    assert_eq!(counted, [1.0, 1.0]);
}
