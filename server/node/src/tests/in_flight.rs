//! The limit on messages in flight.

use std::time::Duration;

use kubemq_gateway::Error;
use kubemq_gateway::receive::Take;
use kubemq_replica::Unavailable;
use kubemq_storage::fs::MemoryDisk;

use super::{message, send};
use crate::testing::start;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_respects_the_in_flight_limit() {
    let node = start(&MemoryDisk::default()).await;
    let replica = node.replica();
    let session = node.session();
    replica.shared_state().set_max_in_flight(3);
    for _ in 0..5 {
        send(&node, message("x")).await.unwrap();
    }
    let take =
        async |wait: u64| session.receiver().take(Take::new("q", 10, session.after(Duration::from_millis(wait)))).await;
    let mut first = take(50).await.unwrap();
    assert_eq!(first.deliveries.len(), 3);
    assert!(matches!(take(50).await, Err(Error::Unavailable(Unavailable::Undelivered))), "the queue is not empty");
    let settle = async {
        // Wait until the second poll is waiting.
        while replica.shared_state().view(|view| view.polls()) == 0 {
            tokio::task::yield_now().await;
        }
        first.ack(&[1, 2, 3]).await.unwrap();
    };
    let (second, ()) = tokio::join!(take(2_000), settle);
    let second = second.unwrap();
    assert_eq!(second.deliveries.iter().map(|delivery| delivery.sequence).collect::<Vec<_>>(), [4, 5]);
    drop((first, second));
    node.stop().await;
}
