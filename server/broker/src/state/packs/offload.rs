//! Replaces local packs with an offloaded one, and lists the [objects](crate::objects) that the state knows.

use bytes::Bytes;

use super::{PackView, position_of, stored_pack};
use crate::effect::OperationError;
use crate::objects::{PackObject, UnusedObjects};
use crate::operation::{NewPack, Offload};
use crate::pack::{Pack, PackSummary};
use crate::reference::Reference;
use crate::state::State;

impl<'a> PackView<'a> {
    /// Returns the objects of all offloaded packs.
    pub fn objects(self) -> impl Iterator<Item = PackObject> + 'a {
        self.state.channels.values().flat_map(|channel| channel.packs().objects())
    }

    /// Returns the objects that are being uploaded or wait for their deletion.
    #[must_use]
    pub fn unused_objects(self) -> &'a UnusedObjects {
        &self.state.unused_objects
    }
}

pub(super) fn offload_packs(
    state: &mut State,
    at: Reference,
    offload: &Offload,
    parts: &[Bytes],
) -> Result<(), OperationError> {
    let topic = state.kafka().topic_by_id(offload.topic).ok_or(OperationError::Conflict)?;
    if offload.revision != state.kafka().topic_revision(topic.name()) {
        return Err(OperationError::Conflict);
    }

    let index = position_of(topic, &offload.replaced).ok_or(OperationError::Conflict)?;
    let count = offload.replaced.len();
    let replaced = topic.packs().list().range(index..index + count);
    if replaced.clone().any(|pack| pack.object.is_some()) {
        return Err(OperationError::Malformed);
    }

    let summary = replaced.map(|pack| pack.summary).reduce(PackSummary::join).ok_or(OperationError::Malformed)?;
    let directory = stored_pack(at, NewPack { parts: Offload::PARTS, summary }, parts)?;
    if !state.unused_objects.finish_upload(offload.object.id) {
        return Err(OperationError::Conflict);
    }

    let pack = Pack { object: Some(offload.object), ..directory };
    state.update_channel(offload.topic, |topic| topic.packed_mut().splice(index, count, Some(pack)));
    Ok(())
}
