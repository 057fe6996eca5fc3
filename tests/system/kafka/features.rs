//! Guarantee: bindings, schedules and metrics work with topics and their partitions.

use kubemq_tests::api::Api;
use kubemq_tests::http::http_get;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::wait_until;
use serde_json::{Value, json};

use super::connection::Connection;
use super::raw::*;
use super::{address, start};

#[tokio::test]
async fn a_schedule_and_a_binding_write_and_read_a_topic_as_native_clients() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let mut kafka = Connection::open(&address(&server)).await;
    kafka.create("orders", 2).await;
    kafka.create("copies", 2).await;
    kafka.produce("orders", 0, batch_of(&["produced"])).await.unwrap();
    let message = json!({"body": "tick", "tags": {"kafka.partition": "1"}});
    let schedule = json!({"cron": "0 0 29 2 *", "kind": "events_store", "channel": "orders", "message": message});
    api.ok("PUT", "/schedules/tick", &json!({"spec": schedule})).await;
    api.ok("POST", "/schedules/tick/fire", &Value::Null).await;
    assert_eq!(values(&kafka.fetch_until("orders", 1, 1).await), ["tick"]);

    let source = json!({"kind": "kubemq.events-store", "properties": {"channel": "orders", "start_from": "first"}});
    let target = json!({"kind": "kubemq.events-store", "properties": {"channel": "copies"}});
    api.ok("PUT", "/bindings/copy", &json!({"spec": {"source": source, "target": target}})).await;
    assert_eq!(values(&kafka.fetch_until("copies", 1, 1).await), ["tick"]);
    assert_eq!(values(&kafka.fetch_until("copies", 0, 1).await), ["produced"]);
}

#[tokio::test]
async fn the_lag_of_a_group_is_reported_for_each_partition() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "orders", 2).await;
    kafka.produce("orders", 0, batch_of(&["a", "b"])).await.unwrap();
    kafka.produce("orders", 1, batch_of(&["c", "d", "e"])).await.unwrap();
    let member = kafka.join_alone("billing", "orders", &[0, 1]).await;
    for partition in [0, 1] {
        assert_eq!(kafka.commit(&member, "orders", partition, 1).await, 0);
    }
    let lag = |channel: &str| {
        let (_, metrics) = http_get(&server.http(), "/metrics").unwrap();
        let labels = ["kubemq_reader_lag_events{", &format!("channel=\"{channel}\""), "reader=\"billing\""];
        let line = metrics.lines().find(|line| labels.iter().all(|label| line.contains(label)))?;
        line.rsplit(' ').next()?.parse::<u64>().ok()
    };
    let has_both = async || ([lag("orders~0"), lag("orders~1")] == [Some(1), Some(2)]).then_some(());
    wait_until("the lag of both partitions", WAIT_TIMEOUT, has_both).await;
}
