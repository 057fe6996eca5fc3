//! Finds and reads packed events.
//!
//! Packs may be replaced between any two steps, so the reader keeps sequences and positions in the log, never indexes
//! into a list of packs. A sequence is missing from a result only if it was trimmed or compacted, or if its block is lost
//! on every node, which is logged and counted. An offloaded block never counts as lost.

mod measure;
mod offloaded;
mod parts;
mod search;
mod sections;
mod whole;

use std::ops::Range;
use std::sync::Arc;

use kubemq_broker::{Channel, ChannelId, Reference};
use kubemq_formats::packs::{BlockInfo, Directory, PackedEvent};

pub use self::parts::{Loaded, TopicPack};
pub use self::search::Target;
pub use self::sections::{EXACT_LOOKUP_TIMEOUT, Precision};
use crate::replication::reads::store::MessageStore;
use crate::replication::unavailable::Unavailable;

/// A packed event with its sequence in the channel that is read. It keeps its block in memory.
pub struct FoundEvent {
    pub sequence: u64,
    pub event: PackedEvent,
}

/// The result of one step of a read.
pub struct Step {
    /// All events from the start of the requested sequences up to `end`.
    pub events: Vec<FoundEvent>,
    pub end: u64,
}

/// Whose packs hold the events of a channel.
#[derive(Clone, Copy)]
struct Owner {
    topic: ChannelId,
    /// `None` for the topic's own channel.
    partition: Option<u16>,
}

/// The first pack that may hold some sequences.
struct Holder {
    at: TopicPack,
    /// `None` if it is lost.
    directory: Option<Arc<Directory>>,
    /// The sequence from which the channel's events are in later packs.
    end: u64,
}

/// A block with its index in the directory.
type IndexedBlock<'a> = (usize, &'a BlockInfo);

/// A handle for reading events from a replica's packs.
#[derive(Clone, Copy)]
pub struct PackReader<'a>(pub(super) &'a MessageStore);

impl MessageStore {
    /// Returns the reader of packed events.
    #[must_use]
    #[inline]
    pub fn packs(&self) -> PackReader<'_> {
        PackReader(self)
    }
}

impl PackReader<'_> {
    /// Reads up to `max` of the first events with these sequences, from one pack. The result may have none, but its end
    /// is beyond the start of the sequences. They must all be below the channel's first unpacked one.
    pub async fn step(self, channel: ChannelId, sequences: Range<u64>, max: usize) -> Result<Step, Unavailable> {
        let nothing = Step { events: Vec::new(), end: sequences.end };

        // A repetition needs a rewrite of the very pack that is being read.
        loop {
            let start = self.read(channel, |channel| channel.next_retained(sequences.start));
            let Some((owner, Some(first))) = start else { return Ok(nothing) };
            if first >= sequences.end {
                return Ok(nothing);
            }

            let Some(holder) = self.holder(owner, first).await? else { return Ok(nothing) };
            let wanted = first..sequences.end.min(holder.end);
            if let Some(step) = self.read_from(channel, owner, &holder, wanted, max.max(1)).await? {
                return Ok(step);
            }
        }
    }

    /// Returns up to `max` of the first events with these sequences: at least one if there are any.
    pub async fn first_events(
        self,
        channel: ChannelId,
        mut sequences: Range<u64>,
        max: usize,
    ) -> Result<Vec<FoundEvent>, Unavailable> {
        let packed = self.read(channel, |channel| channel.packs().sequences()).and_then(|(_, packed)| packed);
        sequences.end = sequences.end.min(packed.map_or(0, |packed| packed.end));

        while !sequences.is_empty() {
            let step = self.step(channel, sequences.clone(), max).await?;
            if !step.events.is_empty() {
                return Ok(step.events);
            }
            sequences.start = step.end;
        }
        Ok(Vec::new())
    }

    /// Returns the events with these sequences, of which the caller knows that they are few.
    pub(crate) async fn all_events(
        self,
        channel: ChannelId,
        mut sequences: Range<u64>,
    ) -> Result<Vec<FoundEvent>, Unavailable> {
        let mut all = Vec::new();

        loop {
            let events = self.first_events(channel, sequences.clone(), usize::MAX).await?;
            let Some(last) = events.last() else { return Ok(all) };

            sequences.start = last.sequence + 1;
            all.extend(events);
        }
    }

    /// Returns a packed event's sequence in a channel of its topic, if that had it when it was packed.
    pub fn sequence_in(self, channel: ChannelId, event: &PackedEvent) -> Option<u64> {
        event.sequence_in(self.read(channel, |_| ())?.0.partition)
    }

    /// Runs a query on a channel, unless that was deleted.
    fn read<T>(self, channel: ChannelId, query: impl FnOnce(&Channel) -> T) -> Option<(Owner, T)> {
        self.0.shared_state().read(|state| {
            let channel = state.channel_by_id(channel)?;
            let (topic, partition) = state.packs().owner(channel)?;

            Some((Owner { topic: topic.id(), partition }, query(channel)))
        })
    }

    /// Finds the first pack whose events go beyond `sequence`.
    async fn holder(self, owner: Owner, sequence: u64) -> Result<Option<Holder>, Unavailable> {
        if let Some(partition) = owner.partition {
            return self.holder_of_partition(owner.topic, partition, sequence).await;
        }

        loop {
            let Some(at) = self.first_pack(owner.topic, |pack| pack.end <= sequence) else { return Ok(None) };
            let directory = match self.directory(at).await? {
                Loaded::Found(directory) => Some(directory),
                Loaded::Lost => None,
                Loaded::Replaced => continue,
            };
            return Ok(Some(Holder { at, directory, end: at.pack.summary.end }));
        }
    }

    /// The state has no sequences of partitions, so this is a binary search over the directories.
    async fn holder_of_partition(
        self,
        topic: ChannelId,
        partition: u16,
        sequence: u64,
    ) -> Result<Option<Holder>, Unavailable> {
        // The holder comes after the first of these positions in the log, and is at most the pack that has the second.
        let mut after = Reference::default();
        let mut upto = Reference::from_word(u64::MAX);
        let mut lost = Vec::new();

        while let Some((at, is_first)) = self.middle_pack(topic, after..upto, &lost) {
            let directory = match self.directory(at).await? {
                Loaded::Found(directory) => directory,
                Loaded::Replaced => continue,
                Loaded::Lost => {
                    lost.push(at.pack.body);
                    continue;
                }
            };

            let end = directory.partition_end(partition);
            if end <= sequence {
                after = at.pack.summary.last_body;
            } else if is_first {
                return Ok(Some(Holder { at, directory: Some(directory), end }));
            } else {
                upto = at.pack.summary.last_body;
            }
        }
        Ok(None)
    }

    /// Returns the middle one of the packs within `bounds` that are not `lost`, and whether it is the first of them.
    fn middle_pack(self, topic: ChannelId, bounds: Range<Reference>, lost: &[Reference]) -> Option<(TopicPack, bool)> {
        self.0.shared_state().read(|state| {
            let packs = state.channel_by_id(topic)?.packs().list();
            let is_readable = |index: &usize| !lost.contains(&packs[*index].body);

            let first = (packs.partition_point(|pack| pack.summary.last_body <= bounds.start)..packs.len())
                .find(is_readable)?;
            let last = packs.partition_point(|pack| pack.summary.last_body < bounds.end).clamp(first, packs.len() - 1);
            let middle = (first..=first.midpoint(last)).rfind(is_readable)?;

            Some((TopicPack { topic, pack: packs[middle] }, middle == first))
        })
    }

    /// Returns the first pack of a topic that `is_before` does not accept.
    fn first_pack(
        self,
        topic: ChannelId,
        is_before: impl Fn(&kubemq_broker::PackSummary) -> bool,
    ) -> Option<TopicPack> {
        self.0.shared_state().read(|state| {
            let packs = state.channel_by_id(topic)?.packs().list();
            let pack = *packs.get(packs.partition_point(|pack| is_before(&pack.summary)))?;

            Some(TopicPack { topic, pack })
        })
    }

    /// Reads events from one pack. Returns `None` if it has been replaced.
    async fn read_from(
        self,
        channel: ChannelId,
        owner: Owner,
        holder: &Holder,
        mut wanted: Range<u64>,
        max: usize,
    ) -> Result<Option<Step>, Unavailable> {
        let directory = holder.directory.as_deref();
        let infos = directory.map(|it| blocks_of_step(it, owner.partition, &mut wanted, max)).unwrap_or_default();
        if let Some(directory) = directory {
            self.start_downloads(holder.at, directory, &infos);
        }

        let mut blocks = Vec::with_capacity(infos.len());
        for (index, info) in infos {
            match self.block(holder.at, index, info).await? {
                Loaded::Found(events) => blocks.push(events),
                Loaded::Replaced => return Ok(None),
                Loaded::Lost => {}
            }
        }

        let retained = self.read(channel, |channel| channel.packs().retained(wanted.clone()));
        let retained = retained.map(|(_, retained)| retained).unwrap_or_default();
        Ok(Some(select(&blocks, owner.partition, &retained, wanted.end, max)))
    }
}

/// Returns the blocks that may have events among `wanted`, ordered by their first sequences.
fn blocks_among<'a>(directory: &'a Directory, partition: Option<u16>, wanted: &Range<u64>) -> Vec<IndexedBlock<'a>> {
    let all = directory.blocks_for(partition);
    let mut blocks: Vec<IndexedBlock> =
        all.filter(|(_, info)| overlap(&info.sequences_in(partition), wanted)).collect();

    blocks.sort_by_key(|(_, info)| info.sequences_in(partition).start);
    blocks
}

/// Returns the blocks for reading up to `max` events, and shortens `wanted` to what they cover. These are the first block
/// and those that are interleaved with it. They were packed together, so they hold at most one local pack's events.
fn blocks_of_step<'a>(
    directory: &'a Directory,
    partition: Option<u16>,
    wanted: &mut Range<u64>,
    max: usize,
) -> Vec<IndexedBlock<'a>> {
    let mut blocks = blocks_among(directory, partition, wanted);
    let Some(mut covered) = blocks.first().map(|(_, info)| info.sequences_in(partition)) else { return blocks };
    let limit = covered.start.max(wanted.start).saturating_add(max as u64);

    let mut count = 0;
    for (_, info) in &blocks {
        let sequences = info.sequences_in(partition);
        if sequences.start >= covered.end.min(limit) {
            wanted.end = sequences.start;
            break;
        }
        covered.end = covered.end.max(sequences.end);
        count += 1;
    }

    blocks.truncate(count);
    blocks
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start.max(other.start) < one.end.min(other.end)
}

/// Returns up to `max` events of the blocks whose sequences are `retained`, all of which are below `end`.
fn select(
    blocks: &[Arc<Vec<PackedEvent>>],
    partition: Option<u16>,
    retained: &[Range<u64>],
    end: u64,
    max: usize,
) -> Step {
    let events = blocks.iter().flat_map(|block| block.iter());
    let mut selected: Vec<(u64, &PackedEvent)> = events
        .filter_map(|event| Some((event.sequence_in(partition)?, event)))
        .filter(|(sequence, _)| retained.iter().any(|range| range.contains(sequence)))
        .collect();
    selected.sort_by_key(|(sequence, _)| *sequence);

    let end = selected.get(max).map_or(end, |(sequence, _)| *sequence);
    let found = |(sequence, event): (u64, &PackedEvent)| FoundEvent { sequence, event: event.clone() };
    Step { events: selected.into_iter().take(max).map(found).collect(), end }
}
