//! Guarantee: malformed and oversized requests get an error or a closed connection, within the memory budget.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use kafka_protocol::records::{Compression, RecordBatchEncoder, RecordEncodeOptions};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::http::http_get;
use kubemq_tests::shim::hung_disk;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, sleep, timed, wait_until};

use super::compression::compress;
use super::connection::Connection;
#[cfg(target_os = "linux")]
use super::error_codes::MESSAGE_TOO_LARGE;
use super::raw::*;
use super::{address, start, with_kafka};

const MIB: usize = 1024 * 1024;

#[cfg(target_os = "linux")]
#[tokio::test]
async fn malformed_and_oversized_requests_close_the_connection() {
    let server = start(&[]).await;
    let before = server.peak_memory();
    let framed = |frame: &[u8]| [&(frame.len() as u32).to_be_bytes(), frame].concat();
    let inputs = [
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        vec![0x16, 3, 1, 0, 200],
        vec![0xff; 4],
        (100 * MIB as u32 + 1).to_be_bytes().to_vec(),
        framed(&[]),
        // An unknown API, a version of Produce that is only advertised, and two billion topics in Metadata.
        framed(&[0, 99, 0, 0, 0, 0, 0, 1, 0, 0]),
        framed(&[0, 0, 0, 2, 0, 0, 0, 1, 0, 0]),
        framed(&[0, 3, 0, 1, 0, 0, 0, 1, 0, 0, 0x7f, 0xff, 0xff, 0xff]),
    ];
    for input in inputs {
        let mut kafka = Connection::open(&address(&server)).await;
        kafka.write(&input).await;
        kafka.assert_closed().await;
    }
    // A stated length reserves nothing.
    let mut announcing = Vec::new();
    for _ in 0..50 {
        let mut kafka = Connection::open(&address(&server)).await;
        kafka.write(&[&(100 * MIB as u32).to_be_bytes()[..], &[0; 100]].concat()).await;
        announcing.push(kafka);
    }
    let mut kafka = with_topic(&address(&server), "orders", 1).await;
    assert_eq!(kafka.produce("orders", 0, batch_of(&[&"x".repeat(MIB / 2)])).await, Ok(0));
    assert!(server.peak_memory() < before + 48 * MIB as u64, "from {before} to {}", server.peak_memory());
    server.wait_for_log("closed the connection of a Kafka client").await;
}

#[tokio::test]
async fn a_partition_that_a_request_repeats_is_read_once() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "orders", 1).await;
    kafka.produce("orders", 0, batch_of(&["a"])).await.unwrap();
    let mut fetch = fetch_request("orders", 0, 0);
    fetch.topics[0].partitions = vec![fetch.topics[0].partitions[0].clone(); 1000];
    assert_eq!(kafka.call(12, &fetch).await.responses[0].partitions.len(), 1);
    let mut search = list_offsets_request("orders", 0, 1);
    search.topics[0].partitions = vec![search.topics[0].partitions[0].clone(); 1000];
    assert_eq!(kafka.call(6, &search).await.topics[0].partitions.len(), 1);
}

/// Returns a batch of one record whose bytes are `copies` times those of a record of this size.
fn gzip_batch(value_bytes: usize, copies: usize) -> Bytes {
    let compressor = |records: &mut BytesMut, output: &mut BytesMut, codec: Compression| {
        output.extend(compress(records, codec).repeat(copies));
        Ok(())
    };
    let options = RecordEncodeOptions { version: 2, compression: Compression::Gzip };
    let mut bytes = BytesMut::new();
    let records = [record(&"0".repeat(value_bytes))];
    RecordBatchEncoder::encode_with_custom_compression(&mut bytes, &records, &options, Some(compressor)).unwrap();
    bytes.freeze()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn batches_that_expand_too_much_are_rejected_within_the_memory_budget() {
    let server = start(&["limits.ingest=32MiB"]).await;
    let mut kafka = with_topic(&address(&server), "orders", 1).await;
    let before = server.peak_memory();
    let request = produce_request("orders", 0, gzip_batch(MIB, 500));
    let mut senders = Vec::new();
    for _ in 0..8 {
        let mut sender = Connection::open(&address(&server)).await;
        sender.send(9, &request).await;
        senders.push(sender);
    }
    for sender in &mut senders {
        assert_eq!(produced(&sender.receive::<ProduceRequest>(9).await), Err(MESSAGE_TOO_LARGE));
    }
    // All at once would take more than 256 MiB.
    assert!(server.peak_memory() < before + 200 * MIB as u64, "from {before} to {}", server.peak_memory());
    assert_eq!(kafka.produce("orders", 0, gzip_batch(3 * MIB, 1)).await, Ok(0));
    assert_eq!(values(&kafka.fetch("orders", 0, 0).await.unwrap())[0].len(), 3 * MIB);
}

#[tokio::test]
#[ignore = "asserts a duration: run `tests/run timing`"]
async fn timing_silent_kafka_connection_is_closed() {
    let server = start(&[]).await;
    let mut active = Connection::open(&address(&server)).await;
    active.call(0, &ApiVersionsRequest::default()).await;
    let mut silent = Connection::open(&address(&server)).await;
    let ((), took) = timed(silent.assert_closed()).await;
    assert!((Duration::from_secs(29)..Duration::from_secs(35)).contains(&took), "{took:?}");
    active.call(0, &ApiVersionsRequest::default()).await;
}

#[tokio::test]
#[ignore = "asserts a duration: run `tests/run timing`"]
async fn timing_first_kafka_request_may_wait_for_longer_than_a_login() {
    let server = start(&[]).await;
    Connection::open(&address(&server)).await.create("orders", 1).await;
    let mut kafka = Connection::open(&address(&server)).await;
    let response = kafka.call(12, &fetch_request("orders", 0, 0).with_max_wait_ms(32_000)).await;
    assert!(fetched(&response).unwrap().is_empty());
}

#[tokio::test]
#[ignore = "asserts a duration: run `tests/run timing`"]
async fn timing_kafka_connection_is_closed_as_soon_as_a_hung_disk_is_detected() {
    let disk = hung_disk();
    let mut environment = disk.environment();
    environment.insert("HEALTH_STALL_TIMEOUT_SECONDS".to_owned(), "2".to_owned());
    let options = Options { environment, errors_expected: true, ..Options::default() };
    let options = |node| with_kafka(if node == 0 { options.clone() } else { Options::default() }, &[]);
    let cluster = Cluster::start_each(options).await;
    let mut kafka = with_topic(&address(&cluster.nodes[0]), "orders", 1).await;

    disk.set(1);
    cluster.nodes[1].fill("work", &["a"]).await;
    let ((), took) = timed(kafka.assert_closed()).await;
    disk.set(0);
    assert!(took < Duration::from_secs(9), "{took:?}");
}

#[tokio::test]
async fn produce_requests_beyond_the_limit_are_not_read() {
    let disk = hung_disk();
    let options = Options { environment: disk.environment(), ..Options::default() };
    let server = Server::start_with(with_kafka(options, &["health.stallTimeoutSeconds=3600"])).await;
    let mut kafka = with_topic(&address(&server), "orders", 1).await;
    let pending_operations = || -> usize {
        let (_, metrics) = http_get(&server.http(), "/metrics").unwrap();
        let name = "kubemq_buffer_used{buffer=\"outbox_operations\"} ";
        metrics.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap()
    };

    disk.set(1);
    for _ in 0..100 {
        kafka.send(9, &produce_request("orders", 0, batch_of(&["a"]))).await;
        // The metric leaves out what is on its way to the disk, so let only the first few requests get there.
        if pending_operations() < 8 {
            sleep(Duration::from_millis(50)).await;
        }
    }

    // A request has one operation for its batch, and one for its record.
    wait_until("the limit", WAIT_TIMEOUT, async || (pending_operations() / 2 >= 32).then_some(())).await;
    assert!(pending_operations() / 2 <= 64, "{} operations", pending_operations());

    disk.set(0);
    for offset in 0..100 {
        assert_eq!(produced(&kafka.receive::<ProduceRequest>(9).await), Ok(offset));
    }
}
