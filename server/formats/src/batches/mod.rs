//! Kafka's record batches in format 2, which every client has written since Kafka 0.11, and how they are stored.
//!
//! **A producer's batch is stored whole,** as one part of the log, so only its compressed bytes are flushed and
//! replicated, and a fetch is a copy. That part is a [`WholeBatch`]. It holds neither offsets nor the time at which it
//! was stored, so the same bytes also serve as a block of a [pack](crate::packs).
//!
//! | Subject | How it works | Where |
//! |---|---|---|
//! | Producing | The gateway decompresses the records once, to check and measure them. It keeps them as they were sent, under a header without the producer | [`NewBatch`] |
//! | State | An `Append` states the number of records and their size as events. They become one run, whose sequences share one part. Producers, transactions, limits and trims work on sequences, as for any other run | `server/broker/src/channel/batches.rs` |
//! | Disk | The part is referenced while one of its records is retained. Replication, repair, reclamation and backups see an ordinary body | `server/broker/src/state/referenced` |
//! | Fetching | A batch that is wanted whole and fits the consumer's limits is not decoded. The port sets its offset, and changes its codec if the consumer needs another | `session/fetch` and `batch` in `server/ports/kafka/src` |
//! | Other readers | They get the events that single publishes would have stored, byte for byte. Decoded batches share the cache of packs | `server/replica/src/replication/reads/events/batched.rs` |
//! | Packing | A large batch becomes a block, compressed with zstd. Small ones are merged into blocks of events, and so is a pack that is rewritten | `packs/batch_block.rs` |
//!
//! Three invariants keep the rest simple:
//!
//! 1. A channel loses the records of an unpacked batch all at once, or from its start.
//! 2. No batch is divided between packs. Its events share a position in the log, and packs are ordered by those.
//! 3. Every consumer that has the codec can read a stored batch, and finds in it what its events say.
//!
//! Any other batch is stored as one publish for each record: one that exceeds a pack,
//! has an unusual encoding, or gets its timestamps from the log. So is a small one, because decoding it would cost more
//! than it saves.

mod compression;
mod cursor;
mod event;
mod framing;
mod read;
#[cfg(test)]
mod tests;
mod whole;
mod write;

pub use self::compression::{DecompressError, decompress};
pub use self::read::{
    BatchError, CheckedBatch, MAX_BATCH_HEADERS, MAX_DECOMPRESSED_BYTES, ProducerSequence, RecordBytes,
};
pub use self::whole::{
    BatchEvents, MAX_WHOLE_BATCH_BYTES, MIN_WHOLE_BATCH_BYTES, MalformedBatch, NewBatch, WholeBatch,
};
pub use self::write::{MARKER_PRODUCER_ID, MAX_FETCHED_BATCH_BYTES, abort_marker, compressed, encode, seal};

/// What an event weighs in addition to its bytes. It bounds the number of events in a batch, a block or a pack.
pub const EVENT_OVERHEAD_BYTES: u64 = 64;

const MAGIC: u8 = 2;
/// The position of a batch's length, which covers everything after itself.
pub const LENGTH_AT: usize = 8;
/// The position of the leader epoch.
pub const LEADER_EPOCH_AT: usize = 12;
/// The position of the format's number.
pub const MAGIC_AT: usize = 16;
const CHECKSUM_AT: usize = 17;
/// The position of the attributes. The checksum covers everything from here on.
pub const ATTRIBUTES_AT: usize = 21;
const BASE_TIMESTAMP_AT: usize = 27;
const PRODUCER_AT: usize = 43;
const COUNT_AT: usize = 57;
/// The position of the records.
pub const RECORDS_AT: usize = 61;

/// The bits of a batch's attributes.
const CODEC_BITS: i16 = 0b111;
const LOG_APPEND_TIME_BIT: i16 = 1 << 3;
const TRANSACTIONAL_BIT: i16 = 1 << 4;
/// Marks a batch that only a broker may write.
pub const CONTROL_BIT: i16 = 1 << 5;
