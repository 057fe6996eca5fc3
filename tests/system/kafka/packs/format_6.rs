//! Guarantee: the packs and transactions of format 6 are read whole, from a data directory and from a backup.
//!
//! Version 0.5.0 wrote `format-6-packs`, and was killed after the backup. The record `N` of a topic has the value
//! `TOPIC-N` and 200 dots.
//!
//! - `grown` got 100 records, then a second partition, and then 200 records in turns. Its first ten were deleted.
//! - `table` is compacted. Its 300 records have ten keys.
//! - `payments` has two partitions and 16 transactions of 20 records, of which every third from the second on was aborted.
//!   Each also sent its number as the offset of the group `readers` in partition 1 of `grown`.
//!
//! All is packed, except the last four transactions. The last one is still open, unless it has timed out by now.

use std::path::Path;

use kubemq_tests::client::unique;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::stored::from_first;
use kubemq_tests::{Client, Server};

use crate::durability::older_formats::{options, unpack};
use crate::kafka::address;
use crate::kafka::connection::Connection;
use crate::kafka::raw::{EARLIEST, LATEST, values};
use crate::kafka::transactions::{LONG_TIMEOUT_MS, Producer};

fn sent(topic: &str, numbers: impl Iterator<Item = usize>) -> Vec<String> {
    numbers.map(|number| format!("{topic}-{number}{}", ".".repeat(200))).collect()
}

fn committed_payments() -> impl Iterator<Item = usize> {
    (0..300).filter(|number| number / 20 % 3 != 1)
}

/// Returns the values from a partition's first offset to its end.
async fn read(kafka: &mut Connection, topic: &str, partition: i32) -> Vec<String> {
    let mut offset = kafka.offset(topic, partition, EARLIEST).await.unwrap();
    let end = kafka.offset(topic, partition, LATEST).await.unwrap();
    let mut all = Vec::new();

    while offset < end {
        let mut records = kafka.fetch(topic, partition, offset).await.unwrap();
        offset = records.last().unwrap().offset + 1;
        records.retain(|record| !record.control);
        all.extend(values(&records));
    }
    all
}

async fn assert_contents(server: &Server, is_restored: bool) {
    // This aborts the open transaction.
    Producer::init(&address(server), "open", LONG_TIMEOUT_MS).await;
    let mut kafka = Connection::open(&address(server)).await;

    assert_eq!(read(&mut kafka, "grown", 0).await, sent("grown", (10..100).chain((100..300).step_by(2))));
    assert_eq!(read(&mut kafka, "grown", 1).await, sent("grown", (101..300).step_by(2)));
    assert_eq!(read(&mut kafka, "table", 0).await, sent("table", 290..300));

    for partition in 0..2 {
        let expected = sent("payments", committed_payments().filter(|number| number % 2 == partition));
        assert_eq!(read(&mut kafka, "payments", partition as i32).await, expected);

        // A restore moves the end behind its gap.
        let end = if is_restored { kafka.offset("payments", partition as i32, LATEST).await } else { Ok(160) };
        assert_eq!(kafka.stable_offset("payments", partition as i32).await, end);
    }
    kafka.wait_for_coordinator("readers").await;
    assert_eq!(kafka.committed("readers", "grown", 1).await, 14);

    let client = Client::connect(&server.grpc()).await;
    let mut events = client.read(from_first("table", &unique("reader"))).await;
    for body in sent("table", 290..300) {
        assert_eq!(events.next().await.body, body);
    }
    assert_eq!(server.metric("kubemq_missing_bodies"), 0.0);
}

/// Starts a server on a directory twice, and checks its contents each time.
async fn serve(data: &Path, is_restored: bool) {
    let mut server = Server::start_with(options(data)).await;
    assert_contents(&server, is_restored).await;
    assert!(server.metric("kubemq_events_stored_bytes") < server.metric("kubemq_events_original_bytes") / 2.0);

    server.kill();
    server.restart().await;
    assert_contents(&server, is_restored).await;

    server.stop().await;
    printed(&kubemq(&["doctor", "--files-only", "--data", data.to_str().unwrap()]).await, 0);
}

#[tokio::test]
async fn a_directory_of_format_6_is_served() {
    let directory = unpack("format-6-packs");

    serve(&directory.path().join("data"), false).await;
}

#[tokio::test]
async fn a_backup_of_format_6_is_restored() {
    let directory = unpack("format-6-packs");
    let backup = directory.path().join("backup");
    let data = directory.path().join("restored");

    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).await, 0);
    serve(&data, true).await;
}
