//! Guarantee: this version opens data written by older versions, without loss.
//!
//! `tests/data` holds one data directory per older format, written by the version of that time, which was then killed.
//! Those of formats 1 and 2 have the same content. Format 1 had no clusters. `releases.rs` has more of the later formats.

use std::path::Path;
use std::process::Command;

use kubemq_tests::api::Api;
use kubemq_tests::client::{attributes, bodies, get};
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::process::Options;
use kubemq_tests::stored::from_first;
use kubemq_tests::{Client, Server};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::delivery::job_queues::{Worker, send_jobs, set_rule};
use crate::kafka::with_kafka;

pub(crate) fn unpack(name: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/{name}.tar.gz"));
    let unpacked = Command::new("tar").arg("-xzf").arg(&packed).arg("-C").arg(directory.path()).status();
    assert!(unpacked.unwrap().success(), "{}", packed.display());
    directory
}

pub(crate) fn options(data: &Path) -> Options {
    // Disable retention, because the stored events and offsets get older every day.
    let settings = ["store.maxRetention=0", "store.readerRetention=0"];
    with_kafka(Options { data: Some(data.to_owned()), ..Options::default() }, &settings)
}

async fn assert_contents(server: &Server, is_restart: bool) {
    let client = Client::connect(&server.grpc()).await;
    let peeked = client.peek("orders", 10, 1).await;
    assert_eq!(bodies(&peeked.messages), ["second", "settled", "third"], "after restart: {is_restart}");
    let sequences: Vec<u64> = peeked.messages.iter().map(|message| attributes(message).sequence).collect();
    assert_eq!(sequences, [2, 3, 4]);
    let policy = peeked.messages[0].policy.clone().unwrap();
    assert_eq!((policy.max_receive_count, policy.max_receive_queue.as_str()), (3, "dead"));
    assert!(client.peek("gone", 10, 1).await.messages.is_empty(), "the message had a TTL of five seconds");
    // This message was sent with a twelve-hour delay, which may or may not have elapsed.
    let later = client.peek("later", 10, 1).await.messages.len() as f64;
    assert_eq!(server.metric("kubemq_messages_delayed") + later, 1.0);

    let mut all = client.read(from_first("history", &kubemq_tests::client::unique("new"))).await;
    assert_eq!(all.sequences(4).await, [1, 2, 3, 4]);
    if !is_restart {
        // This subscriber has a saved offset after the third event.
        let mut known = client.read(from_first("history", "reader")).await;
        assert_eq!(known.sequences(1).await, [4]);
    }
    let format = std::fs::read_to_string(server.data().join("FORMAT")).unwrap();
    assert_eq!(format, "kubemq data directory, format 9\n");
}

#[tokio::test]
async fn data_in_older_formats_is_served() {
    for name in ["format-1", "format-2"] {
        let directory = unpack(name);
        let mut server = Server::start_with(options(directory.path())).await;
        assert_contents(&server, false).await;
        server.kill();
        server.restart().await;
        assert_contents(&server, true).await;
    }
}

/// The nodes also get new addresses, because the stored ports may be in use.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_in_format_2_is_served_and_gets_an_id() {
    let directory = unpack("format-2-cluster");
    let mut cluster = Cluster::start_each(|node| options(&directory.path().join(NAMES[node]))).await;
    let id = cluster.id().await;
    assert_contents(&cluster.nodes[0], false).await;
    cluster.nodes.iter_mut().for_each(Server::kill);
    cluster.start_all().await;
    assert_contents(&cluster.nodes[2], true).await;
    assert_eq!(cluster.id().await, id);
}

/// Version 0.3.0 wrote this directory. The queue `orders` has a stored rule with `orderBy`, and its dead letters have
/// one key. The last died after the snapshot. The binding `index` dead-lettered a message of `jobs`, and was deleted.
#[tokio::test]
async fn dead_letters_in_format_4_are_shown_and_redriven() {
    let directory = unpack("format-4-dead-letters");
    let mut server = Server::start_with(options(directory.path())).await;
    for _ in 0..2 {
        let api = Api::of(&server);
        let mut shown = Vec::new();
        for queue in ["dead", "index.dead-letters"] {
            let page = api.ok("POST", &format!("/channels/queues/{queue}/browse"), &json!({})).await;
            let summary = |it: &Value| json!([it["body"], it["origin"], it["attempts"], it["source"]["binding"]]);
            shown.extend(page["items"].as_array().unwrap().iter().map(|it| (summary(it), it["reason"].to_string())));
        }
        let expected = [
            (json!(["create", "orders", null, null]), "receive limit of 1 reached"),
            (json!(["late", "orders", null, null]), "expired"),
            (json!(["pay", "orders", null, null]), "receive limit of 1 reached"),
            (json!(["job", "jobs", 1, "index"]), "400"),
        ];
        assert_eq!(shown.len(), expected.len(), "{shown:?}");
        for ((summary, reason), (expected, words)) in shown.iter().zip(&expected) {
            assert!(summary == expected && reason.contains(words), "{summary} {reason}");
        }
        server.kill();
        server.restart().await;
    }
    for queue in ["dead", "index.dead-letters"] {
        server.manage(&["queues", "redrive", queue, "--yes"]).await;
    }
    server.wait_for_queue("jobs", &["job"]).await;
    let client = Client::connect(&server.grpc()).await;
    let mut stream = client.downstream().await;
    let held = stream.get(get("orders", 10, 60_000)).await;
    assert_eq!(bodies(&held.messages), ["create"], "the others wait for their key");
}

/// Version 0.6.0 wrote this directory and its backup. The queue `kept` has the numbers up to 300. Log compaction has moved
/// the first 200 into a body file, one frame each.
#[tokio::test]
async fn a_directory_and_a_backup_of_format_7_are_served() {
    let directory = unpack("format-7");
    let backup = directory.path().join("backup");
    let restored = directory.path().join("restored");
    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", restored.to_str().unwrap()]).await, 0);

    let numbers: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    for data in [directory.path().join("data"), restored] {
        let mut server = Server::start_with(options(&data)).await;
        assert_eq!(bodies(&Client::connect(&server.grpc()).await.take("kept", 50).await), numbers[..50]);

        server.stop().await;
        printed(&kubemq(&["doctor", "--files-only", "--data", data.to_str().unwrap()]).await, 0);

        server.restart().await;
        assert_eq!(bodies(&Client::connect(&server.grpc()).await.take("kept", 250).await), numbers[50..]);
    }
}

/// Version 0.7.0 wrote this directory, with its 32-bit keys. The queue `orders` has a stored rule with `orderBy`. The
/// messages `a1` and `b1` are in the snapshot, and `a2` and `b2` in the log after it.
#[tokio::test]
async fn an_ordered_backlog_in_format_8_stays_ahead_of_new_messages_of_its_keys() {
    for rule in [json!({"orderBy": "tags.tenant"}), json!({"orderBy": "tags.tenant", "fairBy": "tags.tenant"})] {
        let directory = unpack("format-8-ordered");
        let mut server = Server::start_with(options(directory.path())).await;

        // This setting needs the newest protocol level, at which new messages get longer keys.
        set_rule([&server], "other", &json!({"lease": "1h"})).await;
        set_rule([&server], "orders", &rule).await;
        send_jobs(&server, "orders", &["a3", "b3", "a4", "b4"]).await;
        server.stop().await;
        server.restart().await;

        let mut worker = Worker::connect(&server, "orders").await;
        for number in 1..=4 {
            let first = worker.take_expected(&format!("a{number}")).await;
            let second = worker.take_expected(&format!("b{number}")).await;
            worker.assert_gets_nothing().await;

            worker.ack(&first).await;
            worker.ack(&second).await;
        }
    }
}
