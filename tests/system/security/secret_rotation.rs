//! Guarantee: two rolling restarts replace the cluster secret while sends continue, and the old one is then rejected.

use kubemq_tests::Client;
use kubemq_tests::cluster::{Cluster, send_until, take_sent};
use kubemq_tests::process::Options;

/// What pods without a secret used up to version 0.7.0. Their upgrade is a rotation away from it.
const OLD: &str = "the cluster with the name kubemq";
const NEW: &str = "the secret that replaces it";

fn set_secrets(options: &mut Options, secrets: &[&str]) {
    let names = ["CLUSTER_SECRET", "CLUSTER_SECONDARY_SECRET"];
    options.environment = names.into_iter().zip(secrets).map(|(name, text)| (name.into(), (*text).into())).collect();
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_is_rotated_under_load() {
    let mut options = Options::default();
    set_secrets(&mut options, &[OLD]);
    let mut cluster = Cluster::start_with(&options).await;
    for secrets in [&[NEW, OLD][..], &[NEW]] {
        for node in 0..3 {
            let client = Client::connect(&cluster.nodes[(node + 1) % 3].grpc()).await;
            let restart = async {
                cluster.nodes[node].stop().await;
                set_secrets(cluster.nodes[node].options(), secrets);
                cluster.nodes[node].restart().await;
            };
            let (sent, _) = send_until(&client, Box::pin(restart)).await;
            take_sent(&Client::connect(&cluster.nodes[node].grpc()).await, sent).await;
        }
    }
    let rejection = "the nodes could not authenticate each other with the cluster secret";
    assert!(cluster.nodes.iter().all(|node| !node.log().contains(rejection)));

    let node = &mut cluster.nodes[0];
    node.stop().await;
    set_secrets(node.options(), &[OLD]);
    node.launch();
    node.wait_for_log(rejection).await;
    assert!(node.ready().is_none());
}
