//! Skips the sequences that a restored cluster may have assigned, and keeps the [first sequences](crate::first_sequences)
//! of future channels in snapshots.

use bytes::Bytes;

use super::records::{Records, put_numbers};
use super::{ApplyContext, State};
use crate::channel::Channel;
use crate::codec::take_number;
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::limits::MAX_SKIPPED_SEQUENCE;
use crate::name::{ChannelId, Kind};

/// The snapshot records of the floor and of the kept sequences. They follow the documents.
pub(super) const SEQUENCE_FLOOR: u8 = 56;
pub(super) const KEPT_SEQUENCES: u8 = 57;

impl State {
    pub(super) fn skip_sequences(&mut self, count: u64, context: &ApplyContext) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::KeptSequences)?;

        // A mirror's offsets are those of its source.
        let is_own = |channel: &&Channel| {
            channel.kind() == Kind::EventsStore
                && self.packs().owner(channel).is_some_and(|(topic, _)| !topic.kafka().is_mirror())
        };
        let channels = self.channels.values().map(|channel| &**channel).filter(is_own);
        let ends: Vec<(ChannelId, u64)> = channels.map(|channel| (channel.id(), channel.next_sequence())).collect();

        let kept = self.first_sequences.kept().map(|(_, sequence)| sequence);
        let highest = ends.iter().map(|(_, next)| *next).chain(kept).fold(self.first_sequences.floor(), u64::max);
        if highest.saturating_add(count) > MAX_SKIPPED_SEQUENCE {
            return Err(OperationError::Exhausted);
        }

        self.first_sequences.skip(count);
        for (id, next) in ends {
            // A channel keeps track of its gaps in its state as a topic.
            self.kafka.may_have_topics = true;
            self.update_channel(id, |channel| channel.skip_to(next + count, context.time));
        }
        Ok(Outcome::Recorded)
    }
}

/// Returns the snapshot records, which the digest hashes too. There are none below level 9.
pub(super) fn records(state: &State) -> Records {
    let mut records = Records::default();

    if state.first_sequences.floor() > 1 {
        put_numbers(records.record(SEQUENCE_FLOOR), [state.first_sequences.floor()]);
    }
    for (hash, sequence) in state.first_sequences.kept() {
        put_numbers(records.item(KEPT_SEQUENCES), [hash, sequence]);
    }
    records
}

pub(super) fn read(tag: u8, record: &mut Bytes, state: &mut State) -> Option<()> {
    let take_sequence = |record: &mut Bytes| take_number(record).ok().filter(|sequence| *sequence < u64::MAX / 2);
    if tag == SEQUENCE_FLOOR {
        return state.first_sequences.restore_floor(take_sequence(record)?);
    }

    while !record.is_empty() {
        let hash = take_number(record).ok()?;
        state.first_sequences.restore(hash, take_sequence(record)?)?;
    }
    Some(())
}
