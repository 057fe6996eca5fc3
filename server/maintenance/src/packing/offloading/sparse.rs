//! Rewrites the little that is retained of an object as a local pack, so that a quiet partition does not keep the events
//! of busy ones in the bucket. Cleanup finds such objects, and leaves the download to the job that deletes objects.

use kubemq_broker::{ChannelId, ObjectId, Pack};
use kubemq_formats::batches::EVENT_OVERHEAD_BYTES;
use kubemq_formats::packs::{BlockInfo, DecodedPack, Directory, PackError, PackedEvent, decode_block};
use kubemq_replica::bucket::BucketHandle;
use kubemq_replica::reads::{Loaded, TopicPack};
use kubemq_status::PackJob;
use kubemq_storage::bucket::Bucket as _;

use crate::packing::error::PackingError;
use crate::packing::rewrite::{LoadedPack, Rewrite, has_pack};
use crate::packing::{Packer, Topic};

/// How many sparse objects wait for their rewrite. Cleanup finds the others again.
const MAX_QUEUED_OBJECTS: usize = 1024;

/// An offloaded pack of which little is retained.
pub(super) struct SparseObject {
    topic: Topic,
    pack: Pack,
    id: ObjectId,
}

impl Packer {
    /// Queues an offloaded pack for a rewrite if that frees most of its object, and the rest fits into a local pack.
    pub(in crate::packing) fn queue_if_sparse(&self, topic: &Topic, pack: Pack, directory: &Directory) {
        let Some(object) = pack.object else { return };
        let Some(retained) = self.retained_blocks(topic.id, directory) else { return };
        let max_weight = self.offloading.options.max_rewrite_bytes.min(weight(&directory.blocks) / 2);

        let mut queue = self.offloading.sparse.lock();
        if weight(&retained) < max_weight && queue.len() < MAX_QUEUED_OBJECTS {
            queue.insert(pack.body, SparseObject { topic: topic.clone(), pack, id: object.id });
        }
    }

    /// Rewrites the queued objects. Returns the topics for which that failed.
    pub(super) async fn rewrite_sparse_objects(&self, bucket: &BucketHandle) -> Vec<ChannelId> {
        let queued = std::mem::take(&mut *self.offloading.sparse.lock());
        let mut failed = Vec::new();

        for object in queued.into_values() {
            if failed.contains(&object.topic.id) || !has_pack(&self.messages, object.topic.id, &object.pack) {
                continue;
            }
            if let Err(error) = self.rewrite_object(bucket, &object).await {
                self.report(PackJob::Deletion, &object.topic, &error);
                failed.push(object.topic.id);
            }
        }
        failed
    }

    async fn rewrite_object(&self, bucket: &BucketHandle, object: &SparseObject) -> Result<(), PackingError> {
        let topic = object.topic.id;
        let at = TopicPack { topic, pack: object.pack };
        let Loaded::Found(directory) = self.messages.packs().directory(at).await? else { return Ok(()) };
        let retained = self.retained_blocks(topic, &directory).ok_or(PackingError::Outdated)?;

        let mut blocks = Vec::with_capacity(retained.len());
        let ranges: Vec<&[BlockInfo]> = retained.chunk_by(are_adjacent).collect();
        for infos in ranges {
            blocks.extend(download(bucket, object.id, infos).await?);
        }
        let directory = Directory { partition_ends: directory.partition_ends.clone(), blocks: retained };

        let mut writer = self.take_turn().await?;
        let mut rewrite = Rewrite::new(topic, None);
        rewrite.add(LoadedPack::new(&self.messages, topic, object.pack, DecodedPack { directory, blocks })?);
        rewrite.commit(&self.messages, &mut writer).await
    }

    /// Returns the blocks that may have a retained event.
    fn retained_blocks(&self, topic: ChannelId, directory: &Directory) -> Option<Vec<BlockInfo>> {
        let measured = directory.blocks.iter().zip(self.retained_bytes(topic, directory)?);

        Some(measured.filter(|(_, bytes)| *bytes > 0).map(|(block, _)| block.clone()).collect())
    }
}

/// Returns what the events of offloaded blocks count against the size of a pack.
fn weight(blocks: &[BlockInfo]) -> u64 {
    blocks.iter().filter_map(|block| Some(block.object?.event_bytes + block.count * EVENT_OVERHEAD_BYTES)).sum()
}

fn are_adjacent(one: &BlockInfo, next: &BlockInfo) -> bool {
    one.object_range().map(|range| range.end) == next.object_range().map(|range| range.start)
}

/// Reads adjacent blocks with one request. It bypasses the cache of the readers.
async fn download(
    bucket: &BucketHandle,
    id: ObjectId,
    infos: &[BlockInfo],
) -> Result<Vec<Vec<PackedEvent>>, PackingError> {
    let start = infos.first().and_then(BlockInfo::object_range).ok_or(PackError::Malformed("directory"))?.start;
    let length: u64 = infos.iter().map(|info| info.stored_bytes).sum();

    let read = bucket.get(&id.name(), start..start + length).await;
    let mut content = read.map_err(|error| PackingError::object("read", id, &error))?;

    let mut blocks = Vec::with_capacity(infos.len());
    for info in infos {
        let part = content.split_to(content.len().min(info.stored_bytes as usize));
        blocks.push(decode_block(info, &part).map_err(|error| PackingError::object("read", id, &error))?);
    }
    Ok(blocks)
}
