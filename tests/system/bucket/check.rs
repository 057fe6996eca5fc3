//! `kubemq bucket check`, and the figures of offloaded events.

use std::fs;

use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::{Options, Server};
use serde_json::json;

use super::{assert_readable, failed_check, in_directory, offload};
use crate::cluster::health::wait_for_finding;

/// apache/pulsar#17516: offloaded data was missing, and nothing said so.
#[tokio::test(flavor = "multi_thread")]
async fn a_check_finds_missing_and_cut_objects_and_deletes_only_unknown_ones() {
    let bucket = tempfile::tempdir().unwrap();
    let mut server = Server::start_with(in_directory(bucket.path())).await;
    let api = Api::of(&server);
    offload(&server, "log").await;

    let folder = bucket.path().join("events");
    let object = fs::read_dir(&folder).unwrap().next().unwrap().unwrap().path();
    let content = fs::read(&object).unwrap();
    assert_eq!(api.get("/overview").await["totals"]["offloadedBytes"], content.len());
    assert_eq!(server.metric("kubemq_events_offloaded_bytes"), content.len() as f64);
    assert!(server.metric("kubemq_bucket_transferred_bytes_total") > 2.0 * content.len() as f64);
    assert_eq!(server.metric("kubemq_bucket_owned"), 1.0);

    let unknown = "0000000000000001-0000000000000002";
    fs::write(folder.join(unknown), "left over").unwrap();
    fs::write(folder.join("notes.txt"), "another program's").unwrap();
    assert!(server.manage(&["bucket", "check"]).await.contains(unknown));
    assert!(folder.join(unknown).exists());

    server.manage(&["bucket", "check", "--delete-unknown", "--yes"]).await;
    assert!(!folder.join(unknown).exists() && folder.join("notes.txt").exists());
    assert_eq!(api.get("/audit?search=bucket.check").await["items"][0]["details"]["deleteUnknown"], true);
    assert_readable(&server, "log").await;

    fs::write(&object, &content[..100]).unwrap();
    let faulty = &api.ok("POST", "/bucket/check", &json!({})).await["faulty"][0];
    assert_eq!(json!([faulty["channel"], faulty["nextSequence"], faulty["actualBytes"]]), json!(["log", 2, 100]));

    fs::remove_file(&object).unwrap();
    assert!(failed_check(&server).await.contains(object.file_name().unwrap().to_str().unwrap()));

    server.stop().await;
    *server.options() = Options::default();
    server.restart().await;
    wait_for_finding(&server, "bucket_failing", "bucket.url is not set").await;
    assert_eq!(server.metric("kubemq_bucket_problem"), 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_object_is_reported_once_a_reader_meets_it() {
    let bucket = tempfile::tempdir().unwrap();
    let mut server = Server::start_with(in_directory(bucket.path())).await;
    offload(&server, "log").await;
    server.stop().await;

    let object = fs::read_dir(bucket.path().join("events")).unwrap().next().unwrap().unwrap().path();
    let name = object.file_name().unwrap().to_str().unwrap();
    let mut content = fs::read(&object).unwrap();
    content[1000] ^= 1;
    fs::write(&object, content).unwrap();

    server.restart().await;
    let export = kubemq(&["events_store", "export", "log", "--management", &server.http()]).await;
    assert!(printed(&export, 1).contains(name));

    wait_for_finding(&server, "bucket_failing", name).await;
    assert_eq!(server.metric("kubemq_bucket_problem"), 1.0);
    assert!(failed_check(&server).await.contains("the object is corrupt"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_clients_while_its_bucket_is_broken_and_claims_it_later() {
    let bucket = tempfile::tempdir().unwrap();
    let obstacle = bucket.path().join(".partial");
    fs::write(&obstacle, "this is no folder, so every write fails").unwrap();

    let server = Server::start_with(in_directory(bucket.path())).await;
    server.fill("q", &["a"]).await;
    wait_for_finding(&server, "bucket_failing", ".partial").await;
    assert!(failed_check(&server).await.contains("a put request failed"));
    assert!(server.metric("kubemq_bucket_request_failures_total") > 0.0);

    fs::remove_file(&obstacle).unwrap();
    super::wait_until_owner(&server).await;
    assert_eq!(server.metric("kubemq_bucket_problem"), 0.0);
}
