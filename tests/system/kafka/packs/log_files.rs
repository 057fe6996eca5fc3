//! Finds packs in a node's log files.

use std::io::{BufRead as _, Read as _};
use std::path::PathBuf;
use std::time::Duration;

use kubemq_tests::corruption::files;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Server, sleep, wait_until};

/// Every part of a pack starts with these bytes.
const PART_HEADER: [u8; 2] = [38, 1];
/// In a compressed block, they are followed by zstd's magic number.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// In the directory of a channel without partitions, they are followed by a version and the number of partitions.
const DIRECTORY_START: [u8; 2] = [1, 0];
/// A scan reads all files, so it is repeated less often than other checks.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

/// A compressed block of a pack.
pub(super) struct Block {
    pub(super) file: PathBuf,
    pub(super) offset: usize,
    /// Its decompressed content.
    pub(super) text: String,
}

impl Block {
    /// Returns the offset of the directory that precedes the block.
    pub(super) fn directory_offset(&self) -> usize {
        let bytes = std::fs::read(&self.file).unwrap();

        parts(&bytes[..self.offset], &DIRECTORY_START).pop().expect("a directory before the block")
    }
}

/// Returns the offsets of the parts whose content has this start.
fn parts(bytes: &[u8], start: &[u8]) -> Vec<usize> {
    let wanted = [&PART_HEADER, start].concat();
    let mut offsets = Vec::new();
    let mut rest = bytes;

    // Unlike a loop over the bytes, this search is fast in an unoptimized build.
    while rest.skip_until(wanted[0]).unwrap() > 0 {
        if rest.starts_with(&wanted[1..]) {
            offsets.push(bytes.len() - rest.len() - 1);
        }
    }
    offsets
}

/// Returns all intact blocks, including those of replaced packs whose space has not been reclaimed.
pub(super) fn blocks(server: &Server) -> Vec<Block> {
    let mut blocks = Vec::new();

    // Files with other extensions are deleted segments that await reuse.
    for file in files(&server.data().join("log")).into_iter().filter(|it| it.extension() == Some("seg".as_ref())) {
        let bytes = std::fs::read(&file).unwrap_or_default();
        for offset in parts(&bytes, &ZSTD_MAGIC) {
            let decoder = zstd::Decoder::with_buffer(&bytes[offset + PART_HEADER.len()..]).unwrap();
            let mut content = Vec::new();
            if decoder.single_frame().read_to_end(&mut content).is_ok() {
                blocks.push(Block { file: file.clone(), offset, text: String::from_utf8_lossy(&content).into_owned() });
            }
        }
    }
    blocks
}

pub(super) fn find_block(server: &Server, text: &str) -> Option<Block> {
    blocks(server).into_iter().find(|block| block.text.contains(text))
}

/// Waits until the blocks in the log meet a condition.
pub(super) async fn wait_for_blocks(server: &Server, description: &str, condition: impl Fn(&[Block]) -> bool) {
    wait_until(description, WAIT_TIMEOUT, async || {
        sleep(SCAN_INTERVAL).await;
        condition(&blocks(server)).then_some(())
    })
    .await;
}

/// Waits until a pack with this text is in effect.
pub(super) async fn wait_until_packed(server: &Server, text: &str) {
    let is_written = |blocks: &[Block]| blocks.iter().any(|block| block.text.contains(text));
    wait_for_blocks(server, &format!("a pack with {text}"), is_written).await;

    // The pack is applied before any later entry.
    server.fill("barrier", &["after the pack"]).await;
}
