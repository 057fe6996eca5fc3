//! Deliveries from a corrupt or failing disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Channel, Kind};
use kubemq_gateway::receive::{Peeked, Take};
use kubemq_gateway::settle::Held;
use kubemq_replica::testing::{disk_with_read_fault, uncached_log};
use kubemq_storage::fs::faulty::Fault;
use kubemq_storage::fs::{Disk as _, MemoryDisk};
use parking_lot::Mutex;

use super::message;
use crate::testing::{options, start_on, start_with, until};
use crate::{Node, Options};

const TIMEOUT: Duration = Duration::from_secs(10);

async fn start(disk: &MemoryDisk) -> Node {
    start_with(Options { log: uncached_log(), ..options() }, disk).await
}

/// Starts an in-memory node with no tail cache, whose reads of the log suffer what `fault` holds at the time.
async fn start_with_read_fault(fault: Arc<Mutex<Fault>>) -> Node {
    let log = kubemq_storage::log::Options { tail_cache_bytes: 0, ..Default::default() };

    start_on(Options { log, ..options() }, disk_with_read_fault(fault)).await
}

async fn send(node: &Node, number: u64) {
    super::send(node, message(&format!("<message {number}>{}", "x".repeat(1000)))).await.unwrap();
}

fn wanted(node: &Node, max: usize, wait: Duration) -> Take {
    Take::new("q", max, node.session().after(wait))
}

async fn take(node: &Node, max: usize, wait: Duration) -> Held {
    node.session().receiver().take(wanted(node, max, wait)).await.unwrap()
}

fn peeked(peeked: &Peeked) -> Vec<u64> {
    peeked.deliveries.iter().map(|delivery| delivery.sequence).collect()
}

async fn waiting(node: &Node) -> u64 {
    let reader = node.replica().state();
    let waiting = reader.read(|state| state.channel(Kind::Queue, "q").map(Channel::waiting));
    waiting.await.unwrap().unwrap()
}

/// Returns the file that holds the body of a message, and its offset in that file.
async fn find(disk: &MemoryDisk, number: u64) -> (PathBuf, u64) {
    let dir = Path::new("/data/log");
    let wanted = format!("<message {number}>");
    for name in disk.list(dir).await.unwrap() {
        let path = dir.join(name);
        let file = disk.open(&path).await.unwrap();
        let bytes = file.read_at(0, usize::try_from(file.len().await.unwrap()).unwrap()).await.unwrap();
        if let Some(at) = bytes.windows(wanted.len()).position(|window| window == wanted.as_bytes()) {
            return (path, at as u64);
        }
    }
    panic!("{wanted} was not found in any file");
}

async fn flip(disk: &MemoryDisk, number: u64) {
    let (path, at) = find(disk, number).await;
    // Flip a bit after the marker, so that the message can be found again.
    assert!(disk.flip_bit(&path, 8 * (at + 100)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fails_reads_briefly_costs_no_message() {
    let fault = Arc::new(Mutex::new(Fault::None));
    let node = start_with_read_fault(Arc::clone(&fault)).await;
    send(&node, 1).await;
    // A response may arrive just before its message leaves the log's tail cache.
    until(&node, || node.log().stats().tail_bytes == 0).await;
    *fault.lock() = Fault::BadSector;
    assert!(node.session().receiver().take(wanted(&node, 1, TIMEOUT)).await.is_err());
    *fault.lock() = Fault::None;
    assert_eq!(take(&node, 1, TIMEOUT).await.unsettled().collect::<Vec<_>>(), [1]);
    assert_eq!(node.gateway().status().corruption().skipped(), 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_message_is_skipped_and_never_settled() {
    let disk = MemoryDisk::default();
    let node = start(&disk).await;
    for number in 1..=10 {
        send(&node, number).await;
    }
    flip(&disk, 4).await;
    let others: Vec<u64> = (1..=10).filter(|number| *number != 4).collect();
    assert_eq!(peeked(&node.session().receiver().peek(wanted(&node, 9, TIMEOUT)).await.unwrap()), others);
    let mut held = take(&node, 9, TIMEOUT).await;
    assert_eq!(held.unsettled().collect::<Vec<_>>(), others);
    assert_eq!(node.gateway().state().view(|view| view.in_flight().0), 9, "the skipped message is not in flight");
    held.ack(&[1, 2, 3, 4, 5]).await.unwrap();
    // Released messages are delivered again, but the corrupt one is not.
    drop(held);
    assert_eq!(take(&node, 10, Duration::from_millis(50)).await.unsettled().collect::<Vec<_>>(), [6, 7, 8, 9, 10]);
    assert_eq!(node.session().receiver().purge("", "q").await.unwrap(), 5);
    assert_eq!(waiting(&node).await, 1);
    assert!(node.session().receiver().peek(wanted(&node, 1, Duration::ZERO)).await.unwrap().deliveries.is_empty());
    assert_eq!(node.gateway().status().corruption().skipped(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_that_finds_only_corrupt_messages_keeps_waiting() {
    let disk = MemoryDisk::default();
    let node = start(&disk).await;
    send(&node, 1).await;
    until(&node, || node.log().stats().tail_bytes == 0).await;
    flip(&disk, 1).await;
    let session = node.session();
    let poll = wanted(&node, 1, TIMEOUT);
    let reads = node.log().stats().file_reads;
    let waits = node.gateway().runtime().tasks.spawn("poll", kubemq_runtime::OnFailure::Log, async move {
        session.receiver().take(poll).await.map(|held| held.unsettled().collect::<Vec<_>>())
    });
    until(&node, || node.gateway().status().corruption().skipped() > 0).await;
    assert!(take(&node, 1, Duration::from_millis(50)).await.is_settled());
    assert!(node.log().stats().file_reads - reads < 10, "a message that is known to be corrupt is not read repeatedly");
    send(&node, 2).await;
    assert_eq!(waits.await.unwrap().unwrap(), [2]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_message_is_delivered_once_the_disk_is_repaired() {
    let disk = MemoryDisk::default();
    let node = start(&disk).await;
    for number in 1..=100 {
        send(&node, number).await;
    }
    // Start-up does not reread the entries that a snapshot covers.
    node.raft().snapshot().await.unwrap();
    node.stop().await;
    for (number, expected) in [(Some(7), 99), (Some(8), 98), (None, 98)] {
        if let Some(number) = number {
            flip(&disk, number).await;
        }
        let node = start(&disk).await;
        let held = take(&node, 100, Duration::from_millis(200)).await;
        assert_eq!(held.deliveries.len(), expected);
        assert!(!held.holds(7));
        drop(held);
        assert_eq!(
            (node.gateway().status().corruption().skipped(), waiting(&node).await),
            (100 - expected as u64, 100)
        );
        node.stop().await;
    }
    flip(&disk, 7).await;
    flip(&disk, 8).await;
    let node = start(&disk).await;
    assert_eq!(take(&node, 100, TIMEOUT).await.deliveries.len(), 100);
    node.stop().await;
}
