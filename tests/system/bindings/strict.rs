//! Guarantee: a binding in strict order writes to a channel in batches, and no message overtakes one that is rejected.

use std::collections::BTreeSet;

use bytes::{BufMut as _, Bytes};
use futures_util::{StreamExt as _, stream};
use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message, numbers};
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::stored::from_first;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tonic::codegen::http::{HeaderMap, Request, Response};

use super::{bind, endpoint, wait_for_bodies};

fn remote(pattern: &str, channel: &str, address: &str) -> Value {
    let mut target = endpoint(pattern, channel);
    target["properties"]["address"] = address.into();
    target
}

/// Receives from a queue until `count` distinct messages have arrived, and appends their bodies to `received`.
pub(super) async fn receive_until(client: &Client, queue: &str, count: usize, received: &mut Vec<String>) {
    wait_until(&format!("{count} messages in {queue}"), 3 * WAIT_TIMEOUT, async || {
        received.extend(bodies(&client.receive(queue, 1000, 1).await.messages));
        (received.iter().collect::<BTreeSet<_>>().len() >= count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_takes_few_commits_and_a_rejected_message_fails_alone() {
    const COUNT: usize = 1000;
    let here = Server::start().await;
    let there = Server::start().await;
    let api = Api::of(&here);
    let source = Client::connect(&here.grpc()).await;

    let rows = [
        ("a", "queue", &here, "strict"),
        ("b", "events-store", &here, "strict"),
        ("c", "queue", &there, "strict"),
        ("d", "events-store", &there, "strict"),
        ("e", "events-store", &here, "none"),
    ];
    for (name, pattern, server, order) in rows {
        // The transform empties one message, which the target then rejects.
        source.fill(name, numbers(0..COUNT)).await;
        let transform = r#"if .body == 600 then .body = "" end"#;
        let out = format!("{name}.out");
        let target = remote(pattern, &out, &server.grpc());
        let entries_before = server.metric("kubemq_log_entries_total");
        let spec = json!({"source": endpoint("queue", name), "target": target, "transform": transform, "order": order});
        bind(&api, name, spec).await;
        wait_for_bodies(&api, &format!("{name}.dead-letters"), &["600"]).await;
        wait_for_bodies(&api, name, &[]).await;
        let entries = server.metric("kubemq_log_entries_total") - entries_before;
        assert!(entries < COUNT as f64 / 4.0, "{name}: {entries} entries");

        let client = Client::connect(&server.grpc()).await;
        let mut received = Vec::new();
        if pattern == "queue" {
            receive_until(&client, &out, COUNT - 1, &mut received).await;
        } else {
            let mut events = client.read(from_first(&out, "reader")).await;
            while received.len() < COUNT - 1 {
                received.push(String::from_utf8(events.next().await.body.into()).unwrap());
            }
        }
        if order == "none" {
            received.sort_by_key(|body| body.parse::<usize>().unwrap());
        }
        let mut expected = numbers(0..COUNT);
        expected.remove(600);
        assert_eq!(received, expected, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_messages_wait_behind_a_large_one_that_a_queue_has_no_space_for() {
    let here = Server::start().await;
    let there = Server::start().await;
    let api = Api::of(&here);
    let source = Client::connect(&here.grpc()).await;

    for (name, server) in [("local", &here), ("bridge", &there)] {
        let out = format!("{name}.out");
        let target_api = Api::of(server);
        target_api.ok("PUT", &format!("/rules/queues/{out}"), &json!({"spec": {"maxBytes": 10_000}})).await;
        let padded = |(body, bytes)| QueueMessage { metadata: "x".repeat(bytes), ..message(name, body) };
        source.fill_with([("a", 4000), ("b", 0), ("c", 8000), ("d", 0), ("e", 0)].map(padded)).await;

        let spec = json!({"source": endpoint("queue", name), "target": remote("queue", &out, &server.grpc())});
        api.ok("PUT", &format!("/bindings/{name}"), &json!({"spec": spec})).await;
        wait_for_bodies(&api, name, &["c", "d", "e"]).await;
        let client = Client::connect(&server.grpc()).await;
        assert_eq!(bodies(&client.receive(&out, 10, 1).await.messages), ["a", "b"], "{name}");

        wait_for_bodies(&target_api, &out, &["c", "d", "e"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_exceeds_the_whole_queue_becomes_a_dead_letter() {
    let here = Server::start().await;
    let there = Server::start().await;
    let api = Api::of(&here);
    let source = Client::connect(&here.grpc()).await;

    for (name, server) in [("local", &here), ("bridge", &there)] {
        let out = format!("{name}.out");
        let target_api = Api::of(server);
        target_api.ok("PUT", &format!("/rules/queues/{out}"), &json!({"spec": {"maxBytes": 10_000}})).await;
        let padded = |(body, bytes)| QueueMessage { metadata: "x".repeat(bytes), ..message(name, body) };
        source.fill_with([("a", 0), ("b", 11_000), ("c", 0)].map(padded)).await;

        let spec = json!({"source": endpoint("queue", name), "target": remote("queue", &out, &server.grpc())});
        api.ok("PUT", &format!("/bindings/{name}"), &json!({"spec": spec})).await;
        wait_for_bodies(&target_api, &out, &["a", "c"]).await;
        wait_for_bodies(&api, &format!("{name}.dead-letters"), &["b"]).await;
    }
}

/// Bridges a message for each route to a broker that routes. Its body is its number, and its tag `route` fills `channel`.
async fn bridge_routes(channel: &str, routes: &[&str]) -> (Server, Server) {
    let table = r#"routing.data=[{"Key": "^short$", "Routes": "queues:billing.{2}"}]"#;
    let there = Server::start_with(Options::of(&["routing.enable=true", table])).await;
    let here = Server::start().await;

    let messages = routes.iter().enumerate().map(|(number, route)| QueueMessage {
        tags: [("route".to_owned(), (*route).to_owned())].into(),
        ..message("in", number.to_string())
    });
    Client::connect(&here.grpc()).await.fill_with(messages).await;

    let spec = json!({"source": endpoint("queue", "in"), "target": remote("queue", channel, &there.grpc())});
    Api::of(&here).ok("PUT", "/bindings/bridge", &json!({"spec": spec})).await;
    (here, there)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_the_other_broker_cannot_route_becomes_a_dead_letter() {
    let too_many = numbers(0..100).join(";");
    let routes = ["out", "events:out", "route:short", &too_many, "copy;out"];
    let (here, there) = bridge_routes("{tags.route}", &routes).await;

    wait_for_bodies(&Api::of(&there), "out", &["0", "4"]).await;
    wait_for_bodies(&Api::of(&here), "bridge.dead-letters", &["1", "2", "3"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_cannot_route_a_message_out_of_the_fixed_part_of_its_channel() {
    let (here, there) = bridge_routes("audit;orders.{tags.route}", &["eu", "eu;payouts", "eu"]).await;

    wait_for_bodies(&Api::of(&there), "orders.eu", &["0", "2"]).await;
    wait_for_bodies(&Api::of(&there), "audit", &["0", "2"]).await;
    wait_for_bodies(&Api::of(&here), "bridge.dead-letters", &["1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_is_skipped_when_the_leader_changes_or_dies() {
    const COUNT: usize = 6000;
    let mut cluster = Cluster::start().await;
    let api = Api::of(&cluster.nodes[0]);
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("in", numbers(0..COUNT)).await;

    // The bound cuts batches short, and keeps the binding from finishing before the leader changes.
    api.ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 700}})).await;
    let spec = json!({"source": endpoint("queue", "in"), "target": endpoint("queue", "out")});
    api.ok("PUT", "/bindings/copy", &json!({"spec": spec})).await;
    let mut received = Vec::new();
    for round in 1..=3 {
        receive_until(&client, "out", round * 1000, &mut received).await;
        let leader = cluster.leader().await;
        cluster.nodes[leader].manage(&["cluster", "transfer", NAMES[leader % 2 + 1]]).await;
    }
    receive_until(&client, "out", 4000, &mut received).await;
    let leader = cluster.leader().await;
    cluster.nodes[leader.max(1)].kill();
    receive_until(&client, "out", COUNT, &mut received).await;

    // What was not acknowledged may be repeated, but no message arrives before all earlier ones have.
    let mut seen = BTreeSet::new();
    received.retain(|body| seen.insert(body.clone()));
    assert_eq!(received, numbers(0..COUNT));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_to_a_route_reaches_each_destination() {
    let here = Server::start().await;
    let there = Server::start_with(Options::of(&["ROUTING_ENABLE=true"])).await;

    for (name, pattern, route) in [("a", "queue", "a1;a2"), ("b", "events-store", "b1;queues:b2")] {
        Client::connect(&here.grpc()).await.fill(name, ["1", "2", "3"]).await;
        let spec = json!({"source": endpoint("queue", name), "target": remote(pattern, route, &there.grpc())});
        bind(&Api::of(&here), name, spec).await;
        wait_for_bodies(&Api::of(&there), &format!("{name}2"), &["1", "2", "3"]).await;
    }
}

/// What a broker with only KubeMQ's methods has received.
#[derive(Default)]
struct OtherBroker {
    bodies: Vec<String>,
    unknown_calls: usize,
}

async fn serve_other_broker(listener: TcpListener, state: &Mutex<OtherBroker>) {
    while let Ok((socket, _)) = listener.accept().await {
        let mut connection = h2::server::handshake(socket).await.unwrap();
        let calls = stream::poll_fn(|cx| connection.poll_accept(cx).map(|call| call?.ok()));
        // The binding may cancel a call.
        calls
            .for_each_concurrent(None, async |(request, responder)| drop(respond(request, responder, state).await))
            .await;
    }
}

async fn respond(
    request: Request<h2::RecvStream>,
    mut responder: h2::server::SendResponse<Bytes>,
    state: &Mutex<OtherBroker>,
) -> Result<(), h2::Error> {
    let (head, mut body) = request.into_parts();
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await.transpose()? {
        body.flow_control().release_capacity(chunk.len())?;
        bytes.put(chunk);
    }

    let response = Response::builder().header("content-type", "application/grpc");
    match head.uri.path() {
        "/kubemq.kubemq/Ping" => {}
        "/kubemq.kubemq/SendQueueMessage" => {
            state.lock().bodies.extend(bodies(&[QueueMessage::decode(&bytes[5..]).unwrap()]));
        }
        _ => {
            state.lock().unknown_calls += 1;
            return responder.send_response(response.header("grpc-status", "12").body(()).unwrap(), true).map(drop);
        }
    }

    // An empty message reports a success.
    let mut stream = responder.send_response(response.body(()).unwrap(), false)?;
    stream.send_data(Bytes::from_static(&[0; 5]), false)?;
    stream.send_trailers(HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_promises_no_prefix_gets_single_messages() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = remote("queue", "out", &listener.local_addr().unwrap().to_string());
    let other = Mutex::new(OtherBroker::default());

    let server = Server::start().await;
    let api = Api::of(&server);
    Client::connect(&server.grpc()).await.fill("in", numbers(0..100)).await;
    let forward = async {
        bind(&api, "copy", json!({"source": endpoint("queue", "in"), "target": target})).await;
        wait_for_bodies(&api, "in", &[]).await;
    };
    tokio::select! {
        biased;
        () = forward => {}
        () = serve_other_broker(listener, &other) => panic!("the other broker stopped"),
    }

    let other = other.into_inner();
    assert_eq!(other.bodies, numbers(0..100));
    assert!((1..10).contains(&other.unknown_calls), "{} calls of unknown methods", other.unknown_calls);
}
