//! Which cluster a node joins, and how its peers reach it.

use std::net::TcpStream;

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::process::free_port;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};

use super::start;

#[tokio::test(flavor = "multi_thread")]
async fn nodes_join_with_secrets_from_files_and_keep_to_their_cluster_name() {
    let files = ["the secret that has leaked", "the secret that replaces it"].map(|secret| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, secret).unwrap();
        file
    });
    let new = format!("cluster.secretFile={}", files[1].path().display());
    let old = format!("cluster.secondarySecretFile={}", files[0].path().display());
    let mut cluster = Cluster::start_each(|node| match node {
        0 => Options::of(&["cluster.name=east", "CLUSTER_SECRET=the secret that has leaked"]),
        _ => Options::of(&["cluster.name=east", &new, &old]),
    })
    .await;

    cluster.nodes[0].kill();
    let mut renamed = Options::of(&["cluster.name=west"]);
    renamed.set_peers("a", &cluster.peers);
    renamed.data = Some(cluster.nodes[0].data());
    let failure = Server::expect_startup_failure(renamed).await;
    assert!(failure.output.contains("belongs to a node of the cluster east"), "{failure:?}");
}

#[tokio::test]
async fn a_node_with_peers_runs_standalone_if_the_cluster_is_disabled() {
    let peers = Cluster::prepare(|_| Options::of(&[]));
    let server = start(&["host=a", &format!("cluster.peers={}", peers.peers.join(",")), "cluster.enable=false"]).await;

    assert_eq!(Api::of(&server).get("/cluster").await["standalone"], true);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_node_with_a_host_name_listens_without_a_secret_only_if_that_is_allowed() {
    let (_listed, listed_port) = free_port();
    let (_reserved, port) = free_port();
    let peers = format!("cluster.peers=a=a.localhost:{listed_port}");
    let settings = ["host=a", &peers, &format!("cluster.port={port}"), "cluster.bindAddress=127.0.0.2"];

    let failure = Server::expect_startup_failure(Options::of(&settings)).await;
    assert!(failure.output.contains("cluster.insecure"), "{failure:?}");

    let _server = Server::start_without_waiting(Options::of(&[&settings[..], &["cluster.insecure=true"]].concat()));
    wait_until("the peer port", WAIT_TIMEOUT, async || TcpStream::connect(("127.0.0.2", port)).ok()).await;
    TcpStream::connect(("127.0.0.1", port)).expect_err("it listens on one address");
}

#[tokio::test]
async fn a_node_starts_on_hold() {
    let server = start(&["cluster.hold=true"]).await;

    Api::of(&server).get_when("/cluster", |cluster| cluster["onHold"] == true).await;
}
