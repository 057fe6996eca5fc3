//! Decodes the batch of a producer. It takes three steps, so that memory can be reserved before each allocation:
//! [`CheckedBatch::parse`], decompression, and [`RecordBytes::decode`].

use bytes::{Buf as _, Bytes};
use kubemq_broker::BatchCodec;
use kubemq_broker::limits::MAX_BATCH_RECORDS;
use kubemq_node::types::kafka::{ProducerSequence, Record};

use super::compression::DecompressError;
use super::{
    ATTRIBUTES_AT, CHECKSUM_AT, CODEC_BITS, CONTROL_BIT, LEADER_EPOCH_AT, LENGTH_AT, MAGIC, MAGIC_AT, RECORDS_AT,
    TRANSACTIONAL_BIT,
};
use crate::errors;

/// The max size of a batch's records after decompression.
pub const MAX_DECOMPRESSED_BYTES: usize = 32 * 1024 * 1024;
/// The max number of headers in all records of a batch.
pub const MAX_BATCH_HEADERS: usize = 500_000;
/// Estimates of the memory that a decoded record and a decoded header need besides their contents.
const RECORD_MEMORY_BYTES: usize = 256;
const HEADER_MEMORY_BYTES: usize = 128;

/// Why a batch is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BatchError {
    #[error("the checksum of the record batch is wrong")]
    Checksum,
    #[error("the record batch is cut off")]
    Truncated,
    #[error("only record batches in format 2 are supported: use a client for Kafka 0.11 or later")]
    OldFormat,
    #[error("the record batch is invalid: {0}")]
    Invalid(&'static str),
    #[error("the batch has more than {MAX_BATCH_RECORDS} records or {MAX_BATCH_HEADERS} headers: lower batch.size")]
    TooManyItems,
    #[error("the batch has more than {MAX_DECOMPRESSED_BYTES} bytes after decompression: lower batch.size")]
    TooLarge,
}

const MALFORMED_RECORD: BatchError = BatchError::Invalid("a record is malformed");

impl BatchError {
    pub(crate) fn code(self) -> i16 {
        match self {
            Self::Checksum | Self::Truncated => errors::CORRUPT_MESSAGE,
            Self::OldFormat | Self::Invalid(_) => errors::INVALID_RECORD,
            Self::TooManyItems | Self::TooLarge => errors::MESSAGE_TOO_LARGE,
        }
    }
}

impl From<DecompressError> for BatchError {
    fn from(error: DecompressError) -> Self {
        match error {
            // The checksum was right, so sending the batch again would not help.
            DecompressError::Corrupt => Self::Invalid("its records cannot be decompressed"),
            DecompressError::TooLarge => Self::TooLarge,
        }
    }
}

/// A batch whose header and checksum are valid.
#[derive(Clone, Debug)]
pub(crate) struct CheckedBatch {
    pub(crate) producer: Option<ProducerSequence>,
    pub(crate) is_transactional: bool,
    pub(crate) codec: Option<BatchCodec>,
    /// The records as they were sent.
    pub(crate) payload: Bytes,
    pub(crate) count: usize,
    base_timestamp: i64,
}

impl CheckedBatch {
    /// Parses the records of one partition in a produce request, which must be exactly one batch.
    pub(crate) fn parse(bytes: &Bytes) -> Result<Self, BatchError> {
        match bytes.get(MAGIC_AT) {
            None if bytes.is_empty() => return Err(BatchError::Invalid("it is empty")),
            Some(magic) if *magic != MAGIC => return Err(BatchError::OldFormat),
            _ if bytes.len() < RECORDS_AT => return Err(BatchError::Truncated),
            _ => {}
        }
        match ((&bytes[LENGTH_AT..]).get_u32() as usize).cmp(&(bytes.len() - LEADER_EPOCH_AT)) {
            std::cmp::Ordering::Greater => return Err(BatchError::Truncated),
            std::cmp::Ordering::Less => return Err(BatchError::Invalid("a partition may have only one batch")),
            std::cmp::Ordering::Equal => {}
        }
        let mut fields = &bytes[ATTRIBUTES_AT..];
        if (&bytes[CHECKSUM_AT..]).get_u32() != crc32c::crc32c(fields) {
            return Err(BatchError::Checksum);
        }
        let attributes = fields.get_i16();
        let last_offset_delta = fields.get_i32();
        let base_timestamp = fields.get_i64();
        let _max_timestamp = fields.get_i64();
        let producer = ProducerSequence { id: fields.get_i64(), epoch: fields.get_i16(), sequence: fields.get_i32() };
        let count = fields.get_i32();
        if attributes & CONTROL_BIT != 0 {
            return Err(BatchError::Invalid("clients may not write control batches"));
        }
        if count <= 0 || last_offset_delta != count - 1 {
            return Err(BatchError::Invalid("its count of records is wrong"));
        }
        if count as usize > MAX_BATCH_RECORDS {
            return Err(BatchError::TooManyItems);
        }
        if producer.id >= 0 && (producer.sequence < 0 || producer.epoch < 0) {
            return Err(BatchError::Invalid("its producer's sequence or epoch is negative"));
        }
        Ok(Self {
            producer: (producer.id >= 0).then_some(producer),
            is_transactional: attributes & TRANSACTIONAL_BIT != 0,
            codec: codec(attributes)?,
            payload: bytes.slice(RECORDS_AT..),
            count: count as usize,
            base_timestamp,
        })
    }

    /// Checks the uncompressed records of this batch. It allocates nothing.
    pub(crate) fn check_records(&self, bytes: Bytes) -> Result<RecordBytes, BatchError> {
        if bytes.len() > MAX_DECOMPRESSED_BYTES {
            return Err(BatchError::TooLarge);
        }
        let mut rest = Cursor(&bytes);
        let mut memory_bytes = self.count * RECORD_MEMORY_BYTES;
        let mut headers_left = MAX_BATCH_HEADERS;
        for _ in 0..self.count {
            let mut record = rest.record().ok_or(MALFORMED_RECORD)?;
            headers_left = headers_left.checked_sub(record.header_count).ok_or(BatchError::TooManyItems)?;
            memory_bytes += record.header_count * HEADER_MEMORY_BYTES + record.headers.0.len();
            for _ in 0..record.header_count {
                record.headers.header().ok_or(MALFORMED_RECORD)?;
            }
            if !record.headers.0.is_empty() {
                return Err(MALFORMED_RECORD);
            }
        }
        if !rest.0.is_empty() {
            return Err(BatchError::Invalid("its count of records is wrong"));
        }
        Ok(RecordBytes { bytes, count: self.count, base_timestamp: self.base_timestamp, memory_bytes })
    }
}

fn codec(attributes: i16) -> Result<Option<BatchCodec>, BatchError> {
    match attributes & CODEC_BITS {
        0 => Ok(None),
        number => {
            BatchCodec::from_number(number as u8).map(Some).ok_or(BatchError::Invalid("its compression is unknown"))
        }
    }
}

/// The uncompressed records of a batch, which are known to be well-formed.
pub(crate) struct RecordBytes {
    bytes: Bytes,
    count: usize,
    base_timestamp: i64,
    /// An estimate of what [`Self::decode`] allocates.
    pub(crate) memory_bytes: usize,
}

impl RecordBytes {
    /// Returns the records. Their keys and values are slices of the batch.
    pub(crate) fn decode(&self) -> Vec<Record> {
        let share = |part: &[u8]| self.bytes.slice_ref(part);
        let mut rest = Cursor(&self.bytes);
        let mut records = Vec::with_capacity(self.count);
        while let Some(mut record) = rest.record() {
            let mut headers = Vec::with_capacity(record.header_count);
            while let Some((name, value)) = record.headers.header() {
                // Kafka's Java clients read a name that is not UTF-8 in the same way.
                headers.push((String::from_utf8_lossy(name).into_owned(), value.map(share)));
            }
            records.push(Record {
                offset: records.len() as i64,
                timestamp: self.base_timestamp.wrapping_add(record.timestamp_delta),
                key: record.key.map(share),
                value: record.value.map(share),
                headers,
            });
        }
        records
    }
}

/// A record whose headers are still encoded.
struct RawRecord<'a> {
    timestamp_delta: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    header_count: usize,
    headers: Cursor<'a>,
}

/// Unread bytes. Its methods return `None` at the end and for malformed input.
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn varint(&mut self) -> Option<i64> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            }
        }
        None
    }

    fn nullable_bytes(&mut self) -> Option<Option<&'a [u8]>> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.0.split_off(..length).map(Some),
            Err(_) => Some(None),
        }
    }

    fn record(&mut self) -> Option<RawRecord<'a>> {
        let mut fields = Cursor(self.nullable_bytes()??);
        let _attributes = fields.0.split_off_first()?;
        let timestamp_delta = fields.varint()?;
        let _offset_delta = fields.varint()?;
        let key = fields.nullable_bytes()?;
        let value = fields.nullable_bytes()?;
        let header_count = usize::try_from(fields.varint()?).ok()?;
        Some(RawRecord { timestamp_delta, key, value, header_count, headers: fields })
    }

    fn header(&mut self) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        Some((self.nullable_bytes()??, self.nullable_bytes()?))
    }
}
