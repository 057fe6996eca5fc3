//! Guarantee: a fetch is compressed with a codec that the topic's consumers can read, on every node.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::records::{Compression, RecordBatchDecoder};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::wait_until;

use super::connection::{Connection, text};
use super::raw::*;
use super::{KafkaCluster, address, start};

pub(super) const CODECS: [(&str, Compression); 4] = [
    ("gzip", Compression::Gzip),
    ("snappy", Compression::Snappy),
    ("lz4", Compression::Lz4),
    ("zstd", Compression::Zstd),
];
/// The number of records in each batch. Two batches are large enough to be compressed on another thread.
const BATCH_RECORDS: usize = 100;

pub(super) fn compress(input: &[u8], codec: Compression) -> Vec<u8> {
    match codec {
        Compression::None => input.to_vec(),
        Compression::Gzip => {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            encoder.write_all(input).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(input).unwrap(),
        Compression::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(input).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Zstd => zstd::encode_all(input, 3).unwrap(),
    }
}

pub(super) fn decompress(input: &[u8], codec: Compression) -> Bytes {
    let mut output = Vec::new();
    match codec {
        Compression::None => output.extend(input),
        Compression::Gzip => _ = flate2::read::GzDecoder::new(input).read_to_end(&mut output).unwrap(),
        Compression::Snappy => output = snap::raw::Decoder::new().decompress_vec(input).unwrap(),
        Compression::Lz4 => _ = lz4_flex::frame::FrameDecoder::new(input).read_to_end(&mut output).unwrap(),
        Compression::Zstd => output = zstd::decode_all(input).unwrap(),
    }
    output.into()
}

fn value(offset: usize) -> String {
    format!(r#"{{"order": {offset}, "service": "checkout", "environment": "production"}}"#)
}

/// Appends a batch to partition 0.
async fn produce(kafka: &mut Connection, topic: &str, compression: Compression) {
    let first = kafka.offset(topic, 0, LATEST).await.unwrap();
    let records = (0..BATCH_RECORDS).map(|number| record(&value(first as usize + number))).collect();

    assert_eq!(kafka.produce(topic, 0, compressed_batch(records, compression)).await, Ok(first));
}

/// Fetches partition 0 from `offset` to its end, checks the records, and returns the codec of their batch.
async fn fetched_codec(kafka: &mut Connection, version: i16, topic: &str, offset: usize) -> Compression {
    let end = kafka.offset(topic, 0, LATEST).await.unwrap() as usize;
    let response = kafka.call(version, &fetch_request(topic, 0, offset as i64)).await;
    let mut batches = response.responses[0].partitions[0].records.clone().unwrap();
    let wire_bytes = batches.len();

    let decompressor = |input: &mut Bytes, codec| Ok(decompress(input, codec));
    let batch = RecordBatchDecoder::decode_with_custom_compression(&mut batches, Some(decompressor)).unwrap();
    let expected: Vec<String> = (offset..end).map(value).collect();
    assert_eq!(values(&batch.records), expected);
    assert!(batch.records.iter().map(|record| record.offset as usize).eq(offset..end));
    assert_eq!(wire_bytes < expected.concat().len() / 2, batch.compression != Compression::None);

    batch.compression
}

pub(super) async fn open_as(software: &str, address: &str) -> Connection {
    let mut kafka = Connection::open(address).await;
    kafka.call(3, &ApiVersionsRequest::default().with_client_software_name(text(software))).await;
    kafka
}

#[tokio::test]
async fn a_fetch_has_the_codec_of_the_producers_unless_the_topic_or_the_client_needs_another() {
    let server = start(&[]).await;
    let kafka = &mut open_as("apache-kafka-java", &address(&server)).await;

    for (name, codec) in CODECS {
        kafka.create(name, 1).await;
        produce(kafka, name, codec).await;
        assert_eq!(fetched_codec(kafka, 10, name, 0).await, codec);
        assert_eq!(fetched_codec(kafka, 12, name, BATCH_RECORDS - 1).await, Compression::None, "a tiny batch");

        let for_old_clients = if codec == Compression::Zstd { Compression::None } else { codec };
        assert_eq!(fetched_codec(kafka, 9, name, 0).await, for_old_clients);
        assert_eq!(fetched_codec(kafka, 4, name, 0).await, for_old_clients);
    }

    kafka.create("mixed", 1).await;
    for codec in [Compression::None, Compression::Zstd, Compression::Gzip, Compression::None] {
        produce(kafka, "mixed", codec).await;
    }
    assert_eq!(fetched_codec(kafka, 12, "mixed", 0).await, Compression::Gzip);
    assert_eq!(fetched_codec(kafka, 12, "mixed", 3 * BATCH_RECORDS - 1).await, Compression::Gzip);
    assert_eq!(fetched_codec(kafka, 12, "mixed", 3 * BATCH_RECORDS).await, Compression::None);

    for (name, codec) in CODECS.into_iter().chain([("uncompressed", Compression::None)]) {
        let topic = format!("always-{name}");
        assert_eq!(kafka.try_create(configured_topic(&topic, 1, &[("compression.type", name)])).await, 0);
        produce(kafka, &topic, Compression::Lz4).await;
        produce(kafka, &topic, Compression::None).await;

        assert_eq!(fetched_codec(kafka, 12, &topic, 0).await, codec);
        assert_eq!(fetched_codec(kafka, 12, &topic, BATCH_RECORDS).await, codec);
    }
    assert_eq!(fetched_codec(kafka, 9, "always-zstd", 0).await, Compression::None);
}

#[tokio::test]
async fn a_consumer_gets_a_codec_only_if_its_software_has_it_or_the_topic_sets_it() {
    let server = start(&[]).await;
    // Like KafkaJS, this client does not name its software.
    let unnamed = &mut Connection::open(&address(&server)).await;

    for (topic, codec) in CODECS {
        unnamed.create(topic, 1).await;
        produce(unnamed, topic, codec).await;
        assert_eq!(fetched_codec(unnamed, 11, topic, 0).await, Compression::None);

        let built_in = if codec == Compression::Snappy { codec } else { Compression::Lz4 };
        for (software, expected) in [
            ("kafka-python", Compression::None),
            ("librdkafka", built_in),
            ("confluent-kafka-python", codec),
            ("kgo", codec),
            ("sarama", codec),
        ] {
            let consumer = &mut open_as(software, &address(&server)).await;
            assert_eq!(fetched_codec(consumer, 11, topic, 0).await, expected, "{software}");
        }
    }

    for (setting, expected) in [("producer", Compression::None), ("gzip", Compression::Gzip)] {
        let topic = format!("set-{setting}");
        assert_eq!(unnamed.try_create(configured_topic(&topic, 1, &[("compression.type", setting)])).await, 0);

        produce(unnamed, &topic, Compression::Snappy).await;
        assert_eq!(fetched_codec(unnamed, 11, &topic, 0).await, expected);
    }
}

#[tokio::test]
async fn a_follower_without_producers_knows_the_codec_also_after_a_restart() {
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;

    let producer = &mut Connection::open(&addresses[leader]).await;
    producer.create("orders", 2).await;
    produce(producer, "orders", Compression::Zstd).await;

    let assert_codec = async || {
        let mut consumer = wait_until("the follower's records", WAIT_TIMEOUT, async || {
            let mut consumer = Connection::open(&addresses[follower]).await;
            consumer.try_call(3, &ApiVersionsRequest::default().with_client_software_name(text("kgo"))).await?;
            let response = consumer.try_call(6, &list_offsets_request("orders", 0, LATEST)).await?;
            (response.topics[0].partitions[0].offset == BATCH_RECORDS as i64).then_some(consumer)
        })
        .await;
        assert_eq!(fetched_codec(&mut consumer, 12, "orders", 0).await, Compression::Zstd);
    };
    assert_codec().await;

    cluster.nodes[follower].stop().await;
    cluster.nodes[follower].restart().await;
    assert_codec().await;
}
