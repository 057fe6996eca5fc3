//! The leader rewrites older stored events as compressed packs, and proposes those like any other body.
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
//! | Reading | A partition finds its pack by a binary search over directories. A pack that was replaced during a read is looked up again | `server/replica` |
//! | Retention | One pure function decides what to trim. Where the state has only an average, it asks for a lookup in the index or the log. `retention.bytes` counts only packs | `retention` |
//! | Status | The leader's report carries the overdue jobs to the other nodes | `server/gateway/src/inspect/report.rs` |

mod cleanup;
mod compaction;
mod due;
mod error;
mod gather;
mod offloading;
mod pacer;
mod pack;
mod rewrite;
mod space;
mod tally;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use kubemq_broker::ChannelId;
use kubemq_raft::Node as Raft;
use kubemq_replica::bucket::BucketHandle;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::reads::EntryTimes;
use kubemq_replica::{ClusterClock, Leadership, MessageStore, NodeStatus, Proposer, Replica};
use kubemq_runtime::sync::{Mutex, SyncArc, oneshot};
use kubemq_runtime::{Clock, OnFailure, Random, Tasks};
use kubemq_status::PackJob;

pub use self::compaction::key_map::MAX_COMPACTION_KEYS;
pub use self::due::{MIN_PACK_BYTES, MIN_PACKED_RETENTION};
use self::error::PackingError;
use self::offloading::Offloading;
pub use self::offloading::{
    MAX_OBJECT_BYTES, MAX_UNUSED_OBJECTS, MIN_OBJECT_BYTES, OffloadOptions, Round, SMALL_OBJECT_BYTES, UPLOAD_TIMEOUT,
};
pub use self::pack::SWEEP_WINDOW_BYTES;
use self::space::Space;
use self::writer::Writer;
use super::retention::shared::{MemberRetention, MemberSettings, SharedRetention};
use crate::ownership::BucketOwner;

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
pub struct Packer {
    clock: Clock,
    tasks: Tasks,
    random: Random,
    time: ClusterClock,
    raft: Raft,
    leadership: SyncArc<Leadership>,
    shared_state: SharedState,
    catalog: Catalog,
    messages: MessageStore,
    proposer: Proposer,
    node_status: NodeStatus,
    bucket: Option<BucketHandle>,
    owner: BucketOwner,
    space: Space,
    /// The age from which events are packed. Without one, only those that compaction, offloading or
    /// `retention.bytes` needs are.
    pack_after: Option<Duration>,
    retention: MemberRetention,
    writer: Mutex<Writer>,
    offloading: Offloading,
    /// [`MAX_COMPACTION_KEYS`], unless a test lowers it.
    pub max_keys: usize,
}

/// What the jobs remember from one check to the next.
#[derive(Default)]
pub struct Progress {
    times: EntryTimes,
    cleanup: cleanup::Cursors,
}

impl Packer {
    /// Returns a packer for the events that are older than `pack_after`, and for compacted channels.
    #[must_use]
    pub fn new(replica: &Replica, pack_after: Option<Duration>, retention: SharedRetention) -> Self {
        let writer = Mutex::new(Writer::new(replica));

        Self {
            clock: replica.runtime().clock.clone(),
            tasks: replica.runtime().tasks.clone(),
            random: replica.runtime().random.clone(),
            time: replica.clock(),
            raft: replica.raft().clone(),
            leadership: replica.leadership().clone(),
            shared_state: replica.shared_state().clone(),
            catalog: Catalog::new(replica),
            messages: replica.messages(),
            proposer: replica.proposer(),
            node_status: replica.status(),
            bucket: replica.bucket().cloned(),
            owner: BucketOwner::new(replica),
            space: Space::new(replica),
            pack_after,
            retention: MemberRetention::new(replica, retention),
            writer,
            offloading: Offloading::default(),
            max_keys: MAX_COMPACTION_KEYS,
        }
    }

    /// Starts the thread. A thread cannot be aborted, so the first task stands in for it, and stops it when it is aborted.
    pub fn spawn(self) -> [kubemq_runtime::Task<()>; 2] {
        let tasks = self.tasks.clone();
        let (running, stopped) = oneshot::channel::<()>();

        let stopper = tasks.spawn("packer-stop", OnFailure::Log, async move {
            let _running = running;
            std::future::pending().await
        });
        let thread = tasks.spawn_thread("packer", OnFailure::Log, async move {
            let _guard = StatusGuard(&self);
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
            has_more = match retention.of_members() {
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
            if let Some(settings) = retention.of_members() {
                self.compact_once(&settings, &mut progress).await;
            }
        }
    }

    /// Packs what is due, for about one interval. Returns whether more is due.
    pub async fn pack_once(&self, settings: &MemberSettings, progress: &mut Progress) -> bool {
        self.clean_up(&mut progress.cleanup).await;
        if self.bucket.is_none() {
            // This only reports the channels that are due to be offloaded, and cannot be.
            self.offload_once(settings).await;
        }

        let deadline = self.clock.now() + CHECK_INTERVAL;
        let mut due = self.due_for_packing(settings, &mut progress.times).await;
        while !due.is_empty() && self.clock.now() < deadline {
            due = self.pack_round(due).await;
        }
        !due.is_empty()
    }

    fn check_interval(&self) -> Duration {
        if self.bucket.is_some() && self.space.is_short_of_disk() {
            return MIN_CHECK_INTERVAL;
        }

        let ages = self.pack_after.into_iter().chain(self.retention.own().offload_after);
        ages.fold(CHECK_INTERVAL, Duration::min).max(MIN_CHECK_INTERVAL)
    }

    /// Sleeps for an interval. With a bucket, it wakes early when the disk becomes short of space.
    async fn sleep(&self, interval: Duration) {
        let clock = &self.clock;
        if self.bucket.is_none() || self.space.is_short_of_disk() {
            return clock.sleep(interval).await;
        }

        let deadline = clock.now() + interval;
        while clock.now() < deadline && !self.space.is_short_of_disk() {
            clock.sleep_until(deadline.min(clock.now() + MIN_CHECK_INTERVAL)).await;
        }
    }

    /// Waits for an interval, and then until this node may write packs.
    async fn wait_for_next_check(&self, interval: Duration, jobs: &[PackJob]) {
        let catalog = &self.catalog;
        self.sleep(interval).await;

        if !self.leadership.is_leader() || catalog.is_on_hold() {
            jobs.iter().for_each(|job| self.node_status.packing().retain(*job, |_| false));
        }
        catalog.wait_until_active_leader().await;
    }

    /// Records and logs that a job has failed. The next check retries it.
    fn report(&self, job: PackJob, topic: &Topic, error: &PackingError) {
        let status = self.node_status.packing();
        let channel = &*topic.name;
        if matches!(error, PackingError::Outdated) {
            tracing::debug!(channel, job = job.name(), "the channel or the leader changed during a job on packs");
            return;
        }

        status.mark_due(job, topic.id, &topic.name, self.time.now().0);
        if status.record_problem(job, topic.id, error.to_string()) && !error.is_pause() {
            tracing::warn!(channel, %error, "{} of stored events failed; they stay as they are, and it will be retried", job.name());
        }
    }

    /// Returns the cluster time that lies `age` in the past.
    fn time_ago(&self, age: Duration) -> u64 {
        self.time.now().0.saturating_sub(nanos(age))
    }
}

/// Keeps the status from looking healthy after a panic.
struct StatusGuard<'a>(&'a Packer);

impl Drop for StatusGuard<'_> {
    fn drop(&mut self) {
        let status = self.0.node_status.packing();

        // The guard is dropped only by a panic, or when the node stops and nobody reads the status any more.
        let problem = "its thread has stopped; see the log, and restart this node".to_owned();
        status.mark_due(PackJob::Packing, ChannelId::default(), &"all channels".into(), self.0.time.now().0);
        status.record_problem(PackJob::Packing, ChannelId::default(), problem);
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
