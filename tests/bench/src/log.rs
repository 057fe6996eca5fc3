//! Benchmarks the storage log alone, without the network, Raft or queues.
//!
//! One caller appends a group, waits until it is synced, and appends the next, as the engine does with the messages
//! that arrived during the previous sync. Encoding and checksums are included.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hdrhistogram::Histogram;
use kubemq_load::process::Usage;
use kubemq_load::{grouped_rate, time};
use kubemq_runtime::sync::oneshot;
use kubemq_runtime::{Instant, Runtime};
use kubemq_storage::fs::RealDisk;
use kubemq_storage::log::{Log, Options};
use kubemq_storage::{Entry, EntryKind, LogId, Parts};
use tempfile::TempDir;

/// Messages per group.
const GROUP_MESSAGES: u16 = 64;

/// The message size.
const MESSAGE_BYTES: usize = 1024;

/// The total message size of a group.
pub(crate) const GROUP_BYTES: usize = GROUP_MESSAGES as usize * MESSAGE_BYTES;

/// The log's results.
pub(crate) struct Figures {
    /// Throughput with groups of 64 messages and one fdatasync per group.
    pub(crate) messages_per_second: f64,
    /// Bytes written to disk per byte of message data.
    pub(crate) amplification: f64,
    /// Groups per fdatasync. This is 1 if the log syncs every group as it should.
    pub(crate) groups_per_sync: f64,
    /// Median latency from append to sync, with one message at a time.
    pub(crate) single_p50_us: f64,
    /// The 99th percentile of that latency.
    pub(crate) single_p99_us: f64,
    /// The 99.9th percentile of that latency.
    pub(crate) single_p999_us: f64,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "groups of {GROUP_MESSAGES} × {MESSAGE_BYTES} B: {}/s, {:.3} bytes written per byte, {:.2} groups per \
             fdatasync; one append at a time: p50 {}, p99 {}, p99.9 {}",
            grouped_rate(self.messages_per_second),
            self.amplification,
            self.groups_per_sync,
            time(self.single_p50_us),
            time(self.single_p99_us),
            time(self.single_p999_us)
        )
    }
}

/// Measures a log in a new directory under `directory`: groups and single appends, each for `duration`.
pub(crate) async fn groups(directory: &Path, runtime: &Runtime, duration: Duration) -> anyhow::Result<Figures> {
    let directory = TempDir::new_in(directory).context("could not create a directory")?;
    let path = directory.path().join("log");
    let log =
        Log::open(Arc::new(RealDisk), path, Options::default(), runtime).await.context("could not open the log")?;
    let mut writer = Writer { log, runtime: runtime.clone(), next: 1 };
    // Warm up: the first appends hit cold caches and a segment that is still being created.
    writer.run(GROUP_MESSAGES, Duration::from_millis(500)).await?;
    let (before, stats_before) = (Usage::of(None), writer.log.stats());
    let groups = writer.run(GROUP_MESSAGES, duration).await?;
    let (after, stats_after) = (Usage::of(None), writer.log.stats());
    let singles = writer.run(1, duration).await?;
    writer.log.close().await.context("could not close the log")?;
    let Some(used) = after.zip(before).map(|(after, before)| after.since(before)) else {
        bail!("this system does not report the bytes that a process writes");
    };
    let messages = float(groups.latencies.len()) * f64::from(GROUP_MESSAGES);
    Ok(Figures {
        messages_per_second: messages / groups.seconds,
        amplification: float(used.written_bytes) / (messages * float(MESSAGE_BYTES as u64)),
        groups_per_sync: float(stats_after.groups - stats_before.groups)
            / float(stats_after.fdatasyncs - stats_before.fdatasyncs),
        single_p50_us: float(singles.latencies.value_at_quantile(0.5)) / 1000.0,
        single_p99_us: float(singles.latencies.value_at_quantile(0.99)) / 1000.0,
        single_p999_us: float(singles.latencies.value_at_quantile(0.999)) / 1000.0,
    })
}

struct Run {
    latencies: Histogram<u64>,
    seconds: f64,
}

/// Appends to a log.
struct Writer {
    log: Log,
    runtime: Runtime,
    next: u64,
}

impl Writer {
    /// Appends `messages` at a time for `duration`, waiting for each sync before the next append.
    async fn run(&mut self, messages: u16, duration: Duration) -> anyhow::Result<Run> {
        let clock = self.runtime.clock.clone();
        let mut latencies = Histogram::new_with_bounds(1000, 60_000_000_000, 3)?;
        let body = vec![0x5A; MESSAGE_BYTES];
        let begin = clock.now();
        loop {
            let start = clock.now();
            if start.since(begin) >= duration {
                let seconds = start.since(begin).as_secs_f64();
                return Ok(Run { latencies, seconds });
            }
            self.append(messages, &body, start).await?;
            latencies.saturating_record(u64::try_from(clock.now().since(start).as_nanos()).unwrap_or(u64::MAX));
        }
    }

    async fn append(&mut self, messages: u16, body: &[u8], now: Instant) -> anyhow::Result<()> {
        let mut parts = Parts::builder();
        for _ in 0..messages {
            parts.push(body);
        }
        let id = LogId { term: 1, node: 1, index: self.next };
        let entry = Entry { id, time: now.as_nanos(), kind: EntryKind::Normal, parts: parts.finish() };
        let (done, synced) = oneshot::channel();
        // The receiver is awaited below, so the send cannot fail.
        self.log.append(vec![entry], Box::new(move |result| drop(done.send(result))));
        synced.await.context("the log has closed")?.context("could not append")?;
        self.log.applied(self.next);
        self.next += 1;
        Ok(())
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts of a run are far below 2^52")]
fn float(number: u64) -> f64 {
    number as f64
}
