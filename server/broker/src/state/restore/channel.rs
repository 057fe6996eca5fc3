//! Decodes a channel's records: its header, settled set, cursors, failed deliveries and expiries.

use std::sync::Arc;

use bytes::Bytes;

use crate::channel::{Channel, ChannelHeader, Totals};
use crate::codec::{Malformed, take_byte, take_bytes, take_number, take_number_u32, take_word};
use crate::limits::{BITS_PER_BLOCK, MAX_CURSORS_PER_CHANNEL};
use crate::name::{ChannelId, Kind, Name};
use crate::settled::Bits;
use crate::start_history::StartHistory;
use crate::state::expiries::{Expiries, Expiring, ExpiryKey};
use crate::state::legacy::WITHOUT_LAST_USED;
use crate::state::snapshot_format::take_flag;
use crate::timer::BUCKET_NANOS;

/// Sequences stay below this bound, so that incrementing them never overflows.
const SEQUENCE_BOUND: u64 = 1 << 62;

pub(super) fn read_channel_header(record: &mut Bytes) -> Option<ChannelHeader> {
    let id = ChannelId(take_number(record).ok()?);
    let kind = Kind::from_number(take_byte(record).ok()?)?;
    let explicit = take_flag(record)?;
    let name = Name::from_bytes(take_bytes(record).ok()?).ok()?;
    let next = take_number(record).ok()?;
    let floor = take_number(record).ok()?;
    let last_activity = take_number(record).ok()?;
    let mut totals = [0; 8];
    for total in &mut totals {
        *total = take_number(record).ok()?;
    }
    let [sent, sent_bytes, settled, settled_bytes, expired, dead_lettered, redelivered, delayed] = totals;
    let unprocessed = if record.is_empty() { 0 } else { take_number(record).ok()? };
    let totals =
        Totals { sent, sent_bytes, settled, settled_bytes, expired, dead_lettered, unprocessed, redelivered, delayed };
    if next == 0 || next > SEQUENCE_BOUND {
        return None;
    }
    Some(ChannelHeader { id, kind, explicit, name: Arc::from(name.as_str()), next, floor, last_activity, totals })
}

pub(super) fn read_full(record: &mut Bytes, full: &mut Vec<(u64, u64)>) -> Result<(), Malformed> {
    for _ in 0..take_number(record)? {
        full.push((take_number(record)?, take_number(record)?));
    }
    Ok(())
}

pub(super) fn read_partial(record: &mut Bytes, partial: &mut Vec<(u64, Box<Bits>)>) -> Result<(), Malformed> {
    for _ in 0..take_number(record)? {
        let block = take_number(record)?;
        let mut bits = Box::new([0; (BITS_PER_BLOCK / 64) as usize]);
        for word in bits.iter_mut() {
            *word = take_word(record)?;
        }
        partial.push((block, bits));
    }
    Ok(())
}

pub(super) fn read_cursors(record: &mut Bytes, version: u8, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let subscriber = crate::cursors::SubscriberKey::decode(record).ok()?;
        let after = take_number(record).ok().filter(|after| *after < channel.next_sequence())?;
        let last_used = if version > WITHOUT_LAST_USED { take_number(record).ok()? } else { channel.last_activity };
        channel.cursors.restore(subscriber.as_bytes(), crate::cursors::Cursor { after, last_used })?;
    }
    (channel.kind() == Kind::EventsStore && channel.cursors.len() <= MAX_CURSORS_PER_CHANNEL).then_some(())
}

pub(super) fn read_start_histories(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let subscriber = crate::cursors::SubscriberKey::decode(record).ok()?;
        let constant = take_number(record).ok()?;
        let flags = take_number(record).ok().filter(|flags| *flags <= 0b11)?;
        let is_estimate = flags & 0b01 != 0;
        let is_reset_pending = flags & 0b10 != 0;
        let floor = take_number(record).ok().filter(|floor| *floor < channel.next_sequence())?;

        channel.cursor(&subscriber)?;
        channel.cursors.set_history(&subscriber, StartHistory { constant, is_estimate, floor, is_reset_pending });
    }
    Some(())
}

pub(super) fn read_generations(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let subscriber = take_bytes(record).ok()?;
        let generation = take_number(record).ok().filter(|generation| *generation > 0)?;
        channel.cursors.restore_generation(&subscriber, generation)?;
    }
    (channel.kind() == Kind::EventsStore).then_some(())
}

pub(super) fn read_failed_deliveries(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let sequence = take_number(record).ok()?;
        let deliveries = take_number_u32(record).ok()?;
        if deliveries == 0 || !channel.is_unsettled(sequence) || channel.failed_deliveries.get(sequence) > 0 {
            return None;
        }
        channel.failed_deliveries.add(sequence, deliveries);
    }
    Some(())
}

pub(super) fn read_backoffs(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let sequence = take_number(record).ok()?;
        let not_before = take_number(record).ok()?;
        if not_before == 0 || !channel.is_unsettled(sequence) || channel.failed_deliveries.not_before(sequence) > 0 {
            return None;
        }
        channel.failed_deliveries.back_off(sequence, not_before);
    }
    Some(())
}

pub(super) fn read_expiries(record: &mut Bytes, expiries: &mut Expiries) -> Option<()> {
    let at = ExpiryKey { minute: take_number(record).ok()?, channel: ChannelId(take_number(record).ok()?) };
    at.minute.checked_mul(BUCKET_NANOS)?;
    for _ in 0..take_number(record).ok()? {
        let first = take_number(record).ok()?;
        let count = take_number_u32(record).ok()?;
        expiries.restore(at, Expiring { first, count, second: take_number_u32(record).ok()? })?;
    }
    Some(())
}
