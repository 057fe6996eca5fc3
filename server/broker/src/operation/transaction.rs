//! The operations behind Kafka's transactions, with their encoding. All of them need level 6.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::codes::{
    ABORT_TRANSACTION, BEGIN_TRANSACTION, END_EPOCH_VERSION, END_TRANSACTION, FORGET_IDLE_TRANSACTIONS,
    FORGET_TRANSACTIONS, INIT_TRANSACTIONS, VERSION,
};
use crate::codec::{
    DecodeError, put_number, put_optional, put_text, take_bytes, take_number, take_number_u16, take_number_u32,
    take_optional,
};
use crate::name::Name;
use crate::options::KeyHash;

/// One incarnation of a transactional producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerEpoch {
    /// The producer id.
    pub id: u64,
    /// The producer epoch.
    pub epoch: u16,
}

/// Tells a request from a delayed copy: it is accepted only from the connection of the last one that it must not undo, or
/// if it is known to be newer than that.
///
/// Ordinary clients fail at such rejections, so this program proposes only [`RequestOrigin::UNCHECKED`]. The operations
/// of version 0.5.0 have real origins, and must keep their outcomes when they are replayed or applied beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestOrigin {
    /// Identifies the client's connection.
    pub connection: u64,
    /// A log entry that was applied before the client sent the request.
    pub applied: u64,
}

/// Who adds an offset to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetSender {
    /// The producer.
    pub producer: ProducerEpoch,
    /// It must follow the producer's last offset and its last abort.
    pub origin: RequestOrigin,
}

/// A replicated step of a Kafka transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOperation {
    /// Aborts the open transaction of a transactional id, and fences its producer with a new epoch.
    Init {
        /// The transactional id.
        name: Name,
        /// The hash of the client id by which the policy knows the caller.
        client: KeyHash,
        /// How long each transaction may stay open, in milliseconds.
        timeout_ms: u32,
        /// The lowest producer id to issue, as in [`KafkaOperation::NewProducer`](super::KafkaOperation::NewProducer).
        min_id: u64,
        /// What a running producer has had so far. It is fenced if another one has initialized since.
        stated: Option<ProducerEpoch>,
        /// It must follow the id's last initialization.
        origin: RequestOrigin,
    },
    /// Opens a transaction, unless one is open.
    Begin {
        /// The producer.
        producer: ProducerEpoch,
        /// It must follow the end of the producer's last transaction.
        origin: RequestOrigin,
    },
    /// Commits or aborts the open transaction.
    End {
        /// The producer.
        producer: ProducerEpoch,
        /// Whether the transaction is committed.
        commits: bool,
        /// It must follow the beginning of the transaction.
        origin: RequestOrigin,
    },
    /// Commits or aborts the open transaction, and gives its producer a new epoch. No delayed request of this transaction
    /// can then affect the next one. It needs level 9.
    EndEpoch {
        /// The transactional id. A retry is recognized by it, because the last epoch is followed by a new producer id.
        name: Name,
        /// The producer.
        producer: ProducerEpoch,
        /// Whether the transaction is committed.
        commits: bool,
        /// The lowest producer id to issue.
        min_id: u64,
    },
    /// Aborts a transaction and fences its producer. It is rejected as a conflict unless that transaction is open.
    Abort {
        /// The producer id.
        producer: u64,
        /// The log entry at which the transaction began.
        first_entry: u64,
        /// Whether its deadline has passed. Otherwise an operator aborts it.
        is_timeout: bool,
    },
    /// Removes transactional ids without an open transaction.
    ForgetIdle {
        /// Ids that were used at or after this time (in nanoseconds) are kept.
        before: u64,
    },
    /// Aborts all transactions and removes all transactional ids.
    ForgetAll,
}

impl ProducerEpoch {
    pub(crate) fn encode(out: &mut BytesMut, producer: Self) {
        put_number(out, producer.id);
        put_number(out, producer.epoch.into());
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(Self { id: take_number(from)?, epoch: take_number_u16(from)? })
    }
}

impl RequestOrigin {
    /// Passes every check.
    pub const UNCHECKED: Self = Self { connection: 0, applied: u64::MAX };

    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(Self { connection: take_number(from)?, applied: take_number(from)? })
    }
}

impl OffsetSender {
    pub(super) fn encode(self, out: &mut BytesMut) {
        ProducerEpoch::encode(out, self.producer);
        put_number(out, self.origin.connection);
        put_number(out, self.origin.applied);
    }

    pub(super) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(Self { producer: ProducerEpoch::decode(from)?, origin: RequestOrigin::decode(from)? })
    }
}

impl TransactionOperation {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let version = if matches!(self, Self::EndEpoch { .. }) { END_EPOCH_VERSION } else { VERSION };
        let mut put_head = |code: u8, numbers: &[u64]| {
            out.put_slice(&[code, version]);
            numbers.iter().for_each(|number| put_number(out, *number));
        };

        match self {
            Self::Init { name, client, timeout_ms, min_id, stated, origin } => {
                put_head(INIT_TRANSACTIONS, &[(*timeout_ms).into(), *min_id, origin.connection, origin.applied]);
                put_text(out, name.as_str());
                client.encode(out);
                put_optional(out, *stated, ProducerEpoch::encode);
            }
            Self::Begin { producer, origin } => {
                put_head(BEGIN_TRANSACTION, &[origin.connection, origin.applied]);
                ProducerEpoch::encode(out, *producer);
            }
            Self::End { producer, commits, origin } => {
                put_head(END_TRANSACTION, &[(*commits).into(), origin.connection, origin.applied]);
                ProducerEpoch::encode(out, *producer);
            }
            Self::EndEpoch { name, producer, commits, min_id } => {
                put_head(END_TRANSACTION, &[(*commits).into(), *min_id]);
                put_text(out, name.as_str());
                ProducerEpoch::encode(out, *producer);
            }
            Self::Abort { producer, first_entry, is_timeout } => {
                put_head(ABORT_TRANSACTION, &[*producer, *first_entry, (*is_timeout).into()]);
            }
            Self::ForgetIdle { before } => put_head(FORGET_IDLE_TRANSACTIONS, &[*before]),
            Self::ForgetAll => put_head(FORGET_TRANSACTIONS, &[]),
        }
    }

    /// Decodes what follows the code and the version.
    pub(super) fn decode(code: u8, version: u8, from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(match code {
            INIT_TRANSACTIONS => Self::Init {
                timeout_ms: take_number_u32(from)?,
                min_id: take_number(from)?,
                origin: RequestOrigin::decode(from)?,
                name: Name::from_bytes(take_bytes(from)?)?,
                client: KeyHash::decode(from)?,
                stated: take_optional(from, ProducerEpoch::decode)?,
            },
            BEGIN_TRANSACTION => {
                Self::Begin { origin: RequestOrigin::decode(from)?, producer: ProducerEpoch::decode(from)? }
            }
            END_TRANSACTION if version == END_EPOCH_VERSION => Self::EndEpoch {
                commits: take_flag(from)?,
                min_id: take_number(from)?,
                name: Name::from_bytes(take_bytes(from)?)?,
                producer: ProducerEpoch::decode(from)?,
            },
            END_TRANSACTION => Self::End {
                commits: take_flag(from)?,
                origin: RequestOrigin::decode(from)?,
                producer: ProducerEpoch::decode(from)?,
            },
            ABORT_TRANSACTION => Self::Abort {
                producer: take_number(from)?,
                first_entry: take_number(from)?,
                is_timeout: take_flag(from)?,
            },
            FORGET_IDLE_TRANSACTIONS => Self::ForgetIdle { before: take_number(from)? },
            FORGET_TRANSACTIONS => Self::ForgetAll,
            other => return Err(DecodeError::UnknownCode(other)),
        })
    }
}

fn take_flag(from: &mut Bytes) -> Result<bool, DecodeError> {
    match take_number(from)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError::Number),
    }
}
