//! Nodes that are configured as the Helm chart configures its pods.

use kubemq_tests::http::http_get;
use kubemq_tests::process::{Options, free_port};
use kubemq_tests::{Client, Server};

/// Returns the options of the only pod of a StatefulSet, without a secret.
fn only_pod(port: u16) -> Options {
    let routes = format!("CLUSTER_ROUTES=localhost:{port}");
    Options::of(&["KUBEMQ_HOST=mq-0", &routes, "CLUSTER_BIND_ADDRESS=127.0.0.1", "CLUSTER_SIZE=1"])
}

#[tokio::test]
async fn a_single_pod_founds_a_cluster_and_listens_for_peers() {
    let (_reserved_port, port) = free_port();
    let mut options = only_pod(port);
    let failure = Server::expect_startup_failure(options.clone()).await;
    assert!(failure.status.code() == Some(1) && failure.output.contains("CLUSTER_SECRET"), "{failure:?}");

    options.environment.insert("CLUSTER_SECRET".to_owned(), "the secret of the pods".to_owned());
    let mut server = Server::start_with(options).await;
    Client::connect(&server.grpc()).await.fill("q", ["kept"]).await;
    server.kill();
    server.restart().await;
    assert_eq!(Client::connect(&server.grpc()).await.take("q", 1).await[0].body, "kept");
    let (_, status) = http_get(&server.http(), "/cluster").unwrap();
    assert!(status.contains(&format!("mq-0.localhost:{port}")), "{status}");
    std::net::TcpListener::bind(("127.0.0.1", port)).expect_err("the node listens on its peer port");
}

#[tokio::test]
async fn pods_without_a_secret_do_not_start_and_name_the_upgrade_step() {
    let (_reserved_port, port) = free_port();
    let mut options = only_pod(port);
    options.environment.insert("CLUSTER_SIZE".to_owned(), "3".to_owned());

    let failure = Server::expect_startup_failure(options).await;

    let step = r#"set CLUSTER_SECONDARY_SECRET to "the cluster with the name kubemq""#;
    assert!(failure.output.contains(step), "{failure:?}");
}
