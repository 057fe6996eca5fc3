//! The tasks that read the log's files, and verify what they read.
//!
//! Raft reads whole entries, in [chunks](entries). Consumers read [parts](parts), and only the bytes around those are
//! read, unless the consumer has shown that it [uses most of the log](super::read_ahead).

use std::sync::Arc;

use super::jobs::ReadJob;
use super::scrub::{self, ScrubJob};
use super::shared::Shared;

mod entries;
mod entry_parts;
mod locate;
mod parts;
mod row_cursor;
mod window;

/// Serves reads until the queue is closed.
pub(crate) async fn run(shared: Arc<Shared>, thread: usize) {
    let timer = &shared.read_timers[thread];
    while let Some(job) = shared.reads.pop().await {
        timer.start(shared.clock.now());
        // The requester may have stopped waiting.
        match job {
            ReadJob::Entries { from, reply } => {
                let budget = shared.index.lock().read_ahead.budget_for_entries(from);
                drop(reply.send(entries::read(&shared, from, budget).await));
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
