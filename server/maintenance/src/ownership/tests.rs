//! Clones of a volume, which only the token tells apart. The system tests cover copied files, restores and holds.

use std::sync::Arc;
use std::time::Duration;

use kubemq_replica::ReplicaOptions;
use kubemq_replica::bucket::{BucketOptions, RequestKind};
use kubemq_replica::testing::{self, Setup, TestReplica, until};
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_storage::bucket::{Bucket, DirectoryBucket};
use kubemq_storage::fs::MemoryDisk;

use super::*;

const NEVER: Duration = Duration::from_secs(3600);

fn bucket() -> Arc<dyn Bucket> {
    Arc::new(DirectoryBucket::new(Arc::new(MemoryDisk::default()), "/bucket".into(), &Runtime::real()))
}

async fn start(disk: &MemoryDisk, bucket: &Arc<dyn Bucket>, token_interval: Duration) -> TestReplica {
    let defaults = BucketOptions::new("file:///bucket", Arc::clone(bucket));
    let bucket = BucketOptions { check_interval: Duration::from_millis(10), token_interval, ..defaults };

    let options = ReplicaOptions { bucket: Some(bucket), ..ReplicaOptions::default() };
    let mut node = Setup { options, ..Setup::default() }.start(Arc::new(disk.clone())).await;

    let replica = node.replica();
    let keeper = Keeper::new(replica, replica.bucket().unwrap().clone());
    let task = replica.runtime().tasks.spawn("bucket-owner", OnFailure::StopNode, keeper.run());
    node.add_task(task);
    node
}

fn owner(node: &TestReplica) -> BucketOwner {
    BucketOwner::new(node)
}

/// Starts a node that has the cluster id and the claim of `documents`, as a clone of their volume does.
async fn start_clone(documents: &Documents, bucket: &Arc<dyn Bucket>) -> TestReplica {
    let disk = MemoryDisk::default();
    let node = testing::start(&disk).await;
    for name in [CLUSTER_ID, CLAIM] {
        let value: serde_json::Value = decode(documents, name).unwrap().unwrap();
        Catalog::new(&node).put(name, None, Some(&value)).await.unwrap();
    }
    node.stop().await;

    start(&disk, bucket, NEVER).await
}

async fn wait_for(node: &TestReplica, expected: Result<(), NotOwner>) {
    until(node, || owner(node).ownership() == expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_clone_writes_nothing_and_the_original_stays_the_owner() {
    let bucket = bucket();
    let original = start(&MemoryDisk::default(), &bucket, Duration::ZERO).await;
    wait_for(&original, Ok(())).await;

    let documents = Catalog::new(&original).documents();
    let puts = |node: &TestReplica| node.bucket().unwrap().totals(RequestKind::Put).requests;
    let before = puts(&original);
    until(&original, || puts(&original) >= before + 2).await;

    let clone = start_clone(&documents, &bucket).await;
    wait_for(&clone, Err(NotOwner::Foreign)).await;

    assert_eq!(puts(&clone), 0);
    assert_eq!(owner(&original).confirm().await, Ok(()));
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
        let documents = Catalog::new(&original).documents();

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

        owner(&original).adopt().await.unwrap();
        wait_for(&original, Ok(())).await;
        assert_eq!(owner(&clone).confirm().await, Err(NotOwner::Foreign));

        clone.stop().await;
        original.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_that_voids_the_previous_claim_does_not_undo_an_adoption() {
    let bucket = bucket();
    let node = start(&MemoryDisk::default(), &bucket, NEVER).await;
    wait_for(&node, Ok(())).await;
    let contested = claim_in(&Catalog::new(&node).documents()).unwrap().id;
    owner(&node).adopt().await.unwrap();

    let handle = node.bucket().unwrap();
    let puts = handle.totals(RequestKind::Put).requests;
    Marker { voids: Some(contested), ..Marker::default() }.write(handle).await.unwrap();
    until(&node, || handle.totals(RequestKind::Put).requests >= puts + 2).await;

    assert_eq!(owner(&node).confirm().await, Ok(()));
    node.stop().await;
}
