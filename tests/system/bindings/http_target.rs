//! Guarantee: an `http` target sends its credentials only to hosts that the operator named.

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::{Options, Server};
use serde_json::{Value, json};

use super::endpoint;

#[tokio::test(flavor = "multi_thread")]
async fn login_needs_a_list_of_hosts_that_an_older_node_does_not_get() {
    let cluster = Cluster::start_with(&Options::of(&["CLUSTER_PROTOCOL=8"])).await;
    let api = Api::of(&cluster.nodes[0]);
    let status_for = async |properties: Value| {
        let spec = json!({"source": endpoint("queue", "in"), "target": {"kind": "http", "properties": properties}});
        api.problem("PUT", "/bindings/b", &json!({"spec": spec})).await.0
    };

    assert_eq!(status_for(json!({"auth_type": "basic", "username": "ann"})).await, 422);
    assert_eq!(status_for(json!({"auth_type": "basic", "username": "ann", "allowed_hosts": "localhost"})).await, 503);
    assert_eq!(status_for(json!({"url": "http://127.0.0.1:1/shipments"})).await, 503);
}

#[tokio::test]
async fn a_url_may_have_a_path_unless_that_may_be_a_token() {
    let server = Server::start().await;
    for (url, status) in [
        ("http://127.0.0.1:1/v2/shipments/{body.id}", 200),
        ("http://127.0.0.1:1/hooks/T024/x7Yq", 422),
        ("literal:http://127.0.0.1:1/Orders?page=1", 200),
        ("literal:http://127.0.0.1:1/orders?token=t", 422),
    ] {
        let spec = json!({"source": endpoint("queue", "in"), "target": {"kind": "http", "properties": {"url": url}}});
        let response = Api::of(&server).call("PUT", "/bindings/b?dryRun", &json!({"spec": spec})).await;
        assert_eq!(response.status, status, "{url}: {response:?}");
    }
}
