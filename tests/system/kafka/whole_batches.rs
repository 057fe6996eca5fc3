//! Guarantee: a batch is stored and fetched as it was sent, and every reader sees the same as for single records.

use std::ops::Range;

use bytes::Bytes;
use kafka_protocol::records::{Compression, Record};
use kubemq_tests::client::unique;
use kubemq_tests::corruption::flip;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::stored::from_first;
use kubemq_tests::{Client, Options, Server, shell};

use super::compression::{CODECS, open_as};
use super::connection::{Connection, text};
use super::error_codes::MESSAGE_TOO_LARGE;
use super::raw::*;
use super::transactions::{LONG_TIMEOUT_MS, Producer};
use super::{KafkaCluster, address, start, with_kafka};
use crate::durability::older_formats::{options, unpack};

/// So many records stay a batch when they are packed.
const BATCH: usize = 70;
const BATCH_HEADER_BYTES: usize = 61;
const SKIPPED: &str = "kubemq_damaged_messages_total";

fn label(offset: usize) -> String {
    format!("<record {offset}>")
}

fn value(offset: usize) -> String {
    label(offset) + &".".repeat(1000)
}

fn numbered(offset: usize) -> Record {
    let headers = [(text("z"), Some("last".into())), (text("a"), Some(Bytes::from_static(b"\xff")))];
    let key = Some(offset.to_string().into());

    Record { timestamp: 1000 + offset as i64, key, headers: headers.into(), ..record(&value(offset)) }
}

/// Returns the batch that it has sent.
async fn produce(server: &Server, topic: &str, offsets: Range<usize>, codec: Compression) -> Bytes {
    let batch = compressed_batch(offsets.clone().map(numbered).collect(), codec);
    let mut kafka = Connection::open(&address(server)).await;

    assert_eq!(kafka.produce(topic, 0, batch.clone()).await, Ok(offsets.start as i64));
    batch
}

/// Checks what consumers with all codecs, some or none get, and what a native subscriber gets.
async fn assert_records(server: &Server, topic: &str, offsets: impl Iterator<Item = usize> + Clone) {
    for software in ["kgo", "librdkafka", "kafka-python"] {
        let records = open_as(software, &address(server)).await.fetch_until(topic, 0, offsets.clone().count()).await;
        for (record, offset) in records.iter().zip(offsets.clone()) {
            let sent = numbered(offset);
            assert_eq!((record.offset, record.timestamp, &record.key), (offset as i64, sent.timestamp, &sent.key));
            assert!(record.value == sent.value && record.headers.iter().eq(&sent.headers), "{software}, {offset}");
        }
    }

    let client = Client::connect(&server.grpc()).await;
    let mut events = client.read(from_first(topic, &unique("reader"))).await;
    for offset in offsets {
        let event = events.next().await;
        let tags = ["kafka.key", "kafka.h64.a", "z"].map(|name| event.tags[name].as_str());
        assert_eq!(tags, [offset.to_string().as_str(), "/w==", "last"]);
        assert!(event.sequence == offset as u64 + 1 && event.body == value(offset), "{offset}");
    }
}

#[tokio::test]
async fn batches_and_single_records_survive_a_crash_a_backup_and_packing() {
    const END: usize = 3 * BATCH + 1;
    let mut server = start(&[]).await;
    let mut kafka = open_as("kgo", &address(&server)).await;
    for (topic, codec) in CODECS {
        kafka.create(topic, 2).await;
        produce(&server, topic, 0..BATCH, codec).await;
        produce(&server, topic, BATCH..2 * BATCH, codec).await;
        produce(&server, topic, 2 * BATCH..2 * BATCH + 1, codec).await;
        let sent = produce(&server, topic, 2 * BATCH + 1..END, codec).await;

        let response = kafka.call(12, &fetch_request(topic, 0, 0)).await;
        assert!(response.responses[0].partitions[0].records.as_ref().unwrap().ends_with(&sent[BATCH_HEADER_BYTES..]));
        assert_eq!(kafka.offset(topic, 0, 1100).await, Ok(100));
        assert_eq!(kafka.fetch(topic, 0, 100).await.unwrap()[0].offset, 100);
    }
    assert!(server.metric("kubemq_events_stored_bytes") < server.metric("kubemq_events_original_bytes") / 8.0);

    let backup = server.data().with_extension("backup");
    let data = server.data().with_extension("restored");
    server.manage(&["backup", "save", backup.to_str().unwrap()]).await;
    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).await, 0);
    let restored = Server::start_with(with_kafka(Options { data: Some(data), ..Options::default() }, &[])).await;

    server.kill();
    server.options().arguments = with_kafka(Options::default(), &["store.packAfter=1s"]).arguments;
    server.restart().await;
    server.wait_for_metric("kubemq_events_unpacked_bytes", |bytes| bytes == 0.0).await;

    for (topic, _) in CODECS {
        assert_records(&restored, topic, 0..END).await;
        assert_records(&server, topic, 0..END).await;
    }
}

/// Version 0.5.0 wrote and packed the records 10 to 199 of this partition.
#[tokio::test]
async fn a_batch_continues_the_records_of_an_older_format() {
    let directory = unpack("format-6-packs");
    let server = Server::start_with(options(&directory.path().join("data"))).await;
    let mut kafka = open_as("kgo", &address(&server)).await;
    let mut expected = values(&kafka.fetch("grown", 0, 100).await.unwrap());
    assert_eq!(expected.len(), 100);

    produce(&server, "grown", 200..200 + BATCH, Compression::Lz4).await;
    expected.extend((200..200 + BATCH).map(value));
    assert!(values(&kafka.fetch("grown", 0, 100).await.unwrap()) == expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_with_each_codec_reach_all_nodes_and_outlive_the_leader() {
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    Connection::open(&addresses[followers[0]]).await.create("t", 2).await;

    let mut producer = Producer::init(&addresses[followers[0]], "shop", LONG_TIMEOUT_MS).await;
    let mut committed = Vec::new();
    for (name, codec) in CODECS {
        producer.compression = codec;
        for commits in [true, false] {
            let values: Vec<String> = (0..BATCH).map(|number| format!("{name} {commits} {}", value(number))).collect();
            producer.send("t", 1, &values.iter().map(String::as_str).collect::<Vec<_>>()).await;
            assert_eq!(producer.end(commits).await, 0);
            if commits {
                committed.extend(values);
            }
        }
    }

    cluster.nodes[leader].kill();
    for follower in followers {
        assert!(open_as("kgo", &addresses[follower]).await.read_committed("t", 1).await == committed);
        assert!(cluster.nodes[follower].metric("kubemq_events_stored_bytes") < committed.concat().len() as f64 / 4.0);
    }
}

/// Restores a backup with three batches as a node's directory. They are then in a body file.
async fn restore_batches(node: &Server) {
    let source = start(&[]).await;
    Connection::open(&address(&source)).await.create("t", 1).await;
    for first in [0, BATCH, 2 * BATCH] {
        produce(&source, "t", first..first + BATCH, Compression::None).await;
    }

    let backup = source.data().with_extension("backup");
    source.manage(&["backup", "save", backup.to_str().unwrap()]).await;
    printed(
        &kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", node.data().to_str().unwrap()]).await,
        0,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_reach_new_nodes_and_a_corrupt_one_is_repaired_from_them() {
    let KafkaCluster { cluster, .. } = &mut KafkaCluster::prepare(&[]);
    cluster.nodes[0].options().errors_expected = true;
    restore_batches(&cluster.nodes[0]).await;
    cluster.start_all().await;
    cluster.wait_until_healthy().await;

    let node = &cluster.nodes[0];
    flip(node, &label(BATCH + 5));
    let records = Connection::open(&address(node)).await.fetch_until("t", 0, 3 * BATCH).await;
    assert!(values(&records).into_iter().eq((0..3 * BATCH).map(value)));

    node.wait_for_metric("kubemq_repaired_messages_total", |count| count >= 1.0).await;
    assert_eq!(node.metric(SKIPPED), 0.0);
}

#[tokio::test]
async fn without_peers_a_corrupt_batch_costs_only_its_own_records() {
    let mut server = Server::prepare(with_kafka(Options { errors_expected: true, ..Options::default() }, &[]));
    restore_batches(&server).await;
    flip(&server, &label(BATCH + 5));
    let intact = (0..BATCH).chain(2 * BATCH..3 * BATCH);

    let exported = kubemq(&["doctor", "export", "--data", server.data().to_str().unwrap(), "--channel", "t"]).await;
    let lines = shell::lines(&exported);
    let readable = lines.iter().filter(|line| line["body"].is_string());
    assert!(readable.map(|line| line["sequence"].as_u64().unwrap() as usize - 1).eq(intact.clone()));
    assert_eq!(lines.len(), 2 * BATCH + 1);

    server.restart().await;
    assert_records(&server, "t", intact).await;
    assert_eq!(server.metric(SKIPPED), BATCH as f64);
}

#[tokio::test]
async fn size_limits_apply_to_the_records_in_a_compressed_batch() {
    let server = start(&["grpc.bodyLimit=100000"]).await;
    let mut kafka = with_topic(&address(&server), "t", 1).await;

    for (name, codec) in CODECS {
        let batch = compressed_batch(vec![record("small"), record(&"x".repeat(200_000))], codec);
        assert_eq!(kafka.produce("t", 0, batch).await, Err(MESSAGE_TOO_LARGE), "{name}");
    }

    // The first expands beyond every limit. The second is only too large to be stored whole.
    let expanding = |count: usize| compressed_batch(vec![record(&"x".repeat(90_000)); count], Compression::Zstd);
    assert_eq!(kafka.produce("t", 0, expanding(400)).await, Err(MESSAGE_TOO_LARGE));
    assert_eq!(kafka.produce("t", 0, expanding(50)).await, Ok(0));
    assert_eq!(kafka.fetch_until("t", 0, 50).await.len(), 50);
}
