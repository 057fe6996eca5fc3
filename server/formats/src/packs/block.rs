//! A block of events. It has a column for each of their numbers, and then their bytes. Numbers that rise are stored as
//! differences, which compress to almost nothing.

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};
use kubemq_broker::{PACK_PART_HEADER, Reference};
use prost::encoding::{decode_varint, encode_varint};
use zstd::bulk::Compressor;

use super::{
    BlockFormat, BlockInfo, EVENT_OVERHEAD_BYTES, MAX_BLOCK_BYTES, MAX_COMPRESSED_BYTES, PackError, PackedEvent,
    content_of,
};

const COMPRESSION_LEVEL: i32 = 3;
pub(super) const MALFORMED: PackError = PackError::Malformed("block");

/// How to get and set one number of an event.
struct Column {
    get: fn(&PackedEvent) -> u64,
    set: fn(&mut PackedEvent, u64),
}

/// The columns before that of the lengths.
const COLUMNS: [Column; 5] = [
    Column { get: |event| event.body.word(), set: |event, word| event.body = Reference::from_word(word) },
    Column { get: |event| event.time, set: |event, time| event.time = time },
    Column { get: |event| event.topic_sequence, set: |event, sequence| event.topic_sequence = sequence },
    Column { get: |event| event.partition_sequence, set: |event, sequence| event.partition_sequence = sequence },
    Column { get: |event| event.tombstone_time, set: |event, time| event.tombstone_time = time },
];

pub(super) fn compressor() -> Result<Compressor<'static>, PackError> {
    let mut compressor = Compressor::new(COMPRESSION_LEVEL).map_err(|_| PackError::Compression)?;

    compressor.include_checksum(true).map_err(|_| PackError::Compression)?;
    Ok(compressor)
}

/// Returns the description and the part of a block with these events, which have the same partition.
pub(super) fn encode_block(
    events: &[&PackedEvent],
    compressor: &mut Compressor<'_>,
) -> Result<(BlockInfo, Bytes), PackError> {
    let plain = encode_events(events);

    let mut compressed = None;
    if plain.len() as u64 <= MAX_COMPRESSED_BYTES {
        let frame = compressor.compress(&plain).map_err(|_| PackError::Compression)?;
        compressed = Some(frame).filter(|frame| frame.len() < plain.len());
    }
    let part = Bytes::from([&PACK_PART_HEADER[..], compressed.as_deref().unwrap_or(&plain)].concat());

    let format = if compressed.is_some() { BlockFormat::Zstd } else { BlockFormat::Plain };
    Ok((describe(events, format, plain.len() as u64, &part)?, part))
}

/// Describes the part of a block with these events, which has `bytes` before compression.
pub(super) fn describe(
    events: &[&PackedEvent],
    format: BlockFormat,
    bytes: u64,
    part: &Bytes,
) -> Result<BlockInfo, PackError> {
    let last = events.last().ok_or(MALFORMED)?;

    Ok(BlockInfo {
        partition: last.partition,
        topic_sequences: range_of(events.iter().map(|event| event.topic_sequence)),
        partition_sequences: range_of(events.iter().map(|event| event.partition_sequence)),
        last_body: last.body,
        last_time: last.time,
        count: events.len() as u64,
        bytes,
        stored_bytes: part.len() as u64,
        format,
        object: None,
    })
}

fn encode_events(events: &[&PackedEvent]) -> BytesMut {
    let mut out = BytesMut::with_capacity(events.iter().map(|event| event.bytes.len() + 16).sum());

    for column in &COLUMNS {
        let mut before = 0_u64;
        for event in events {
            let number = (column.get)(event);
            encode_varint(number.wrapping_sub(before), &mut out);
            before = number;
        }
    }

    for event in events {
        encode_varint(event.bytes.len() as u64, &mut out);
    }
    for event in events {
        out.put_slice(&event.bytes);
    }
    out
}

/// Returns the smallest range that has all these sequences but 0.
fn range_of(sequences: impl Iterator<Item = u64> + Clone) -> Range<u64> {
    let sequences = sequences.filter(|sequence| *sequence > 0);

    sequences.clone().min().unwrap_or(0)..sequences.max().map_or(0, |last| last.saturating_add(1))
}

pub(super) fn decode(info: &BlockInfo, part: &Bytes) -> Result<Vec<PackedEvent>, PackError> {
    let max_bytes = if info.count == 1 { MAX_COMPRESSED_BYTES } else { MAX_BLOCK_BYTES };
    let is_bounded = info.count <= MAX_BLOCK_BYTES / EVENT_OVERHEAD_BYTES
        && (info.bytes <= max_bytes || info.format == BlockFormat::Plain);
    if !is_bounded {
        return Err(MALFORMED);
    }

    let mut plain = content_of(part)?;
    if info.format == BlockFormat::Zstd {
        let capacity = usize::try_from(info.bytes).map_err(|_| MALFORMED)?;
        plain = zstd::bulk::decompress(&plain, capacity).map_err(|_| MALFORMED)?.into();
    }
    if plain.len() as u64 != info.bytes {
        return Err(MALFORMED);
    }

    decode_events(info, &plain).ok_or(MALFORMED)
}

fn decode_events(info: &BlockInfo, plain: &Bytes) -> Option<Vec<PackedEvent>> {
    let blank = PackedEvent { partition: info.partition, ..PackedEvent::default() };
    let mut events = vec![blank; usize::try_from(info.count).ok()?];
    let mut rest = &plain[..];

    for column in &COLUMNS {
        let mut number = 0_u64;
        for event in &mut events {
            number = number.wrapping_add(decode_varint(&mut rest).ok()?);
            (column.set)(event, number);
        }
    }

    let lengths: Vec<u64> = events.iter().map(|_| decode_varint(&mut rest).ok()).collect::<Option<_>>()?;
    for (event, length) in events.iter_mut().zip(lengths) {
        event.bytes = plain.slice_ref(rest.split_off(..usize::try_from(length).ok()?)?);
    }

    let is_listed = |sequence: u64, listed: &Range<u64>| sequence == 0 || listed.contains(&sequence);
    let are_listed = events.iter().all(|event| {
        is_listed(event.topic_sequence, &info.topic_sequences)
            && is_listed(event.partition_sequence, &info.partition_sequences)
    });
    (rest.is_empty() && are_listed).then_some(events)
}
