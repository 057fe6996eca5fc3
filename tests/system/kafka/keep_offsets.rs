//! Guarantee: a binding with `keep_offsets` makes an exact copy through crashes of either side, or says why it cannot.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteTopicsRequest};
use kafka_protocol::records::Record;
use kubemq_tests::api::Api;
use kubemq_tests::process::free_port;
use kubemq_tests::wait_until;
use serde_json::{Value, json};

use super::connection::{Connection, text};
use super::raw::{EARLIEST, LATEST, batch, batch_of, configured_topic, record, with_topic};
use super::transactions::{LONG_TIMEOUT_MS, Producer};
use super::{KafkaCluster, address, start};

const TIMEOUT: Duration = Duration::from_secs(120);
const BINDING: &str = "/bindings/copy";

fn spec(brokers: &str, topics: &str) -> Value {
    let source = json!({"brokers": brokers, "consumer_group": "copier", "topics": topics});

    json!({
        "source": {"kind": "messaging.kafka", "properties": source},
        "target": {"kind": "kubemq.events-store", "properties": {"keep_offsets": true}},
    })
}

pub(super) async fn create_mirror(kafka: &mut Connection, topic: &str, partitions: i32) {
    let topic = configured_topic(topic, partitions, &[("kubemq.mirror", "true")]);

    wait_until("a mirror", TIMEOUT, async || (kafka.try_create(topic.clone()).await == 0).then_some(())).await;
}

pub(super) async fn trim(kafka: &mut Connection, topic: &str, offset: i64) {
    let partitions = vec![DeleteRecordsPartition::default().with_offset(offset)];
    let topics = vec![DeleteRecordsTopic::default().with_name(text(topic)).with_partitions(partitions)];

    let response = kafka.call(2, &DeleteRecordsRequest::default().with_topics(topics)).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
}

pub(super) async fn delete(kafka: &mut Connection, topic: &str) {
    let request = DeleteTopicsRequest::default().with_topic_names(vec![text(topic)]);
    assert_eq!(kafka.call(4, &request).await.responses[0].error_code, 0);
}

/// Returns records with every combination of null, empty and binary parts.
fn varied(count: usize) -> Bytes {
    let parts = [None, Some(Bytes::new()), Some(Bytes::from_static(b"\xff\x00"))];
    let numbered = |number: usize| {
        let mut one = Record { key: parts[number % 3].clone(), value: parts[number / 3 % 3].clone(), ..record("") };
        one.timestamp -= number as i64;
        one.headers.insert(text("part"), parts[number / 9 % 3].clone());
        one
    };

    batch((0..count).map(numbered).collect())
}

/// Describes each record of a partition.
async fn contents(kafka: &mut Connection, topic: &str, partition: i32) -> Vec<String> {
    let mut next = kafka.offset(topic, partition, EARLIEST).await.unwrap();
    let end = kafka.offset(topic, partition, LATEST).await.unwrap();
    let mut lines = vec![format!("{next}..{end}")];

    while next < end {
        let records = kafka.fetch(topic, partition, next).await.unwrap();
        for Record { offset, timestamp, key, value, headers, control, .. } in &records {
            if !control && *offset >= next {
                lines.push(format!("{offset} {timestamp} {key:?} {value:?} {headers:?}"));
            }
        }
        next = records.last().map_or(next, |last| last.offset.max(next)) + 1;
    }
    lines
}

async fn wait_for_end(mirror: &mut Connection, topic: &str, partition: i32, end: i64) {
    let has_arrived = async || (mirror.offset(topic, partition, LATEST).await == Ok(end)).then_some(());
    wait_until(&format!("offset {end} in partition {partition} of {topic}"), TIMEOUT, has_arrived).await;
}

async fn assert_copied(source: &mut Connection, mirror: &mut Connection, topic: &str, partition: i32) {
    wait_for_end(mirror, topic, partition, source.offset(topic, partition, LATEST).await.unwrap()).await;
    assert_eq!(contents(mirror, topic, partition).await, contents(source, topic, partition).await, "{topic}");
}

/// Waits until the binding has a state and gives all these reasons, and returns its status.
async fn wait_for_status(api: &Api, state: &str, reasons: &[&str]) -> Value {
    wait_until(&format!("the state {state} with {reasons:?}"), TIMEOUT, async || {
        let status = api.get(BINDING).await["status"].clone();
        let error = status["error"].to_string();
        (status["state"] == state && reasons.iter().all(|reason| error.contains(reason))).then_some(status)
    })
    .await
}

#[tokio::test]
#[ignore = "needs the Kafka driver: tests/services"]
async fn copy_is_exact_through_kills_of_both_sides() {
    let (_reserved, port) = free_port();
    let mut origin = start(&[&format!("kafka.port={port}")]).await;
    let brokers = address(&origin);
    let mut source = Connection::open(&brokers).await;
    let mut nodes = KafkaCluster::start(&[]).await;
    let mut mirror = Connection::open(&nodes.addresses[0]).await;

    for (topic, partitions, first) in [("orders", 2, 40), ("emptied", 1, 100)] {
        source.create(topic, partitions).await;
        source.produce(topic, 0, varied(100)).await.unwrap();
        trim(&mut source, topic, first).await;
        create_mirror(&mut mirror, topic, partitions).await;
    }
    let api = Api::of(&nodes.cluster.nodes[0]);
    api.ok("PUT", BINDING, &json!({"spec": spec(&brokers, "orders,emptied")})).await;

    // Every node is killed once, and so the binding's owner and the leader are. Then it is the source's turn.
    for round in 0..4 {
        let mut producer = Producer::init(&brokers, "writer", LONG_TIMEOUT_MS).await;
        assert_copied(&mut source, &mut mirror, "orders", 1).await;
        for commits in [false, true, false] {
            producer.send("orders", 1, &["a", "b"]).await;
            assert_eq!(producer.end(commits).await, 0);
            source.produce("orders", 0, varied(500)).await.unwrap();
        }

        let victim = nodes.cluster.nodes.get_mut(round).unwrap_or(&mut origin);
        victim.kill();
        victim.restart().await;
        nodes.cluster.wait_until_healthy().await;
        source = Connection::open(&brokers).await;
        mirror = Connection::open(&nodes.addresses[0]).await;
    }

    let last = source.produce("orders", 0, batch_of(&["last"])).await.unwrap();
    for (topic, partition) in [("orders", 0), ("orders", 1), ("emptied", 0)] {
        assert_copied(&mut source, &mut mirror, topic, partition).await;
    }

    let is_committed = async || (source.committed("copier", "orders", 0).await == last + 1).then_some(());
    wait_until("the group's offset", TIMEOUT, is_committed).await;
    assert_eq!(wait_for_status(&Api::of(&nodes.cluster.nodes[0]), "running", &[]).await["lag"], 0);

    delete(&mut source, "emptied").await;
    for node in &nodes.cluster.nodes {
        Api::of(node).get_when(BINDING, |binding| binding["status"]["stuckTopics"] == json!(["emptied"])).await;
    }
}

#[tokio::test]
#[ignore = "needs the Kafka driver: tests/services"]
async fn topic_that_no_longer_matches_waits_while_the_others_continue() {
    let origin = start(&[]).await;
    let server = start(&[]).await;
    let mut source = Connection::open(&address(&origin)).await;
    let mut mirror = Connection::open(&address(&server)).await;
    let api = Api::of(&server);

    let topics = ["grown", "recreated", "trimmed"];
    for topic in topics {
        source.create(topic, 1).await;
        source.produce(topic, 0, varied(10)).await.unwrap();
    }
    mirror.create("grown", 1).await;
    api.ok("PUT", BINDING, &json!({"spec": spec(&address(&origin), &topics.join(","))})).await;
    wait_for_status(&api, "waiting", &["`grown` is not a mirror", "`trimmed` does not exist"]).await;

    delete(&mut mirror, "grown").await;
    for topic in topics {
        create_mirror(&mut mirror, topic, 1).await;
    }
    for topic in topics {
        assert_copied(&mut source, &mut mirror, topic, 0).await;
    }

    // The new topic outgrows its mirror while the binding reads.
    delete(&mut source, "recreated").await;
    source.create("recreated", 1).await;
    source.produce("recreated", 0, varied(20)).await.unwrap();
    wait_for_status(&api, "waiting", &["deleted and created again"]).await;

    api.ok("POST", &format!("{BINDING}/pause"), &json!({})).await;
    api.get_when(BINDING, |binding| binding["status"]["lag"].is_null()).await;
    source.produce("trimmed", 0, varied(10)).await.unwrap();
    trim(&mut source, "trimmed", 15).await;
    api.ok("POST", &format!("{BINDING}/resume"), &json!({})).await;
    wait_for_end(&mut mirror, "trimmed", 0, 20).await;

    source.grow("grown", 2).await;
    source.produce("grown", 1, varied(7)).await.unwrap();
    wait_for_status(&api, "waiting", &["deleted and created again", "add partitions to the mirror"]).await;
    api.get_when(BINDING, |binding| binding["status"]["lag"] == 7).await;
    assert_eq!(mirror.offset("recreated", 0, LATEST).await, Ok(10));

    source.produce("grown", 0, varied(3)).await.unwrap();
    mirror.grow("grown", 2).await;
    delete(&mut mirror, "recreated").await;
    create_mirror(&mut mirror, "recreated", 1).await;
    for (topic, partition) in [("grown", 0), ("grown", 1), ("recreated", 0)] {
        assert_copied(&mut source, &mut mirror, topic, partition).await;
    }
    wait_for_status(&api, "running", &["deleted 5 offsets"]).await;

    // Another source has no saved topic id, so only its records show that it is the wrong one.
    let other = start(&[]).await;
    let mut source = with_topic(&address(&other), "trimmed", 1).await;
    source.produce("trimmed", 0, batch_of(&["other"; 30])).await.unwrap();
    api.ok("PUT", BINDING, &json!({"spec": spec(&address(&other), "trimmed,absent")})).await;
    wait_for_status(&api, "waiting", &["different records at offset 15", "does not exist in the source"]).await;
    assert_eq!(mirror.offset("trimmed", 0, LATEST).await, Ok(20));
}

#[tokio::test]
#[ignore = "needs the Kafka driver: tests/services"]
async fn settings_that_would_change_the_copy_are_rejected() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let two_targets = json!({"kind": "kubemq.events-store", "connections": [{"keep_offsets": true}, {"channel": "b"}]});

    for (section, key, value, expected) in [
        ("", "transform", json!("."), "remove `transform`"),
        ("", "on_error", json!("skip"), "remove `on_error`"),
        ("", "on_error", json!("dead_letter"), "remove `on_error`"),
        ("", "order", json!("none"), "remove `order`"),
        ("", "properties", json!({"rate_per_seconds": 5}), "remove `properties`"),
        ("", "source", json!({"kind": "kubemq.queue", "properties": {"channel": "q"}}), "needs the source"),
        ("", "target", two_targets, "one target"),
        ("/source/properties", "isolation_level", json!("read_uncommitted"), "remove `isolation_level`"),
        ("/source/properties", "tombstones", json!("skip"), "remove `tombstones`"),
        ("/source/properties", "initial_offset", json!("newest"), "remove `initial_offset`"),
        ("/target/properties", "address", json!(server.grpc()), "remove the target's `address`"),
        ("/target/properties", "channel", json!("{tags.region}"), "remove the placeholders"),
    ] {
        let mut invalid = spec(&address(&server), "orders");
        invalid.pointer_mut(section).unwrap()[key] = value;

        let problem = api.call("PUT", BINDING, &json!({"spec": invalid})).await.json().to_string();
        assert!(problem.contains(expected), "{problem}");
    }

    api.ok("PUT", BINDING, &json!({"spec": spec(&address(&server), "orders")})).await;
    wait_for_status(&api, "waiting", &["to itself"]).await;
}
