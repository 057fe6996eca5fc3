//! Gets the blocks of offloaded packs from the [chunk cache](crate::replication::reads::chunks), and decides what to
//! download ahead of a reader. A block that cannot be read is an error for as long as its topic has the pack.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use kubemq_broker::{ChannelId, ObjectId, PackObject};
use kubemq_formats::packs::{BlockInfo, Directory, MAX_TRAILER_BYTES, PackError, PackedEvent};

use super::{Holder, IndexedBlock, Loaded, Owner, PackReader, TopicPack, blocks_among, blocks_of_step};
use crate::replication::reads::chunks::{BlockPart, Download, DownloadError, MAX_DOWNLOADS, Requested};
use crate::replication::reads::pack_cache::Decoded;
use crate::replication::unavailable::Unavailable;

/// In how many chunks a partition is downloaded ahead of a sequential reader.
const PREFETCH_CHUNKS: usize = 12;
/// How long an unreadable object is reported after the last attempt to read it.
const UNREADABLE_TTL: Duration = Duration::from_secs(60);

/// Some sequences of a channel, and the offloaded pack that holds them.
pub(super) struct InObject {
    pub(super) owner: Owner,
    pub(super) directory: Arc<Directory>,
    pub(super) sequences: Range<u64>,
    at: TopicPack,
    object: ObjectId,
}

/// The downloads that one step of a read needs.
pub struct Downloads {
    at: TopicPack,
    object: ObjectId,
    missing: Vec<Download<()>>,
}

/// What a sequential reader needs from the bucket for its next step.
pub struct OffloadedStep {
    owner: Owner,
    at: TopicPack,
    object: ObjectId,
    parts: Vec<BlockPart>,
    /// The first sequence after the step.
    end: u64,
}

impl PackReader<'_> {
    /// Returns whether the topic of a channel has offloaded packs.
    pub fn has_objects(self, channel: ChannelId) -> bool {
        self.0.shared_state().read(|state| {
            let owner = state.channel_by_id(channel).and_then(|channel| state.packs().owner(channel));
            owner.is_some_and(|(topic, _)| topic.packs().object_count() > 0)
        })
    }

    /// Returns the error of the latest read that met a missing, corrupt or forbidden object, if it is recent.
    pub fn unreadable_object(self) -> Option<String> {
        let (failed_at, error) = self.0.chunks().last_unreadable.lock().clone()?;

        (self.0.runtime().clock.now().since(failed_at) < UNREADABLE_TTL).then_some(error)
    }

    /// Returns whether the first of these events is known to be offloaded.
    pub async fn is_offloaded(self, channel: ChannelId, sequences: &Range<u64>) -> bool {
        matches!(self.find_object(channel, sequences).await, Ok(Some(_)))
    }

    /// Finds the pack with the first retained one of these sequences. Returns `None` unless it is offloaded.
    pub(super) async fn find_object(
        self,
        channel: ChannelId,
        sequences: &Range<u64>,
    ) -> Result<Option<InObject>, Unavailable> {
        if !self.has_objects(channel) {
            return Ok(None);
        }

        let first = self.read(channel, |channel| {
            channel.next_retained(sequences.start).filter(|first| *first < sequences.end.min(channel.first_unpacked()))
        });
        let Some((owner, Some(first))) = first else { return Ok(None) };

        let holder = Box::pin(self.holder(owner, first)).await?;
        let Some(Holder { at, directory: Some(directory), end }) = holder else { return Ok(None) };
        let sequences = first..end.min(sequences.end);
        Ok(at.pack.object.map(|object| InObject { owner, directory, sequences, at, object: object.id }))
    }

    /// Returns a sequential reader's next step, or `None` if the first of these events is not offloaded.
    pub async fn offloaded_step(
        self,
        channel: ChannelId,
        sequences: &Range<u64>,
    ) -> Result<Option<OffloadedStep>, Unavailable> {
        let Some(found) = self.find_object(channel, sequences).await? else { return Ok(None) };
        let InObject { owner, directory, mut sequences, at, object } = found;

        let blocks = blocks_of_step(&directory, owner.partition, &mut sequences, usize::MAX);
        let undecoded = self.undecoded(at, &blocks);
        let parts = undecoded.iter().flat_map(|info| self.parts_of(object, &directory, info)).collect();
        Ok(Some(OffloadedStep { owner, at, object, parts, end: sequences.end }))
    }

    /// Returns whether a step can be read without waiting for the bucket.
    pub(crate) fn is_downloaded(self, step: &OffloadedStep) -> bool {
        self.0.chunks().has_all(&step.parts)
    }

    /// Like [`Self::request_steps`], for a reader of one channel.
    pub async fn request(self, channel: ChannelId, sequences: &Range<u64>) -> Result<Option<Downloads>, Unavailable> {
        let Some(step) = self.offloaded_step(channel, sequences).await? else { return Ok(None) };

        Box::pin(self.request_steps(&[step])).await.pop().flatten().transpose()
    }

    /// Starts the downloads for the next steps of one consumer's partitions, and prefetches what follows. It does not wait
    /// for the bucket. A step gets `None` if the cache has no space for it until the consumer has read others.
    pub async fn request_steps(self, steps: &[OffloadedStep]) -> Vec<Option<Result<Downloads, Unavailable>>> {
        let parts: Vec<&[BlockPart]> = steps.iter().map(|step| step.parts.as_slice()).collect();
        let requested = self.0.chunks().request(&parts);

        if requested.iter().all(Option::is_some) {
            let mut ahead = Vec::new();
            for step in steps {
                let max_weight = self.0.chunks().max_prefetch_weight() / steps.len() as u64;
                ahead.extend(Box::pin(self.parts_ahead(step, max_weight)).await);
            }
            self.0.chunks().prefetch(&ahead);
        }

        steps.iter().zip(requested).map(|(step, requested)| Some(self.downloads_of(step, requested?))).collect()
    }

    fn downloads_of(self, step: &OffloadedStep, requested: Requested) -> Result<Downloads, Unavailable> {
        let missing = match requested {
            Ok(missing) => missing,
            Err(error) => self.fail_unless_replaced(step.at, step.object, &error)?.unwrap_or_default(),
        };

        Ok(Downloads { at: step.at, object: step.object, missing })
    }

    /// Waits for requested downloads. They continue if this call is canceled.
    pub async fn wait_for(self, downloads: Downloads) -> Result<(), Unavailable> {
        let Downloads { at, object, missing } = downloads;
        let waits: Vec<_> = missing.into_iter().map(|download| self.0.chunks().wait(download)).collect();

        match try_join_all(waits).await {
            Ok(_) => Ok(()),
            Err(error) => self.fail_unless_replaced::<()>(at, object, &error).map(drop),
        }
    }

    /// Returns the first part in each section that a reader needs after a step, in that order. The sections have at most
    /// `max_weight` together.
    async fn parts_ahead(self, step: &OffloadedStep, max_weight: u64) -> Vec<BlockPart> {
        let mut known: BTreeSet<_> = step.parts.iter().map(|part| part.section).collect();
        let mut at = step.at;
        let mut ahead = Vec::new();
        let mut weight = 0;

        for _ in 0..=PREFETCH_CHUNKS {
            let Some(object) = at.pack.object else { break };
            let Ok(Loaded::Found(directory)) = self.directory(at).await else { break };

            let blocks = blocks_among(&directory, step.owner.partition, &(step.end..u64::MAX));
            let parts = blocks.iter().flat_map(|(_, info)| self.parts_of(object.id, &directory, info));
            for part in parts.filter(|part| known.insert(part.section)) {
                weight += self.0.chunks().weight(&part);
                if weight > max_weight || ahead.len() == PREFETCH_CHUNKS {
                    return ahead;
                }
                ahead.push(part);
            }

            let Some(next) = self.first_pack(at.topic, |pack| pack.last_body <= at.pack.summary.last_body) else {
                break;
            };
            at = next;
        }
        ahead
    }

    /// Starts downloading blocks that are about to be loaded one after another. Loading them reports any failure.
    pub(super) fn start_downloads(self, at: TopicPack, directory: &Directory, blocks: &[IndexedBlock<'_>]) {
        let Some(object) = at.pack.object else { return };
        let undecoded = self.undecoded(at, blocks);

        // The small blocks of many partitions take fewer requests as whole sections, which are adjacent.
        if undecoded.len() as u64 > MAX_DOWNLOADS {
            let parts: Vec<BlockPart> =
                undecoded.iter().flat_map(|info| self.parts_of(object.id, directory, info)).collect();
            self.0.chunks().request(&[parts.as_slice()]);
            return;
        }

        for range in undecoded.iter().filter_map(|info| info.object_range()) {
            self.0.chunks().start_reading(object.id, &range);
        }
    }

    /// Makes the next reads go to the bucket.
    #[doc(hidden)]
    pub async fn clear_caches(self) {
        self.0.chunks().clear().await;
        self.0.pack_cache().clear();
    }

    fn undecoded<'b>(self, at: TopicPack, blocks: &[IndexedBlock<'b>]) -> Vec<&'b BlockInfo> {
        let undecoded = blocks.iter().filter(|(index, _)| self.0.pack_cache().get(at.block_key(*index)).is_none());

        undecoded.map(|(_, info)| *info).collect()
    }

    fn parts_of(self, object: ObjectId, directory: &Directory, info: &BlockInfo) -> Vec<BlockPart> {
        let Some(block) = info.object_range() else { return Vec::new() };

        let indexes = directory.section(info.partition);
        let range_of = |index: usize| directory.blocks.get(index).and_then(BlockInfo::object_range);
        let start = range_of(indexes.start).map_or(block.start, |range| range.start.min(block.start));
        let end = range_of(indexes.end.saturating_sub(1)).map_or(block.end, |range| range.end.max(block.end));

        self.0.chunks().parts_of(object, &block, &(start..end))
    }

    /// Downloads, verifies and decodes a block. Returns `None` if its pack has been replaced.
    pub(super) async fn download_block(
        self,
        at: TopicPack,
        object: ObjectId,
        info: &BlockInfo,
    ) -> Result<Option<Vec<PackedEvent>>, Unavailable> {
        let Some(range) = info.object_range() else {
            return self.fail_unless_replaced(at, object, &PackError::Malformed("directory").into());
        };

        // The cached bytes may be from before the object was repaired, so a corrupt block gets a second attempt.
        let mut is_retry = false;
        loop {
            let outcome = match self.0.chunks().read(object, &range).await {
                Ok(part) => Ok(self.decode(info.clone(), part).await?),
                Err(error) => Err(error),
            };
            if is_retry || !matches!(outcome, Ok(Err(_))) {
                return self.check_download(at, object, &range, outcome);
            }

            self.0.chunks().mark_corrupt(object, &range);
            is_retry = true;
        }
    }

    /// Downloads the copy of the directory that ends an object. Returns `None` if its pack has been replaced.
    pub(super) async fn download_directory(
        self,
        at: TopicPack,
        object: PackObject,
    ) -> Result<Option<Directory>, Unavailable> {
        let range = object.bytes().saturating_sub(MAX_TRAILER_BYTES)..object.bytes();
        let end = self.0.chunks().read(object.id, &range).await;

        self.check_download(at, object.id, &range, end.map(|end| Directory::from_object_end(&end)))
    }

    fn check_download<T>(
        self,
        at: TopicPack,
        object: ObjectId,
        range: &Range<u64>,
        outcome: Result<Result<T, PackError>, DownloadError>,
    ) -> Result<Option<T>, Unavailable> {
        match outcome {
            Ok(Ok(decoded)) => Ok(Some(decoded)),
            Ok(Err(error)) => {
                self.0.chunks().mark_corrupt(object, range);
                self.fail_unless_replaced(at, object, &error.into())
            }
            Err(error) => self.fail_unless_replaced(at, object, &error),
        }
    }

    /// Returns for each partition the Kafka offset that follows a pack, or nothing unless its directory is cached.
    pub fn offsets_after(self, at: TopicPack) -> Vec<u64> {
        let Some(Decoded::Directory(directory)) = self.0.pack_cache().get(at.part(0)) else { return Vec::new() };
        if directory.partition_ends.is_empty() {
            return vec![at.pack.summary.end.saturating_sub(1)];
        }

        directory.partition_ends.iter().map(|end| end.saturating_sub(1)).collect()
    }

    /// Logs and returns the error for an unreadable object. Returns `None` if the topic no longer needs it.
    fn fail_unless_replaced<T>(
        self,
        at: TopicPack,
        object: ObjectId,
        cause: &DownloadError,
    ) -> Result<Option<T>, Unavailable> {
        let Some((_, channel)) = self.read(at.topic, |topic| Arc::clone(topic.name())) else { return Ok(None) };
        if !self.is_referenced(at) {
            return Ok(None);
        }

        let first = at.pack.summary.first;
        let last = at.pack.summary.end.saturating_sub(1);
        let now = self.0.runtime().clock.now();
        if let Some(failures) = self.0.chunks().failure_log.admit(now, &at.pack.body.word()) {
            let next_offsets = self.offsets_after(at);
            tracing::warn!(
                %channel, %object, first, last, ?next_offsets, %cause, failures,
                "could not read offloaded events; their consumers cannot continue. Run `kubemq bucket check`"
            );
        }

        let error = format!("object {object}, sequences {first} to {last} of {channel}: {cause}");
        if cause.is_about_object() {
            *self.0.chunks().last_unreadable.lock() = Some((now, error.clone()));
        }
        Err(Unavailable::Offloaded(error.into()))
    }
}
