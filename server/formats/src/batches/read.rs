//! Decodes the batch of a producer. It takes three steps, so that memory can be reserved before each allocation:
//! [`CheckedBatch::parse`], decompression, and [`RecordBytes::decode`].

use bytes::{Buf as _, Bytes};
use kubemq_broker::BatchCodec;
use kubemq_broker::limits::MAX_BATCH_RECORDS;
use kubemq_proto::kafka::Record;

use super::compression::DecompressError;
use super::cursor::Cursor;
use super::{
    ATTRIBUTES_AT, CHECKSUM_AT, CODEC_BITS, CONTROL_BIT, LEADER_EPOCH_AT, LENGTH_AT, MAGIC, MAGIC_AT, RECORDS_AT,
    TRANSACTIONAL_BIT,
};

/// The max size of a batch's records after decompression.
pub const MAX_DECOMPRESSED_BYTES: usize = 32 * 1024 * 1024;
/// The max number of headers in all records of a batch.
pub const MAX_BATCH_HEADERS: usize = 500_000;
/// Estimates of the memory that a decoded record and a decoded header need besides their contents.
const RECORD_MEMORY_BYTES: usize = 256;
const HEADER_MEMORY_BYTES: usize = 128;

/// Why a batch is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum BatchError {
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

impl From<DecompressError> for BatchError {
    fn from(error: DecompressError) -> Self {
        match error {
            // The checksum was right, so sending the batch again would not help.
            DecompressError::Corrupt => Self::Invalid("its records cannot be decompressed"),
            DecompressError::TooLarge => Self::TooLarge,
        }
    }
}

/// What identifies a batch of an idempotent producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerSequence {
    /// The producer id.
    pub id: i64,
    /// The producer epoch.
    pub epoch: i16,
    /// The sequence of the first record.
    pub sequence: i32,
}

/// A batch whose header and checksum are valid.
#[derive(Clone, Debug)]
pub struct CheckedBatch {
    /// `None` unless the producer is idempotent.
    pub producer: Option<ProducerSequence>,
    /// Whether it joins the open transaction of its producer.
    pub is_transactional: bool,
    /// How the records are compressed.
    pub codec: Option<BatchCodec>,
    /// The records as they were sent.
    pub payload: Bytes,
    /// The number of records.
    pub count: usize,
    pub(super) base_timestamp: i64,
}

impl CheckedBatch {
    /// Returns the number of records that a batch claims to have, without checking it. An impossible number gives 0.
    #[must_use]
    pub fn stated_count(bytes: &[u8]) -> usize {
        let count = bytes.get(super::COUNT_AT..RECORDS_AT).map_or(0, |mut field| field.get_u32() as usize);

        if count <= MAX_BATCH_RECORDS { count } else { 0 }
    }

    /// Parses the records of one partition in a produce request, which must be exactly one batch.
    ///
    /// # Errors
    ///
    /// If the header or the checksum is invalid.
    pub fn parse(bytes: &Bytes) -> Result<Self, BatchError> {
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
    ///
    /// # Errors
    ///
    /// If they are malformed, or exceed a limit.
    pub fn check_records(&self, bytes: Bytes) -> Result<RecordBytes, BatchError> {
        if bytes.len() > MAX_DECOMPRESSED_BYTES {
            return Err(BatchError::TooLarge);
        }
        let mut cursor = Cursor::new(&bytes);
        let mut memory_bytes = self.count * RECORD_MEMORY_BYTES;
        let mut headers_left = MAX_BATCH_HEADERS;
        for _ in 0..self.count {
            let mut record = cursor.record().ok_or(MALFORMED_RECORD)?;
            headers_left = headers_left.checked_sub(record.header_count).ok_or(BatchError::TooManyItems)?;
            memory_bytes += record.header_count * HEADER_MEMORY_BYTES + record.headers.rest.len();
            for _ in 0..record.header_count {
                record.headers.header().ok_or(MALFORMED_RECORD)?;
            }
            if !record.headers.rest.is_empty() {
                return Err(MALFORMED_RECORD);
            }
        }
        if !cursor.rest.is_empty() {
            return Err(BatchError::Invalid("its count of records is wrong"));
        }
        Ok(RecordBytes { bytes, count: self.count, base_timestamp: self.base_timestamp, memory_bytes })
    }
}

pub(super) fn codec(attributes: i16) -> Result<Option<BatchCodec>, BatchError> {
    match attributes & CODEC_BITS {
        0 => Ok(None),
        number => {
            BatchCodec::from_number(number as u8).map(Some).ok_or(BatchError::Invalid("its compression is unknown"))
        }
    }
}

/// The uncompressed records of a batch, which are known to be well-formed.
pub struct RecordBytes {
    bytes: Bytes,
    count: usize,
    base_timestamp: i64,
    /// An estimate of what [`Self::decode`] allocates.
    pub memory_bytes: usize,
}

impl RecordBytes {
    /// Returns the records. Their keys and values are slices of the batch.
    #[must_use]
    pub fn decode(&self) -> Vec<Record> {
        let mut rest = Cursor::new(&self.bytes);
        let mut records = Vec::with_capacity(self.count);

        while let Some(record) = rest.record() {
            records.push(Record { offset: records.len() as i64, ..record.decode(&self.bytes, self.base_timestamp) });
        }
        records
    }
}
