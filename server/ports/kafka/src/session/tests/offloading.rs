//! Offloading changes nothing that a reader sees, and releases or deletes nothing that is still needed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use kubemq_broker::{Channel, OBJECT_FOLDER, ObjectId, Operation};
use kubemq_maintenance::OffloadOptions;
use kubemq_maintenance::backups::BackupId;
use kubemq_maintenance::limits::packs::UPLOAD_TIMEOUT;
use kubemq_maintenance::ownership::{BucketOwner, MARKER};
use kubemq_maintenance::retention::{Retention, SharedRetention};
use kubemq_maintenance::testing::{Packer, Round};
use kubemq_replica::bucket::BucketOptions;
use kubemq_runtime::Random;
use kubemq_status::PackJob;
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use parking_lot::Mutex;
use serde_json::json;

use super::*;

/// What happens to the upload of an object.
#[derive(Clone, Copy, Debug)]
pub(super) enum UploadFault {
    /// It is confirmed, but not stored.
    Dropped,
    /// Its last byte is changed.
    Corrupted,
    /// It is stored, but not confirmed.
    ResponseLost,
    /// It never ends.
    Hangs,
}

/// A bucket in memory.
#[derive(Default)]
pub(super) struct FaultyBucket {
    pub(super) objects: Mutex<BTreeMap<String, Bytes>>,
    pub(super) fault: Mutex<Option<UploadFault>>,
}

impl FaultyBucket {
    fn object_ids(&self) -> Vec<ObjectId> {
        self.objects.lock().keys().filter_map(|name| ObjectId::from_name(name)).collect()
    }
}

#[async_trait]
impl Bucket for FaultyBucket {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let fault = if name.starts_with(OBJECT_FOLDER) { *self.fault.lock() } else { None };
        let mut content = content.to_vec();
        let mut result = Ok(());

        match fault {
            Some(UploadFault::Dropped) => return Ok(()),
            Some(UploadFault::Corrupted) => *content.last_mut().unwrap() ^= 1,
            Some(UploadFault::ResponseLost) => result = Err(BucketError::Unavailable("no response".to_owned())),
            Some(UploadFault::Hangs) => std::future::pending::<()>().await,
            None => {}
        }
        self.objects.lock().insert(name.to_owned(), content.into());
        result
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let content = self.objects.lock().get(name).cloned().ok_or(BucketError::NotFound)?;

        Ok(content.slice(content.len().min(range.start as usize)..content.len().min(range.end as usize)))
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.objects.lock().remove(name);
        Ok(())
    }

    async fn list(&self, folder: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError> {
        let objects = self.objects.lock();
        let listed = objects.iter().filter(|(name, _)| name.starts_with(folder) && name.as_str() > after).take(max);

        Ok(listed.map(|(name, content)| ObjectInfo { name: name.clone(), bytes: content.len() as u64 }).collect())
    }
}

/// The node's own settings offload nothing, so that a test decides when that happens.
fn offloading_at_once() -> SharedRetention {
    SharedRetention::new(Retention { offload_after: Some(Duration::ZERO), ..Retention::default() })
}

impl Fixture {
    /// Starts a node with the topic `t`, and waits until it owns its bucket.
    pub(super) async fn offloading(partitions: i32) -> (Self, Arc<FaultyBucket>) {
        let store = Arc::new(FaultyBucket::default());
        let mut bucket = BucketOptions::new("memory://", Arc::<FaultyBucket>::clone(&store));
        bucket.delete_delay = Duration::ZERO;
        bucket.check_interval = Duration::from_millis(50);
        let fixture = Self::with(Options { bucket: Some(bucket), ..options() }, partitions, &[]).await;

        let owner = BucketOwner::new(fixture.node.replica());
        fixture.poll_until(|| owner.is_owner() && owner.members_without_access().is_empty()).await;
        (fixture, store)
    }

    /// Packs and offloads everything that is worth a pack.
    pub(super) async fn offload(&self) {
        self.pack().await;
        while self.offload_round(&self.offloader(UPLOAD_TIMEOUT)).await == Round::Offloaded {}
    }

    fn offloader(&self, upload_timeout: Duration) -> Packer {
        let options = OffloadOptions { min_object_bytes: 1, upload_timeout, ..OffloadOptions::default() };

        Packer::new(self.node.replica(), None, offloading_at_once()).with_offloading(options)
    }

    async fn offload_round(&self, packer: &Packer) -> Round {
        packer
            .offload_once(&offloading_at_once().known(
                &kubemq_replica::catalog::Catalog::new(self.node.replica()),
                self.node.gateway().state().rules(),
            ))
            .await
    }

    async fn packing_round(&self, packer: &Packer) {
        packer
            .pack_once(
                &offloading_at_once().known(
                    &kubemq_replica::catalog::Catalog::new(self.node.replica()),
                    self.node.gateway().state().rules(),
                ),
                &mut Default::default(),
            )
            .await;
    }

    async fn delete_unused(&self, upload_timeout: Duration) {
        let packer = self.offloader(upload_timeout);

        self.packing_round(&packer).await;
        packer.delete_once(self.node.gateway().bucket().unwrap()).await;
    }

    async fn poll_until(&self, condition: impl Fn() -> bool) {
        let clock = &self.node.gateway().runtime().clock;
        let deadline = clock.now() + Duration::from_secs(60);

        while !condition() {
            assert!(clock.now() < deadline, "the condition never held");
            clock.sleep(Duration::from_millis(5)).await;
        }
    }

    fn object_ids(&self) -> Vec<ObjectId> {
        let mut ids: Vec<ObjectId> = self.topic(|topic| topic.packs().objects().map(|object| object.id).collect());
        ids.sort_unstable();
        ids
    }

    fn problem_of(&self, job: PackJob) -> String {
        let backlogs = self.node.gateway().status().packing().backlogs(0);

        backlogs.into_iter().find(|backlog| backlog.job == job).and_then(|backlog| backlog.problem).unwrap_or_default()
    }

    async fn trim_everything(&self) {
        self.submit(Operation::Trim { channel: self.topic(Channel::id), upto: u64::MAX }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn offloading_changes_nothing_that_a_reader_sees() {
    for seed in 0..2 {
        let random = Random::from_seed(seed);
        let (fixture, bucket) = Fixture::offloading(1).await;

        for round in 0..6 {
            for _ in 0..2 {
                for _ in 0..8 {
                    fixture.change_at_random(&random).await;
                }
                fixture.fill(0, 90).await;
                fixture.pack().await;
            }

            let before = fixture.views().await;
            fixture.offload().await;
            assert!(fixture.topic(|topic| topic.packs().list().back().unwrap().object.is_some()));
            fixture.delete_unused(UPLOAD_TIMEOUT).await;

            assert!(fixture.views().await == before, "seed {seed}, round {round}");
            assert_eq!(bucket.object_ids(), fixture.object_ids());
        }
        fixture.node.stop().await;
    }
}

/// apache/pulsar#17516: offloaded data was missing. redpanda-data/redpanda#9651: a repeated upload got a live segment
/// deleted.
#[tokio::test(flavor = "multi_thread")]
async fn packs_stay_until_an_object_was_read_back_and_each_attempt_has_its_own_name() {
    let (fixture, bucket) = Fixture::offloading(1).await;
    fixture.fill(0, 100).await;

    for (fault, problem) in [
        (UploadFault::Dropped, "does not exist"),
        (UploadFault::Corrupted, "differs from what was uploaded"),
        (UploadFault::ResponseLost, "could not upload the object events/"),
    ] {
        *bucket.fault.lock() = Some(fault);
        fixture.offload().await;
        assert!(fixture.object_ids().is_empty(), "{fault:?}");
        assert!(fixture.problem_of(PackJob::Offloading).contains(problem), "{fault:?}");
    }

    *bucket.fault.lock() = None;
    fixture.offload().await;
    fixture.delete_unused(UPLOAD_TIMEOUT).await;
    assert_eq!(bucket.object_ids().len(), 3);

    fixture.delete_unused(Duration::ZERO).await;
    assert_eq!(bucket.object_ids(), fixture.object_ids());
    assert_eq!(fixture.kafka.read(|state| state.packs().unused_objects().count()), 0);
    assert_eq!(fixture.contents(0).await.len(), 100);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn packing_goes_on_while_an_upload_hangs() {
    let (fixture, bucket) = Fixture::offloading(1).await;
    let packer = fixture.offloader(UPLOAD_TIMEOUT);
    *bucket.fault.lock() = Some(UploadFault::Hangs);
    fixture.fill(0, 100).await;
    fixture.packing_round(&packer).await;

    let pack_more = async {
        fixture.poll_until(|| fixture.kafka.read(|state| state.packs().unused_objects().count()) == 1).await;
        fixture.fill(0, 100).await;
        fixture.packing_round(&packer).await;
    };
    tokio::select! {
        biased;
        round = fixture.offload_round(&packer) => panic!("the upload ended first: {round:?}"),
        () = pack_more => {}
    }

    assert_eq!(fixture.topic(Channel::unpacked_count), 0);
    drop(packer);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_deleted_while_a_backup_may_need_it_or_without_the_marker() {
    let (fixture, bucket) = Fixture::offloading(1).await;
    let manifest = BackupId { number: 1, random: 1 }.manifest_name();
    bucket.objects.lock().insert(manifest.clone(), Bytes::new());
    fixture.fill(0, 100).await;
    fixture.offload().await;
    let uploaded = fixture.object_ids();

    fixture.trim_everything().await;
    fixture.delete_unused(UPLOAD_TIMEOUT).await;
    assert_eq!(bucket.object_ids(), uploaded);

    bucket.objects.lock().retain(|name, _| name != MARKER && *name != manifest);
    fixture.fill(0, 100).await;
    fixture.offload().await;
    fixture.delete_unused(UPLOAD_TIMEOUT).await;
    assert_eq!(bucket.object_ids(), uploaded);
    assert!(fixture.problem_of(PackJob::Deletion).contains("kubemq bucket adopt"));

    BucketOwner::new(fixture.node.replica()).adopt().await.unwrap();
    fixture.delete_unused(UPLOAD_TIMEOUT).await;
    assert!(bucket.object_ids().is_empty());
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_partition_does_not_keep_an_object_in_the_bucket() {
    let (fixture, bucket) = Fixture::offloading(3).await;
    for _ in 0..2 {
        fixture.fill(0, 1).await;
        fixture.fill(1, 100).await;
        fixture.fill(2, 2).await;
        fixture.pack().await;
    }
    fixture.offload().await;

    fixture.trim_everything().await;
    fixture.delete_unused(UPLOAD_TIMEOUT).await;
    assert_eq!(bucket.object_ids().len(), 1, "the partitions retain all of it");

    let quiet = [fixture.contents(0).await, fixture.contents(2).await];
    fixture.kafka.admin().delete_records(&at(1), 200).await.unwrap();
    fixture.delete_unused(UPLOAD_TIMEOUT).await;

    assert!(bucket.object_ids().is_empty());
    assert_eq!([fixture.contents(0).await, fixture.contents(2).await], quiet);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_is_rejected_or_waits_until_a_topic_has_no_objects() {
    let (fixture, _bucket) = Fixture::offloading(1).await;
    let compact = pairs(&[("cleanup.policy", "compact")]);
    fixture.fill(0, 100).await;
    fixture.offload().await;

    let result = fixture.kafka.admin().replace_topic_config("t", &compact, false).await;
    assert_eq!(code(result), Some(ErrorCode::InvalidConfig));

    let replica = fixture.node.replica();
    replica.rules().set_file_rules(vec![rule("t", &json!({"compactBy": "tags.user"}))]);
    fixture
        .packer()
        .compact_once(
            &offloading_at_once().known(&kubemq_replica::catalog::Catalog::new(replica), replica.rules()),
            &mut Default::default(),
        )
        .await;
    assert!(fixture.problem_of(PackJob::Compaction).contains("offloaded events cannot be compacted"));

    fixture.trim_everything().await;
    fixture.kafka.admin().replace_topic_config("t", &compact, false).await.unwrap();
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offloading_without_a_bucket_is_reported() {
    let fixture = Fixture::new(1).await;
    fixture.fill(0, 100).await;
    fixture.pack().await;

    fixture.packing_round(&fixture.offloader(UPLOAD_TIMEOUT)).await;

    assert!(fixture.problem_of(PackJob::Offloading).contains("set bucket.url"));
    fixture.node.stop().await;
}
