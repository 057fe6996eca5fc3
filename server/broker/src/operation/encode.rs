//! Encodes operations.

use bytes::{BufMut, Bytes, BytesMut};

use super::chain;
use super::codes::{
    ACK, ALL_OR_NONE, CANCEL, CHAIN, CREATE, DEFER, DELETE, DELETE_IF_IDLE, DROP, END_DELAYS, FAIL_DELIVERY,
    FORGET_KEYS, IN_ORDER, LIMIT_CHANNELS, MOVE, MOVE_ARRIVALS_VERSION, MOVE_CURSOR, MOVE_CURSOR_VERSION, MOVE_VERSION,
    OPEN_CURSOR, PUBLISH, PUBLISH_VERSION, PURGE, PUT, RAISE, RECORD_START, REJECT, RELEASE, REMOVE_STALE_CURSORS,
    RESET_CURSOR, RESUME_CURSOR, REWIND_CURSOR, SET_QUOTA, SKIP_SEQUENCES, TICK, TRIM, VERSION, latest_version,
};
use super::{MoveItem, Operation};
use crate::codec::put_number;
use crate::name::{Kind, Name};
use crate::options::PublishOptions;
use crate::reference::Stored;
use crate::timer::{Scheduled, TimerRef};

/// Writes the header of an [`Operation::Publish`]; everything appended to `out` afterward is the message. This saves a
/// copy when the message is encoded directly into the same buffer.
pub fn put_publish_header(
    out: &mut BytesMut,
    kind: Kind,
    channel: &Name,
    delay_ms: u64,
    expiration_ms: u64,
    options: Option<&PublishOptions>,
) {
    out.put_slice(&[PUBLISH, options.map_or(VERSION, |_| PUBLISH_VERSION)]);
    put_channel(out, kind, channel);
    put_number(out, delay_ms);
    put_number(out, expiration_ms);
    if let Some(options) = options {
        options.encode(out);
    }
}

impl Operation {
    /// Appends the encoded operation.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Publish { kind, channel, delay_ms, expiration_ms, options, message } => {
                out.reserve(message.len() + channel.as_bytes().len() + 32);
                put_publish_header(out, *kind, channel, *delay_ms, *expiration_ms, options.as_deref());
                out.put_slice(message);
            }
            Self::Ack { channel, sequences } => {
                put_header(out, ACK);
                put_number(out, channel.0);
                sequences.encode(out);
            }
            Self::Move { from, to: (kind, name), mode, items } => {
                let has_arrivals = items.iter().any(|item| item.arrival.is_some());
                out.put_slice(&[MOVE, if has_arrivals { MOVE_ARRIVALS_VERSION } else { MOVE_VERSION }]);
                put_number(out, from.0);
                put_channel(out, *kind, name);
                out.put_u8(*mode as u8);
                put_number(out, items.len() as u64);
                items.iter().for_each(|item| put_move_item(out, item, has_arrivals));
            }
            Self::Drop { channel, sequences, reason } => {
                put_header(out, DROP);
                out.put_u8(*reason as u8);
                put_number(out, channel.0);
                sequences.encode(out);
            }
            Self::Release { timers } => {
                put_header(out, RELEASE);
                put_timers(out, timers);
            }
            Self::EndDelays { timers, cancels } => {
                put_header(out, END_DELAYS);
                out.put_u8(u8::from(*cancels));
                put_timers(out, timers);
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
            Self::RecordStart { channel, subscriber, sequence } => {
                put_header(out, RECORD_START);
                put_number(out, channel.0);
                subscriber.encode(out);
                put_number(out, *sequence);
            }
            Self::ResumeCursor { channel, subscriber, request } => {
                put_header(out, RESUME_CURSOR);
                put_name(out, channel);
                subscriber.encode(out);
                request.encode(out);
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
            Self::RewindCursor { channel, subscriber, after, generation } => {
                put_header(out, REWIND_CURSOR);
                put_number(out, channel.0);
                subscriber.encode(out);
                put_number(out, *after);
                put_number(out, *generation);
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
            Self::Defer { channel, items } => {
                put_header(out, DEFER);
                put_number(out, channel.0);
                put_number(out, items.len() as u64);
                for item in items {
                    put_number(out, item.sequence);
                    put_number(out, u64::from(item.deliveries));
                    put_number(out, item.delay_ms);
                }
            }
            Self::Cancel { channel, key } => {
                put_header(out, CANCEL);
                put_name(out, channel);
                key.encode(out);
            }
            Self::Kafka(operation) => operation.encode(out),
            Self::Pack(operation) => operation.encode(out),
            Self::SetQuota(change) => {
                put_header(out, SET_QUOTA);
                change.encode(out);
            }
            Self::SkipSequences { count } => {
                put_header(out, SKIP_SEQUENCES);
                put_number(out, *count);
            }
            Self::ForgetKeys => put_header(out, FORGET_KEYS),
            Self::AllOrNone { count } => {
                put_header(out, ALL_OR_NONE);
                put_number(out, u64::from(*count));
            }
            Self::InOrder { count } => {
                put_header(out, IN_ORDER);
                put_number(out, u64::from(*count));
            }
            Self::Reject { count } => {
                put_header(out, REJECT);
                put_number(out, u64::from(count.get()));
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
}

fn put_header(out: &mut BytesMut, code: u8) {
    out.put_u8(code);
    out.put_u8(latest_version(code));
}

fn put_move_item(out: &mut BytesMut, item: &MoveItem, has_arrivals: bool) {
    put_number(out, item.sequence);
    put_number(out, u64::from(item.receive_count));
    put_number(out, item.expires_at);
    // Entry indexes start at 1, so 0 encodes `None`.
    put_number(out, item.stored.map_or(0, |stored| stored.entry));
    if let Some(Stored { part, bytes, .. }) = item.stored {
        put_number(out, u64::from(part));
        put_number(out, u64::from(bytes));
    }
    if has_arrivals {
        out.put_u8(u8::from(item.arrival.is_some()));
    }
    if let Some(arrival) = item.arrival {
        arrival.encode(out);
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

pub(super) fn put_timers(out: &mut BytesMut, timers: &[TimerRef]) {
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
