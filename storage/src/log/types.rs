//! The argument and result types of the log's API.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::entry::{LogId, Vote};
use super::frame::FRAME_HEADER_BYTES;

/// The log's settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The capacity of a segment for write groups. A larger frame gets its own segment.
    pub segment_bytes: u64,
    /// The size of the tail cache. Entries that are not yet synced and applied stay in memory regardless.
    pub tail_cache_bytes: u64,
    /// Bytes of recently written data to leave in the kernel's page cache.
    pub page_cache_bytes: u64,
    /// Max bytes of frames per write group, unless a single frame is larger.
    pub group_bytes: u64,
    /// The free space below which [the disk is nearly full](super::Log::is_nearly_full). The effective value is at most
    /// 5% of the disk and at least four segments. Zero disables the check.
    pub reserve_bytes: u64,
    /// When writes are synced.
    pub sync_policy: SyncPolicy,
}

impl Options {
    /// Returns how much of a disk of `total` bytes must stay free.
    #[must_use]
    pub fn reserve_for(&self, total: u64) -> u64 {
        let min = 4 * self.segment_bytes;
        (total / 20).clamp(min, self.reserve_bytes.max(min))
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            tail_cache_bytes: 64 << 20,
            page_cache_bytes: 256 << 20,
            group_bytes: 4 << 20,
            reserve_bytes: 0,
            sync_policy: SyncPolicy::EveryGroup,
        }
    }
}

/// When writes are synced to disk, which determines what an acknowledgment guarantees.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SyncPolicy {
    /// Every group is synced before it is acknowledged, so acknowledged data survives a power loss.
    #[default]
    EveryGroup,
    /// Entries are synced within this interval, if the disk keeps up; everything else is synced before it is
    /// acknowledged. Acknowledged data survives a process crash, but a power loss may lose the entries of the last
    /// interval. In this mode, "synced" means "written" in the log's API and in the state that it reports.
    Interval(Duration),
}

/// The state of a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct State {
    /// The id of the node that owns this directory.
    pub node_id: Option<u64>,
    /// The newest durable vote.
    pub vote: Vote,
    /// The last entry, or the purge point if that is beyond all entries.
    pub last: Option<LogId>,
    /// The purge point.
    pub purged: Option<LogId>,
    /// The last entry known to be committed. May be out of date.
    pub committed: Option<LogId>,
    /// The newest snapshot and its name.
    pub snapshot: Option<(LogId, String)>,
    /// The index of the last entry that is synced on this node, or 0 if there is none.
    pub synced_index: u64,
    /// Whether the log has failed and rejects all writes.
    pub failed: bool,
}

/// A part that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartRead {
    /// The entry's timestamp.
    pub time: u64,
    /// Its bytes.
    pub bytes: Bytes,
}

/// A part of an entry that is stored in a body file, for example one received with a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Body {
    /// The entry's index.
    pub entry: u64,
    /// The part's number.
    pub part: u16,
    /// The entry's timestamp.
    pub time: u64,
    /// The part's bytes.
    pub bytes: Bytes,
}

impl Body {
    /// The most that a body takes in its file in addition to its bytes.
    pub const OVERHEAD_BYTES: u64 = FRAME_HEADER_BYTES as u64;
}

/// Consecutive parts of one entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartSpan {
    /// The entry's index.
    pub entry: u64,
    /// The parts' numbers.
    pub parts: Range<u16>,
}

/// The segment from which a part would be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder {
    /// No file has the part.
    None,
    /// This segment has an entry with that index, which is assumed to have the part.
    Log(u64),
    /// This body file has the part.
    BodyFile(u64),
}

impl Holder {
    /// Returns the segment's number.
    #[must_use]
    pub const fn segment(self) -> Option<u64> {
        match self {
            Self::None => None,
            Self::Log(number) | Self::BodyFile(number) => Some(number),
        }
    }
}

/// Parts of a requested span that have the same holder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Location {
    /// The position of the requested span in the request.
    pub position: usize,
    /// The parts.
    pub span: PartSpan,
    /// Where they are.
    pub holder: Holder,
    /// About how much of a body file they take, or 0 if they are in none.
    pub body_bytes: u64,
}

/// A summary of one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentInfo {
    /// The segment number. Higher is newer.
    pub number: u64,
    /// The lowest index of its entries, including truncated ones.
    pub first: Option<u64>,
    /// The highest index of its entries, including truncated ones.
    pub last: Option<u64>,
    /// Bytes written to it.
    pub bytes: u64,
    /// The number of parts, including those of truncated entries but not the first part of each entry.
    pub parts: u64,
    /// Whether the segment is closed for writing.
    pub sealed: bool,
    /// Whether it is a body segment, which holds individual parts and no entries.
    pub bodies_only: bool,
    /// Whether a read has found the index in its footer corrupt.
    pub has_corrupt_footer: bool,
}
