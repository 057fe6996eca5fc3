//! Guarantee: the runbooks of the manual work. Each test runs the commands of a section, and does what its text says.

use std::path::Path;
use std::process::Command;

use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::http::http_get;
use kubemq_tests::manual::examples;
use kubemq_tests::operator::{copy_directory, kubemq, printed};
use kubemq_tests::process::{binary, free_port};
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime};
use kubemq_tests::{Options, Server, wait_until};

const PAGE: &str = include_str!("../../../deploy/manual/runbooks.md");

/// Runs a section's code block with this number on the machine of `node`, and returns all that it printed.
async fn run(section: &str, number: usize, node: &Server, backups: &Path) -> String {
    let text = PAGE.split("\n## ").find(|text| text.starts_with(section)).unwrap();
    let data = node.data().display().to_string();
    let block = examples(text, "sh")[number]
        .replace("/var/backups/kubemq", backups.to_str().unwrap())
        .replace("/var/lib/kubemq", &data)
        .replace("/tmp/drill", &data);
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", &block]).current_dir(backups);
    command.env("PATH", path).env("KUBEMQ_MANAGEMENT", node.http()).env("KUBEMQ_ADDRESS", node.grpc());
    printed(&runtime().tasks.spawn_blocking("runbook", move || command.output().unwrap()).await.unwrap(), 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn back_up_drill_and_restore() {
    let backups = tempfile::tempdir().unwrap();
    let backups = backups.path();
    let mut cluster = Cluster::start().await;
    let former_id = cluster.id().await;
    cluster.nodes[0].fill("orders", &["one", "two"]).await;
    let follower = &cluster.nodes[(cluster.leader().await + 1) % 3];
    run("Back up", 0, follower, backups).await;
    assert!(follower.metric("kubemq_backup_last_success_timestamp_seconds") > 0.0);
    follower.fill("orders", &["after the backup"]).await;

    let binding = "[{name: out, source: {kind: kubemq.queue, properties: {channel: orders}}, \
                   target: {kind: kubemq.queue, properties: {channel: shipped}}}]";
    let mut drill = Server::prepare(Options::of(&[&format!("KUBEMQ_BINDINGS={binding}")]));
    run("Drill", 0, &drill, backups).await;
    drill.restart().await;
    let is_held = async || drill.manage(&["bindings", "list"]).await.contains("on hold").then_some(());
    wait_until("the binding to be on hold", WAIT_TIMEOUT, is_held).await;
    let tried = printed(&kubemq(&["bindings", "try", "out", "{}", "--management", &drill.http()]).await, 1);
    assert!(tried.contains("binding out is idle: the broker is on hold"), "{tried}");
    drill.wait_for_queue("orders", &["one", "two"]).await;
    drill.manage(&["cluster", "resume"]).await;
    drill.wait_for_queue("shipped", &["one", "two"]).await;
    cluster.nodes[0].wait_for_queue("orders", &["one", "two", "after the backup"]).await;

    cluster.stop_all().await;
    cluster.nodes.iter().for_each(Server::lose_data);
    run("Restore", 0, &cluster.nodes[1], backups).await;
    cluster.start_all().await;
    cluster.wait_until_healthy().await;
    assert_ne!(cluster.id().await, former_id);
    assert_eq!(cluster.nodes[0].metric("kubemq_on_hold"), 1.0);
    let output = run("Restore", 1, &cluster.nodes[0], backups).await;
    assert!(output.contains("on hold") && output.contains("resumed"), "{output}");
    for node in &cluster.nodes {
        node.wait_for_queue("orders", &["one", "two"]).await;
        assert_eq!(node.metric("kubemq_on_hold"), 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_from_a_lost_majority() {
    let (mut cluster, scratch) = (Cluster::start().await, tempfile::tempdir().unwrap());
    let former_id = cluster.id().await;
    cluster.nodes[2].fill("orders", &["one", "two"]).await;
    cluster.nodes[2].stop().await;
    cluster.nodes[0].fill("other", &["proves that there is a leader"]).await;
    let data = cluster.nodes[2].data();
    let refusal = printed(&kubemq(&["cluster", "recover", "--yes", "--data", data.to_str().unwrap()]).await, 1);
    assert!(refusal.contains("has a leader") && refusal.contains("nothing was changed"), "{refusal}");

    cluster.nodes[..2].iter_mut().for_each(Server::kill);
    cluster.nodes[0].lose_data();
    run("Recover", 0, &cluster.nodes[2], scratch.path()).await;
    cluster.nodes[2].launch();
    cluster.nodes[0].restart().await;
    cluster.nodes[0].wait_for_queue("orders", &["one", "two"]).await;
    // A former member is kept out until its directory is emptied.
    cluster.nodes[1].launch();
    assert_eq!(cluster.nodes[1].wait_exit(WAIT_TIMEOUT).await.code(), Some(1));
    cluster.nodes[1].lose_data();
    cluster.nodes[1].restart().await;
    cluster.wait_until_healthy().await;
    assert_ne!(cluster.id().await, former_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_from_a_replica_that_the_voters_do_not_list() {
    let mut cluster = Cluster::start().await;
    let scratch = tempfile::tempdir().unwrap();
    let (_reserved, port) = free_port();
    let mut options = Options::default();
    options.environment.insert("CLUSTER_REPLICA".to_owned(), "true".to_owned());
    options.set_peers("r", &[&cluster.peers[..], &[format!("r=127.0.0.1:{port}")]].concat());
    let mut replica = Server::start_with(options).await;
    replica.fill("orders", &["one", "two"]).await;
    replica.wait_for_queue("orders", &["one", "two"]).await;
    replica.stop().await;
    cluster.nodes.iter_mut().for_each(Server::kill);
    cluster.nodes.iter().for_each(Server::lose_data);

    run("Recover", 0, &replica, scratch.path()).await;
    replica.restart().await;
    cluster.start_all().await;
    for node in cluster.nodes.iter().chain([&replica]) {
        node.wait_for_queue("orders", &["one", "two"]).await;
    }
    let is_replica = |member: &serde_json::Value| member["name"] == "r" && member["role"] == "replica";
    let is_a_replica = async || cluster.members(0)?.iter().any(is_replica).then_some(());
    wait_until("the survivor to be a replica again", WAIT_TIMEOUT, is_a_replica).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn start_a_copy_on_hold() {
    let mut original = Cluster::start().await;
    original.nodes[0].fill("orders", &["one"]).await;
    original.stop_all().await;
    let binding = "[{name: out, source: {kind: kubemq.queue, properties: {channel: orders}}, \
                   target: {kind: kubemq.queue, properties: {channel: shipped}}}]";
    let options =
        Options { arguments: vec!["--hold".to_owned()], ..Options::of(&[&format!("KUBEMQ_BINDINGS={binding}")]) };
    let mut copy = Cluster::prepare(|_| options.clone());
    original.nodes.iter().zip(&copy.nodes).for_each(|(from, to)| copy_directory(&from.data(), &to.data()));
    copy.start_all().await;
    for node in &copy.nodes {
        let is_held = async || node.manage(&["bindings", "list"]).await.contains("on hold").then_some(());
        wait_until("the binding to be on hold", WAIT_TIMEOUT, is_held).await;
    }

    // The hold is stored, so it outlasts the flag.
    copy.stop_all().await;
    copy.nodes.iter_mut().for_each(|node| node.options().arguments.retain(|argument| argument != "--hold"));
    copy.start_all().await;
    copy.nodes[0].wait_for_queue("orders", &["one"]).await;
    assert_eq!(copy.nodes[0].metric("kubemq_on_hold"), 1.0);
    copy.nodes[1].manage(&["cluster", "resume"]).await;
    copy.nodes[2].wait_for_queue("shipped", &["one"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_all_nodes() {
    let (mut cluster, scratch) = (Cluster::start().await, tempfile::tempdir().unwrap());
    cluster.nodes[0].fill("orders", &["one"]).await;
    cluster.stop_all().await;
    let (_reserved, ports): (Vec<_>, Vec<u16>) = NAMES.iter().map(|_| free_port()).unzip();
    cluster.peers = NAMES.iter().zip(&ports).map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
    NAMES.iter().zip(&mut cluster.nodes).for_each(|(name, node)| node.options().set_peers(name, &cluster.peers));
    cluster.start_all().await;
    cluster.wait_until_healthy().await;
    assert!(run("Move", 0, &cluster.nodes[0], scratch.path()).await.contains(&ports[2].to_string()));
    cluster.nodes[2].wait_for_queue("orders", &["one"]).await;

    // It might be a clone of the volumes.
    wait_for_stored_hold(&cluster.nodes[0]).await;
    cluster.nodes[0].manage(&["cluster", "resume"]).await;
}

async fn wait_for_stored_hold(server: &Server) {
    kubemq_tests::api::Api::of(server)
        .get_when("/audit?search=cluster.hold", |page| page["items"][0].is_object())
        .await;
}

/// Replaces a stopped node's data directory by a copy of it.
#[cfg(target_os = "linux")]
fn move_by_copying(server: &Server) {
    let old = server.data().with_extension("old");
    std::fs::rename(server.data(), &old).unwrap();
    copy_directory(&old, &server.data());
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_copied_directory_starts_on_hold_once_and_a_renamed_one_does_not() {
    let mut server = Server::start().await;
    server.fill("payments", &["one"]).await;
    server.stop().await;

    let renamed = server.data().with_extension("renamed");
    std::fs::rename(server.data(), &renamed).unwrap();
    server.options().data = Some(renamed);
    server.restart().await;
    assert_eq!(server.metric("kubemq_on_hold"), 0.0);
    server.stop().await;

    let binding = "[{name: out, source: {kind: kubemq.queue, properties: {channel: payments}}, \
                   target: {kind: kubemq.queue, properties: {channel: paid}}}]";
    server.options().environment.insert("KUBEMQ_BINDINGS".to_owned(), binding.to_owned());
    move_by_copying(&server);
    server.restart().await;
    wait_for_stored_hold(&server).await;
    let is_held = async || server.manage(&["bindings", "list"]).await.contains("on hold").then_some(());
    wait_until("the binding to be on hold", WAIT_TIMEOUT, is_held).await;
    server.wait_for_queue("payments", &["one"]).await;

    server.manage(&["cluster", "resume"]).await;
    server.wait_for_queue("paid", &["one"]).await;
    server.stop().await;
    server.restart().await;
    assert_eq!(server.metric("kubemq_on_hold"), 0.0);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_moves_to_another_disk_does_not_put_its_cluster_on_hold() {
    let mut cluster = Cluster::start().await;
    let follower = (cluster.leader().await + 1) % 3;
    cluster.nodes[follower].stop().await;

    move_by_copying(&cluster.nodes[follower]);
    cluster.nodes[follower].restart().await;
    let is_active = async || cluster.nodes.iter().all(|node| node.metric("kubemq_on_hold") == 0.0).then_some(());
    wait_until("the node to end its own hold", WAIT_TIMEOUT, is_active).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn grow_and_shrink() {
    let (mut cluster, scratch) = (Cluster::prepare(|_| Options::default()), tempfile::tempdir().unwrap());
    let first = &mut cluster.nodes[0];
    first.options().clear_peers();
    first.restart().await;
    first.fill("orders", &["one"]).await;
    first.stop().await;
    first.options().set_peers("a", &cluster.peers);
    cluster.start_all().await;
    cluster.wait_until_healthy().await;
    assert!(run("Grow", 0, &cluster.nodes[0], scratch.path()).await.contains("tolerates 1 more failure"));

    // Each removal then hits the leader or a cluster that has just changed it.
    cluster.nodes[0].manage(&["cluster", "transfer", "c"]).await;
    run("Shrink", 0, &cluster.nodes[0], scratch.path()).await;
    cluster.stop_all().await;
    let first = &mut cluster.nodes[0];
    first.options().clear_peers();
    first.restart().await;
    first.fill("orders", &["two"]).await;
    first.wait_for_queue("orders", &["one", "two"]).await;
    assert_eq!(http_get(&first.http(), "/cluster").unwrap().0, 404, "the node must be standalone again");
}
