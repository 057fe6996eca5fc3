//! A standalone node in memory, for unit tests here and in the layers above.

#![allow(clippy::unwrap_used, clippy::missing_panics_doc, reason = "only tests run this")]

use std::sync::Arc;

use kubemq_raft::network::NoPeers;
use kubemq_replica::testing;
use kubemq_replica::testing::memory_index;
use kubemq_runtime::Runtime;
use kubemq_storage::fs::{Disk, MemoryDisk};
use kubemq_storage::index::IndexWriter;

use super::{Node, NodeResources, OpenedNode, Options};

#[must_use]
pub fn options() -> Options {
    Options::new("/data")
}

/// Opens a node in memory, so that a test can attach a port before it starts.
pub async fn open(options: Options, disk: &MemoryDisk) -> OpenedNode {
    let runtime = Runtime::real();
    let index = memory_index(&runtime);
    let resources = NodeResources { runtime, disk: Arc::new(disk.clone()), peers: Arc::new(NoPeers), index };

    Node::open(options, resources).await.unwrap()
}

/// Starts a standalone node in memory.
pub async fn start(disk: &MemoryDisk) -> Node {
    start_with(options(), disk).await
}

pub async fn start_with(options: Options, disk: &MemoryDisk) -> Node {
    start_on(options, Arc::new(disk.clone())).await
}

pub async fn start_on(options: Options, disk: Arc<dyn Disk>) -> Node {
    start_in(Runtime::real(), options, disk).await
}

pub async fn start_in(runtime: Runtime, options: Options, disk: Arc<dyn Disk>) -> Node {
    let index = memory_index(&runtime);
    start_with_index(runtime, index, options, disk).await
}

pub async fn start_with_index(runtime: Runtime, index: IndexWriter, options: Options, disk: Arc<dyn Disk>) -> Node {
    let resources = NodeResources { runtime, disk, peers: Arc::new(NoPeers), index };
    let node = Node::start(options, resources).await.unwrap();

    node.ready().await;
    node
}

/// Waits for a condition that a background task of the node makes true.
pub async fn until(node: &Node, condition: impl Fn() -> bool) {
    testing::until(node.replica(), condition).await;
}
