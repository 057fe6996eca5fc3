//! The format of an object in a bucket: the unchanged blocks of neighboring packs, ordered by partition, and a trailer.
//!
//! Readers use the directory in the log. The trailer has a copy for `kubemq doctor`, followed by the copy's checksum and
//! its length, each in four little-endian bytes.

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{BlockInfo, Directory, ObjectBlock, PackError, PackedEvent, decode_block, split_parts};

/// No trailer is larger than this.
pub const MAX_TRAILER_BYTES: u64 = 1 << 20;
const FOOTER_BYTES: usize = 8;
const MALFORMED: PackError = PackError::Malformed("object");

/// A new object.
pub struct EncodedObject {
    /// What is uploaded.
    pub content: Bytes,
    /// Its directory, as an operation for the log.
    pub directory: Bytes,
}

/// Collects the blocks of an object.
#[derive(Default)]
pub struct ObjectBuilder {
    blocks: Vec<(BlockInfo, Bytes)>,
    partition_ends: Vec<u64>,
}

impl ObjectBuilder {
    /// Adds the parts of the local pack that follows the others.
    ///
    /// # Errors
    ///
    /// If one of them is malformed or missing.
    pub fn add_pack(&mut self, parts: &[Bytes]) -> Result<(), PackError> {
        let (directory, blocks) = split_parts(parts)?;

        for (info, part) in directory.blocks.iter().zip(blocks) {
            self.add_block(info, part.clone())?;
        }
        self.partition_ends = directory.partition_ends;
        Ok(())
    }

    fn add_block(&mut self, info: &BlockInfo, part: Bytes) -> Result<(), PackError> {
        let events = decode_block(info, &part)?;
        let first = events.first().ok_or(MALFORMED)?;
        let bytes_of = |event: &PackedEvent| event.bytes.len() as u64;
        let in_topic = events.iter().filter(|event| event.topic_sequence > 0);

        let object = ObjectBlock {
            // The offset is not stored. Decoding the directory computes it.
            offset: 0,
            checksum: crc32c::crc32c(&part),
            event_bytes: events.iter().map(bytes_of).sum(),
            topic_count: in_topic.clone().count() as u64,
            topic_bytes: in_topic.map(bytes_of).sum(),
            first_time: first.time,
            first_body: first.body,
        };
        self.blocks.push((BlockInfo { object: Some(object), ..info.clone() }, part));
        Ok(())
    }

    /// Returns the object.
    ///
    /// # Errors
    ///
    /// If it has too many blocks.
    pub fn finish(mut self) -> Result<EncodedObject, PackError> {
        self.blocks.sort_by_key(|(info, _)| info.partition);
        let (blocks, parts): (Vec<BlockInfo>, Vec<Bytes>) = self.blocks.into_iter().unzip();
        let directory = Directory { partition_ends: self.partition_ends, blocks }.encode();
        Directory::decode(&directory)?;

        let block_bytes: usize = parts.iter().map(Bytes::len).sum();
        let mut content = BytesMut::with_capacity(block_bytes + directory.len() + FOOTER_BYTES);
        for part in parts {
            content.put_slice(&part);
        }

        content.put_slice(&directory);
        content.put_u32_le(crc32c::crc32c(&directory));
        content.put_u32_le(u32::try_from(directory.len()).map_err(|_| MALFORMED)?);
        Ok(EncodedObject { content: content.freeze(), directory })
    }
}

impl Directory {
    /// Returns the indexes of a partition's blocks in an object.
    pub fn section(&self, partition: Option<u16>) -> Range<usize> {
        let start = self.blocks.partition_point(|info| info.partition < partition);

        start..self.blocks.partition_point(|info| info.partition <= partition)
    }

    /// Returns the blocks that may have events of a partition, or for `None` of the topic, with their indexes.
    pub fn blocks_for(&self, partition: Option<u16>) -> impl Iterator<Item = (usize, &BlockInfo)> {
        let is_object = self.blocks.first().is_some_and(|info| info.object.is_some());
        let indexes = if is_object && partition.is_some() { self.section(partition) } else { 0..self.blocks.len() };

        indexes.map(|index| (index, &self.blocks[index]))
    }

    /// Decodes the copy in an object's trailer, given a whole object or its last [`MAX_TRAILER_BYTES`].
    ///
    /// # Errors
    ///
    /// If the trailer is corrupt.
    pub fn from_object_end(end: &Bytes) -> Result<Self, PackError> {
        let (rest, length) = end.split_last_chunk::<4>().ok_or(MALFORMED)?;
        let (rest, checksum) = rest.split_last_chunk::<4>().ok_or(MALFORMED)?;
        let start = rest.len().checked_sub(u32::from_le_bytes(*length) as usize).ok_or(MALFORMED)?;

        let directory = end.slice(start..rest.len());
        if crc32c::crc32c(&directory) != u32::from_le_bytes(*checksum) {
            return Err(PackError::Checksum);
        }
        Self::decode(&directory)
    }
}
