//! Guarantee: a Kafka source with `initial_offset: newest` skips no record that is newer than its binding.

use std::time::Duration;

use kafka_protocol::records::Record;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::take_all;
use kubemq_tests::process::free_port;
use kubemq_tests::wait::wall;
use kubemq_tests::{Client, Options, Server, wait_until};
use serde_json::json;

use super::connection::Connection;
use super::keep_offsets::delete;
use super::raw::{batch, record, with_topic};
use super::{address, start, with_kafka};

const TIMEOUT: Duration = Duration::from_secs(120);
/// A timestamp from before the binding, as in a backfill.
const LONG_AGO_MS: i64 = 1_000;

async fn define(api: &Api, brokers: &str) {
    let source =
        json!({"brokers": brokers, "consumer_group": "copy", "topics": "orders,returns", "session_timeout_ms": 6000});
    let binding = json!({
        "source": {"kind": "messaging.kafka", "properties": source},
        "target": {"kind": "kubemq.queue", "properties": {"channel": "copies"}},
    });

    api.ok("PUT", "/bindings/copy", &json!({"spec": binding})).await;
}

async fn write(kafka: &mut Connection, topic: &str, value: &str, timestamp: i64) {
    kafka.produce(topic, 0, batch(vec![Record { timestamp, ..record(value) }])).await.unwrap();
}

fn now_ms() -> i64 {
    wall() / 1_000_000
}

#[tokio::test]
#[ignore = "needs the Kafka driver: tests/services"]
async fn topics_that_appear_or_are_recreated_during_a_pause_are_read_from_their_start() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let mut kafka = with_topic(&address(&server), "orders", 1).await;
    write(&mut kafka, "orders", "older than the binding", LONG_AGO_MS).await;

    define(&api, &address(&server)).await;
    write(&mut kafka, "orders", "first", now_ms()).await;
    take_all(&client, "copies", &["first"]).await;
    wait_until("a commit", TIMEOUT, async || (kafka.committed("copy", "orders", 0).await == 2).then_some(())).await;

    api.ok("POST", "/bindings/copy/pause", &json!({})).await;
    api.get_when("/bindings/copy", |binding| binding["status"]["state"] == "paused").await;
    delete(&mut kafka, "orders").await;
    for topic in ["orders", "returns"] {
        kafka.create(topic, 1).await;
        for _ in 0..3 {
            write(&mut kafka, topic, "backfilled", LONG_AGO_MS).await;
        }
    }

    api.ok("POST", "/bindings/copy/resume", &json!({})).await;
    take_all(&client, "copies", &["backfilled"; 6]).await;
}

#[tokio::test]
#[ignore = "needs the Kafka driver: tests/services"]
async fn records_from_before_the_first_connection_are_read() {
    let (_reserved, port) = free_port();
    let server = Server::start().await;
    let api = Api::of(&server);
    define(&api, &format!("127.0.0.1:{port}")).await;
    api.ok("POST", "/bindings/copy/pause", &json!({})).await;
    api.get_when("/bindings/copy", |binding| binding["status"]["state"] == "paused").await;

    let source = Server::start_with(with_kafka(Options::default(), &[&format!("kafka.port={port}")])).await;
    let mut kafka = with_topic(&address(&source), "orders", 1).await;
    write(&mut kafka, "orders", "older than the binding", LONG_AGO_MS).await;
    write(&mut kafka, "orders", "newer", now_ms()).await;

    api.ok("POST", "/bindings/copy/resume", &json!({})).await;
    take_all(&Client::connect(&server.grpc()).await, "copies", &["newer"]).await;
}
