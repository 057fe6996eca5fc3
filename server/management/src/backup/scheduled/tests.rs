use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_broker::{ObjectId, RetiredObject};
use kubemq_maintenance::backups::{BackupId, Inventory, list};
use kubemq_node::Node;
use kubemq_replica::bucket::BucketOptions;
use kubemq_runtime::Runtime;
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use kubemq_storage::fs::{Disk as _, MemoryDisk};
use kubemq_storage::log;
use parking_lot::Mutex;

use super::shortage::wait_for_disk_shortage;
use super::*;
use crate::Options;
use crate::backup::manifest::{parse_piece_name, piece_name};
use crate::backup::tests::{scratch, send};
use crate::backup::{Download, verify};
use crate::start::tests::{options, start_with, wait_until};

const DISK_BYTES: u64 = 1 << 30;
const OFTEN: Option<Duration> = Some(Duration::from_millis(20));

#[derive(Clone, Copy, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    CorruptsPieces,
    DeniesDeletes,
    ListsNothing,
    /// It stores no piece while it has those of this many other backups.
    FullAt(usize),
    /// A write of a name that contains this never returns.
    Hangs(&'static str),
}

#[derive(Default)]
struct FaultyBucket {
    objects: Mutex<BTreeMap<String, Bytes>>,
    fault: Mutex<Fault>,
    hung_write: Mutex<Option<String>>,
}

impl FaultyBucket {
    fn backups_with_pieces(&self) -> BTreeSet<BackupId> {
        self.objects.lock().keys().filter_map(|name| parse_piece_name(name)).map(|(id, _)| id).collect()
    }

    fn lacks_space(&self, name: &str, max_backups: usize) -> bool {
        let others = self.backups_with_pieces();

        parse_piece_name(name).is_some_and(|(id, _)| !others.contains(&id) && others.len() >= max_backups)
    }
}

#[async_trait]
impl Bucket for FaultyBucket {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let fault = *self.fault.lock();
        let content = match fault {
            Fault::CorruptsPieces if name.contains("pieces") => content.iter().map(|byte| !byte).collect(),
            Fault::FullAt(max) if self.lacks_space(name, max) => return Err(BucketError::Denied("full".to_owned())),
            Fault::Hangs(part) if name.contains(part) => {
                *self.hung_write.lock() = Some(name.to_owned());
                std::future::pending().await
            }
            _ => content,
        };

        self.objects.lock().insert(name.to_owned(), content);
        Ok(())
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let content = self.objects.lock().get(name).cloned().ok_or(BucketError::NotFound)?;

        Ok(content.slice(content.len().min(range.start as usize)..content.len().min(range.end as usize)))
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        if *self.fault.lock() == Fault::DeniesDeletes {
            return Err(BucketError::Denied("no deletions".to_owned()));
        }

        self.objects.lock().remove(name);
        Ok(())
    }

    async fn list(&self, folder: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError> {
        if *self.fault.lock() == Fault::ListsNothing {
            return Ok(Vec::new());
        }

        let is_listed = |name: &str| name > after && name.rsplit_once('/').is_some_and(|(parent, _)| parent == folder);
        let objects = self.objects.lock().clone().into_iter().filter(|(name, _)| is_listed(name));

        Ok(objects.take(max).map(|(name, content)| ObjectInfo { name, bytes: content.len() as u64 }).collect())
    }
}

struct Site {
    disk: MemoryDisk,
    bucket: Arc<FaultyBucket>,
    keep: usize,
    delete_delay: Duration,
}

impl Default for Site {
    fn default() -> Self {
        Self { disk: MemoryDisk::default(), bucket: Arc::default(), keep: 2, delete_delay: Duration::ZERO }
    }
}

impl Site {
    async fn start(&self, fault: Fault, interval: Option<Duration>) -> (Node, ScheduledBackups) {
        self.disk.set_capacity(DISK_BYTES);
        *self.bucket.fault.lock() = fault;
        *self.bucket.hung_write.lock() = None;
        let bucket = Some(BucketOptions {
            delete_delay: self.delete_delay,
            ..BucketOptions::new("memory", self.bucket.clone())
        });
        // Without a reserve, the log does not watch the free space.
        let log = log::Options { segment_bytes: 1 << 20, reserve_bytes: 1 << 20, ..options().log };
        let backups = BackupSchedule { interval, keep: self.keep, piece_bytes: 200 };

        let (node, management) = start_with(
            kubemq_node::Options { bucket, log, ..options() },
            Options { backups, ..Options::default() },
            &self.disk,
        )
        .await;
        (node, management.backups)
    }

    /// Runs a node until the condition holds. Returns the listed backups, all of which must be intact.
    async fn run_until(&self, fault: Fault, condition: impl Fn(BackupStatus) -> bool) -> Vec<BackupId> {
        let (node, backups) = self.start(fault, OFTEN).await;
        wait_until(async || condition(backups.status().unwrap())).await;
        node.stop().await;

        *self.bucket.fault.lock() = Fault::None;
        let ids = list(&*self.bucket).await.unwrap();
        for id in &ids {
            let mut download = Download::open(self.bucket.clone(), *id, &Runtime::real()).await.unwrap();
            let summary = verify(&mut download, scratch().await).await.unwrap();
            assert!(download.manifest().pieces > 1 && download.manifest().bytes == summary.bytes);
        }
        ids
    }

    fn hung_write(&self) -> Option<String> {
        self.bucket.hung_write.lock().clone()
    }

    /// Returns whether an object that is retired now may be deleted.
    async fn may_delete(&self, node: &Node) -> bool {
        let listed = list(&*self.bucket).await.unwrap();
        let inventory = node.gateway().state().read(|state| Inventory::read(state.documents())).await.unwrap().unwrap();
        let object = RetiredObject { id: ObjectId { time: 1, random: 0 }, time: node.gateway().time().now().0 };

        inventory.horizon(&listed).is_some_and(|horizon| horizon.releases(&object))
    }
}

fn has_reached(status: &BackupStatus, number: u32) -> bool {
    status.last.as_ref().is_some_and(|last| last.id.number >= number)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_faulty_bucket_is_reported_and_never_costs_a_good_backup() {
    let site = Site::default();
    let reports = |status: &BackupStatus, text: &str| status.error.as_ref().is_some_and(|error| error.contains(text));

    let good = site.run_until(Fault::DeniesDeletes, |it| has_reached(&it, 4) && reports(&it, "no deletions")).await;
    assert!(good.len() >= 4);

    let after_corruption = site.run_until(Fault::CorruptsPieces, |it| reports(&it, "is corrupt")).await;
    assert!(after_corruption.len() >= site.keep && after_corruption.contains(good.last().unwrap()));

    let next = after_corruption.last().unwrap().number + 1;
    site.run_until(Fault::None, |status| has_reached(&status, next) && status.error.is_none()).await;
    let kept = site.run_until(Fault::Hangs("pieces"), |_| site.hung_write().is_some()).await;
    assert!(kept.len() <= 3, "two, and perhaps one whose expiry the stop interrupted: {kept:?}");
    assert_eq!(Vec::from_iter(site.bucket.backups_with_pieces()), kept);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_completes_a_backup_whose_manifest_may_still_arrive() {
    let site = Site::default();
    assert!(site.run_until(Fault::Hangs("backups/0"), |_| site.hung_write().is_some()).await.is_empty());
    let manifest = site.hung_write().unwrap();

    let kept = site.run_until(Fault::Hangs("pieces"), |_| site.hung_write().is_some()).await;
    assert_eq!(kept.iter().map(|id| id.manifest_name()).collect::<Vec<_>>(), [manifest]);
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_listings_cost_no_backup_and_leave_no_pieces_behind() {
    let site = Site { keep: 100, ..Site::default() };
    let before = site.run_until(Fault::None, |status| has_reached(&status, 3)).await;
    let next = before.last().unwrap().number + 2;

    let after = site.run_until(Fault::ListsNothing, |it| has_reached(&it, next) && it.gaps().count() == 0).await;
    assert!(after.starts_with(&before));

    let site = Site { keep: 1, ..site };
    site.run_until(Fault::ListsNothing, |_| site.bucket.backups_with_pieces().iter().all(|id| !after.contains(id)))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_from_before_a_start_stay_unless_the_bucket_is_full() {
    let site = Site { keep: 100, delete_delay: Duration::from_secs(3600), ..Site::default() };
    let before = site.run_until(Fault::None, |status| has_reached(&status, 5)).await;

    // This might be a clone.
    let site = Site { keep: 1, ..site };
    let next = before.last().unwrap().number + 4;
    let after = site.run_until(Fault::None, |status| has_reached(&status, next)).await;
    assert!(after.starts_with(&before) && after.len() <= before.len() + 2, "{after:?}");

    let next = after.last().unwrap().number + 4;
    let freed = site.run_until(Fault::FullAt(4), |status| has_reached(&status, next)).await;
    assert!(freed.len() <= 4 && !freed.contains(&before[0]), "{freed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_piece_is_reported_and_starts_a_new_backup() {
    let site = Site::default();
    let daily = Some(Duration::from_secs(24 * 3600));
    let (node, backups) = site.start(Fault::None, daily).await;
    wait_until(async || has_reached(&backups.status().unwrap(), 1)).await;
    let first = backups.status().unwrap().last.unwrap().id;
    node.stop().await;

    site.bucket.objects.lock().remove(&piece_name(first, 1));
    let (node, backups) = site.start(Fault::None, daily).await;
    wait_until(async || has_reached(&backups.status().unwrap(), 2)).await;

    let status = backups.status().unwrap();
    assert!(status.gaps().any(|(id, gap)| id == first && gap.contains(&piece_name(first, 1))), "{status:?}");
    node.stop().await;
}

/// A clone of a volume has the state of a moment at which its source was saving a backup.
#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_backup_that_another_copy_has_completed_keeps_its_pieces() {
    let site = Site::default();
    site.run_until(Fault::Hangs("pieces"), |_| site.hung_write().is_some()).await;
    let piece = site.hung_write().unwrap();
    let (id, _) = parse_piece_name(&piece).unwrap();
    site.bucket.objects.lock().extend([piece.clone(), id.manifest_name()].map(|name| (name, Bytes::from("x"))));

    let (node, backups) = site.start(Fault::None, OFTEN).await;
    wait_until(async || backups.status().unwrap().backups.get(&id) == Some(&BackupState::Inherited)).await;
    assert!(site.bucket.objects.lock().contains_key(&piece));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_and_unknown_backups_hold_back_deletions_and_abandoned_ones_do_not() {
    let site = Site::default();
    let (node, backups) = site.start(Fault::Hangs("pieces"), OFTEN).await;
    wait_until(async || site.hung_write().is_some() && backups.status().unwrap().is_running).await;
    assert!(!site.may_delete(&node).await);
    node.stop().await;

    let (node, _) = site.start(Fault::None, None).await;
    wait_until(async || site.may_delete(&node).await).await;

    site.bucket.put(&BackupId { number: 9, random: 9 }.manifest_name(), Bytes::new()).await.unwrap();
    assert!(!site.may_delete(&node).await);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_cancels_a_slow_upload() {
    let site = Site::default();
    let (node, backups) = site.start(Fault::Hangs("pieces"), OFTEN).await;
    wait_until(async || site.hung_write().is_some()).await;

    site.disk.set_capacity(1);
    wait_until(async || backups.status().unwrap().error.is_some_and(|error| error.contains("disk is filling up")))
        .await;

    site.disk.set_capacity(DISK_BYTES);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_full_disk_is_canceled_only_if_that_frees_space() {
    let site = Site::default();
    let (node, _) = site.start(Fault::None, None).await;
    let clock = Runtime::real().clock;
    for _ in 0..8 {
        send(&node, "q", &"x".repeat(400_000), 0).await;
    }

    node.raft().snapshot().await.unwrap();
    let used = DISK_BYTES - site.disk.free_space(&options().data).await.unwrap();
    site.disk.set_capacity(used);
    wait_until(async || node.log().is_nearly_full()).await;

    let export = node.gateway().backup_source().export();
    let mut shortage = Box::pin(wait_for_disk_shortage(node.gateway()));
    assert!(clock.timeout(Duration::from_secs(12), &mut shortage).await.is_err());

    node.session().receiver().purge("c", "q").await.unwrap();
    clock.timeout(Duration::from_secs(90), shortage).await.unwrap();

    drop(export);
    node.stop().await;
}
