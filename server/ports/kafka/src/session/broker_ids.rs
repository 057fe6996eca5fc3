//! The broker id of each advertised address.
//!
//! An id must not pass to another address while clients remember it: librdkafka would keep connecting to its coordinator's
//! old address. So the nodes save the ids in the catalog. Addresses without a saved id get the lowest free ones in sorted
//! order, on which all nodes agree.
//!
//! Such an id still changes if another address appears before it is saved. So a node opens its port once its own id is
//! saved, and then lists only brokers with saved ids.

use std::collections::BTreeSet;
use std::time::Duration;

use kubemq_broker::{Documents, OperationError};
use kubemq_formats::document::UnreadableDocument;
use kubemq_replica::catalog::{CLUSTER_ID, CatalogError, KAFKA_BROKERS, RETRY_BACKOFF};
use serde::{Deserialize, Serialize};

use super::service::Service;
use crate::session::types::{Address, Broker, Listener};

/// How long an address keeps its id after its last node was removed.
const REMOVED_BROKER_TTL: Duration = Duration::from_secs(3600);

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BrokerIds {
    /// A restored cluster has another id, and must not send its clients to the old cluster's addresses.
    cluster: Option<String>,
    entries: Vec<Entry>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    id: i32,
    address: Address,
    /// The cluster time since which no member advertises the address.
    removed_at: Option<u64>,
}

impl BrokerIds {
    pub(super) fn load(documents: &Documents, listener: Listener) -> Result<Self, UnreadableDocument> {
        let cluster = kubemq_formats::document::decode(documents, CLUSTER_ID)?;
        let saved: Option<Self> = kubemq_formats::document::decode(documents, &document_name(listener))?;

        Ok(saved.filter(|saved| saved.cluster == cluster).unwrap_or(Self { cluster, entries: Vec::new() }))
    }

    pub(super) fn contains(&self, address: &Address) -> bool {
        self.id_of(address).is_some()
    }

    pub(super) fn id_of(&self, address: &Address) -> Option<i32> {
        self.entries.iter().find(|entry| entry.address == *address).map(|entry| entry.id)
    }

    /// Gives each of the members' addresses an id, and marks all other addresses as removed.
    pub(super) fn update(&mut self, mut addresses: BTreeSet<Address>, now: u64) {
        for entry in &mut self.entries {
            let is_current = addresses.remove(&entry.address);
            entry.removed_at = if is_current { None } else { entry.removed_at.or(Some(now)) };
        }

        let is_recent = |time: u64| Duration::from_nanos(now.saturating_sub(time)) < REMOVED_BROKER_TTL;
        self.entries.retain(|entry| entry.removed_at.is_none_or(is_recent));

        let taken: BTreeSet<i32> = self.entries.iter().map(|entry| entry.id).collect();
        let free = (1..i32::MAX).filter(|id| !taken.contains(id));
        self.entries.extend(free.zip(addresses).map(|(id, address)| Entry { id, address, removed_at: None }));

        // The ids depend on the order in which the nodes started, but the list that clients get does not.
        self.entries.sort_unstable_by(|one, other| one.address.cmp(&other.address));
    }

    pub(super) fn current(&self) -> impl Iterator<Item = Broker> {
        self.entries.iter().filter(|entry| entry.removed_at.is_none()).map(Entry::broker)
    }

    pub(super) fn removed(&self) -> impl Iterator<Item = Broker> {
        self.entries.iter().filter(|entry| entry.removed_at.is_some()).map(Entry::broker)
    }
}

impl Entry {
    fn broker(&self) -> Broker {
        Broker { id: self.id, address: self.address.clone() }
    }
}

/// Saves each change of the ids. Every node does, because the leader may have no Kafka port.
pub(super) async fn keep_saved(service: &Service, listener: Listener) {
    let mut documents = service.catalog.watch();
    loop {
        service.leadership.wait_until_serving().await;
        if let Err(error) = save(service, listener).await {
            tracing::debug!(%error, "could not save the ids of the Kafka brokers; will retry");
            service.runtime.clock.sleep(RETRY_BACKOFF).await;
        } else if documents.changed().await.is_err() {
            return;
        }
    }
}

async fn save(service: &Service, listener: Listener) -> Result<(), CatalogError> {
    let catalog = &service.catalog;
    let name = document_name(listener);
    let documents = catalog.documents();
    let revision = documents.get(&name).map_or(0, |document| document.revision);
    let saved = BrokerIds::load(&documents, listener)?;

    let mut ids = saved.clone();
    ids.update(catalog.of_members::<Address>(listener.document()).into_values().collect(), service.time.now().0);
    if ids == saved {
        return Ok(());
    }

    match catalog.put(&name, Some(revision), Some(&ids)).await {
        // Another node was first. Its write wakes the caller.
        Err(CatalogError::Rejected(OperationError::Conflict)) => Ok(()),
        result => result,
    }
}

fn document_name(listener: Listener) -> String {
    format!("{KAFKA_BROKERS}{}", listener.document())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each current broker as its id and host.
    fn update(ids: &mut BrokerIds, hosts: &str, minute: u64) -> Vec<String> {
        let addresses = hosts.chars().map(|host| Address { host: host.to_string(), port: 9092 });
        ids.update(addresses.collect(), minute * 60_000_000_000);

        ids.current().map(|broker| format!("{}{}", broker.id, broker.address.host)).collect()
    }

    #[test]
    fn id_passes_to_another_address_only_after_an_hour() {
        let mut ids = BrokerIds::default();
        assert_eq!(update(&mut ids, "dcb", 0), ["1b", "2c", "3d"]);
        assert_eq!(update(&mut ids, "cd", 1), ["2c", "3d"]);
        assert_eq!(update(&mut ids, "acd", 60), ["4a", "2c", "3d"]);
        assert_eq!(ids.removed().count(), 1);

        assert_eq!(update(&mut ids, "acde", 61), ["4a", "2c", "3d", "1e"]);
        assert_eq!(ids.removed().count(), 0);
    }

    #[test]
    fn address_that_returns_has_its_old_id() {
        let mut ids = BrokerIds::default();
        update(&mut ids, "ab", 0);
        update(&mut ids, "b", 1);

        assert_eq!(update(&mut ids, "ab", 2), ["1a", "2b"]);
    }
}
