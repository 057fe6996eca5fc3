//! A bucket whose downloads a test controls, and offloading at the moment that the test chooses.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_broker::{Channel, ObjectId, Offload, Operation, Pack, PackObject, PackOperation};
use kubemq_formats::packs::ObjectBuilder;
use kubemq_formats::topics::config::TopicConfig;
use kubemq_node::Options;
use kubemq_replica::bucket::BucketOptions;
use kubemq_replica::reads::ChunkCacheOptions;
use kubemq_runtime::sync::watch;
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use parking_lot::Mutex;

use crate::session::tests::Fixture;

pub(super) const CHUNK_BYTES: u64 = 16 << 10;
pub(super) const CACHE_BYTES: u64 = 64 * CHUNK_BYTES;

/// What happens to downloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::session::tests) enum Downloads {
    Work,
    Hang,
    Fail,
    NotFound,
    Corrupt,
    Truncated,
}

/// A read-only bucket.
pub(in crate::session::tests) struct ReadBucket {
    objects: Mutex<BTreeMap<String, Bytes>>,
    pub(super) downloads: watch::Sender<Downloads>,
    pub(super) requests: watch::Sender<Vec<(String, Range<u64>)>>,
}

impl ReadBucket {
    pub(in crate::session::tests) fn new() -> Arc<Self> {
        let downloads = watch::channel(Downloads::Work).0;

        Arc::new(Self { objects: Mutex::default(), downloads, requests: watch::channel(Vec::new()).0 })
    }

    pub(in crate::session::tests) fn add_to(self: &Arc<Self>, options: Options) -> Options {
        let bucket = BucketOptions::new("memory", Arc::<Self>::clone(self));
        let chunk_cache = ChunkCacheOptions { chunk_bytes: CHUNK_BYTES, capacity_bytes: Some(CACHE_BYTES) };

        Options { bucket: Some(bucket), chunk_cache, pack_after: None, ..options }
    }

    /// Empties the node's caches and the list of requests, and decides the fate of further downloads.
    pub(in crate::session::tests) async fn reset(&self, fixture: &Fixture, downloads: Downloads) {
        self.downloads.send(Downloads::Work);
        fixture.store.packs().clear_caches().await;

        self.requests.send(Vec::new());
        self.downloads.send(downloads);
    }

    /// Moves the packs after the topic's last object into a new one.
    pub(in crate::session::tests) async fn offload(&self, fixture: &Fixture) {
        let replica = fixture.node.replica();
        let mut packs: Vec<Pack> = fixture.topic(|topic| {
            topic.packs().list().iter().rev().take_while(|pack| pack.object.is_none()).copied().collect()
        });
        packs.reverse();
        if packs.is_empty() {
            return;
        }

        let mut builder = ObjectBuilder::default();
        for pack in &packs {
            let mut parts = Vec::new();
            for part in pack.body.part()..pack.body.part() + pack.parts {
                parts.push(replica.log().read_part(pack.body.entry(), part).await.unwrap().bytes);
            }
            builder.add_pack(&parts).unwrap();
        }

        let encoded = builder.finish().unwrap();
        let id = ObjectId { time: replica.clock().now().0, random: packs[0].body.word() };
        let object = PackObject::new(id, encoded.content.len() as u64).unwrap();
        self.objects.lock().insert(id.name(), encoded.content);

        let revision = fixture.kafka.read(|state| TopicConfig::read(state.documents(), "t").unwrap().1);
        let replaced = packs.iter().map(|pack| pack.body).collect();
        let offload = Offload { topic: fixture.topic(Channel::id), revision, replaced, object };
        let offload = Operation::from(PackOperation::Offload(offload)).to_bytes();
        fixture.submit(PackOperation::BeginUpload(id)).await;
        replica.proposer().submit(vec![offload, encoded.directory.clone(), encoded.directory]).await.unwrap();
    }
}

#[async_trait]
impl Bucket for ReadBucket {
    async fn put(&self, _: &str, _: Bytes) -> Result<(), BucketError> {
        Err(BucketError::Denied("read-only".to_owned()))
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let object = self.objects.lock().get(name).cloned().ok_or(BucketError::NotFound)?;
        let content = object.slice(range.start as usize..object.len().min(range.end as usize));
        self.requests.send_if_modified(|requests| {
            requests.push((name.to_owned(), range));
            true
        });

        self.downloads.subscribe().wait_for(|downloads| *downloads != Downloads::Hang).await.unwrap();
        let downloads = *self.downloads.borrow();
        match downloads {
            Downloads::Work | Downloads::Hang => Ok(content),
            Downloads::Fail => Err(BucketError::Unavailable("connection refused".to_owned())),
            Downloads::NotFound => Err(BucketError::NotFound),
            Downloads::Truncated => Ok(content.slice(..content.len() / 2)),
            Downloads::Corrupt => {
                let mut changed = content.to_vec();
                changed[content.len() / 2] ^= 1;
                Ok(changed.into())
            }
        }
    }

    async fn delete(&self, _: &str) -> Result<(), BucketError> {
        Err(BucketError::Denied("read-only".to_owned()))
    }

    async fn list(&self, _: &str, _: &str, _: usize) -> Result<Vec<ObjectInfo>, BucketError> {
        Ok(Vec::new())
    }
}
