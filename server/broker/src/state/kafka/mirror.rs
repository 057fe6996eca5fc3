//! Stores copies in a mirror, and keeps all other writers out of it.
//!
//! | The partition's end is | The copy is |
//! |---|---|
//! | below its `from` | rejected, because an earlier copy is missing and must not become a gap |
//! | from `from` to its `offset` | stored after a gap |
//! | above its `offset` | not stored. The outcome has the end, which may lie among its records |
//!
//! So copies may be repeated, delayed or sent by two nodes at once, and need neither a producer id nor a fence.

use bytes::Bytes;

use super::KafkaView;
use super::append::{Records, check_quotas, store_records};
use crate::channel::Channel;
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::limits::MAX_COPIED_OFFSET;
use crate::name::{Kind, Name};
use crate::operation::{Append, CopyRecords};
use crate::reference::Reference;
use crate::state::{ApplyContext, State};

impl KafkaView<'_> {
    /// Checks that a topic may be a mirror. `None` stands for a new one.
    pub(super) fn check_mirror(self, topic: Option<&Channel>) -> Result<(), OperationError> {
        let Some(topic) = topic else { return Ok(()) };
        let is_unused = topic.totals().delayed == 0 && self.partitions(topic).all(|it| it.offsets().end == 0);

        if topic.kafka().is_mirror() || is_unused { Ok(()) } else { Err(OperationError::HasRecords) }
    }

    /// Rejects a message for a partition channel or a mirror.
    #[inline]
    pub(crate) fn check_writable(self, kind: Kind, name: &Name) -> Result<(), OperationError> {
        self.reject_partition(kind, name.as_bytes())?;

        let is_mirror = kind == Kind::EventsStore
            && self.state.kafka.may_have_mirrors
            && self.state.channel(kind, name.as_str()).is_some_and(|channel| channel.kafka().is_mirror());
        if is_mirror { Err(OperationError::IsMirror) } else { Ok(()) }
    }
}

pub(super) fn copy_records(
    state: &mut State,
    at: Reference,
    copy: CopyRecords,
    followers: &[Bytes],
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    state.documents.require(Feature::Mirrors)?;
    if copy.from > copy.offset || copy.offset > MAX_COPIED_OFFSET {
        return Err(OperationError::Malformed);
    }
    let id = state.kafka().partition_id(copy.topic, copy.partition)?;
    if !state.channel_by_id(copy.topic).is_some_and(|channel| channel.kafka().is_mirror()) {
        return Err(OperationError::NotMirror);
    }

    let end = state.channel_by_id(id).ok_or(OperationError::UnknownPartition)?.next_sequence() - 1;
    if end < copy.from {
        return Err(OperationError::OutOfOrderSequence);
    }
    if end > copy.offset {
        return Ok(Outcome::Advanced { after: end });
    }

    let append = as_append(&copy);
    let records = Records::of(&append, followers);
    match records {
        Some(records) => check_quotas(state, copy.topic, records)?,
        None if followers.is_empty() => {}
        None => return Err(OperationError::Malformed),
    }

    if end < copy.offset {
        state.update_channel(id, |channel| {
            if end == 0 {
                channel.start_at(copy.log_start.min(copy.offset) + 1);
            }
            channel.skip_to(copy.offset + 1, context.time);
            channel.last_activity = context.time;
        });
        context.mark_ready(id);
    }

    Ok(match records {
        Some(records) => store_records(state, at, append, id, records, context),
        None => Outcome::Advanced { after: copy.offset },
    })
}

fn as_append(copy: &CopyRecords) -> Append {
    Append {
        topic: copy.topic,
        partition: copy.partition,
        count: copy.count,
        whole_bytes: copy.whole_bytes,
        timestamp_ms: Some(copy.timestamp_ms),
        id: None,
        codec: None,
        is_transactional: false,
        applied: 0,
    }
}
