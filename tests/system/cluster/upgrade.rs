//! Guarantee: a cluster of the previous release is upgraded node by node under load, and loses nothing. An older
//! one is upgraded by a stop.

use std::path::PathBuf;

use kubemq_tests::cluster::{Cluster, NAMES, send_until, take_sent};
use kubemq_tests::http::http_get;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, wait_until};

fn previous_release() -> Options {
    let program = PathBuf::from(std::env::var_os("KUBEMQ_PREVIOUS").expect("KUBEMQ_PREVIOUS"));
    Options { program: Some(program), ..Options::default() }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of the previous release in KUBEMQ_PREVIOUS"]
async fn the_previous_release_is_upgraded_node_by_node() {
    let mut cluster = Cluster::start_with(&previous_release()).await;
    cluster.id().await;
    cluster.nodes[0].fill("kept", &["from before"]).await;

    for (node, name) in NAMES.into_iter().enumerate() {
        assert_eq!(cluster.status(0).unwrap()["protocol"], 8);
        // Both versions get to lead nodes of the other.
        let client = Client::connect(&cluster.nodes[(node + 1) % 3].grpc()).await;
        let upgrade = async {
            cluster.nodes[node].stop().await;
            cluster.nodes[node].options().program = None;
            cluster.nodes[node].restart().await;
            cluster.wait_until_healthy().await;
            cluster.nodes[node].manage(&["cluster", "transfer", name]).await;
        };
        let (count, _) = send_until(&client, upgrade).await;
        take_sent(&client, count).await;
    }

    wait_until("the new protocol version", WAIT_TIMEOUT, async || {
        (cluster.status(0).unwrap()["protocol"] == 9).then_some(())
    })
    .await;

    let id = cluster.id().await;
    cluster.stop_all().await;
    cluster.start_all().await;
    assert_eq!((cluster.id().await, &cluster.status(0).unwrap()["protocol"]), (id, &9.into()));
    for node in &cluster.nodes {
        node.wait_for_queue("kept", &["from before"]).await;
        assert!(!node.log().contains("quarantine"), "no node may have resynced: {}", node.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of the previous release in KUBEMQ_PREVIOUS"]
async fn either_version_leads_a_mixed_cluster_and_is_replaced() {
    for old_nodes in [1, 2] {
        let options = |node| if node < old_nodes { previous_release() } else { Options::default() };
        let mut cluster = Cluster::start_each(options).await;
        let client = Client::connect(&cluster.nodes[1].grpc()).await;

        let failovers = async {
            for (leader, is_killed) in [(0, true), (2, true), (0, false), (2, false)] {
                cluster.wait_until_healthy().await;
                if cluster.leader().await != leader {
                    cluster.nodes[leader].manage(&["cluster", "transfer", NAMES[leader]]).await;
                }
                client.fill("probe", ["under this leader"]).await;

                if is_killed {
                    cluster.nodes[leader].kill();
                } else {
                    cluster.nodes[leader].stop().await;
                }
                client.fill("probe", ["under the next"]).await;
                cluster.nodes[leader].restart().await;
            }
        };

        let (count, _) = send_until(&client, failovers).await;
        take_sent(&client, count).await;
    }
}

/// With this setting, the previous release acts like the one before it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of the previous release in KUBEMQ_PREVIOUS"]
async fn an_older_cluster_names_the_remedy_and_is_upgraded_by_a_stop() {
    const REMEDY: &str = "stop all nodes and start the new program";
    let environment = [("CLUSTER_PROTOCOL".to_owned(), "7".to_owned())].into();
    let mut cluster = Cluster::start_with(&Options { environment, ..previous_release() }).await;
    cluster.nodes[0].fill("kept", &["from before"]).await;
    let upgrade = |cluster: &mut Cluster, node: usize| {
        cluster.nodes[node].options().program = None;
        cluster.nodes[node].options().environment.remove("CLUSTER_PROTOCOL");
        cluster.nodes[node].launch();
    };

    cluster.nodes[2].stop().await;
    upgrade(&mut cluster, 2);
    wait_until("the remedy on both sides", WAIT_TIMEOUT, async || {
        let (_, reason) = http_get(&cluster.nodes[2].http(), "/ready").ok()?;
        let seen = cluster.member(0, 2)?.to_string();
        (reason.contains(REMEDY) && seen.contains(REMEDY)).then_some(())
    })
    .await;
    cluster.nodes[0].fill("kept", &["meanwhile"]).await;

    cluster.nodes[0].stop().await;
    cluster.nodes[1].stop().await;
    for node in 0..2 {
        upgrade(&mut cluster, node);
        cluster.nodes[node].wait_ready().await;
        cluster.nodes[node].wait_for_queue("kept", &["from before", "meanwhile"]).await;
    }
    wait_until("the new protocol version", WAIT_TIMEOUT, async || cluster.status(0).filter(|it| it["protocol"] == 9))
        .await;
}
