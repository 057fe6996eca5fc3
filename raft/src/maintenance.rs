//! A node's background work: time ticks, snapshots, log purges and reclaiming disk space.
//!
//! Each node decides by itself when a snapshot is due. After a snapshot, the log is purged up to what slow peers and
//! running transfers still need, and segments with few or no referenced parts are [reclaimed](crate::machine::reclaim). This
//! happens early when disk space is needed. Failures are logged and retried; they never stop the node.
//!
//! A follower whose disk is full would never reach the entries that free it. The leader therefore retains nothing for
//! it, so that it gets a snapshot instead.

use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Backoff, Instant, chain};
use kubemq_storage::log::Log;
use kubemq_storage::snapshot::Reserve;

use crate::admission::Admission;
use crate::batcher::Batcher;
use crate::core::{Engine, Progress};
use crate::error::Error;
use crate::machine::reclaim::dead_bytes::DeadBytes;
use crate::machine::reclaim::{ReclaimLimit, ReclaimPlan, SnapshotRequest};
use crate::machine::snapshot_file;
use crate::machine::{DurableSnapshot, Shared};
use crate::options::Options;
use crate::status::Status;
use crate::types;

/// The interval between checks for due work.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long openraft may take to register a snapshot or a purge.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);
/// The min interval between snapshots that are written only because the state machine requests one.
const MIN_REQUESTED_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);
/// The min time from one snapshot to the next one that is written only because of dead bytes.
const MIN_DEAD_BYTES_INTERVAL: Duration = Duration::from_secs(10);

/// The min interval before an early snapshot, which is written only to reclaim disk space, if the last one freed some.
/// Also the min backoff after a failure.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
/// The max interval before an early snapshot if the last ones freed nothing.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The backoff is at least this many times as long as the last attempt took.
const BACKOFF_FACTOR: u32 = 3;

/// The background task that takes snapshots and purges the log.
pub(crate) struct Maintenance {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) batcher: Batcher,
    pub(crate) admission: Arc<Admission>,
    pub(crate) options: Arc<Options>,
    pub(crate) requests: mpsc::Receiver<SnapshotRequest>,
    /// The segments that the last snapshot made reclaimable.
    pub(crate) reclaim_plan: ReclaimPlan,
    /// The start time of the last snapshot that was written only because the state machine requested one.
    pub(crate) last_requested_snapshot: Option<Instant>,
    /// When the last snapshot or the node started.
    pub(crate) last_snapshot: Instant,
    /// `None` if the state machine does not report its size.
    pub(crate) dead_bytes: Option<DeadBytes>,
    pub(crate) early_snapshots: EarlySnapshotSchedule,
    pub(crate) snapshots: RetryState,
    pub(crate) reclaiming: RetryState,
}

/// The retry state of a recurring job. It backs off after a failure, and logs when failures begin and end.
#[derive(Default)]
pub(crate) struct RetryState {
    next_attempt: Instant,
    is_failing: bool,
}

impl RetryState {
    /// Records the result of an attempt that started at `started`.
    fn record(&mut self, job: &'static str, started: Instant, now: Instant, error: Option<&Error>) {
        let was_failing = std::mem::replace(&mut self.is_failing, error.is_some());
        match error {
            Some(error) => {
                self.next_attempt = now + MIN_BACKOFF.max(now.since(started) * BACKOFF_FACTOR);
                if !was_failing {
                    tracing::error!(error = %chain(error), "{job} failed; will retry");
                }
            }
            None if was_failing => tracing::info!("{job} succeeded again"),
            None => {}
        }
    }
}

/// Schedules early snapshots: frequently while they free disk space, and with exponential backoff otherwise.
pub(crate) struct EarlySnapshotSchedule {
    next_attempt: Instant,
    /// The same without the exponential backoff.
    earliest_attempt: Instant,
    backoff: Backoff,
}

impl Default for EarlySnapshotSchedule {
    fn default() -> Self {
        Self {
            next_attempt: Instant::default(),
            earliest_attempt: Instant::default(),
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
        }
    }
}

impl EarlySnapshotSchedule {
    /// Records a snapshot. `is_unproductive` says that it freed no disk space although some is needed.
    fn record(&mut self, started: Instant, now: Instant, is_unproductive: bool) {
        if !is_unproductive {
            self.backoff.reset();
        }

        self.earliest_attempt = now + MIN_BACKOFF.max(now.since(started) * BACKOFF_FACTOR);
        self.next_attempt = self.earliest_attempt.max(now + self.backoff.next_delay());
    }
}

impl Maintenance {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let ticks = self.ticks();
        tokio::select! {
            biased;
            () = ticks => {}
            () = self.maintain() => {}
        }
    }

    /// Proposes time ticks and triggers the log's disk space check, however long the other jobs take.
    fn ticks(&self) -> impl Future<Output = ()> + use<> {
        let engine = Arc::clone(&self.engine);
        let shared = Arc::clone(&self.shared);
        let batcher = self.batcher.clone();
        let tick_interval = self.options.tick_interval;
        async move {
            loop {
                let status = engine.status();
                let has_peers = status.voters.len() + status.learners.len() > 1;
                shared
                    .runtime
                    .clock
                    .sleep(if has_peers { CHECK_INTERVAL.min(tick_interval / 2) } else { CHECK_INTERVAL })
                    .await;
                shared.log.check_disk_space();
                if shared.log.is_waiting_for_space() {
                    // Nothing can be reclaimed without a write to the log.
                    shared.snapshots.release(Reserve::Compaction).await.ok();
                }
                if engine.status().is_leader() {
                    // An entry that did not fit while this node followed no longer holds it back.
                    if !batcher.has_parked() && shared.log.has_space_for(0) {
                        shared.set_disk_full(false);
                    }

                    // A single node has no peers that need to learn the time.
                    batcher.propose_tick(if has_peers { tick_interval } else { Duration::MAX });
                }
            }
        }
    }

    /// Writes snapshots and reclaims disk space.
    async fn maintain(mut self) {
        let clock = self.shared.runtime.clock.clone();
        loop {
            let request = tokio::select! {
                biased;
                request = self.requests.recv() => match request {
                    Some(request) => Some(request),
                    None => return,
                },
                () = clock.sleep(CHECK_INTERVAL) => None,
            };
            let started = clock.now();
            let is_due = request.is_some() || self.is_snapshot_due(started);
            let result = if is_due { self.snapshot().await } else { Ok(()) };
            if is_due {
                self.snapshots.record("writing snapshots", started, clock.now(), result.as_ref().err());
            }
            let mut freed_space = false;
            let reclaim_started = clock.now();
            if is_due || reclaim_started >= self.reclaiming.next_attempt {
                let reclaimed = self.reclaim_disk_space().await;
                self.reclaiming.record("reclaiming disk space", reclaim_started, clock.now(), reclaimed.as_ref().err());
                freed_space = reclaimed.unwrap_or(false);
            }
            if is_due {
                let needs_disk_space = self.shared.log.is_nearly_full() || self.needs_new_plan();
                self.early_snapshots.record(started, clock.now(), needs_disk_space && !freed_space);
            }
            // Do this after reclaiming, which can use whatever the snapshot left of its reserved space.
            reserve_space(&self.shared, Reserve::Normal).await;
            if let Some(request) = request {
                // The requester may have stopped waiting.
                request.send(result).ok();
            }
        }
    }

    fn is_snapshot_due(&mut self, now: Instant) -> bool {
        if now < self.snapshots.next_attempt {
            return false;
        }
        let (written, last_bytes) = {
            let facts = self.shared.tracker.lock();
            (facts.written, facts.durable.as_ref().map_or(0, |durable| durable.bytes))
        };
        let threshold = self.options.snapshot_bytes.max(last_bytes.saturating_mul(self.options.snapshot_factor));
        let idle = now >= written.last + self.options.snapshot_idle;
        if written.bytes >= threshold || (written.has_operations && idle) {
            return true;
        }

        // Messages were removed, so a snapshot frees space even if the last ones did not.
        let has_dead_bytes = written.has_operations && self.has_dead_bytes(written.bytes, last_bytes, now);
        if has_dead_bytes && now >= self.early_snapshots.earliest_attempt {
            return true;
        }

        // When the disk is so full that sends are rejected, the remaining writes are settlements, which make space
        // reclaimable.
        let needs_disk_space = self.needs_new_plan() || (written.has_operations && self.shared.log.is_nearly_full());
        if (needs_disk_space || self.has_full_follower_to_skip()) && now >= self.early_snapshots.next_attempt {
            return true;
        }

        let is_requested = self.last_requested_snapshot.is_none_or(|at| now >= at + MIN_REQUESTED_SNAPSHOT_INTERVAL)
            && self.engine.wants_snapshot();
        if is_requested {
            self.last_requested_snapshot = Some(now);
        }
        is_requested
    }

    /// Returns whether a snapshot of about `snapshot_bytes` would free enough space to be worth writing.
    fn has_dead_bytes(&mut self, written_bytes: u64, snapshot_bytes: u64, now: Instant) -> bool {
        let Some((dead, live_bytes)) = self.dead_bytes.as_mut().zip(self.engine.live_bytes()) else { return false };
        dead.sample(live_bytes);

        // Steady traffic would cause snapshots without end, so it must free several times what one writes.
        let segment_bytes = self.shared.log.segment_bytes();
        let min_total = segment_bytes.max(snapshot_bytes.saturating_mul(self.options.snapshot_factor));
        let is_worthwhile =
            dead.dropped() >= snapshot_bytes.max(segment_bytes / 2) || dead.total(written_bytes) >= min_total;

        is_worthwhile && now >= self.last_snapshot + MIN_DEAD_BYTES_INTERVAL
    }

    /// Returns whether a full follower lacks applied entries that no snapshot covers yet.
    fn has_full_follower_to_skip(&self) -> bool {
        let status = self.engine.status();
        let applied = status.applied.map(|id| id.index);
        let durable = self.shared.tracker.lock().durable.as_ref().map(DurableSnapshot::index);

        status.matched.iter().any(|(id, matched)| (durable..applied).contains(matched) && self.admission.is_full(*id))
    }

    fn needs_new_plan(&self) -> bool {
        let is_outdated = self.shared.tracker.lock().is_plan_outdated;
        is_outdated || self.reclaim_plan.needs_another_round(&self.shared.log)
    }

    /// Writes a snapshot of the current state, unless one exists, and plans which segments to reclaim.
    async fn snapshot(&mut self) -> Result<(), Error> {
        let writing = self.shared.writing.lock().await;
        let before = self.shared.tracker.lock().written;
        self.last_snapshot = self.shared.runtime.clock.now();
        let dead_bytes = self.engine.live_bytes().map(DeadBytes::new);
        let view = self.engine.state_view();
        let Some(id) = view.meta.raft.last_log_id.as_ref().map(types::stored_id) else { return Ok(()) };
        if self.shared.tracker.lock().durable.as_ref().is_some_and(|durable| durable.index() >= id.index) {
            if self.needs_new_plan() {
                self.reclaim_plan = ReclaimPlan::build(&self.shared, id.index, view.referenced_parts()).await?;
            }
            return Ok(());
        }
        // Data derived from entries must not become durable before the entries do.
        self.shared.log.synced(id.index).await?;
        let (durable, reclaim_plan) = snapshot_file::write(&self.shared, view).await?;
        self.reclaim_plan = reclaim_plan;
        self.dead_bytes = dead_bytes;
        let meta = durable.meta.clone();
        let bytes = durable.bytes;
        self.engine.set_durable_snapshot(durable);
        {
            let mut facts = self.shared.tracker.lock();
            facts.written.bytes = facts.written.bytes.saturating_sub(before.bytes);
            facts.written.has_operations = facts.written.last > before.last;
            facts.prepared = Some(meta);
        }
        drop(writing);
        tracing::debug!(index = id.index, bytes, "snapshot written");
        self.engine.snapshot().await?;
        self.engine
            .wait_for_index(Progress::Snapshot, id.index, ENGINE_TIMEOUT)
            .await
            .map_err(|error| Error::Stopped(error.to_string()))
    }

    /// Purges entries that are no longer needed and reclaims segments. Returns whether there were any segments to
    /// reclaim.
    async fn reclaim_disk_space(&mut self) -> Result<bool, Error> {
        {
            let mut tracker = self.shared.tracker.lock();
            tracker.is_reclaim_delayed = self.reclaim_plan.reaches(tracker.first_leased_entry());
        }

        let status = self.engine.status();
        let Some(upto) = self.purge_point(&status) else { return Ok(false) };
        if status.purged.is_none_or(|purged| purged.index < upto) {
            self.engine.purge(upto).await?;
            let purged = self.engine.wait_for_index(Progress::Purged, upto, ENGINE_TIMEOUT).await;
            purged.map_err(|error| Error::Stopped(error.to_string()))?;
        }
        let Some(purged) = self.engine.status().purged else { return Ok(false) };
        let limit =
            ReclaimLimit { purged: purged.index, first_leased: self.shared.tracker.lock().first_leased_entry() };
        if self.reclaim_plan.is_empty() || limit.first_leased == 0 {
            return Ok(false);
        }
        let log = &self.shared.log;
        // openraft reports a purge before it is on disk.
        log.purge(purged).await?;
        let removed = self.reclaim_plan.remove_unreferenced(log, limit).await?;
        // Compaction may use up all free space and still not finish.
        reserve_space(&self.shared, Reserve::LastResort).await;
        let compacted = self.reclaim_plan.compact_with_reserves(&self.shared, limit).await;
        Ok(compacted? || removed)
    }

    /// Returns the index up to which the log may be purged.
    fn purge_point(&self, status: &Status) -> Option<u64> {
        let (durable, lease) = {
            let facts = self.shared.tracker.lock();
            (
                facts.durable.as_ref().map(DurableSnapshot::index)?,
                facts.leases.values().map(|lease| lease.entries_after).min(),
            )
        };
        let mut upto = durable.min(status.snapshot.map_or(0, |id| id.index)).min(lease.unwrap_or(u64::MAX));
        let receiving = status.matched.iter().filter(|(id, _)| !self.admission.is_full(**id));
        if let Some(slowest) = receiving.map(|(_, matched)| matched.unwrap_or(0)).min() {
            upto = upto.min(slowest.max(retention_start(&self.shared.log, self.options.retention_bytes)));
        }
        (upto > 0).then_some(upto)
    }
}

/// Refills the reserves of disk space from `min` on. A failure is only logged, because this is repeated every second.
/// A log that waits for space gets it first.
pub(crate) async fn reserve_space(shared: &Shared, min: Reserve) {
    if shared.log.is_waiting_for_space() {
        return;
    }

    if let Err(error) = shared.snapshots.reserve_space(min).await {
        tracing::debug!(error = %chain(&error), "cannot reserve disk space for the next snapshot");
    }
}

/// Returns the index after which the log is retained for slow peers: the newest segments that total `retention_bytes`
/// bytes, or a quarter of the log if that is more. A nearly full disk retains only about one segment, because an absent
/// peer must not keep sends from resuming.
fn retention_start(log: &Log, retention_bytes: u64) -> u64 {
    let mut segments = log.segments();
    segments.retain(|segment| !segment.bodies_only);
    segments.sort_by_key(|segment| segment.number);
    let total: u64 = segments.iter().map(|segment| segment.bytes).sum();
    let retention_bytes = if log.is_nearly_full() { log.segment_bytes() } else { retention_bytes.max(total / 4) };
    let mut bytes = 0;
    for segment in segments.iter().rev() {
        bytes += segment.bytes;
        if bytes > retention_bytes {
            return segment.last.unwrap_or(0);
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_snapshots_back_off_while_they_free_no_space() {
        let mut early_snapshots = EarlySnapshotSchedule::default();
        let mut now = Instant::default();
        let mut backoff_after = |duration: Duration, freed_space: bool| {
            let started = now;
            now = started + duration;
            early_snapshots.record(started, now, !freed_space);
            early_snapshots.next_attempt.since(now)
        };
        let short = Duration::from_millis(10);
        let seconds = [false; 7].map(|freed_space| backoff_after(short, freed_space).as_secs());
        assert_eq!(seconds, [2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(backoff_after(short, true), MIN_BACKOFF);
        assert_eq!(
            backoff_after(Duration::from_secs(30), true),
            Duration::from_secs(90),
            "most of the time is left for other work"
        );
    }
}
