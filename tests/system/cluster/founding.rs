//! Guarantee: once a node of a new cluster is ready, every feature works there.

use futures_util::future::join_all;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::shim::slow_disk;
use kubemq_tests::{Options, Server};
use serde_json::json;

/// Long enough for a request to overtake the write that enables the features.
const FLUSH_MILLIS: i64 = 100;

#[tokio::test(flavor = "multi_thread")]
async fn each_node_accepts_a_rule_as_soon_as_it_is_ready() {
    let disk = slow_disk();
    disk.set(FLUSH_MILLIS);
    let mut cluster = Cluster::prepare(|_| Options { environment: disk.environment(), ..Options::default() });

    let start_and_create_rule = async |(node, name): (&mut Server, &str)| {
        node.launch();
        node.wait_ready().await;

        let rule = json!({"spec": {"processingTimeout": "1s"}});
        Api::of(node).ok("PUT", &format!("/rules/queues/{name}"), &rule).await;
    };
    join_all(cluster.nodes.iter_mut().zip(NAMES).map(start_and_create_rule)).await;
}
