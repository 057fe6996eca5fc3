//! Stores record batches, and indexes native events in the partitions of their topic.

use bytes::Bytes;

use super::transactions::add_records;
use super::{KafkaState, KafkaView};
use crate::channel::Channel;
use crate::effect::{BlockKey, Effect, OperationError, Outcome};
use crate::levels::Feature;
use crate::limits::MAX_BATCH_PART_BYTES;
use crate::name::{ChannelId, Kind};
use crate::operation::{Append, BatchId, Operation, ProducerEpoch};
use crate::options::RecordOptions;
use crate::producers::{ProducerKey, StoredBatch};
use crate::quota::QuotaUsage;
use crate::quota_table::Growth;
use crate::reference::Reference;
use crate::state::{ApplyContext, State};
use crate::time_index::{EventTimes, Span};
use crate::topic::CompressedBatch;

/// The records that follow an [`Append`].
#[derive(Clone, Copy)]
pub(super) enum Records<'a> {
    /// One publish for each, whose message starts after `header_bytes`.
    Publishes {
        publishes: &'a [Bytes],
        header_bytes: usize,
    },
    Whole(WholeBatch),
}

/// Records in one part.
#[derive(Clone, Copy)]
pub(super) struct WholeBatch {
    part_bytes: usize,
    count: u16,
    event_bytes: u32,
}

impl<'a> Records<'a> {
    pub(super) fn of(append: &Append, followers: &'a [Bytes]) -> Option<Self> {
        let Some(event_bytes) = append.whole_bytes else {
            return Some(Self::Publishes { publishes: followers, header_bytes: common_header(followers)? });
        };

        let batch = WholeBatch { part_bytes: followers.first()?.len(), count: append.count, event_bytes };
        (batch.count > 0 && batch.part_bytes <= MAX_BATCH_PART_BYTES).then_some(Self::Whole(batch))
    }

    /// Returns what the records add to the stored size of their topic.
    fn stored_bytes(self) -> u64 {
        match self {
            Self::Publishes { .. } => self.event_bytes(),
            Self::Whole(batch) => self.event_bytes().min(batch.part_bytes as u64),
        }
    }

    fn event_bytes(self) -> u64 {
        match self {
            Self::Publishes { publishes, header_bytes } => message_sizes(publishes, header_bytes).map(u64::from).sum(),
            Self::Whole(batch) => batch.event_bytes.into(),
        }
    }
}

fn message_sizes(publishes: &[Bytes], header_bytes: usize) -> impl Iterator<Item = u32> {
    publishes.iter().map(move |publish| u32::try_from(publish.len() - header_bytes).unwrap_or(u32::MAX))
}

impl KafkaView<'_> {
    /// Returns whether a batch would be stored although an earlier one is missing. The proposer must then keep the order.
    #[must_use]
    pub fn could_overtake(self, topic: ChannelId, partition: u16, id: BatchId) -> bool {
        self.state.kafka.producers.could_overtake(ProducerKey { topic, partition, producer: id.producer }, id)
    }

    /// Returns whether a batch would be stored under a sequence that its producer used before its last abort. The proposer
    /// must then rule out that it is a delayed copy.
    #[must_use]
    pub fn reuses_sequence(self, topic: ChannelId, partition: u16, id: BatchId) -> bool {
        self.state.kafka.producers.reuses_sequence(ProducerKey { topic, partition, producer: id.producer }, id)
    }
}

impl KafkaState {
    /// Checks a batch against the state of its producer. If it is a retry, returns the batch that was stored.
    fn check_producer(&self, append: &Append) -> Result<Option<StoredBatch>, OperationError> {
        let Some(id) = append.id else {
            return if append.is_transactional { Err(OperationError::Malformed) } else { Ok(None) };
        };
        if append.is_transactional {
            let owner = self.transactions.check(ProducerEpoch { id: id.producer, epoch: id.epoch })?;
            if append.applied < owner.last_abort {
                return Err(OperationError::OlderConnection);
            }
        } else if self.transactions.of_producer(id.producer).is_some() {
            // Such a batch could raise the epoch in the partition, or escape a fence.
            return Err(OperationError::NoTransaction);
        }

        let key = ProducerKey { topic: append.topic, partition: append.partition, producer: id.producer };
        let stored = self.producers.check(key, id, append.count)?;
        if stored.is_none() && append.is_transactional {
            self.admit_records(key, id.epoch)?;
        }
        Ok(stored)
    }
}

pub(super) fn append_records(
    state: &mut State,
    at: Reference,
    append: Append,
    followers: &[Bytes],
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    let Append { topic, partition, codec, is_transactional, .. } = append;
    if codec.is_some() || is_transactional {
        state.documents.require(Feature::KafkaBatches)?;
    }
    if append.whole_bytes.is_some() {
        state.documents.require(Feature::WholeBatches)?;
    }
    let records = Records::of(&append, followers).ok_or(OperationError::Malformed)?;
    let channel = state.kafka().partition_id(topic, partition)?;
    if state.channel_by_id(topic).is_some_and(|channel| channel.kafka().is_mirror()) {
        return Err(OperationError::IsMirror);
    }
    if let Some(first) = state.kafka.check_producer(&append)? {
        return Ok(Outcome::AlreadyAppended { sequence: first.stored_as, time: first.time });
    }

    check_quotas(state, topic, records)?;
    Ok(store_records(state, at, append, channel, records, context))
}

pub(super) fn check_quotas(state: &State, topic: ChannelId, records: Records<'_>) -> Result<(), OperationError> {
    if let Some(quotas) = state.channel_by_id(topic).map(Channel::quotas)
        && !quotas.is_empty()
    {
        state.quotas.check(&[Growth { quotas, added: QuotaUsage { bytes: records.stored_bytes(), channels: 0 } }])?;
    }
    Ok(())
}

/// Stores a batch that has passed all checks, given the channel of its partition.
pub(super) fn store_records(
    state: &mut State,
    at: Reference,
    append: Append,
    channel: ChannelId,
    records: Records<'_>,
    context: &mut ApplyContext,
) -> Outcome {
    let Append { topic, partition, count, timestamp_ms, id, codec, is_transactional, .. } = append;
    let producer = id.map(|id| (ProducerKey { topic, partition, producer: id.producer }, id));
    let time = context.time;
    let first = Reference::new(at.entry(), at.part() + 1);
    state.update_channel(topic, |topic| topic.explicit = true);
    let mut sequence = 0;
    for target in [topic].into_iter().chain(Some(channel).filter(|channel| *channel != topic)) {
        sequence = match records {
            Records::Publishes { publishes, header_bytes } => {
                store_events(state, target, first, message_sizes(publishes, header_bytes), context)
            }
            Records::Whole(batch) => store_batch(state, target, first, batch, context),
        };
        if let Some((key, _)) = producer.filter(|_| is_transactional) {
            add_records(state, key, target, first, sequence..sequence + u64::from(count));
        }
    }

    index_times(state, channel, sequence, records.event_bytes(), EventTimes::of(timestamp_ms, time));
    if let Some(codec) = codec {
        let batch = CompressedBatch { codec, end: sequence + u64::from(count) };
        state.update_channel(channel, |channel| channel.topic_mut().last_compressed = Some(batch));
    }
    if let Some((key, id)) = producer {
        let batch = StoredBatch { sequence: id.sequence, count, stored_as: sequence, time };
        state.kafka.producers.record(key, id.epoch, batch, state.documents.supports(Feature::KafkaBatches));
        if is_transactional {
            state.kafka.producers.pin(key);
        }
    }
    Outcome::Stored { sequence, time }
}

/// Indexes a native event that was just stored in channel `id`, if that channel serves as a topic.
#[inline]
pub(crate) fn index_event(
    state: &mut State,
    id: ChannelId,
    body: Reference,
    bytes: u32,
    options: Option<RecordOptions>,
    context: &mut ApplyContext,
) {
    if options.is_none() && !state.kafka.may_have_topics {
        return;
    }
    let RecordOptions { partition, timestamp_ms } = options.unwrap_or_default();
    let Some(topic) = state.channel_by_id(id).filter(|topic| topic.topic.is_some() || timestamp_ms.is_some()) else {
        return;
    };
    let number = (partition % u32::from(topic.kafka().partition_count())) as usize;
    let (channel, sequence) = match topic.kafka().partition_ids().get(number).copied() {
        Some(channel) => (channel, store_events(state, channel, body, std::iter::once(bytes), context)),
        None => (id, topic.next_sequence() - 1),
    };
    index_times(state, channel, sequence, bytes.into(), EventTimes::of(timestamp_ms, context.time));
}

/// Stores events of these sizes, whose bodies are consecutive parts from `first` on. Returns the first sequence.
fn store_events(
    state: &mut State,
    id: ChannelId,
    first: Reference,
    sizes: impl Iterator<Item = u32>,
    context: &mut ApplyContext,
) -> u64 {
    let sequence = state.update_channel(id, |channel| {
        let sequence = channel.next_sequence();
        channel.last_activity = context.time;
        for (bytes, part) in sizes.zip(first.part()..=u16::MAX) {
            channel.count_sent(bytes.into());
            if let (_, Some(block)) = channel.store(Reference::new(first.entry(), part), bytes) {
                let key = BlockKey::Runs { channel: id, first_sequence: block.first_sequence };
                context.effects.push(Effect::Sealed { key, block: block.bytes });
            }
        }
        sequence
    });
    context.mark_ready(id);
    sequence.unwrap_or_default()
}

/// Stores the records of the part `body`. Returns the first sequence.
fn store_batch(
    state: &mut State,
    id: ChannelId,
    body: Reference,
    batch: WholeBatch,
    context: &mut ApplyContext,
) -> u64 {
    let sequence = state.update_channel(id, |channel| {
        let sequence = channel.next_sequence();
        channel.last_activity = context.time;
        if let Some(block) = channel.store_batch(body, batch.part_bytes, batch.count, batch.event_bytes) {
            let key = BlockKey::Runs { channel: id, first_sequence: block.first_sequence };
            context.effects.push(Effect::Sealed { key, block: block.bytes });
        }
        sequence
    });

    context.mark_ready(id);
    sequence.unwrap_or_default()
}

/// Adds a channel's newest events, from sequence `first` on, to its time index.
fn index_times(state: &mut State, id: ChannelId, first: u64, bytes: u64, greatest: EventTimes) {
    state.kafka.may_have_topics = true;
    state.update_channel(id, |channel| {
        let events = Span { end: channel.next_sequence(), greatest };
        let channel_bytes = channel.waiting_bytes();
        channel.topic_from(first).times.add(events, bytes, channel_bytes);
    });
}

/// Returns the length of what precedes the message in each of `publishes`, if they all store events and it is the same.
fn common_header(publishes: &[Bytes]) -> Option<usize> {
    let first = publishes.first()?;
    let Ok(Operation::Publish { kind: Kind::EventsStore, message, .. }) = Operation::decode(first) else { return None };
    let header = first.get(..first.len() - message.len())?;
    publishes.iter().all(|publish| publish.starts_with(header)).then_some(header.len())
}
