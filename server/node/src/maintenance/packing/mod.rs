//! The leader rewrites older stored events as compressed [packs](crate::packs), and proposes those like any other body.
//! Replication, repair, backups and the reclamation of disk space then need no knowledge of them.
//!
//! One thread does all of it: it packs what is due, merges and cleans up packs, compacts, and offloads. The jobs
//! that write packs take turns at one `Writer`, which has one pack in flight and gives way to clients.
//!
//! Each pack is checked against its input before it is proposed. The other parts of the design are elsewhere:
//!
//! | Subject | How it works | Where |
//! |---|---|---|
//! | Format | Consecutive parts of one entry: a directory, zstd blocks with the events of one partition or with one Kafka batch, and the directory again | `packs` |
//! | State | Packs cover a prefix of the channel, and replace its runs. The state has a row for each pack and counts for spans of sequences, but neither keys nor gaps. It never decodes a pack, so a trim carries the count up to its cut | `server/broker/src/packed.rs`, `state/packs` |
//! | Reading | A partition finds its pack by a binary search over directories. A pack that was replaced during a read is looked up again | `replication/reads/packs` |
//! | Retention | One pure function decides what to trim. Where the state has only an average, it asks for a lookup in the index or the log. `retention.bytes` counts only packs | `maintenance/retention` |
//! | Status | The leader's report carries the overdue jobs to the other nodes | `session/inspect/report.rs` |

mod cleanup;
mod compaction;
mod due;
mod error;
mod gather;
mod offloading;
mod pacer;
mod pack;
mod rewrite;
mod tally;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use kubemq_broker::ChannelId;
use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::{Mutex, oneshot};

pub use self::compaction::key_map::MAX_COMPACTION_KEYS;
pub use self::due::{MIN_PACK_BYTES, MIN_PACKED_RETENTION};
use self::error::PackingError;
use self::offloading::Offloading;
#[cfg(test)]
pub(crate) use self::offloading::Round;
pub use self::offloading::{
    MAX_OBJECT_BYTES, MAX_UNUSED_OBJECTS, MIN_OBJECT_BYTES, OffloadOptions, SMALL_OBJECT_BYTES, UPLOAD_TIMEOUT,
};
use self::pacer::is_short_of_disk;
pub use self::pack::SWEEP_WINDOW_BYTES;
use self::writer::Writer;
use super::retention::shared::{MemberSettings, SharedRetention};
use crate::catalog::Catalog;
use crate::replication::reads::entry_times::EntryTimes;
use crate::replication::replica::Replica;
use crate::status::packing::PackJob;

/// The default age from which stored events are packed.
pub const DEFAULT_PACK_AFTER: Duration = Duration::from_secs(300);
/// How often the leader checks for work. With a shorter age for packing or offloading, it checks that often, down to
/// the minimum.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A channel of stored events, with its partitions if it has any.
#[derive(Clone, Debug)]
struct Topic {
    id: ChannelId,
    name: Arc<str>,
}

/// The leader's background worker that packs, merges, compacts and offloads stored events.
pub(crate) struct Packer {
    replica: Replica,
    /// The age from which events are packed. Without one, only those that compaction, offloading or
    /// `retention.bytes` needs are.
    pack_after: Option<Duration>,
    retention: SharedRetention,
    writer: Mutex<Writer>,
    offloading: Offloading,
    /// [`MAX_COMPACTION_KEYS`], unless a test lowers it.
    pub(crate) max_keys: usize,
}

/// What the jobs remember from one check to the next.
#[derive(Default)]
pub(crate) struct Progress {
    times: EntryTimes,
    cleanup: cleanup::Cursors,
}

impl Packer {
    pub(crate) fn new(replica: Replica, pack_after: Option<Duration>, retention: SharedRetention) -> Self {
        let writer = Mutex::new(Writer::new(replica.clone()));

        Self {
            replica,
            pack_after,
            retention,
            writer,
            offloading: Offloading::default(),
            max_keys: MAX_COMPACTION_KEYS,
        }
    }

    /// Starts the thread. A thread cannot be aborted, so the first task stands in for it, and stops it when it is aborted.
    pub(crate) fn spawn(self) -> [kubemq_runtime::Task<()>; 2] {
        let tasks = self.replica.runtime().tasks.clone();
        let (running, stopped) = oneshot::channel::<()>();

        let stopper = tasks.spawn("packer-stop", OnFailure::Log, async move {
            let _running = running;
            std::future::pending().await
        });
        let thread = tasks.spawn_thread("packer", OnFailure::Log, async move {
            let _guard = StatusGuard(&self.replica);
            let jobs = join3(
                Box::pin(self.keep_packing()),
                Box::pin(self.keep_compacting()),
                Box::pin(self.maintain_bucket()),
            );
            tokio::select! {
                biased;
                _ = stopped => {}
                _ = jobs => {}
            }
        });
        [stopper, thread]
    }

    async fn keep_packing(&self) {
        let mut retention = self.retention.clone();
        let mut progress = Progress::default();
        let mut has_more = false;

        loop {
            if !has_more {
                self.wait_for_next_check(self.check_interval(), &[PackJob::Packing, PackJob::Cleanup]).await;
            }
            has_more = match retention.of_members(&self.replica) {
                Some(settings) => self.pack_once(&settings, &mut progress).await,
                None => false,
            };
        }
    }

    async fn keep_compacting(&self) {
        let mut retention = self.retention.clone();
        let mut progress = Progress::default();

        loop {
            self.wait_for_next_check(self.check_interval(), &[PackJob::Compaction]).await;
            if let Some(settings) = retention.of_members(&self.replica) {
                self.compact_once(&settings, &mut progress).await;
            }
        }
    }

    /// Packs what is due, for about one interval. Returns whether more is due.
    pub(crate) async fn pack_once(&self, settings: &MemberSettings, progress: &mut Progress) -> bool {
        self.clean_up(&mut progress.cleanup).await;
        if self.replica.bucket().is_none() {
            // This only reports the channels that are due to be offloaded, and cannot be.
            self.offload_once(settings).await;
        }

        let deadline = self.replica.runtime().clock.now() + CHECK_INTERVAL;
        let mut due = self.due_for_packing(settings, &mut progress.times).await;
        while !due.is_empty() && self.replica.runtime().clock.now() < deadline {
            due = self.pack_round(due).await;
        }
        !due.is_empty()
    }

    fn check_interval(&self) -> Duration {
        if self.replica.bucket().is_some() && is_short_of_disk(&self.replica) {
            return MIN_CHECK_INTERVAL;
        }

        let ages = self.pack_after.into_iter().chain(self.retention.own().offload_after);
        ages.fold(CHECK_INTERVAL, Duration::min).max(MIN_CHECK_INTERVAL)
    }

    /// Sleeps for an interval. With a bucket, it wakes early when the disk becomes short of space.
    async fn sleep(&self, interval: Duration) {
        let clock = &self.replica.runtime().clock;
        if self.replica.bucket().is_none() || is_short_of_disk(&self.replica) {
            return clock.sleep(interval).await;
        }

        let deadline = clock.now() + interval;
        while clock.now() < deadline && !is_short_of_disk(&self.replica) {
            clock.sleep_until(deadline.min(clock.now() + MIN_CHECK_INTERVAL)).await;
        }
    }

    /// Waits for an interval, and then until this node may write packs.
    async fn wait_for_next_check(&self, interval: Duration, jobs: &[PackJob]) {
        let catalog = Catalog::new(&self.replica);
        self.sleep(interval).await;

        if !self.replica.leadership().is_leader() || catalog.is_on_hold() {
            jobs.iter().for_each(|job| self.replica.packing().retain(*job, |_| false));
        }
        catalog.wait_until_active_leader().await;
    }

    /// Records and logs that a job has failed. The next check retries it.
    fn report(&self, job: PackJob, topic: &Topic, error: &PackingError) {
        let status = self.replica.packing();
        let channel = &*topic.name;
        if matches!(error, PackingError::Outdated) {
            tracing::debug!(channel, job = job.name(), "the channel or the leader changed during a job on packs");
            return;
        }

        status.mark_due(job, topic.id, &topic.name, self.replica.time().0);
        if status.record_problem(job, topic.id, error.to_string()) && !error.is_pause() {
            tracing::warn!(channel, %error, "{} of stored events failed; they stay as they are, and it will be retried", job.name());
        }
    }

    /// Returns the cluster time that lies `age` in the past.
    fn time_ago(&self, age: Duration) -> u64 {
        self.replica.time().0.saturating_sub(nanos(age))
    }
}

/// Keeps the status from looking healthy after a panic.
struct StatusGuard<'a>(&'a Replica);

impl Drop for StatusGuard<'_> {
    fn drop(&mut self) {
        let status = self.0.packing();

        // The guard is dropped only by a panic, or when the node stops and nobody reads the status any more.
        let problem = "its thread has stopped; see the log, and restart this node".to_owned();
        status.mark_due(PackJob::Packing, ChannelId::default(), &"all channels".into(), self.0.time().0);
        status.record_problem(PackJob::Packing, ChannelId::default(), problem);
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
