//! The format of a pack: a compressed copy of consecutive events of one topic, with those of its partitions.
//!
//! A pack is stored as consecutive parts of one log entry: its [`Directory`], its blocks, and the directory again, so
//! that one corrupt part costs at most one block. A block holds events of one partition, or events that no partition
//! channel indexes. The directory has the size and the ranges of each block, so a reader decodes only what it needs.
//! A block is either a list of events or a producer's whole batch. Both need nothing but the directory to be read.
//!
//! An offloaded pack has only the two copies of its directory in the log. Its blocks are in an [object](EncodedObject).

mod batch_block;
mod block;
mod directory;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod object;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use kubemq_broker::{PACK_PART_HEADER, Reference};

pub(crate) use self::directory::ObjectBlock;
pub use self::directory::{BlockFormat, BlockInfo, Directory};
pub use self::object::{EncodedObject, MAX_TRAILER_BYTES, ObjectBuilder};
pub(crate) use crate::batches::EVENT_OVERHEAD_BYTES;
use crate::batches::{MAX_WHOLE_BATCH_BYTES, WholeBatch};

/// The max [weight](PackedEvent::weight) of a block, unless it holds one larger event or batch.
pub const MAX_BLOCK_BYTES: u64 = 256 << 10;
/// The max weight of a pack, unless it holds one larger event.
pub const MAX_PACK_BYTES: u64 = 4 << 20;
/// An event that is larger than this is packed without compression, which bounds the memory of the decoder.
pub const MAX_COMPRESSED_BYTES: u64 = 16 << 20;

const _: () = assert!(MAX_WHOLE_BATCH_BYTES <= MAX_PACK_BYTES, "no batch is divided between packs");

/// The batches that some events came from, by their positions in the log.
pub type Batches = BTreeMap<Reference, WholeBatch>;

/// Why a pack cannot be encoded or decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackError {
    /// The bytes are not what the format or the directory says.
    #[error("a pack has a malformed {0}")]
    Malformed(&'static str),
    /// Bytes from a bucket are not those that were uploaded.
    #[error("the checksum does not match")]
    Checksum,
    /// The compression library failed.
    #[error("could not compress a block")]
    Compression,
    /// Decoding a new pack did not give its input.
    #[error("a new pack differs from its events")]
    Mismatch,
}

/// An event in a pack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PackedEvent {
    /// Where it was first stored in the log. That orders the events of a topic and of all its partitions, except that
    /// those of a batch share it.
    pub body: Reference,
    /// When it was stored, in nanoseconds of cluster time.
    pub time: u64,
    /// Its sequence in the topic's channel; 0 if that no longer has it.
    pub topic_sequence: u64,
    /// Its partition, if a partition channel has it.
    pub partition: Option<u16>,
    /// Its sequence in that channel, or else 0.
    pub partition_sequence: u64,
    /// For a tombstone, when compaction first kept it, in nanoseconds; otherwise 0.
    pub tombstone_time: u64,
    /// The event as it was stored.
    pub bytes: Bytes,
}

impl PackedEvent {
    /// Returns what the event counts against the size of a block or a pack.
    #[must_use]
    pub fn weight(&self) -> u64 {
        self.bytes.len() as u64 + EVENT_OVERHEAD_BYTES
    }

    /// Returns its sequence in the channel of a partition, or for `None` in that of the topic.
    #[must_use]
    pub fn sequence_in(&self, partition: Option<u16>) -> Option<u64> {
        let sequence = match partition {
            None => self.topic_sequence,
            Some(_) if partition == self.partition => self.partition_sequence,
            Some(_) => 0,
        };

        (sequence > 0).then_some(sequence)
    }
}

/// Checks the length of a block's part, and its checksum if it is offloaded. The log has checksums of its own.
///
/// # Errors
///
/// If either differs from what `info` says.
pub fn verify_block(info: &BlockInfo, part: &[u8]) -> Result<(), PackError> {
    if part.len() as u64 != info.stored_bytes {
        return Err(block::MALFORMED);
    }
    if info.object.is_some_and(|object| object.checksum != crc32c::crc32c(part)) {
        return Err(PackError::Checksum);
    }
    Ok(())
}

/// Decodes the part of a block. Whatever the input, it allocates at most [`MAX_COMPRESSED_BYTES`] and the list of events.
///
/// # Errors
///
/// If the part is not the block that `info` describes.
pub fn decode_block(info: &BlockInfo, part: &Bytes) -> Result<Vec<PackedEvent>, PackError> {
    verify_block(info, part)?;

    match info.format {
        BlockFormat::Plain | BlockFormat::Zstd => block::decode(info, part),
        BlockFormat::Batch => batch_block::decode(info, part),
    }
}

/// A whole pack in memory.
#[derive(Clone, Debug, Default)]
pub struct DecodedPack {
    /// Its directory.
    pub directory: Directory,
    /// The events of each block.
    pub blocks: Vec<Vec<PackedEvent>>,
}

impl DecodedPack {
    /// Decodes all parts of a pack.
    ///
    /// # Errors
    ///
    /// If one of them is malformed or missing.
    pub fn decode(parts: &[Bytes]) -> Result<Self, PackError> {
        let (directory, blocks) = split_parts(parts)?;

        let blocks = directory.blocks.iter().zip(blocks).map(|(info, part)| decode_block(info, part));
        Ok(Self { blocks: blocks.collect::<Result<_, _>>()?, directory })
    }

    /// Returns the events in the order in which they were stored.
    #[must_use]
    pub fn into_events(self) -> Vec<PackedEvent> {
        let mut events: Vec<PackedEvent> = self.blocks.into_iter().flatten().collect();

        // The sort is stable. Of a batch, the events that its partition has trimmed come first, and so do their blocks.
        events.sort_by_key(|event| event.body);
        events
    }
}

/// Returns the directory of a local pack, and the parts of its blocks.
fn split_parts(parts: &[Bytes]) -> Result<(Directory, &[Bytes]), PackError> {
    let [first, blocks @ .., last] = parts else { return Err(PackError::Malformed("number of parts")) };
    let directory = Directory::decode(first)?;
    if first != last || blocks.len() != directory.blocks.len() {
        return Err(PackError::Malformed("directory"));
    }
    Ok((directory, blocks))
}

/// A new pack.
pub struct EncodedPack {
    /// Its parts, as operations for the log.
    pub parts: Vec<Bytes>,
    /// What decoding them gives.
    pub decoded: DecodedPack,
}

impl EncodedPack {
    /// Packs events, which are in the order in which they were stored. `partition_ends` become those of the directory.
    /// The result is decoded again and compared with the events, because it is about to replace them.
    ///
    /// # Errors
    ///
    /// If compression fails, or the comparison does.
    pub fn encode(events: &[PackedEvent], partition_ends: Vec<u64>) -> Result<Self, PackError> {
        Self::with_batches(events, &Batches::new(), partition_ends)
    }

    /// Like [`Self::encode`], but large batches stay whole.
    ///
    /// # Errors
    ///
    /// The same.
    pub fn with_batches(
        events: &[PackedEvent],
        batches: &Batches,
        partition_ends: Vec<u64>,
    ) -> Result<Self, PackError> {
        let blocks = split_into_blocks(events, batches);
        let mut compressor = block::compressor()?;
        let mut directory = Directory { partition_ends, blocks: Vec::with_capacity(blocks.len()) };
        let mut parts = vec![Bytes::new()];

        for NewBlock { events, batch } in &blocks {
            let (info, part) = match batch {
                Some(batch) => batch_block::encode(batch, events, &mut compressor)?,
                None => block::encode_block(events, &mut compressor)?,
            };
            directory.blocks.push(info);
            parts.push(part);
        }
        parts[0] = directory.encode();
        parts.push(parts[0].clone());

        let decoded = DecodedPack::decode(&parts)?;
        let is_same = decoded.directory == directory
            && decoded.blocks.iter().flatten().eq(blocks.into_iter().flat_map(|block| block.events));
        if is_same { Ok(Self { parts, decoded }) } else { Err(PackError::Mismatch) }
    }

    /// Returns the size of the parts.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.len() as u64).sum()
    }
}

/// The events of a block, and their batch if that is stored in their place.
struct NewBlock<'a> {
    events: Vec<&'a PackedEvent>,
    batch: Option<&'a WholeBatch>,
}

/// Returns the blocks, by partition and then in order.
fn split_into_blocks<'a>(events: &'a [PackedEvent], batches: &'a Batches) -> Vec<NewBlock<'a>> {
    let mut by_partition: BTreeMap<Option<u16>, Vec<&PackedEvent>> = BTreeMap::new();
    for event in events {
        by_partition.entry(event.partition).or_default().push(event);
    }

    let mut blocks = Vec::new();
    for events in by_partition.values() {
        let mut loose = Vec::new();
        for events in events.chunk_by(|one, next| one.body == next.body) {
            match batches.get(&events[0].body) {
                Some(batch) if batch_block::suits(batch, events) => {
                    add_event_blocks(&mut blocks, &std::mem::take(&mut loose));
                    blocks.push(NewBlock { events: events.to_vec(), batch: Some(batch) });
                }
                _ => loose.extend_from_slice(events),
            }
        }
        add_event_blocks(&mut blocks, &loose);
    }
    blocks
}

fn add_event_blocks<'a>(blocks: &mut Vec<NewBlock<'a>>, mut events: &[&'a PackedEvent]) {
    while !events.is_empty() {
        let (block, later) = events.split_at(count_within(events.iter().copied(), MAX_BLOCK_BYTES));
        blocks.push(NewBlock { events: block.to_vec(), batch: None });
        events = later;
    }
}

/// Returns how many of the first events make a pack, and at least 1. It does not end within a batch.
pub fn count_for_pack(events: &[PackedEvent]) -> usize {
    let fitting = count_within(events, MAX_PACK_BYTES);

    events.get(fitting).map_or(fitting, |next| events.partition_point(|event| event.body < next.body))
}

/// Returns how many of the first events weigh at most `max_bytes` together, and at least 1.
fn count_within<'a>(events: impl IntoIterator<Item = &'a PackedEvent>, max_bytes: u64) -> usize {
    let mut weight = 0;
    let fitting = events.into_iter().take_while(|event| {
        weight += event.weight();
        weight <= max_bytes
    });

    fitting.count().max(1)
}

/// Returns what follows the header of a part.
fn content_of(part: &Bytes) -> Result<Bytes, PackError> {
    if !part.starts_with(&PACK_PART_HEADER) {
        return Err(PackError::Malformed("part"));
    }

    let mut content = part.clone();
    content.advance(PACK_PART_HEADER.len());
    Ok(content)
}
