//! Guarantee: bindings carry messages between brokers, from any pattern to any pattern. No stored message is lost when
//! a broker dies, and messages do not loop.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy};
use kubemq_tests::api::Api;
use kubemq_tests::client::{message, numbers};
use kubemq_tests::process::Options;
use kubemq_tests::pubsub::{event, executed, request};
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, sleep, wait_until};
use serde_json::{Value, json};

use super::strict::receive_until;
use super::{BindingsFile, wait_for_bodies};
use crate::servers::line::FaultProxy;

const PATTERNS: [&str; 5] = ["queue", "events", "events-store", "command", "query"];

/// A broker whose bindings can be replaced while it runs.
struct Bridge {
    server: Server,
    file: BindingsFile,
}

impl Bridge {
    async fn start(bindings: &str) -> Self {
        let file = BindingsFile::new(&format!("bindings:\n{bindings}"));
        let server = Server::start_with(Options { errors_expected: false, ..file.options() }).await;
        Self { server, file }
    }

    /// Rewrites the bindings file, which the broker reloads shortly.
    fn set_bindings(&self, bindings: &str) {
        self.file.write(&format!("bindings:\n{bindings}"));
    }
}

/// One side of a bridge: a broker and a pattern.
struct BridgeSide<'a>(&'a Server, &'a str);

/// Returns a binding in KubeMQ Bridges' format from a channel on one broker to the same channel on another.
fn binding(channel: &str, from: &BridgeSide<'_>, to: &BridgeSide<'_>, extra_properties: &str) -> String {
    let (source, target) = (from.1, to.1);
    let (from, to) = (from.0.grpc(), to.0.grpc());
    format!(
        "  - name: {channel}
    sources:
      kind: source.{source}
      connections:
        - {{address: '{from}', channel: {channel}{extra_properties}}}
    targets:
      kind: target.{target}
      connections:
        - {{address: '{to}', channel: {channel}}}
"
    )
}

/// Returns a binding that copies the stored events `sales` of another broker to the local queue `sales`.
fn copy_sales(address: &str, start_from: &str) -> String {
    format!(
        "  - name: copy
    source: {{kind: kubemq.events-store, properties: {{address: '{address}', channel: sales, start_from: '{start_from}'}}}}
    target: {{kind: kubemq.queue, properties: {{channel: sales}}}}
"
    )
}

/// Subscribes to a channel and returns a future that resolves to the next message's body.
async fn listen<'a>(client: &'a Client, pattern: &str, channel: &'a str) -> LocalBoxFuture<'a, Bytes> {
    let kind = match pattern {
        "queue" => {
            return async move { Bytes::from(receive_distinct(client, channel, 1).await.remove(0)) }.boxed_local();
        }
        "events" => {
            let mut events = client.events(channel, "").await;
            return async move { events.next().await.body }.boxed_local();
        }
        "events-store" => {
            let mut events = client.read(from_first(channel, "reader")).await;
            return async move { events.next().await.body }.boxed_local();
        }
        "command" => SubscribeType::Commands,
        _ => SubscribeType::Queries,
    };
    let mut requests = client.requests(kind, channel, "").await;
    async move {
        let request = requests.next().await;
        client.send_response(executed(&request)).await.unwrap();
        request.body
    }
    .boxed_local()
}

/// Sends a message. Pub/sub messages are lost until the binding has started, so they are sent repeatedly.
async fn send(client: &Client, pattern: &'static str, channel: &str) -> Infallible {
    match pattern {
        "queue" => client.fill(channel, [pattern]).await,
        "events-store" => assert!(client.store_event(stored(channel, pattern)).await.sent),
        _ => {}
    }
    loop {
        match pattern {
            "events" => drop(client.send_event(event(channel, pattern)).await),
            "command" => drop(client.send_request(request(RequestType::Command, channel, pattern, 500)).await),
            "query" => drop(client.send_request(request(RequestType::Query, channel, pattern, 500)).await),
            _ => {}
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Receives from a queue until `count` distinct messages have arrived, and returns all bodies, including duplicates.
async fn receive_distinct(client: &Client, channel: &str, count: usize) -> Vec<String> {
    let mut received = Vec::new();
    receive_until(client, channel, count, &mut received).await;
    received
}

#[tokio::test]
async fn every_pattern_bridges_to_every_pattern() {
    let (a, b) = (Server::start().await, Server::start().await);
    let (from, to) = (Client::connect(&a.grpc()).await, Client::connect(&b.grpc()).await);
    let pairs = || PATTERNS.into_iter().flat_map(|source| PATTERNS.map(|target| (source, target)));
    let bindings = pairs().map(|(source, target)| {
        let extra_properties = if source == "events-store" { ", start_from: first" } else { "" };
        binding(&format!("{source}.{target}"), &BridgeSide(&a, source), &BridgeSide(&b, target), extra_properties)
    });
    let _bridge = Bridge::start(&bindings.collect::<String>()).await;
    for (source, target) in pairs() {
        let channel = format!("{source}.{target}");
        let arrived = listen(&to, target, &channel).await;
        let body = tokio::select! {
            body = arrived => body,
            never = send(&from, source, &channel) => match never {},
        };
        assert_eq!(body, source, "{channel}");
    }
}

#[tokio::test]
async fn message_tags_can_select_the_target_channel() {
    let (a, b) = (Server::start().await, Server::start().await);
    let _bridge = Bridge::start(&format!(
        "  - name: regions
    source: {{kind: kubemq.queue, properties: {{address: '{}', channel: orders}}}}
    target: {{kind: kubemq.queue, properties: {{address: '{}', channel: 'orders.{{tags.region}}'}}}}
",
        a.grpc(),
        b.grpc()
    ))
    .await;
    let (from, to) = (Client::connect(&a.grpc()).await, Client::connect(&b.grpc()).await);
    let for_region = |region: &str| QueueMessage {
        tags: [("region".to_owned(), region.to_owned())].into(),
        ..message("orders", region.to_owned())
    };
    from.fill_with([for_region("eu"), for_region("us"), message("orders", "nowhere")]).await;
    assert_eq!(receive_distinct(&to, "orders.us", 1).await, ["us"]);
    assert_eq!(receive_distinct(&to, "orders.eu", 1).await, ["eu"]);
    assert_eq!(receive_distinct(&from, "regions.dead-letters", 1).await, ["nowhere"]);
}

#[tokio::test]
async fn query_response_returns_over_the_bridge() {
    let (a, b) = (Server::start().await, Server::start().await);
    let (from, to) = (Client::connect(&a.grpc()).await, Client::connect(&b.grpc()).await);
    let _bridge = Bridge::start(&binding("stock", &BridgeSide(&a, "query"), &BridgeSide(&b, "query"), "")).await;
    let responder = to.respond(SubscribeType::Queries, "stock", "", |request| {
        let mut response = executed(&request);
        (response.body, response.metadata) = (request.body, "five".into());
        response
    });
    let _responder = responder.await;
    let response = wait_until("a response", WAIT_TIMEOUT, async || {
        from.send_request(request(RequestType::Query, "stock", "how many", 1000)).await.ok()
    });
    let response = response.await;
    assert_eq!((&response.body[..], response.metadata.as_str(), response.executed), (&b"how many"[..], "five", true));
}

#[tokio::test]
async fn events_store_source_resumes_from_its_offset() {
    let (mut a, b) = (Server::start().await, Server::start().await);
    let to = Client::connect(&b.grpc()).await;
    let prices = binding("prices", &BridgeSide(&a, "events-store"), &BridgeSide(&b, "queue"), ", start_from: first");
    let mut bridge = Bridge::start(&prices).await;
    Client::connect(&a.grpc()).await.store("prices", 0..10).await;
    assert_eq!(receive_distinct(&to, "prices", 10).await, numbers(0..10));
    bridge.server.stop().await;
    a.kill();
    a.restart().await;
    Client::connect(&a.grpc()).await.store("prices", 10..20).await;
    bridge.server.restart().await;
    assert_eq!(receive_distinct(&to, "prices", 10).await, numbers(10..20));
}

#[tokio::test]
async fn brokers_with_the_same_binding_each_read_all_stored_events() {
    let hub = Server::start().await;
    Client::connect(&hub.grpc()).await.store("sales", 0..10).await;

    for start in ["first", "first", "time_delta:3600"] {
        let site = Bridge::start(&copy_sales(&hub.grpc(), start)).await;

        let to = Client::connect(&site.server.grpc()).await;
        assert_eq!(receive_distinct(&to, "sales", 10).await, numbers(0..10));
    }
}

#[tokio::test]
async fn bridges_that_start_at_the_last_event_skip_none_that_another_one_has_read() {
    let hub = Server::start().await;
    let binding = copy_sales(&hub.grpc(), "last");

    // The first one finds the channel empty, and is down when the events arrive.
    let mut first = Bridge::start(&binding).await;
    Api::of(&first.server).get_when("/bindings/copy", |binding| binding["status"]["state"] == "running").await;
    first.server.kill();
    Client::connect(&hub.grpc()).await.store("sales", 0..10).await;

    let second = Bridge::start(&binding).await;
    assert_eq!(receive_distinct(&Client::connect(&second.server.grpc()).await, "sales", 1).await, ["9"]);

    first.server.restart().await;
    assert_eq!(receive_distinct(&Client::connect(&first.server.grpc()).await, "sales", 10).await, numbers(0..10));
}

#[tokio::test]
async fn bridge_that_has_delivered_nothing_notices_whether_its_channel_was_created_again() {
    for is_created_again in [false, true] {
        let hub = Server::start().await;
        let from = Client::connect(&hub.grpc()).await;
        from.store("sales", 0..10).await;

        let mut site = Server::start().await;
        let api = Api::of(&site);
        api.ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 1}})).await;
        site.fill("out", &["full"]).await;

        let properties = json!({"address": hub.grpc(), "channel": "sales", "start_from": "last"});
        let source = json!({"kind": "kubemq.events-store", "properties": properties});
        let target = json!({"kind": "kubemq.queue", "properties": {"channel": "out"}});
        api.ok("PUT", "/bindings/copy", &json!({"spec": {"source": source, "target": target}})).await;
        api.get_when("/bindings/copy", |binding| binding["status"]["state"] == "waiting").await;
        site.kill();

        if is_created_again {
            assert!(Api::of(&hub).call("DELETE", "/channels/events_store/sales", &Value::Null).await.status < 300);
        }
        from.store("sales", 100..120).await;
        site.restart().await;
        Api::of(&site).ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 2}})).await;

        let first = if is_created_again { "100" } else { "9" };
        wait_for_bodies(&Api::of(&site), "out", &["full", first]).await;
    }
}

#[tokio::test]
async fn bridge_reads_a_channel_that_was_created_again_from_its_start() {
    let hub = Server::start().await;
    let from = Client::connect(&hub.grpc()).await;
    let mut site = Bridge::start(&copy_sales(&hub.grpc(), "first")).await;
    let to = Client::connect(&site.server.grpc()).await;
    from.store("sales", 0..10).await;
    receive_distinct(&to, "sales", 10).await;

    assert!(Api::of(&hub).call("DELETE", "/channels/events_store/sales", &Value::Null).await.status < 300);
    from.store("sales", 100..103).await;
    assert_eq!(receive_distinct(&to, "sales", 3).await, numbers(100..103));

    // Its saved offset is one of the new channel, so it repeats nothing.
    site.server.stop().await;
    from.store("sales", 103..104).await;
    site.server.restart().await;
    let to = Client::connect(&site.server.grpc()).await;
    assert_eq!(receive_distinct(&to, "sales", 1).await, ["103"]);
}

#[tokio::test]
async fn nothing_is_lost_when_any_broker_dies() {
    const COUNT: u64 = 1000;
    let (mut a, mut b) = (Server::start().await, Server::start().await);
    let orders = binding("orders", &BridgeSide(&a, "queue"), &BridgeSide(&b, "queue"), ", sources: 8");
    let prices = binding("prices", &BridgeSide(&a, "events-store"), &BridgeSide(&b, "queue"), ", start_from: first");
    let mut bridge = Bridge::start(&(orders + &prices)).await;
    let from = Client::connect(&a.grpc()).await;
    from.fill("orders", numbers(0..COUNT)).await;
    from.store("prices", 0..COUNT).await;
    for _ in 0..2 {
        for server in [&mut bridge.server, &mut b, &mut a] {
            server.kill();
            server.restart().await;
            // Let some messages through between kills.
            sleep(Duration::from_millis(700)).await;
        }
    }
    let to = Client::connect(&b.grpc()).await;
    for channel in ["orders", "prices"] {
        let received = receive_distinct(&to, channel, usize::try_from(COUNT).unwrap()).await;
        println!("{channel}: {} of {COUNT} were duplicated", received.len() as u64 - COUNT);
    }
}

#[tokio::test]
async fn bridge_preserves_client_id_policy_and_sequence() {
    let remote = Server::start().await;
    let bridge = Bridge::start(&format!(
        "  - name: keeps
    properties: {{preserve_client_id: true, preserve_policy: true, preserve_sequence: true}}
    source: {{kind: kubemq.queue, properties: {{channel: orders}}}}
    targets:
      kind: kubemq.queue
      connections:
        - {{channel: copies, expiration_seconds: 5}}
        - {{channel: orders, address: '{}'}}
",
        remote.grpc()
    ))
    .await;
    let (from, to) = (Client::connect(&bridge.server.grpc()).await, Client::connect(&remote.grpc()).await);
    let policy = QueueMessagePolicy {
        expiration_seconds: 3600,
        max_receive_count: 7,
        max_receive_queue: "never".into(),
        ..QueueMessagePolicy::default()
    };
    let sent = QueueMessage { client_id: "shop".into(), policy: Some(policy), ..message("orders", "a") };
    from.fill_with([message("orders", "plain"), sent]).await;
    for (client, queue) in [(&from, "copies"), (&to, "orders")] {
        let mut messages = client.take(queue, 2).await;
        let kept = messages.remove(1);
        assert_eq!(kept.client_id, "shop", "{queue}");
        let policy = kept.policy.unwrap();
        assert_eq!((policy.max_receive_count, policy.max_receive_queue.as_str()), (7, "never"), "{queue}");
        assert!((3000..=3600).contains(&policy.expiration_seconds), "{queue}: {}", policy.expiration_seconds);
        assert_eq!([&kept.tags["x-origin-channel"], &kept.tags["x-origin-sequence"]], ["orders", "2"], "{queue}");
        assert!(kept.tags["x-origin-timestamp"].parse::<u64>().unwrap() > 1_600_000_000_000, "{queue}");
        let plain = messages[0].policy.clone().unwrap_or_default();
        assert_eq!(
            plain.expiration_seconds,
            if queue == "copies" { 5 } else { 0 },
            "a message without an expiration gets the target's"
        );
    }
}

#[tokio::test]
async fn two_way_bridge_does_not_loop() {
    // One broker bridges in both directions. A message that it forwarded must not come back.
    let (a, b) = (Server::start().await, Server::start().await);
    let outbound =
        binding("ring", &BridgeSide(&a, "events-store"), &BridgeSide(&b, "events-store"), ", start_from: first");
    let back = binding("ring", &BridgeSide(&b, "events-store"), &BridgeSide(&a, "events-store"), ", start_from: first");
    let mut bridge = Bridge::start(&(outbound + &back.replace("name: ring", "name: back"))).await;
    let client = Client::connect(&a.grpc()).await;
    client.store("ring", 0..1).await;
    let mut outbound = Client::connect(&b.grpc()).await.read(from_first("ring", "reader")).await;
    assert_eq!(outbound.next().await.body, "0");
    let mut local = client.read(from_first("ring", "reader")).await;
    assert_eq!(local.next().await.body, "0");
    local.assert_silent(Duration::from_secs(2)).await;
    // The same holds after that broker has lost its most recent state.
    bridge.server.kill();
    bridge.server.restart().await;
    local.assert_silent(Duration::from_secs(3)).await;
    outbound.assert_silent(Duration::from_secs(1)).await;
}

#[tokio::test]
async fn message_between_two_bridging_brokers_returns_only_once() {
    let (a, b) = (Bridge::start("").await, Bridge::start("").await);
    let ring = |from: &Bridge, to: &Bridge| {
        let (from, to) = (BridgeSide(&from.server, "events-store"), BridgeSide(&to.server, "events-store"));
        binding("ring", &from, &to, ", start_from: first")
    };
    a.set_bindings(&ring(&a, &b));
    b.set_bindings(&ring(&b, &a));
    let client = Client::connect(&a.server.grpc()).await;
    client.store("ring", 0..1).await;
    let mut remote = Client::connect(&b.server.grpc()).await.read(from_first("ring", "reader")).await;
    assert_eq!(remote.next().await.body, "0");
    let mut local = client.read(from_first("ring", "reader")).await;
    assert_eq!([local.next().await.body, local.next().await.body], ["0", "0"]);
    local.assert_silent(Duration::from_secs(2)).await;
    remote.assert_silent(Duration::from_secs(1)).await;
}

#[tokio::test]
async fn message_may_return_to_another_channel_of_its_broker() {
    let (here, there) = (Bridge::start("").await, Server::start().await);
    let address = there.grpc();
    here.set_bindings(&format!(
        "  - name: out
    source: {{kind: kubemq.queue, properties: {{channel: orders}}}}
    target: {{kind: kubemq.queue, properties: {{address: '{address}', channel: failed}}}}
  - name: home
    source: {{kind: kubemq.queue, properties: {{address: '{address}', channel: failed}}}}
    target: {{kind: kubemq.queue, properties: {{channel: returned}}}}
"
    ));
    let client = Client::connect(&here.server.grpc()).await;
    client.fill("orders", ["a"]).await;
    assert_eq!(receive_distinct(&client, "returned", 1).await, ["a"]);
}

#[tokio::test]
async fn broker_that_was_set_up_again_is_read_from_its_start() {
    let first = Server::start().await;
    let proxy = FaultProxy::to(first.grpc_port()).await;
    let bridge = Bridge::start(&copy_sales(&format!("127.0.0.1:{}", proxy.port), "first")).await;
    let to = Client::connect(&bridge.server.grpc()).await;
    Client::connect(&first.grpc()).await.store("sales", 0..10).await;
    assert_eq!(receive_distinct(&to, "sales", 10).await, numbers(0..10));
    // The second broker has already passed the saved offset, and the third has not reached it.
    let mut servers = vec![first];
    for events in [100..120, 200..203] {
        let next = Server::start().await;
        Client::connect(&next.grpc()).await.store("sales", events.clone()).await;
        proxy.redirect(next.grpc_port());
        let expected = numbers(events);
        assert_eq!(receive_distinct(&to, "sales", expected.len()).await, expected);
        servers.push(next);
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn another_loopback_address_with_the_same_port_is_another_broker() {
    let listening_on = |ip: &str| vec!["--set".to_owned(), format!("grpc.bindAddress={ip}")];
    let home = Server::start_with(Options { arguments: listening_on("127.0.0.1"), ..Options::default() }).await;
    let port = home.grpc_port();
    let options = Options { arguments: listening_on("127.0.0.2"), grpc_port: Some(port), ..Options::default() };
    let away = Server::start_with(options).await;

    let mut target = super::endpoint("queue", "orders");
    target["properties"]["address"] = format!("127.0.0.2:{port}").into();
    super::bind(&Api::of(&home), "b", json!({"source": super::endpoint("queue", "outbox"), "target": target})).await;

    home.fill("outbox", &["a"]).await;
    wait_for_bodies(&Api::of(&away), "orders", &["a"]).await;
}
