//! What the writer and the readers of a snapshot share: its version, the tags of its records, and the ways in which it
//! can be invalid.

use bytes::Bytes;

use crate::codec::take_byte;

pub(crate) const MAGIC: &[u8; 4] = b"KMQB";
pub(crate) const VERSION: u8 = 8;

pub(crate) const HEADER: u8 = 1;
pub(crate) const CHANNEL: u8 = 2;
pub(crate) const FULL: u8 = 3;
pub(crate) const PARTIAL: u8 = 4;
pub(crate) const RUNS: u8 = 5;
pub(crate) const COPIES: u8 = 6;
pub(crate) const TIMERS: u8 = 7;
pub(crate) const ORIGIN: u8 = 8;
pub(crate) const RESULTS: u8 = 9;
pub(crate) const END: u8 = 10;
pub(crate) const CURSORS: u8 = 11;
pub(crate) const TIMER_BLOCK: u8 = 12;
pub(crate) const FAILED_DELIVERIES: u8 = 13;
pub(crate) const EXPIRIES: u8 = 14;
pub(crate) const DOCUMENT: u8 = 15;
pub(crate) const GENERATIONS: u8 = 16;
pub(crate) const BACKOFFS: u8 = 17;
pub(crate) const DEDUP_KEYS: u8 = 18;
pub(crate) const DELAYED_OPTIONS: u8 = 19;
// The tags from 20 to 28 are in `kafka::records`, 30 to 32 and 49 to 51 in `packs::records`, 33 to 39 in
// `kafka::transactions::records`, 48 in `clock`, 52 in `quotas`, 56 and 57 in `first_sequences`, 64
// to 67 in `jobs::records`, and 72 in `documents`.
pub(crate) const START_HISTORIES: u8 = 29;
pub(crate) const UNIQUE_KEYS: u8 = 40;

/// Why a snapshot could not be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The input is truncated.
    #[error("the snapshot is truncated")]
    Truncated,
    /// The bytes do not start with a snapshot header.
    #[error("this is not a snapshot")]
    NotASnapshot,
    /// The snapshot has an unsupported format version.
    #[error("the snapshot has unknown version {0}")]
    UnknownVersion(u8),
    /// The snapshot has a protocol level that this program does not support.
    #[error("the snapshot has unknown protocol level {0}: use the version of kubemq that wrote it")]
    UnknownLevel(u32),
    /// The checksum does not match.
    #[error("the snapshot is corrupt: checksum mismatch")]
    Checksum,
    /// A record cannot be decoded.
    #[error("the snapshot is corrupt: cannot decode a record with tag {0}")]
    Record(u8),
    /// The records are inconsistent with each other.
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(&'static str),
    /// Extra bytes follow the end record.
    #[error("the snapshot has trailing bytes")]
    Trailing,
}

pub(super) fn take_flag(from: &mut Bytes) -> Option<bool> {
    match take_byte(from).ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}
