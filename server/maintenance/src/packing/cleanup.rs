//! Merges small packs, and frees the packs of topics with several partitions.
//!
//! The state drops the trimmed packs of other channels by itself. But a partition may retain events that its topic's
//! channel has trimmed, and only a pack's directory tells. So that a quiet partition does not keep the events of the busy
//! ones on disk, a pack that is mostly trimmed is rewritten.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use kubemq_broker::{Channel, ChannelId, Kind, Pack, Reference};
use kubemq_formats::packs::{BlockInfo, Directory, MAX_PACK_BYTES};
use kubemq_replica::reads::{Loaded, TopicPack};
use kubemq_status::PackJob;

use super::error::PackingError;
use super::rewrite::{LoadedPack, Rewrite};
use super::writer::Writer;
use super::{Packer, Topic};

/// How many small neighbors are merged.
pub(super) const MERGED_PACKS: usize = 8;
/// A pack is small below this size before compression.
pub(super) const SMALL_PACK_BYTES: u64 = MAX_PACK_BYTES / MERGED_PACKS as u64;
/// How many of a topic's newest packs are checked for small neighbors.
const MERGE_CANDIDATES: usize = 64;
/// How many packs of a topic one check examines.
const PACKS_PER_CHECK: usize = 1024;

/// For each topic that has more than one check examines: the last body of the last pack that was examined.
pub(super) type Cursors = BTreeMap<ChannelId, Reference>;

pub(super) fn is_small(pack: &Pack) -> bool {
    pack.object.is_none() && u64::from(pack.summary.bytes) < SMALL_PACK_BYTES
}

impl Packer {
    /// Merges the first small neighbors among a topic's newest packs.
    pub(super) async fn merge_small_packs(&self, writer: &mut Writer, topic: ChannelId) -> Result<(), PackingError> {
        // A merge would make the upload useless.
        if self.offloading.is_uploading(topic) {
            return Ok(());
        }

        let newest: Vec<Pack> = self.shared_state.read(|state| {
            let packs = state.channel_by_id(topic).map(|topic| topic.packs().list()).into_iter();
            packs.flat_map(|packs| packs.range(packs.len().saturating_sub(MERGE_CANDIDATES)..)).copied().collect()
        });
        // The newest are tried first, so that one unreadable pack does not stop all merges.
        let Some(neighbors) = newest.windows(MERGED_PACKS).rfind(|packs| packs.iter().all(is_small)) else {
            return Ok(());
        };

        let mut rewrite = Rewrite::new(topic, None);
        for pack in neighbors {
            rewrite.add(LoadedPack::load(&self.messages, topic, *pack).await?);
        }
        rewrite.commit(&self.messages, writer).await
    }

    /// Drops or rewrites packs whose events have been trimmed.
    pub(super) async fn clean_up(&self, cursors: &mut Cursors) {
        let scan = self.shared_state.scan(Kind::EventsStore).filter_map(|_, topic| {
            let packs = trimmed_packs(topic, cursors.get(&topic.id()).copied().unwrap_or_default())?;
            Some((Topic { id: topic.id(), name: Arc::clone(topic.name()) }, packs))
        });
        let topics = scan.await;

        let unfinished = topics.iter().filter_map(|(topic, packs)| Some((topic.id, packs.get(PACKS_PER_CHECK - 1)?)));
        *cursors = unfinished.map(|(topic, last)| (topic, last.summary.last_body)).collect();

        let mut failed = Vec::new();
        for (topic, packs) in topics {
            if let Err(error) = self.clean_up_topic(&topic, packs).await {
                self.report(PackJob::Cleanup, &topic, &error);
                failed.push(topic.id);
            }
        }
        self.node_status.packing().retain(PackJob::Cleanup, |topic| failed.contains(&topic));
    }

    async fn clean_up_topic(&self, topic: &Topic, packs: Vec<Pack>) -> Result<(), PackingError> {
        let mut writer = self.take_turn().await?;
        let mut rewrite = Rewrite::new(topic.id, None);

        for pack in packs {
            let at = TopicPack { topic: topic.id, pack };
            let Loaded::Found(directory) = self.messages.packs().directory(at).await? else {
                rewrite.take().commit(&self.messages, &mut writer).await?;
                continue;
            };

            let total: u64 = directory.blocks.iter().map(|block| block.bytes).sum();
            let retained: u64 = self.retained_bytes(topic.id, &directory).ok_or(PackingError::Outdated)?.iter().sum();
            let loaded = match retained {
                0 => Some(LoadedPack::dead(pack, &directory)),
                _ if pack.object.is_some() => {
                    self.queue_if_sparse(topic, pack, &directory);
                    None
                }
                bytes if bytes < total / 2 => Some(LoadedPack::load(&self.messages, topic.id, pack).await?),
                _ => None,
            };

            if loaded.as_ref().is_none_or(|loaded| !rewrite.has_space_for(loaded)) {
                rewrite.take().commit(&self.messages, &mut writer).await?;
            }
            loaded.into_iter().for_each(|loaded| rewrite.add(loaded));
        }
        rewrite.commit(&self.messages, &mut writer).await
    }

    /// Estimates how much of each block of a pack is retained. It is 0 only if nothing is.
    pub(super) fn retained_bytes(&self, topic: ChannelId, directory: &Directory) -> Option<Vec<u64>> {
        let share = |channel: &Channel, sequences: &Range<u64>, block: &BlockInfo| {
            let retained: u64 = channel.packs().retained(sequences.clone()).iter().map(|it| it.end - it.start).sum();
            let bytes = (u128::from(block.bytes) * u128::from(retained))
                .div_ceil((sequences.end - sequences.start).max(1).into());
            u64::try_from(bytes).unwrap_or(block.bytes)
        };

        self.shared_state.read(|state| {
            let topic = state.channel_by_id(topic)?;
            let of_block = |block: &BlockInfo| {
                let partition = block.partition.and_then(|number| state.kafka().partition(topic, number));
                let in_partition = partition.map_or(0, |it| share(it.channel(), &block.partition_sequences, block));
                in_partition.max(share(topic, &block.topic_sequences, block))
            };
            Some(directory.blocks.iter().map(of_block).collect())
        })
    }
}

/// For a topic with several partitions, returns the packs after `after` that its channel has trimmed, if there are any.
/// They are neighbors.
fn trimmed_packs(topic: &Channel, after: Reference) -> Option<Vec<Pack>> {
    let split = topic.kafka().split()?;
    let packs = topic.packs().list();
    let next = packs.range(packs.partition_point(|pack| pack.summary.last_body <= after)..);

    // The channel is trimmed from its start, and may also have a gap after the events from before it grew.
    let before_start = next.clone().take_while(|pack| pack.summary.end <= topic.start());
    let mut trimmed: Vec<Pack> = before_start.take(PACKS_PER_CHECK).copied().collect();
    if trimmed.is_empty() {
        let gap_end = topic.next_retained(split).unwrap_or(u64::MAX);
        let in_gap = next.skip_while(|pack| pack.summary.first < split).take_while(|pack| pack.summary.end <= gap_end);
        trimmed = in_gap.take(PACKS_PER_CHECK).copied().collect();
    }

    Some(trimmed).filter(|trimmed| !trimmed.is_empty())
}
