//! Guarantee: what a bridge has only prefetched from another broker's queue never counts there, and a bridge that
//! reconnects reads no message before the earlier ones that its old stream held.

use kubemq_proto::downstream::UNCOUNTED_CLOSE;
use kubemq_proto::kubemq::{QueueMessage, QueuesDownstreamRequest};
use kubemq_tests::api::Api;
use kubemq_tests::client::{Downstream, bodies, message, receive_counts};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected, get, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::TcpListener;

use super::{bind, endpoint, wait_for_bodies};
use crate::servers::line::FaultProxy;

fn source(port: u16) -> Value {
    json!({"kind": "kubemq.queue", "properties": {"address": format!("127.0.0.1:{port}"), "channel": "q"}})
}

/// Starts a broker with a bridge from the queue `q` at a port to its own queue `out`, which is full.
async fn blocked_bridge(port: u16) -> Server {
    let hub = Server::start().await;
    let api = Api::of(&hub);
    api.ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 1}})).await;
    hub.fill("out", &["full"]).await;

    bind(&api, "b", json!({"source": source(port), "target": endpoint("queue", "out")})).await;
    hub
}

async fn unblock(hub: &Server) {
    Api::of(hub).ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 100}})).await;
}

async fn wait_for_status(server: &Server, sequence: u64, status: &str) {
    let path = format!("/channels/queues/q/messages/{sequence}");
    Api::of(server).get_when(&path, |message| message["status"] == status).await;
}

/// Returns a poll as a bridge sends it.
fn named_get(queue: &str, name: &str) -> QueuesDownstreamRequest {
    let metadata = [(UNCOUNTED_CLOSE.to_owned(), "true".to_owned()), ("x-consumer".to_owned(), name.to_owned())];
    QueuesDownstreamRequest { metadata: metadata.into(), ..get(queue, 1, 60_000) }
}

/// Opens a stream, and checks which message its first poll gets.
async fn hold(client: &Client, request: QueuesDownstreamRequest, expected: &str) -> Downstream {
    let mut stream = client.downstream().await;
    let response = stream.get(request).await;

    assert_eq!(bodies(&response.messages), [expected], "{}", response.error);
    assert_eq!(receive_counts(&response.messages), [1]);
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_crash_nor_a_pause_of_a_bridge_counts() {
    let (shop, client) = connected().await;
    Api::of(&shop).ok("PUT", "/rules/queues/q", &json!({"spec": {"maxReceiveCount": 1}})).await;
    let mut hub = blocked_bridge(shop.grpc_port()).await;
    client.fill("q", ["1", "2", "3"]).await;

    wait_for_status(&shop, 3, "in_flight").await;
    hub.kill();
    wait_for_status(&shop, 3, "ready").await;
    hub.restart().await;

    wait_for_status(&shop, 3, "in_flight").await;
    Api::of(&hub).ok("POST", "/bindings/b/pause", &Value::Null).await;
    wait_for_status(&shop, 3, "ready").await;
    Api::of(&hub).ok("POST", "/bindings/b/resume", &Value::Null).await;

    unblock(&hub).await;
    wait_for_bodies(&Api::of(&hub), "out", &["full", "1", "2", "3"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_is_exempt_from_the_processing_timeout() {
    let (shop, client) = connected().await;
    let hub = blocked_bridge(shop.grpc_port()).await;
    client.fill("q", ["1"]).await;
    wait_for_status(&shop, 1, "in_flight").await;

    // A later delivery from another queue shows that the time has passed.
    let rule = json!({"spec": {"maxReceiveCount": 1, "processingTimeout": "1s"}});
    Api::of(&shop).ok("PUT", "/rules/queues/%3E", &rule).await;
    client.fill("later", ["hung"]).await;
    let _later = hold(&client, get("later", 1, 60_000), "hung").await;
    wait_for_bodies(&Api::of(&shop), "later", &[]).await;

    wait_for_bodies(&Api::of(&shop), "q", &["1"]).await;
    unblock(&hub).await;
    wait_for_bodies(&Api::of(&hub), "out", &["full", "1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_leaves_a_rejected_message_at_its_position() {
    let (shop, client) = connected().await;
    let hub = Server::start().await;
    let api = Api::of(&hub);
    let target = endpoint("queue", "{tags.missing}");
    bind(&api, "b", json!({"source": source(shop.grpc_port()), "target": target, "on_error": "block"})).await;
    client.fill("q", ["1", "2"]).await;
    api.get_when("/bindings/b", |binding| binding["status"]["state"] == "waiting").await;

    api.ok("POST", "/bindings/b/pause", &Value::Null).await;

    wait_for_status(&shop, 1, "ready").await;
    wait_for_bodies(&Api::of(&shop), "q", &["1", "2"]).await;
}

/// Makes a broker look like KubeMQ, by hiding `x-uncounted` from it. Serves one connection at a time.
#[expect(clippy::disallowed_types, reason = "a proxy needs a socket")]
async fn hide_uncounted(listener: TcpListener, port: u16) {
    while let Ok((client, _)) = listener.accept().await {
        let server = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_server, mut to_server) = server.into_split();

        let key = UNCOUNTED_CLOSE.as_bytes();
        let requests = async {
            let mut bytes = vec![0; 1 << 20];
            while let Ok(read @ 1..) = from_client.read(&mut bytes).await {
                while let Some(start) = bytes[..read].windows(key.len()).position(|window| window == key) {
                    bytes[start] = b'y';
                }
                to_server.write_all(&bytes[..read]).await.ok();
            }
        };
        tokio::select! {
            () = requests => {}
            _ = copy(&mut from_server, &mut to_client) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_holds_nothing_of_a_broker_that_would_count_it_while_the_target_is_down() {
    let (shop, client) = connected().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();

    let scenario = async {
        let hub = blocked_bridge(port).await;
        client.fill("q", ["1", "2", "3"]).await;
        Api::of(&hub).get_when("/bindings/b", |binding| binding["status"]["state"] == "waiting").await;

        // Another consumer gets a message, so the bridge must not pass on its copy.
        let has_all = async || (client.peek("q", 3, 1).await.messages.len() == 3).then_some(());
        wait_until("the release of all messages", WAIT_TIMEOUT, has_all).await;
        let taken = bodies(&client.take("q", 1).await);
        client.fill("q", ["4"]).await;

        unblock(&hub).await;
        let rest: Vec<&str> = ["full", "1", "2", "3", "4"].into_iter().filter(|body| *body != taken[0]).collect();
        wait_for_bodies(&Api::of(&hub), "out", &rest).await;
        wait_for_bodies(&Api::of(&shop), "q", &[]).await;
    };
    tokio::select! {
        () = Box::pin(scenario) => {}
        () = hide_uncounted(listener, shop.grpc_port()) => panic!("the proxy has stopped"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_keeps_its_order_while_its_old_connection_is_half_open() {
    let (shop, client) = connected().await;
    let firewall = FaultProxy::to(shop.grpc_port()).await;
    let hub = blocked_bridge(firewall.port).await;
    client.fill("q", ["paid"]).await;
    wait_for_status(&shop, 1, "in_flight").await;

    // A pause ends the run sooner than the keepalive would.
    firewall.strand_existing();
    let api = Api::of(&hub);
    api.ok("POST", "/bindings/b/pause", &Value::Null).await;
    api.get_when("/bindings/b", |binding| binding["status"]["state"] == "paused").await;
    client.fill("q", ["packed", "shipped"]).await;
    unblock(&hub).await;
    api.ok("POST", "/bindings/b/resume", &Value::Null).await;

    wait_for_bodies(&api, "out", &["full", "paid", "packed", "shipped"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_brokers_with_the_same_binding_share_a_queue() {
    let (shop, client) = connected().await;
    let _first = blocked_bridge(shop.grpc_port()).await;
    client.fill("q", ["first"]).await;
    wait_for_status(&shop, 1, "in_flight").await;

    let second = blocked_bridge(shop.grpc_port()).await;
    let has_received = async || {
        client.fill("q", ["later"]).await;
        (Api::of(&second).get("/bindings/b").await["status"]["state"] == "waiting").then_some(())
    };
    wait_until("a message at the second bridge", WAIT_TIMEOUT, has_received).await;

    Api::of(&second).ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 2}})).await;
    wait_for_bodies(&Api::of(&second), "out", &["full", "later"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_replaces_its_predecessor_on_any_node_even_a_dead_one() {
    let mut cluster = Cluster::start().await;
    let mut clients = Vec::new();
    for node in &cluster.nodes {
        clients.push(Client::connect(&node.grpc()).await);
    }
    clients[0].fill("q", ["1", "2"]).await;

    // Every ordered pair of nodes occurs, and the last stream is on a follower.
    let follower = (cluster.leader().await + 1) % 3;
    let mut old = hold(&clients[follower], named_get("q", "b"), "1").await;
    for step in [0, 1, 1, 2, 2, 0, 2, 1, 0] {
        let new = hold(&clients[(follower + step) % 3], named_get("q", "b"), "1").await;
        old.assert_ends().await;
        old = new;
    }

    cluster.nodes[follower].kill();
    hold(&clients[(follower + 1) % 3], named_get("q", "b"), "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_replaces_none_of_another_client_name_or_queue() {
    let files = SecurityFiles::create(&["ada", "bob"]);
    let server = Server::start_with(files.options(&["authentication.enable=false"])).await;
    let ada = files.connect(&server, Some("ada")).await.unwrap();
    let bob = files.connect(&server, Some("bob")).await.unwrap();
    let poll = |client: &str, queue: &str, name: &str| QueuesDownstreamRequest {
        client_id: client.to_owned(),
        ..named_get(queue, name)
    };
    for (queue, body) in [("q", "1"), ("q", "2"), ("q", "3"), ("q", "4"), ("other", "1")] {
        assert!(!ada.send(QueueMessage { client_id: "ada".to_owned(), ..message(queue, body) }).await.is_error);
    }

    let _first = hold(&ada, poll("ada", "q", "b"), "1").await;
    let _other_identity = hold(&bob, poll("ada", "q", "b"), "2").await;
    let _other_queue = hold(&ada, poll("ada", "other", "b"), "1").await;
    let _other_client = hold(&bob, poll("bob", "q", "b"), "3").await;
    let _other_name = hold(&ada, poll("ada", "q", "c"), "4").await;

    hold(&ada, poll("ada", "q", "b"), "1").await;
}
