//! Guarantee: what version 0.7.0 stored is served whole, by one node and by three.
//!
//! That version wrote `format-8`, a data directory with a backup, and `format-8-cluster`. It did the same twice, with
//! messages named `first-…` and `second-…` and a restart between them, and was then killed:
//!
//! - 10 messages to the queue `orders`, 3 events to `prices`, and 10 compressed records to partition 1 of `clicks`;
//! - a committed and an aborted transaction in `ledger`;
//! - one message to `limited`, which that version dropped at the receive limit of the queue's rule.
//!
//! At the end, `limited` got the message `waiting`, and readers took 2 orders, 4 prices and 15 clicks. There is also a
//! user, a quota, and a binding from `inbox` to `outbox` with `on_unclear_error: look_ahead`.

use std::path::Path;

use kubemq_tests::client::{bodies, unique};
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::stored::from_first;
use kubemq_tests::{Client, Options, Server};

use super::connection::Connection;
use super::raw::values;
use super::{address, with_kafka};
use crate::durability::older_formats::unpack;

fn options(data: &Path) -> Options {
    let options = Options { data: Some(data.to_owned()), ..Options::default() };

    // The stored events get older every day.
    with_kafka(options, &["store.maxRetention=0", "store.readerRetention=0"])
}

fn sent(count: usize) -> Vec<String> {
    let half = |name: &'static str| (0..count).map(move |number| format!("{name}-{number}"));

    half("first").chain(half("second")).collect()
}

async fn assert_messages(server: &Server) {
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(bodies(&client.peek("orders", 18, 30).await.messages), sent(10)[2..]);
    assert_eq!(bodies(&client.peek("limited", 1, 30).await.messages), ["waiting"]);

    let channels = printed(&kubemq(&["channels", "list", "--address", &server.grpc()]).await, 0);
    assert!(!channels.contains("limited.dead"), "replaying the log must not bring a dropped message back: {channels}");

    let mut prices = client.read(from_first("prices", &unique("new"))).await;
    for body in sent(3) {
        assert_eq!(prices.next().await.body, body);
    }

    let mut kafka = Connection::open(&address(server)).await;
    assert_eq!(values(&kafka.fetch_until("clicks", 1, 20).await), sent(10));
    assert_eq!(kafka.read_committed("ledger", 0).await, ["first-committed", "second-committed"]);
}

async fn assert_definitions(server: &Server) {
    assert!(server.manage(&["users", "get", "shop"]).await.contains("orders"));
    assert!(server.manage(&["quotas", "list"]).await.contains("shop.>"));

    server.fill("inbox", &["copied"]).await;
    server.wait_for_queue("outbox", &["copied"]).await;
}

async fn assert_offsets(server: &Server) {
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(client.read(from_first("prices", "reader")).await.sequences(2).await, [5, 6]);

    let mut kafka = Connection::open(&address(server)).await;
    kafka.wait_for_coordinator("stats").await;
    assert_eq!(kafka.committed("stats", "clicks", 1).await, 15);
}

#[tokio::test]
async fn a_directory_of_format_8_is_served() {
    let directory = unpack("format-8");
    let mut server = Server::start_with(options(&directory.path().join("data"))).await;
    assert_messages(&server).await;
    server.wait_for_log("upgrade from 0.7.0: clients on other machines are rejected").await;
    server.wait_for_log("upgrade from 0.7.0: binding copy: a message that always gets an unclear error").await;

    server.kill();
    server.restart().await;
    assert_messages(&server).await;
    assert_definitions(&server).await;
    assert_offsets(&server).await;
}

#[tokio::test]
async fn a_backup_of_format_8_is_restored() {
    let directory = unpack("format-8");
    let backup = directory.path().join("backup");
    let data = directory.path().join("restored");
    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).await, 0);

    let server = Server::start_with(options(&data)).await;
    assert_messages(&server).await;
    assert_offsets(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_in_format_8_is_served() {
    let directory = unpack("format-8-cluster");
    let mut cluster = Cluster::start_each(|node| options(&directory.path().join(NAMES[node]))).await;
    assert_messages(&cluster.nodes[cluster.leader().await]).await;

    cluster.nodes.iter_mut().for_each(Server::kill);
    cluster.start_all().await;

    let leader = &cluster.nodes[cluster.leader().await];
    assert_messages(leader).await;
    assert_definitions(leader).await;
    assert_offsets(leader).await;
}
