//! Guarantee: a cluster returns from its bucket alone, and every kept backup restores, with its offloaded events.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use kubemq_runtime::Random;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};
use serde_json::Value;

/// Enough for an object.
const EVENTS: u64 = 24;

fn options(url: &str, settings: &[&str]) -> Options {
    let mut options = Options::of(&[&format!("KUBEMQ_BUCKET_URL={url}")]);
    options.set(settings);
    options
}

async fn restart_with(server: &mut Server, settings: &[&str]) {
    server.stop().await;
    server.options().arguments = options("", settings).arguments;
    server.restart().await;
}

async fn listed_ids(url: &str) -> Vec<String> {
    let json = printed(&kubemq(&["backup", "list", url, "--output", "json"]).await, 0);
    let manifests: Vec<Value> = serde_json::from_str(&json).unwrap();

    manifests.iter().map(|manifest| manifest["id"].as_str().unwrap().to_owned()).collect()
}

/// Waits for a successful backup with a greater id, and returns that.
async fn backup_after(server: &Server, id: &str) -> String {
    let is_newer = |it: &Value| it["backups"]["last"]["id"].as_str() > Some(id) && it["backups"]["error"].is_null();
    let overview = Api::of(server).get_when("/overview", is_newer).await;

    overview["backups"]["last"]["id"].as_str().unwrap().to_owned()
}

/// Runs a command on the data directory of a stopped node.
async fn offline(server: &Server, arguments: &[&str]) -> Output {
    kubemq(&[arguments, &["--data", server.data().to_str().unwrap()]].concat()).await
}

fn files(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

fn body(sequence: u64) -> Vec<u8> {
    let mut body = vec![0; 64 << 10];
    Random::from_seed(sequence).fill(&mut body);
    body
}

/// Stores events in a channel, and waits until it has an object.
async fn offload(server: &Server, channel: &str) {
    let events: Vec<_> = (1..=EVENTS).map(|sequence| stored(channel, body(sequence))).collect();
    Client::connect(&server.grpc()).await.store_all(&events).await;

    let path = format!("/channels/events_store/{channel}");
    Api::of(server).get_when(&path, |channel| channel["offloadedBytes"].as_u64() > Some(0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_lost_all_disks_returns_from_its_scheduled_backups() {
    let bucket = tempfile::tempdir().unwrap();
    let url = &format!("file://{}", bucket.path().display());
    let mut cluster = Cluster::start_with(&options(url, &["backup.interval=1s", "backup.keep=2"])).await;
    let leader = cluster.leader().await;
    cluster.nodes[leader].fill("orders", &["one", "two"]).await;
    let first = backup_after(&cluster.nodes[leader], "").await;
    let api = Api::of(&cluster.nodes[leader]);
    api.get_when("/bucket", |status| status["nodesWithoutAccess"].as_array().is_some_and(Vec::is_empty)).await;

    cluster.nodes[leader].kill();
    let has_expired = async || listed_ids(url).await.first().is_some_and(|oldest| *oldest > first).then_some(());
    wait_until("the next leader to replace the backup", WAIT_TIMEOUT, has_expired).await;
    let survivor = &cluster.nodes[(leader + 1) % 3];
    backup_after(survivor, listed_ids(url).await.last().unwrap()).await;
    assert!(survivor.metric("kubemq_scheduled_backup_timestamp_seconds") > 1e9);
    assert!(survivor.metric("kubemq_scheduled_backup_bytes") > 0.0);
    assert_eq!(survivor.metric("kubemq_scheduled_backup_late"), 0.0);

    cluster.nodes.iter_mut().filter(|node| node.is_running()).for_each(Server::kill);
    cluster.nodes.iter().for_each(Server::lose_data);
    let kept = listed_ids(url).await;
    let newest = kept.last().unwrap();
    assert!((2..=3).contains(&kept.len()), "the kill may precede an expiry: {kept:?}");
    assert!(printed(&kubemq(&["backup", "verify", url, "--id", &kept[0]]).await, 0).contains(&kept[0]));
    assert!(printed(&kubemq(&["backup", "verify", url, "--id", &first]).await, 1).contains("holds no backup"));

    let restored = printed(&offline(&cluster.nodes[1], &["backup", "restore", url]).await, 0);
    assert!(restored.contains(newest) && restored.contains("kubemq bucket adopt"), "{restored}");
    cluster.start_all().await;
    cluster.wait_until_healthy().await;
    let node = &cluster.nodes[0];
    node.wait_for_queue("orders", &["one", "two"]).await;

    // It might be a drill, so it leaves the bucket alone until it has adopted it.
    node.manage(&["cluster", "resume"]).await;
    let asks_to_adopt =
        |it: &Value| it["code"] == "backup_failing" && it["summary"].to_string().contains("bucket adopt");
    Api::of(node).get_when("/overview", |it| it["problems"].as_array().unwrap().iter().any(asks_to_adopt)).await;
    assert_eq!(node.metric("kubemq_scheduled_backup_failing"), 1.0);
    assert_eq!(listed_ids(url).await, kept);

    node.manage(&["bucket", "adopt", "--yes"]).await;
    let own = backup_after(node, newest).await;
    let has_expired = async || (!listed_ids(url).await.contains(&own)).then_some(());
    wait_until("the new cluster's first backup to expire", WAIT_TIMEOUT, has_expired).await;

    assert!(listed_ids(url).await.starts_with(&kept), "only an operator deletes those of the lost cluster");
    printed(&kubemq(&["backup", "verify", url, "--id", newest]).await, 0);
}

/// redpanda-data/redpanda#10099: objects were deleted while a manifest still named them.
#[tokio::test(flavor = "multi_thread")]
async fn a_kept_backup_keeps_its_offloaded_objects() {
    let bucket = tempfile::tempdir().unwrap();
    let url = &format!("file://{}", bucket.path().display());
    let objects = || files(&bucket.path().join("events"));
    let mut server = Server::start_with(options(url, &["store.offloadAfter=1s"])).await;
    offload(&server, "before").await;
    let unnamed = objects().remove(0);
    offload(&server, "after").await;

    Api::of(&server).ok("DELETE", "/channels/events_store/before", &Value::Null).await;
    restart_with(&mut server, &["backup.interval=1h"]).await;
    backup_after(&server, "").await;
    Api::of(&server).ok("DELETE", "/channels/events_store/after", &Value::Null).await;
    restart_with(&mut server, &["bucket.deleteDelay=0"]).await;
    wait_until("a round of deletions", WAIT_TIMEOUT, async || (!unnamed.exists()).then_some(())).await;

    let mut drill = Server::prepare(options(url, &[]));
    printed(&offline(&drill, &["backup", "restore", url]).await, 0);
    drill.restart().await;
    let client = Client::connect(&drill.grpc()).await;
    let mut events = client.read(from_first("after", "reader")).await;
    for sequence in 1..=EVENTS {
        assert!(events.next().await.body == body(sequence), "event {sequence}");
    }
    printed(&kubemq(&["backup", "verify", url]).await, 0);

    let named = objects().remove(0);
    fs::write(&named, "cut short").unwrap();
    let error = printed(&kubemq(&["backup", "verify", url]).await, 1);
    assert!(error.contains(named.file_name().unwrap().to_str().unwrap()), "{error}");

    restart_with(&mut server, &["bucket.deleteDelay=0", "backup.interval=1s", "backup.keep=1"]).await;
    wait_until("the object to go with its backup", WAIT_TIMEOUT, async || (!named.exists()).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_files_and_doctor_account_for_offloaded_events() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let url = &format!("file://{}", path("bucket"));
    let mut server = Server::start_with(options(url, &["store.offloadAfter=1s"])).await;
    offload(&server, "log").await;

    let saved = printed(&kubemq(&["backup", "save", &path("file"), "--management", &server.http()]).await, 0);
    let verified = printed(&kubemq(&["backup", "verify", &path("file")]).await, 0);
    assert!(saved.contains("does not contain") && verified.contains("does not contain"), "{saved}{verified}");
    assert!(fs::metadata(path("file")).unwrap().len() < 1 << 20);
    server.stop().await;

    assert!(printed(&offline(&server, &["doctor", "--files-only"]).await, 0).contains("1 object, not checked"));
    assert!(printed(&offline(&server, &["doctor", "export"]).await, 70).contains("bucket.url"));
    let config = path("config.yaml");
    fs::write(&config, format!("bucket:\n  url: {url}\n")).unwrap();
    let export = ["doctor", "export", "--config", &config];
    assert!(printed(&offline(&server, &export).await, 0).contains(&format!("{EVENTS} messages written")));

    let object = files(&directory.path().join("bucket/events")).remove(0);
    let mut content = fs::read(&object).unwrap();
    content[1_000] ^= 1;
    fs::write(&object, content).unwrap();
    assert_eq!(printed(&offline(&server, &export).await, 70).matches("a block with about").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_with_backups_in_a_bucket_are_explained() {
    let bucket = tempfile::tempdir().unwrap();
    let url = &format!("file://{}", bucket.path().display());
    let cases: [(&[&str], i32, &str); 7] = [
        (&["config", "check", "--set", "backup.interval=1h"], 1, "set `bucket.url`"),
        (&["config", "check", "--set", "bucket.url=file:///d/b", "--data", "/d"], 1, "inside the data directory"),
        (&["backup", "save", url], 2, "backup.interval"),
        (&["backup", "list", url], 0, "holds no backups"),
        (&["backup", "verify", url], 1, "holds no backups"),
        (&["backup", "verify", url, "--id", "7"], 2, "kubemq backup list"),
        (&["backup", "verify", "file", "--id", "00000007-00000000"], 2, "needs the URL"),
    ];

    for (arguments, code, expected) in cases {
        let output = printed(&kubemq(arguments).await, code);
        assert!(output.contains(expected), "{arguments:?}: {output}");
    }
}
