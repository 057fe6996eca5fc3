//! The tasks that read the log's files, and verify what they read.
//!
//! Raft reads whole entries, in [chunks](chunk). Consumers read [parts](parts), and only the bytes around those are
//! read, unless the consumer has shown that it [uses most of the log](read_ahead).

use std::sync::Arc;

use bytes::Bytes;
use kubemq_runtime::sync::oneshot;

use self::chunk::Chunk;
use super::scrub::{self, ScrubJob};
use super::shared::Shared;
use super::{Location, PartSpan, PartsRead};
use crate::Error;

pub(super) mod chunk;
mod entry_parts;
mod locate;
mod parts;
pub(crate) mod read_ahead;
mod window;

/// Returned slices pin at most this many times their own size in memory.
const MAX_PINNED_RATIO: u64 = 2;

/// The result for each span of a read.
pub(super) type SpanResults = Vec<Result<PartsRead, Error>>;

/// Whether a read may be served from memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caches {
    Use,
    Bypass,
}

/// A job for the reader tasks.
pub(crate) enum ReadJob {
    /// Read the chunk that starts with this entry.
    Entries { from: u64, reply: oneshot::Sender<Result<Arc<Chunk>, Error>> },
    /// Read parts, wherever they are.
    Parts { spans: Vec<PartSpan>, caches: Caches, reply: oneshot::Sender<Result<SpanResults, Error>> },
    /// Find the segments that hold parts.
    Locate { spans: Vec<PartSpan>, reply: oneshot::Sender<Result<Vec<Location>, Error>> },
    /// List the parts in a body file.
    BodySpans { segment: u64, reply: oneshot::Sender<Result<Vec<PartSpan>, Error>> },
    /// Verify a range of a sealed segment.
    Scrub(ScrubJob),
}

/// Serves reads until the queue is closed.
pub(crate) async fn run(shared: Arc<Shared>, thread: usize) {
    let timer = &shared.read_timers[thread];
    while let Some(job) = shared.reads.pop().await {
        timer.start(shared.clock.now());
        // The requester may have stopped waiting.
        match job {
            ReadJob::Entries { from, reply } => {
                let budget = shared.index.lock().read_ahead.budget_for_entries(from);
                drop(reply.send(chunk::read(&shared, from, budget).await));
            }
            ReadJob::Parts { spans, caches, reply } => drop(reply.send(Ok(parts::read(&shared, &spans, caches).await))),
            ReadJob::Locate { spans, reply } => drop(reply.send(locate::locate(&shared, &spans).await)),
            ReadJob::BodySpans { segment, reply } => drop(reply.send(locate::body_spans(&shared, segment).await)),
            ReadJob::Scrub(ScrubJob { cursor, budget, reply }) => {
                drop(reply.send(scrub::scrub(&shared, cursor, budget).await));
            }
        }
        timer.stop();
    }
}

/// Copies `parts` into one new buffer if they are a small share of their buffer of `buffer_bytes` bytes. Otherwise
/// their holder would pin that whole buffer in memory while accounting only for the parts.
pub(super) fn copy_if_small(parts: &mut [Bytes], buffer_bytes: u64) {
    if !pins_too_much(parts.iter().map(Bytes::len).sum(), buffer_bytes) {
        return;
    }

    let mut copy = Bytes::from(parts.concat());
    for part in parts {
        *part = copy.split_to(part.len());
    }
}

/// Returns whether slices of this total size are too small a part of their buffer to keep it in memory.
pub(super) fn pins_too_much(bytes: usize, buffer_bytes: u64) -> bool {
    bytes as u64 * MAX_PINNED_RATIO < buffer_bytes
}
