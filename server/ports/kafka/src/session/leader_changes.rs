//! Counts the changes after which Metadata may name another broker as the leader.
//!
//! librdkafka 2.4.0 to 2.6.1 moves a partition only when its leader epoch rises. Raft's term is not enough for that: a
//! node's address can change within a term, and a node that lacks the leader's address names another broker.

use std::time::Duration;

use kubemq_formats::document::check;
use kubemq_formats::topics::LEADER_CHANGES;
use kubemq_replica::catalog::{Catalog, CatalogError};
use kubemq_runtime::sync::SyncArc;

use super::service::Service;
use crate::session::types::epochs::{LeaderChanges, LeaderEpochs};
use crate::session::types::{Address, Listener};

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
pub(super) async fn count_leader_changes(service: SyncArc<Service>) {
    let catalog = &service.catalog;
    let mut counted = None;
    loop {
        service.leadership.wait_until_leader().await;

        let mut documents = catalog.watch();
        drop(documents.borrow_and_update());
        let Some(brokers) = brokers(&service) else {
            if documents.changed().await.is_err() {
                return;
            }
            continue;
        };

        if counted.as_ref() != Some(&brokers) {
            match increment(catalog).await {
                Ok(()) => counted = Some(brokers),
                Err(error) => tracing::debug!(%error, "could not raise the leader epoch for Kafka clients; will retry"),
            }
        }
        service.runtime.clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Returns `None` if no member has published an address.
fn brokers(service: &Service) -> Option<Brokers> {
    let catalog = &service.catalog;
    let published = [Listener::Main, Listener::External].map(|listener| catalog.of_members(listener.document()));
    let mut addresses: Vec<(u64, Address)> = published.into_iter().flatten().collect();
    if addresses.is_empty() {
        return None;
    }

    addresses.retain(|(node, _)| service.is_reachable(*node));
    Some(Brokers { term: service.raft.status().term, addresses })
}

async fn increment(catalog: &Catalog) -> Result<(), CatalogError> {
    let documents = catalog.documents();
    check::<LeaderChanges>(&documents, LEADER_CHANGES)?;
    let revision = documents.revision(LEADER_CHANGES);
    let changes = LeaderChanges::read(&documents, &LeaderEpochs::read(&documents));

    catalog.put(LEADER_CHANGES, Some(revision), Some(&changes.incremented())).await
}
