//! Writes the documents of channels, checks conditions on channels, and keeps the documents in snapshots.

use bytes::{Bytes, BytesMut};

use super::queue::Destination;
use super::records::FULL_RECORD_BYTES;
use super::{ApplyContext, State};
use crate::channel::Channel;
use crate::channel_documents::ChannelDocuments;
use crate::codec::{put_slice, take_bytes};
use crate::effect::{Effect, OperationError, Outcome};
use crate::levels::Feature;
use crate::limits::{MAX_CHANNEL_DOCUMENT_BYTES, MAX_CHANNEL_DOCUMENT_NAME_BYTES};
use crate::operation::Condition;

/// The tag of a snapshot record with documents of a channel.
pub(crate) const CHANNEL_DOCUMENTS: u8 = 72;

pub(super) fn put(
    state: &mut State,
    to: Destination<'_>,
    documents: &[(Bytes, Bytes)],
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    state.documents.require(Feature::Topology)?;
    let id = state.find(to.kind, to.name.as_str()).ok_or(OperationError::Conflict)?;
    if !documents.iter().all(|(name, value)| fits(name, value)) {
        return Err(OperationError::CatalogFull);
    }

    state.update_channel(id, |channel| {
        let own = ChannelDocuments::of(channel);
        let was_empty = own.is_empty();
        for (name, value) in documents {
            own.put(name, value);
        }

        context.effects.push(Effect::DocumentsChanged { channel: id });
        if own.is_empty() != was_empty {
            context.effects.push(Effect::DeclarationsChanged);
        }
    });
    Ok(Outcome::Recorded)
}

fn fits(name: &[u8], value: &[u8]) -> bool {
    name.len() <= MAX_CHANNEL_DOCUMENT_NAME_BYTES && value.len() <= MAX_CHANNEL_DOCUMENT_BYTES
}

pub(super) fn holds(condition: &Condition, channel: Option<&Channel>) -> bool {
    let Some(channel) = channel else { return *condition == Condition::Missing };

    match condition {
        Condition::Missing => false,
        Condition::Is(id) => channel.id() == *id,
        Condition::IsEmpty => channel.waiting() == 0 && channel.totals().delayed == 0,
        Condition::NothingFrom(sequence) => channel.next_sequence() <= *sequence && channel.totals().delayed == 0,
        Condition::NoDocuments { prefix } => channel.documents().list(prefix).next().is_none(),
        Condition::Document { name, value } => channel.documents().get(name).unwrap_or(&Bytes::new()) == value,
    }
}

/// Fills one snapshot record with the documents from the name `first` on. Returns the name at which to continue, unless
/// that was all.
pub(super) fn write(out: &mut BytesMut, channel: &Channel, first: &[u8]) -> Option<Vec<u8>> {
    for (name, value) in channel.documents().from(first) {
        if out.len() >= FULL_RECORD_BYTES {
            return Some(name.to_vec());
        }

        put_slice(out, name);
        put_slice(out, value);
    }
    None
}

/// Returns `None` if the record is malformed.
pub(crate) fn read(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    while !record.is_empty() {
        let name = take_bytes(record).ok()?;
        let value = take_bytes(record).ok().filter(|value| !value.is_empty() && fits(&name, value))?;

        ChannelDocuments::of(channel).put(&name, &value);
    }
    Some(())
}
