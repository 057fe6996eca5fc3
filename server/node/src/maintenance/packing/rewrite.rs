//! Rewrites neighboring packs of a topic as one, without the events that are no longer needed.

use kubemq_broker::limits::MAX_REPLACED_PACKS;
use kubemq_broker::{Channel, ChannelId, Freed, Pack, PackOperation, Reference, ReplacePacks, Size};

use super::error::PackingError;
use super::gather::read_exactly;
use super::tally::Tally;
use super::writer::{Writer, describe};
use crate::packs::{DecodedPack, Directory, EncodedPack, MAX_PACK_BYTES, PackedEvent};
use crate::replication::replica::Replica;

/// A pack with the events that its topic or their partition still retains.
pub(super) struct LoadedPack {
    pub(super) pack: Pack,
    /// In the order in which they were stored. A sequence that has been trimmed is 0.
    pub(super) events: Vec<PackedEvent>,
    partition_ends: Vec<u64>,
    /// What the state counts for the pack.
    tally: Tally,
}

impl LoadedPack {
    /// Reads and decodes a whole pack. It bypasses the cache of the readers.
    pub(super) async fn load(replica: &Replica, topic: ChannelId, pack: Pack) -> Result<Self, PackingError> {
        let part = |index: u16| Reference::new(pack.body.entry(), pack.body.part() + index);
        let directory = match read_exactly(replica, part(0)).await {
            Ok(directory) => directory.bytes,
            Err(_) => read_exactly(replica, part(pack.parts - 1)).await?.bytes,
        };

        let mut parts = vec![directory.clone()];
        for index in 1..pack.parts - 1 {
            parts.push(read_exactly(replica, part(index)).await?.bytes);
        }
        parts.push(directory);

        let mut decoded = DecodedPack::decode(&parts)?;
        forget_trimmed(replica, topic, &mut decoded).ok_or(PackingError::Outdated)?;
        let tally = Tally::of(&decoded);
        let partition_ends = std::mem::take(&mut decoded.directory.partition_ends);

        let mut events = decoded.into_events();
        events.retain(|event| event.topic_sequence > 0 || event.partition.is_some());
        Ok(Self { pack, events, partition_ends, tally })
    }

    /// Returns a pack of which nothing is retained.
    pub(super) fn dead(pack: Pack, directory: &Directory) -> Self {
        Self { pack, events: Vec::new(), partition_ends: directory.partition_ends.clone(), tally: Tally::default() }
    }

    fn weight(&self) -> u64 {
        self.events.iter().map(PackedEvent::weight).sum()
    }
}

/// Removes the sequences that the topic's channel and the partitions have trimmed. Returns `None` if the topic is gone.
fn forget_trimmed(replica: &Replica, topic: ChannelId, pack: &mut DecodedPack) -> Option<()> {
    for (info, events) in pack.directory.blocks.iter().zip(&mut pack.blocks) {
        let [in_topic, in_partition] = replica.dispatcher().read(|state| {
            let topic = state.channel_by_id(topic)?;
            let partition = info.partition.and_then(|number| state.partition(topic, number));
            let in_partition = partition.map(|it| it.channel().retained_packed(info.partition_sequences.clone()));
            Some([topic.retained_packed(info.topic_sequences.clone()), in_partition.unwrap_or_default()])
        })?;

        for event in events {
            if !in_topic.iter().any(|range| range.contains(&event.topic_sequence)) {
                event.topic_sequence = 0;
            }
            if !in_partition.iter().any(|range| range.contains(&event.partition_sequence)) {
                event.partition = None;
                event.partition_sequence = 0;
            }
        }
    }
    Some(())
}

/// Neighboring packs that are about to be replaced.
pub(super) struct Rewrite {
    topic: ChannelId,
    /// The revision of the topic's configuration on which the rewrite relies.
    revision: Option<u64>,
    packs: Vec<Pack>,
    events: Vec<PackedEvent>,
    weight: u64,
    partition_ends: Vec<u64>,
    before: Tally,
}

impl Rewrite {
    pub(super) fn new(topic: ChannelId, revision: Option<u64>) -> Self {
        Self {
            topic,
            revision,
            packs: Vec::new(),
            events: Vec::new(),
            weight: 0,
            partition_ends: Vec::new(),
            before: Tally::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.packs.len()
    }

    /// Returns whether the result stays within the limits of a pack if `next` is added.
    pub(super) fn has_space_for(&self, next: &LoadedPack) -> bool {
        self.packs.is_empty()
            || (self.packs.len() < MAX_REPLACED_PACKS && self.weight + next.weight() <= MAX_PACK_BYTES)
    }

    /// Adds the pack that follows the others.
    pub(super) fn add(&mut self, mut next: LoadedPack) {
        // A few survivors must not keep their whole blocks in memory, for up to the max number of packs.
        if next.weight() < u64::from(next.pack.summary.bytes) / 2 {
            next.events.iter_mut().for_each(|event| event.bytes = bytes::Bytes::copy_from_slice(&event.bytes));
        }

        self.weight += next.weight();
        self.packs.push(next.pack);
        self.events.append(&mut next.events);
        self.partition_ends = next.partition_ends;
        self.before.merge(next.tally);
    }

    /// Forgets the packs that were added, and returns the rewrite of those.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.topic, self.revision))
    }

    /// Replaces the packs, if there are any.
    pub(super) async fn commit(self, replica: &Replica, writer: &mut Writer) -> Result<(), PackingError> {
        let Some(last) = self.packs.last() else { return Ok(()) };
        let encoded = (!self.events.is_empty()).then(|| EncodedPack::encode(&self.events, self.partition_ends));
        let encoded = encoded.transpose()?;

        let partitions = replica
            .dispatcher()
            .read(|state| state.channel_by_id(self.topic).map(Channel::partition_ids).map(<[_]>::to_vec));
        let partitions = partitions.ok_or(PackingError::Outdated)?;
        let after = encoded.as_ref().map(|pack| Tally::of(&pack.decoded)).unwrap_or_default();
        let freed = self.before.0.into_iter().filter_map(|(partition, before)| {
            let channel = partition.map_or(Some(&self.topic), |number| partitions.get(usize::from(number)))?;
            let size = before.size.saturating_sub(after.0.get(&partition).map_or(Size::default(), |after| after.size));
            (size != Size::default()).then_some(Freed { channel: *channel, sequences: before.sequences, size })
        });

        let replace = ReplacePacks {
            topic: self.topic,
            revision: self.revision,
            replaced: self.packs.iter().map(|pack| pack.body).collect(),
            pack: encoded.as_ref().map(|pack| describe(pack, &self.events, last.summary)),
            freed: freed.collect(),
        };
        writer.commit(PackOperation::Replace(replace), encoded).await
    }
}
