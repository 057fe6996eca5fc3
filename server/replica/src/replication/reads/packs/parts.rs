//! Loads the directories and blocks of packs: from the cache, from this node's log, from another node or from the bucket.

use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Pack, Reference};
use kubemq_formats::packs::{BlockInfo, Directory, PackError, PackedEvent, decode_block};

use super::PackReader;
use crate::replication::corruption::Unreadable;
use crate::replication::reads::body_recovery::{Body, Recovered};
use crate::replication::reads::pack_cache::{Decoded, Key};
use crate::replication::unavailable::Unavailable;

/// The result of loading something from a pack.
pub enum Loaded<T> {
    /// It was loaded.
    Found(T),
    /// The topic no longer has the pack. Its events may be in another.
    Replaced,
    /// No node can read it. That has been logged and counted.
    Lost,
}

/// A pack of a topic.
#[derive(Clone, Copy)]
pub struct TopicPack {
    /// The id of the topic.
    pub topic: ChannelId,
    /// The pack's record in the state.
    pub pack: Pack,
}

impl TopicPack {
    pub(super) fn part(&self, index: usize) -> Reference {
        Reference::from_word(self.pack.body.word() + index as u64)
    }

    pub(super) fn block_key(&self, index: usize) -> Key {
        Key { part: self.pack.body, block: Some(index) }
    }
}

impl PackReader<'_> {
    /// Loads the directory of a pack, from its second copy if the first is lost. An object has a third.
    pub async fn directory(self, at: TopicPack) -> Result<Loaded<Arc<Directory>>, Unavailable> {
        if let Some(Decoded::Directory(directory)) = self.0.pack_cache().get(at.part(0)) {
            return Ok(Loaded::Found(directory));
        }

        let mut failure = None;
        for copy in [at.part(0), at.part(usize::from(at.pack.parts) - 1)] {
            let cause = match self.read_part(at, copy).await? {
                Recovered::Read(part) => match Directory::decode(&part.bytes) {
                    Ok(directory) => return Ok(Loaded::Found(self.remember(at, directory))),
                    Err(error) => malformed(error),
                },
                Recovered::Unreferenced => return Ok(Loaded::Replaced),
                Recovered::Failed(cause) => cause,
            };
            failure.get_or_insert(cause);
        }

        if let Some(object) = at.pack.object {
            let directory = Box::pin(self.download_directory(at, object)).await?;
            return Ok(directory.map_or(Loaded::Replaced, |directory| Loaded::Found(self.remember(at, directory))));
        }

        let sequences = at.pack.summary.first..at.pack.summary.end;
        let count =
            self.read(at.topic, |topic| topic.packs().size_of(sequences).count).map_or(1, |(_, count)| count.max(1));
        let body = Body { channel: at.topic, sequence: at.pack.summary.first, count, part: at.part(0) };
        failure.map_or(Ok(()), |cause| self.0.skip_lost(body, &cause)).map(|()| Loaded::Lost)
    }

    fn remember(self, at: TopicPack, directory: Directory) -> Arc<Directory> {
        let directory = Arc::new(directory);

        self.0.pack_cache().insert(at.part(0), Decoded::Directory(Arc::clone(&directory)));
        directory
    }

    /// Loads the block with this index in the pack's directory.
    pub(crate) async fn block(
        self,
        at: TopicPack,
        index: usize,
        info: &BlockInfo,
    ) -> Result<Loaded<Arc<Vec<PackedEvent>>>, Unavailable> {
        if let Some(Decoded::Block(events)) = self.0.pack_cache().get(at.block_key(index)) {
            return Ok(Loaded::Found(events));
        }

        let found = |events: Vec<PackedEvent>| {
            let events = Arc::new(events);
            self.0.pack_cache().insert(at.block_key(index), Decoded::Block(Arc::clone(&events)));
            Loaded::Found(events)
        };
        if let Some(object) = at.pack.object {
            return Ok(Box::pin(self.download_block(at, object.id, info)).await?.map_or(Loaded::Replaced, found));
        }

        let part = at.part(1 + index);
        let cause = match self.read_part(at, part).await? {
            Recovered::Read(read) => match self.decode(info.clone(), read.bytes).await? {
                Ok(events) => return Ok(found(events)),
                Err(error) => malformed(error),
            },
            Recovered::Unreferenced => return Ok(Loaded::Replaced),
            Recovered::Failed(cause) => cause,
        };

        let body = Body { channel: at.topic, sequence: info.topic_sequences.start, count: info.count, part };
        self.0.skip_lost(body, &cause).map(|()| Loaded::Lost)
    }

    pub(super) async fn decode(
        self,
        info: BlockInfo,
        part: Bytes,
    ) -> Result<Result<Vec<PackedEvent>, PackError>, Unavailable> {
        let decoding = self.0.runtime().tasks.spawn_blocking("pack-decode", move || decode_block(&info, &part));

        decoding.await.map_err(|_| Unavailable::Unreadable("the task that decodes a pack has stopped".to_owned()))
    }

    async fn read_part(self, at: TopicPack, part: Reference) -> Result<Recovered, Unavailable> {
        Box::pin(self.0.recover_body(part, || self.is_referenced(at))).await
    }

    /// Returns whether the topic still has the pack.
    pub(super) fn is_referenced(self, at: TopicPack) -> bool {
        let current = self.first_pack(at.topic, |pack| pack.last_body < at.pack.summary.last_body);

        current.is_some_and(|current| current.pack == at.pack)
    }
}

fn malformed(error: PackError) -> Unreadable {
    Unreadable::Content(error.to_string())
}
