//! Encodes the batches of a fetch response.

use bytes::{BufMut as _, Bytes, BytesMut};
use kubemq_broker::BatchCodec;
use kubemq_proto::kafka::Record;
use prost::encoding::encode_varint;

use super::compression::compress;
use super::{
    ATTRIBUTES_AT, CHECKSUM_AT, CONTROL_BIT, LEADER_EPOCH_AT, LENGTH_AT, LOG_APPEND_TIME_BIT, MAGIC, PRODUCER_AT,
    RECORDS_AT, TRANSACTIONAL_BIT,
};

/// The most that a record's length, attributes and deltas take.
const MAX_RECORD_PREFIX_BYTES: usize = 21;
/// The size at which a fetch response starts another batch: Kafka's default limit. It also keeps a batch far below
/// 131,070 records, which is the most that older versions of Sarama accept.
pub const MAX_FETCHED_BATCH_BYTES: usize = 1 << 20;
/// The producer id of abort markers, which no producer has.
pub const MARKER_PRODUCER_ID: i64 = 0;

/// Encodes records so that the consumer continues at `next_offset`, also if there is a gap before it.
#[must_use]
pub fn encode(records: &[Record], next_offset: i64, is_log_append_time: bool) -> Bytes {
    let size: usize = records.iter().map(|record| MAX_RECORD_PREFIX_BYTES + contents_bytes(record)).sum();
    let mut buffer = BytesMut::with_capacity(RECORDS_AT + size);
    let attributes = if is_log_append_time { LOG_APPEND_TIME_BIT } else { 0 };
    let mut rest = records;
    while let Some(first) = rest.first() {
        // With the log's time, a consumer gives every record the timestamp of its batch.
        let belongs = |record: &&Record| {
            i32::try_from(record.offset - first.offset).is_ok()
                && (!is_log_append_time || record.timestamp == first.timestamp)
        };
        let (batch, after) = rest.split_at(fitting(rest.iter().take_while(belongs)));
        let end = after.first().map_or(next_offset, |record| record.offset);
        put_batch(&mut buffer, batch, first.offset..end, attributes);
        rest = after;
    }
    if records.is_empty() {
        put_batch(&mut buffer, &[], next_offset - 1..next_offset, attributes);
    }
    buffer.freeze()
}

/// Encodes the marker that ends an aborted transaction, as the last offset before `next_offset`.
///
/// The consumer has got none of that transaction's records, so the marker only moves its position. KafkaJS does not
/// move on after an empty batch.
#[must_use]
pub fn abort_marker(next_offset: i64) -> Bytes {
    // The key is a version and the type, and the value a version and the coordinator's epoch.
    let key = Some(Bytes::from_static(&[0; 4]));
    let value = Some(Bytes::from_static(&[0; 6]));
    let marker = Record { offset: next_offset - 1, key, value, ..Record::default() };

    let mut buffer = BytesMut::new();
    put_batch(&mut buffer, &[marker], next_offset - 1..next_offset, TRANSACTIONAL_BIT | CONTROL_BIT);

    let mut producer = &mut buffer[PRODUCER_AT..];
    producer.put_i64(MARKER_PRODUCER_ID);
    let epoch = 0;
    producer.put_i16(epoch);
    seal(&mut buffer);
    buffer.freeze()
}

/// Returns how many of the records fit into one batch. The first always does.
fn fitting<'a>(records: impl Iterator<Item = &'a Record>) -> usize {
    let mut bytes = RECORDS_AT;
    let fitting = records.take_while(|record| {
        bytes += MAX_RECORD_PREFIX_BYTES + contents_bytes(record);
        bytes <= MAX_FETCHED_BATCH_BYTES
    });

    fitting.count().max(1)
}

/// The header of a batch without a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) offsets: std::ops::Range<i64>,
    pub(super) attributes: i16,
    pub(super) base_timestamp: i64,
    pub(super) max_timestamp: i64,
    pub(super) count: usize,
}

impl Header {
    /// Leaves the length and the checksum to [`seal`].
    pub(super) fn put(&self, buffer: &mut BytesMut) {
        buffer.put_i64(self.offsets.start);
        buffer.put_i32(0);
        let leader_epoch = -1;
        buffer.put_i32(leader_epoch);
        buffer.put_u8(MAGIC);
        buffer.put_u32(0);

        buffer.put_i16(self.attributes);
        buffer.put_i32(i32::try_from(self.offsets.end - 1 - self.offsets.start).unwrap_or(i32::MAX));
        buffer.put_i64(self.base_timestamp);
        buffer.put_i64(self.max_timestamp);
        // No producer id, epoch and sequence.
        buffer.put_bytes(0xff, 8 + 2 + 4);
        buffer.put_i32(self.count as i32);
    }
}

fn put_batch(buffer: &mut BytesMut, records: &[Record], offsets: std::ops::Range<i64>, attributes: i16) {
    let start = buffer.len();
    let base_offset = offsets.start;
    let base_timestamp = records.first().map_or(-1, |record| record.timestamp);
    let max_timestamp = records.iter().map(|record| record.timestamp).max().unwrap_or(-1);
    Header { offsets, attributes, base_timestamp, max_timestamp, count: records.len() }.put(buffer);

    for record in records {
        let timestamp_delta = record.timestamp.wrapping_sub(base_timestamp);
        let offset_delta = record.offset - base_offset;
        let length = 1 + signed_bytes(timestamp_delta) + signed_bytes(offset_delta) + contents_bytes(record);
        put_signed(buffer, length as i64);
        buffer.put_u8(0);
        put_signed(buffer, timestamp_delta);
        put_signed(buffer, offset_delta);
        put_nullable(buffer, record.key.as_deref());
        put_nullable(buffer, record.value.as_deref());
        put_signed(buffer, record.headers.len() as i64);
        for (name, value) in &record.headers {
            put_nullable(buffer, Some(name.as_bytes()));
            put_nullable(buffer, value.as_deref());
        }
    }
    seal(&mut buffer[start..]);
}

/// Sets the length and the checksum of a batch.
pub fn seal(batch: &mut [u8]) {
    let length = (batch.len() - LEADER_EPOCH_AT) as u32;
    batch[LENGTH_AT..LEADER_EPOCH_AT].copy_from_slice(&length.to_be_bytes());
    let checksum = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CHECKSUM_AT..ATTRIBUTES_AT].copy_from_slice(&checksum.to_be_bytes());
}

/// Returns the encoded size of a record's key, value and headers.
fn contents_bytes(record: &Record) -> usize {
    let size = |bytes: Option<&[u8]>| bytes.map_or(1, |bytes| signed_bytes(bytes.len() as i64) + bytes.len());
    let headers = record.headers.iter().map(|(name, value)| size(Some(name.as_bytes())) + size(value.as_deref()));
    size(record.key.as_deref())
        + size(record.value.as_deref())
        + signed_bytes(record.headers.len() as i64)
        + headers.sum::<usize>()
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn signed_bytes(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

fn put_signed(buffer: &mut BytesMut, value: i64) {
    encode_varint(zigzag(value), buffer);
}

fn put_nullable(buffer: &mut BytesMut, bytes: Option<&[u8]>) {
    put_signed(buffer, bytes.map_or(-1, |bytes| bytes.len() as i64));
    buffer.put_slice(bytes.unwrap_or_default());
}

/// Compresses an encoded batch and seals it.
#[must_use]
pub fn compressed(batch: &[u8], codec: Option<BatchCodec>) -> Option<Vec<u8>> {
    let (header, records) = batch.split_at_checked(RECORDS_AT)?;
    let mut batch = header.to_vec();
    match codec {
        None => batch.extend(records),
        Some(codec) => {
            batch[ATTRIBUTES_AT + 1] |= codec as u8;
            batch.extend(compress(codec, records)?);
        }
    }
    seal(&mut batch);
    Some(batch)
}
