//! Guarantee: in a three-node cluster, a node whose disk is corrupt or may have lost writes recovers without data loss
//! and without an operator. It fetches the missing data from its peers, and neither votes nor leads until it has.

use kubemq_tests::client::bodies;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::corruption::{CORRUPTED_MESSAGE, MESSAGES, body, files, flip, options, text};
use kubemq_tests::http::http_get;
use kubemq_tests::process::Options;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, wait_until};

fn all_bodies() -> Vec<String> {
    (1..=MESSAGES).map(body).collect()
}

/// Asserts that every message can be received unchanged from the given node.
async fn assert_all_intact(cluster: &Cluster, node: usize) {
    let client = Client::connect(&cluster.nodes[node].grpc()).await;
    let mut seen = Vec::new();
    while seen.len() < MESSAGES {
        let response = client.receive("q", 100, 10).await;
        assert!(!response.messages.is_empty(), "only {} of {MESSAGES} messages arrived", seen.len());
        seen.extend(bodies(&response.messages));
    }
    assert!(seen == all_bodies(), "the received messages differ from those sent");
}

/// Waits until a node reports the member as a healthy leader or follower, and returns the member's id.
async fn wait_for_healthy(cluster: &Cluster, observer: usize, subject: usize) -> String {
    let is_healthy = async || {
        let member = cluster.member(observer, subject)?;
        let votes = ["leader", "follower"].iter().any(|role| member["role"] == *role);
        (votes && member["ails"].is_null()).then(|| member["node"].as_str().unwrap().to_owned())
    };
    wait_until("a healthy voting member", WAIT_TIMEOUT, is_healthy).await
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_on_each_node_in_turn_is_repaired_from_peers() {
    let mut cluster = Cluster::start_with(&options()).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("q", all_bodies()).await;
    // Each node repairs the message before the next one loses it, so in the end every node has a repaired copy.
    for node in &cluster.nodes {
        let file = flip(node, &text(CORRUPTED_MESSAGE));
        node.wait_for_metric("kubemq_repaired_messages_total", |count| count >= 1.0).await;
        node.wait_until_in_service().await;
        assert!(node.metric("kubemq_damaged") == 0.0 && file.exists());
    }
    for node in &mut cluster.nodes {
        node.stop().await;
        node.restart().await;
    }
    assert_all_intact(&cluster, 1).await;
    for node in &cluster.nodes {
        assert!(node.metric("kubemq_damaged_messages_total") == 0.0, "no message was lost to corruption");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_that_finds_no_copy_starts_none_on_the_other_nodes() {
    let set = ["store.segmentSize=1MiB", "limits.tailCache=1MiB", "limits.scrub=0"];
    let arguments = set.into_iter().flat_map(|set| ["--set".to_owned(), set.to_owned()]).collect();
    let cluster = Cluster::start_with(&Options { arguments, ..options() }).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("q", [text(1) + &"x".repeat(200), text(2)]).await;
    // Push the messages out of every cache. The nodes take turns, so that none lags and is sent the log from disk.
    let padding = "p".repeat(100_000);
    for node in cluster.nodes.iter().cycle().take(24) {
        node.fill("other", &[padding.as_str()]).await;
    }
    for node in &cluster.nodes {
        flip(node, &text(1));
    }
    assert_eq!(bodies(&client.receive("q", 1, 30).await.messages), [text(2)]);
    cluster.nodes[0].wait_for_log("no other node has a copy").await;
    for node in &cluster.nodes[1..] {
        assert!(!node.log().contains("log segments are corrupt"), "{}", node.log());
    }
}

/// Returns a cluster whose second node is down and whose third node has started on corrupt files, a client of the first
/// node, and the third node's id.
async fn cluster_with_a_corrupt_node() -> (Cluster, Client, String) {
    let mut cluster = Cluster::start_with(&options()).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("q", all_bodies()).await;
    // Every start reads the newest segment in full.
    client.fill("other", ["<message 1000>"; 20].map(|text| format!("{text}{}", "x".repeat(200)))).await;
    // Corruption in the last write is indistinguishable from a crash, so write something after it.
    let is_caught_up = async || (cluster.member(0, 2)?["behind"] == 0).then_some(());
    wait_until("the node to catch up", WAIT_TIMEOUT, is_caught_up).await;
    client.fill("other", ["last"]).await;
    wait_until("the node to replicate the last message", WAIT_TIMEOUT, is_caught_up).await;
    let before = wait_for_healthy(&cluster, 0, 2).await;
    // The corrupt node leaves its files untouched as long as the other nodes have no quorum without it.
    cluster.nodes[2].kill();
    cluster.nodes[1].kill();
    let corrupt_file = flip(&cluster.nodes[2], &text(1000));
    cluster.nodes[2].launch();
    let reports_corruption = async || {
        let member = cluster.member(0, 2)?;
        member["ails"].as_str().filter(|problem| *problem == "its files are corrupt").map(drop)
    };
    wait_until("the peers to learn of the corruption", WAIT_TIMEOUT, reports_corruption).await;
    assert_eq!(http_get(&cluster.nodes[2].http(), "/ready").unwrap().0, 500);
    assert!(corrupt_file.exists());
    (cluster, client, before)
}

#[tokio::test(flavor = "multi_thread")]
async fn node_whose_files_are_readable_again_starts_on_them() {
    let (mut cluster, _client, before) = cluster_with_a_corrupt_node().await;
    flip(&cluster.nodes[2], &text(1000));
    cluster.nodes[2].wait_ready().await;
    assert_eq!(wait_for_healthy(&cluster, 0, 2).await, before);
    assert_all_intact(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_corrupt_files_waits_for_a_quorum_and_resyncs() {
    let (mut cluster, client, before) = cluster_with_a_corrupt_node().await;
    cluster.nodes[1].restart().await;
    cluster.nodes[2].wait_ready().await;
    assert_ne!(wait_for_healthy(&cluster, 0, 2).await, before, "the node rejoins with a new id");
    let quarantine_is_deleted = async || {
        let names = files(&cluster.nodes[2].data());
        (!names.iter().any(|path| path.to_string_lossy().contains("quarantine"))).then_some(())
    };
    wait_until("the quarantined files to be deleted after the resync", WAIT_TIMEOUT, quarantine_is_deleted).await;
    // Until the old member is removed, one more failure loses the quorum. The next write is committed after that
    // removal.
    let old_member_is_removed = async || (cluster.members(0)?.len() == 3).then_some(());
    wait_until("the old member to be removed", WAIT_TIMEOUT, old_member_is_removed).await;
    client.fill("other", ["behind the change"]).await;
    cluster.nodes[0].kill();
    assert_all_intact(&cluster, 2).await;
}

fn interval_sync_options() -> Options {
    Options::of(&["KUBEMQ_DURABILITY=interval", "STORE_FLUSH_INTERVAL_MILLISECONDS=60000"])
}

/// Simulates a power loss: kills the node and makes its `RUNNING` file name a different boot of the machine.
fn lose_power(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node].kill();
    std::fs::write(cluster.nodes[node].data().join("RUNNING"), "another boot of the machine").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn interval_sync_node_rejoins_with_a_new_id_after_power_loss() {
    let mut cluster = Cluster::start_with(&interval_sync_options()).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("q", all_bodies()).await;
    let before = wait_for_healthy(&cluster, 0, 2).await;
    cluster.nodes[2].kill();
    cluster.nodes[2].restart().await;
    assert_eq!(wait_for_healthy(&cluster, 0, 2).await, before, "only the process died, so the id stays");
    lose_power(&mut cluster, 2);
    cluster.nodes[2].restart().await;
    assert_ne!(
        wait_for_healthy(&cluster, 0, 2).await,
        before,
        "the node may have lost acknowledged writes, so it needs a new id"
    );
    cluster.nodes[0].kill();
    assert_all_intact(&cluster, 2).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn interval_sync_node_rejoins_with_a_new_id_after_a_failed_flush() {
    let disk = kubemq_tests::shim::failing_flush("log-flush", "ENOSPC");
    let mut cluster = Cluster::prepare(|_| Options { errors_expected: true, ..interval_sync_options() });
    let environment = &mut cluster.nodes[2].options().environment;
    environment.extend(disk.environment());
    environment.insert("STORE_FLUSH_INTERVAL_MILLISECONDS".to_owned(), "100".to_owned());
    cluster.start_all().await;
    Client::connect(&cluster.nodes[0].grpc()).await.fill("q", all_bodies()).await;
    let before = wait_for_healthy(&cluster, 0, 2).await;

    // Even an idle leader appends entries.
    disk.set(1);
    assert_eq!(cluster.nodes[2].wait_exit(WAIT_TIMEOUT).await.code(), Some(70));
    disk.set(0);
    cluster.nodes[2].restart().await;

    cluster.nodes[2].wait_for_log("a flush of the log failed while this node was running").await;
    assert_ne!(wait_for_healthy(&cluster, 0, 2).await, before, "the node has dropped writes that it acknowledged");
    cluster.nodes[0].kill();
    assert_all_intact(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_wide_power_loss_resumes_from_the_longest_log() {
    let mut cluster = Cluster::start_with(&interval_sync_options()).await;
    let before = [
        wait_for_healthy(&cluster, 0, 0).await,
        wait_for_healthy(&cluster, 0, 1).await,
        wait_for_healthy(&cluster, 0, 2).await,
    ];
    // One node lacks entries that the others have, as if those entries had reached only their disks.
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("q", all_bodies().into_iter().take(MESSAGES / 2)).await;
    lose_power(&mut cluster, 2);
    client.fill("q", all_bodies().into_iter().skip(MESSAGES / 2)).await;
    lose_power(&mut cluster, 1);
    lose_power(&mut cluster, 0);
    cluster.start_all().await;
    let after = [
        wait_for_healthy(&cluster, 0, 0).await,
        wait_for_healthy(&cluster, 0, 1).await,
        wait_for_healthy(&cluster, 0, 2).await,
    ];
    assert_eq!(after, before, "with no peer to resync from, the ids stay");
    assert_all_intact(&cluster, 2).await;
}
