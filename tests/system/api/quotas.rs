//! Guarantee: a quota holds exactly, affects only its own channels and clients, deletes nothing and blocks no ack.

use std::time::Duration;

use futures_util::future::{join_all, select_all};
use kubemq_proto::kubemq::QueueMessage;
use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, NAckAll};
use kubemq_tests::api::Api;
use kubemq_tests::client::{CLIENT_ID, bodies};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::event;
use kubemq_tests::{Client, Server, message, now, settle};
use serde_json::{Value, json};

const SHOP: &str = "/quotas/shop";
const NO_BYTES: &str = "quota exceeded: shop (maxBytes)";
/// With its id and policy, a message with this body takes a little more than 10,000 bytes.
static BODY: [u8; 10_000] = [b'x'; 10_000];

async fn set(api: &Api, spec: Value) {
    api.ok("PUT", SHOP, &json!({"spec": spec})).await;
}

async fn send(client: &Client, queue: &str) -> String {
    client.send(message(queue, BODY.as_slice())).await.error
}

#[tokio::test]
async fn a_full_quota_rejects_only_its_own_sends_and_is_reported() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(send(&client, "shop.a").await, "");
    server.manage(&["quotas", "set", "shop", "channels=shop.>", "maxBytes=22000"]).await;
    assert!(!api.get("/overview").await["problems"].to_string().contains("quota"));

    assert_eq!(send(&client, "shop.b").await, "");
    assert_eq!(send(&client, "shop.c").await, NO_BYTES);
    assert_eq!(send(&client, "billing").await, "");
    let large = json!({"body": "x".repeat(5000)});
    assert_eq!(api.call("POST", "/channels/events_store/shop.e/messages", &large).await.status, 507);

    assert!(api.get("/overview").await["problems"].to_string().contains("The quota shop is at 91% of its maxBytes"));
    api.get_when("/overview", |overview| overview.to_string().contains("minute: a quota has reached its maxBytes."))
        .await;
    assert_eq!(api.get(SHOP).await["status"]["bytes"].as_f64(), Some(server.metric("kubemq_quota_bytes")));
    server.manage(&["quotas", "set", "shop", "maxChannels=2"]).await;
    let metrics = ["kubemq_quota_limit_bytes", "kubemq_quota_channels", "kubemq_quota_limit_channels"];
    assert_eq!(metrics.map(|name| server.metric(name)), [22000.0, 2.0, 2.0]);
    assert_eq!(client.send(message("shop.c", "x")).await.error, "quota exceeded: shop (maxChannels)");

    // Far above its limits, the quota still lets a message return, become a dead letter in a new queue, and leave.
    assert!(server.manage(&["quotas", "set", "shop", "maxBytes=1"]).await.contains("warning"));
    server.manage(&["rules", "set", "queues", "shop.a", "maxReceiveCount=2", "deadLetterQueue=shop.dead"]).await;
    let mut worker = client.downstream().await;
    for (queue, action) in [("shop.a", NAckAll), ("shop.a", NAckAll), ("shop.dead", AckAll), ("shop.b", AckAll)] {
        let (transaction, _) = worker.hold(queue, 1).await;
        worker.send(settle(action, &transaction)).await;
    }
    api.get_when(SHOP, |quota| quota["status"] == json!({"bytes": 0, "channels": 3})).await;

    server.manage(&["quotas", "delete", "shop", "--yes"]).await;
    assert_eq!(send(&client, "shop.c").await, "");
    assert_eq!(api.get("/audit?search=quotas/shop").await["items"].as_array().unwrap().len(), 4);
}

#[tokio::test]
async fn default_dead_letters_pass_a_full_quota_and_stay_in_it() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    // The pattern does not match `shop.a.dead`.
    set(&api, json!({"channels": ["shop.*"], "maxBytes": 15_000, "maxChannels": 1})).await;
    server.manage(&["rules", "set", "queues", "shop.a", "maxReceiveCount=1"]).await;
    assert_eq!(send(&client, "shop.a").await, "");

    let mut worker = client.downstream().await;
    let (transaction, _) = worker.hold("shop.a", 1).await;
    worker.send(settle(NAckAll, &transaction)).await;
    api.get_when(SHOP, |quota| quota["status"]["channels"] == 2).await;
    assert_eq!(send(&client, "shop.a").await, NO_BYTES);

    api.ok("POST", "/jobs", &json!({"action": "redrive", "channel": "shop.a.dead"})).await;
    assert_eq!(client.take("shop.a", 1).await[0].body, BODY.as_slice());
}

#[tokio::test]
async fn an_invalid_quota_is_rejected_with_its_field() {
    let server = Server::start().await;
    let api = Api::of(&server);

    for (path, spec, field) in [
        (SHOP, json!({}), "/spec/channels"),
        (SHOP, json!({"maxBytes": 1}), "/spec/channels"),
        (SHOP, json!({"channels": ["shop.#"]}), "/spec/channels"),
        (SHOP, json!({"channels": vec!["a"; 17]}), "/spec/channels"),
        (SHOP, json!({"channels": ["a"], "maxBytes": 0}), "/spec/maxBytes"),
        (SHOP, json!({"channels": ["a"], "maxByte": 1}), "/spec/maxByte"),
        (SHOP, json!({"channels": ["a"], "maxSendRate": 1}), "/spec/clients"),
        (SHOP, json!({"clients": ["shop-*"]}), "/spec/clients"),
        ("/quotas/a-name-of-more-than-thirty-bytes", json!({"channels": ["a"]}), "name"),
    ] {
        assert_eq!(api.problem("PUT", path, &json!({"spec": spec})).await, (422, field.to_owned()), "{spec}");
    }
    assert_eq!(api.get("/quotas").await["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_holds_under_parallel_senders_a_failover_and_a_restart() {
    let mut cluster = Cluster::start().await;
    set(&Api::of(&cluster.nodes[0]), json!({"channels": ["shop.*"], "maxBytes": 409_000})).await;

    let leader = cluster.leader().await;
    let first = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    let second = Client::connect(&cluster.nodes[(leader + 2) % 3].grpc()).await;
    let fill = async |number: usize| {
        let client = [&first, &second][number % 2];
        for _ in 0..100 {
            if send(client, &format!("shop.{number}")).await == NO_BYTES {
                return;
            }
        }
        panic!("the quota did not fill");
    };
    let failover = async {
        send(&first, "other").await;
        cluster.nodes[leader].kill();
    };
    tokio::join!(join_all((0..8).map(&fill)), failover);

    cluster.nodes[leader].restart().await;
    cluster.stop_all().await;
    cluster.start_all().await;
    for node in &cluster.nodes {
        assert_eq!(send(&Client::connect(&node.grpc()).await, "shop.0").await, NO_BYTES);
        let bytes = Api::of(node).get(SHOP).await["status"]["bytes"].as_u64().unwrap();
        assert!((400_000..=409_000).contains(&bytes), "{bytes}");
    }
}

#[tokio::test]
async fn jobs_and_bindings_wait_for_a_quota_and_keep_the_order() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    set(&api, json!({"channels": ["shop.>"], "maxBytes": 1500})).await;
    let sent = ["a".repeat(1000), "b".repeat(1000), "c".to_owned()];
    let drain = async || {
        for body in &sent {
            assert_eq!(bodies(&client.receive("shop.a", 1, 50).await.messages), [body.as_str()]);
        }
    };

    // Messages of one batch would be moved with their average size.
    for body in &sent {
        client.fill("parked", [body.clone()]).await;
    }
    let job = api.ok("POST", "/jobs", &json!({"action": "move", "channel": "parked", "to": "shop.a"})).await;
    let job = format!("/jobs/{}", job["id"].as_str().unwrap());
    assert_eq!(api.get_when(&job, |job| job["error"] == NO_BYTES).await["done"], 1);
    drain().await;

    client.fill("source", sent.clone()).await;
    let end = |channel: &str| json!({"kind": "kubemq.queue", "properties": {"channel": channel}});
    api.ok("PUT", "/bindings/copy", &json!({"spec": {"source": end("source"), "target": end("shop.a")}})).await;
    api.get_when("/bindings/copy", |binding| binding["status"].to_string().contains(NO_BYTES)).await;
    drain().await;
}

#[tokio::test]
async fn sends_beyond_a_rate_wait_while_acks_and_other_clients_go_on() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;

    // The first message uses up the next hours.
    set(&api, json!({"clients": [CLIENT_ID], "maxSendByteRate": 1})).await;
    assert_eq!(send(&client, "q").await, "");

    let meanwhile = async {
        let other = QueueMessage { client_id: "other".to_owned(), ..message("other", "x") };
        assert_eq!(client.send(other).await.error, "");

        let mut worker = client.downstream().await;
        let (transaction, _) = worker.hold("q", 1).await;
        worker.send(settle(AckAll, &transaction)).await;
        api.get_when("/channels/queues/q", |queue| queue["ready"] == 0 && queue["inFlight"] == 0).await;

        // One of these fits beside the waiting send, and the other would hold too much memory.
        let large = || Box::pin(client.send(message("large", vec![b'x'; 9 << 20])));
        let (rejected, ..) = select_all([large(), large()]).await;
        assert_eq!(rejected.error, "quota exceeded: shop (maxSendByteRate)");

        api.ok("DELETE", SHOP, &Value::Null).await;
    };
    let (error, ()) = tokio::join!(send(&client, "q"), meanwhile);
    assert_eq!(error, "");
    assert_eq!(client.take("q", 1).await.len(), 1);

    set(&api, json!({"clients": ["*"], "maxSendRate": 100})).await;
    let started = now();
    for result in join_all((0..151).map(|_| client.send_event(event("live", "x")))).await {
        result.unwrap();
    }
    assert!(now().since(started) >= Duration::from_millis(500), "50 events were beyond the burst");
}
