//! Guarantee: the body files and backups of version 0.4.0 are read whole, also through the partitions of a topic.
//! The transactions of version 0.5.0 keep their outcomes.
//!
//! Version 0.4.0 wrote `format-5-bodies`: a data directory and a backup of it. Each of 300 rounds sent `CHANNEL-ROUND` to
//! two streams, two queues and one of a topic's three partitions. The first hundred rounds went through a restore, most of
//! the second through compaction, and the third follow the last snapshot. Each hundred also had one delayed message. Ten
//! jobs were consumed.

use std::path::Path;

use kubemq_tests::client::{bodies, unique};
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::stored::from_first;
use kubemq_tests::{Client, Server};

use super::address;
use super::connection::Connection;
use super::raw::values;
use super::transactions::{LONG_TIMEOUT_MS, Producer};
use crate::durability::older_formats::{options, unpack};

const ROUNDS: usize = 300;

fn sent(channel: &str, rounds: impl Iterator<Item = usize>) -> Vec<String> {
    rounds.map(|round| format!("{channel}-{round}")).collect()
}

pub(super) async fn assert_contents(server: &Server) {
    let client = Client::connect(&server.grpc()).await;
    for channel in ["left", "right", "topic"] {
        let mut events = client.read(from_first(channel, &unique("reader"))).await;
        for body in sent(channel, 0..ROUNDS) {
            assert_eq!(events.next().await.body, body);
        }
    }

    for (queue, first, step) in [("jobs", 10, 1), ("mail", 0, 1), ("later", 0, 100)] {
        let expected = sent(queue, (first..ROUNDS).step_by(step));
        assert_eq!(bodies(&client.peek(queue, expected.len() as i32, 30).await.messages), expected);
    }

    let mut kafka = Connection::open(&address(server)).await;
    for partition in 0..3 {
        let records = kafka.fetch_until("topic", partition as i32, ROUNDS / 3).await;
        assert_eq!(values(&records[..ROUNDS / 3]), sent("topic", (partition..ROUNDS).step_by(3)));
    }
    assert_eq!(server.metric("kubemq_missing_bodies"), 0.0);
}

/// Checks the topics and the group of a release's recording; see `durability/releases.rs`.
pub(crate) async fn assert_recorded_topics(server: &Server, clicks: &[&str], has_transactions: bool) {
    let mut kafka = Connection::open(&address(server)).await;
    kafka.wait_for_coordinator("stats").await;

    assert_eq!(kafka.committed("stats", "clicks", 1).await, 5);
    assert_eq!(values(&kafka.fetch_until("clicks", 1, clicks.len()).await), clicks);
    if has_transactions {
        assert_eq!(kafka.read_committed("ledger", 0).await, ["first-committed", "second-committed"]);
    }
}

/// Starts a server on a directory twice, and checks its contents each time.
async fn serve(data: &Path) -> Server {
    let mut server = Server::start_with(options(data)).await;
    assert_contents(&server).await;

    server.kill();
    server.restart().await;
    assert_contents(&server).await;
    server
}

async fn restore_and_serve(backup: &Path) {
    let data = backup.with_extension("restored");
    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).await, 0);

    serve(&data).await;
}

#[tokio::test]
async fn body_files_in_format_5_are_served_and_backed_up() {
    let directory = unpack("format-5-bodies");
    let mut server = serve(&directory.path().join("data")).await;

    let backup = directory.path().join("new");
    server.manage(&["backup", "save", backup.to_str().unwrap()]).await;
    server.stop().await;
    printed(&kubemq(&["doctor", "--files-only", "--data", server.data().to_str().unwrap()]).await, 0);

    restore_and_serve(&backup).await;
}

#[tokio::test]
async fn a_backup_of_format_5_is_restored() {
    let directory = unpack("format-5-bodies");

    restore_and_serve(&directory.path().join("backup")).await;
}

/// Version 0.5.0 wrote these transactions to partition 0 of `ledger`, and was killed: 100 committed records, 3 aborted
/// and 100 committed ones, which are packed and in a snapshot. The log after that has 2 records whose commit was rejected
/// as a delayed request and which were then aborted, a committed record, and an open one.
#[tokio::test]
async fn transactions_in_format_6_keep_their_outcomes() {
    let directory = unpack("format-6-transactions");
    let mut server = Server::start_with(options(&directory.path().join("data"))).await;
    let numbered = [sent("packed", 0..100), sent("second", 0..100), sent("last", 0..1)].concat();
    let expected: Vec<String> = numbered.iter().map(|name| format!("{name} {}", "x".repeat(200))).collect();

    // This aborts the open transaction, unless its timeout has.
    Producer::init(&address(&server), "shop", LONG_TIMEOUT_MS).await;
    for _start in 0..2 {
        let mut kafka = Connection::open(&address(&server)).await;
        assert_eq!(kafka.read_committed("ledger", 0).await, expected);

        server.stop().await;
        server.restart().await;
    }
}
