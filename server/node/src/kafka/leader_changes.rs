//! Counts the changes after which Metadata may name another broker as the leader.
//!
//! librdkafka 2.4.0 to 2.6.1 moves a partition only when its leader epoch rises. Raft's term is not enough for that: a
//! node's address can change within a term, and a node that lacks the leader's address names another broker.

use std::time::Duration;

use crate::catalog::{Catalog, CatalogError, check};
use crate::replication::replica::Replica;
use crate::types::kafka::epochs::{LEADER_CHANGES, LeaderChanges, LeaderEpochs};
use crate::types::kafka::{Address, Listener};

/// How often the leader checks for a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What decides which broker is named as the leader.
#[derive(PartialEq, Eq)]
struct Brokers {
    term: u64,
    /// The addresses of the reachable nodes, on each listener.
    addresses: Vec<(u64, Address)>,
}

/// Counts each change while this node leads a cluster with a Kafka port. Runs until the node stops.
pub(crate) async fn count_leader_changes(replica: Replica) {
    let catalog = Catalog::new(&replica);
    let mut counted = None;
    loop {
        replica.leadership().wait_until_leader().await;

        let mut documents = catalog.watch();
        drop(documents.borrow_and_update());
        let Some(brokers) = brokers(&replica) else {
            if documents.changed().await.is_err() {
                return;
            }
            continue;
        };

        if counted.as_ref() != Some(&brokers) {
            match increment(&catalog).await {
                Ok(()) => counted = Some(brokers),
                Err(error) => tracing::debug!(%error, "could not raise the leader epoch for Kafka clients; will retry"),
            }
        }
        replica.runtime().clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Returns `None` if no member has published an address.
fn brokers(replica: &Replica) -> Option<Brokers> {
    let catalog = Catalog::new(replica);
    let published = [Listener::Main, Listener::External].map(|listener| catalog.of_members(listener.document()));
    let mut addresses: Vec<(u64, Address)> = published.into_iter().flatten().collect();
    if addresses.is_empty() {
        return None;
    }

    addresses.retain(|(node, _)| *node == replica.node() || replica.links().is_open(*node));
    Some(Brokers { term: replica.raft().status().term, addresses })
}

async fn increment(catalog: &Catalog) -> Result<(), CatalogError> {
    let documents = catalog.documents();
    check::<LeaderChanges>(&documents, LEADER_CHANGES)?;
    let revision = documents.revision(LEADER_CHANGES);
    let changes = LeaderChanges::read(&documents, &LeaderEpochs::read(&documents));

    catalog.put(LEADER_CHANGES, Some(revision), Some(&changes.incremented())).await
}
