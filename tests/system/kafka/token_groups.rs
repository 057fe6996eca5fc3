//! Guarantee: a policy rule for a group holds on every port of every node, also with a token of 32 KiB.

use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::kubemq;
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::{SecurityFiles, with_token};
use kubemq_tests::{Client, Options, Server, message};
use serde_json::json;

use super::error_codes::TOPIC_AUTHORIZATION_FAILED;
use super::raw::batch_of;
use super::security::{logged_in, plain, with_policy};

const POLICY: &str = r#"[
    {"ClientID": "other", "Channel": "other", "Queues": true, "Write": true},
    {"Group": "shop", "Channel": "orders.*", "Queues": true, "Events": true, "EventsStore": true, "Read": true, "Write": true}
]"#;

/// Returns a token for the client `shop`, with this group after hundreds of others.
fn large_token(options: &Options, group: &str) -> String {
    let files = SecurityFiles::create(&[]);
    std::fs::write(files.path("token.key"), &options.environment["AUTHENTICATION_JWT_CONFIG_KEY"]).unwrap();
    let others: Vec<String> = (0..630).map(|number| format!("--group={number:036}")).collect();

    let mut arguments = vec!["token", "create", "shop", "--config", "server.yaml"];
    arguments.extend(others.iter().map(String::as_str));
    arguments.extend(["--group", group]);

    let token = files.run(&arguments);
    assert!(token.len() >= 32 * 1024);
    token
}

/// Sends four messages to the queue `orders`, and one to the topic.
async fn assert_sends(node: &Server, token: &str, is_allowed: bool) {
    let mut grpc = Client::connect(&node.grpc()).await.api;
    let order = QueueMessage { client_id: "shop".into(), ..message("orders", "x") };
    let sent = grpc.send_queue_message(with_token(token, order)).await;
    assert_eq!(sent.as_ref().is_ok_and(|result| !result.get_ref().is_error), is_allowed, "{sent:?}");

    let sent = kubemq(&["queues", "send", "orders", "x", "--address", &node.grpc(), "--token", token]).await;
    assert_eq!(sent.status.success(), is_allowed, "{sent:?}");

    let order = json!({"ClientID": "shop", "Channel": "orders", "Body": "eA=="}).to_string();
    let headers = [("Authorization", token), ("Content-Type", "application/json")];
    let sent = Rest::new(node.rest()).call("POST", "/queue/send", &headers, &order).await;
    assert_eq!(sent.data()["IsError"] == true, !is_allowed, "{}", sent.text);

    let api = Api::of(node).with_header("Authorization", token);
    let sent = api.call("POST", "/channels/queues/orders/messages", &json!({"body": "x"})).await;
    assert_eq!(sent.status, if is_allowed { 200 } else { 403 });

    let sent = logged_in(node, plain("shop", token)).await.produce("orders", 0, batch_of(&["x"])).await;
    assert_eq!(sent.err(), (!is_allowed).then_some(TOPIC_AUTHORIZATION_FAILED));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_has_its_rights_on_every_port_of_every_node() {
    let options = with_policy(POLICY, &["authorization.legacyRegex=true"]);
    let member = large_token(&options, "shop");
    let outsider = large_token(&options, "workshop");
    let cluster = Cluster::start_with(&options).await;
    logged_in(&cluster.nodes[0], plain("shop", &member)).await.create("orders", 1).await;

    for node in &cluster.nodes {
        assert_sends(node, &member, true).await;
        assert_sends(node, &outsider, false).await;

        let path =
            format!("/subscribe/events?subscribe_type=events&client_id=shop&channel=orders&access_token={member}");
        assert!(Rest::new(node.rest()).open(&path).await.is_ok());

        // The leader runs the job, and never sees the token.
        let api = Api::of(node).with_header("Authorization", &member);
        let job = api.ok("POST", "/jobs", &json!({"action": "move", "channel": "orders", "to": "orders.old"})).await;
        let job =
            api.get_when(&format!("/jobs/{}", job["id"].as_str().unwrap()), |job| !job["finishedAt"].is_null()).await;
        assert_eq!(job["done"], 4, "{job}");
    }
}
