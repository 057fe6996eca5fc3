//! Guarantee: a backup is deleted only by its own cluster's decision, and counts only if everything that it names exists.

use std::fs;
use std::path::Path;

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{copy_directory, kubemq, printed};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};
use serde_json::{Value, json};

use super::{offload, offloading_to, wait_until_owner};
use crate::cluster::health::wait_for_finding;
use crate::durability::older_formats::unpack;

fn url_of(directory: &Path) -> String {
    format!("file://{}", directory.display())
}

fn options(bucket: &Path, more: &[&str]) -> Options {
    let mut options = offloading_to(&url_of(bucket));
    options.set(more);
    options
}

/// Returns the ids of the manifests in a bucket, the oldest first.
fn listed(bucket: &Path) -> Vec<String> {
    let names = fs::read_dir(bucket.join("backups")).unwrap().map(|entry| entry.unwrap().file_name());
    let mut ids: Vec<String> =
        names.filter_map(|name| Some(name.to_str()?.strip_suffix(".json")?.to_owned())).collect();

    ids.sort();
    ids
}

/// Returns the id of the new backup.
async fn back_up(server: &Server) -> String {
    wait_until_owner(server).await;
    let output = kubemq(&["backup", "now", "--output", "json", "--management", &server.http()]).await;
    let backup: Value = serde_json::from_str(&printed(&output, 0)).unwrap();

    backup["id"].as_str().unwrap().to_owned()
}

async fn verify(bucket: &Path, id: &str) {
    printed(&kubemq(&["backup", "verify", &url_of(bucket), "--id", id]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_takes_a_request_and_the_largest_keep_applies() {
    let bucket = tempfile::tempdir().unwrap();
    let keeps = ["backup.keep=1", "backup.keep=3", "backup.keep=1"];
    let cluster = Cluster::start_each(|node| options(bucket.path(), &[keeps[node], "bucket.deleteDelay=0"])).await;
    let api = Api::of(&cluster.nodes[0]);
    api.get_when("/bucket", |status| status["nodesWithoutAccess"] == json!([])).await;
    if cluster.leader().await == 1 {
        cluster.nodes[0].manage(&["cluster", "transfer", "a"]).await;
    }
    assert!(api.get("/overview").await["backups"].is_null());

    let mut saved = Vec::new();
    for node in [0, 1, 2, 0] {
        saved.push(back_up(&cluster.nodes[node]).await);
    }

    let is_expired = async || (listed(bucket.path()) == saved[1..]).then_some(());
    wait_until("only the oldest backup to expire", WAIT_TIMEOUT, is_expired).await;
    assert_eq!(api.get("/overview").await["backups"]["last"]["id"], saved[3]);
    assert!(api.get("/audit?search=backup.request").await["items"][0].is_object());
    assert_eq!(api.problem("GET", "/backups/requests/99999999", &Value::Null).await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_broker_needs_an_adoption_and_only_an_operator_deletes_the_lost_ones_backups() {
    let bucket = tempfile::tempdir().unwrap();
    let mut server = Server::start_with(options(bucket.path(), &["backup.keep=1", "bucket.deleteDelay=0"])).await;
    offload(&server, "log").await;
    let real = back_up(&server).await;
    server.kill();
    server.lose_data();

    fs::remove_file(bucket.path().join("owner.json")).unwrap();
    server.restart().await;
    wait_for_finding(&server, "bucket_not_owned", "kubemq backup restore").await;
    assert_eq!(Api::of(&server).problem("POST", "/backups/requests", &Value::Null).await.0, 409);

    server.manage(&["bucket", "adopt", "--yes"]).await;
    back_up(&server).await;
    let own = back_up(&server).await;
    let is_expired = async || (listed(bucket.path()) == [real.as_str(), own.as_str()]).then_some(());
    wait_until("the broker's own backup to expire", WAIT_TIMEOUT, is_expired).await;
    server.manage(&["bucket", "check", "--delete-unknown", "--yes"]).await;
    verify(bucket.path(), &real).await;
    assert_eq!(Api::of(&server).get("/overview").await["backups"]["inherited"], 1);

    server.manage(&["backup", "delete", "--inherited", "--yes"]).await;
    assert_eq!(listed(bucket.path()), [own]);
    assert_eq!(fs::read_dir(bucket.path().join("backups/pieces")).unwrap().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_bucket_gets_a_backup_at_once_which_does_not_count_until_the_events_are_there() {
    let directory = tempfile::tempdir().unwrap();
    let old = directory.path().join("old");
    let new = directory.path().join("new");
    let mut server = Server::start_with(options(&old, &["backup.interval=24h"])).await;
    offload(&server, "log").await;
    back_up(&server).await;
    server.stop().await;

    *server.options() = Options { errors_expected: true, ..options(&new, &["backup.interval=24h"]) };
    server.restart().await;
    let adoption = kubemq(&["bucket", "adopt", "--yes", "--management", &server.http()]).await;
    assert!(printed(&adoption, 1).contains("lacks 1 object"));

    wait_for_finding(&server, "backup_incomplete", "offloaded objects are missing").await;
    wait_for_finding(&server, "objects_missing", "1 object").await;
    let api = Api::of(&server);
    assert!(api.get("/overview").await["backups"]["last"].is_null());
    assert_eq!(server.metric("kubemq_bucket_missing_objects"), 1.0);
    assert!(printed(&kubemq(&["backup", "now", "--management", &server.http()]).await, 1).contains("is incomplete"));

    copy_directory(&old.join("events"), &new.join("events"));
    verify(&new, &back_up(&server).await).await;
    api.get_when("/bucket", |status| status["missingObjects"] == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_bucket_that_lacks_the_last_objects_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let old = directory.path().join("old");
    let new = directory.path().join("new");
    let mut server = Server::start_with(options(&old, &[])).await;
    offload(&server, "first").await;
    copy_directory(&old, &new);
    offload(&server, "last").await;
    server.stop().await;

    *server.options() = Options { errors_expected: true, ..options(&new, &[]) };
    server.restart().await;
    wait_for_finding(&server, "objects_missing", "1 object").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_broker_finds_an_object_that_a_kept_backup_has_lost() {
    let bucket = tempfile::tempdir().unwrap();
    let mut server = Server::start_with(options(bucket.path(), &[])).await;
    offload(&server, "log").await;
    let broken = back_up(&server).await;
    Api::of(&server).ok("DELETE", "/channels/events_store/log", &Value::Null).await;
    server.stop().await;

    fs::remove_dir_all(bucket.path().join("events")).unwrap();
    server.restart().await;
    wait_for_finding(&server, "backup_incomplete", &broken).await;
    assert_eq!(server.metric("kubemq_scheduled_backups_incomplete"), 1.0);

    let api = Api::of(&server);
    api.get_when("/overview", |it| it["backups"]["last"]["id"].as_str() > Some(broken.as_str())).await;
    server.manage(&["backup", "delete", &broken, "--yes"]).await;
    assert_eq!(server.metric("kubemq_scheduled_backups_incomplete"), 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_backup_counts_once_the_broker_knows_that_its_object_is_lost() {
    let bucket = tempfile::tempdir().unwrap();
    let server = Server::start_with(Options { errors_expected: true, ..options(bucket.path(), &[]) }).await;
    offload(&server, "log").await;
    let earlier = [back_up(&server).await, back_up(&server).await];

    fs::remove_dir_all(bucket.path().join("events")).unwrap();
    printed(&kubemq(&["backup", "now", "--management", &server.http()]).await, 1);
    assert!(Api::of(&server).get("/overview").await["backups"]["last"].is_null());

    server.wait_for_metric("kubemq_scheduled_backups_incomplete", |count| count >= 3.0).await;
    assert!(earlier.iter().all(|id| listed(bucket.path()).contains(id)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_finds_a_lost_piece_and_the_pieces_of_no_backup() {
    let bucket = tempfile::tempdir().unwrap();
    let pieces = bucket.path().join("backups/pieces");
    let server = Server::start_with(options(bucket.path(), &[])).await;
    let id = back_up(&server).await;

    let piece = pieces.join(format!("{id}-00000000"));
    let stray = pieces.join("00000099-0000abcd-00000000");
    fs::copy(&piece, &stray).unwrap();
    server.manage(&["bucket", "check", "--delete-unknown", "--yes"]).await;
    assert!(piece.exists() && !stray.exists());

    fs::remove_file(piece).unwrap();
    let output = printed(&kubemq(&["bucket", "check", "--management", &server.http()]).await, 1);
    assert!(output.contains(&format!("backup {id} is incomplete")), "{output}");
}

/// Version 0.7.0 wrote this directory and its bucket with `backup.keep=2`. The channel `log` has one offloaded event.
/// As usual in that version, the record of the backups also has one that was deleted. The version saw no creation time
/// of the directory, so it does not count as a copy.
#[tokio::test(flavor = "multi_thread")]
async fn the_backups_of_format_8_restore_and_survive_the_upgrade() {
    let directory = unpack("format-8-bucket");
    let bucket = directory.path().join("bucket");
    let old = listed(&bucket);
    let upgraded = options(&bucket, &["backup.interval=1s", "backup.keep=2", "store.maxRetention=0"]);
    let server = Server::start_with(Options { data: Some(directory.path().join("data")), ..upgraded }).await;

    let first = back_up(&server).await;
    let is_expired = async || (!listed(&bucket).contains(&first)).then_some(());
    wait_until("a new backup to expire", WAIT_TIMEOUT, is_expired).await;
    assert_eq!(server.metric("kubemq_scheduled_backups_incomplete"), 0.0);
    assert_eq!(Api::of(&server).get("/overview").await["backups"]["inherited"], 0);

    for id in &old {
        verify(&bucket, id).await;
    }
    let mut drill = Server::prepare(options(&bucket, &["store.maxRetention=0"]));
    let data = drill.data();
    printed(
        &kubemq(&["backup", "restore", &url_of(&bucket), "--id", &old[0], "--data", data.to_str().unwrap()]).await,
        0,
    );
    drill.restart().await;
    drill.wait_for_queue("orders", &["one", "two"]).await;

    let client = kubemq_tests::Client::connect(&drill.grpc()).await;
    let event = client.read(kubemq_tests::stored::from_first("log", "reader")).await.next().await;
    assert_eq!(event.body.len(), 80_000);
}
