//! The catalog: JSON documents that are replicated through the log, with a watch.
//!
//! | Name | Content |
//! |---|---|
//! | `cluster/id` | The cluster's id |
//! | `cluster/backups` | The backups in the bucket, which of them have expired, and how the last attempt ended |
//! | `cluster/backup-request`, `cluster/backup-deletions` | What operators have asked the leader to do with backups |
//! | `cluster/epochs/ID` | The time of a restore or a recovery, which starts a leader epoch for Kafka clients |
//! | `cluster/leader-changes` | How often Kafka clients had to look for the leader within that epoch |
//! | `cluster/brokers/LISTENER` | The Kafka broker id of each advertised address |
//! | `cluster/receive-limits/COUNT` | Left by version 0.7.0, and unused |
//! | `cluster/hold` | Exists while the cluster is on hold |
//! | `bucket/claim`, `bucket/suspended` | The cluster's claim to its bucket, and that a hold has suspended it |
//! | `jobs/…` | Running and ended jobs |
//! | `members/ID/KIND` | What a member publishes about itself. The leader removes those of former members |
//! | `members/ID/amqp` | Its revision is the owner of the node's consumers and exclusive queues |
//! | `bindings/NAME` | A binding that was defined through the API |
//! | `binding-state/…` | A value that a binding needs after a restart, such as an offset, or its current owner |
//! | `rules/KIND/PATTERN` | A channel rule that was defined through the API |
//! | `users/NAME` | A user's groups and grants, and the verifiers of its passwords |
//! | `user-groups/NAME` | The grants that a group gives to its users |
//! | `quotas/NAME` | A quota. Only the operation `SetQuota` writes it |
//! | `paused/BINDING` | Exists while the binding is paused |
//! | `queue-pauses/QUEUE-ID` | Exists while the queue is paused |
//! | `key-pauses/QUEUE-ID/FIRST/REST` | The text of a paused key, under its hash |
//! | `topics/NAME` | The configuration that Kafka clients have set on a topic |
//! | `schedules/NAME` | A schedule that was defined through the API |
//! | `schedule-pauses/NAME`, `schedule-progress/NAME` | That a schedule is paused, and its last tick |
//!
//! State that is not messages belongs here. Every write wakes all watchers, so a frequent writer, such as a binding's
//! source, saves at most a few times per second.
//!
//! Read a document with [`decode`], and add its type to the `check_document` of its crate, so that the overview reports
//! one that is unreadable.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Documents, Name, Operation, OperationError, Outcome, State};
use kubemq_formats::document::{UnreadableDocument, decode};
use kubemq_runtime::sync::{SyncArc, watch};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::links::requests::AwaitEntry;
pub use crate::replication::documents::CLUSTER_ID;
use crate::replication::documents::CatalogParts;
use crate::replication::replica::Replica;
use crate::replication::unavailable::Unavailable;

/// The document that exists while the cluster is on hold.
pub const HOLD: &str = "cluster/hold";
/// The prefix of the documents of users.
pub const USER_PREFIX: &str = "users/";
/// The prefix of the documents of user groups.
pub const USER_GROUP_PREFIX: &str = "user-groups/";
/// The prefix of the documents with the ids of the Kafka brokers.
pub const KAFKA_BROKERS: &str = "cluster/brokers/";
/// The document that lists the Kafka topics whose configuration was rejected.
pub const REJECTED_TOPICS: &str = "cluster/rejected-topics";
/// The prefix of the documents in which version 0.7.0 recorded the default receive limits. Nothing reads them.
pub const DEFAULT_RECEIVE_LIMITS: &str = "cluster/receive-limits/";
/// The prefix of the members' own documents.
pub const MEMBERS: &str = "members/";

/// How long a write waits for the other nodes to apply it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The backoff after a background write has failed.
pub const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Why a document was not written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The state machine rejected the write.
    #[error(transparent)]
    Rejected(#[from] OperationError),
    /// There is no leader, or the outcome is unknown.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// A handle for reading, writing and watching the replicated documents. Cheap to create and to clone.
#[derive(Clone)]
pub struct Catalog(SyncArc<CatalogParts>);

/// Returns the operation that writes `value` as JSON, or removes the document for `None`.
///
/// # Errors
///
/// If the name is invalid or the value cannot be encoded.
pub fn put_operation<T: Serialize>(
    name: &str,
    revision: Option<u64>,
    value: Option<&T>,
) -> Result<Operation, OperationError> {
    let name = Name::new(name).map_err(|_| OperationError::Name)?;
    let value = value.map(serde_json::to_vec).transpose().map_err(|_| OperationError::Malformed)?;
    Ok(Operation::Put { name, revision, value: value.map(Bytes::from).unwrap_or_default() })
}

impl From<UnreadableDocument> for CatalogError {
    fn from(error: UnreadableDocument) -> Self {
        Self::Unavailable(error.into())
    }
}

impl Catalog {
    /// Returns the catalog of a replica.
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        Self(replica.catalog_parts().clone())
    }

    /// Returns the id of this node, under which it publishes its own documents.
    pub fn node(&self) -> u64 {
        self.0.node
    }

    /// Returns this node's copy of the documents, which may lag behind the leader's.
    #[must_use]
    pub fn documents(&self) -> Documents {
        self.0.documents.borrow().clone()
    }

    /// Reads this node's copy of the documents without cloning it. The closure must be short.
    #[inline]
    pub fn read<T>(&self, read: impl FnOnce(&Documents) -> T) -> T {
        read(&self.0.documents.borrow())
    }

    /// Returns a watch that is updated when a document or the protocol level changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Documents> {
        self.0.documents.clone()
    }

    /// Writes a document, or removes it for `None`. With a `revision`, the document must have that revision, where 0
    /// means that it must not exist. Returns once all reachable nodes have applied the change.
    ///
    /// # Errors
    ///
    /// [`CatalogError`] if nothing was written or the outcome is unknown.
    pub async fn put<T: Serialize + Sync>(
        &self,
        name: &str,
        revision: Option<u64>,
        value: Option<&T>,
    ) -> Result<(), CatalogError> {
        self.commit(&put_operation(name, revision, value)?).await.map(drop)
    }

    /// Commits an operation. Returns once all reachable nodes have applied it.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub async fn commit(&self, operation: &Operation) -> Result<Outcome, CatalogError> {
        match self.commit_all(std::slice::from_ref(operation)).await?.pop().ok_or(Unavailable::Unknown)? {
            Outcome::Rejected(error) => Err(error.into()),
            outcome => Ok(outcome),
        }
    }

    /// Like [`Self::commit`], for several operations in order. One that is rejected does not stop the others.
    ///
    /// # Errors
    ///
    /// [`CatalogError`] if nothing was written or the outcomes are unknown.
    pub async fn commit_all(&self, operations: &[Operation]) -> Result<Vec<Outcome>, CatalogError> {
        self.0.leadership.available().await?;

        let outcomes = self.0.proposer.submit(operations.iter().map(Operation::to_bytes).collect()).await?;
        if outcomes.iter().any(|outcome| !matches!(outcome, Outcome::Rejected(_))) {
            let request = AwaitEntry { entry: self.0.shared_state.read(State::entry) };
            let links = &self.0.links;
            links.broadcast(&request).gather(&self.0.clock, links.stretch(APPLY_TIMEOUT)).await;
        }
        Ok(outcomes)
    }

    /// Returns the cluster's id. A new node knows it once it serves.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        decode(&self.documents(), CLUSTER_ID).ok()?
    }

    /// Returns whether the cluster was restored or started on hold, and has not been resumed. Bindings, schedules, jobs,
    /// retention and the removal of expired messages and idle channels are suspended until then.
    #[must_use]
    pub fn is_on_hold(&self) -> bool {
        let is_held_locally = *self.0.local_hold.borrow();
        is_held_locally || self.documents().get(HOLD).is_some()
    }

    /// Keeps this node on hold, whatever the documents say, for the time that it takes to store a hold.
    pub fn set_local_hold(&self, is_held: bool) {
        self.0.local_hold.send(is_held);
    }

    /// Waits until the documents alone say whether this node is on hold, so that a watch sees the hold end.
    pub async fn wait_for_stored_hold(&self) {
        self.0.local_hold.subscribe().wait_for(|is_held| !is_held).await.ok();
    }

    /// Waits until this node is the leader and the cluster is not on hold, so that it may remove data.
    pub async fn wait_until_active_leader(&self) {
        self.wait_for_stored_hold().await;
        loop {
            self.0.leadership.wait_until_leader().await;
            if !self.is_on_hold() {
                return;
            }
            self.wait_for(|documents| documents.get(HOLD).is_none()).await;
        }
    }

    /// Waits until the documents satisfy a condition.
    pub async fn wait_for(&self, condition: impl Fn(&Documents) -> bool + Send) {
        if self.watch().wait_for(condition).await.is_err() {
            // The node has stopped, and its tasks are about to be dropped.
            std::future::pending::<()>().await;
        }
    }

    /// Returns what a member has published under `kind`, unless this version cannot read it. The member replaces its
    /// document as soon as it runs this version.
    #[must_use]
    pub fn of_member<T: DeserializeOwned>(&self, member: u64, kind: &str) -> Option<T> {
        decode(&self.documents(), &member_document(member, kind)).ok()?
    }

    /// Returns what the current members have published under `kind`, by node id.
    #[must_use]
    pub fn of_members<T: DeserializeOwned>(&self, kind: &str) -> BTreeMap<u64, T> {
        self.0.raft.status().members().filter_map(|(id, _)| Some((id, self.of_member(id, kind)?))).collect()
    }

    /// Like [`Self::of_members`], for settings that protect data, so that none of them may be left out.
    ///
    /// # Errors
    ///
    /// [`UnreadableDocument`] if a member's document does not decode.
    pub fn of_all_members<T: DeserializeOwned>(&self, kind: &str) -> Result<BTreeMap<u64, T>, UnreadableDocument> {
        let documents = self.documents();

        let mut published = BTreeMap::new();
        for (id, _) in self.0.raft.status().members() {
            published.extend(decode(&documents, &member_document(id, kind))?.map(|value| (id, value)));
        }
        Ok(published)
    }

    /// Returns the members with the revisions of their documents of this `kind`. They change whenever the result of
    /// [`Self::of_all_members`] does.
    #[must_use]
    pub fn member_revisions(&self, kind: &str) -> Vec<(u64, u64)> {
        let documents = self.documents();
        let status = self.0.raft.status();

        status.members().map(|(id, _)| (id, documents.revision(&member_document(id, kind)))).collect()
    }

    /// Keeps `value` published as this node's document of this `kind`, for as long as the future is polled. If the
    /// catalog has no room for it, the document is `null` instead.
    pub async fn keep_published<T: Serialize + Sync>(&self, kind: &str, value: &T) {
        let name = member_document(self.0.node, kind);
        let mut value = Some(value);
        loop {
            let json = serde_json::to_vec(&value).unwrap_or_default();
            self.wait_for(|documents| documents.get(&name).is_none_or(|current| current.value != json)).await;
            self.0.leadership.wait_until_serving().await;
            // The document may have arrived while this node caught up.
            if self.documents().get(&name).is_some_and(|current| current.value == json) {
                continue;
            }
            match self.put(&name, None, Some(&value)).await {
                Ok(()) => {}
                Err(CatalogError::Rejected(error)) if value.take().is_some() => {
                    tracing::warn!(kind, %error, "could not tell the other nodes about this node's configuration");
                }
                Err(error) => tracing::debug!(kind, %error, "could not publish a document; will retry"),
            }
            // Also after a success, because the leader keeps removing the document of a node that it has just removed.
            self.0.clock.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Removes this node's document of this `kind`, if it has one.
    pub async fn withdraw(&self, kind: &str) {
        let name = member_document(self.0.node, kind);
        loop {
            self.0.leadership.wait_until_serving().await;
            if self.documents().get(&name).is_none() || self.put::<()>(&name, None, None).await.is_ok() {
                return;
            }
            self.0.clock.sleep(RETRY_BACKOFF).await;
        }
    }

    /// While this node leads, removes the documents of nodes that are no longer members. Runs until the node stops.
    pub async fn remove_former_members(self) {
        let mut status = self.0.raft.watch();
        let mut changes = self.watch();
        loop {
            self.0.leadership.wait_until_leader().await;
            let members = self.0.raft.status();
            let documents = self.documents();
            let is_former = |name: &str| {
                let id = name.split('/').next().and_then(|id| id.parse().ok());
                id.is_some_and(|id| members.member(id).is_none())
            };
            let former = documents.list(MEMBERS).filter(|(name, _)| is_former(name));
            let removals: Vec<Bytes> = former
                .filter_map(|(name, _)| put_operation::<()>(&format!("{MEMBERS}{name}"), None, None).ok())
                .map(|operation| operation.to_bytes())
                .collect();
            if !removals.is_empty() && self.0.proposer.propose(removals).await.is_err() {
                self.0.clock.sleep(RETRY_BACKOFF).await;
                continue;
            }
            let changed = tokio::select! {
                biased;
                changed = status.changed() => changed,
                changed = changes.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }
}

/// Returns the name of the document of one kind that a member publishes about itself.
pub fn member_document(member: u64, kind: &str) -> String {
    format!("{MEMBERS}{member}/{kind}")
}

#[cfg(test)]
mod tests {
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::replication::testing::start;

    #[tokio::test(flavor = "multi_thread")]
    async fn documents_are_watched_and_survive_snapshots_and_restarts() {
        let disk = MemoryDisk::default();
        let node = start(&disk).await;
        let catalog = Catalog::new(&node);
        let mut changes = catalog.watch();
        catalog.put("a", Some(0), Some(&1)).await.unwrap();
        changes.wait_for(|documents| documents.get("a").is_some()).await.unwrap();
        assert_eq!(catalog.put("a", Some(0), Some(&2)).await, Err(OperationError::Conflict.into()));
        node.raft().snapshot().await.unwrap();
        catalog.put("b", None, Some(&3)).await.unwrap();
        let id: String = decode(&catalog.documents(), CLUSTER_ID).unwrap().unwrap();
        node.stop().await;

        let node = start(&disk).await;
        let documents = Catalog::new(&node).documents();
        assert_eq!((decode(&documents, "a"), decode(&documents, "b")), (Ok(Some(1)), Ok(Some(3))));
        assert_eq!(decode(&documents, CLUSTER_ID), Ok(Some(id)));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_operation_of_a_newer_program_stops_the_node() {
        let node = start(&MemoryDisk::default()).await;
        let replica = node.replica();
        let before = node.raft().digest();
        replica.proposer().submit(vec![Bytes::from_static(&[200, 1])]).forget();
        let runtime = replica.runtime();
        assert_eq!(runtime.clock.timeout(Duration::from_secs(60), runtime.tasks.failure()).await, Ok("apply"));
        assert_eq!(node.raft().digest(), before, "the entry was not applied");
    }
}
