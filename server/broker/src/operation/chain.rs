//! Chains: several operations and guards that take up one part of an entry, so that nothing can come between them.
//!
//! Bodies and channels are identified by entry and part. A chain therefore holds at most one publish or route, and
//! creates at most one channel.

use bytes::{BufMut, Bytes, BytesMut};

use super::codes::{CHAIN, RELEASE_VERSION};
use super::decode::{take_channel, take_timers};
use super::encode::{put_channel, put_timers};
use super::{Condition, Operation};
use crate::codec::{DecodeError, put_number, put_text, take_byte, take_bytes, take_count, take_number, take_word};
use crate::limits::MAX_CHAIN_STEPS;
use crate::name::{ChannelId, Kind, Name};
use crate::sequences::Sequences;
use crate::timer::TimerRef;

const RUN: u8 = 1;
const REVISION: u8 = 2;
const ALIVE: u8 = 3;
const REPLACES: u8 = 4;
const LEASED: u8 = 5;
const CHANNEL: u8 = 6;

/// One step of an [`Operation::Chain`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Runs an operation, which must not be another chain.
    Run(Operation),
    /// Ends the chain unless a document has this revision.
    Revision {
        /// The document's name.
        name: Name,
        /// The expected revision; 0 if the document must not exist.
        revision: u64,
    },
    /// Ends the chain unless a condition on a channel holds. Needs level 9.
    Channel {
        /// Kind of the channel.
        kind: Kind,
        /// Name of the channel.
        name: Name,
        /// The condition.
        condition: Condition,
    },
    /// Ends the chain unless all these messages are still unsettled.
    Alive {
        /// The channel.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
    },
    /// Ends the chain unless these messages are still delayed, and removes them once all its steps have succeeded. Needs
    /// level 9.
    Replaces {
        /// The messages.
        timers: Vec<TimerRef>,
    },
    /// Runs an ack, a drop, a move or a deferral only for those of its messages whose leases have the token. Needs
    /// level 9.
    Leased {
        /// The token.
        token: u64,
        /// The settlement.
        operation: Operation,
    },
}

impl Step {
    /// Returns the step's operation, unless it is a guard.
    #[must_use]
    pub fn into_operation(self) -> Option<Operation> {
        match self {
            Self::Run(operation) | Self::Leased { operation, .. } => Some(operation),
            Self::Revision { .. } | Self::Channel { .. } | Self::Alive { .. } | Self::Replaces { .. } => None,
        }
    }
}

pub(crate) fn encode(steps: &[Step], out: &mut BytesMut) {
    put_number(out, steps.len() as u64);
    for step in steps {
        match step {
            Step::Run(operation) => {
                out.put_u8(RUN);
                put_operation(out, operation);
            }
            Step::Revision { name, revision } => {
                out.put_u8(REVISION);
                put_text(out, name.as_str());
                put_number(out, *revision);
            }
            Step::Channel { kind, name, condition } => {
                out.put_u8(CHANNEL);
                put_channel(out, *kind, name);
                condition.encode(out);
            }
            Step::Alive { channel, sequences } => {
                out.put_u8(ALIVE);
                put_number(out, channel.0);
                sequences.encode(out);
            }
            Step::Replaces { timers } => {
                out.put_u8(REPLACES);
                put_timers(out, timers);
            }
            Step::Leased { token, operation } => {
                out.put_u8(LEASED);
                out.put_u64_le(*token);
                put_operation(out, operation);
            }
        }
    }
}

fn put_operation(out: &mut BytesMut, operation: &Operation) {
    let bytes = operation.to_bytes();
    put_number(out, bytes.len() as u64);
    out.put_slice(&bytes);
}

pub(crate) fn decode(from: &mut Bytes) -> Result<Vec<Step>, DecodeError> {
    let count = take_count(from, MAX_CHAIN_STEPS)?;
    let steps = (0..count).map(|_| decode_step(from)).collect::<Result<Vec<Step>, DecodeError>>()?;
    let publishes =
        steps.iter().filter(|step| matches!(step, Step::Run(Operation::Publish { .. } | Operation::Route { .. })));
    if publishes.count() > 1 { Err(DecodeError::Chain) } else { Ok(steps) }
}

fn decode_step(from: &mut Bytes) -> Result<Step, DecodeError> {
    match take_byte(from)? {
        RUN => take_operation(from).map(Step::Run),
        REVISION => Ok(Step::Revision { name: Name::from_bytes(take_bytes(from)?)?, revision: take_number(from)? }),
        CHANNEL => {
            let (kind, name) = take_channel(from)?;
            Ok(Step::Channel { kind, name, condition: Condition::decode(from)? })
        }
        ALIVE => Ok(Step::Alive { channel: ChannelId(take_number(from)?), sequences: Sequences::decode(from)? }),
        REPLACES => Ok(Step::Replaces { timers: take_timers(from, RELEASE_VERSION)? }),
        LEASED => Ok(Step::Leased { token: take_word(from)?, operation: take_operation(from)? }),
        other => Err(DecodeError::UnknownCode(other)),
    }
}

fn take_operation(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let bytes = take_bytes(from)?;

    // Check before decoding, so that nested chains cannot exhaust the stack.
    if bytes.first() == Some(&CHAIN) { Err(DecodeError::Chain) } else { Operation::decode(&bytes) }
}
