//! The operations of a queue of jobs, which postpone messages and lease them. All need level 9.

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{
    DecodeError, Malformed, put_number, put_optional, take_byte, take_number, take_number_u32, take_optional, take_word,
};
use crate::options::QueueKey;
use crate::sequences::Sequences;

const POSTPONE: u8 = 1;
const END_WAITS: u8 = 2;
const BEGIN_LEASES: u8 = 3;
const EXTEND_LEASES: u8 = 4;
const END_LEASES: u8 = 5;

/// What waits when a message is postponed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WaitScope {
    /// Only the message.
    Message = 1,
    /// All messages with its key. A message without a key waits by itself.
    Key = 2,
    /// The whole queue.
    Queue = 3,
}

impl WaitScope {
    /// All scopes.
    pub const ALL: [Self; 3] = [Self::Message, Self::Key, Self::Queue];
}

/// Which leases an [`JobOperation::EndLeases`] ends, and whether there must be one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum LeaseGuard {
    /// Those with the token, if there are any.
    None = 1,
    /// Those with the token. Without any, the operation is a conflict, and so ends its chain.
    Held = 2,
    /// Like [`Self::Held`], but only overdue leases count. An extension may have come first.
    Overdue = 3,
}

impl LeaseGuard {
    /// All guards.
    pub const ALL: [Self; 3] = [Self::None, Self::Held, Self::Overdue];
}

/// A change to the waits or the leases of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOperation {
    /// Makes messages wait without counting a delivery. They keep their positions, and no wait becomes shorter. Messages
    /// that are already gone are ignored.
    Postpone {
        /// The messages.
        sequences: Sequences,
        /// What waits.
        scope: WaitScope,
        /// How long it waits, in milliseconds.
        delay_ms: u64,
    },
    /// Ends what [`Self::Postpone`] began. Backoffs go on.
    EndWaits {
        /// The key whose waits and whose messages' waits end, or `None` for all waits of the queue.
        key: Option<QueueKey>,
    },
    /// Leases messages. It is rejected as a conflict if one of them is gone or has a lease.
    BeginLeases {
        /// The messages.
        sequences: Sequences,
        /// The random number that names these leases.
        token: u64,
        /// After how many milliseconds they are overdue.
        duration_ms: u64,
    },
    /// Extends the leases that have the token, even overdue ones. It is rejected as a conflict if none can be extended.
    ExtendLeases {
        /// The messages.
        sequences: Sequences,
        /// The token.
        token: u64,
        /// After how many milliseconds from now they are overdue.
        duration_ms: u64,
        /// How many milliseconds a lease may last in all.
        max_ms: Option<u64>,
    },
    /// Ends leases, so that their messages can be delivered again.
    EndLeases {
        /// The messages.
        sequences: Sequences,
        /// The token.
        token: u64,
        /// Which of the leases with that token end.
        guard: LeaseGuard,
    },
}

impl JobOperation {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Postpone { sequences, scope, delay_ms } => {
                out.put_u8(POSTPONE);
                sequences.encode(out);
                out.put_u8(*scope as u8);
                put_number(out, *delay_ms);
            }
            Self::EndWaits { key } => {
                out.put_u8(END_WAITS);
                put_optional(out, *key, put_key);
            }
            Self::BeginLeases { sequences, token, duration_ms } => {
                put_leases(out, BEGIN_LEASES, sequences, *token);
                put_number(out, *duration_ms);
            }
            Self::ExtendLeases { sequences, token, duration_ms, max_ms } => {
                put_leases(out, EXTEND_LEASES, sequences, *token);
                put_number(out, *duration_ms);
                put_optional(out, *max_ms, put_number);
            }
            Self::EndLeases { sequences, token, guard } => {
                put_leases(out, END_LEASES, sequences, *token);
                out.put_u8(*guard as u8);
            }
        }
    }

    pub(super) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(match take_byte(from)? {
            POSTPONE => Self::Postpone {
                sequences: Sequences::decode(from)?,
                scope: take_choice(from, WaitScope::ALL, |scope| scope as u8)?,
                delay_ms: take_number(from)?,
            },
            END_WAITS => Self::EndWaits { key: take_optional(from, take_key)? },
            BEGIN_LEASES => Self::BeginLeases {
                sequences: Sequences::decode(from)?,
                token: take_word(from)?,
                duration_ms: take_number(from)?,
            },
            EXTEND_LEASES => Self::ExtendLeases {
                sequences: Sequences::decode(from)?,
                token: take_word(from)?,
                duration_ms: take_number(from)?,
                max_ms: take_optional(from, take_number)?,
            },
            END_LEASES => Self::EndLeases {
                sequences: Sequences::decode(from)?,
                token: take_word(from)?,
                guard: take_choice(from, LeaseGuard::ALL, |guard| guard as u8)?,
            },
            other => return Err(DecodeError::UnknownCode(other)),
        })
    }
}

fn put_leases(out: &mut BytesMut, tag: u8, sequences: &Sequences, token: u64) {
    out.put_u8(tag);
    sequences.encode(out);
    out.put_u64_le(token);
}

pub(crate) fn put_key(out: &mut BytesMut, key: QueueKey) {
    put_number(out, key.first().into());
    out.put_u64_le(key.rest());
}

pub(crate) fn take_key(from: &mut Bytes) -> Result<QueueKey, Malformed> {
    Ok(QueueKey::new(take_number_u32(from)?, take_word(from)?))
}

fn take_choice<T: Copy>(from: &mut Bytes, all: [T; 3], number: fn(T) -> u8) -> Result<T, Malformed> {
    let byte = take_byte(from)?;
    all.into_iter().find(|choice| number(*choice) == byte).ok_or(Malformed::Number)
}
