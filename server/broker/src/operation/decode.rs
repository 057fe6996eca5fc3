//! Decodes operations. It never panics: unknown or malformed input gives a [`DecodeError`], and `apply` rejects the
//! operation. A node must not apply an operation of a newer program at all; see [`Operation::check_supported`].

use bytes::Bytes;

use super::chain::{self, Step};
use super::codes::{
    ACK, ADD_PACK, ALL_OR_NONE, APPEND, BEGIN_UPLOAD, CANCEL, CHAIN, COPY_RECORDS, CREATE, DEFER, DELETE,
    DELETE_IF_IDLE, DROP, DROP_VERSION, END_DELAYS, EXTENDED_PUBLISH_VERSION, FAIL_DELIVERY, FORGET_KEYS,
    FORGET_OBJECTS, FORGET_TRANSACTIONS, IN_ORDER, INIT_TRANSACTIONS, JOB, LAST_CODE, LIMIT_CHANNELS, MOVE,
    MOVE_ARRIVALS_VERSION, MOVE_CURSOR, MOVE_CURSOR_VERSION, MOVE_KEYS_VERSION, MOVE_VERSION, OFFLOAD, OPEN_CURSOR,
    PACK_PART, PUBLISH, PUBLISH_VERSION, PURGE, PUT, PUT_DOCUMENTS, RAISE, RECORD_START, REJECT, RELEASE,
    RELEASE_VERSION, REMOVE_STALE_CURSORS, REPLACE_PACKS, RESET_CURSOR, RESUME_CURSOR, REWIND_CURSOR, ROUTE, SET_GROUP,
    SET_QUOTA, SET_SOURCE_STARTS, SET_TOPIC, SKIP_SEQUENCES, SPLIT_SPAN, TRIM, TRIM_AFTER_SPLIT, latest_version,
};
use super::documents::take_documents;
use super::{
    Deferral, DropReason, JobOperation, KafkaOperation, LoggedMessage, MoveItem, MoveMode, Operation, PackOperation,
    SetQuota, TransactionOperation, route,
};
use crate::codec::{
    DecodeError, take_byte, take_bytes, take_count, take_number, take_number_u16, take_number_u32, take_optional,
};
use crate::cursors::{Start, StartRequest, SubscriberKey};
use crate::levels::NEWEST_LEVEL;
use crate::limits::{ENTRY_BOUND, MAX_ATOMIC_PUBLISHES, MAX_MOVE_ITEMS, MAX_RELEASE_TIMERS};
use crate::name::{ChannelId, Kind, Name};
use crate::options::{Arrival, KeyHash, PublishOptions};
use crate::reference::Stored;
use crate::sequences::Sequences;
use crate::timer::{Expiration, Scheduled, TimerRef};

impl Operation {
    /// Checks that `bytes` are not an operation of a newer program. Skipping such an operation would leave this node
    /// with a different state than the others. Other malformed input passes, because every version rejects it alike.
    ///
    /// # Errors
    ///
    /// The code, version or level that this program does not know.
    pub fn check_supported(bytes: &[u8]) -> Result<(), DecodeError> {
        use DecodeError::{UnknownCode, UnknownLevel, UnknownVersion};
        match *bytes {
            [code, version, ..] if code < RAISE || code == PACK_PART || code == ROUTE => check_header(code, version),
            _ => match Self::decode(&Bytes::copy_from_slice(bytes)) {
                Err(error @ (UnknownCode(_) | UnknownVersion { .. } | UnknownLevel(_))) => Err(error),
                _ => Ok(()),
            },
        }
    }

    /// Returns how many of the operations after `bytes` must be in the same batch as it.
    #[inline]
    #[must_use]
    pub fn followers(bytes: &Bytes) -> usize {
        match matches!(
            bytes.first(),
            Some(&(ALL_OR_NONE | IN_ORDER | APPEND | COPY_RECORDS | SET_TOPIC | ADD_PACK | REPLACE_PACKS | OFFLOAD))
        )
        .then(|| Self::decode(bytes))
        {
            Some(Ok(Self::AllOrNone { count } | Self::InOrder { count })) => count.into(),
            Some(Ok(Self::Kafka(operation))) => operation.followers().into(),
            Some(Ok(Self::Pack(operation))) => operation.followers().into(),
            _ => 0,
        }
    }

    /// Decodes a part of an entry and returns the message of its publish or route, which may be a step of a chain.
    pub fn decode_message(bytes: &Bytes) -> Result<Option<LoggedMessage>, DecodeError> {
        Ok(match Self::decode(bytes)? {
            Self::Chain { steps } => steps.into_iter().filter_map(Step::into_operation).find_map(Self::into_message),
            operation => operation.into_message(),
        })
    }

    #[inline]
    fn into_message(self) -> Option<LoggedMessage> {
        match self {
            Self::Publish { channel, expiration_ms, options, message, .. } => {
                let is_dead_letter = options.is_some_and(|options| options.death.is_some());
                Some(LoggedMessage { channel: Some(channel), expiration_ms, is_dead_letter, message })
            }
            Self::Route { header, message, .. } => Some(LoggedMessage {
                channel: None,
                expiration_ms: header.expiration_ms,
                is_dead_letter: false,
                message,
            }),
            _ => None,
        }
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
                let options = if version < PUBLISH_VERSION { None } else { Some(take_options(&mut rest, version)?) };
                return Ok(Self::Publish { kind, channel, delay_ms, expiration_ms, options, message: rest });
            }
            ROUTE => return route::decode(rest),
            ACK => Self::Ack { channel: take_id(&mut rest)?, sequences: Sequences::decode(&mut rest)? },
            MOVE => decode_move(&mut rest, version)?,
            DROP => decode_drop(&mut rest, version)?,
            RELEASE => Self::Release { timers: take_timers(&mut rest, version)? },
            END_DELAYS => decode_end_delays(&mut rest)?,
            CREATE => take_channel(&mut rest).map(|(kind, channel)| Self::Create { kind, channel })?,
            DELETE => take_channel(&mut rest).map(|(kind, channel)| Self::Delete { kind, channel })?,
            PURGE => decode_purge(&mut rest)?,
            DELETE_IF_IDLE => {
                Self::DeleteIfIdle { channel: take_id(&mut rest)?, last_activity: take_number(&mut rest)? }
            }
            TRIM => Self::Trim { channel: take_id(&mut rest)?, upto: take_number(&mut rest)? },
            OPEN_CURSOR => decode_open_cursor(&mut rest)?,
            RECORD_START => decode_record_start(&mut rest)?,
            RESUME_CURSOR => decode_resume_cursor(&mut rest)?,
            MOVE_CURSOR => decode_move_cursor(&mut rest, version)?,
            REWIND_CURSOR => decode_rewind_cursor(&mut rest)?,
            RESET_CURSOR => decode_reset_cursor(&mut rest)?,
            REMOVE_STALE_CURSORS => {
                Self::RemoveStaleCursors { channel: take_id(&mut rest)?, before: take_number(&mut rest)? }
            }
            FAIL_DELIVERY => {
                Self::FailDelivery { channel: take_id(&mut rest)?, sequences: Sequences::decode(&mut rest)? }
            }
            RAISE => decode_raise(&mut rest)?,
            PUT => decode_put(&mut rest)?,
            PUT_DOCUMENTS => decode_put_documents(&mut rest)?,
            CHAIN => Self::Chain { steps: chain::decode(&mut rest)? },
            LIMIT_CHANNELS => Self::LimitChannels { channels: take_number(&mut rest)? },
            DEFER => decode_defer(&mut rest)?,
            JOB => Self::Job { channel: take_id(&mut rest)?, operation: Box::new(JobOperation::decode(&mut rest)?) },
            CANCEL => decode_cancel(&mut rest)?,
            SET_QUOTA => Self::SetQuota(Box::new(SetQuota::decode(&mut rest)?)),
            SKIP_SEQUENCES => Self::SkipSequences { count: take_number(&mut rest)? },
            FORGET_KEYS => Self::ForgetKeys,
            ALL_OR_NONE => decode_all_or_none(&mut rest)?,
            IN_ORDER => Self::InOrder { count: take_number_u16(&mut rest)? },
            REJECT => Self::Reject { count: take_number_u16(&mut rest)?.try_into().map_err(|_| DecodeError::Number)? },
            APPEND..=SET_GROUP | TRIM_AFTER_SPLIT | COPY_RECORDS | SET_SOURCE_STARTS => {
                KafkaOperation::decode(code, version, &mut rest)?.into()
            }
            ADD_PACK..=SPLIT_SPAN | BEGIN_UPLOAD..=FORGET_OBJECTS => PackOperation::decode(code, &mut rest)?.into(),
            INIT_TRANSACTIONS..=FORGET_TRANSACTIONS => TransactionOperation::decode(code, version, &mut rest)?.into(),
            _ => Self::Tick,
        };
        if rest.is_empty() { Ok(operation) } else { Err(DecodeError::Trailing) }
    }
}

fn check_header(code: u8, version: u8) -> Result<(), DecodeError> {
    if !matches!(code, PUBLISH..=JOB | PUT_DOCUMENTS..=LAST_CODE) {
        return Err(DecodeError::UnknownCode(code));
    }
    if version == 0 || version > latest_version(code) {
        return Err(DecodeError::UnknownVersion { code, version });
    }
    Ok(())
}

pub(super) fn take_channel(from: &mut Bytes) -> Result<(Kind, Name), DecodeError> {
    let number = take_byte(from)?;
    let kind = Kind::from_number(number).ok_or(DecodeError::UnknownKind(number))?;
    let name = Name::from_bytes(take_bytes(from)?)?;
    Ok((kind, name))
}

fn take_options(from: &mut Bytes, version: u8) -> Result<Box<PublishOptions>, DecodeError> {
    let options = PublishOptions::decode(from)?;
    Ok(Box::new(if version < EXTENDED_PUBLISH_VERSION { options } else { options.decode_extension(from)? }))
}

fn take_id(from: &mut Bytes) -> Result<ChannelId, DecodeError> {
    Ok(ChannelId(take_number(from)?))
}

fn take_reason(from: &mut Bytes) -> Result<DropReason, DecodeError> {
    let number = take_byte(from)?;
    let reason = DropReason::ALL.into_iter().find(|reason| *reason as u8 == number);
    reason.ok_or(DecodeError::UnknownReason(number))
}

fn decode_drop(from: &mut Bytes, version: u8) -> Result<Operation, DecodeError> {
    let reason = if version < DROP_VERSION { DropReason::Expired } else { take_reason(from)? };
    Ok(Operation::Drop { channel: take_id(from)?, sequences: Sequences::decode(from)?, reason })
}

fn decode_end_delays(from: &mut Bytes) -> Result<Operation, DecodeError> {
    match take_byte(from)? {
        flag @ (0 | 1) => Ok(Operation::EndDelays { timers: take_timers(from, RELEASE_VERSION)?, cancels: flag == 1 }),
        _ => Err(DecodeError::Number),
    }
}

fn decode_purge(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let (kind, channel) = take_channel(from)?;
    let upto = take_number(from)?;
    Ok(Operation::Purge { kind, channel, upto, in_flight: Sequences::decode(from)? })
}

fn decode_open_cursor(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let channel = Name::from_bytes(take_bytes(from)?)?;
    let subscriber = SubscriberKey::decode(from)?;
    let start = Start::decode(take_byte(from)?, take_number(from)?)?;
    Ok(Operation::OpenCursor { channel, subscriber, start })
}

fn decode_record_start(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let channel = take_id(from)?;
    let subscriber = SubscriberKey::decode(from)?;
    Ok(Operation::RecordStart { channel, subscriber, sequence: take_number(from)? })
}

fn decode_resume_cursor(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let channel = Name::from_bytes(take_bytes(from)?)?;
    let subscriber = SubscriberKey::decode(from)?;
    Ok(Operation::ResumeCursor { channel, subscriber, request: StartRequest::decode(from)? })
}

fn decode_move_cursor(from: &mut Bytes, version: u8) -> Result<Operation, DecodeError> {
    let channel = take_id(from)?;
    let subscriber = SubscriberKey::decode(from)?;
    let after = take_number(from)?;
    let events = take_number(from)?;
    let bytes = take_number(from)?;
    let generation = if version < MOVE_CURSOR_VERSION { 0 } else { take_number(from)? };
    Ok(Operation::MoveCursor { channel, subscriber, after, events, bytes, generation })
}

fn decode_rewind_cursor(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let channel = take_id(from)?;
    let subscriber = SubscriberKey::decode(from)?;
    let after = take_number(from)?;
    Ok(Operation::RewindCursor { channel, subscriber, after, generation: take_number(from)? })
}

fn decode_reset_cursor(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let channel = take_id(from)?;
    let subscriber = SubscriberKey::decode(from)?;
    let to = match take_byte(from)? {
        0 => None,
        tag => Some(Start::decode(tag, take_number(from)?)?),
    };
    Ok(Operation::ResetCursor { channel, subscriber, to })
}

fn decode_raise(from: &mut Bytes) -> Result<Operation, DecodeError> {
    match take_number_u32(from)? {
        level @ ..=NEWEST_LEVEL => Ok(Operation::Raise { level }),
        level => Err(DecodeError::UnknownLevel(level)),
    }
}

fn decode_put(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let name = Name::from_bytes(take_bytes(from)?)?;
    let revision = Some(take_number(from)?).filter(|revision| *revision != u64::MAX);
    Ok(Operation::Put { name, revision, value: take_bytes(from)? })
}

fn decode_put_documents(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let (kind, channel) = take_channel(from)?;
    Ok(Operation::PutDocuments { kind, channel, documents: take_documents(from)? })
}

fn decode_cancel(from: &mut Bytes) -> Result<Operation, DecodeError> {
    Ok(Operation::Cancel { channel: Name::from_bytes(take_bytes(from)?)?, key: KeyHash::decode(from)? })
}

fn decode_all_or_none(from: &mut Bytes) -> Result<Operation, DecodeError> {
    match take_number_u16(from)? {
        count @ ..=MAX_ATOMIC_PUBLISHES => Ok(Operation::AllOrNone { count }),
        _ => Err(DecodeError::TooMany),
    }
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
        6 => MoveMode::Expired,
        other => return Err(DecodeError::UnknownMode(other)),
    };
    let count = take_count(from, MAX_MOVE_ITEMS)?;
    let mut items = Vec::with_capacity(count.min(from.len() / 3));
    for _ in 0..count {
        let sequence = take_number(from)?;
        let receive_count = take_number_u32(from)?;
        let expires_at = take_number(from)?;
        let stored = if version < MOVE_VERSION { None } else { take_stored(from)? };
        let arrival = if version < MOVE_ARRIVALS_VERSION { None } else { take_arrival(from)? };
        let unique_key = if version < MOVE_KEYS_VERSION { None } else { take_optional(from, KeyHash::decode)? };
        items.push(MoveItem { sequence, receive_count, expires_at, stored, arrival, unique_key });
    }
    Ok(Operation::Move { from: source, to, mode, items })
}

fn decode_defer(from: &mut Bytes) -> Result<Operation, DecodeError> {
    let channel = take_id(from)?;
    let count = take_count(from, MAX_MOVE_ITEMS)?;
    let mut items = Vec::with_capacity(count.min(from.len() / 3));
    for _ in 0..count {
        let sequence = take_number(from)?;
        let deliveries = take_number_u32(from)?;
        items.push(Deferral { sequence, deliveries, delay_ms: take_number(from)? });
    }
    Ok(Operation::Defer { channel, items })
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

fn take_arrival(from: &mut Bytes) -> Result<Option<Arrival>, DecodeError> {
    match take_byte(from)? {
        0 => Ok(None),
        1 => Ok(Some(Arrival::decode(from)?)),
        _ => Err(DecodeError::Number),
    }
}

/// Decodes a list of delayed messages as this `version` of a release has it.
pub(super) fn take_timers(from: &mut Bytes, version: u8) -> Result<Vec<TimerRef>, DecodeError> {
    let count = take_count(from, MAX_RELEASE_TIMERS)?;
    let mut timers = Vec::with_capacity(count.min(from.len() / 3));
    for _ in 0..count {
        let due = take_number(from)?;
        let entry = take_number(from)?;
        let part = take_number_u16(from)?;
        let scheduled = if version < RELEASE_VERSION { None } else { take_scheduled(from)? };
        timers.push(TimerRef { due, entry, part, scheduled });
    }
    Ok(timers)
}

fn take_scheduled(from: &mut Bytes) -> Result<Option<Scheduled>, DecodeError> {
    match take_byte(from)? {
        0 => Ok(None),
        1 => {
            let channel = take_id(from)?;
            let expiration = Expiration(take_number_u32(from)?);
            Ok(Some(Scheduled { channel, expiration, bytes: take_number_u32(from)? }))
        }
        _ => Err(DecodeError::Number),
    }
}
