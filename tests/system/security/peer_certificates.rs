//! Guarantee: nodes that authenticate each other with certificates reject any node whose certificate their CA did not
//! sign, log the reason, and load a new certificate without a restart.

use std::path::Path;
use std::process::Command;

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::http::http_get;
use kubemq_tests::process::{Options, binary, free_port};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, wait_until};

/// Creates a CA and a server certificate.
fn create(directory: &Path) {
    let made = Command::new(binary()).args(["tls", "create", "--directory"]).arg(directory).output().unwrap();
    assert!(made.status.success(), "{made:?}");
}

/// Returns the options of a node that uses the certificates in a directory.
fn options(directory: &Path) -> Options {
    let files =
        [("cluster.tls.cert=", "server.pem"), ("cluster.tls.key=", "server.key"), ("cluster.tls.ca=", "ca.pem")];
    let set = files.map(|(key, file)| format!("{key}{}", directory.join(file).display()));
    Options { arguments: set.into_iter().flat_map(|set| ["--set".to_owned(), set]).collect(), ..Options::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_is_rejected_until_it_has_a_certificate_from_the_cluster_ca() {
    let files = tempfile::tempdir().unwrap();
    let [ours, others] = ["ours", "others"].map(|name| files.path().join(name));
    create(&ours);
    create(&others);
    let cluster = Cluster::start_with(&options(&ours)).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("queue", ["secret"]).await;

    let (_reserved_port, port) = free_port();
    let mut outsider = Options { errors_expected: true, ..options(&others) };
    let peers = [cluster.peers.clone(), vec![format!("d=127.0.0.1:{port}")]].concat().join(",");
    outsider.arguments.extend(["--name", "d", "--peers", &peers].map(str::to_owned));
    let mut outsider = Server::start_without_waiting(outsider);
    let expected = "the nodes could not authenticate each other with certificates from the cluster's CA";
    let both_logged =
        async || (cluster.nodes[0].log().contains(expected) && outsider.log().contains(expected)).then_some(());
    wait_until("both sides to log the reason", WAIT_TIMEOUT, both_logged).await;
    assert_eq!(http_get(&outsider.http(), "/ready").unwrap().0, 500);
    let (_, status) = http_get(&cluster.nodes[0].http(), "/cluster").unwrap();
    assert!(!status.contains(&port.to_string()), "{status}");

    for file in ["ca.pem", "server.pem", "server.key"] {
        std::fs::copy(ours.join(file), others.join(file)).unwrap();
    }
    outsider.wait_ready().await;
    let client = Client::connect(&outsider.grpc()).await;
    assert_eq!(client.receive("queue", 1, 10).await.messages.len(), 1);

    // A new certificate without its key.
    create(&files.path().join("new"));
    std::fs::copy(files.path().join("new/server.pem"), others.join("server.pem")).unwrap();
    let expected = "Node d could not reload the node certificate";
    Api::of(&outsider).get_when("/overview", |overview| overview["problems"].to_string().contains(expected)).await;
}
