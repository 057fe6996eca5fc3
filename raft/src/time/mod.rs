//! Cluster time: a single timeline that continues across leader changes.
//!
//! A node's cluster time is the last entry timestamp that it received plus the local time elapsed since then, including
//! time in which the host was suspended. On the leader, which assigns timestamps, it never goes backward, and
//! timestamps strictly increase along the log. A node discards its own estimate when it receives an entry from another
//! leader. Otherwise time would jump to that estimate when the node becomes leader again, and delays would end early.
//!
//! Cluster time cannot be set. The wall clock is used in only two cases. First, if no node kept time running, because
//! the log is empty or all hosts rebooted, the wall clock determines how much time has passed; if it went backward, no
//! time has passed. After a reboot, the earliest clock among the leader and the peers that it has reached counts, so
//! one wrong clock expires nothing. A process that restarts without a reboot does not need this; see [`TimeFile`].
//! Second, clients see wall-clock time, computed as cluster time plus an [`ClockOffset`]. Every entry carries the
//! offset, so all nodes report the same time, and a state machine can remember the offsets of the past. The leader updates
//! it when its wall clock differs.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kubemq_runtime::sync::Notify;
use kubemq_runtime::{Clock, Instant, UnixNanos};
use parking_lot::Mutex;

mod file;

pub use file::TimeFile;
pub(crate) use file::{SavedTime, save_time_loop};

/// The max difference between the time that clients see and the leader's wall clock. Some tolerance is needed because
/// the clocks of two nodes differ, and two clocks are never read at the same instant.
const MAX_WALL_CLOCK_SKEW: Duration = Duration::from_millis(100);
/// How many of its own recent timestamps a node recognizes when their entries are appended. Only a few entries are in
/// flight at a time.
const RECENT_OWN_STAMPS: usize = 4;
/// How far the timeline may drift from the saved one before the file is rewritten, so that not every entry from the
/// leader causes a write.
const MAX_SAVED_DRIFT: Duration = Duration::from_millis(10);

/// The nanoseconds that are added to cluster time to get the wall-clock time that clients see.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClockOffset(pub i64);

impl ClockOffset {
    /// Converts cluster time to the time that clients see. Zero means unset and stays zero.
    #[must_use]
    pub const fn to_wall_time(self, time: u64) -> u64 {
        if time == 0 { 0 } else { time.saturating_add_signed(self.0) }
    }

    /// Converts a time given by a client to cluster time.
    #[must_use]
    pub const fn to_cluster_time(self, wall_time: u64) -> u64 {
        wall_time.saturating_sub_signed(self.0)
    }

    /// Returns the offset that converts `time` to `wall_time`.
    fn between(time: u64, wall_time: u64) -> Self {
        let difference = i128::from(wall_time) - i128::from(time);
        Self(i64::try_from(difference).unwrap_or(if difference < 0 { i64::MIN } else { i64::MAX }))
    }
}

/// An entry's timestamp and clock offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Stamp {
    /// The entry's cluster time, in nanoseconds.
    pub(crate) time: u64,
    /// The offset to the time that clients see, effective from this entry on.
    pub(crate) offset: ClockOffset,
}

/// This node's view of cluster time, in nanoseconds. A new group starts at the current Unix time. Cheap to clone.
#[derive(Clone)]
pub struct ClusterTime(Arc<TimeInner>);

/// Reads the earliest wall clock among this node's peers, if it knows any.
pub(crate) type PeerClock = Box<dyn Fn() -> Option<UnixNanos> + Send + Sync>;

struct TimeInner {
    clock: Clock,
    peer_clock: PeerClock,
    timeline: Mutex<Timeline>,
    /// The [`ClockOffset`] that was most recently received or assigned.
    offset: AtomicI64,
    /// Notified when the timeline no longer matches the file.
    diverged: Notify,
}

struct Timeline {
    /// The last cluster time that was received, and the local instant at which it was.
    base: u64,
    base_instant: Instant,
    /// The highest timestamp in the log, or assigned to an entry that may still be appended.
    max_stamp: u64,
    /// The latest timestamps that this node assigned, newest last.
    own_stamps: [u64; RECENT_OWN_STAMPS],
    /// The highest time returned to any caller since the last entry from another leader.
    max_returned: u64,
    /// Whether the time elapsed since the last entry is known. If so, the wall clock is not consulted.
    running: bool,
    is_leader: bool,
    /// The point on the timeline that is saved in the file.
    saved: Option<(u64, Instant)>,
}

impl ClusterTime {
    /// Creates the timeline of a node whose log ends with `last`, which is all zero for an empty log. `saved` is what
    /// the previous process saved.
    #[must_use]
    pub(crate) fn new(clock: Clock, peer_clock: PeerClock, last: Stamp, saved: Option<&SavedTime>) -> Self {
        let base_instant = clock.now();
        let resumed = saved.and_then(|saved| saved.time_now(&clock));
        let base = resumed.unwrap_or(0).max(last.time);
        let timeline = Timeline {
            base,
            base_instant,
            max_stamp: last.time,
            own_stamps: [0; RECENT_OWN_STAMPS],
            max_returned: last.time,
            running: resumed.is_some(),
            is_leader: false,
            saved: resumed.map(|time| (time, base_instant)),
        };
        let timeline = Mutex::new(timeline);
        let offset = AtomicI64::new(last.offset.0);
        Self(Arc::new(TimeInner { clock, peer_clock, timeline, offset, diverged: Notify::new() }))
    }

    /// Returns the current cluster time. It goes backward only if another leader's time is behind this node's estimate.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.0.timeline.lock().current_time(self.0.clock.now())
    }

    /// Returns the offset from cluster time to the time that clients see.
    #[must_use]
    pub fn offset(&self) -> ClockOffset {
        ClockOffset(self.0.offset.load(Ordering::Relaxed))
    }

    /// Returns the timestamp for a new entry, which is higher than that of every entry that this node knows.
    #[must_use]
    pub(crate) fn stamp(&self) -> Stamp {
        let mut timeline = self.0.timeline.lock();
        debug_assert!(timeline.running || !timeline.is_leader, "a leader's time must be running");
        if !timeline.running {
            // This node may be the leader without knowing it yet. If it is not, the entry and its timestamp are
            // rejected.
            self.resume_from_wall_clock(&mut timeline);
        }
        let time = timeline.current_time(self.0.clock.now()).max(timeline.max_stamp.saturating_add(1));
        timeline.max_stamp = time;
        timeline.own_stamps.rotate_left(1);
        timeline.own_stamps[RECENT_OWN_STAMPS - 1] = time;
        timeline.max_returned = time;
        if timeline.is_leader
            && let Some(offset) = self.corrected_offset(&mut timeline)
        {
            self.0.offset.store(offset.0, Ordering::Relaxed);
        }
        Stamp { time, offset: self.offset() }
    }

    /// Returns whether this node is the leader and the time that clients see differs from its wall clock. The next
    /// entry corrects that.
    pub(crate) fn is_offset_stale(&self) -> bool {
        let mut timeline = self.0.timeline.lock();
        timeline.is_leader && self.corrected_offset(&mut timeline).is_some()
    }

    /// Adopts the last timestamp of a snapshot that replaces this node's log. It applies even if it is old, because
    /// cluster time may have stopped for the other nodes while this node was away.
    ///
    /// A snapshot that ends within the log is ignored. No entry is observed while `ends_beyond_log` runs.
    pub(crate) fn observe_snapshot(&self, last: Stamp, ends_beyond_log: impl FnOnce() -> bool) {
        let mut timeline = self.0.timeline.lock();
        if ends_beyond_log() {
            self.adopt(&mut timeline, last);
        }
    }

    /// Observes an entry that a running leader appended to this node's log.
    pub(crate) fn observe_entry(&self, entry: Stamp) {
        let mut timeline = self.0.timeline.lock();
        // A leader observes its own timestamps slightly late, and the first ones even before it knows that it is the
        // leader. Adopting them would slow time down.
        if timeline.own_stamps.contains(&entry.time) || (timeline.is_leader && entry.time <= timeline.max_stamp) {
            return;
        }
        self.adopt(&mut timeline, entry);
    }

    /// Replaces this node's estimate with the timestamp of another leader's newest entry.
    fn adopt(&self, timeline: &mut Timeline, entry: Stamp) {
        self.rebase(timeline, entry.time);
        self.0.offset.store(entry.offset.0, Ordering::Relaxed);
        // The log has no later entry: any entries that this node stamped itself were never committed.
        timeline.max_stamp = entry.time;
        timeline.max_returned = entry.time;
        timeline.running = true;
    }

    /// Sets whether this node is the leader, which advances time by its own clock. If no node kept time running, the
    /// new leader restarts it from the wall clock.
    pub(crate) fn set_leader(&self, is_leader: bool) {
        let mut timeline = self.0.timeline.lock();
        timeline.is_leader = is_leader;
        if is_leader && !timeline.running {
            self.resume_from_wall_clock(&mut timeline);
            timeline.running = true;
        }
    }

    /// Uses the wall clock to determine the time elapsed since the last entry: its current reading minus its reading at
    /// that entry.
    fn resume_from_wall_clock(&self, timeline: &mut Timeline) {
        let time = timeline.current_time(self.0.clock.now());
        let own = self.0.clock.wall();
        let of_peers = if timeline.max_stamp > 0 { (self.0.peer_clock)() } else { None };
        let wall = of_peers.map_or(own, |of_peers| of_peers.min(own));
        self.rebase(timeline, time.max(self.offset().to_cluster_time(wall.0)));
    }

    fn rebase(&self, timeline: &mut Timeline, time: u64) {
        (timeline.base, timeline.base_instant) = (time, self.0.clock.now());
        let saved = timeline.saved.map(|(time, at)| time.saturating_add(nanos(timeline.base_instant.since(at))));
        if saved.is_none_or(|saved| saved.abs_diff(time) > nanos(MAX_SAVED_DRIFT)) {
            self.0.diverged.notify_one();
        }
    }

    /// Returns a corrected offset if the time that clients see differs from this node's wall clock.
    fn corrected_offset(&self, timeline: &mut Timeline) -> Option<ClockOffset> {
        let mut check = || {
            let time = timeline.current_time(self.0.clock.now());
            let wall = self.0.clock.wall().0;
            (self.offset().to_wall_time(time).abs_diff(wall) > nanos(MAX_WALL_CLOCK_SKEW))
                .then(|| ClockOffset::between(time, wall))
        };
        // Check twice, because this thread may have been descheduled between reading the two clocks.
        check().and_then(|_| check())
    }

    /// Waits until the timeline no longer matches the file. Cancel safe.
    async fn diverged(&self) {
        self.0.diverged.notified().await;
    }

    /// Returns a point on the timeline to save.
    fn checkpoint(&self) -> (u64, Instant) {
        let mut timeline = self.0.timeline.lock();
        let checkpoint = (timeline.base, timeline.base_instant);
        timeline.saved = Some(checkpoint);
        checkpoint
    }
}

impl Timeline {
    fn current_time(&mut self, now: Instant) -> u64 {
        debug_assert!(self.max_returned >= self.max_stamp, "cluster time must not be behind the last timestamp");
        self.max_returned = self.max_returned.max(self.base.saturating_add(nanos(now.since(self.base_instant))));
        self.max_returned
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
