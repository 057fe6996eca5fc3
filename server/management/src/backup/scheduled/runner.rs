//! The leader's task that saves a backup whenever one is due, and checks the kept ones in between.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use kubemq_broker::Documents;
use kubemq_gateway::Gateway;
use kubemq_maintenance::backups::BackupId;
use kubemq_replica::bucket::{BucketHandle, NotOwner};
use kubemq_replica::catalog::{CatalogError, HOLD};
use kubemq_runtime::{Backoff, chain};
use kubemq_storage::bucket::Bucket;

use super::gaps::{Gap, find_gap};
use super::record::{Draft, Record, Served, describe, nanos};
use super::requests::{DELETIONS, REQUEST};
use super::upload::upload;
use super::{BackupSchedule, MAX_CHECK_INTERVAL};
use crate::backup::{BackupError, Manifest};

/// The kind of member document that holds a node's `backup.keep`.
pub(super) const KEEP: &str = "backup-keep";
/// How often the leader checks whether it may use the bucket.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Cluster time also passes while the host is suspended, so a long wait is made in steps.
const MAX_SLEEP: Duration = Duration::from_secs(60);
const CHECK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), MAX_CHECK_INTERVAL);

/// Runs until the node stops.
pub(crate) async fn run_backups(gateway: Gateway, bucket: BucketHandle, schedule: BackupSchedule) {
    let catalog = gateway.catalog();

    join(
        Box::pin(catalog.keep_published(KEEP, &schedule.keep)),
        Box::pin(run_while_leader(&gateway, &bucket, schedule)),
    )
    .await;
}

async fn run_while_leader(gateway: &Gateway, bucket: &BucketHandle, schedule: BackupSchedule) {
    let catalog = gateway.catalog();

    loop {
        catalog.wait_until_active_leader().await;
        let losses = gateway.leadership().losses();

        tokio::select! {
            biased;
            () = gateway.leadership().lost_since(losses) => {}
            () = catalog.wait_for(|documents| documents.get(HOLD).is_some()) => {}
            () = Box::pin(Runner::new(gateway, bucket, schedule).lead()) => {}
        }
        gateway.runtime().clock.sleep(POLL_INTERVAL).await;
    }
}

/// The state of one leadership.
pub(super) struct Runner {
    pub(super) gateway: Gateway,
    pub(super) bucket: Arc<dyn Bucket>,
    pub(super) url: String,
    pub(super) schedule: BackupSchedule,
    /// Whether this node has seen the cluster own the bucket.
    pub(super) has_owned: bool,
    pub(super) last_checked: Option<BackupId>,
    /// The cluster time of the next check.
    next_check: u64,
    failed_checks: u32,
    triggers: Triggers,
}

/// What operators change to make the leader act at once.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Triggers {
    adopted_at: u64,
    deletions: u64,
    request: u64,
}

impl Triggers {
    fn read(gateway: &Gateway, documents: &Documents) -> Self {
        Self {
            adopted_at: gateway.bucket_owner().adopted_at(),
            deletions: documents.revision(DELETIONS),
            request: documents.revision(REQUEST),
        }
    }
}

impl Runner {
    fn new(gateway: &Gateway, bucket: &BucketHandle, schedule: BackupSchedule) -> Self {
        Self {
            gateway: gateway.clone(),
            bucket: Arc::new(bucket.clone()),
            url: bucket.url().to_owned(),
            schedule,
            has_owned: false,
            last_checked: None,
            next_check: 0,
            failed_checks: 0,
            triggers: Triggers::default(),
        }
    }

    async fn lead(mut self) {
        while self.gateway.leadership().is_leader() {
            match Box::pin(self.step()).await {
                Ok(wait) => self.wait_for_trigger(wait.min(MAX_SLEEP)).await,
                Err(error) => {
                    tracing::debug!(%error, "could not update the record of the backups; will retry");
                    self.gateway.runtime().clock.sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    async fn wait_for_trigger(&self, timeout: Duration) {
        let mut changes = self.gateway.catalog().watch();
        let waiting = async {
            while Triggers::read(&self.gateway, &self.gateway.catalog().documents()) == self.triggers {
                if changes.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };

        self.gateway.runtime().clock.timeout(timeout, waiting).await.ok();
    }

    /// Makes the check and the backup that are due. Returns how long to wait before the next step.
    async fn step(&mut self) -> Result<Duration, CatalogError> {
        let ownership = self.gateway.bucket_owner().ownership();
        self.has_owned |= ownership.is_ok();
        let mut draft = Draft::read(&self.gateway).await?;
        self.notice_triggers(&draft.documents);

        // A first start is no failure. If it lasts, the backup is reported as late.
        if matches!(ownership, Err(NotOwner::Unconfirmed)) {
            return Ok(POLL_INTERVAL);
        }
        if self.now() >= self.next_check || (draft.record.needs_full_check && self.failed_checks == 0) {
            self.check(&mut draft).await;
        }

        let served = draft.record.served.as_ref().map_or(0, |served| served.request);
        let request = Some(self.triggers.request).filter(|request| *request > served);
        let due = draft.record.next_attempt(self.schedule.interval).unwrap_or(u64::MAX);
        if request.is_none() && self.now() < due {
            return Ok(Duration::from_nanos(due.min(self.next_check).saturating_sub(self.now())));
        }

        self.back_up(&mut draft, request).await;
        match draft.commit(&self.gateway).await {
            Ok(()) => Ok(Duration::ZERO),
            // The backoff could not be stored.
            Err(_) => Ok(self.schedule.interval.unwrap_or(MAX_SLEEP)),
        }
    }

    fn notice_triggers(&mut self, documents: &Documents) {
        let triggers = Triggers::read(&self.gateway, documents);

        if triggers.adopted_at != self.triggers.adopted_at || triggers.deletions != self.triggers.deletions {
            self.last_checked = None;
            self.next_check = 0;
        }
        self.triggers = triggers;
    }

    async fn check(&mut self, draft: &mut Draft) {
        let mut delay = self.schedule.interval.map_or(MAX_CHECK_INTERVAL, |interval| interval.min(MAX_CHECK_INTERVAL));

        match Box::pin(self.check_next(draft)).await {
            Ok(()) => self.failed_checks = 0,
            Err(error) => {
                // The overview reports a lost ownership and failing requests.
                tracing::debug!(error = %chain(&error), "could not check the kept backups; will retry");
                self.failed_checks = self.failed_checks.saturating_add(1);
                delay = delay.min(CHECK_BACKOFF.delay_after(self.failed_checks));
            }
        }
        self.next_check = self.now() + nanos(delay);
    }

    /// Makes one attempt, and writes its result into the draft.
    async fn back_up(&self, draft: &mut Draft, request: Option<u64>) {
        let started = self.now();
        let result = Box::pin(self.attempt(draft, request.is_some())).await;
        draft.record.end_attempt(started, self.now(), result.as_ref().err());

        if let Err(error) = &result {
            tracing::warn!(error = %chain(error), "a scheduled backup failed; will retry");
        }
        let has_succeeded = result.is_ok();
        if let Some(request) = request {
            draft.record.served = Some(Served { request, result: result.map_err(|error| describe(&error)) });
        }

        // The next check repeats this if it fails.
        if has_succeeded && self.gateway.bucket_owner().adopted_at() == draft.record.adopted_at {
            Box::pin(self.expire_and_delete(draft)).await.ok();
        }
    }

    async fn attempt(&self, draft: &mut Draft, is_requested: bool) -> Result<Manifest, BackupError> {
        let gateway = &self.gateway;
        draft.record.is_wanted |= is_requested;
        Box::pin(self.update(draft)).await?;

        let id = draft.record.begin(gateway.runtime().random.u64() as u32, self.now());
        draft.commit(gateway).await?;

        let manifest = upload(gateway, &self.bucket, id, self.schedule.piece_bytes).await?;
        draft.record.uploaded = Some(manifest.clone());
        draft.commit(gateway).await?;

        self.finish(&mut draft.record, manifest).await
    }

    /// Checks the running backup, whose manifest is committed, and writes that manifest.
    ///
    /// A backup that lacks only offloaded objects gets its manifest too, because it still restores everything else.
    pub(super) async fn finish(&self, record: &mut Record, manifest: Manifest) -> Result<Manifest, BackupError> {
        let id = manifest.id;
        let bucket = &*self.bucket;
        let gap = find_gap(&self.bucket, &manifest, self.gateway.runtime()).await?;
        self.gateway.bucket_owner().confirm().await?;

        if matches!(gap, None | Some(Gap::Objects { .. })) {
            // An earlier attempt may have written it, and some stores let no object be replaced.
            if !Manifest::read(bucket, id).await.is_ok_and(|stored| stored == manifest) {
                manifest.write(bucket).await?;
            }
            record.complete(id);
            record.record_missing_objects(if let Some(Gap::Objects { count, .. }) = gap { count } else { 0 });
        } else {
            record.end_upload();
        }

        if let Some(gap) = gap {
            record.record_gap(id, gap.clone());
            return Err(BackupError::Incomplete { id, gap: gap.to_string() });
        }

        tracing::info!(backup = %id, bytes = manifest.bytes, "saved a backup into the bucket");
        record.record_whole(&manifest);
        Ok(manifest)
    }

    fn now(&self) -> u64 {
        self.gateway.time().now().0
    }
}
