//! Which cluster may write to a bucket and delete from it. Any cluster may read.
//!
//! A copy of a data directory has the original's state, and would delete objects that the original needs. So the bucket
//! holds a marker with a random token, which the leader replaces when it is elected and at intervals.
//!
//! | The data was | How that is detected |
//! |---|---|
//! | Restored or recovered | The cluster's id is not the one in the claim |
//! | Put on hold | The hold suspends the claim |
//! | Copied file by file | The data directory's id is not the one in the claim |
//! | Cloned with its volume, before the latest token | The clone does not know the token |
//! | Cloned since then, or while it was stopped | One of the two finds the other's token and voids the marker, which stops both |
//! | Written by another cluster, and the marker is gone | A cluster without a claim finds backups or events |
//!
//! In each case, only [`BucketOwner::adopt`] makes the cluster the owner.

mod claim;
mod keeper;
#[cfg(test)]
mod tests;
mod versions;

use std::time::Duration;

use kubemq_broker::{Documents, OBJECT_FOLDER, Operation, Step};
use kubemq_formats::document::{UnreadableDocument, decode};
use kubemq_raft::Node as Raft;
use kubemq_replica::bucket::{BucketHandle, NotOwner};
use kubemq_replica::catalog::{CLUSTER_ID, Catalog, put_operation};
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{ClusterClock, MessageStore, Replica, StateReader};
use kubemq_runtime::Random;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::report::{BucketProblem, BucketProblemKind};
use kubemq_storage::bucket::Bucket as _;
use serde::de::IgnoredAny;

pub use self::claim::MARKER;
use self::claim::{Claim, Marker, MemberAccess};
pub(crate) use self::keeper::Keeper;
use crate::backups::MANIFEST_FOLDER;

/// The document with the cluster's claim.
pub const CLAIM: &str = "bucket/claim";
/// The document that exists from a hold until the next adoption.
const SUSPENDED: &str = "bucket/suspended";
/// The kind of member document that holds a [`MemberAccess`].
const ACCESS: &str = "bucket";
/// The kind of member document that holds a node's `bucket.deleteDelay`.
pub const DELETE_DELAY: &str = "delete-delay";
const ADOPTION_ATTEMPTS: u32 = 3;
/// The problem of a node whose bucket was removed from its settings.
const NO_URL: &str = "events are offloaded, but bucket.url is not set";

/// Decides whether this cluster owns its bucket. Cheap to clone.
#[derive(Clone)]
pub struct BucketOwner(SyncArc<Parts>);

struct Parts {
    node: u64,
    random: Random,
    time: ClusterClock,
    raft: Raft,
    shared_state: SharedState,
    state: StateReader,
    catalog: Catalog,
    messages: MessageStore,
    bucket: Option<BucketHandle>,
}

/// The marker, and the claim as of a moment after the marker was read.
struct Observation {
    marker: Option<Marker>,
    claim: Claim,
    revision: u64,
}

impl BucketOwner {
    /// Returns the handle of a replica.
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        Self(SyncArc::new(Parts {
            node: replica.node(),
            random: replica.runtime().random.clone(),
            time: replica.clock(),
            raft: replica.raft().clone(),
            shared_state: replica.shared_state().clone(),
            state: replica.state(),
            catalog: Catalog::new(replica),
            messages: replica.messages(),
            bucket: replica.bucket().cloned(),
        }))
    }

    /// Returns whether the cluster owned the bucket at this node's latest check.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.ownership().is_ok()
    }

    /// Like [`Self::is_owner`], with the reason.
    ///
    /// # Errors
    ///
    /// [`NotOwner`] if the cluster must not write or delete.
    pub fn ownership(&self) -> Result<(), NotOwner> {
        let bucket = self.bucket()?;
        self.check_documents()?;
        bucket.ownership()
    }

    /// Reads the marker, and checks that the cluster owns the bucket now.
    ///
    /// # Errors
    ///
    /// [`NotOwner`] if the cluster must not write or delete.
    pub async fn confirm(&self) -> Result<(), NotOwner> {
        let observation = self.observe().await?;
        self.check_documents()?;
        self.judge(&observation).await
    }

    /// Compares the marker with the claim. A cluster takes an unmarked bucket by itself only if that is empty.
    async fn judge(&self, observation: &Observation) -> Result<(), NotOwner> {
        if observation.revision == 0 && observation.marker.is_none() {
            for folder in [MANIFEST_FOLDER, OBJECT_FOLDER] {
                if !self.bucket()?.list(folder, "", 1).await?.is_empty() {
                    return Err(NotOwner::NotEmpty);
                }
            }
        }

        observation.claim.check(observation.marker.as_ref())
    }

    /// Returns what keeps this node from using the bucket, if an operator should act on it.
    #[must_use]
    pub fn problem(&self) -> Option<BucketProblem> {
        let failing = |cause: String| Some(BucketProblem { kind: BucketProblemKind::Access, cause });

        match self.ownership() {
            Err(NotOwner::NoBucket) if self.has_objects() => failing(NO_URL.to_owned()),
            Err(reason @ (NotOwner::NotAdopted | NotOwner::Foreign | NotOwner::NotEmpty | NotOwner::MarkerMissing)) => {
                Some(BucketProblem { kind: BucketProblemKind::Ownership, cause: reason.to_string() })
            }
            _ => {
                if let Some((kind, error)) = self.0.bucket.as_ref()?.failure() {
                    return failing(format!("a {} request failed, because {error}", kind.name()));
                }

                let cause = self.0.messages.packs().unreadable_object()?;
                Some(BucketProblem { kind: BucketProblemKind::Object, cause })
            }
        }
    }

    /// Returns the members that have not found the marker, and so could not read offloaded events.
    #[must_use]
    pub fn members_without_access(&self) -> Vec<u64> {
        let published = self.catalog().of_members::<MemberAccess>(ACCESS);
        let status = self.0.raft.status();

        let mut members: Vec<u64> = status.members().map(|(id, _)| id).collect();
        members.retain(|id| !published.get(id).is_some_and(|access| access.has_read_marker));
        members
    }

    /// Makes this cluster the owner. The previous owner stops writing and deleting.
    ///
    /// # Errors
    ///
    /// [`NotOwner`] if the bucket or the leader is unavailable. The call can be repeated.
    pub async fn adopt(&self) -> Result<(), NotOwner> {
        let bucket = self.bucket()?;

        // A change of the claim by the leader makes an attempt fail.
        let mut attempts = 1;
        while let Err(reason) = self.replace_claim(bucket).await {
            if reason != NotOwner::Unconfirmed || attempts == ADOPTION_ATTEMPTS {
                return Err(reason);
            }
            attempts += 1;
        }

        let observation = self.observe().await?;
        let ownership = observation.claim.check(observation.marker.as_ref());
        bucket.set_ownership(ownership.clone());

        // The leader replaces such a marker.
        if observation.marker.is_some_and(|marker| observation.claim.supersedes(&marker)) { Ok(()) } else { ownership }
    }

    async fn replace_claim(&self, bucket: &BucketHandle) -> Result<(), NotOwner> {
        let observation = self.observe().await?;

        // The earlier tokens stay valid, because the leader may be writing one of them.
        let mut claim =
            Claim { tokens: observation.claim.tokens, adopted_at: self.0.time.now().0, ..self.new_claim()? };
        claim.replaced = Some(observation.claim.id);
        claim.add_token(self.new_token(), observation.marker.as_ref());

        // The marker comes first, so that a failed adoption lifts no suspension.
        claim.marker().write(bucket).await?;
        claim.is_written = true;

        let puts = [
            put_operation(CLAIM, Some(observation.revision), Some(&claim)),
            put_operation::<()>(SUSPENDED, None, None),
        ];
        let steps: Vec<Step> = puts.into_iter().flatten().map(Step::Run).collect();
        self.catalog().commit(&Operation::Chain { steps }).await.map_err(|_| NotOwner::Unconfirmed)?;
        Ok(())
    }

    /// Returns the operation that suspends the cluster's claim until the next adoption, if it has a claim.
    #[must_use]
    pub fn suspension(&self) -> Option<Operation> {
        self.catalog().documents().get(CLAIM)?;
        put_operation(SUSPENDED, None, Some(&true)).ok()
    }

    /// Returns the cluster time of the latest adoption, or 0 if there was none. An unreadable claim counts as the
    /// latest possible one, which protects every object.
    #[must_use]
    pub fn adopted_at(&self) -> u64 {
        claim_in(&self.catalog().documents()).map_or(u64::MAX, |claim| claim.adopted_at)
    }

    /// Returns the cluster time at which the whole cluster last started. That may have been the start of a clone.
    #[must_use]
    pub fn started_at(&self) -> u64 {
        claim_in(&self.catalog().documents()).map_or(self.0.time.now().0, |claim| claim.started_at)
    }

    /// Returns the longest `bucket.deleteDelay` of all members, so that one wrong setting deletes nothing early.
    ///
    /// # Errors
    ///
    /// If that of a member is unreadable.
    pub fn delete_delay(&self) -> Result<Duration, UnreadableDocument> {
        let own = self.0.bucket.as_ref().map(BucketHandle::delete_delay).unwrap_or_default();

        let published = self.catalog().of_all_members::<Option<Duration>>(DELETE_DELAY)?;
        Ok(published.into_values().flatten().fold(own, Duration::max))
    }

    /// Returns the members that have reported a bucket in their settings.
    #[must_use]
    pub fn members_with_bucket(&self) -> Vec<u64> {
        self.catalog().of_members::<IgnoredAny>(ACCESS).into_keys().collect()
    }

    /// Removes what this node published while it had a bucket.
    pub(crate) async fn withdraw_access(&self) {
        self.catalog().withdraw(ACCESS).await;
    }

    fn has_objects(&self) -> bool {
        let has_had_bucket = self.catalog().documents().get(CLAIM).is_some();
        has_had_bucket && self.0.shared_state.read(|state| state.packs().objects().next().is_some())
    }

    fn bucket(&self) -> Result<&BucketHandle, NotOwner> {
        self.0.bucket.as_ref().ok_or(NotOwner::NoBucket)
    }

    fn catalog(&self) -> &Catalog {
        &self.0.catalog
    }

    fn new_token(&self) -> String {
        let random = &self.0.random;
        format!("{:016x}{:016x}", random.u64(), random.u64())
    }

    fn new_claim(&self) -> Result<Claim, NotOwner> {
        let catalog = self.catalog();

        let cluster = catalog.cluster_id().ok_or(NotOwner::Unconfirmed)?;
        Ok(Claim { id: self.new_token(), cluster, ..Claim::default() })
    }

    async fn observe(&self) -> Result<Observation, NotOwner> {
        let was_written = claim_in(&self.catalog().documents())?.is_written;
        let marker = Marker::read(self.bucket()?).await?;

        // In this order, the claim has every token that a leader of this cluster can have written.
        let documents =
            self.0.state.read(|state| state.documents().clone()).await.map_err(|_| NotOwner::Unconfirmed)?;
        let claim = claim_in(&documents)?;
        if marker.is_none() && claim.is_written && !was_written {
            return Err(NotOwner::Unconfirmed);
        }

        Ok(Observation { marker, claim, revision: documents.revision(CLAIM) })
    }

    /// Makes the checks that need no marker.
    fn check_documents(&self) -> Result<(), NotOwner> {
        let catalog = self.catalog();
        let documents = catalog.documents();
        if catalog.is_on_hold() {
            return Err(NotOwner::OnHold);
        }

        let Some(claim) = decode::<Claim>(&documents, CLAIM)? else { return Ok(()) };
        let directories = claim.directories.get(&self.0.node).zip(self.bucket()?.options().directory_id);
        let is_copy = directories.is_some_and(|(claimed, actual)| *claimed != actual);
        let is_restored = decode::<String>(&documents, CLUSTER_ID)?.as_ref() != Some(&claim.cluster);
        if is_copy || is_restored || documents.get(SUSPENDED).is_some() {
            return Err(NotOwner::NotAdopted);
        }
        Ok(())
    }
}

/// Returns the cluster's claim, or one without tokens.
fn claim_in(documents: &Documents) -> Result<Claim, UnreadableDocument> {
    Ok(decode(documents, CLAIM)?.unwrap_or_default())
}

/// Checks that the cluster's claim is readable.
///
/// # Errors
///
/// If it is not.
pub fn check_claim(documents: &Documents) -> Result<(), UnreadableDocument> {
    claim_in(documents).map(drop)
}
