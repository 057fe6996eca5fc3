//! Decodes a snapshot's blocks of runs, delayed messages and message copies.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::legacy::WITHOUT_SIZES;
use super::snapshot_format::take_flag;
use crate::codec::{take_byte, take_bytes, take_number, take_number_u16, take_number_u32};
use crate::copies::MessageCopy;
use crate::limits::{COPIES_PER_BLOCK, ENTRY_BOUND, RUNS_PER_BLOCK, TIMERS_PER_BLOCK};
use crate::name::{ChannelId, Name};
use crate::options::Arrival;
use crate::reference::Reference;
use crate::runs::{Run, Seal};
use crate::timer::{BUCKET_NANOS, Expiration, Scheduled, Timer};
use crate::timers::RestoredTimers;

/// Decodes a block of runs from a snapshot of the given version, and whether it was sealed.
pub(super) fn read_runs(record: &mut Bytes, version: u8) -> Option<(Seal, Vec<Run>)> {
    let (seal, mut encoded) = EncodedRuns::open(std::mem::take(record), version)?;
    let runs = encoded.decode()?;
    *record = encoded.rest;
    Some((seal, runs))
}

/// The remaining runs of a block in a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct EncodedRuns {
    rest: Bytes,
    count: usize,
    /// The end and the entry of the previous run, to which the next one is relative.
    end: u64,
    entry: u64,
}

impl EncodedRuns {
    /// Reads the start of a record, which also says whether the block was sealed.
    pub(crate) fn open(mut record: Bytes, version: u8) -> Option<(Seal, Self)> {
        let seal = match take_flag(&mut record)? {
            false => Seal::Open,
            true if version <= WITHOUT_SIZES => Seal::Sealed { bytes: None, keep_resident: true },
            true => Seal::Sealed { bytes: Some(take_number(&mut record).ok()?), keep_resident: true },
        };

        let count = usize::try_from(take_number(&mut record).ok()?).ok().filter(|count| *count <= RUNS_PER_BLOCK)?;
        Some((seal, Self { rest: record, count, end: 0, entry: 0 }))
    }

    /// Returns the next run, or `None` at the end or if it is malformed.
    pub(crate) fn next_run(&mut self) -> Option<Run> {
        self.count = self.count.checked_sub(1)?;

        let mut rest = &self.rest[..];
        let first_sequence = self.end.checked_add(take_number(&mut rest).ok()?)?;
        let entry = self.entry.checked_add(take_number(&mut rest).ok()?).filter(|entry| *entry < ENTRY_BOUND)?;
        let part_and_units = take_number_u32(&mut rest).ok()?;
        let body = Reference::new(entry, part_and_units as u16);
        let batch_units = (part_and_units >> u16::BITS) as u16;
        let count = take_number_u16(&mut rest).ok()?;
        let bytes = take_number_u32(&mut rest).ok()?;

        self.rest.advance(self.rest.len() - rest.len());
        self.end = first_sequence.checked_add(u64::from(count))?;
        self.entry = entry;
        Some(Run { first_sequence, body, batch_units, count, bytes })
    }

    /// Returns all remaining runs, or `None` if one is malformed.
    pub(crate) fn decode(&mut self) -> Option<Vec<Run>> {
        let mut runs = Vec::with_capacity(self.count);
        while self.count > 0 {
            runs.push(self.next_run()?);
        }
        Some(runs)
    }
}

/// Decodes a block of delayed messages: its bucket, whether it was sealed, and its contents.
pub(crate) fn read_timers(record: &mut Bytes) -> Option<(u64, bool, RestoredTimers)> {
    let is_sealed = take_flag(record)?;
    let bucket = take_number(record).ok()?;
    let begin = bucket.checked_mul(BUCKET_NANOS)?;
    let count = usize::try_from(take_number(record).ok()?).ok().filter(|count| *count <= TIMERS_PER_BLOCK)?;
    let mut timers = Vec::with_capacity(count);
    let mut body = 0_u64;
    let mut channel = 0;
    for _ in 0..count {
        let due = begin.checked_add(take_number(record).ok()?)?;
        body = body.checked_add(take_number(record).ok()?)?;
        channel ^= take_number(record).ok()?;
        let expiration = Expiration(take_number_u32(record).ok()?);
        let scheduled = Scheduled { channel: ChannelId(channel), expiration, bytes: take_number_u32(record).ok()? };
        timers.push(Timer { due, body: Reference::from_word(body), scheduled });
    }
    let mut released = Vec::new();
    for _ in 0..take_number(record).ok()? {
        released.push(timers.get(usize::from(take_byte(record).ok()?))?.body);
    }
    Some((bucket, is_sealed, RestoredTimers { timers, released }))
}

/// Decodes delayed messages in the format used up to version 4.
pub(super) fn read_single_timers(record: &mut Bytes, timers: &mut Vec<Timer>) -> Option<()> {
    for _ in 0..take_number(record).ok()? {
        let due = take_number(record).ok()?;
        let body = Reference::from_word(take_number(record).ok()?);
        let channel = ChannelId(take_number(record).ok()?);
        let expiration = Expiration(take_number_u32(record).ok()?);
        let bytes = take_number_u32(record).ok()?;
        timers.push(Timer { due, body, scheduled: Scheduled { channel, expiration, bytes } });
    }
    Some(())
}

pub(super) fn read_copies(record: &mut Bytes, names: &mut BTreeSet<Arc<str>>) -> Option<Vec<MessageCopy>> {
    let count = usize::try_from(take_number(record).ok()?).ok().filter(|count| *count <= COPIES_PER_BLOCK)?;
    let mut copies = Vec::with_capacity(count);
    for _ in 0..count {
        let sequence = take_number(record).ok()?;
        let body = Reference::from_word(take_number(record).ok()?);
        let time = take_number(record).ok()?;
        let expires_at = take_number(record).ok()?;
        let receive_count = take_number_u32(record).ok()?;
        let bytes = take_number_u32(record).ok()?;
        let flags = take_byte(record).ok().filter(|flags| *flags < 32)?;
        let rerouted_from = if flags & 4 == 0 { None } else { Some(intern_name(record, names)?) };
        let arrival = if flags & 16 == 0 { Arrival::default() } else { Arrival::decode(record).ok()? };
        if arrival.death().is_some() && flags & 1 == 0 {
            return None;
        }
        copies.push(MessageCopy {
            sequence,
            expires_at,
            receive_count,
            cleared_policy: flags & 1 != 0,
            fresh: flags & 2 != 0,
            has_expired: flags & 8 != 0,
            ..MessageCopy::new(body, bytes, time, arrival).with_source(rerouted_from)
        });
    }
    Some(copies)
}

/// Decodes a name and interns it, because many copies may share it.
fn intern_name(record: &mut Bytes, names: &mut BTreeSet<Arc<str>>) -> Option<Arc<str>> {
    let name = Name::from_bytes(take_bytes(record).ok()?).ok()?;
    if let Some(known) = names.get(name.as_str()) {
        return Some(Arc::clone(known));
    }
    let name: Arc<str> = Arc::from(name.as_str());
    names.insert(Arc::clone(&name));
    Some(name)
}
