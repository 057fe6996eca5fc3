//! Rewrites neighboring packs of a topic as one, without the events that are no longer needed.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use kubemq_broker::limits::MAX_REPLACED_PACKS;
use kubemq_broker::{Channel, ChannelId, Freed, Pack, PackOperation, Piece, Reference, ReplacePacks, Size, State};
use kubemq_formats::packs::{DecodedPack, Directory, EncodedPack, MAX_PACK_BYTES, PackedEvent};
use kubemq_replica::MessageStore;

use super::error::PackingError;
use super::gather::require_read;
use super::tally::{Share, Tally};
use super::writer::{Writer, describe};

/// A pack with the events that its topic or their partition still retains.
pub(super) struct LoadedPack {
    pub(super) pack: Pack,
    /// In the order in which they were stored. A sequence that has been trimmed is 0.
    pub(super) events: Vec<PackedEvent>,
    partition_ends: Vec<u64>,
    /// What the state counts for the pack.
    tally: Tally,
    /// The events that compaction has removed from it, for each span of each channel.
    removed: Vec<Removed>,
}

/// Events that compaction removes from the channel of a partition, or for `None` from that of the topic.
struct Removed {
    partition: Option<u16>,
    share: Share,
}

impl LoadedPack {
    /// Reads and decodes a whole pack. It bypasses the cache of the readers.
    pub(super) async fn load(messages: &MessageStore, topic: ChannelId, pack: Pack) -> Result<Self, PackingError> {
        let decoded = DecodedPack::decode(&read_parts(messages, topic, pack).await?)?;

        Self::new(messages, topic, pack, decoded)
    }

    /// Returns a pack, given at least those of its blocks that have retained events.
    pub(super) fn new(
        messages: &MessageStore,
        topic: ChannelId,
        pack: Pack,
        mut decoded: DecodedPack,
    ) -> Result<Self, PackingError> {
        forget_trimmed(messages, topic, &mut decoded).ok_or(PackingError::Outdated)?;
        let tally = Tally::of(&decoded);
        let partition_ends = std::mem::take(&mut decoded.directory.partition_ends);

        let mut events = decoded.into_events();
        events.retain(|event| event.topic_sequence > 0 || event.partition.is_some());
        Ok(Self { pack, events, partition_ends, tally, removed: Vec::new() })
    }

    /// Returns a pack of which nothing is retained.
    pub(super) fn dead(pack: Pack, directory: &Directory) -> Self {
        Self {
            pack,
            events: Vec::new(),
            partition_ends: directory.partition_ends.clone(),
            tally: Tally::default(),
            removed: Vec::new(),
        }
    }

    /// Records that these events were taken out. The state keeps an exact count for each span of a channel, so they are
    /// counted by span.
    pub(super) fn record_removed(
        &mut self,
        messages: &MessageStore,
        topic: ChannelId,
        events: &[PackedEvent],
    ) -> Result<(), PackingError> {
        let mut by_channel: BTreeMap<Option<u16>, Vec<(u64, u64)>> = BTreeMap::new();
        for event in events {
            for partition in std::iter::once(None).chain(event.partition.map(Some)) {
                let sized = event.sequence_in(partition).map(|sequence| (sequence, event.bytes.len() as u64));
                by_channel.entry(partition).or_default().extend(sized);
            }
        }

        for (partition, events) in by_channel.into_iter().filter(|(_, events)| !events.is_empty()) {
            let range_of = |events: &[(u64, u64)]| events[0].0..events[events.len() - 1].0 + 1;
            let ends = messages
                .shared_state()
                .read(|state| Some(channel_of(state, topic, partition)?.packs().span_ends(&range_of(&events))));
            let ends = ends.ok_or(PackingError::Outdated)?;
            let span_of = |sequence: u64| ends.partition_point(|end| *end <= sequence);

            for events in events.chunk_by(|one, next| span_of(one.0) == span_of(next.0)) {
                let size =
                    Size { count: events.len() as u64, bytes: events.iter().map(|(_, bytes)| bytes).sum(), stored: 0 };
                self.removed.push(Removed { partition, share: Share { sequences: range_of(events), size } });
            }
        }
        Ok(())
    }

    fn weight(&self) -> u64 {
        self.events.iter().map(PackedEvent::weight).sum()
    }
}

/// Reads all parts of a local pack. One readable copy of its directory suffices.
pub(super) async fn read_parts(
    messages: &MessageStore,
    topic: ChannelId,
    pack: Pack,
) -> Result<Vec<Bytes>, PackingError> {
    if pack.object.is_some() || !has_pack(messages, topic, &pack) {
        return Err(PackingError::Outdated);
    }

    let directory = match read_part(messages, topic, &pack, 0).await {
        Ok(directory) => directory,
        Err(_) => read_part(messages, topic, &pack, pack.parts - 1).await?,
    };

    let mut parts = vec![directory.clone()];
    for index in 1..pack.parts - 1 {
        parts.push(read_part(messages, topic, &pack, index).await?);
    }
    parts.push(directory);
    Ok(parts)
}

async fn read_part(messages: &MessageStore, topic: ChannelId, pack: &Pack, index: u16) -> Result<Bytes, PackingError> {
    let part = Reference::new(pack.body.entry(), pack.body.part() + index);
    let recovered = Box::pin(messages.recover_body(part, || has_pack(messages, topic, pack))).await?;

    Ok(require_read(part, recovered)?.bytes)
}

/// Returns whether a pack has been neither trimmed nor replaced.
pub(super) fn has_pack(messages: &MessageStore, topic: ChannelId, pack: &Pack) -> bool {
    messages.shared_state().read(|state| {
        let Some(packs) = state.channel_by_id(topic).map(|topic| topic.packs().list()) else { return false };

        packs.get(packs.partition_point(|other| other.summary.last_body < pack.summary.last_body)) == Some(pack)
    })
}

fn channel_of(state: &State, topic: ChannelId, partition: Option<u16>) -> Option<&Channel> {
    let topic = state.channel_by_id(topic)?;

    partition.map_or(Some(topic), |number| Some(state.kafka().partition(topic, number)?.channel()))
}

/// Removes the sequences that the topic's channel and the partitions have trimmed. Returns `None` if the topic is gone.
fn forget_trimmed(messages: &MessageStore, topic: ChannelId, pack: &mut DecodedPack) -> Option<()> {
    for (info, events) in pack.directory.blocks.iter().zip(&mut pack.blocks) {
        let [in_topic, in_partition] = messages.shared_state().read(|state| {
            let topic = state.channel_by_id(topic)?;
            let partition = info.partition.and_then(|number| state.kafka().partition(topic, number));
            let in_partition = partition.map(|it| it.channel().packs().retained(info.partition_sequences.clone()));
            Some([topic.packs().retained(info.topic_sequences.clone()), in_partition.unwrap_or_default()])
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
    removed: Vec<Removed>,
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
            removed: Vec::new(),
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
            next.events.iter_mut().for_each(|event| event.bytes = Bytes::copy_from_slice(&event.bytes));
        }

        self.weight += next.weight();
        self.packs.push(next.pack);
        self.events.append(&mut next.events);
        self.partition_ends = next.partition_ends;
        self.before.merge(next.tally);
        self.removed.append(&mut next.removed);
    }

    /// Forgets the packs that were added, and returns the rewrite of those.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.topic, self.revision))
    }

    /// Replaces the packs, if there are any.
    pub(super) async fn commit(self, messages: &MessageStore, writer: &mut Writer) -> Result<(), PackingError> {
        let Some(last) = self.packs.last() else { return Ok(()) };
        let encoded = (!self.events.is_empty()).then(|| EncodedPack::encode(&self.events, self.partition_ends.clone()));
        let encoded = encoded.transpose()?;

        let after = encoded.as_ref().map(|pack| Tally::of(&pack.decoded)).unwrap_or_default();
        let freed = messages.shared_state().read(|state| self.freed(state, &after)).ok_or(PackingError::Outdated)?;

        let replace = ReplacePacks {
            topic: self.topic,
            revision: self.revision,
            replaced: self.packs.iter().map(|pack| pack.body).collect(),
            pack: encoded.as_ref().map(|pack| describe(pack, &self.events, last.summary)),
            freed,
        };
        writer.commit(PackOperation::Replace(replace), encoded).await
    }

    /// Returns what the rewrite frees, given what the new pack holds. The compressed bytes that it saves are attributed to
    /// the removed events by their size, or else to the newest events.
    fn freed(&self, state: &State, after: &Tally) -> Option<Vec<Freed>> {
        let mut all = Vec::new();
        let mut saved = BTreeMap::new();

        for (partition, before) in &self.before.0 {
            let size = before.size.saturating_sub(after.0.get(partition).map_or(Size::default(), |after| after.size));
            if size.count == 0 && size.stored > 0 {
                let channel = channel_of(state, self.topic, *partition)?;
                all.extend(freed_from_newest(channel, before.sequences.clone(), size.stored));
            }
            saved.insert(*partition, size);
        }

        for Removed { partition, share } in &self.removed {
            let saved = saved.get(partition)?;
            let size = Size { stored: saved.stored * share.size.bytes / saved.bytes.max(1), ..share.size };
            all.push(Freed {
                channel: channel_of(state, self.topic, *partition)?.id(),
                sequences: share.sequences.clone(),
                size,
            });
        }
        Some(all)
    }
}

/// Takes compressed bytes from the spans among `sequences`, newest first. Retention deletes a span by the size of the
/// newer ones, so those must not be overstated.
fn freed_from_newest(channel: &Channel, sequences: Range<u64>, mut stored: u64) -> Vec<Freed> {
    let mut pieces: Vec<Piece> = channel.packs().pieces(sequences).collect();
    let mut all = Vec::new();

    while stored > 0
        && let Some(piece) = pieces.pop()
    {
        let size =
            Size { stored: if pieces.is_empty() { stored } else { stored.min(piece.size.stored) }, ..Size::default() };
        stored -= size.stored;
        all.push(Freed { channel: channel.id(), sequences: piece.sequences, size });
    }
    all
}
