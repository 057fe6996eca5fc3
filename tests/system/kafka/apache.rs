//! Runs the scenarios and the clients against Apache Kafka, so that they test its behavior and not our reading of it.
//! Also tests the migration from it.

use kafka_protocol::records::Record;
use kubemq_tests::api::Api;
use kubemq_tests::manual::examples;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};
use tempfile::TempDir;

use super::clients::{CLIENTS, java_tool, succeed};
use super::connection::{Connection, text};
use super::raw::*;
use super::{address, scenarios, with_kafka};
use crate::servers::kafka::Kafka;

const MIGRATION: &str = include_str!("../../../deploy/manual/migrate-kafka.md");

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn apache_kafka_passes_the_scenarios() {
    let kafka = Kafka::start().await;
    scenarios::run_all(&format!("127.0.0.1:{}", kafka.process.port)).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn apache_kafka_passes_the_tests_of_the_clients() {
    let kafka = Kafka::start().await;
    let environment = [("KAFKA_USER", "plain"), ("KAFKA_PASSWORD", Kafka::PASSWORD), ("KAFKA_WAIT_FOR_LEADERS", "1")];
    // Kafka 4 has dropped the versions with which kafka-go creates topics.
    for client in CLIENTS.iter().filter(|client| client.name != "kafka-go") {
        client.run(&format!("127.0.0.1:{}", kafka.sasl_port), &environment).await;
    }
}

/// Restarts a server with a configuration file.
async fn reconfigure(server: &mut Server, config: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("config.yaml");
    std::fs::write(&file, config).unwrap();
    server.kill();
    server.options().arguments.extend(["--config".to_owned(), file.display().to_string()]);
    server.restart().await;
    folder
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn the_migration_in_the_manual_keeps_records_and_resumes_consumers() {
    const RECORDS: usize = 400;
    let kafka = Kafka::start().await;
    let old_address = format!("127.0.0.1:{}", kafka.process.port);
    let mut old = Connection::open(&old_address).await;
    // The records have fixed timestamps, at which Kafka's default retention would delete them.
    assert_eq!(old.try_create(configured_topic("orders", 3, &[("retention.ms", "-1")])).await, 0);
    // 2026-01-31T12:00:00Z, which the page's command names, is in the middle.
    let first_time = 1_769_860_800_000 - RECORDS as i64 / 2;
    let sent = |partition: i32| -> Vec<Record> {
        let record = |number: usize| Record {
            key: Some(format!("customer-{}", number % 7).into()),
            value: (!number.is_multiple_of(50)).then(|| format!("{partition}/{number}").into()),
            headers: [(text("trace"), Some(number.to_string().into()))].into(),
            timestamp: first_time + number as i64,
            ..record("")
        };
        (0..RECORDS).map(record).collect()
    };
    for partition in 0..3 {
        let produce = async || old.produce("orders", partition, batch(sent(partition))).await.ok();
        wait_until("a leader", WAIT_TIMEOUT, produce).await;
    }

    let mut server = Server::start_with(with_kafka(Options::default(), &[])).await;
    let follow = async |server: &Server, class: &str, script: &str| {
        let block = examples(MIGRATION, "sh").into_iter().find(|block| block.starts_with(script)).unwrap();
        let mut command = java_tool(class, &address(server));
        command.args(block.split_whitespace().skip(3).filter(|word| *word != "\\"));
        succeed(command).await;
    };
    follow(&server, "TopicCommand", "kafka-topics.sh").await;
    let _config = reconfigure(&mut server, &examples(MIGRATION, "yaml")[0].replace("kafka:9092", &old_address)).await;
    let mut new = Connection::open(&address(&server)).await;
    for partition in 0..3 {
        let trace = |it: &Record| it.headers[&text::<kafka_protocol::protocol::StrBytes>("trace")].clone();
        let contents = |it: &Record| (it.key.clone(), it.value.clone(), it.timestamp, trace(it));
        let copied = new.fetch_until("orders", partition, RECORDS).await;
        assert_eq!(Vec::from_iter(copied.iter().map(contents)), Vec::from_iter(sent(partition).iter().map(contents)));
    }

    assert_eq!(new.committed("billing", "orders", 1).await, -1, "committed offsets are not copied");
    follow(&server, "consumer.group.ConsumerGroupCommand", "kafka-consumer-groups.sh").await;
    assert_eq!(new.committed("billing", "orders", 1).await, RECORDS as i64 / 2);
    assert_eq!(new.produce("orders", 1, batch_of(&["from a producer that has moved"])).await, Ok(RECORDS as i64));
}

#[tokio::test]
#[ignore = "needs the Kafka driver: tests/services"]
async fn the_connector_copies_between_topics_of_this_broker_but_not_a_topic_to_itself() {
    let (_reserved, port) = kubemq_tests::process::free_port();
    let binding = |name: &str, channel: &str| {
        format!(
            "  - name: {name}
    source:
      kind: messaging.kafka
      properties: {{brokers: '127.0.0.1:{port}', topics: orders, consumer_group: {name}, initial_offset: oldest}}
    target: {{kind: kubemq.events-store, properties: {{channel: {channel}}}}}\n"
        )
    };
    let options = Options { errors_expected: true, ..Options::default() };
    let mut server = Server::start_with(with_kafka(options, &[&format!("kafka.port={port}")])).await;
    let mut kafka = Connection::open(&address(&server)).await;
    kafka.create("orders", 2).await;
    kafka.create("copies", 2).await;
    let mut sent = record("once");
    sent.key = Some("key".into());
    sent.timestamp -= 1000;
    sent.headers.insert(text("color"), Some("red".into()));
    kafka.produce("orders", 1, batch(vec![sent.clone()])).await.unwrap();
    let config = format!("bindings:\n{}{}", binding("copy", "copies"), binding("loop", "orders"));
    let _config = reconfigure(&mut server, &config).await;

    let mut kafka = Connection::open(&address(&server)).await;
    let copies = kafka.fetch("copies", 1, 0).await.unwrap();
    assert_eq!(values(&copies), ["once"]);
    assert_eq!(copies[0].key, sent.key);
    assert_eq!(copies[0].timestamp, sent.timestamp);
    assert!(sent.headers.iter().all(|(name, value)| copies[0].headers.get(name) == Some(value)));
    Api::of(&server).get_when("/bindings/loop", |it| it["status"]["error"].to_string().contains("itself")).await;
    assert_eq!(kafka.offset("orders", 0, LATEST).await, Ok(0));
    assert_eq!(kafka.offset("orders", 1, LATEST).await, Ok(1));
}
