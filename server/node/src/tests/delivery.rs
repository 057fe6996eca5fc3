//! Sending and settling across restarts and on a full disk.

use std::sync::Arc;
use std::time::Duration;

use kubemq_formats::Message;
use kubemq_gateway::Error;
use kubemq_gateway::receive::Take;
use kubemq_gateway::settle::Held;
use kubemq_runtime::OnFailure;
use kubemq_storage::fs::{Disk as _, MemoryDisk};

use super::{message, send};
use crate::Node;
use crate::testing::{options, start, start_with};

async fn take(node: &Node, channel: &str, max: usize, wait: Duration) -> Held {
    let session = node.session();
    session.receiver().take(Take::new(channel, max, session.after(wait))).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_delivered_once_and_survives_a_restart() {
    let disk = MemoryDisk::default();
    let node = start(&disk).await;
    let results = [send(&node, message("a")).await, send(&node, message("b")).await];
    assert!(results.iter().all(|result| result.as_ref().is_ok_and(|receipt| receipt.stored_at > 0)), "{results:?}");
    let mut held = take(&node, "q", 1, Duration::from_secs(5)).await;
    assert_eq!(held.unsettled().collect::<Vec<_>>(), [1]);
    held.ack(&[1]).await.unwrap();
    let mut held = take(&node, "q", 10, Duration::from_millis(50)).await;
    assert_eq!(held.unsettled().collect::<Vec<_>>(), [2]);
    held.nack(&[2]).await.unwrap();
    node.stop().await;

    let node = start(&disk).await;
    let held = take(&node, "q", 1, Duration::from_secs(5)).await;
    assert_eq!(held.deliveries.len(), 1);
    assert_eq!((held.deliveries[0].sequence, held.deliveries[0].receive_count), (3, 2));
    drop(held);
    let held = take(&node, "q", 1, Duration::from_secs(5)).await;
    assert_eq!(held.deliveries[0].sequence, 3, "a released message keeps its position");
    drop(held);
    node.stop().await;
}

/// Sends until a send is rejected or accepted, as `rejected` specifies, for at most ten seconds.
async fn send_until(node: &Node, rejected: bool) -> bool {
    for _ in 0..100 {
        let result = send(node, message("x")).await;
        if result.is_err() == rejected {
            assert!(!rejected || matches!(result, Err(Error::NoSpace)), "{result:?}");
            return true;
        }
        node.gateway().runtime().clock.sleep(Duration::from_millis(100)).await;
    }
    false
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nearly_full_disk_rejects_sends_but_accepts_settlements() {
    let disk = MemoryDisk::default();
    disk.set_capacity(64 << 20);
    let mut options = options();
    options.log.segment_bytes = 1 << 20;
    options.log.reserve_bytes = 1 << 30;
    let node = start_with(options, &disk).await;
    assert!(send_until(&node, false).await);
    let other = kubemq_storage::fs::Disk::create(&disk, std::path::Path::new("other")).await.unwrap();
    // The node's segments and reserves take 14 MiB, so this leaves less than the 4 MiB that it keeps free.
    other.allocate(47 << 20).await.unwrap();
    assert!(send_until(&node, true).await, "the disk is nearly full");
    let mut held = take(&node, "q", 1, Duration::from_secs(5)).await;
    let sequences: Vec<u64> = held.unsettled().collect();
    assert_eq!(held.ack(&sequences).await.unwrap().len(), 1, "settlements are accepted, because they free space");
    other.set_len(0).await.unwrap();
    assert!(send_until(&node, false).await, "the disk has free space again");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_reclaimed_during_a_trickle_of_settlements() {
    let disk = MemoryDisk::default();
    disk.set_capacity(48 << 20);
    let mut options = options();
    options.log.segment_bytes = 1 << 20;
    options.log.reserve_bytes = 1 << 30;
    let node = start_with(options, &disk).await;
    let others = 600;
    for _ in 0..others {
        let slow = Message { channel: "slow".to_owned(), ..message("x") };
        assert!(send(&node, slow).await.is_ok());
    }
    let large = message(&"x".repeat(256 << 10));
    let mut stored = 0;
    while send(&node, large.clone()).await.is_ok() {
        stored += 1;
    }
    while stored > 0 {
        let mut held = take(&node, "q", stored, Duration::from_secs(5)).await;
        let sequences: Vec<u64> = held.unsettled().collect();
        held.ack(&sequences).await.unwrap();
        stored -= sequences.len();
    }
    // Keep up a trickle of small writes, so that the log is never idle for long.
    let mut held = take(&node, "slow", others, Duration::from_secs(5)).await;
    let mut slow = held.unsettled().collect::<Vec<u64>>().into_iter();
    while send(&node, large.clone()).await.is_err() {
        let next = slow.next().expect("space is reclaimed before the last message is settled");
        held.ack(&[next]).await.unwrap();
        node.gateway().runtime().clock.sleep(Duration::from_millis(100)).await;
    }
    drop(held);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_reclaimed_after_another_process_took_what_a_snapshot_released() {
    fn fill(disk: &MemoryDisk) {
        const CAPACITY: u64 = 1 << 40;
        // Measure a copy, so that the node never sees free space.
        let copy = disk.copy();
        copy.set_capacity(CAPACITY);
        let free = futures_util::FutureExt::now_or_never(copy.free_space(std::path::Path::new("/data")));
        disk.set_capacity(CAPACITY - free.unwrap().unwrap());
    }
    let disk = MemoryDisk::default();
    let mut options = options();
    options.log.segment_bytes = 1 << 20;
    let node = start_with(options, &disk).await;
    for _ in 0..16 {
        assert!(send(&node, message(&"x".repeat(256 << 10))).await.is_ok());
    }
    node.raft().snapshot().await.unwrap();
    assert!(send(&node, message("x")).await.is_ok());
    // This snapshot frees nothing, and every byte that it releases is taken at once.
    disk.observe(Arc::new(|_, disk: &MemoryDisk| fill(disk)));
    node.raft().snapshot().await.unwrap();
    disk.observe(Arc::new(|_, _: &MemoryDisk| {}));

    let segments = node.log().segments().len();
    let mut stored = 17;
    while stored > 0 {
        let mut held = take(&node, "q", stored, Duration::from_secs(5)).await;
        let sequences: Vec<u64> = held.unsettled().collect();
        assert!(!sequences.is_empty(), "{stored} messages are missing");
        held.ack(&sequences).await.unwrap();
        stored -= sequences.len();
    }
    node.raft().snapshot().await.unwrap();
    assert!(node.log().segments().len() < segments, "{:?}", node.log().segments());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_poll_releases_its_messages() {
    let node = start(&MemoryDisk::default()).await;
    let session = node.session();
    let wanted = Take::new("q", 2, session.after(Duration::from_secs(30)));
    let waiting = node
        .gateway()
        .runtime()
        .tasks
        .spawn("poll", OnFailure::Log, async move { session.receiver().take(wanted).await.map(drop) });
    send(&node, message("a")).await.unwrap();
    let waiting = waiting.abort_on_drop();
    drop(waiting);
    let held = take(&node, "q", 1, Duration::from_secs(5)).await;
    assert_eq!(held.unsettled().collect::<Vec<_>>(), [1]);
    drop(held);
    node.stop().await;
}
