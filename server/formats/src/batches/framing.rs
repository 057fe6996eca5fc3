//! Checks the framing of compressed records. The broker's decoders accept forms that those of some clients reject.

use bytes::Buf as _;
use kubemq_broker::BatchCodec;

/// The start of snappy data in the framing of Java's library. Two version numbers follow it.
pub(super) const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_VERSIONS: &[u8] = &[0, 0, 0, 1, 0, 0, 0, 1];

const LZ4_MAGIC: &[u8] = &[0x04, 0x22, 0x4d, 0x18];
/// The flags of an LZ4 frame.
const LZ4_DICTIONARY: u8 = 1;
const LZ4_CONTENT_CHECKSUM: u8 = 1 << 2;
const LZ4_CONTENT_SIZE: u8 = 1 << 3;
const LZ4_BLOCK_CHECKSUMS: u8 = 1 << 4;
const LZ4_INDEPENDENT_BLOCKS: u8 = 1 << 5;
/// The flag in the length of a block.
const LZ4_UNCOMPRESSED: u32 = 1 << 31;
/// More blocks than a client makes of the largest batch.
const MAX_LZ4_BLOCKS: usize = 1024;

const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
/// The flag of a zstd frame whose window is its content.
const ZSTD_SINGLE_SEGMENT: u8 = 1 << 5;
/// The descriptor of a window of 8 MiB, which the format advises every decoder to support.
const MAX_ZSTD_WINDOW: u8 = (23 - 10) << 3;

/// Returns whether `input`, which decompresses to `bytes`, is one frame of the kind that clients write.
pub(super) fn is_portable(codec: BatchCodec, input: &[u8], bytes: usize) -> bool {
    match codec {
        // A member ends with the size of its own content.
        BatchCodec::Gzip => input.ends_with(&(bytes as u32).to_le_bytes()),
        BatchCodec::Snappy => input.strip_prefix(XERIAL_MAGIC).is_none_or(|rest| rest.starts_with(XERIAL_VERSIONS)),
        BatchCodec::Lz4 => lz4_blocks(input).is_some(),
        BatchCodec::Zstd => {
            let Some([flags, window, ..]) = input.strip_prefix(ZSTD_MAGIC) else { return false };
            let has_small_window = flags & ZSTD_SINGLE_SEGMENT != 0 || *window <= MAX_ZSTD_WINDOW;

            has_small_window && zstd::zstd_safe::find_frame_compressed_size(input) == Ok(input.len())
        }
    }
}

/// A block of an LZ4 frame.
pub(super) struct Lz4Block<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) is_compressed: bool,
}

/// Returns the blocks of `input`, if it is exactly one frame of independent blocks. No checksum is verified.
pub(super) fn lz4_blocks(input: &[u8]) -> Option<Vec<Lz4Block<'_>>> {
    let mut rest = input.strip_prefix(LZ4_MAGIC)?;
    let flags = *rest.first()?;
    if flags & (LZ4_INDEPENDENT_BLOCKS | LZ4_DICTIONARY) != LZ4_INDEPENDENT_BLOCKS {
        return None;
    }

    let optional = |flag: u8, bytes: usize| if flags & flag == 0 { 0 } else { bytes };
    // The flags, the block size and the header's checksum take one byte each.
    rest = rest.get(3 + optional(LZ4_CONTENT_SIZE, 8)..)?;

    let mut blocks = Vec::new();
    while blocks.len() < MAX_LZ4_BLOCKS {
        let length = rest.try_get_u32_le().ok()?;
        if length == 0 {
            return (rest.len() == optional(LZ4_CONTENT_CHECKSUM, 4)).then_some(blocks);
        }

        // The decoder of frames stops at a block without content, so it has not checked what follows one.
        let bytes = rest.split_off(..(length & !LZ4_UNCOMPRESSED) as usize)?;
        let is_compressed = length & LZ4_UNCOMPRESSED == 0;
        if bytes.len() <= usize::from(is_compressed) {
            return None;
        }

        blocks.push(Lz4Block { bytes, is_compressed });
        rest = rest.get(optional(LZ4_BLOCK_CHECKSUMS, 4)..)?;
    }
    None
}
