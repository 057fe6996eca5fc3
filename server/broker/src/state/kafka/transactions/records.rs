//! The snapshot records of transactions, which the digest hashes too. A state that never had one has none.

use bytes::Bytes;

use super::LAST_EPOCH;
use crate::channel::Channel;
use crate::codec::{
    put_number, put_optional, put_text, take_bytes, take_number, take_number_u16, take_number_u32, take_optional,
    take_text,
};
use crate::limits::{MAX_COMMIT_METADATA_BYTES, MAX_PROTECTING_TOPICS};
use crate::name::{ChannelId, Name};
use crate::operation::ProducerEpoch;
use crate::options::KeyHash;
use crate::pending_offsets::Commit;
use crate::producers::ProducerKey;
use crate::reference::Reference;
use crate::state::State;
use crate::state::records::{Records, put_numbers};
use crate::topic::FirstRecord;
use crate::transactions::{AppliedRequest, Ending, OpenTransaction, TransactionalId, Transactions};

/// The records that belong to a channel. They follow those of its packs.
pub(crate) const OWN_START: u8 = 33;
pub(crate) const PENDING_OFFSETS: u8 = 34;
/// The records that follow the groups.
pub(crate) const ENDINGS: u8 = 35;
const TRANSACTIONAL_ID: u8 = 36;
/// The records that belong to the open transaction of the id before them.
const PARTITIONS: u8 = 37;
const RANGES: u8 = 38;
pub(crate) const OFFSETS: u8 = 39;

pub(crate) fn of_channel(channel: &Channel) -> Records {
    let mut records = Records::default();
    let Some(topic) = &channel.topic else { return records };

    if let Some(start) = topic.start {
        let out = records.record(OWN_START);
        put_number(out, start);
        put_numbers(out, topic.last_gap_at);
    }
    for (group, producer, commit) in topic.pending.iter() {
        let out = records.item(PENDING_OFFSETS);
        put_text(out, group);
        put_numbers(out, [producer, commit.offset]);
        put_text(out, &commit.metadata);
    }
    records
}

pub(crate) fn of_endings(transactions: &Transactions) -> Records {
    let mut records = Records::default();

    if transactions.endings.iter().any(|count| *count > 0) {
        put_numbers(records.record(ENDINGS), transactions.endings);
    }
    records
}

pub(crate) fn of_id(id: &TransactionalId) -> Records {
    let mut records = Records::default();

    let out = records.record(TRANSACTIONAL_ID);
    put_text(out, &id.name);
    ProducerEpoch::encode(out, id.producer);
    put_optional(out, id.previous, ProducerEpoch::encode);
    put_numbers(out, [id.timeout_ms.into(), id.last_used, id.last_abort]);
    for request in [id.last_init, id.last_end, id.last_offset] {
        put_numbers(out, [request.connection, request.entry]);
    }
    put_optional(out, id.last_ending.map(|ending| ending as u64), put_number);
    put_optional(out, id.open.as_ref(), |out, it| put_numbers(out, [it.first_entry, it.began_at, it.connection]));
    id.client.encode(out);
    for topics in [&id.topics, &id.offset_topics] {
        put_number(out, topics.len() as u64);
        put_numbers(out, topics.iter().map(|topic| topic.0));
    }

    let Some(open) = &id.open else { return records };
    for (topic, partition) in open.partitions() {
        put_numbers(records.item(PARTITIONS), [topic.0, partition.into()]);
    }
    for (channel, written) in open.written() {
        for range in &written.ranges {
            put_numbers(records.item(RANGES), [channel.0, written.first_body.word(), range.start, range.end]);
        }
    }
    for (topic, partition, group) in open.offsets() {
        let out = records.item(OFFSETS);
        put_numbers(out, [topic.0, partition.into()]);
        put_text(out, group);
    }
    records
}

/// Reads a record from [`OWN_START`] to [`PENDING_OFFSETS`].
pub(crate) fn read_of_channel(tag: u8, record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    let first_event = channel.start();
    let topic = channel.topic.as_mut()?;
    if tag == OWN_START {
        topic.start = Some(take_number(record).ok().filter(|start| (1..=first_event).contains(start))?);
        if !record.is_empty() {
            topic.last_gap_at = Some(take_number(record).ok()?);
        }
        return Some(());
    }

    while !record.is_empty() {
        let group = take_name(record)?;
        let producer = take_number(record).ok()?;
        let offset = take_number(record).ok()?;
        let metadata = take_text(record).ok().filter(|metadata| metadata.len() <= MAX_COMMIT_METADATA_BYTES)?;
        topic.pending.set(group.as_str(), producer, Commit { offset, metadata: metadata.into() });
    }
    Some(())
}

fn take_name(record: &mut Bytes) -> Option<Name> {
    Name::from_bytes(take_bytes(record).ok()?).ok()
}

/// Reads the records that belong to no channel.
#[derive(Default)]
pub(crate) struct Reader {
    /// The id that has been read only in part.
    id: Option<TransactionalId>,
}

impl Reader {
    /// Reads a record from [`ENDINGS`] to [`OFFSETS`].
    pub(crate) fn read(&mut self, tag: u8, record: &mut Bytes, state: &mut State) -> Option<()> {
        match tag {
            ENDINGS => {
                for count in &mut state.kafka.transactions.endings {
                    *count = take_number(record).ok()?;
                }
            }
            TRANSACTIONAL_ID => {
                self.finish_id(state)?;
                self.id = Some(read_id(record)?);
            }
            _ => {
                let open = self.id.as_mut()?.open.as_mut()?;
                while !record.is_empty() {
                    read_item(tag, record, open)?;
                }
            }
        }
        Some(())
    }

    /// Completes the state. Returns `None` if an offset is pending without a transaction, so that nothing would end it.
    pub(crate) fn finish(mut self, state: &mut State) -> Option<()> {
        self.finish_id(state)?;

        for channel in state.channels.values() {
            for (group, producer, _) in channel.topic.iter().flat_map(|topic| topic.pending.iter()) {
                let (topic, partition) = state.packs().owner(channel)?;
                let open = state.kafka().transactions().of_producer(producer)?.open.as_ref()?;
                open.offsets.get(&(topic.id(), partition.unwrap_or(0), group.into()))?;
            }
        }
        Some(())
    }

    /// Adds the last id, and what the channels and the producer states keep about its transaction.
    fn finish_id(&mut self, state: &mut State) -> Option<()> {
        let Some(id) = self.id.take() else { return Some(()) };
        let producer = id.producer.id;
        let is_new = state.kafka().transactions().get(&id.name).is_none()
            && state.kafka().transactions().of_producer(producer).is_none();
        let last_epoch = if id.open.is_some() { LAST_EPOCH } else { LAST_EPOCH + 1 };
        if !is_new || !(1..=state.kafka.producers.last_id).contains(&producer) || id.producer.epoch > last_epoch {
            return None;
        }

        for (channel, written) in id.open.iter().flat_map(OpenTransaction::written) {
            let first = FirstRecord { producer, body: written.first_body };
            let sequences = written.ranges.first()?.start..written.ranges.last()?.end;
            let is_valid = state.update_channel(*channel, |channel| {
                sequences.end <= channel.next_sequence()
                    && channel.topic.as_mut().is_some_and(|topic| topic.open.insert(sequences.start, first).is_none())
            });
            // A channel that does not exist was deleted.
            is_valid.unwrap_or(true).then_some(())?;
        }
        for (topic, partition) in id.open.iter().flat_map(OpenTransaction::partitions) {
            state.kafka.producers.pin(ProducerKey { topic, partition, producer });
        }

        state.kafka.transactions.insert(id);
        Some(())
    }
}

fn read_id(record: &mut Bytes) -> Option<TransactionalId> {
    let mut id = TransactionalId::new(&take_name(record)?, ProducerEpoch::decode(record).ok()?);
    id.previous = take_optional(record, ProducerEpoch::decode).ok()?;
    id.timeout_ms = take_number_u32(record).ok()?;
    id.last_used = take_number(record).ok()?;
    id.last_abort = take_number(record).ok()?;
    for request in [&mut id.last_init, &mut id.last_end, &mut id.last_offset] {
        *request = AppliedRequest { connection: take_number(record).ok()?, entry: take_number(record).ok()? };
    }

    if let Some(number) = take_optional(record, take_number).ok()? {
        id.last_ending = Some(Ending::ALL.into_iter().find(|ending| *ending as u64 == number)?);
    }
    if let Some(first_entry) = take_optional(record, take_number).ok()? {
        id.open = Some(OpenTransaction::new(first_entry, take_number(record).ok()?, take_number(record).ok()?));
    }

    id.client = KeyHash::decode(record).ok()?;
    id.topics = read_topics(record)?;
    id.offset_topics = read_topics(record)?;
    Some(id)
}

fn read_topics(record: &mut Bytes) -> Option<Vec<ChannelId>> {
    let count = take_number(record).ok().filter(|count| *count <= MAX_PROTECTING_TOPICS as u64)?;

    (0..count).map(|_| take_number(record).ok().map(ChannelId)).collect()
}

fn read_item(tag: u8, record: &mut Bytes, open: &mut OpenTransaction) -> Option<()> {
    let channel = ChannelId(take_number(record).ok()?);

    match tag {
        PARTITIONS => open.partitions.insert((channel, take_number_u16(record).ok()?)).then_some(()),
        RANGES => {
            let body = Reference::from_word(take_number(record).ok()?);
            let range = take_number(record).ok()?..take_number(record).ok()?;
            let before = open.sequences_in(channel).last().map_or(0, |last| last.end);
            (before < range.start && !range.is_empty()).then(|| open.add_range(channel, body, range))?;
            Some(())
        }
        _ => {
            let partition = take_number_u16(record).ok()?;
            open.offsets.insert((channel, partition, take_name(record)?.as_str().into())).then_some(())
        }
    }
}
