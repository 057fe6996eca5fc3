//! Encodes operations.

use bytes::{BufMut, Bytes, BytesMut};

use super::codes::{
    ACK, ALL_OR_NONE, CANCEL, CHAIN, CREATE, DEFER, DELETE, DELETE_IF_IDLE, DROP, END_DELAYS, EXTENDED_PUBLISH_VERSION,
    FAIL_DELIVERY, FORGET_KEYS, IN_ORDER, JOB, LIMIT_CHANNELS, MOVE, MOVE_ARRIVALS_VERSION, MOVE_CURSOR,
    MOVE_CURSOR_VERSION, MOVE_KEYS_VERSION, MOVE_VERSION, OPEN_CURSOR, PUBLISH, PUBLISH_VERSION, PURGE, PUT,
    PUT_DOCUMENTS, RAISE, RECORD_START, REJECT, RELEASE, REMOVE_STALE_CURSORS, RESET_CURSOR, RESUME_CURSOR,
    REWIND_CURSOR, SET_QUOTA, SKIP_SEQUENCES, TICK, TRIM, VERSION, latest_version,
};
use super::documents::put_documents;
use super::{Deferral, DropReason, MoveItem, MoveMode, Operation, Step, chain, route};
use crate::codec::{put_number, put_optional};
use crate::cursors::{Start, SubscriberKey};
use crate::name::{ChannelId, Kind, Name};
use crate::options::{KeyHash, PublishOptions};
use crate::reference::Stored;
use crate::sequences::Sequences;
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
    let version = match options {
        None => VERSION,
        Some(options) if options.is_extended() => EXTENDED_PUBLISH_VERSION,
        Some(_) => PUBLISH_VERSION,
    };
    out.put_slice(&[PUBLISH, version]);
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
            Self::Route { header, targets, message } => route::encode(out, header, targets, message),
            Self::Ack { channel, sequences } => put_sequences(out, ACK, *channel, sequences),
            Self::Move { from, to: (kind, name), mode, items } => put_move(out, *from, *kind, name, *mode, items),
            Self::Drop { channel, sequences, reason } => put_drop(out, *channel, sequences, *reason),
            Self::Release { timers } => put_release(out, timers),
            Self::EndDelays { timers, cancels } => put_end_delays(out, timers, *cancels),
            Self::Create { kind, channel } => put_on_channel(out, CREATE, *kind, channel),
            Self::Delete { kind, channel } => put_on_channel(out, DELETE, *kind, channel),
            Self::Purge { kind, channel, upto, in_flight } => put_purge(out, *kind, channel, *upto, in_flight),
            Self::Tick => put_header(out, TICK),
            Self::DeleteIfIdle { channel, last_activity } => {
                put_numbers(out, DELETE_IF_IDLE, [channel.0, *last_activity]);
            }
            Self::Trim { channel, upto } => put_numbers(out, TRIM, [channel.0, *upto]),
            Self::OpenCursor { channel, subscriber, start } => {
                put_on_named_cursor(out, OPEN_CURSOR, channel, subscriber);
                start.encode(out);
            }
            Self::RecordStart { channel, subscriber, sequence } => {
                put_on_cursor(out, RECORD_START, *channel, subscriber);
                put_number(out, *sequence);
            }
            Self::ResumeCursor { channel, subscriber, request } => {
                put_on_named_cursor(out, RESUME_CURSOR, channel, subscriber);
                request.encode(out);
            }
            Self::MoveCursor { channel, subscriber, after, events, bytes, generation } => {
                put_move_cursor(out, *channel, subscriber, [*after, *events, *bytes], *generation);
            }
            Self::RewindCursor { channel, subscriber, after, generation } => {
                put_on_cursor(out, REWIND_CURSOR, *channel, subscriber);
                put_number(out, *after);
                put_number(out, *generation);
            }
            Self::ResetCursor { channel, subscriber, to } => put_reset_cursor(out, *channel, subscriber, *to),
            Self::RemoveStaleCursors { channel, before } => {
                put_numbers(out, REMOVE_STALE_CURSORS, [channel.0, *before])
            }
            Self::FailDelivery { channel, sequences } => put_sequences(out, FAIL_DELIVERY, *channel, sequences),
            Self::Raise { level } => put_numbers(out, RAISE, [u64::from(*level)]),
            Self::Put { name, revision, value } => put_document(out, name, *revision, value),
            Self::PutDocuments { kind, channel, documents } => put_channel_documents(out, *kind, channel, documents),
            Self::Chain { steps } => put_chain(out, steps),
            Self::LimitChannels { channels } => put_numbers(out, LIMIT_CHANNELS, [*channels]),
            Self::Defer { channel, items } => put_defer(out, *channel, items),
            Self::Job { channel, operation } => {
                put_numbers(out, JOB, [channel.0]);
                operation.encode(out);
            }
            Self::Cancel { channel, key } => put_cancel(out, channel, *key),
            Self::Kafka(operation) => operation.encode(out),
            Self::Pack(operation) => operation.encode(out),
            Self::SetQuota(change) => {
                put_header(out, SET_QUOTA);
                change.encode(out);
            }
            Self::SkipSequences { count } => put_numbers(out, SKIP_SEQUENCES, [*count]),
            Self::ForgetKeys => put_header(out, FORGET_KEYS),
            Self::AllOrNone { count } => put_numbers(out, ALL_OR_NONE, [u64::from(*count)]),
            Self::InOrder { count } => put_numbers(out, IN_ORDER, [u64::from(*count)]),
            Self::Reject { count } => put_numbers(out, REJECT, [u64::from(count.get())]),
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

/// Writes an operation that consists only of numbers.
fn put_numbers<const N: usize>(out: &mut BytesMut, code: u8, numbers: [u64; N]) {
    put_header(out, code);
    for number in numbers {
        put_number(out, number);
    }
}

/// Writes an operation that consists of a channel and some of its messages.
fn put_sequences(out: &mut BytesMut, code: u8, channel: ChannelId, sequences: &Sequences) {
    put_header(out, code);
    put_number(out, channel.0);
    sequences.encode(out);
}

/// Starts an operation on a channel that is given by its name.
fn put_on_channel(out: &mut BytesMut, code: u8, kind: Kind, channel: &Name) {
    put_header(out, code);
    put_channel(out, kind, channel);
}

/// Starts an operation on a cursor whose channel is given by its id.
fn put_on_cursor(out: &mut BytesMut, code: u8, channel: ChannelId, subscriber: &SubscriberKey) {
    put_header(out, code);
    put_number(out, channel.0);
    subscriber.encode(out);
}

/// Starts an operation on a cursor whose channel is given by its name.
fn put_on_named_cursor(out: &mut BytesMut, code: u8, channel: &Name, subscriber: &SubscriberKey) {
    put_header(out, code);
    put_name(out, channel);
    subscriber.encode(out);
}

fn put_drop(out: &mut BytesMut, channel: ChannelId, sequences: &Sequences, reason: DropReason) {
    put_header(out, DROP);
    out.put_u8(reason as u8);
    put_number(out, channel.0);
    sequences.encode(out);
}

fn put_release(out: &mut BytesMut, timers: &[TimerRef]) {
    put_header(out, RELEASE);
    put_timers(out, timers);
}

fn put_end_delays(out: &mut BytesMut, timers: &[TimerRef], cancels: bool) {
    put_header(out, END_DELAYS);
    out.put_u8(u8::from(cancels));
    put_timers(out, timers);
}

fn put_purge(out: &mut BytesMut, kind: Kind, channel: &Name, upto: u64, in_flight: &Sequences) {
    put_on_channel(out, PURGE, kind, channel);
    put_number(out, upto);
    in_flight.encode(out);
}

fn put_move_cursor(
    out: &mut BytesMut,
    channel: ChannelId,
    subscriber: &SubscriberKey,
    progress: [u64; 3],
    generation: u64,
) {
    let generation = Some(generation).filter(|generation| *generation > 0);
    out.put_slice(&[MOVE_CURSOR, generation.map_or(VERSION, |_| MOVE_CURSOR_VERSION)]);

    put_number(out, channel.0);
    subscriber.encode(out);
    for number in progress.into_iter().chain(generation) {
        put_number(out, number);
    }
}

fn put_reset_cursor(out: &mut BytesMut, channel: ChannelId, subscriber: &SubscriberKey, to: Option<Start>) {
    put_on_cursor(out, RESET_CURSOR, channel, subscriber);
    match to {
        Some(start) => start.encode(out),
        None => out.put_u8(0),
    }
}

fn put_document(out: &mut BytesMut, name: &Name, revision: Option<u64>, value: &[u8]) {
    put_header(out, PUT);
    put_name(out, name);
    // Revisions are entry indexes, so they are far below the maximum.
    put_number(out, revision.unwrap_or(u64::MAX));
    put_number(out, value.len() as u64);
    out.put_slice(value);
}

fn put_channel_documents(out: &mut BytesMut, kind: Kind, channel: &Name, documents: &[(Bytes, Bytes)]) {
    put_on_channel(out, PUT_DOCUMENTS, kind, channel);
    put_documents(out, documents);
}

fn put_chain(out: &mut BytesMut, steps: &[Step]) {
    put_header(out, CHAIN);
    chain::encode(steps, out);
}

fn put_defer(out: &mut BytesMut, channel: ChannelId, items: &[Deferral]) {
    put_numbers(out, DEFER, [channel.0, items.len() as u64]);
    for item in items {
        put_number(out, item.sequence);
        put_number(out, u64::from(item.deliveries));
        put_number(out, item.delay_ms);
    }
}

fn put_cancel(out: &mut BytesMut, channel: &Name, key: KeyHash) {
    put_header(out, CANCEL);
    put_name(out, channel);
    key.encode(out);
}

fn put_move(out: &mut BytesMut, from: ChannelId, kind: Kind, name: &Name, mode: MoveMode, items: &[MoveItem]) {
    let version = if items.iter().any(|item| item.unique_key.is_some()) {
        MOVE_KEYS_VERSION
    } else if items.iter().any(|item| item.arrival.is_some()) {
        MOVE_ARRIVALS_VERSION
    } else {
        MOVE_VERSION
    };
    out.put_slice(&[MOVE, version]);

    put_number(out, from.0);
    put_channel(out, kind, name);
    out.put_u8(mode as u8);
    put_number(out, items.len() as u64);
    items.iter().for_each(|item| put_move_item(out, item, version));
}

fn put_move_item(out: &mut BytesMut, item: &MoveItem, version: u8) {
    put_number(out, item.sequence);
    put_number(out, u64::from(item.receive_count));
    put_number(out, item.expires_at);
    // Entry indexes start at 1, so 0 encodes `None`.
    put_number(out, item.stored.map_or(0, |stored| stored.entry));
    if let Some(Stored { part, bytes, .. }) = item.stored {
        put_number(out, u64::from(part));
        put_number(out, u64::from(bytes));
    }
    if version >= MOVE_ARRIVALS_VERSION {
        out.put_u8(u8::from(item.arrival.is_some()));
    }
    if let Some(arrival) = item.arrival {
        arrival.encode(out);
    }
    if version >= MOVE_KEYS_VERSION {
        put_optional(out, item.unique_key, |out, key| key.encode(out));
    }
}

pub(super) fn put_channel(out: &mut BytesMut, kind: Kind, name: &Name) {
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
