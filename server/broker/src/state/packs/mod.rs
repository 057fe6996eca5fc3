//! Applies the [operations](PackOperation) that store and replace packs. It checks that the list of packs stays in
//! order, and trusts the proposer for their contents.

mod offload;
pub(crate) mod records;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use self::offload::offload_packs;
use super::{ApplyContext, State};
use crate::channel::Channel;
use crate::effect::{OperationError, Outcome};
use crate::name::ChannelId;
use crate::operation::{AddPack, NewPack, PACK_PART_HEADER, PackOperation, ReplacePacks, SplitSpan};
use crate::pack::{Pack, Size};
use crate::reference::Reference;
use crate::topic::Layout;

/// Reads what a [`State`] knows about packs and their objects beyond a single channel.
#[derive(Clone, Copy, Debug)]
pub struct PackView<'a> {
    state: &'a State,
}

impl State {
    /// Returns the packs of all channels.
    #[inline]
    #[must_use]
    pub fn packs(&self) -> PackView<'_> {
        PackView { state: self }
    }
}

impl<'a> PackView<'a> {
    /// Returns the topic whose packs hold a channel's events, and the number of the partition if the channel is one.
    #[must_use]
    pub fn owner(self, channel: &'a Channel) -> Option<(&'a Channel, Option<u16>)> {
        let Layout::PartitionOf(topic) = channel.kafka().layout() else { return Some((channel, None)) };
        let topic = self.state.channel_by_id(*topic)?;
        // Partitions are created in the order of their numbers, so their ids rise.
        let number = topic.kafka().partition_ids().binary_search(&channel.id()).ok()?;

        Some((topic, u16::try_from(number).ok()))
    }
}

/// Runs the operation at `at`, which `following` follow in their batch. Adds its outcome to `results`, once for
/// itself and once for each part of its pack.
pub(crate) fn apply(
    state: &mut State,
    at: Reference,
    operation: &PackOperation,
    following: &[Bytes],
    results: &mut Vec<Outcome>,
    context: &mut ApplyContext,
) {
    let parts = &following[..following.len().min(operation.followers().into())];
    let outcome = run(state, at, operation, parts, context).unwrap_or_else(Outcome::Rejected);

    results.extend(std::iter::repeat_n(outcome, 1 + parts.len()));
}

/// Runs an operation, given exactly the parts of its pack.
pub(crate) fn run(
    state: &mut State,
    at: Reference,
    operation: &PackOperation,
    parts: &[Bytes],
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    state.documents.require(operation.feature())?;
    let are_parts = parts.iter().all(|part| part.starts_with(&PACK_PART_HEADER));
    if parts.len() != usize::from(operation.followers()) || !are_parts {
        return Err(OperationError::Malformed);
    }

    match operation {
        PackOperation::Add(add) => add_pack(state, add, stored_pack(at, add.pack, parts)?, context)?,
        PackOperation::Replace(replace) => {
            let pack = replace.pack.map(|pack| stored_pack(at, pack, parts)).transpose()?;
            replace_packs(state, replace, pack)?;
        }
        PackOperation::SplitSpan(SplitSpan { channel, held, sequences, count, bytes }) => {
            if state.channel_by_id(*channel).is_some_and(|channel| channel.packs().packed().is_some()) {
                state.update_channel(*channel, |it| it.packed_mut().sizes.split(sequences, *held, *count, *bytes));
            }
        }
        PackOperation::SetCleanPoint { topic, point } => {
            let is_packed = |topic: &&Channel| point.sequence <= topic.first_unpacked();
            state.kafka().topic_by_id(*topic).filter(is_packed).ok_or(OperationError::Conflict)?;
            state.update_channel(*topic, |topic| topic.packed_mut().clean_point = *point);
        }
        PackOperation::BeginUpload(id) => {
            if !state.unused_objects.begin_upload(*id) {
                return Err(OperationError::Conflict);
            }
        }
        PackOperation::Offload(offload) => offload_packs(state, at, offload, parts)?,
        PackOperation::AbandonUploads { before } => state.unused_objects.abandon_uploads(*before, context.time),
        PackOperation::ForgetObjects(deleted) => {
            state.unused_objects.forget(deleted, state.documents.supports(crate::Feature::BackupInventory));
        }
        PackOperation::Part(_) => return Err(OperationError::Malformed),
    }
    Ok(Outcome::Recorded)
}

fn add_pack(state: &mut State, add: &AddPack, pack: Pack, context: &mut ApplyContext) -> Result<(), OperationError> {
    let topic = state.kafka().topic_by_id(add.topic).ok_or(OperationError::Conflict)?;
    let is_new = topic.packs().packed().is_none_or(|packed| packed.last_body < add.first_body)
        && add.first_body <= pack.summary.last_body
        && topic.packs().list().back().is_none_or(|last| pack.summary.follows(&last.summary));

    let mut has_events = false;
    for share in &add.shares {
        let channel = channel_of_topic(state, add.topic, share.channel)?;
        if share.end > channel.next_sequence() || channel.copies.count() > 0 {
            return Err(OperationError::Malformed);
        }
        if share.end > channel.stable_sequence() {
            return Err(OperationError::Conflict);
        }
        has_events |= channel.first_unpacked() < share.end;
    }
    if !is_new || !has_events {
        return Err(OperationError::Conflict);
    }

    for share in &add.shares {
        let dropped = state.update_channel(share.channel, |channel| channel.mark_packed(share.end, share.size));
        context.report_dropped(share.channel, dropped.unwrap_or_default());
    }

    state.update_channel(add.topic, |topic| {
        let packed = topic.packed_mut();
        packed.last_body = pack.summary.last_body;
        packed.splice(packed.packs().len(), 0, Some(pack));
    });
    Ok(())
}

fn replace_packs(state: &mut State, replace: &ReplacePacks, pack: Option<Pack>) -> Result<(), OperationError> {
    let topic = state.kafka().topic_by_id(replace.topic).ok_or(OperationError::Conflict)?;
    if replace.revision.is_some_and(|revision| revision != state.kafka().topic_revision(topic.name())) {
        return Err(OperationError::Conflict);
    }
    // A compaction could remove a tombstone while an object still has an older value of its key.
    if replace.revision.is_some() && topic.packs().object_count() > 0 {
        return Err(OperationError::Conflict);
    }

    let index = position_of(topic, &replace.replaced).ok_or(OperationError::Conflict)?;
    let count = replace.replaced.len();
    if let Some(new) = &pack {
        let before = index.checked_sub(1).and_then(|before| topic.packs().list().get(before));
        let last = &topic.packs().list()[index + count - 1].summary;
        let is_within = new.summary.end <= last.end && new.summary.last_body <= last.last_body;
        if !is_within || before.is_some_and(|before| !new.summary.follows(&before.summary)) {
            return Err(OperationError::Malformed);
        }
    }
    for freed in &replace.freed {
        let retained = channel_of_topic(state, replace.topic, freed.channel)?.packs().retained(freed.sequences.clone());
        // A trim in the meantime has already subtracted some of these events.
        if freed.size.count > 0 && retained.first() != Some(&freed.sequences) {
            return Err(OperationError::Conflict);
        }
    }

    let mut by_channel = BTreeMap::<ChannelId, Vec<(Range<u64>, Size)>>::new();
    for freed in &replace.freed {
        by_channel.entry(freed.channel).or_default().push((freed.sequences.clone(), freed.size));
    }
    for (channel, freed) in by_channel {
        state.update_channel(channel, |channel| {
            let packed = channel.packed_mut();
            packed.sizes.rewrite(&freed);
            packed.compacted = freed.iter().fold(packed.compacted, |sum, (_, size)| sum.saturating_add(size.count));
        });
    }
    for freed in replace.freed.iter().filter(|freed| freed.size.count > 0) {
        state.update_channel(freed.channel, |channel| {
            let split = channel.kafka().split();
            channel.packed_mut().sizes.join_small(&freed.sequences, split);
        });
    }
    state.update_channel(replace.topic, |topic| topic.packed_mut().splice(index, count, pack));
    Ok(())
}

/// Returns a channel if it is the topic's own or one of its partitions.
fn channel_of_topic(state: &State, topic: ChannelId, id: ChannelId) -> Result<&Channel, OperationError> {
    let belongs = |channel: &&Channel| id == topic || *channel.kafka().layout() == Layout::PartitionOf(topic);

    state.channel_by_id(id).filter(belongs).ok_or(OperationError::UnknownPartition)
}

/// Returns the pack whose parts follow the operation at `at`.
fn stored_pack(at: Reference, new: NewPack, parts: &[Bytes]) -> Result<Pack, OperationError> {
    // Readers compute the part after the last one.
    at.part().checked_add(new.parts + 1).ok_or(OperationError::Exhausted)?;
    let stored_bytes = u32::try_from(parts.iter().map(Bytes::len).sum::<usize>()).ok();
    let stored_bytes =
        stored_bytes.filter(|_| new.summary.first <= new.summary.end).ok_or(OperationError::Malformed)?;

    Ok(Pack {
        body: Reference::new(at.entry(), at.part() + 1),
        parts: new.parts,
        stored_bytes,
        summary: new.summary,
        object: None,
    })
}

/// Returns the index of the first of these packs, if the topic has them all in a row.
fn position_of(topic: &Channel, bodies: &[Reference]) -> Option<usize> {
    let first = bodies.first()?;
    let index = topic.packs().list().iter().rposition(|pack| pack.body == *first)?;
    let found = topic.packs().list().range(index..).take(bodies.len()).map(|pack| &pack.body);

    found.eq(bodies).then_some(index)
}
