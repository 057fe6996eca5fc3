//! The directory of a pack.

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};
use kubemq_broker::limits::{MAX_PACK_PARTS, MAX_PARTITIONS};
use kubemq_broker::{PACK_PART_HEADER, Reference};
use prost::encoding::{decode_varint, encode_varint};

use super::{PackError, content_of};

/// The version of the format of the directory and its blocks.
const VERSION: u64 = 1;
/// The version for an offloaded pack, in which an [`ObjectBlock`] for each block follows the list of blocks.
const OBJECT_VERSION: u64 = 2;

/// How a block is encoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BlockFormat {
    /// Events without compression.
    #[default]
    Plain = 0,
    /// Events in a zstd frame.
    Zstd = 1,
    /// A [whole batch](crate::batches). None exists below protocol level 8.
    Batch = 2,
}

impl BlockFormat {
    fn from_number(number: u64) -> Option<Self> {
        [Self::Plain, Self::Zstd, Self::Batch].into_iter().find(|format| *format as u64 == number)
    }
}

/// What a pack's directory says about one block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockInfo {
    /// The partition of its events.
    pub partition: Option<u16>,
    /// From the first of its sequences in the topic's channel to the last. Other blocks may have sequences in between.
    pub topic_sequences: Range<u64>,
    /// The same in the channel of its partition.
    pub partition_sequences: Range<u64>,
    /// Where its last event was first stored in the log.
    pub last_body: Reference,
    /// When its last event was stored.
    pub last_time: u64,
    /// The number of its events.
    pub count: u64,
    /// Its size before compression.
    pub bytes: u64,
    /// The size of its part.
    pub stored_bytes: u64,
    /// How it is encoded.
    pub format: BlockFormat,
    /// Set for all blocks of an offloaded pack.
    pub object: Option<ObjectBlock>,
}

/// What the directory adds for an offloaded block, so that it can be verified, and measured without a download.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObjectBlock {
    /// Where it starts in the object.
    pub offset: u64,
    /// The CRC-32C of its part.
    pub checksum: u32,
    /// The original size of its events.
    pub event_bytes: u64,
    /// The number of its events that have a sequence in the topic's channel.
    pub topic_count: u64,
    /// The original size of those.
    pub topic_bytes: u64,
    /// When its first event was stored.
    pub first_time: u64,
    /// Where its first event was first stored in the log.
    pub first_body: Reference,
}

impl ObjectBlock {
    /// Most numbers are stored as differences, which are small.
    fn numbers(&self, info: &BlockInfo) -> [u64; 6] {
        [
            self.checksum.into(),
            self.event_bytes,
            info.count - self.topic_count,
            self.event_bytes - self.topic_bytes,
            info.last_time.wrapping_sub(self.first_time),
            info.last_body.word().wrapping_sub(self.first_body.word()),
        ]
    }

    fn decode(from: &mut Bytes, info: &BlockInfo, offset: u64) -> Option<Self> {
        let checksum = u32::try_from(take(from)?).ok()?;
        let event_bytes = take_at_most(from, u32::MAX.into())?;

        Some(Self {
            offset,
            checksum,
            event_bytes,
            topic_count: info.count.checked_sub(take(from)?)?,
            topic_bytes: event_bytes.checked_sub(take(from)?)?,
            first_time: info.last_time.wrapping_sub(take(from)?),
            first_body: Reference::from_word(info.last_body.word().wrapping_sub(take(from)?)),
        })
    }
}

impl BlockInfo {
    /// Returns where it is in its object, if it is offloaded.
    #[must_use]
    pub fn object_range(&self) -> Option<Range<u64>> {
        self.object.map(|object| object.offset..object.offset + self.stored_bytes)
    }

    /// Returns its sequences in the channel of a partition, or for `None` in that of the topic.
    #[must_use]
    pub fn sequences_in(&self, partition: Option<u16>) -> Range<u64> {
        match partition {
            None => self.topic_sequences.clone(),
            Some(_) if partition == self.partition => self.partition_sequences.clone(),
            Some(_) => 0..0,
        }
    }

    fn numbers(&self) -> [u64; 11] {
        [
            self.partition.map_or(0, |number| u64::from(number) + 1),
            self.topic_sequences.start,
            self.topic_sequences.end - self.topic_sequences.start,
            self.partition_sequences.start,
            self.partition_sequences.end - self.partition_sequences.start,
            self.last_body.word(),
            self.last_time,
            self.count,
            self.bytes,
            self.stored_bytes,
            self.format as u64,
        ]
    }

    fn decode(from: &mut Bytes) -> Option<Self> {
        Some(Self {
            partition: u16::try_from(take_at_most(from, MAX_PARTITIONS.into())?).ok()?.checked_sub(1),
            topic_sequences: take_range(from)?,
            partition_sequences: take_range(from)?,
            last_body: Reference::from_word(take(from)?),
            last_time: take(from)?,
            count: take_at_most(from, u32::MAX.into())?,
            bytes: take_at_most(from, u32::MAX.into())?,
            stored_bytes: take_at_most(from, u32::MAX.into())?,
            format: BlockFormat::from_number(take(from)?)?,
            object: None,
        })
    }
}

/// The first and the last part of a pack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// For each partition channel that the topic had, the sequence from which its events are in later packs. A partition
    /// finds a sequence by a binary search over these.
    pub partition_ends: Vec<u64>,
    /// The blocks, in the order of their parts. Those of one partition are neighbors, and in order.
    pub blocks: Vec<BlockInfo>,
}

impl Directory {
    /// Returns the sequence from which a partition's events are in later packs.
    #[must_use]
    pub fn partition_end(&self, partition: u16) -> u64 {
        self.partition_ends.get(usize::from(partition)).copied().unwrap_or(0)
    }

    pub(super) fn encode(&self) -> Bytes {
        let is_offloaded = self.blocks.iter().any(|block| block.object.is_some());
        let mut out = BytesMut::new();
        out.put_slice(&PACK_PART_HEADER);
        encode_varint(if is_offloaded { OBJECT_VERSION } else { VERSION }, &mut out);

        encode_varint(self.partition_ends.len() as u64, &mut out);
        for end in &self.partition_ends {
            encode_varint(*end, &mut out);
        }

        encode_varint(self.blocks.len() as u64, &mut out);
        for number in self.blocks.iter().flat_map(BlockInfo::numbers) {
            encode_varint(number, &mut out);
        }
        for number in self.blocks.iter().filter_map(|block| Some(block.object?.numbers(block))).flatten() {
            encode_varint(number, &mut out);
        }
        out.freeze()
    }

    /// Decodes the first or the last part of a pack.
    ///
    /// # Errors
    ///
    /// If the part is not a directory of a known version.
    pub fn decode(part: &Bytes) -> Result<Self, PackError> {
        let mut content = content_of(part)?;

        Self::decode_content(&mut content).filter(|_| content.is_empty()).ok_or(PackError::Malformed("directory"))
    }

    fn decode_content(from: &mut Bytes) -> Option<Self> {
        let version = take(from).filter(|version| [VERSION, OBJECT_VERSION].contains(version))?;

        let partitions = take_at_most(from, MAX_PARTITIONS.into())?;
        let partition_ends = (0..partitions).map(|_| take(from)).collect::<Option<_>>()?;

        let blocks = take_at_most(from, MAX_PACK_PARTS.into())?;
        let mut blocks: Vec<BlockInfo> = (0..blocks).map(|_| BlockInfo::decode(from)).collect::<Option<_>>()?;

        if version == OBJECT_VERSION {
            let mut offset = 0;
            for block in &mut blocks {
                block.object = Some(ObjectBlock::decode(from, block, offset)?);
                offset += block.stored_bytes;
            }
        }
        Some(Self { partition_ends, blocks })
    }
}

fn take(from: &mut Bytes) -> Option<u64> {
    decode_varint(from).ok()
}

fn take_at_most(from: &mut Bytes, max: u64) -> Option<u64> {
    take(from).filter(|number| *number <= max)
}

fn take_range(from: &mut Bytes) -> Option<Range<u64>> {
    let start = take(from)?;

    Some(start..start.checked_add(take(from)?)?)
}
