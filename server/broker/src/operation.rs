//! Operations are the changes that log entries contain. This module defines them and their encoding, which starts with
//! an operation code and a format version. Decoding never panics: unknown or malformed input gives a [`DecodeError`],
//! and `apply` rejects the operation. A node must not apply an operation of a newer program at all; see
//! [`Operation::check_supported`].

use bytes::{BufMut, Bytes, BytesMut};

use crate::catalog::NEWEST_LEVEL;
use crate::chain::{self, Step};
use crate::codec::{DecodeError, put_number, take_byte, take_bytes, take_number, take_number_u16, take_number_u32};
use crate::cursors::{Start, SubscriberKey};
use crate::limits::{ENTRY_BOUND, MAX_MOVE_ITEMS, MAX_RELEASE_TIMERS};
use crate::name::{ChannelId, Kind, Name};
use crate::reference::Stored;
use crate::sequences::Sequences;
use crate::timer::{Expiration, Scheduled};

/// The format version of all operations except those below.
const VERSION: u8 = 1;
/// The format version in which moves are written. Version 1 can still be decoded.
const MOVE_VERSION: u8 = 2;
/// The format version in which releases are written. Version 1 can still be decoded.
const RELEASE_VERSION: u8 = 2;
/// The format version in which drops are written. Version 1 had no reason field and always meant that the messages had
/// expired.
const DROP_VERSION: u8 = 2;
/// The format version of a cursor move with a generation. Without one, version 1 is written, which needs no level.
const MOVE_CURSOR_VERSION: u8 = 2;

const PUBLISH: u8 = 1;
const ACK: u8 = 2;
const MOVE: u8 = 3;
const DROP: u8 = 4;
const RELEASE: u8 = 5;
const CREATE: u8 = 6;
const DELETE: u8 = 7;
const PURGE: u8 = 8;
const TICK: u8 = 9;
const DELETE_IF_IDLE: u8 = 10;
const TRIM: u8 = 11;
const OPEN_CURSOR: u8 = 12;
const MOVE_CURSOR: u8 = 13;
const REMOVE_STALE_CURSORS: u8 = 14;
const FAIL_DELIVERY: u8 = 15;
const RAISE: u8 = 16;
const PUT: u8 = 17;
pub(crate) const CHAIN: u8 = 18;
const LIMIT_CHANNELS: u8 = 19;
const RESET_CURSOR: u8 = 20;

/// How an [`Operation::Move`] treats the copies that it stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum MoveMode {
    /// A nack, a reject or an expired visibility timeout: the message returns to the queue and keeps its policy and its
    /// dead-letter source.
    Return = 1,
    /// The receive limit was reached: the policy is cleared and the copy records the channel that it came from.
    DeadLetter = 2,
    /// A requeue or resend: the copy counts as newly sent, and any earlier dead-letter source is cleared.
    Requeue = 3,
    /// An operator sends a dead letter again: like a requeue, but its policy applies again. Needs level 3.
    Redrive = 4,
    /// An operator moves the message to another queue. It keeps its policy and its dead-letter source. Needs level 3.
    Transfer = 5,
}

/// Why messages are removed without having been processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DropReason {
    /// Their TTL expired.
    Expired = 1,
    /// They reached their receive limit and have no dead-letter channel.
    ReceiveLimit = 2,
    /// Their channel was purged.
    Purged = 3,
    /// Their channel was deleted.
    Deleted = 4,
}

impl DropReason {
    /// All reasons, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Expired, Self::ReceiveLimit, Self::Purged, Self::Deleted];

    /// The reason's name in metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::ReceiveLimit => "receive_limit",
            Self::Purged => "purged",
            Self::Deleted => "deleted",
        }
    }
}

/// One message of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveItem {
    /// Its sequence in the source channel.
    pub sequence: u64,
    /// The receive count to store in the copy.
    pub receive_count: u32,
    /// When the copy expires, in nanoseconds; 0 means never.
    pub expires_at: u64,
    /// The location of the first publish, as the proposer looked it up. It is included because a node that applies the
    /// move may have evicted the block that holds it. Not needed if the message is already a copy. Version 1 did not
    /// have this field.
    pub stored: Option<Stored>,
}

/// Identifies one delayed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimerRef {
    /// When it is due, in nanoseconds.
    pub due: u64,
    /// The entry that contains it.
    pub entry: u64,
    /// The part of that entry.
    pub part: u16,
    /// Its channel, TTL and size, as the proposer looked them up. They are included because a node that applies the
    /// release may have evicted the block that holds them. Version 1 did not have this field.
    pub scheduled: Option<Scheduled>,
}

/// One change to the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Stores a message at the tail, or sets a timer if it has a delay. Creates the channel if needed.
    Publish {
        /// Kind of the channel. Only stored kinds are accepted.
        kind: Kind,
        /// Name of the channel.
        channel: Name,
        /// Delay in milliseconds; 0 for none.
        delay_ms: u64,
        /// TTL in milliseconds, counted from when the message becomes visible; 0 means that it never expires.
        expiration_ms: u64,
        /// The encoded message. It stays in the log; the state records only its length.
        message: Bytes,
    },
    /// Settles messages. Messages that are already gone are ignored.
    Ack {
        /// The channel.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
    },
    /// Atomically settles messages in one channel and stores copies in another. Messages that are already gone are
    /// ignored.
    Move {
        /// The source channel.
        from: ChannelId,
        /// Kind and name of the destination channel, which may be the source channel.
        to: (Kind, Name),
        /// How the copies are treated.
        mode: MoveMode,
        /// The messages, in the order in which they are stored.
        items: Vec<MoveItem>,
    },
    /// Removes messages that were not processed and never will be. Messages that are already gone are ignored.
    Drop {
        /// The channel.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
        /// Why they are dropped.
        reason: DropReason,
    },
    /// Stores delayed messages that are due. Messages that were already released, or are not due at the entry's time,
    /// are ignored.
    Release {
        /// The messages, in the order in which they are stored.
        timers: Vec<TimerRef>,
    },
    /// Creates a channel, or marks an existing one as explicitly created.
    Create {
        /// Its kind.
        kind: Kind,
        /// Its name.
        channel: Name,
    },
    /// Deletes a channel with all its messages.
    Delete {
        /// Its kind.
        kind: Kind,
        /// Its name.
        channel: Name,
    },
    /// Settles all messages up to a sequence, except those in flight.
    Purge {
        /// Kind of the channel.
        kind: Kind,
        /// Name of the channel.
        channel: Name,
        /// The last sequence to purge.
        upto: u64,
        /// The messages in flight, which are kept.
        in_flight: Sequences,
    },
    /// Only advances the state's time to the entry's time.
    Tick,
    /// Deletes an implicitly created channel if it is still empty and has not been used since the proposer checked it.
    DeleteIfIdle {
        /// The channel.
        channel: ChannelId,
        /// The last activity that the proposer saw. Any later activity keeps the channel.
        last_activity: u64,
    },
    /// Removes the oldest events of an events-store channel, and counts them as expired.
    Trim {
        /// The channel. A channel of another kind is left unchanged.
        channel: ChannelId,
        /// The last sequence to remove.
        upto: u64,
    },
    /// Creates a cursor for an events-store subscriber unless it has one. Creates the channel if needed.
    OpenCursor {
        /// Name of the events-store channel.
        channel: Name,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// Where the subscriber starts if it has no cursor yet.
        start: Start,
    },
    /// Advances the cursor of an events-store subscriber. A cursor never moves backward.
    MoveCursor {
        /// The channel.
        channel: ChannelId,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// The sequence up to which the subscriber has received everything.
        after: u64,
        /// Number of events delivered since the cursor was last advanced.
        events: u64,
        /// Total size of those events.
        bytes: u64,
        /// The cursor's [generation](crate::Channel::cursor_generation) when the subscription started. The move is
        /// ignored if the cursor has a later one.
        generation: u64,
    },
    /// Moves a cursor in either direction, or removes it, and starts a new generation of it. It is rejected as a
    /// conflict if there is no such cursor. Needs level 3.
    ResetCursor {
        /// The channel.
        channel: ChannelId,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// The next event to deliver, or `None` to remove the cursor.
        to: Option<Start>,
    },
    /// Removes cursors that have long been unused and cannot be resumed from, because the events after them have been
    /// trimmed.
    RemoveStaleCursors {
        /// The channel. A channel of another kind is left unchanged.
        channel: ChannelId,
        /// Cursors used at or after this time (in nanoseconds) are kept.
        before: u64,
    },
    /// Counts a failed delivery for messages whose consumer lost its connection. They keep their positions. Messages
    /// that are already gone are ignored.
    FailDelivery {
        /// The channel.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
    },
    /// Raises the protocol level. It may be proposed only once every member supports that level.
    Raise {
        /// The new level.
        level: u32,
    },
    /// Writes or removes a catalog document. Needs level 3.
    Put {
        /// The document's name.
        name: Name,
        /// The revision that it must have, where 0 means that it must not exist. `None` accepts any.
        revision: Option<u64>,
        /// The new content. An empty value removes the document.
        value: Bytes,
    },
    /// Runs operations and guards in order, up to the first rejection. The outcome is that rejection, or else the
    /// outcome of the first operation. Needs level 3.
    Chain {
        /// The steps.
        steps: Vec<Step>,
    },
    /// Sets the max number of channels. Existing channels stay, even beyond it. Needs level 3.
    LimitChannels {
        /// The new limit.
        channels: u64,
    },
}

/// Writes the header of an [`Operation::Publish`]; everything appended to `out` afterward is the message. This saves a
/// copy when the message is encoded directly into the same buffer.
pub fn put_publish_header(out: &mut BytesMut, kind: Kind, channel: &Name, delay_ms: u64, expiration_ms: u64) {
    put_header(out, PUBLISH);
    put_channel(out, kind, channel);
    put_number(out, delay_ms);
    put_number(out, expiration_ms);
}

impl Operation {
    /// Appends the encoded operation.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Publish { kind, channel, delay_ms, expiration_ms, message } => {
                out.reserve(message.len() + channel.as_bytes().len() + 32);
                put_publish_header(out, *kind, channel, *delay_ms, *expiration_ms);
                out.put_slice(message);
            }
            Self::Ack { channel, sequences } => {
                put_header(out, ACK);
                put_number(out, channel.0);
                sequences.encode(out);
            }
            Self::Move { from, to: (kind, name), mode, items } => {
                put_header(out, MOVE);
                put_number(out, from.0);
                put_channel(out, *kind, name);
                out.put_u8(*mode as u8);
                put_number(out, items.len() as u64);
                for item in items {
                    put_number(out, item.sequence);
                    put_number(out, u64::from(item.receive_count));
                    put_number(out, item.expires_at);
                    // Entry indexes start at 1, so 0 encodes `None`.
                    put_number(out, item.stored.map_or(0, |stored| stored.entry));
                    if let Some(Stored { part, bytes, .. }) = item.stored {
                        put_number(out, u64::from(part));
                        put_number(out, u64::from(bytes));
                    }
                }
            }
            Self::Drop { channel, sequences, reason } => {
                put_header(out, DROP);
                out.put_u8(*reason as u8);
                put_number(out, channel.0);
                sequences.encode(out);
            }
            Self::Release { timers } => {
                put_header(out, RELEASE);
                put_number(out, timers.len() as u64);
                for timer in timers {
                    put_number(out, timer.due);
                    put_number(out, timer.entry);
                    put_number(out, u64::from(timer.part));
                    out.put_u8(u8::from(timer.scheduled.is_some()));
                    if let Some(Scheduled { channel, expiration, bytes }) = timer.scheduled {
                        put_number(out, channel.0);
                        put_number(out, u64::from(expiration.0));
                        put_number(out, u64::from(bytes));
                    }
                }
            }
            Self::Create { kind, channel } => {
                put_header(out, CREATE);
                put_channel(out, *kind, channel);
            }
            Self::Delete { kind, channel } => {
                put_header(out, DELETE);
                put_channel(out, *kind, channel);
            }
            Self::Purge { kind, channel, upto, in_flight } => {
                put_header(out, PURGE);
                put_channel(out, *kind, channel);
                put_number(out, *upto);
                in_flight.encode(out);
            }
            Self::Tick => put_header(out, TICK),
            Self::DeleteIfIdle { channel, last_activity } => {
                put_header(out, DELETE_IF_IDLE);
                put_number(out, channel.0);
                put_number(out, *last_activity);
            }
            Self::Trim { channel, upto } => {
                put_header(out, TRIM);
                put_number(out, channel.0);
                put_number(out, *upto);
            }
            Self::OpenCursor { channel, subscriber, start } => {
                put_header(out, OPEN_CURSOR);
                put_name(out, channel);
                subscriber.encode(out);
                start.encode(out);
            }
            Self::MoveCursor { channel, subscriber, after, events, bytes, generation } => {
                let generation = Some(*generation).filter(|generation| *generation > 0);
                out.put_slice(&[MOVE_CURSOR, generation.map_or(VERSION, |_| MOVE_CURSOR_VERSION)]);
                put_number(out, channel.0);
                subscriber.encode(out);
                for number in [*after, *events, *bytes].into_iter().chain(generation) {
                    put_number(out, number);
                }
            }
            Self::ResetCursor { channel, subscriber, to } => {
                put_header(out, RESET_CURSOR);
                put_number(out, channel.0);
                subscriber.encode(out);
                match to {
                    Some(start) => start.encode(out),
                    None => out.put_u8(0),
                }
            }
            Self::RemoveStaleCursors { channel, before } => {
                put_header(out, REMOVE_STALE_CURSORS);
                put_number(out, channel.0);
                put_number(out, *before);
            }
            Self::FailDelivery { channel, sequences } => {
                put_header(out, FAIL_DELIVERY);
                put_number(out, channel.0);
                sequences.encode(out);
            }
            Self::Raise { level } => {
                put_header(out, RAISE);
                put_number(out, u64::from(*level));
            }
            Self::Put { name, revision, value } => {
                put_header(out, PUT);
                put_name(out, name);
                // Revisions are entry indexes, so they are far below the maximum.
                put_number(out, revision.unwrap_or(u64::MAX));
                put_number(out, value.len() as u64);
                out.put_slice(value);
            }
            Self::Chain { steps } => {
                put_header(out, CHAIN);
                chain::encode(steps, out);
            }
            Self::LimitChannels { channels } => {
                put_header(out, LIMIT_CHANNELS);
                put_number(out, *channels);
            }
        }
    }

    /// Returns the encoded operation.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.encode(&mut out);
        out.freeze()
    }

    /// Checks that `bytes` are not an operation of a newer program. Skipping such an operation would leave this node
    /// with a different state than the others. Other malformed input passes, because every version rejects it alike.
    ///
    /// # Errors
    ///
    /// The code, version or level that this program does not know.
    pub fn check_supported(bytes: &[u8]) -> Result<(), DecodeError> {
        use DecodeError::{UnknownCode, UnknownLevel, UnknownVersion};
        match *bytes {
            [code, version, ..] if code < RAISE => check_header(code, version),
            _ => match Self::decode(&Bytes::copy_from_slice(bytes)) {
                Err(error @ (UnknownCode(_) | UnknownVersion { .. } | UnknownLevel(_))) => Err(error),
                _ => Ok(()),
            },
        }
    }

    /// Decodes a part of an entry and returns its [`Operation::Publish`], which may be a step of a chain.
    pub fn decode_message(bytes: &Bytes) -> Result<Option<Self>, DecodeError> {
        let is_publish = |operation: &Self| matches!(operation, Self::Publish { .. });
        Ok(match Self::decode(bytes)? {
            Self::Chain { steps } => steps.into_iter().filter_map(Step::into_operation).find(is_publish),
            operation => Some(operation).filter(is_publish),
        })
    }

    /// Decodes an operation. The name and the message are slices of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut rest = bytes.clone();
        let code = take_byte(&mut rest)?;
        let version = take_byte(&mut rest)?;
        check_header(code, version)?;
        let operation = match code {
            PUBLISH => {
                let (kind, channel) = take_channel(&mut rest)?;
                let delay_ms = take_number(&mut rest)?;
                let expiration_ms = take_number(&mut rest)?;
                return Ok(Self::Publish { kind, channel, delay_ms, expiration_ms, message: rest });
            }
            ACK => Self::Ack { channel: take_id(&mut rest)?, sequences: Sequences::decode(&mut rest)? },
            MOVE => decode_move(&mut rest, version)?,
            DROP => {
                let reason = if version < DROP_VERSION { DropReason::Expired } else { take_reason(&mut rest)? };
                Self::Drop { channel: take_id(&mut rest)?, sequences: Sequences::decode(&mut rest)?, reason }
            }
            RELEASE => decode_release(&mut rest, version)?,
            CREATE => {
                let (kind, channel) = take_channel(&mut rest)?;
                Self::Create { kind, channel }
            }
            DELETE => {
                let (kind, channel) = take_channel(&mut rest)?;
                Self::Delete { kind, channel }
            }
            PURGE => {
                let (kind, channel) = take_channel(&mut rest)?;
                let upto = take_number(&mut rest)?;
                Self::Purge { kind, channel, upto, in_flight: Sequences::decode(&mut rest)? }
            }
            DELETE_IF_IDLE => {
                Self::DeleteIfIdle { channel: take_id(&mut rest)?, last_activity: take_number(&mut rest)? }
            }
            TRIM => Self::Trim { channel: take_id(&mut rest)?, upto: take_number(&mut rest)? },
            OPEN_CURSOR => {
                let channel = Name::from_bytes(take_bytes(&mut rest)?)?;
                let subscriber = SubscriberKey::decode(&mut rest)?;
                let start = Start::decode(take_byte(&mut rest)?, take_number(&mut rest)?)?;
                Self::OpenCursor { channel, subscriber, start }
            }
            MOVE_CURSOR => {
                let channel = take_id(&mut rest)?;
                let subscriber = SubscriberKey::decode(&mut rest)?;
                let (after, events, bytes) =
                    (take_number(&mut rest)?, take_number(&mut rest)?, take_number(&mut rest)?);
                let generation = if version < MOVE_CURSOR_VERSION { 0 } else { take_number(&mut rest)? };
                Self::MoveCursor { channel, subscriber, after, events, bytes, generation }
            }
            RESET_CURSOR => {
                let (channel, subscriber) = (take_id(&mut rest)?, SubscriberKey::decode(&mut rest)?);
                let to = match take_byte(&mut rest)? {
                    0 => None,
                    tag => Some(Start::decode(tag, take_number(&mut rest)?)?),
                };
                Self::ResetCursor { channel, subscriber, to }
            }
            REMOVE_STALE_CURSORS => {
                Self::RemoveStaleCursors { channel: take_id(&mut rest)?, before: take_number(&mut rest)? }
            }
            FAIL_DELIVERY => {
                Self::FailDelivery { channel: take_id(&mut rest)?, sequences: Sequences::decode(&mut rest)? }
            }
            RAISE => match take_number_u32(&mut rest)? {
                level @ ..=NEWEST_LEVEL => Self::Raise { level },
                level => return Err(DecodeError::UnknownLevel(level)),
            },
            PUT => {
                let name = Name::from_bytes(take_bytes(&mut rest)?)?;
                let revision = Some(take_number(&mut rest)?).filter(|revision| *revision != u64::MAX);
                Self::Put { name, revision, value: take_bytes(&mut rest)? }
            }
            CHAIN => Self::Chain { steps: chain::decode(&mut rest)? },
            LIMIT_CHANNELS => Self::LimitChannels { channels: take_number(&mut rest)? },
            _ => Self::Tick,
        };
        if rest.is_empty() { Ok(operation) } else { Err(DecodeError::Trailing) }
    }
}

fn check_header(code: u8, version: u8) -> Result<(), DecodeError> {
    if !(PUBLISH..=RESET_CURSOR).contains(&code) {
        return Err(DecodeError::UnknownCode(code));
    }
    if version == 0 || version > latest_version(code) {
        return Err(DecodeError::UnknownVersion { code, version });
    }
    Ok(())
}

fn put_header(out: &mut BytesMut, code: u8) {
    out.put_u8(code);
    out.put_u8(latest_version(code));
}

/// Returns the latest format version of an operation.
fn latest_version(code: u8) -> u8 {
    match code {
        MOVE => MOVE_VERSION,
        RELEASE => RELEASE_VERSION,
        DROP => DROP_VERSION,
        MOVE_CURSOR => MOVE_CURSOR_VERSION,
        _ => VERSION,
    }
}

fn put_channel(out: &mut BytesMut, kind: Kind, name: &Name) {
    out.put_u8(kind.number());
    put_name(out, name);
}

fn put_name(out: &mut BytesMut, name: &Name) {
    put_number(out, name.as_bytes().len() as u64);
    out.put_slice(name.as_bytes());
}

fn take_channel(from: &mut Bytes) -> Result<(Kind, Name), DecodeError> {
    let number = take_byte(from)?;
    let kind = Kind::from_number(number).ok_or(DecodeError::UnknownKind(number))?;
    let name = Name::from_bytes(take_bytes(from)?)?;
    Ok((kind, name))
}

fn take_id(from: &mut Bytes) -> Result<ChannelId, DecodeError> {
    Ok(ChannelId(take_number(from)?))
}

fn take_reason(from: &mut Bytes) -> Result<DropReason, DecodeError> {
    let number = take_byte(from)?;
    let reason = DropReason::ALL.into_iter().find(|reason| *reason as u8 == number);
    reason.ok_or(DecodeError::UnknownReason(number))
}

fn decode_move(from: &mut Bytes, version: u8) -> Result<Operation, DecodeError> {
    let source = take_id(from)?;
    let to = take_channel(from)?;
    let mode = match take_byte(from)? {
        1 => MoveMode::Return,
        2 => MoveMode::DeadLetter,
        3 => MoveMode::Requeue,
        4 => MoveMode::Redrive,
        5 => MoveMode::Transfer,
        other => return Err(DecodeError::UnknownMode(other)),
    };
    let count = take_number(from)?;
    if count > MAX_MOVE_ITEMS as u64 {
        return Err(DecodeError::TooMany);
    }
    let mut items = Vec::with_capacity((count as usize).min(from.len() / 3));
    for _ in 0..count {
        let sequence = take_number(from)?;
        let receive_count = take_number_u32(from)?;
        let expires_at = take_number(from)?;
        let stored = if version < MOVE_VERSION { None } else { take_stored(from)? };
        items.push(MoveItem { sequence, receive_count, expires_at, stored });
    }
    Ok(Operation::Move { from: source, to, mode, items })
}

fn take_stored(from: &mut Bytes) -> Result<Option<Stored>, DecodeError> {
    let entry = take_number(from)?;
    if entry == 0 {
        return Ok(None);
    }
    if entry >= ENTRY_BOUND {
        return Err(DecodeError::Number);
    }
    Ok(Some(Stored { entry, part: take_number_u16(from)?, bytes: take_number_u32(from)? }))
}

fn decode_release(from: &mut Bytes, version: u8) -> Result<Operation, DecodeError> {
    let count = take_number(from)?;
    if count > MAX_RELEASE_TIMERS as u64 {
        return Err(DecodeError::TooMany);
    }
    let mut timers = Vec::with_capacity((count as usize).min(from.len() / 3));
    for _ in 0..count {
        let due = take_number(from)?;
        let entry = take_number(from)?;
        let part = take_number_u16(from)?;
        let scheduled = if version < RELEASE_VERSION { None } else { take_scheduled(from)? };
        timers.push(TimerRef { due, entry, part, scheduled });
    }
    Ok(Operation::Release { timers })
}

fn take_scheduled(from: &mut Bytes) -> Result<Option<Scheduled>, DecodeError> {
    match take_byte(from)? {
        0 => Ok(None),
        1 => {
            let (channel, expiration) = (take_id(from)?, Expiration(take_number_u32(from)?));
            Ok(Some(Scheduled { channel, expiration, bytes: take_number_u32(from)? }))
        }
        _ => Err(DecodeError::Number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::NameError;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn examples() -> Vec<Operation> {
        let sequences: Sequences = [1, 2, 3, 9, 40].into_iter().collect();
        let items = vec![
            MoveItem { sequence: 7, receive_count: 3, expires_at: 0, stored: None },
            MoveItem {
                sequence: 2,
                receive_count: u32::MAX,
                expires_at: u64::MAX,
                stored: Some(Stored { entry: ENTRY_BOUND - 1, part: u16::MAX, bytes: u32::MAX }),
            },
        ];
        vec![
            Operation::Publish {
                kind: Kind::Queue,
                channel: name("orders"),
                delay_ms: 300,
                expiration_ms: 70_000,
                message: Bytes::from_static(b"body"),
            },
            Operation::Publish {
                kind: Kind::EventsStore,
                channel: name("x"),
                delay_ms: 0,
                expiration_ms: 0,
                message: Bytes::new(),
            },
            Operation::Ack { channel: ChannelId(77), sequences: sequences.clone() },
            Operation::Move { from: ChannelId(1), to: (Kind::Queue, name("dead")), mode: MoveMode::DeadLetter, items },
            Operation::Drop {
                channel: ChannelId(u64::MAX),
                sequences: Sequences::range(1, u64::MAX),
                reason: DropReason::Expired,
            },
            Operation::Drop { channel: ChannelId(1), sequences: Sequences::one(1), reason: DropReason::ReceiveLimit },
            Operation::Release {
                timers: vec![
                    TimerRef { due: 5, entry: 6, part: 7, scheduled: None },
                    TimerRef {
                        due: u64::MAX,
                        entry: 1 << 40,
                        part: 1,
                        scheduled: Some(Scheduled::new(ChannelId(u64::MAX), u64::MAX, u32::MAX)),
                    },
                ],
            },
            Operation::Create { kind: Kind::Queries, channel: name("q") },
            Operation::Delete { kind: Kind::Events, channel: name("é") },
            Operation::Purge { kind: Kind::Queue, channel: name("q"), upto: 99, in_flight: sequences },
            Operation::Tick,
            Operation::DeleteIfIdle { channel: ChannelId(4), last_activity: 1 << 60 },
            Operation::Trim { channel: ChannelId(4), upto: u64::MAX },
            Operation::OpenCursor {
                channel: name("e"),
                subscriber: SubscriberKey::client(&name("c")),
                start: Start::At(7),
            },
            Operation::OpenCursor {
                channel: name("e"),
                subscriber: SubscriberKey::group(&name("c")),
                start: Start::New,
            },
            Operation::MoveCursor {
                channel: ChannelId(9),
                subscriber: SubscriberKey::group(&name("gr")),
                after: 1 << 40,
                events: 3,
                bytes: 4000,
                generation: 1 << 30,
            },
            Operation::ResetCursor { channel: ChannelId(9), subscriber: SubscriberKey::group(&name("gr")), to: None },
            Operation::ResetCursor {
                channel: ChannelId(9),
                subscriber: SubscriberKey::client(&name("c")),
                to: Some(Start::At(300)),
            },
            Operation::RemoveStaleCursors { channel: ChannelId(9), before: 1 << 60 },
            Operation::FailDelivery { channel: ChannelId(9), sequences: Sequences::range(7, 1 << 40) },
            Operation::Raise { level: NEWEST_LEVEL },
            Operation::LimitChannels { channels: 1 << 40 },
            Operation::Put { name: name("a/b"), revision: None, value: Bytes::from_static(b"{}") },
            Operation::Put { name: name("a/b"), revision: Some(0), value: Bytes::new() },
            Operation::Chain {
                steps: vec![
                    Step::Revision { name: name("a/b"), revision: 7 },
                    Step::Alive { channel: ChannelId(9), sequences: Sequences::one(3) },
                    Step::Run(Operation::Tick),
                ],
            },
        ]
    }

    #[test]
    fn operations_round_trip() {
        for operation in examples() {
            let bytes = operation.to_bytes();
            assert_eq!(Operation::decode(&bytes), Ok(operation));
        }
    }

    #[test]
    fn a_version_1_drop_means_expired() {
        let dropped =
            Operation::Drop { channel: ChannelId(7), sequences: Sequences::range(3, 4), reason: DropReason::Expired };
        assert_eq!(Operation::decode(&Bytes::from_static(&[4, 1, 7, 1, 3, 1])), Ok(dropped));
    }

    #[test]
    fn a_cursor_move_without_a_generation_is_written_as_version_1() {
        let subscriber = SubscriberKey::client(&name("c"));
        let moved =
            Operation::MoveCursor { channel: ChannelId(7), subscriber, after: 3, events: 2, bytes: 9, generation: 0 };
        assert_eq!(moved.to_bytes()[..], [13, 1, 7, 2, 1, b'c', 3, 2, 9]);
    }

    #[test]
    fn decoding_does_not_copy_the_message() {
        let operation = examples().remove(0);
        let bytes = operation.to_bytes();
        let Ok(Operation::Publish { message, .. }) = Operation::decode(&bytes) else { panic!("expected a publish") };
        assert_eq!(message.as_ptr(), bytes[bytes.len() - 4..].as_ptr());
    }

    #[test]
    fn a_truncated_operation_is_rejected_or_is_a_shorter_publish() {
        for operation in examples() {
            let bytes = operation.to_bytes();
            for length in 0..bytes.len() {
                match Operation::decode(&bytes.slice(..length)) {
                    Ok(Operation::Publish { .. }) => assert!(matches!(operation, Operation::Publish { .. })),
                    Ok(other) => panic!("{operation:?} truncated to {length} bytes was decoded as {other:?}"),
                    Err(_) => {}
                }
            }
            if !matches!(operation, Operation::Publish { .. }) {
                let mut longer = BytesMut::from(&bytes[..]);
                longer.put_u8(0);
                assert_eq!(Operation::decode(&longer.freeze()), Err(DecodeError::Trailing), "{operation:?}");
            }
        }
    }

    #[test]
    fn invalid_input_gives_a_specific_error() {
        for (bytes, expected) in [
            (&[][..], DecodeError::Truncated),
            (&[0, 1], DecodeError::UnknownCode(0)),
            (&[99, 1], DecodeError::UnknownCode(99)),
            (&[9], DecodeError::Truncated),
            (&[9, 2], DecodeError::UnknownVersion { code: 9, version: 2 }),
            (&[6, 1, 9, 1, b'a'], DecodeError::UnknownKind(9)),
            (&[6, 1, 1, 0], DecodeError::Name(NameError::Empty)),
            (&[6, 1, 1, 1, 0xff], DecodeError::Name(NameError::NotUtf8)),
            (&[3, 1, 5, 1, 1, b'a', 6, 0], DecodeError::UnknownMode(6)),
            (&[3, 1, 5, 1, 1, b'a', 1, 0x81, 0x20], DecodeError::TooMany),
            (&[5, 1, 0x81, 0x08], DecodeError::TooMany),
            (&[4, 2, 5, 1, 0], DecodeError::UnknownReason(5)),
            (&[5, 2, 1, 1, 1, 1, 2], DecodeError::Number),
            (&[5, 3, 0], DecodeError::UnknownVersion { code: 5, version: 3 }),
            (&[2, 1, 5, 0x81, 0x80, 0x40], DecodeError::TooMany),
            (&[12, 1, 1, b'a', 0], DecodeError::Name(NameError::Empty)),
            (&[12, 1, 1, b'a', 1, 1], DecodeError::Name(NameError::Empty)),
            (&[12, 1, 1, b'a', 2, 3, b'c'], DecodeError::UnknownSubscriberType(3)),
            (&[12, 1, 1, b'a', 2, 1, 0xff], DecodeError::Name(NameError::NotUtf8)),
            (&[12, 1, 1, b'a', 2, 1, b'c', 5, 0], DecodeError::UnknownStart(5)),
            (&[12, 1, 1, b'a', 2, 1, b'c', 1, 9], DecodeError::Number),
        ] {
            assert_eq!(Operation::decode(&Bytes::copy_from_slice(bytes)), Err(expected), "{bytes:?}");
        }
    }
}
