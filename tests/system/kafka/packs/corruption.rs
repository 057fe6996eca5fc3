//! Guarantee: backups and resyncs carry packs. A corrupt pack is repaired from a peer; without one, a corrupt block costs
//! only its own events, and a corrupt directory costs nothing.

use std::path::Path;

use kubemq_tests::cluster::Cluster;
use kubemq_tests::corruption::flip_at;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::{Options, Server};

use super::log_files::{Block, find_block, wait_until_packed};
use super::{assert_events, label, options, store};

const CHANNEL: &str = "history";
/// They fill four blocks.
const EVENTS: u64 = 900;
const CORRUPTED_EVENT: u64 = 400;
const SKIPPED: &str = "kubemq_damaged_messages_total";

/// Restores a backup of packed events as a node's directory. Its files then have no originals that a read could fall
/// back on, and nothing to reclaim, so the packs stay where they are.
async fn restore_packs(data: &Path) {
    let mut source = Server::start_with(options(&["store.packAfter=off"])).await;
    store(&source, CHANNEL, 1..=EVENTS).await;
    source.stop().await;
    source.options().arguments = options(&[]).arguments;
    source.restart().await;
    wait_until_packed(&source, &label(CHANNEL, EVENTS - 20)).await;

    let backup = source.data().with_extension("backup");
    source.manage(&["backup", "save", backup.to_str().unwrap()]).await;
    let bytes = backup.metadata().unwrap().len();
    assert!(bytes < EVENTS * 100, "the backup has {bytes} bytes");

    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).await, 0);
}

fn block_with(server: &Server, sequence: u64) -> Block {
    find_block(server, &label(CHANNEL, sequence)).expect("an intact block with the event")
}

fn corrupt_block(block: &Block) {
    flip_at(&block.file, block.offset + 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn packs_reach_all_nodes_from_a_backup_and_are_repaired_from_peers() {
    let options = Options { errors_expected: true, ..options(&["store.scrubInterval=1"]) };
    let mut cluster = Cluster::prepare(|_| options.clone());
    restore_packs(&cluster.nodes[0].data()).await;
    cluster.start_all().await;
    cluster.wait_until_healthy().await;

    // Each node repairs the block before the next one loses it, so in the end only repaired copies are left.
    for node in &cluster.nodes {
        corrupt_block(&block_with(node, CORRUPTED_EVENT));
        assert_events(node, CHANNEL, 1..=EVENTS).await;

        node.wait_for_metric("kubemq_repaired_messages_total", |count| count >= 1.0).await;
        cluster.wait_until_healthy().await;
        assert_eq!(node.metric(SKIPPED), 0.0);
    }

    // This empties the caches.
    cluster.stop_all().await;
    cluster.start_all().await;
    for node in &cluster.nodes {
        assert_events(node, CHANNEL, 1..=EVENTS).await;
        assert_eq!(node.metric(SKIPPED), 0.0);
    }
}

#[tokio::test]
async fn without_peers_a_corrupt_directory_costs_nothing_and_a_corrupt_block_only_its_events() {
    let mut server = Server::prepare(Options { errors_expected: true, ..options(&[]) });
    restore_packs(&server.data()).await;

    let first = block_with(&server, 1);
    flip_at(&first.file, first.directory_offset() + 6);
    server.restart().await;
    assert_events(&server, CHANNEL, 1..=EVENTS).await;
    assert_eq!(server.metric(SKIPPED), 0.0);
    server.stop().await;

    let block = block_with(&server, CORRUPTED_EVENT);
    let others: Vec<u64> = (1..=EVENTS).filter(|sequence| !block.text.contains(&label(CHANNEL, *sequence))).collect();
    let lost = EVENTS - others.len() as u64;
    assert!(others.starts_with(&[1]) && others.ends_with(&[EVENTS]), "the block is in the middle");
    corrupt_block(&block);
    server.restart().await;

    assert_events(&server, CHANNEL, others).await;
    assert_eq!(server.metric(SKIPPED), lost as f64);
    server.wait_for_log("skipping a stored message that is corrupt on this node").await;
}
