//! Guarantee: with `fairBy`, the keys of a queue take turns, whatever their backlogs.

use kubemq_tests::Server;
use kubemq_tests::api::Api;
use kubemq_tests::client::unique;
use kubemq_tests::cluster::Cluster;
use serde_json::json;

use super::{TENANT, Worker, followers, send_jobs, set_rule};

#[tokio::test]
async fn keys_take_turns() {
    let server = Server::start().await;
    let fair = json!({"fairBy": TENANT});
    let ordered = json!({"orderBy": TENANT});
    let fair_and_ordered = json!({"fairBy": TENANT, "orderBy": TENANT});
    let prioritized = json!({"fairBy": TENANT, "priorityBy": "tags.priority"});
    let cases = [
        (&fair, "a1 a2 a3 b1 b2 c1", "a1 b1 c1 a2 b2 a3"),
        (&fair, "1 2 3 a1 a2", "1 a1 2 a2 3"),
        (&ordered, "a1 a2 a3 b1 b2 c1", "a1 a2 a3 b1 b2 c1"),
        (&fair_and_ordered, "a1 a2 a3 b1 b2 c1", "a1 b1 c1 a2 b2 a3"),
        (&prioritized, "a1 a2! a3! b1 c1 c2!", "a2! b1 c2! a3! c1 a1"),
    ];

    for (rule, sent, expected) in cases {
        let queue = unique("turns");
        let sent: Vec<&str> = sent.split(' ').collect();
        set_rule([&server], &queue, rule).await;
        send_jobs(&server, &queue, &sent).await;

        let mut worker = Worker::connect(&server, &queue).await;
        assert_eq!(worker.finish(sent.len()).await.join(" "), expected, "{rule}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_key_passes_a_flood_before_and_after_a_failover() {
    let mut cluster = Cluster::start().await;
    set_rule(&cluster.nodes, "q", &json!({"fairBy": TENANT})).await;
    let leader = cluster.leader().await;
    let [sender, receiver] = followers(&cluster, leader);
    for _ in 0..5 {
        send_jobs(sender, "q", &["flood"; 1000]).await;
    }

    let mut worker = Worker::connect(receiver, "q").await;
    assert_eq!(worker.finish(2).await, ["flood"; 2]);
    send_jobs(sender, "q", &["quiet1"]).await;
    assert!(worker.finish(2).await.iter().any(|body| body == "quiet1"));

    send_jobs(sender, "q", &["quiet2"]).await;
    cluster.nodes[leader].kill();
    assert!(worker.finish(2).await.iter().any(|body| body == "quiet2"));
}

#[tokio::test]
async fn a_contradictory_rule_is_rejected_with_its_cause_and_the_old_one_stays() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let valid = json!({"fairBy": TENANT});
    set_rule([&server], "q", &valid).await;

    let cases = [
        (json!({"fairBy": TENANT, "orderBy": "tags.other"}), "name the same tag as orderBy"),
        (json!({"maxInFlightPerKey": 3}), "needs fairBy or orderBy"),
        (json!({"lease": "1m", "processingTimeout": "10s"}), "is longer than processingTimeout"),
    ];
    for (spec, cause) in cases {
        let response = api.call("PUT", "/rules/queues/q", &json!({"spec": spec})).await;
        assert!((400..500).contains(&response.status) && response.text.contains(cause), "{spec}: {response:?}");
    }

    assert_eq!(api.get("/rules/queues/q").await["spec"], valid);
}
