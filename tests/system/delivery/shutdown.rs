//! Guarantee: a node that shuts down delivers nothing more, and waits until its consumers have settled what they hold.

use kubemq_proto::kubemq::QueuesDownstreamRequestType::AckAll;
use kubemq_proto::kubemq::{QueuesUpstreamRequest, StreamQueueMessagesRequest, StreamRequestType};
use kubemq_tests::client::{bodies, legacy_receive, legacy_request};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::rest::Rest;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, get, message, settle};
use serde_json::{Value, json};
use tonic::Code;

/// Returns options with more grace than any test waits.
fn long_grace() -> Options {
    Options::of(&["shutdown.graceSeconds=600"])
}

/// Starts the shutdown, and waits until it has ended a consumer that holds nothing.
async fn begin_shutdown(server: &Server, client: &Client) {
    let mut idle = client.downstream().await;
    idle.get(get("empty", 1, 0)).await;

    server.terminate();
    assert_eq!(idle.final_status().await.code(), Code::Aborted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_in_progress_runs_once_whichever_node_restarts() {
    let mut cluster = Cluster::start_with(&long_grace()).await;

    for offset in [1, 0] {
        let stopping = (cluster.leader().await + offset) % 3;
        let worker = Client::connect(&cluster.nodes[stopping].grpc()).await;
        let other = Client::connect(&cluster.nodes[(stopping + 1) % 3].grpc()).await;
        other.fill("q", ["running"]).await;
        let mut stream = worker.downstream().await;
        let (transaction, _) = stream.hold("q", 1).await;
        let waiting = get("q", 1, 3_600_000);
        stream.send(waiting).await;

        begin_shutdown(&cluster.nodes[stopping], &worker).await;
        other.fill("q", ["next"]).await;
        let polled = stream.get(get("q", 1, 100)).await;
        assert!(!polled.is_error && polled.messages.is_empty(), "{polled:?}");
        assert_eq!(bodies(&other.take("q", 1).await), ["next"]);

        stream.send(settle(AckAll, &transaction)).await;
        assert_eq!(stream.final_status().await.code(), Code::Aborted);
        assert!(cluster.nodes[stopping].wait_exit(WAIT_TIMEOUT).await.success());
        cluster.nodes[stopping].restart().await;
        cluster.wait_until_healthy().await;
        other.assert_empty("q").await;
    }
}

#[tokio::test]
async fn a_shutdown_waits_for_single_message_streams_and_for_settlements_on_other_streams() {
    let (mut server, client) = connected_with(long_grace()).await;
    client.fill("q", ["grpc", "socket", "open stream", "new stream"]).await;

    let mut single = client.stream().await;
    assert!(single.round_trip(legacy_receive("q", 600, 60)).await.message.is_some());
    let mut socket = Rest::new(server.rest()).open("/queue/stream").await.unwrap();
    let receive = json!({"ClientID": "c", "Channel": "q", "StreamRequestTypeData": 1, "VisibilitySeconds": 600, "WaitTimeSeconds": 60});
    socket.send(receive).await;
    assert_eq!(socket.next().await["Message"]["Attributes"]["Sequence"], 2);
    let mut polling = client.downstream().await;
    let (first, _) = polling.hold("q", 1).await;
    let (second, _) = polling.hold("q", 1).await;
    let mut settling = client.downstream().await;

    begin_shutdown(&server, &client).await;
    settling.send(settle(AckAll, &first)).await;
    assert_eq!(settling.active_offsets(&second).await, [4]);
    let opened_later = client.downstream().await;
    opened_later.send(settle(AckAll, &second)).await;
    assert_eq!(polling.final_status().await.code(), Code::Aborted);

    let ack = StreamQueueMessagesRequest { ref_sequence: 1, ..legacy_request(StreamRequestType::AckMessage, "q") };
    assert!(!single.round_trip(ack).await.is_error);
    socket.send(json!({"ClientID": "c", "StreamRequestTypeData": 2, "RefSequence": 2})).await;
    assert_eq!(socket.next().await["IsError"], Value::Null);
    drop(socket);

    assert!(server.wait_exit(WAIT_TIMEOUT).await.success());
    server.restart().await;
    Client::connect(&server.grpc()).await.assert_empty("q").await;
}

#[tokio::test]
async fn the_timeout_for_other_calls_does_not_end_the_wait_for_a_settlement() {
    let (mut server, client) = connected_with(long_grace()).await;
    client.fill("q", ["long"]).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("q", 1).await;

    begin_shutdown(&server, &client).await;
    // Other calls get five seconds, and their connections two more.
    assert!(stream.get(get("q", 1, 8_000)).await.messages.is_empty());
    stream.send(settle(AckAll, &transaction)).await;

    assert!(server.wait_exit(WAIT_TIMEOUT).await.success());
    assert!(!server.log().contains("shutdown timed out"), "{}", server.log());
    server.restart().await;
    Client::connect(&server.grpc()).await.assert_empty("q").await;
}

#[tokio::test]
async fn senders_keep_working_until_the_wait_for_a_settlement_ends() {
    let (mut server, client) = connected_with(long_grace()).await;
    client.fill("q", ["running"]).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("q", 1).await;
    let mut upstream = client.upstream().await;

    begin_shutdown(&server, &client).await;
    let request = QueuesUpstreamRequest { request_id: "r".into(), messages: vec![message("results", "stream")] };
    assert!(!upstream.round_trip(request).await.is_error);
    client.fill("results", ["call"]).await;
    let send = json!({"ClientID": "c", "Channel": "results", "Body": "cmVzdA=="});
    Rest::new(server.rest()).post("/queue/send", &send).await.data();

    stream.send(settle(AckAll, &transaction)).await;
    assert_eq!(upstream.final_status().await.code(), Code::Aborted);
    assert!(server.wait_exit(WAIT_TIMEOUT).await.success());
    assert!(!server.log().contains("shutdown timed out"), "{}", server.log());

    server.restart().await;
    assert_eq!(bodies(&Client::connect(&server.grpc()).await.take("results", 3).await), ["stream", "call", "rest"]);
}
