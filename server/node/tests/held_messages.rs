//! Measures, at the allocator, how much memory an unacknowledged message uses.

use std::sync::Arc;
use std::time::Duration;

use kubemq_formats::{Enqueue, Message, Policy};
use kubemq_gateway::receive::Take;
use kubemq_node::{Node, NodeResources, Options};
use kubemq_raft::network::NoPeers;
use kubemq_runtime::Runtime;
use kubemq_storage::fs::MemoryDisk;
use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};

#[path = "../../broker/tests/counting/mod.rs"]
mod counting;

/// Messages of one transaction.
const MESSAGES_PER_TRANSACTION: usize = 1000;
/// Transactions that stay open.
const OPEN_TRANSACTIONS: usize = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_message_takes_at_most_64_bytes() {
    let runtime = Runtime::real();
    let index = IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), &runtime);
    let environment = NodeResources {
        runtime: runtime.clone(),
        disk: Arc::new(MemoryDisk::default()),
        peers: Arc::new(NoPeers),
        index,
    };
    let node = Node::start(Options::new("/data"), environment).await.unwrap();
    let session = node.session();

    let policy = Policy { max_receive_count: 3, dead_letter_queue: "dead".to_owned(), ..Policy::default() };
    let message = Message { client: "c".to_owned(), channel: "q".to_owned(), body: "x".into(), ..Message::default() };
    let message = Enqueue { policy: Some(policy), ..message.into() };
    for _ in 0..=OPEN_TRANSACTIONS {
        let sent = session.sender().send_all(vec![message.clone(); MESSAGES_PER_TRANSACTION]).await;
        assert!(sent.iter().all(|sent| sent.result.is_ok()));
    }

    let hold = || async {
        let take = Take::new("q", MESSAGES_PER_TRANSACTION, session.after(Duration::from_secs(60)));
        let mut held = session.receiver().take(take).await.unwrap();
        // Drop the messages and their memory reservation, as if they had been sent to the consumer.
        assert_eq!(std::mem::take(&mut held.deliveries).len(), MESSAGES_PER_TRANSACTION);
        held.memory = Default::default();
        held
    };
    // Exclude one-time allocations from the measurement.
    let _first = hold().await;
    let before = counting::allocated();
    let mut open = Vec::with_capacity(OPEN_TRANSACTIONS);
    for _ in 0..OPEN_TRANSACTIONS {
        open.push(hold().await);
    }
    let bytes = counting::allocated().saturating_sub(before) / (OPEN_TRANSACTIONS * MESSAGES_PER_TRANSACTION);
    assert!((32..=64).contains(&bytes), "a held message takes {bytes} bytes");
}
