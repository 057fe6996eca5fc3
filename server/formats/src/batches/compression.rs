//! The four codecs.

use std::cell::RefCell;
use std::io::{Read, Write as _};

use kubemq_broker::BatchCodec;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use zstd::zstd_safe::zstd_sys::ZSTD_ErrorCode;
use zstd::zstd_safe::{DCtx, is_error_kind};

use super::framing::{XERIAL_MAGIC, lz4_blocks};

const XERIAL_HEADER_BYTES: usize = 16;
/// A fetch waits for the compression, so speed matters more than the last few percent.
const ZSTD_LEVEL: i32 = 1;
const GZIP_LEVEL: u32 = 1;

thread_local! {
    /// Creating a context takes about as long as decompressing a small batch.
    static ZSTD_CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Why records cannot be decompressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecompressError {
    /// The input is not valid for its codec.
    Corrupt,
    /// The output exceeds the limit.
    TooLarge,
}

/// Decompresses `input`, unless the result exceeds `max_bytes`. It uses about twice that much memory.
///
/// # Errors
///
/// If it does, or the input is corrupt.
pub fn decompress(codec: BatchCodec, input: &[u8], max_bytes: usize) -> Result<Vec<u8>, DecompressError> {
    match codec {
        BatchCodec::Gzip => read_all(flate2::bufread::MultiGzDecoder::new(input), max_bytes),
        BatchCodec::Snappy => snappy(input, max_bytes),
        BatchCodec::Lz4 => read_all(lz4_flex::frame::FrameDecoder::new(input), max_bytes),
        BatchCodec::Zstd => zstd(input, max_bytes),
    }
}

/// Decompresses input that was checked before it was stored, and whose output has `bytes`.
pub(super) fn decompress_stored(codec: BatchCodec, input: &[u8], bytes: usize) -> Option<Vec<u8>> {
    if codec != BatchCodec::Lz4 {
        return decompress(codec, input, bytes).ok();
    }

    // The decoder of frames would clear a buffer of the largest block size, often 4 MiB, and copy the output once more.
    let mut output = vec![0; bytes];
    let mut filled = 0;
    for block in lz4_blocks(input)? {
        let free = &mut output[filled..];
        if block.is_compressed {
            filled += lz4_flex::block::decompress_into(block.bytes, free).ok()?;
        } else {
            free.get_mut(..block.bytes.len())?.copy_from_slice(block.bytes);
            filled += block.bytes.len();
        }
    }

    output.truncate(filled);
    Some(output)
}

fn read_all(decoder: impl Read, max_bytes: usize) -> Result<Vec<u8>, DecompressError> {
    let mut output = Vec::new();
    decoder.take(max_bytes as u64 + 1).read_to_end(&mut output).map_err(|_| DecompressError::Corrupt)?;
    if output.len() > max_bytes { Err(DecompressError::TooLarge) } else { Ok(output) }
}

/// Java frames its blocks, whereas librdkafka sends a single raw one.
fn snappy(input: &[u8], max_bytes: usize) -> Result<Vec<u8>, DecompressError> {
    let mut output = Vec::new();
    if !input.starts_with(XERIAL_MAGIC) {
        return snappy_block(input, &mut output, max_bytes).map(|()| output);
    }
    let mut rest = input.get(XERIAL_HEADER_BYTES..).ok_or(DecompressError::Corrupt)?;
    while !rest.is_empty() {
        let (length, after) = rest.split_first_chunk().ok_or(DecompressError::Corrupt)?;
        let length = u32::from_be_bytes(*length) as usize;
        let (block, after) = after.split_at_checked(length).ok_or(DecompressError::Corrupt)?;
        snappy_block(block, &mut output, max_bytes)?;
        rest = after;
    }
    Ok(output)
}

fn snappy_block(block: &[u8], output: &mut Vec<u8>, max_bytes: usize) -> Result<(), DecompressError> {
    let length = snap::raw::decompress_len(block).map_err(|_| DecompressError::Corrupt)?;
    let start = output.len();
    if length > max_bytes - start {
        return Err(DecompressError::TooLarge);
    }
    output.resize(start + length, 0);
    snap::raw::Decoder::new().decompress(block, &mut output[start..]).map_err(|_| DecompressError::Corrupt)?;
    Ok(())
}

/// Decodes all frames in one call, so that the output is the window. A streaming decoder would allocate the window that
/// a frame states.
fn zstd(input: &[u8], max_bytes: usize) -> Result<Vec<u8>, DecompressError> {
    let mut output = Vec::with_capacity(max_bytes);
    ZSTD_CONTEXT.with_borrow_mut(|context| context.decompress(&mut output, input)).map_err(|code| {
        let is_too_large = is_error_kind(code, ZSTD_ErrorCode::ZSTD_error_dstSize_tooSmall);
        if is_too_large { DecompressError::TooLarge } else { DecompressError::Corrupt }
    })?;

    output.shrink_to_fit();
    Ok(output)
}

/// Compresses `input` in a form that every client reads.
#[must_use]
pub(crate) fn compress(codec: BatchCodec, input: &[u8]) -> Option<Vec<u8>> {
    match codec {
        BatchCodec::Gzip => {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL));
            encoder.write_all(input).ok()?;
            encoder.finish().ok()
        }
        // One raw block, as librdkafka sends it.
        BatchCodec::Snappy => snap::raw::Encoder::new().compress_vec(input).ok(),
        // Independent blocks, which Java requires. Its reader allocates two buffers of the block size.
        BatchCodec::Lz4 => {
            let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
            let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
            encoder.write_all(input).ok()?;
            encoder.finish().ok()
        }
        // The frame states the size of its content, so clients need not guess it.
        BatchCodec::Zstd => zstd::bulk::compress(input, ZSTD_LEVEL).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_limited_to_the_byte() {
        let input = b"0123456789".repeat(30_000);
        for codec in BatchCodec::ALL {
            let compressed = compress(codec, &input).unwrap();
            assert_eq!(decompress(codec, &compressed, input.len()).as_ref(), Ok(&input), "{codec:?}");
            for max_bytes in [input.len() - 1, 1000, 0] {
                assert_eq!(decompress(codec, &compressed, max_bytes), Err(DecompressError::TooLarge), "{codec:?}");
            }
            let cut = &compressed[..compressed.len() / 2];
            assert_eq!(decompress(codec, cut, input.len()), Err(DecompressError::Corrupt), "{codec:?}");
        }
    }

    #[test]
    fn several_frames_and_blocks_share_the_limit() {
        let parts = |codec| [compress(codec, b"first ").unwrap(), compress(codec, b"second").unwrap()];
        let blocks = parts(BatchCodec::Snappy).map(|block| [&(block.len() as u32).to_be_bytes()[..], &block].concat());
        let xerial = [XERIAL_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1], &blocks.concat()].concat();
        let inputs = [
            (BatchCodec::Gzip, parts(BatchCodec::Gzip).concat()),
            (BatchCodec::Zstd, parts(BatchCodec::Zstd).concat()),
            (BatchCodec::Snappy, xerial),
        ];
        for (codec, input) in inputs {
            assert_eq!(decompress(codec, &input, 12).unwrap(), b"first second", "{codec:?}");
            assert_eq!(decompress(codec, &input, 11), Err(DecompressError::TooLarge), "{codec:?}");
        }
    }

    #[test]
    fn a_zstd_stream_is_limited_by_its_output_and_not_by_its_window() {
        let input: Vec<u8> = (0..40_000_u64).flat_map(|number| (number * number).to_string().into_bytes()).collect();
        let mut encoder = zstd::Encoder::new(Vec::new(), 3).unwrap();
        encoder.write_all(&input).unwrap();
        let mut stream = encoder.finish().unwrap();

        // The header has no content size. Make it state a window of 1 GiB.
        assert_eq!(stream[4], 0);
        stream[5] = (30 - 10) << 3;

        let output = decompress(BatchCodec::Zstd, &stream, 8 * input.len()).unwrap();
        assert!(output == input && output.capacity() == input.len());
        for max_bytes in (0..input.len()).step_by(4999) {
            assert_eq!(decompress(BatchCodec::Zstd, &stream, max_bytes), Err(DecompressError::TooLarge), "{max_bytes}");
        }
    }
}
