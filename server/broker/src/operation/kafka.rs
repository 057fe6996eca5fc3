//! The operations behind Kafka's topics, producers and groups, with their encoding. All of them need level 5.

use bytes::{BufMut, Bytes, BytesMut};

use super::codes::{
    APPEND, APPEND_VERSION, COPY_RECORDS, FORGET_PRODUCERS, MIRROR_TOPIC_VERSION, NEW_COORDINATOR, NEW_PRODUCER,
    SET_CURSOR, SET_GROUP, SET_SOURCE_STARTS, SET_TOPIC, TRANSACTIONAL_APPEND_VERSION, TRANSACTIONAL_CURSOR_VERSION,
    TRIM_AFTER_SPLIT, VERSION, WHOLE_APPEND_VERSION,
};
use super::{CopyRecords, OffsetSender, TransactionOperation};
use crate::codec::{
    DecodeError, put_number, put_optional, put_slice, put_text, take_byte, take_bytes, take_count, take_number,
    take_number_u16, take_number_u32, take_optional, take_text,
};
use crate::groups::Group;
use crate::limits::{MAX_APPEND_RECORDS, MAX_COMMIT_METADATA_BYTES, MAX_GROUP_MEMBERS, MAX_PARTITIONS};
use crate::name::{ChannelId, Name};

/// Stands for the codec of a batch that was not compressed.
const NO_CODEC: u8 = 0;

/// A replicated change to a Kafka topic, producer or consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KafkaOperation {
    /// Stores the records that follow it in the same batch: a publish for each, or one part for all.
    Append(Append),
    /// Stores the records that follow it in a mirror. It needs level 8.
    CopyRecords(CopyRecords),
    /// Records where the partitions of a mirror's source start. It needs level 9.
    SetSourceStarts {
        /// The topic's channel.
        topic: ChannelId,
        /// The first offset of each partition, by number.
        starts: Vec<u64>,
    },
    /// Issues a producer id.
    NewProducer {
        /// The lowest id to issue. The proposer's clock keeps ids unique when a restore sets the state back.
        min: u64,
    },
    /// Removes producer states.
    ForgetProducers {
        /// States that were used at or after this time (in nanoseconds) are kept.
        before: u64,
    },
    /// Trims the channel of a topic that has grown from one partition, but keeps the events from before that, which are
    /// records of partition 0. It needs level 6.
    TrimAfterSplit {
        /// The topic's channel.
        topic: ChannelId,
        /// The last sequence to remove.
        upto: u64,
    },
    /// Creates or changes a topic.
    SetTopic(SetTopic),
    /// Commits a group's offset, which may move its cursor in either direction.
    SetCursor(SetCursor),
    /// Starts the epoch of a group coordinator. The outbox of a deposed leader resends its batches to the next one, so
    /// the writes of earlier coordinators must be rejected from then on.
    NewCoordinator {
        /// The new epoch. It is rejected as fenced unless it follows the current one.
        epoch: u64,
    },
    /// Replaces a group, or deletes it together with its commits.
    SetGroup {
        /// The coordinator's epoch.
        epoch: u64,
        /// The group's name.
        name: Name,
        /// The new state, or `None` to delete it.
        group: Option<Group>,
    },
    /// Begins or ends a transaction, or changes a transactional id.
    Transaction(TransactionOperation),
}

/// What identifies a batch of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchId {
    /// The producer id.
    pub producer: u64,
    /// The producer epoch.
    pub epoch: u16,
    /// The producer's sequence of the first record.
    pub sequence: u32,
}

/// How the records of a batch are compressed. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchCodec {
    /// gzip.
    Gzip = 1,
    /// Snappy.
    Snappy = 2,
    /// LZ4.
    Lz4 = 3,
    /// Zstandard.
    Zstd = 4,
}

impl BatchCodec {
    /// Every codec.
    pub const ALL: [Self; 4] = [Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// Returns the codec with this number.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|codec| *codec as u8 == number)
    }
}

/// The head of a record batch. If it is rejected or a retry, its records are skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Append {
    /// The topic's channel.
    pub topic: ChannelId,
    /// The partition.
    pub partition: u16,
    /// The number of records.
    pub count: u16,
    /// If the records follow as one part, which the state never decodes: their size as events. That needs level 8.
    /// Otherwise they follow as publishes, which must differ only in their messages.
    pub whole_bytes: Option<u32>,
    /// The greatest timestamp of the records, in milliseconds; `None` if they have the time of their entry.
    pub timestamp_ms: Option<u64>,
    /// `None` unless the producer is idempotent.
    pub id: Option<BatchId>,
    /// How the producer had compressed the batch. It must be `None` below level 6.
    pub codec: Option<BatchCodec>,
    /// Whether the batch joins the open transaction of its producer. It must be false below level 6.
    pub is_transactional: bool,
    /// For such a batch, the log entry as of which the proposer knows that it is no copy of an aborted batch; otherwise 0.
    /// It is rejected if its producer has aborted since.
    pub applied: u64,
}

/// The creation or change of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetTopic {
    /// The topic's name.
    pub name: Name,
    /// The id that its channel must have, or `None` if it must not exist. Otherwise it is rejected as a conflict.
    pub id: Option<ChannelId>,
    /// The new number of partitions, which must be higher than the current one.
    pub partitions: Option<u16>,
    /// The revision that the topic's document must have, and its new content. An empty one removes it.
    pub document: Option<(u64, Bytes)>,
    /// Whether the topic is a mirror from now on, if that changes. It must be `None` below level 8.
    pub mirror: Option<bool>,
    /// The number of operations after it that are skipped if it is rejected. A channel's id is a position in the log, so
    /// they start with one [`Operation::Tick`](super::Operation::Tick) for each partition channel to create.
    pub followers: u16,
}

/// The commit of one offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetCursor {
    /// The coordinator's epoch.
    pub epoch: u64,
    /// The topic's channel.
    pub topic: ChannelId,
    /// The partition.
    pub partition: u16,
    /// The group.
    pub group: Name,
    /// The offset of the next record to consume, which equals the sequence of the last one consumed. A negative
    /// offset, in two's complement, is kept for the client and counts as nothing consumed.
    pub offset: u64,
    /// The client's text.
    pub metadata: String,
    /// The producer with whose open transaction the commit takes effect. It must be `None` below level 6.
    pub sender: Option<OffsetSender>,
}

impl KafkaOperation {
    /// Returns how many of the operations after this one must be in the same batch.
    pub(crate) fn followers(&self) -> u16 {
        match self {
            Self::Append(Append { whole_bytes: Some(_), .. })
            | Self::CopyRecords(CopyRecords { whole_bytes: Some(_), .. }) => 1,
            Self::Append(append) => append.count,
            Self::CopyRecords(copy) => copy.count,
            Self::SetTopic(change) => change.followers,
            _ => 0,
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        let version = match self {
            Self::Append(Append { whole_bytes: Some(_), .. }) => WHOLE_APPEND_VERSION,
            Self::Append(Append { is_transactional: true, .. }) => TRANSACTIONAL_APPEND_VERSION,
            Self::Append(Append { codec: Some(_), .. }) => APPEND_VERSION,
            Self::SetCursor(SetCursor { sender: Some(_), .. }) => TRANSACTIONAL_CURSOR_VERSION,
            Self::SetTopic(SetTopic { mirror: Some(_), .. }) => MIRROR_TOPIC_VERSION,
            _ => VERSION,
        };
        let mut put_head = |code: u8, numbers: &[u64]| {
            out.put_slice(&[code, version]);
            numbers.iter().for_each(|number| put_number(out, *number));
        };
        match self {
            Self::Append(append) => {
                put_head(APPEND, &[append.topic.0, append.partition.into(), append.count.into()]);
                put_append_details(out, append, version);
            }
            Self::CopyRecords(copy) => copy.encode(out),
            Self::SetSourceStarts { topic, starts } => {
                put_head(SET_SOURCE_STARTS, &[topic.0, starts.len() as u64]);
                starts.iter().for_each(|start| put_number(out, *start));
            }
            Self::NewProducer { min } => put_head(NEW_PRODUCER, &[*min]),
            Self::ForgetProducers { before } => put_head(FORGET_PRODUCERS, &[*before]),
            Self::TrimAfterSplit { topic, upto } => put_head(TRIM_AFTER_SPLIT, &[topic.0, *upto]),
            Self::SetTopic(SetTopic { name, id, partitions, document, mirror, followers }) => {
                put_head(SET_TOPIC, &[(*followers).into()]);
                put_text(out, name.as_str());
                put_optional(out, id.map(|id| id.0), put_number);
                put_optional(out, partitions.map(u64::from), put_number);
                put_optional(out, document.as_ref(), |out, (revision, content)| {
                    put_number(out, *revision);
                    put_slice(out, content);
                });
                if let Some(is_mirror) = mirror {
                    out.put_u8(u8::from(*is_mirror));
                }
            }
            Self::SetCursor(SetCursor { epoch, topic, partition, group, offset, metadata, sender }) => {
                put_head(SET_CURSOR, &[*epoch, topic.0, (*partition).into(), *offset]);
                put_text(out, group.as_str());
                put_text(out, metadata);
                sender.iter().for_each(|sender| sender.encode(out));
            }
            Self::NewCoordinator { epoch } => put_head(NEW_COORDINATOR, &[*epoch]),
            Self::SetGroup { epoch, name, group } => {
                put_head(SET_GROUP, &[*epoch]);
                put_text(out, name.as_str());
                put_optional(out, group.as_ref(), put_group);
            }
            Self::Transaction(operation) => operation.encode(out),
        }
    }

    /// Decodes what follows the code and the version.
    pub(super) fn decode(code: u8, version: u8, from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(match code {
            APPEND => Self::Append(take_append(from, version)?),
            COPY_RECORDS => Self::CopyRecords(CopyRecords::decode(from)?),
            SET_SOURCE_STARTS => {
                Self::SetSourceStarts { topic: ChannelId(take_number(from)?), starts: take_starts(from)? }
            }
            NEW_PRODUCER => Self::NewProducer { min: take_number(from)? },
            FORGET_PRODUCERS => Self::ForgetProducers { before: take_number(from)? },
            TRIM_AFTER_SPLIT => Self::TrimAfterSplit { topic: ChannelId(take_number(from)?), upto: take_number(from)? },
            SET_TOPIC => Self::SetTopic(take_topic(from, version)?),
            SET_CURSOR => Self::SetCursor(take_cursor(from, version)?),
            NEW_COORDINATOR => Self::NewCoordinator { epoch: take_number(from)? },
            SET_GROUP => Self::SetGroup {
                epoch: take_number(from)?,
                name: take_name(from)?,
                group: take_optional(from, take_group)?,
            },
            other => return Err(DecodeError::UnknownCode(other)),
        })
    }
}

fn put_group(out: &mut BytesMut, group: &Group) {
    put_slice(out, &group.header);
    put_number(out, group.topics.len() as u64);
    group.topics.iter().for_each(|topic| put_text(out, topic));
    put_number(out, group.members.len() as u64);
    group.members.iter().for_each(|member| put_slice(out, member));
}

fn take_name(from: &mut Bytes) -> Result<Name, DecodeError> {
    Ok(Name::from_bytes(take_bytes(from)?)?)
}

fn take_starts(from: &mut Bytes) -> Result<Vec<u64>, DecodeError> {
    let mut starts = Vec::new();
    for _ in 0..take_count(from, MAX_PARTITIONS.into())? {
        starts.push(take_number(from)?);
    }
    Ok(starts)
}

/// Writes what follows the topic, the partition and the count.
fn put_append_details(out: &mut BytesMut, append: &Append, version: u8) {
    put_optional(out, append.timestamp_ms, put_number);
    put_optional(out, append.id, |out, id| {
        put_number(out, id.producer);
        put_number(out, id.epoch.into());
        put_number(out, id.sequence.into());
    });

    if version >= APPEND_VERSION {
        out.put_u8(append.codec.map_or(NO_CODEC, |codec| codec as u8));
    }
    if let Some(bytes) = append.whole_bytes {
        put_number(out, bytes.into());
        put_optional(out, append.is_transactional.then_some(append.applied), put_number);
    } else if append.is_transactional {
        put_number(out, append.applied);
    }
}

fn take_append(from: &mut Bytes, version: u8) -> Result<Append, DecodeError> {
    let take_id = |from: &mut Bytes| -> Result<BatchId, DecodeError> {
        Ok(BatchId { producer: take_number(from)?, epoch: take_number_u16(from)?, sequence: take_number_u32(from)? })
    };
    let mut append = Append {
        topic: ChannelId(take_number(from)?),
        partition: take_number_u16(from)?,
        count: take_number_u16(from)?,
        whole_bytes: None,
        timestamp_ms: take_optional(from, take_number)?,
        id: take_optional(from, take_id)?,
        codec: if version >= APPEND_VERSION { take_codec(from, version)? } else { None },
        is_transactional: version == TRANSACTIONAL_APPEND_VERSION,
        applied: if version == TRANSACTIONAL_APPEND_VERSION { take_number(from)? } else { 0 },
    };

    if version == WHOLE_APPEND_VERSION {
        append.whole_bytes = Some(take_number_u32(from)?);
        if let Some(applied) = take_optional(from, take_number)? {
            append.is_transactional = true;
            append.applied = applied;
        }
    }
    if usize::from(append.count) > MAX_APPEND_RECORDS { Err(DecodeError::TooMany) } else { Ok(append) }
}

fn take_codec(from: &mut Bytes, version: u8) -> Result<Option<BatchCodec>, DecodeError> {
    match take_byte(from)? {
        NO_CODEC if version >= TRANSACTIONAL_APPEND_VERSION => Ok(None),
        number => BatchCodec::from_number(number).map(Some).ok_or(DecodeError::Number),
    }
}

fn take_topic(from: &mut Bytes, version: u8) -> Result<SetTopic, DecodeError> {
    let take_document =
        |from: &mut Bytes| -> Result<(u64, Bytes), DecodeError> { Ok((take_number(from)?, take_bytes(from)?)) };
    let change = SetTopic {
        followers: take_number_u16(from)?,
        name: take_name(from)?,
        id: take_optional(from, take_number)?.map(ChannelId),
        partitions: take_optional(from, take_number_u16)?,
        document: take_optional(from, take_document)?,
        mirror: if version == MIRROR_TOPIC_VERSION { Some(take_byte(from)? != 0) } else { None },
    };
    if change.partitions.is_some_and(|count| count > MAX_PARTITIONS) { Err(DecodeError::TooMany) } else { Ok(change) }
}

fn take_cursor(from: &mut Bytes, version: u8) -> Result<SetCursor, DecodeError> {
    let commit = SetCursor {
        epoch: take_number(from)?,
        topic: ChannelId(take_number(from)?),
        partition: take_number_u16(from)?,
        offset: take_number(from)?,
        group: take_name(from)?,
        metadata: take_text(from)?,
        sender: (version == TRANSACTIONAL_CURSOR_VERSION).then(|| OffsetSender::decode(from)).transpose()?,
    };
    if commit.metadata.len() > MAX_COMMIT_METADATA_BYTES { Err(DecodeError::TooMany) } else { Ok(commit) }
}

fn take_group(from: &mut Bytes) -> Result<Group, DecodeError> {
    let mut group = Group { header: take_bytes(from)?, ..Group::default() };
    for _ in 0..take_number(from)? {
        group.topics.push(take_name(from)?.as_str().to_owned());
    }
    if !group.topics.is_sorted() {
        return Err(DecodeError::Unsorted);
    }
    let members = take_count(from, MAX_GROUP_MEMBERS)?;
    for _ in 0..members {
        group.members.push(take_bytes(from)?);
    }
    Ok(group)
}
