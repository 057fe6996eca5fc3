//! Guarantee: operators see each record's partition and offset, the lag of all groups on their channels, and why a request
//! failed.

use kubemq_tests::Server;
use kubemq_tests::api::Api;
use serde_json::{Value, json};

use super::connection::Connection;
use super::raw::*;
use super::security::{logged_in, plain, token, with_policy};
use super::{address, start};

/// Returns some fields of each item of a page.
fn fields(page: &Value, names: &[&str]) -> Value {
    let row = |item: &Value| names.iter().map(|name| item[*name].clone()).collect::<Value>();

    page["items"].as_array().unwrap().iter().map(row).collect()
}

#[tokio::test]
async fn a_browsed_record_has_its_partition_and_offset() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let mut kafka = Connection::open(&address(&server)).await;
    kafka.create("single", 1).await;
    kafka.create("orders", 3).await;

    // The large values make a batch that is stored whole.
    let large = "x".repeat(2000);
    kafka.produce("single", 0, batch_of(&["a", "b"])).await.unwrap();
    kafka.produce("orders", 2, batch_of(&["a", "b"])).await.unwrap();
    kafka.produce("orders", 0, batch_of(&["c"])).await.unwrap();
    kafka.produce("orders", 2, batch_of(&[large.as_str(); 2])).await.unwrap();

    for (channel, expected) in [
        ("single", json!([[0, 0], [0, 1]])),
        ("orders", json!([[2, 0], [2, 1], [0, 0], [2, 2], [2, 3]])),
        ("orders~2", json!([[2, 0], [2, 1], [2, 2], [2, 3]])),
    ] {
        let page = api.ok("POST", &format!("/channels/events_store/{channel}/browse"), &json!({})).await;
        assert_eq!(fields(&page, &["partition", "offset"]), expected, "{channel}");
    }
    assert_eq!(api.get("/channels/events_store/orders/messages/5").await["offset"], 3);
}

#[tokio::test]
async fn groups_are_listed_for_the_channels_that_the_caller_may_see() {
    let policy = r#"[{"ClientID": "owner", "Channel": "orders|secret", "EventsStore": true, "Read": true, "Write": true},
                     {"ClientID": "neighbor", "Channel": "orders", "EventsStore": true, "Read": true}]"#;
    let server = Server::start_with(with_policy(policy, &[])).await;
    let api = |client: &str| Api::of(&server).with_header("Authorization", &format!("Bearer {}", token(client, 600)));
    let mut kafka = logged_in(&server, plain("owner", &token("owner", 600))).await;

    kafka.create("orders", 3).await;
    kafka.create("secret", 1).await;
    for (topic, partition) in [("orders", 0), ("orders", 1), ("secret", 0)] {
        kafka.produce(topic, partition, batch_of(&["a", "b", "c"])).await.unwrap();
    }

    kafka.join_alone("audit", "orders", &[0, 1, 2]).await;
    assert_eq!(kafka.commit(&Member::outside("billing"), "orders", 0, 2).await, 0);
    assert_eq!(kafka.commit(&Member::outside("billing"), "secret", 0, 0).await, 0);

    let all = api("owner").get("/groups").await;
    assert_eq!(
        fields(&all, &["name", "channel", "lag", "uncommittedPartitions", "members"]),
        json!([["audit", "orders", null, 2, 1], ["billing", "orders", 1, 1, 0], ["billing", "secret", 3, 0, 0]])
    );

    let first = api("owner").get("/groups?sort=lag&search=BILL&limit=1").await;
    let cursor = first["next"].as_str().unwrap();
    let rest = api("owner").get(&format!("/groups?sort=lag&search=BILL&cursor={cursor}")).await;
    assert_eq!(fields(&first, &["lag"]), json!([[3]]));
    assert_eq!(fields(&rest, &["lag"]), json!([[1]]));

    let seen = api("neighbor").get("/groups").await;
    assert_eq!(fields(&seen, &["channel"]), json!([["orders"], ["orders"]]));
    assert_eq!(seen["total"], 2);
}

#[tokio::test]
async fn any_of_many_groups_is_found_in_its_topic_also_after_a_reset() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let mut kafka = with_topic(&address(&server), "t", 1).await;
    for number in 100..=200 {
        assert_eq!(kafka.commit(&Member::outside(&format!("g{number}")), "t", 0, 0).await, 0);
    }

    kafka.produce("t", 0, batch_of(&["a", "b"])).await.unwrap();
    api.ok("PUT", "/channels/events_store/t/subscribers/group/g200", &json!({"to": 2})).await;

    let group = &api.get("/channels/events_store/t/partitions?group=g200").await["groups"][100];
    assert_eq!(json!([group["name"], group["offsets"][0]["offset"]]), json!(["g200", 1]));
    let found = api.get("/channels/events_store/t/subscribers?search=G2").await;
    assert_eq!(fields(&found, &["name"]), json!([["g200"]]));
}

#[tokio::test]
async fn errors_name_the_missing_right_and_what_a_field_must_be() {
    let policy = r#"[{"ClientID": "reader", "Channel": "orders", "Queues": true, "Read": true}]"#;
    let server = Server::start_with(with_policy(policy, &[])).await;
    let api = Api::of(&server).with_header("Authorization", &format!("Bearer {}", token("reader", 600)));

    for (path, body, detail) in [
        ("orders/purge", json!({}), "the right `write` on `orders`"),
        ("hidden/messages", json!({"body": "a"}), "the right `send` on a channel of this request"),
        ("orders/messages", json!({"policy": {"delaySeconds": -1}}), "delaySeconds`: must be a whole number"),
    ] {
        let problem = api.call("POST", &format!("/channels/queues/{path}"), &body).await.json();
        assert!(problem["detail"].as_str().unwrap().contains(detail), "{problem}");
    }
}
