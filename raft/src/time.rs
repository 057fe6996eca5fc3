//! Cluster time: one time line that survives its leaders.
//!
//! It goes on from the last LogTime that was heard, by the time that passed here since, whether the machine slept or not.
//! It never goes back where it is stamped, on the leader, and the stamps along the log strictly increase. What a node
//! alone believed to be the time ends when it hears another leader: otherwise it would jump there when this node leads
//! again, and delays would end early.
//!
//! Nobody can set this time. The wall clock is asked in two cases. Where nobody kept time running, because the log is
//! empty or all machines of the group started anew, it says how long that took, and nothing passed if it went back. A
//! process that is started again under the same start of its machine needs no such help: see [`TimeFile`]. And clients
//! are shown what the wall clock shows: cluster time and an [`Offset`], which every entry carries, so that all nodes show
//! the same. Whoever leads changes it when its wall clock was set.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kubemq_runtime::sync::Notify;
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

mod file;

pub use file::TimeFile;
pub(crate) use file::{Kept, keep_time};

/// What clients are shown may differ by so much from the leader's wall clock. The clocks of two nodes do, and two clocks
/// are never read at one moment.
const APART: Duration = Duration::from_millis(100);
/// How many of its own latest stamps a node recognises when they come back; at most two entries are in flight.
const OWN: usize = 4;
/// By so much a line of time may differ from the one in the file, so that not each entry from a leader is a reason to
/// write it.
const INEXACT: Duration = Duration::from_millis(10);

/// What is added to cluster time for clients, in nanoseconds: they are shown the time of the wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Offset(pub i64);

impl Offset {
    /// Returns a moment of cluster time as clients are shown it. Zero means that there is none, and stays.
    #[must_use]
    pub const fn shown(self, time: u64) -> u64 {
        if time == 0 { 0 } else { time.saturating_add_signed(self.0) }
    }

    /// Returns the cluster time of a moment that a client names.
    #[must_use]
    pub const fn meant(self, shown: u64) -> u64 {
        shown.saturating_sub_signed(self.0)
    }

    /// Returns the offset with which `time` is shown as `shown`.
    fn between(time: u64, shown: u64) -> Self {
        let apart = i128::from(shown) - i128::from(time);
        Self(i64::try_from(apart).unwrap_or(if apart < 0 { i64::MIN } else { i64::MAX }))
    }
}

/// What an entry says of the time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Stamp {
    /// Its LogTime: cluster time, in nanoseconds.
    pub(crate) time: u64,
    /// How that is shown to clients, from this entry on.
    pub(crate) offset: Offset,
}

/// Cluster time, in nanoseconds, as this node knows it. A new group begins with the nanoseconds since the Unix epoch.
/// Cheap to clone.
#[derive(Clone)]
pub struct ClusterTime(Arc<TimeInner>);

struct TimeInner {
    clock: Clock,
    line: Mutex<Line>,
    /// See [`Offset`]: as it was heard or given last.
    offset: AtomicI64,
    /// Told when the line is another one than the file says.
    moved: Notify,
}

struct Line {
    /// The time that was heard last, and when that was.
    base: u64,
    heard: Instant,
    /// The greatest LogTime in the log, or given to an entry that may still come into it.
    stamped: u64,
    /// The latest stamps that were given here, the newest last.
    own: [u64; OWN],
    /// The greatest time that was shown to anybody since another leader was heard.
    shown: u64,
    /// Whether it is known how much time passed since the last entry: then the wall clock has no say.
    running: bool,
    leads: bool,
    /// A point of the line that is in the file.
    kept: Option<(u64, Instant)>,
}

impl ClusterTime {
    /// Returns the time line of a node whose log ends with `last`, all zero when it is empty. `kept` is what the
    /// node kept of its line when it ran before.
    #[must_use]
    pub(crate) fn new(clock: Clock, last: Stamp, kept: Option<&Kept>) -> Self {
        let heard = clock.now();
        let goes_on = kept.and_then(|kept| kept.time_now(&clock));
        let base = goes_on.unwrap_or(0).max(last.time);
        let line = Line {
            base,
            heard,
            stamped: last.time,
            own: [0; OWN],
            shown: last.time,
            running: goes_on.is_some(),
            leads: false,
            kept: goes_on.map(|time| (time, heard)),
        };
        let (line, offset) = (Mutex::new(line), AtomicI64::new(last.offset.0));
        Self(Arc::new(TimeInner { clock, line, offset, moved: Notify::new() }))
    }

    /// Returns the present cluster time. It goes back only where another leader's time lies behind what this node
    /// believed.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.0.line.lock().show(self.0.clock.now())
    }

    /// Returns how cluster time is shown to clients.
    #[must_use]
    pub fn offset(&self) -> Offset {
        Offset(self.0.offset.load(Ordering::Relaxed))
    }

    /// Returns the stamp of a new entry: its time is greater than that of every entry that this node knows.
    #[must_use]
    pub(crate) fn stamp(&self) -> Stamp {
        let mut line = self.0.line.lock();
        if !line.running {
            // It may lead without knowing yet. Should it not, the stamp is refused with its entry.
            self.begin(&mut line);
        }
        let time = line.show(self.0.clock.now()).max(line.stamped.saturating_add(1));
        line.stamped = time;
        line.own.rotate_left(1);
        line.own[OWN - 1] = time;
        line.shown = time;
        if line.leads
            && let Some(offset) = self.other_offset(&mut line)
        {
            self.0.offset.store(offset.0, Ordering::Relaxed);
        }
        Stamp { time, offset: self.offset() }
    }

    /// Returns whether this node leads, and clients are shown another time than its wall clock shows until there is a new
    /// entry.
    pub(crate) fn is_shown_wrong(&self) -> bool {
        let mut line = self.0.line.lock();
        line.leads && self.other_offset(&mut line).is_some()
    }

    /// Takes note of the last entry of a snapshot that takes the place of this node's log. It may be a while ago, and counts
    /// all the same: time may have stood still for the others while this node was away.
    ///
    /// One that ends within the log says nothing new. No entry is heard while `ends_beyond_log` is asked.
    pub(crate) fn remember(&self, last: Stamp, ends_beyond_log: impl FnOnce() -> bool) {
        let mut line = self.0.line.lock();
        if ends_beyond_log() {
            self.follow(&mut line, last);
        }
    }

    /// Takes note of an entry that a running leader put at the end of this node's log.
    pub(crate) fn hear(&self, entry: Stamp) {
        let mut line = self.0.line.lock();
        // A leader hears its own stamps, each a little late, the first ones even before it knows that it leads: going
        // on from them would slow time down.
        if line.own.contains(&entry.time) || (line.leads && entry.time <= line.stamped) {
            return;
        }
        self.follow(&mut line, entry);
    }

    /// Gives up what this node believed for what the newest entry of another leader says.
    fn follow(&self, line: &mut Line, entry: Stamp) {
        self.go_on_from(line, entry.time);
        self.0.offset.store(entry.offset.0, Ordering::Relaxed);
        // Nothing later is left in the log: what this node had given to entries of its own was never committed.
        line.stamped = entry.time;
        line.shown = entry.time;
        line.running = true;
    }

    /// Says whether this node leads: whoever does goes its own pace. When nobody kept time running, it begins anew.
    pub(crate) fn lead(&self, leads: bool) {
        let mut line = self.0.line.lock();
        line.leads = leads;
        if leads && !line.running {
            self.begin(&mut line);
            line.running = true;
        }
    }

    /// Lets the wall clock say how much time passed since the last entry: what it shows now, less what it showed then.
    fn begin(&self, line: &mut Line) {
        let time = line.show(self.0.clock.now());
        let wall = self.offset().meant(self.0.clock.wall().0);
        self.go_on_from(line, time.max(wall));
    }

    fn go_on_from(&self, line: &mut Line, time: u64) {
        (line.base, line.heard) = (time, self.0.clock.now());
        let kept = line.kept.map(|(time, at)| time.saturating_add(nanos(line.heard.since(at))));
        if kept.is_none_or(|kept| kept.abs_diff(time) > nanos(INEXACT)) {
            self.0.moved.notify_one();
        }
    }

    /// Returns the offset with which clients are shown the wall clock of this node, if they are not.
    fn other_offset(&self, line: &mut Line) -> Option<Offset> {
        let mut look = || {
            let (time, wall) = (line.show(self.0.clock.now()), self.0.clock.wall().0);
            (self.offset().shown(time).abs_diff(wall) > nanos(APART)).then(|| Offset::between(time, wall))
        };
        // This thread may have stood still between the clocks.
        look().and_then(|_| look())
    }

    /// Waits until the file says something else than this line. Cancel safe.
    async fn moved(&self) {
        self.0.moved.notified().await;
    }

    /// Returns a point of the line, to be kept.
    fn point(&self) -> (u64, Instant) {
        let mut line = self.0.line.lock();
        let point = (line.base, line.heard);
        line.kept = Some(point);
        point
    }
}

impl Line {
    fn show(&mut self, now: Instant) -> u64 {
        self.shown = self.shown.max(self.base.saturating_add(nanos(now.since(self.heard))));
        self.shown
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
