//! Adds records and offsets to open transactions. Every limit is checked here, so that a commit cannot fail.

use std::ops::Range;

use crate::cursors::SubscriberKey;
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::limits::{MAX_OPEN_PARTITIONS, MAX_PROTECTING_TOPICS, MAX_TRANSACTION_OFFSETS, MAX_TRANSACTION_RANGES};
use crate::name::ChannelId;
use crate::operation::{OffsetSender, ProducerEpoch, SetCursor};
use crate::pending_offsets::Commit;
use crate::producers::ProducerKey;
use crate::reference::Reference;
use crate::state::State;
use crate::state::kafka::KafkaState;
use crate::topic::FirstRecord;
use crate::transactions::{AppliedRequest, OpenTransaction};

/// A batch takes a range in its partition's channel, and one in its topic's.
const RANGES_PER_BATCH: usize = 2;

impl KafkaState {
    /// Checks that a batch may join the open transaction of its producer.
    pub(in crate::state::kafka) fn admit_records(&self, key: ProducerKey, epoch: u16) -> Result<(), OperationError> {
        let open = self.open_transaction(ProducerEpoch { id: key.producer, epoch })?;

        let is_new_partition = !open.partitions.contains(&(key.topic, key.partition));
        let has_space = open.range_count() + RANGES_PER_BATCH <= MAX_TRANSACTION_RANGES
            && !(is_new_partition && self.producers.pinned() >= MAX_OPEN_PARTITIONS);
        if has_space { Ok(()) } else { Err(OperationError::TransactionLimit) }
    }

    fn open_transaction(&self, producer: ProducerEpoch) -> Result<&OpenTransaction, OperationError> {
        self.transactions.check(producer)?.open.as_ref().ok_or(OperationError::NoTransaction)
    }
}

/// Adds the records that were just stored in a channel, from the body `first` on, to their transaction.
pub(in crate::state::kafka) fn add_records(
    state: &mut State,
    key: ProducerKey,
    channel: ChannelId,
    first: Reference,
    sequences: Range<u64>,
) {
    let first_sequence = sequences.start;
    let is_first = state.kafka.transactions.update(key.producer, |id| {
        let Some(open) = &mut id.open else { return false };
        remember(&mut id.topics, key.topic, open.partitions.is_empty());
        open.partitions.insert((key.topic, key.partition));
        open.add_range(channel, first, sequences)
    });

    if is_first == Some(true) {
        let record = FirstRecord { producer: key.producer, body: first };
        state.update_channel(channel, |channel| channel.topic_from(first_sequence).open.insert(first_sequence, record));
    }
}

/// Keeps an offset until the open transaction of its producer ends.
pub(in crate::state::kafka) fn add_offset(
    state: &mut State,
    at: Reference,
    OffsetSender { producer, origin }: OffsetSender,
    SetCursor { topic, partition, group, offset, metadata, .. }: SetCursor,
) -> Result<Outcome, OperationError> {
    state.documents.require(Feature::KafkaTransactions)?;
    let open = state.kafka.open_transaction(producer)?;
    let owner = state.kafka.transactions.check(producer)?;
    owner.last_offset.check_next(origin)?;
    // A producer may abort while its offset is still on the way.
    if origin.applied < owner.last_abort {
        owner.last_end.check_next(origin)?;
    }

    let key = (topic, partition, Box::from(group.as_str()));
    if open.offsets.len() >= MAX_TRANSACTION_OFFSETS && !open.offsets.contains(&key) {
        return Err(OperationError::TransactionLimit);
    }

    let id = state.kafka().partition_id(topic, partition)?;
    let channel = state.channel_by_id(id).ok_or(OperationError::UnknownPartition)?;
    if !channel.has_space_for(&SubscriberKey::group(&group)) {
        return Err(OperationError::TooManyCursors);
    }

    state.kafka.may_have_topics = true;
    state.kafka.transactions.update(producer.id, |id| {
        let Some(open) = &mut id.open else { return };
        remember(&mut id.offset_topics, topic, open.offsets.is_empty());
        open.offsets.insert(key);
        id.last_offset = AppliedRequest::new(origin, at);
    });
    state.update_channel(id, |channel| {
        channel.explicit = true;
        channel.topic_mut().pending.set(group.as_str(), producer.id, Commit { offset, metadata: metadata.into() });
    });
    Ok(Outcome::Recorded)
}

/// Adds a topic to those that protect an id. The first of a transaction replaces those of the one before.
fn remember(topics: &mut Vec<ChannelId>, topic: ChannelId, is_first: bool) {
    if is_first {
        topics.clear();
    }
    if topics.len() < MAX_PROTECTING_TOPICS && !topics.contains(&topic) {
        topics.push(topic);
    }
}
