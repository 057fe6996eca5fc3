//! Clones of a volume, which only the token tells apart. The system tests cover copied files, restores and holds.

use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::Runtime;
use kubemq_storage::bucket::{Bucket, DirectoryBucket};
use kubemq_storage::fs::MemoryDisk;

use super::*;
use crate::node::tests::{options, start_with, until};
use crate::node::{Node, Options};
use crate::types::bucket::{BucketOptions, RequestKind};

const NEVER: Duration = Duration::from_secs(3600);

fn bucket() -> Arc<dyn Bucket> {
    Arc::new(DirectoryBucket::new(Arc::new(MemoryDisk::default()), "/bucket".into(), &Runtime::real()))
}

async fn start(disk: &MemoryDisk, bucket: &Arc<dyn Bucket>, token_interval: Duration) -> Node {
    let defaults = BucketOptions::new("file:///bucket", Arc::clone(bucket));
    let bucket = BucketOptions { check_interval: Duration::from_millis(10), token_interval, ..defaults };

    start_with(Options { bucket: Some(bucket), ..options() }, disk).await
}

/// Starts a node that has the cluster id and the claim of `documents`, as a clone of their volume does.
async fn start_clone(documents: &Documents, bucket: &Arc<dyn Bucket>) -> Node {
    let disk = MemoryDisk::default();
    let node = start_with(options(), &disk).await;
    for name in [CLUSTER_ID, CLAIM] {
        let value: serde_json::Value = decode(documents, name).unwrap().unwrap();
        node.gateway().catalog().put(name, None, Some(&value)).await.unwrap();
    }
    node.stop().await;

    start(&disk, bucket, NEVER).await
}

async fn wait_for(node: &Node, expected: Result<(), NotOwner>) {
    until(node, || node.gateway().bucket_owner().ownership() == expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_clone_writes_nothing_and_the_original_stays_the_owner() {
    let bucket = bucket();
    let original = start(&MemoryDisk::default(), &bucket, Duration::ZERO).await;
    wait_for(&original, Ok(())).await;

    let documents = original.gateway().catalog().documents();
    let puts = |node: &Node| node.replica().bucket().unwrap().totals(RequestKind::Put).requests;
    let before = puts(&original);
    until(&original, || puts(&original) >= before + 2).await;

    let clone = start_clone(&documents, &bucket).await;
    wait_for(&clone, Err(NotOwner::Foreign)).await;

    assert_eq!(puts(&clone), 0);
    assert_eq!(original.gateway().bucket_owner().confirm().await, Ok(()));
    clone.stop().await;
    original.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_with_the_latest_token_stops_both_until_one_adopts() {
    for clone_starts_first in [false, true] {
        let bucket = bucket();
        let disk = MemoryDisk::default();
        let mut original = start(&disk, &bucket, NEVER).await;
        wait_for(&original, Ok(())).await;
        let documents = original.gateway().catalog().documents();

        let clone;
        if clone_starts_first {
            original.stop().await;
            clone = start_clone(&documents, &bucket).await;
            wait_for(&clone, Ok(())).await;
            original = start(&disk, &bucket, NEVER).await;
        } else {
            clone = start_clone(&documents, &bucket).await;
        }
        wait_for(&original, Err(NotOwner::Foreign)).await;
        wait_for(&clone, Err(NotOwner::Foreign)).await;

        original.gateway().bucket_owner().adopt().await.unwrap();
        wait_for(&original, Ok(())).await;
        assert_eq!(clone.gateway().bucket_owner().confirm().await, Err(NotOwner::Foreign));

        clone.stop().await;
        original.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_that_voids_the_previous_claim_does_not_undo_an_adoption() {
    let bucket = bucket();
    let node = start(&MemoryDisk::default(), &bucket, NEVER).await;
    wait_for(&node, Ok(())).await;
    let contested = claim_in(&node.gateway().catalog().documents()).unwrap().id;
    node.gateway().bucket_owner().adopt().await.unwrap();

    let handle = node.replica().bucket().unwrap();
    let puts = handle.totals(RequestKind::Put).requests;
    Marker { voids: Some(contested), ..Marker::default() }.write(handle).await.unwrap();
    until(&node, || handle.totals(RequestKind::Put).requests >= puts + 2).await;

    assert_eq!(node.gateway().bucket_owner().confirm().await, Ok(()));
    node.stop().await;
}
