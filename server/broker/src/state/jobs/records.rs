//! The snapshot records of a queue's keys, waits and leases. A queue has none of them below level 9.

use bytes::{BufMut, Bytes};

use crate::channel::Channel;
use crate::codec::{put_number, take_number, take_word};
use crate::jobs::{KeyState, Lease};
use crate::operation::{put_key, take_key};
use crate::state::records::{Records, put_numbers};

pub(crate) const QUEUE_KEYS: u8 = 64;
const MESSAGE_WAITS: u8 = 65;
const QUEUE_WAIT: u8 = 66;
pub(crate) const LEASES: u8 = 67;

pub(crate) fn of_channel(channel: &Channel) -> Records {
    let jobs = &channel.jobs;
    let mut records = Records::default();

    for (key, KeyState { messages, wait_end }) in jobs.sorted_keys() {
        let out = records.item(QUEUE_KEYS);
        put_key(out, key);
        put_numbers(out, [messages, wait_end]);
    }
    for (sequence, end) in jobs.message_waits() {
        put_numbers(records.item(MESSAGE_WAITS), [sequence, end]);
    }
    if jobs.queue_wait_end() > 0 {
        put_number(records.record(QUEUE_WAIT), jobs.queue_wait_end());
    }
    for (sequence, Lease { token, began, until, duration_ms }) in jobs.leases(0, u64::MAX) {
        let out = records.item(LEASES);
        put_numbers(out, [sequence, began, until, duration_ms]);
        out.put_u64_le(token);
    }

    records
}

/// Returns `None` if the record is malformed, or names a message that the channel does not have.
pub(crate) fn read(tag: u8, record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    while !record.is_empty() {
        if tag == QUEUE_KEYS {
            let key = take_key(record).ok()?;
            let messages = take_number(record).ok().filter(|messages| (1..1 << 62).contains(messages))?;
            channel.jobs.restore_key(key, KeyState { messages, wait_end: take_number(record).ok()? })?;
        } else if tag == QUEUE_WAIT {
            channel.jobs.postpone_queue(take_number(record).ok()?);
        } else {
            read_of_message(tag, record, channel)?;
        }
    }
    Some(())
}

fn read_of_message(tag: u8, record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    let sequence = take_number(record).ok().filter(|sequence| channel.is_unsettled(*sequence))?;
    let time = take_number(record).ok()?;

    if tag == MESSAGE_WAITS {
        channel.jobs.postpone_message(sequence, time);
    } else {
        let until = take_number(record).ok()?;
        let duration_ms = take_number(record).ok()?;
        channel.jobs.set_lease(sequence, Lease { token: take_word(record).ok()?, began: time, until, duration_ms });
    }
    Some(())
}
