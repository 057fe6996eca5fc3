//! Copies, holds and wrong URLs.

use std::fs;

use kubemq_tests::Server;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::operator::copy_directory;
use serde_json::{Value, json};

use super::{assert_readable, failed_check, in_directory, offload, wait_until_owner};
use crate::cluster::health::wait_for_finding;

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_copied_directory_reads_the_objects_and_deletes_them_only_after_an_adoption() {
    let bucket = tempfile::tempdir().unwrap();
    let count_objects = || fs::read_dir(bucket.path().join("events")).unwrap().count();
    let mut original = Server::start_with(in_directory(bucket.path())).await;
    offload(&original, "log").await;
    original.stop().await;

    let mut copy = Server::prepare(in_directory(bucket.path()));
    copy.options().set(&["bucket.deleteDelay=0"]);
    copy_directory(&original.data(), &copy.data());
    copy.restart().await;
    Api::of(&copy).get_when("/audit?search=cluster.hold", |page| page["items"][0].is_object()).await;
    copy.manage(&["cluster", "resume"]).await;
    wait_for_finding(&copy, "bucket_not_owned", "copied").await;
    assert_readable(&copy, "log").await;

    let api = Api::of(&copy);
    api.call("DELETE", "/channels/events_store/log", &Value::Null).await;
    assert_eq!(copy.metric("kubemq_bucket_retired_objects"), 1.0);
    assert_eq!(api.problem("POST", "/bucket/check", &json!({"deleteUnknown": true})).await.0, 409);

    original.restart().await;
    offload(&original, "later").await;
    assert_readable(&original, "log").await;
    assert_eq!(count_objects(), 2);

    copy.manage(&["bucket", "adopt", "--yes"]).await;
    api.get_when("/bucket", |status| status["retiredObjects"] == 0).await;
    assert_eq!(count_objects(), 1);
    assert_eq!(api.get("/audit?search=bucket.adopt").await["items"][0]["details"]["owned"], true);
    assert!(failed_check(&original).await.contains("another cluster"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_a_lost_marker_and_another_clusters_bucket_each_need_an_adoption() {
    let bucket = tempfile::tempdir().unwrap();
    let mut server = Server::start_with(in_directory(bucket.path())).await;
    wait_until_owner(&server).await;

    let mut other = Server::start_with(in_directory(bucket.path())).await;
    wait_for_finding(&other, "bucket_not_owned", "another cluster").await;
    other.stop().await;

    fs::remove_file(bucket.path().join("owner.json")).unwrap();
    assert!(failed_check(&server).await.contains("lacks this cluster's marker"));
    assert_eq!(Api::of(&server).ok("POST", "/bucket/adopt", &Value::Null).await["owned"], true);

    server.stop().await;
    server.options().set(&["cluster.hold=true"]);
    server.restart().await;
    let api = Api::of(&server);
    api.get_when("/audit?search=cluster.hold", |page| page["items"][0].is_object()).await;

    server.manage(&["cluster", "resume"]).await;
    wait_for_finding(&server, "bucket_not_owned", "put on hold").await;
    assert_eq!(api.ok("POST", "/bucket/adopt", &Value::Null).await["owned"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_shared_mount_is_named_and_ownership_survives_a_failover() {
    let directory = tempfile::tempdir().unwrap();
    let mounts = NAMES.map(|name| directory.path().join(name));
    let mut cluster = Cluster::start_each(|node| in_directory(&mounts[node])).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;

    let count_without_access = |status: &Value| status["nodesWithoutAccess"].as_array().map(Vec::len);
    let api = Api::of(&cluster.nodes[follower]);
    let status = api.get_when("/bucket", |status| count_without_access(status) == Some(2)).await;
    wait_for_finding(&cluster.nodes[leader], "bucket_not_owned", "check bucket.url and the mount").await;

    let shared = mounts.iter().find(|mount| mount.exists()).unwrap();
    for name in status["nodesWithoutAccess"].as_array().unwrap() {
        std::os::unix::fs::symlink(shared, directory.path().join(name.as_str().unwrap())).unwrap();
    }
    api.get_when("/bucket", |status| count_without_access(status) == Some(0)).await;

    cluster.nodes[leader].stop().await;
    offload(&cluster.nodes[follower], "log").await;
    cluster.nodes[follower].manage(&["bucket", "check"]).await;
}
