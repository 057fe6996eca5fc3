//! The task that checks the marker on every node, and renews it on the leader.

use std::mem::discriminant;
use std::time::Duration;

use kubemq_broker::Documents;
use kubemq_replica::bucket::{BucketHandle, NotOwner};
use kubemq_replica::catalog::{HOLD, MEMBERS, member_document};
use kubemq_replica::{ClusterClock, Leadership, Replica};
use kubemq_runtime::sync::SyncArc;
use kubemq_runtime::{Backoff, Clock, Instant};
use kubemq_storage::bucket::BucketError;

use super::claim::{Claim, Marker, MemberAccess};
use super::{ACCESS, BucketOwner, CLAIM, Observation};

/// The least time between two checks, and the first backoff after a failed one.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Checks and renews the claim to the bucket.
pub(crate) struct Keeper {
    node: u64,
    clock: Clock,
    time: ClusterClock,
    leadership: SyncArc<Leadership>,
    owner: BucketOwner,
    bucket: BucketHandle,
    access: MemberAccess,
    /// Whether the cluster has owned the bucket since this node started.
    has_owned: bool,
    renewal: Option<Renewal>,
    /// A marker whose token this node has committed, but could not write.
    unwritten: Option<Marker>,
}

/// When this node last wrote a token.
#[derive(Clone, Copy)]
struct Renewal {
    leadership: u64,
    at: Instant,
}

impl Keeper {
    pub(crate) fn new(replica: &Replica, bucket: BucketHandle) -> Self {
        let access = MemberAccess { has_read_marker: false, directory: bucket.options().directory_id };

        Self {
            node: replica.node(),
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            leadership: replica.leadership().clone(),
            owner: BucketOwner::new(replica),
            bucket,
            access,
            has_owned: false,
            renewal: None,
            unwritten: None,
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let catalog = self.owner.catalog().clone();
        let clock = self.clock.clone();
        let interval = self.bucket.options().check_interval;
        let mut backoff = Backoff::new(RETRY_BACKOFF, interval.max(RETRY_BACKOFF));

        loop {
            self.leadership.wait_until_serving().await;
            let seen = revisions(&catalog.documents());
            let ownership = self.check().await;
            if ownership.is_ok() {
                self.has_owned = true;
                backoff.reset();
            }

            let delay = if ownership.is_ok() { interval } else { backoff.next_delay() };
            self.record(ownership);
            self.publish_access().await;

            clock.sleep(RETRY_BACKOFF).await;
            clock.timeout(delay, catalog.wait_for(move |documents| revisions(documents) != seen)).await.ok();
        }
    }

    async fn check(&mut self) -> Result<(), NotOwner> {
        let observation = self.owner.observe().await?;
        let verdict = self.owner.judge(&observation).await;
        self.access.has_read_marker = verdict.is_ok();

        self.owner.check_documents()?;
        if !self.leadership.is_leader() {
            return verdict;
        }

        match verdict {
            Ok(()) | Err(NotOwner::Unconfirmed) => self.maintain(observation).await,
            Err(reason) => {
                // One corrupt read must not stop the owner.
                if self.is_contested(&observation) && Marker::read(&self.bucket).await? == observation.marker {
                    Marker { voids: Some(observation.claim.id), ..Marker::default() }.write(&self.bucket).await?;
                }
                Err(reason)
            }
        }
    }

    /// Returns whether another copy of this cluster wrote the marker, and either one could be the original. A cluster
    /// that started from an outdated copy knows that it is the clone, so it leaves the marker alone.
    fn is_contested(&self, observation: &Observation) -> bool {
        let Some(marker) = &observation.marker else { return false };
        let has_same_start = observation.claim.tokens.last().is_some_and(|token| marker.started_from.contains(token));

        marker.claim == observation.claim.id && (self.has_owned || has_same_start)
    }

    /// Claims an unclaimed bucket, or keeps the claim and the marker up to date.
    async fn maintain(&mut self, mut observation: Observation) -> Result<(), NotOwner> {
        let lacks_token = observation.marker.as_ref().is_none_or(|marker| observation.claim.supersedes(marker));
        if lacks_token || self.is_renewal_due() {
            self.renew(observation).await?;
            observation = self.owner.observe().await?;
        }

        let mut claim = Claim { is_written: true, ..observation.claim.clone() };
        claim.check(observation.marker.as_ref())?;

        self.record_directories(&mut claim);
        if claim != observation.claim {
            self.commit(&claim, observation.revision).await?;
        }

        self.access.has_read_marker = true;
        Ok(())
    }

    fn is_renewal_due(&self) -> bool {
        let Some(renewal) = self.renewal else { return true };
        let age = self.clock.now().since(renewal.at);

        renewal.leadership != self.leadership.leaderships() || age >= self.bucket.options().token_interval
    }

    async fn renew(&mut self, observation: Observation) -> Result<(), NotOwner> {
        let leadership = self.leadership.leaderships();
        let mut claim = if observation.revision == 0 { self.owner.new_claim()? } else { observation.claim };

        if self.unwritten != Some(claim.marker()) {
            if !self.has_owned {
                claim.record_start(self.time.now().0);
            }
            claim.add_token(self.owner.new_token(), observation.marker.as_ref());
            self.commit(&claim, observation.revision).await?;
            self.unwritten = Some(claim.marker());

            // The commit may have taken long enough for another cluster to adopt the bucket.
            if Marker::read(&self.bucket).await? != observation.marker {
                return Err(NotOwner::Unconfirmed);
            }
        }

        claim.marker().write(&self.bucket).await?;
        self.unwritten = None;
        self.renewal = Some(Renewal { leadership, at: self.clock.now() });
        Ok(())
    }

    /// Records the members' directories. This node's is the original, so a member with another one was only moved.
    fn record_directories(&self, claim: &mut Claim) {
        let mut members = self.owner.catalog().of_members::<MemberAccess>(ACCESS);
        members.insert(self.node, self.access.clone());

        claim.directories = members.into_iter().filter_map(|(id, access)| Some((id, access.directory?))).collect();
    }

    async fn commit(&self, claim: &Claim, revision: u64) -> Result<(), NotOwner> {
        self.owner.catalog().put(CLAIM, Some(revision), Some(claim)).await.map_err(|_| NotOwner::Unconfirmed)
    }

    fn record(&mut self, ownership: Result<(), NotOwner>) {
        if matches!(ownership, Err(NotOwner::Bucket(BucketError::Denied(_)))) {
            self.access.has_read_marker = false;
        }

        let url = self.bucket.url();
        match (&self.bucket.ownership(), &ownership) {
            (Ok(()), Ok(())) | (_, Err(NotOwner::Unconfirmed | NotOwner::OnHold)) => {}
            (Err(previous), Err(reason)) if discriminant(previous) == discriminant(reason) => {}
            (_, Err(reason)) => tracing::warn!(url, %reason, "this node cannot offload events or write backups"),
            (Err(_), Ok(())) => tracing::info!(url, "this cluster owns the bucket"),
        }
        self.bucket.set_ownership(ownership);
    }

    async fn publish_access(&self) {
        let catalog = self.owner.catalog();
        let node = self.node;
        if catalog.of_member::<MemberAccess>(node, ACCESS).as_ref() == Some(&self.access) {
            return;
        }

        if let Err(error) = catalog.put(&member_document(node, ACCESS), None, Some(&self.access)).await {
            tracing::debug!(%error, "could not publish this node's access to the bucket; will retry");
        }
    }
}

/// Returns a value that changes with the documents on which a check depends.
fn revisions(documents: &Documents) -> [u64; 3] {
    let accesses = documents.list(MEMBERS).filter(|(name, _)| name.ends_with(ACCESS));
    let access_revisions: u64 = accesses.map(|(_, document)| document.revision).sum();

    [documents.revision(CLAIM), documents.revision(HOLD), access_revisions]
}
