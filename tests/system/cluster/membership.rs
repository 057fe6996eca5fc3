//! Guarantee: members can move, join and leave, and the cluster reports what an operator should know about them.

use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::http::http_get;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::process::free_port;
use kubemq_tests::stored::from_first;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};

async fn wait_until_removed(node: &Server) {
    let is_removed = |(status, body): &(u16, String)| *status != 200 && body.contains("removed");
    wait_until("`/ready` to give the reason", WAIT_TIMEOUT, async || {
        http_get(&node.http(), "/ready").ok().filter(is_removed)
    })
    .await;
}

async fn wait_for_tolerated_failures(node: &Server, count: u32) {
    wait_until("the tolerated failures in the status and the metric", WAIT_TIMEOUT, async || {
        let status: serde_json::Value = serde_json::from_str(&http_get(&node.http(), "/cluster").ok()?.1).ok()?;
        let metric = node.metric("kubemq_cluster_tolerated_failures");
        (status["tolerated_failures"] == count && metric == f64::from(count)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_at_a_new_address_gets_entries_from_the_same_leader() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let (follower, (_reserved, port)) = ((leader + 1) % 3, free_port());
    cluster.peers[follower] = format!("{}=127.0.0.1:{port}", NAMES[follower]);
    let node = &mut cluster.nodes[follower];
    node.stop().await;
    node.options().set_peers(NAMES[follower], &cluster.peers);
    node.restart().await;
    cluster.nodes[leader].fill("work", &["moved"]).await;
    cluster.nodes[follower].wait_for_queue("work", &["moved"]).await;
    cluster.wait_until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_to_a_dead_node_is_rejected() {
    let mut cluster = Cluster::start().await;
    cluster.wait_until_healthy().await;
    let leader = cluster.leader().await;
    let dead = (leader + 1) % 3;
    cluster.nodes[dead].kill();
    let output = kubemq(&["cluster", "transfer", NAMES[dead], "--management", &cluster.nodes[leader].http()]).await;
    let text = printed(&output, 1);
    assert!(text.contains("the node does not respond"), "{text}");
    cluster.nodes[leader].fill("work", &["still writable"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_is_unready_and_says_why() {
    let mut cluster = Cluster::start().await;
    cluster.id().await;
    cluster.nodes[0].manage(&["cluster", "remove", "c"]).await;
    wait_until_removed(&cluster.nodes[2]).await;
    let address = cluster.peers[2].split_once('=').unwrap().1;
    cluster.nodes[0].manage(&["cluster", "add", address]).await;
    cluster.nodes[0].fill("work", &["added again"]).await;
    cluster.nodes[2].wait_for_queue("work", &["added again"]).await;

    cluster.nodes[1].stop().await;
    cluster.nodes[0].manage(&["cluster", "remove", "b"]).await;
    cluster.nodes[1].launch();
    wait_until_removed(&cluster.nodes[1]).await;
    assert_eq!(cluster.members(0).unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joined_by_itself_is_known_by_its_name() {
    let (cluster, (_reserved, port)) = (Cluster::start().await, free_port());
    let mut options = Options::default();
    options.set_peers("d", &[&cluster.peers[..], &[format!("d=127.0.0.1:{port}")]].concat());
    let mut fourth = Server::start_with(options).await;
    let is_listed = async || cluster.members(0)?.iter().any(|member| member["name"] == "d").then_some(());
    wait_until("the name of the fourth node", WAIT_TIMEOUT, is_listed).await;
    wait_for_tolerated_failures(&cluster.nodes[0], 1).await;
    fourth.kill();
    wait_for_tolerated_failures(&cluster.nodes[0], 0).await;
    assert!(cluster.nodes[0].manage(&["cluster", "status"]).await.contains("tolerates no further failure"));
    cluster.nodes[0].manage(&["cluster", "remove", "d"]).await;
    wait_for_tolerated_failures(&cluster.nodes[0], 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_takes_a_members_name_only_once_that_member_has_stopped() {
    let (mut cluster, (_reserved, port)) = (Cluster::start().await, free_port());
    cluster.nodes[0].manage(&["cluster", "transfer", "a"]).await;
    cluster.peers[1] = format!("b=127.0.0.1:{port}");
    let mut options = Options::default();
    options.set_peers("b", &cluster.peers);
    let mut successor = Server::start_without_waiting(options);
    let is_rejected =
        async || cluster.nodes.iter().any(|node| node.log().contains("called b is still running")).then_some(());
    wait_until("the leader to reject the node", WAIT_TIMEOUT, is_rejected).await;
    assert_eq!(cluster.members(0).unwrap().len(), 3);
    cluster.nodes[1].stop().await;
    successor.wait_ready().await;
    cluster.wait_until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_most_generous_retention_applies_and_the_difference_is_reported() {
    let options = |node: usize| {
        let environment = [("STORE_MAX_MESSAGES".to_owned(), if node == 0 { "5" } else { "20" }.to_owned())].into();
        Options { environment, ..Options::default() }
    };
    let cluster = Cluster::start_each(options).await;
    cluster.nodes[0].manage(&["cluster", "transfer", "a"]).await;
    let difference = "store.maxMessages differs between the nodes (a: 5, b: 20, c: 20)";
    cluster.nodes[0].wait_for_log(difference).await;
    let is_shown = async || cluster.nodes[1].manage(&["cluster", "status"]).await.contains(difference).then_some(());
    wait_until("the status to show the difference", WAIT_TIMEOUT, is_shown).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.store("history", 0..30).await;
    let first = wait_until("retention to run", WAIT_TIMEOUT, async || {
        let mut reader = client.read(from_first("history", &kubemq_tests::client::unique("reader"))).await;
        reader.sequences(1).await.pop().filter(|first| *first > 1)
    });
    assert!(first.await <= 11, "the last 20 events must be kept");
}
