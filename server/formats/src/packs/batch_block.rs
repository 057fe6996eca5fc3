//! A block that is a [whole batch](crate::batches). Its events share their position and their time, and have consecutive
//! sequences, so the directory says all that the batch does not.

use std::ops::Range;

use bytes::Bytes;
use kubemq_broker::BatchCodec;
use zstd::bulk::Compressor;

use super::block::{MALFORMED, describe};
use super::{BlockFormat, BlockInfo, PackError, PackedEvent};
use crate::batches::WholeBatch;

/// A smaller batch compresses better in a block with its neighbors.
const MIN_BATCH_BYTES: u64 = 64 << 10;

/// Returns whether a batch becomes a block, given those of its events that are packed for one partition.
pub(super) fn suits(batch: &WholeBatch, events: &[&PackedEvent]) -> bool {
    let in_topic = events.iter().filter(|event| event.topic_sequence > 0).count();
    let is_complete = events.len() == usize::from(batch.count()) && (in_topic == 0 || in_topic == events.len());

    is_complete && batch.plain_bytes() >= MIN_BATCH_BYTES
}

/// Returns the description and the part of the block. The batch changes its codec to zstd if that makes it smaller.
pub(super) fn encode(
    batch: &WholeBatch,
    events: &[&PackedEvent],
    compressor: &mut Compressor<'_>,
) -> Result<(BlockInfo, Bytes), PackError> {
    let mut part = batch.part().clone();

    if batch.codec() != Some(BatchCodec::Zstd) {
        let records = batch.plain_records().map_err(|_| MALFORMED)?;
        let frame = compressor.compress(&records).map_err(|_| PackError::Compression)?;
        let recompressed = batch.with_payload(Some(BatchCodec::Zstd), &frame);
        if recompressed.part().len() < part.len() {
            part = recompressed.part().clone();
        }
    }
    Ok((describe(events, BlockFormat::Batch, batch.plain_bytes(), &part)?, part))
}

pub(super) fn decode(info: &BlockInfo, part: &Bytes) -> Result<Vec<PackedEvent>, PackError> {
    let batch = WholeBatch::parse(part.clone()).map_err(|_| MALFORMED)?;
    let has_all_or_none =
        |sequences: &Range<u64>| sequences.is_empty() || sequences.end - sequences.start == info.count;
    let is_described = u64::from(batch.count()) == info.count
        && batch.plain_bytes() == info.bytes
        && has_all_or_none(&info.topic_sequences)
        && has_all_or_none(&info.partition_sequences);
    if !is_described {
        return Err(MALFORMED);
    }

    let contents = batch.events().and_then(|events| events.get(0..batch.count().into())).map_err(|_| MALFORMED)?;
    let mut topic_sequences = info.topic_sequences.clone();
    let mut partition_sequences = info.partition_sequences.clone();
    let events = contents.into_iter().map(|bytes| PackedEvent {
        body: info.last_body,
        time: info.last_time,
        topic_sequence: topic_sequences.next().unwrap_or(0),
        partition: info.partition,
        partition_sequence: partition_sequences.next().unwrap_or(0),
        tombstone_time: 0,
        bytes,
    });
    Ok(events.collect())
}
