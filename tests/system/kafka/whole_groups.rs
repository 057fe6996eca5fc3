//! Guarantee: operators see, reset and delete a group's offsets in all partitions of a topic at once.

use kubemq_tests::api::Api;
use kubemq_tests::operator::printed;
use kubemq_tests::shell::run;
use serde_json::{Value, json};

use super::connection::Connection;
use super::raw::*;
use super::{address, start};

const LIST: &str = "/channels/events_store/orders/subscribers";
const BILLING: &str = "/channels/events_store/orders/subscribers/group/billing";

/// More than one chain can hold.
const PARTITIONS: i32 = 70;
const LAST: i32 = PARTITIONS - 1;

/// Creates a topic with two records from before it grew, and one more in the partitions 0, 1 and [`LAST`].
async fn fill(kafka: &mut Connection) {
    kafka.create("orders", 1).await;
    kafka.produce("orders", 0, batch_of(&["a", "b"])).await.unwrap();

    kafka.grow("orders", PARTITIONS).await;

    for partition in [0, 1, LAST] {
        kafka.produce("orders", partition, batch_of(&["c"])).await.unwrap();
    }
}

async fn committed(kafka: &mut Connection) -> Vec<i64> {
    let mut offsets = Vec::new();
    for partition in [0, 1, LAST] {
        offsets.push(kafka.committed("billing", "orders", partition).await);
    }

    offsets
}

#[tokio::test]
async fn a_group_is_listed_reset_and_deleted_in_all_partitions() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let kubemq = async |line: &str| printed(&run(&server, &line.split(' ').collect::<Vec<_>>(), "").await, 0);
    let mut kafka = Connection::open(&address(&server)).await;
    fill(&mut kafka).await;

    kafka.wait_for_coordinator("billing").await;
    for (partition, offset) in [(0, 1), (1, 0)] {
        assert_eq!(kafka.commit(&Member::outside("billing"), "orders", partition, offset).await, 0);
    }
    let listed = json!({"name": "billing", "type": "group", "sequence": 2, "lag": 3, "members": 0, "partitions": 2});
    assert_eq!(api.get(LIST).await["items"], json!([listed]));

    assert_eq!(api.ok("PUT", BILLING, &json!({"to": "first", "dryRun": true})).await["after"]["lag"], 5);
    assert_eq!(api.problem("PUT", BILLING, &json!({"to": 2})).await.0, 422);
    assert_eq!(committed(&mut kafka).await, [1, 0, -1]);

    let ends = [3, 1, 1];
    for (to, expected) in
        [("last", ends), ("2020-01-01T00:00:00Z", [0; 3]), ("2200-01-01T00:00:00Z", ends), ("first", [0; 3])]
    {
        let output = kubemq(&format!("subscribers reset orders --group billing --to {to} --yes")).await;

        assert!(output.contains("in 70 partitions of 'orders'"), "{output}");
        assert_eq!(committed(&mut kafka).await, expected, "{to}");
    }
    assert_eq!(api.get("/channels/events_store/orders/partitions").await["groups"][0]["lag"], 5);

    kubemq("subscribers delete orders --group billing --yes").await;
    assert_eq!(committed(&mut kafka).await, [-1; 3]);
    assert_eq!(api.get(LIST).await["items"], json!([]));
}

#[tokio::test]
async fn a_group_with_members_is_listed_but_not_changed() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let mut kafka = Connection::open(&address(&server)).await;
    fill(&mut kafka).await;

    let member = kafka.join_alone("billing", "orders", &[0, 1]).await;
    assert_eq!(kafka.commit(&member, "orders", 1, 1).await, 0);
    assert_eq!(api.get(LIST).await["items"][0]["members"], 1);

    for is_dry_run in [true, false] {
        assert_eq!(api.problem("PUT", BILLING, &json!({"to": "first", "dryRun": is_dry_run})).await.0, 409);
    }
    assert_eq!(api.problem("DELETE", BILLING, &Value::Null).await.0, 409);
    assert_eq!(committed(&mut kafka).await, [-1, 1, -1]);
}
