//! Record batches in format 2, which every client has written since Kafka 0.11.

pub(crate) mod compression;
mod compressor;
mod epoch;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use self::compressor::Compressor;
pub(crate) use self::epoch::with_leader_epoch;
pub(crate) use self::read::{BatchError, CheckedBatch, RecordBytes};
pub use self::read::{MAX_BATCH_HEADERS, MAX_DECOMPRESSED_BYTES};
pub use self::write::MAX_FETCHED_BATCH_BYTES;
pub(crate) use self::write::{MARKER_PRODUCER_ID, abort_marker, compressed, encode};

const MAGIC: u8 = 2;
/// The positions of fields in a batch. The length and the checksum each cover everything after themselves.
const LENGTH_AT: usize = 8;
const LEADER_EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
const CHECKSUM_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const PRODUCER_AT: usize = 43;
const RECORDS_AT: usize = 61;

/// The bits of a batch's attributes.
const CODEC_BITS: i16 = 0b111;
const LOG_APPEND_TIME_BIT: i16 = 1 << 3;
const TRANSACTIONAL_BIT: i16 = 1 << 4;
const CONTROL_BIT: i16 = 1 << 5;
