//! Guarantee: commands and queries in progress survive the restart of a node, and a silent peer does not prolong it.

use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType::Query;
use kubemq_proto::kubemq::subscribe::SubscribeType::Queries;
use kubemq_proto::kubemq::{Event, QueuesUpstreamRequest, Response};
use kubemq_tests::api::Api;
use kubemq_tests::client::message;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::http::http_get;
use kubemq_tests::process::{Options, free_port};
use kubemq_tests::pubsub::{event, executed, request};
use kubemq_tests::rest::Rest;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout, wait_until};
use kubemq_tests::{Client, sleep};
use serde_json::json;
use tempfile::TempDir;

/// Long enough for a node that does not wait to act.
const PAUSE: Duration = Duration::from_millis(150);

/// Starts a cluster whose nodes wait up to 20 s for each other, because those waits grow with the election timeout.
async fn cluster_with_long_waits(grace_seconds: u32) -> Cluster {
    let grace = format!("shutdown.graceSeconds={grace_seconds}");
    Cluster::start_with(&Options::of(&["cluster.electionTimeoutMilliseconds=10000", &grace])).await
}

async fn followers(cluster: &Cluster) -> [usize; 2] {
    let leader = cluster.leader().await;
    [(leader + 1) % 3, (leader + 2) % 3]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_node_does_not_use_up_the_grace_period_of_another() {
    let mut cluster = cluster_with_long_waits(8).await;
    let followers = followers(&cluster).await;
    let [frozen, stopping] = cluster.nodes.get_disjoint_mut(followers).unwrap();

    let stop = async {
        stopping.stop().await;
    };
    frozen.freeze_during(stop).await;

    let log = stopping.log();
    assert!(!log.contains("exceeded the grace period"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_shuts_down_passes_on_the_responses_that_it_has_accepted() {
    let cluster = cluster_with_long_waits(120).await;
    let [asking, stopping] = followers(&cluster).await.map(|node| &cluster.nodes[node]);
    let requester = Client::connect(&asking.grpc()).await;
    let responder = Client::connect(&stopping.grpc()).await;
    let mut queries = responder.requests(Queries, "lookup", "").await;

    let respond_and_stop = async {
        // The response is larger than a socket's buffer, so part of it is still on the stopping node.
        let response = Response { body: vec![7; 6 << 20].into(), ..executed(&queries.next().await) };
        let respond = async move {
            responder.send_response(response).await.unwrap();
            drop((queries, responder));
            stopping.terminate();
            sleep(PAUSE).await;
        };
        asking.freeze_during(respond).await;
    };
    let (response, ()) = tokio::join!(requester.send_request(request(Query, "lookup", "x", 20_000)), respond_and_stop);

    assert_eq!(response.unwrap().body.len(), 6 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_responder_finishes_a_query_from_another_node_before_its_node_shuts_down() {
    let cluster = cluster_with_long_waits(120).await;
    let [asking, stopping] = followers(&cluster).await.map(|node| &cluster.nodes[node]);
    let requester = Client::connect(&asking.grpc()).await;
    let responder = Client::connect(&stopping.grpc()).await;
    let mut queries = responder.requests(Queries, "lookup", "").await;

    let stop_and_respond = async {
        let query = queries.next().await;
        stopping.terminate();
        stopping.wait_for_log("shutdown started").await;

        sleep(PAUSE).await;
        responder.send_response(executed(&query)).await.unwrap();
    };
    let (response, ()) = tokio::join!(requester.send_request(request(Query, "lookup", "x", 20_000)), stop_and_respond);

    assert!(response.unwrap().executed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_call_does_not_use_up_the_time_of_the_responders() {
    let cluster = cluster_with_long_waits(120).await;
    let [asking, stopping] = followers(&cluster).await.map(|node| &cluster.nodes[node]);
    let requester = Client::connect(&asking.grpc()).await;
    let responder = Client::connect(&stopping.grpc()).await;
    let mut queries = responder.requests(Queries, "lookup", "").await;
    let mut ignored = responder.requests(Queries, "ignored", "").await;

    let stop_and_respond = async {
        let query = queries.next().await;
        ignored.next().await;
        stopping.terminate();
        stopping.wait_for_log("shutdown timed out").await;

        sleep(PAUSE).await;
        responder.send_response(executed(&query)).await.unwrap();
    };
    let stuck = responder.send_request(request(Query, "ignored", "x", 60_000));
    let (response, _, ()) =
        tokio::join!(requester.send_request(request(Query, "lookup", "x", 60_000)), stuck, stop_and_respond);

    assert!(response.unwrap().executed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_shuts_down_serves_the_query_that_a_stalled_node_is_still_sending() {
    let cluster = cluster_with_long_waits(120).await;
    let [asking, stopping] = followers(&cluster).await.map(|node| &cluster.nodes[node]);
    let requester = Client::connect(&asking.grpc()).await;
    let responder = Client::connect(&stopping.grpc()).await;
    let _responding = responder.respond(Queries, "lookup", "", |query| executed(&query)).await;

    stopping.signal("-STOP");
    let stop = async {
        let is_sent = async || {
            let (_, metrics) = http_get(&asking.http(), "/metrics").unwrap();
            metrics.contains(r#"kubemq_buffer_used{buffer="requests_pending"} 1"#).then_some(())
        };
        wait_until("the query to be sent", WAIT_TIMEOUT, is_sent).await;
        asking.signal("-STOP");
        stopping.signal("-CONT");
        stopping.terminate();
        stopping.wait_for_log("shutdown started").await;

        // The stall lasts a fifth of the time that the responders have.
        sleep(Duration::from_secs(4)).await;
        asking.signal("-CONT");
    };
    // The query is larger than the sockets' buffers, so part of it stays on the stalled node.
    let (response, ()) =
        tokio::join!(requester.send_request(request(Query, "lookup", vec![7; 12 << 20], 40_000)), stop);

    assert!(response.unwrap().executed);
}

/// Adds routing and two HTTP sources on `address` to a node: `/event` sends to `binding`, and `/query` to `lookup`.
fn add_senders(options: &mut Options, address: &str, directory: &TempDir) {
    let binding = |name: &str, kind: &str, channel: &str| {
        let properties = json!({"methods": "post", "path": format!("/{name}"), "listen": address});
        json!({
            "name": name,
            "source": {"kind": "http", "properties": properties},
            "target": {"kind": kind, "properties": {"channel": channel}},
        })
    };
    let bindings = [binding("event", "kubemq.events", "binding"), binding("query", "kubemq.query", "lookup")];
    let file = directory.path().join("bindings.yaml");
    std::fs::write(&file, json!({"bindings": bindings}).to_string()).unwrap();

    options.arguments.extend(["--bindings", file.to_str().unwrap(), "--set", "routing.enable=true"].map(str::to_owned));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_just_started_reaches_the_subscribers_of_a_slow_node() {
    // It outlives the nodes, which would report a bindings file that is gone.
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = cluster_with_long_waits(120).await;
    let followers = followers(&cluster).await;
    let [slow, restarted] = cluster.nodes.get_disjoint_mut(followers).unwrap();
    let subscriber = Client::connect(&slow.grpc()).await;
    let _responder = subscriber.respond(Queries, "lookup", "", |query| executed(&query)).await;
    let mut events = subscriber.events("*", "").await;

    let (_reserved, port) = free_port();
    let source = Rest::new(format!("127.0.0.1:{port}"));
    add_senders(restarted.options(), source.address(), &directory);

    restarted.stop().await;
    slow.signal("-STOP");
    restarted.restart().await;
    wait_until("the source to listen", WAIT_TIMEOUT, async || http_get(source.address(), "/").ok()).await;

    // If a stored event waited too, it would use up the time that the others have.
    let sender = Client::connect(&restarted.grpc()).await;
    assert!(sender.send_event(Event { store: true, ..event("history", "x") }).await.unwrap().sent);

    let api = Api::of(restarted);
    let body = json!({"body": "x"});
    let (_stream, _upstream, ..) = tokio::join!(
        async {
            let stream = sender.events_stream().await;
            stream.send(event("stream", "x")).await;
            stream
        },
        async {
            let upstream = sender.upstream().await;
            let messages = vec![message("q;events:upstream", "x")];
            upstream.send(QueuesUpstreamRequest { messages, ..QueuesUpstreamRequest::default() }).await;
            upstream
        },
        async {
            // The client disconnects without waiting for the result.
            let mut socket = Rest::new(restarted.rest()).open("/send/stream").await.unwrap();
            socket.send(json!({"ClientID": "sender", "Channel": "socket", "Metadata": "x"})).await;
        },
        async { assert!(sender.send_event(event("call", "x")).await.unwrap().sent) },
        async { assert!(sender.send_event(event("other.side;routed-event", "x")).await.unwrap().sent) },
        async { assert!(!sender.send(message("q;events:routed-message", "x")).await.is_error) },
        async { assert!(sender.send_request(request(Query, "lookup", "x", 20_000)).await.unwrap().executed) },
        api.ok("POST", "/channels/events/api/messages", &body),
        async { assert_eq!(source.post("/event", &body).await.status, 200) },
        async { assert_eq!(source.post("/query", &body).await.status, 200) },
        async {
            sleep(PAUSE).await;
            slow.signal("-CONT");
        },
    );

    let mut channels: Vec<String> = events.take(8).await.into_iter().map(|event| event.channel).collect();
    channels.sort();
    assert_eq!(channels, ["api", "binding", "call", "routed-event", "routed-message", "socket", "stream", "upstream"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_just_started_holds_a_query_for_less_than_its_timeout() {
    let mut cluster = cluster_with_long_waits(120).await;
    let followers = followers(&cluster).await;
    let [silent, restarted] = cluster.nodes.get_disjoint_mut(followers).unwrap();

    restarted.stop().await;
    silent.signal("-STOP");
    restarted.restart().await;

    // The node would wait 20 s for the silent one.
    let client = Client::connect(&restarted.grpc()).await;
    let _responder = client.respond(Queries, "lookup", "", |query| executed(&query)).await;
    let query = client.send_request(request(Query, "lookup", "x", 8_000));
    let response = timeout(Duration::from_secs(8), query).await;

    assert!(response.expect("a response within the query's timeout").unwrap().executed);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_held_at_a_start_is_not_lost_in_a_shutdown() {
    let mut cluster = cluster_with_long_waits(120).await;
    let followers = followers(&cluster).await;
    let [slow, restarted] = cluster.nodes.get_disjoint_mut(followers).unwrap();
    let subscriber = Client::connect(&slow.grpc()).await;
    let mut events = subscriber.events("prices", "").await;

    restarted.stop().await;
    slow.signal("-STOP");
    restarted.restart().await;

    let sender = Client::connect(&restarted.grpc()).await;
    let stop = async {
        sleep(PAUSE).await;
        restarted.terminate();
        sleep(PAUSE).await;
        slow.signal("-CONT");
    };
    let (sent, ()) = tokio::join!(sender.send_event(event("prices", "2.20")), stop);

    // On a stalled machine the shutdown may come first, and reject the event.
    if sent.is_ok_and(|result| result.sent) {
        assert_eq!(events.take(1).await.len(), 1);
    }
}
