//! Guarantee: every change by the API, every purge or deletion by a client, and every read of bodies has a record.

use kubemq_tests::api::Api;
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::rest::Rest;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::{Client, Server, connected};
use serde_json::{Value, json};

use super::browse::column;

#[tokio::test]
async fn changes_and_reads_are_recorded_and_survive_a_restart() {
    let (mut server, client) = connected().await;
    let (api, queue) = (Api::of(&server), "/channels/queues/q");
    assert_eq!(api.get("/audit").await["items"], json!([]));
    api.call("PUT", queue, &Value::Null).await;
    api.ok("POST", &format!("{queue}/messages"), &json!({"id": "m1", "body": "secret"})).await;
    for _ in 0..2 {
        api.ok("POST", &format!("{queue}/browse"), &Value::Null).await;
    }
    api.get(&format!("{queue}/messages/1")).await;
    let viewer = api.with_header("x-forwarded-for", "192.0.2.1");
    assert_eq!(viewer.problem("POST", &format!("{queue}/purge"), &Value::Null).await.0, 403);
    assert_eq!(client.ack_all("q", 1).await.affected_messages, 1);
    api.ok("POST", "/jobs", &json!({"action": "delete", "channel": "q"})).await;
    client.manage("delete-channel", &[("channel_type", "queues"), ("channel", "q")]).await.unwrap();
    server.manage(&["backup", "save", tempfile::tempdir().unwrap().path().join("a").to_str().unwrap()]).await;

    server.kill();
    server.restart().await;
    let api = Api::of(&server);
    let records = api.get("/audit").await;
    let newest_first = [
        "backup.save",
        "channel.delete",
        "job.start",
        "channel.purge",
        "message.read",
        "channel.browse",
        "message.send",
        "channel.create",
    ];
    assert_eq!(column(&records, "action"), json!(newest_first));
    assert!(!records.to_string().contains("secret"));
    let purge = &api.get("/audit?search=PURGE").await["items"][0];
    let who = json!([purge["sequence"], purge["actor"], purge["address"], purge["target"], purge["details"]]);
    assert_eq!(who, json!([5, "C", "127.0.0.1", "queues/q", {"messagesBefore": 1}]));
    let next = api.get("/audit?limit=7").await["next"].as_str().unwrap().to_owned();
    assert_eq!(column(&api.get(&format!("/audit?cursor={next}")).await, "sequence"), json!([1]));

    let client = Client::connect(&server.grpc()).await;
    assert!(client.try_read(from_first(".audit", "spy")).await.is_err());
    assert!(!client.store_event(stored(".audit", "forged")).await.sent);
    assert_eq!(api.problem("DELETE", "/channels/events_store/.audit", &Value::Null).await.0, 422);
    assert_eq!(api.get("/channels").await["items"], json!([]));
}

#[tokio::test]
async fn the_record_of_an_edit_says_what_changed_but_no_secret() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let schedule = |body| json!({"spec": {"cron": "@yearly", "channel": "q", "message": {"body": body}}});
    let changes = async |path: &str, before: Value, after: Value| {
        api.ok("PUT", path, &before).await;
        api.ok("PUT", path, &after).await;
        api.get("/audit").await["items"][0]["details"]["changes"].clone()
    };

    let before = json!({"spec": {"maxMessages": 1, "maxReceiveCount": 3}});
    let after = json!({"spec": {"maxMessages": 2, "maxReceiveCount": 3, "backoff": {"first": "1s"}}});
    let expected = json!({"maxMessages": {"from": 1, "to": 2}, "backoff.first": {"from": null, "to": "1s"}});
    assert_eq!(changes("/rules/queues/q", before, after).await, expected);
    assert_eq!(changes("/schedules/s", schedule("hush"), schedule("hush!")).await, json!({"message": "changed"}));

    let user = |password| json!({"spec": {}, "password": password});
    assert_eq!(changes("/users/ann", user("hush-hush-hush-1"), user("hush-hush-hush-2")).await["password"], "changed");
    let trail = api.get("/audit").await;
    assert!(!["hush", "verifiers", "salt"].iter().any(|secret| trail.to_string().contains(secret)), "{trail}");

    assert!(server.manage(&["clients", "disconnect", "gone"]).await.starts_with("Nothing was closed"));
    assert_eq!(api.get("/audit").await, trail);
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_the_cluster_are_recorded_on_both_routes() {
    let cluster = Cluster::start().await;
    let follower = (cluster.leader().await + 1) % 3;
    let (api, json) = (Api::of(&cluster.nodes[follower]), [("Content-Type", "application/json")]);
    assert_eq!(
        Rest::new(cluster.nodes[follower].http()).call("POST", "/cluster/snapshot", &json, "{}").await.status,
        200
    );

    // Adding a member changes nothing, says so, and has no record.
    let address = cluster.peers[follower].split_once('=').unwrap().1;
    assert_eq!(api.problem("POST", "/cluster/add", &json!({"address": address})).await.0, 409);
    assert!(cluster.nodes[follower].manage(&["cluster", "add", address]).await.contains("nothing was changed"));

    assert_eq!(api.call("POST", "/cluster/transfer", &json!({"to": NAMES[follower]})).await.status, 204);
    api.get_when("/audit", |page| column(page, "action") == json!(["cluster.transfer", "cluster.snapshot"])).await;
}

#[tokio::test]
async fn the_examples_in_the_manual_work() {
    let (server, client) = connected().await;
    client.fill("orders.dead", ["timeout"]).await;
    let tags =
        [("x-source", "shop"), ("x-error", "status 400")].map(|(name, value)| (name.into(), value.into())).into();
    client.send(kubemq_proto::kubemq::QueueMessage { tags, ..kubemq_tests::message("orders.dead", "5,00 EUR") }).await;
    client.store("orders", [1]).await;
    let billing = kubemq_proto::kubemq::Subscribe { group: "billing".to_owned(), ..from_first("orders", "c") };
    let _subscription = client.read(billing).await;
    let pages = [
        include_str!("../../../deploy/manual/messages.md"),
        include_str!("../../../deploy/manual/dead-letters.md"),
        include_str!("../../../deploy/manual/offsets.md"),
        include_str!("../../../deploy/manual/audit.md"),
    ];
    let blocks: Vec<&str> = pages.into_iter().flat_map(|page| kubemq_tests::manual::examples(page, "sh")).collect();
    let mut command = std::process::Command::new("bash");
    command.args(["-euc", &blocks.join("\n").replace("localhost:8080", &server.http())]).env("no_proxy", "*");
    let running = kubemq_tests::wait::runtime().tasks.spawn_blocking("examples", move || command.output().unwrap());
    let output = running.await.unwrap();
    assert!(output.status.success() && output.stdout.ends_with(b"}\n"), "{output:?}");
}
