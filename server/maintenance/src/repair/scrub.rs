//! The scrubber slowly rereads sealed segments, so that corruption is found before a client needs the message.
//!
//! It reads one segment at a time at a limited rate, and slows down further while the disk is busy. It logs and counts
//! what it finds and deletes nothing; see [`repair`](crate::repair).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_raft::{Node as Raft, PartRange};
use kubemq_replica::Replica;
use kubemq_runtime::{Clock, Tasks, chain};
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::{Log, ScrubCorruption, ScrubCursor, ScrubResult};
use parking_lot::Mutex;

use super::scrub_progress::ScrubProgress;

/// The delay before the first pass after start-up, unless the configured interval is shorter.
const INITIAL_DELAY: Duration = Duration::from_secs(300);
/// How many bytes are read at once.
const STEP_BYTES: u64 = 1 << 20;
/// The disk counts as busy if there are more file reads than this during one delay between steps.
const BUSY_READS: u64 = 16;
/// The factor by which the delay between steps grows while the disk is busy.
const BUSY_SLOWDOWN: u32 = 10;
/// The maximum number of corrupt locations that are remembered, so that each is logged once.
pub const MAX_KNOWN_CORRUPTIONS: usize = 64 * 1024;

/// The rate and frequency of scrubbing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubOptions {
    /// The maximum read rate. 0 disables scrubbing.
    pub bytes_per_second: u64,
    /// The time from the end of one pass to the start of the next.
    pub interval: Duration,
}

impl Default for ScrubOptions {
    fn default() -> Self {
        Self { bytes_per_second: 4 << 20, interval: Duration::from_secs(24 * 3600) }
    }
}

/// The statistics of the scrubber.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Bytes read since start-up.
    pub bytes: u64,
    /// The number of known corrupt locations in files that still exist.
    pub corruptions: u64,
    /// When the last pass ended, in Unix seconds. 0 if none has.
    pub last_pass: u64,
}

/// The background check of sealed segments, with its counters.
#[derive(Debug, Default)]
pub struct Scrubber {
    bytes: AtomicU64,
    last_pass: AtomicU64,
    /// The known corrupt locations: segment, offset, and the part if only one part is affected.
    known: Mutex<BTreeSet<(u64, u64, Option<u16>)>>,
}

impl Scrubber {
    /// Returns the statistics of the scrubber.
    #[must_use]
    pub fn stats(&self) -> ScrubStats {
        ScrubStats {
            bytes: self.bytes.load(Ordering::Relaxed),
            corruptions: u64::try_from(self.known.lock().len()).unwrap_or(u64::MAX),
            last_pass: self.last_pass.load(Ordering::Relaxed),
        }
    }

    /// Records the corruptions found in one step, and returns the new ones.
    fn record_new(&self, segment: u64, corruptions: Vec<ScrubCorruption>) -> Vec<ScrubCorruption> {
        let mut known = self.known.lock();
        let key =
            |corruption: &ScrubCorruption| (segment, corruption.offset, corruption.lost.and_then(|(_, part)| part));
        corruptions
            .into_iter()
            .filter(|corruption| known.len() < MAX_KNOWN_CORRUPTIONS && known.insert(key(corruption)))
            .collect()
    }
}

/// Reads the sealed segments in order to find corruption.
pub(crate) struct Scrubbing {
    clock: Clock,
    tasks: Tasks,
    raft: Raft,
    log: Log,
}

impl Scrubbing {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            tasks: replica.runtime().tasks.clone(),
            raft: replica.raft().clone(),
            log: replica.log().clone(),
        }
    }

    /// Scrubs all sealed segments periodically until the node stops.
    pub(crate) async fn run(self, scrubber: Arc<Scrubber>, options: ScrubOptions, progress: ScrubProgress) {
        if options.bytes_per_second == 0 {
            return;
        }
        let clock = &self.clock;
        clock.sleep(options.interval.min(INITIAL_DELAY)).await;

        let mut interrupted_at = progress.load(&self.tasks).await;
        loop {
            match self.pass(&scrubber, options, &progress, interrupted_at.take()).await {
                Ok(()) => scrubber.last_pass.store(clock.wall().0 / 1_000_000_000, Ordering::Relaxed),
                Err(StorageError::Closed) => return,
                Err(error) => {
                    tracing::error!(error = %chain(&error), "scrubbing the log failed; will retry at the next pass")
                }
            }
            clock.sleep(options.interval).await;
        }
    }

    /// Scrubs the sealed segments, or those that an interrupted pass has left.
    async fn pass(
        &self,
        scrubber: &Scrubber,
        options: ScrubOptions,
        progress: &ScrubProgress,
        interrupted_at: Option<u64>,
    ) -> Result<(), StorageError> {
        let log = &self.log;
        let sealed: Vec<u64> = log.segments().iter().filter(|info| info.sealed).map(|info| info.number).collect();
        scrubber.known.lock().retain(|(segment, ..)| sealed.contains(segment));

        // A number beyond all segments is from a log that a resync or a restore has replaced.
        let first = interrupted_at.filter(|first| sealed.last() >= Some(first)).unwrap_or(0);
        for segment in sealed.into_iter().filter(|segment| *segment >= first) {
            progress.save(&self.tasks, Some(segment)).await;

            let mut next = Some(ScrubCursor::start_of(segment));
            while let Some(cursor) = next {
                let ScrubResult { bytes, corruptions, next: following } =
                    log.scrub(cursor, STEP_BYTES.min(options.bytes_per_second)).await?;
                scrubber.bytes.fetch_add(bytes, Ordering::Relaxed);
                if !corruptions.is_empty() {
                    self.report(scrubber.record_new(segment, corruptions)).await;
                }
                self.throttle(Duration::from_millis(bytes.saturating_mul(1000) / options.bytes_per_second)).await;
                next = following;
            }
        }

        progress.save(&self.tasks, None).await;
        Ok(())
    }

    /// Sleeps between two steps, for longer while the disk is busy.
    async fn throttle(&self, delay: Duration) {
        let log = &self.log;
        for _ in 0..BUSY_SLOWDOWN {
            let before = log.stats();
            self.clock.sleep(delay).await;
            let after = log.stats();
            if after.bytes - before.bytes <= STEP_BYTES && after.file_reads - before.file_reads <= BUSY_READS {
                return;
            }
        }
    }

    async fn report(&self, corruptions: Vec<ScrubCorruption>) {
        let lost: BTreeSet<(u64, Option<u16>)> = corruptions.iter().filter_map(|corruption| corruption.lost).collect();
        let referenced = self.raft.fold_referenced_parts(
            BTreeSet::new(),
            move |referenced, PartRange { entry, first, count, .. }| {
                let near = lost.range((entry, None)..=(entry, Some(u16::MAX)));
                let is_hit = |part: Option<u16>| part.is_none_or(|part| part >= first && part - first < count);
                referenced.extend(near.copied().filter(|(_, part)| is_hit(*part)));
            },
        );
        let referenced = match referenced.await {
            Ok(referenced) => Some(referenced),
            Err(error) => {
                tracing::error!(error = %chain(&error), "could not determine whether the corrupt data is still referenced");
                None
            }
        };
        for ScrubCorruption { error, lost, .. } in corruptions {
            if let StorageError::Corrupt { path, .. } | StorageError::Unreadable { path, .. } = &error {
                self.log.report_corruption(path);
            }
            let error = chain(&error);
            match lost {
                Some(lost) if referenced.as_ref().is_some_and(|referenced| !referenced.contains(&lost)) => {
                    tracing::warn!(entry = lost.0, part = ?lost.1, %error, "found corruption in data that is no longer referenced");
                }
                Some((entry, part)) => tracing::error!(entry, ?part, %error, "a stored message is corrupt"),
                None => tracing::error!(%error, "a log segment is corrupt"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::Kind;
    use kubemq_replica::testing::{Setup, publish, uncached_log};
    use kubemq_storage::fs::MemoryDisk;

    use super::*;

    #[test]
    fn known_corruptions_are_bounded() {
        let scrubber = Scrubber::default();
        let corruption = |offset| ScrubCorruption { error: StorageError::Closed, offset, lost: None };
        let many = MAX_KNOWN_CORRUPTIONS as u64 + 10;
        assert_eq!(scrubber.record_new(1, (0..many).map(corruption).collect()).len(), MAX_KNOWN_CORRUPTIONS);
        assert_eq!(scrubber.stats().corruptions, MAX_KNOWN_CORRUPTIONS as u64);
        assert!(
            scrubber.record_new(1, vec![corruption(0), corruption(many)]).is_empty(),
            "one is known and the other exceeds the limit"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn scrubbing_respects_the_rate_limit() {
        let node = Setup { log: uncached_log(), ..Setup::default() }.start(Arc::new(MemoryDisk::default())).await;
        let replica = node.replica();
        for _ in 0..100 {
            replica.proposer().submit(vec![publish(Kind::Queue, "q", vec![7; 1000]).to_bytes()]).await.unwrap();
        }
        let scrubber = Scrubber::default();
        let clock = &node.runtime().clock;
        let begin = clock.now();
        let options = ScrubOptions { bytes_per_second: 256 << 10, ..ScrubOptions::default() };
        let progress = ScrubProgress { disk: Arc::new(MemoryDisk::default()), dir: "/".into() };
        Scrubbing::new(replica).pass(&scrubber, options, &progress, None).await.unwrap();
        let read = scrubber.stats().bytes;
        assert!(read >= 64 << 10, "{read}");
        // Each delay is rounded down to whole milliseconds, and there is one for each segment.
        let min_duration = Duration::from_millis(read * 1000 / (256 << 10) - replica.log().segments().len() as u64);
        assert!(clock.now().since(begin) >= min_duration, "{read} bytes in {:?}", clock.now().since(begin));
        node.stop().await;
    }
}
