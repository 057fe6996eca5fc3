//! Simulates disk corruption by flipping bits in the files of a running or stopped server.

use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use crate::{Options, Server};

/// This many [bodies](body) fill several log segments of a server with these [`options`].
pub const MESSAGES: usize = 300;
/// The message to corrupt. It is in the first log segment, which fills up long before the last message.
pub const CORRUPTED_MESSAGE: usize = 20;

/// Returns options with which a server reads its messages from disk, and soon finds corruption.
#[must_use]
pub fn options() -> Options {
    let set = ["store.segmentSize=1MiB", "limits.tailCache=1MiB", "store.snapshotIdle=1", "store.scrubInterval=1"];
    Options { errors_expected: true, ..Options::of(&set) }
}

/// Returns the start of a message's body, by which [`flip`] finds it.
#[must_use]
pub fn text(number: usize) -> String {
    format!("<message {number}>")
}

/// Returns a body of about 10 kB.
#[must_use]
pub fn body(number: usize) -> String {
    text(number) + &"x".repeat(10_000)
}

/// Returns the sorted files of a directory, or an empty list if it does not exist.
#[must_use]
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).map(|entries| entries.flatten().map(|entry| entry.path()).collect());
    let mut files: Vec<PathBuf> = entries.unwrap_or_default();
    files.sort();
    files
}

/// Returns the first log segment that contains the text: its path, its contents and the offset of the text.
///
/// # Panics
///
/// Panics when there is none.
#[must_use]
pub fn find(server: &Server, wanted: &str) -> (PathBuf, Vec<u8>, usize) {
    let files = files(&server.data().join("log")).into_iter();
    // Files with other extensions are deleted segments that await reuse.
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "seg")) {
        let bytes = std::fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(wanted.len()).position(|window| window == wanted.as_bytes()) {
            return (path, bytes, at);
        }
    }
    panic!("no log segment contains {wanted}");
}

/// Flips a bit 100 bytes after the start of the text in the log. Returns the segment's path.
///
/// # Panics
///
/// Panics if no segment contains the text.
pub fn flip(server: &Server, text: &str) -> PathBuf {
    let (path, _, at) = find(server, text);
    flip_at(&path, at + 100);
    path
}

/// Flips a bit at this offset of a file.
///
/// # Panics
///
/// Panics if the file is shorter.
#[expect(clippy::disallowed_types, reason = "simulated corruption bypasses the broker's disk interface")]
pub fn flip_at(path: &Path, offset: usize) {
    let bytes = std::fs::read(path).expect("to read the log segment");

    // Modify the file in place, because the server has it open.
    let mut file = std::fs::OpenOptions::new().write(true).open(path).expect("to open the log segment");
    file.seek(SeekFrom::Start(offset as u64)).expect("to seek");
    file.write_all(&[bytes[offset] ^ 1]).expect("to write the flipped byte");
}
