//! Tests each rule of cluster time with manually advanced clocks.

use std::path::Path;
use std::sync::atomic::AtomicU64;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_runtime::clock::TimeSource;
use kubemq_runtime::{Boot, OnFailure, Runtime, UnixNanos};
use kubemq_storage::fs::{Disk as _, MemoryDisk};

use super::*;

const SECOND: u64 = 1_000_000_000;
const HOUR: u64 = 3600 * SECOND;

/// A host, as seen by one process on it.
#[derive(Clone, Default)]
struct Host {
    /// The number of reboots, and the time since the last boot.
    boots: u64,
    uptime: Arc<AtomicU64>,
    wall: Arc<AtomicU64>,
    /// The host's uptime when the process started.
    process_start: u64,
}

impl TimeSource for Host {
    fn now(&self) -> Instant {
        Instant::from_nanos(self.uptime.load(Ordering::Relaxed) - self.process_start)
    }

    fn wall(&self) -> UnixNanos {
        UnixNanos(self.wall.load(Ordering::Relaxed))
    }

    fn sleep_until(&self, _: Instant) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    fn boot(&self) -> Option<Boot> {
        Some(Boot { id: format!("boot-{}", self.boots), uptime: Duration::from_nanos(self.process_start) })
    }
}

impl Host {
    fn at(wall: u64) -> Self {
        let host = Self::default();
        host.set_wall_clock(wall);
        host
    }

    /// Advances time, whether the host is running or suspended.
    fn advance(&self, nanos: u64) {
        self.uptime.fetch_add(nanos, Ordering::Relaxed);
        self.wall.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Sets the wall clock.
    fn set_wall_clock(&self, wall: u64) {
        self.wall.store(wall, Ordering::Relaxed);
    }

    /// Starts another process on the host.
    fn new_process(&self) -> Self {
        Self { process_start: self.uptime.load(Ordering::Relaxed), ..self.clone() }
    }

    /// Reboots the host.
    fn reboot(&self) -> Self {
        Self { boots: self.boots + 1, ..Self::at(self.wall().0) }
    }

    fn clock(&self) -> Clock {
        Clock::new(self.clone())
    }

    /// Returns the cluster time of a node whose log ends with timestamp `last`.
    fn time(&self, last: u64) -> ClusterTime {
        ClusterTime::new(self.clock(), Box::new(|| None), at(last), None)
    }

    /// Returns the cluster time of a node that restarts as leader from what `before` saved, with `last` as its last
    /// timestamp.
    fn resume(&self, before: &ClusterTime, last: Stamp) -> ClusterTime {
        let (time, at) = before.checkpoint();
        let saved = SavedTime::new(&before.0.clock.boot().unwrap(), time, at);
        let time = ClusterTime::new(self.clock(), Box::new(|| None), last, Some(&saved));
        time.set_leader(true);
        time
    }
}

fn at(time: u64) -> Stamp {
    Stamp { time, ..Stamp::default() }
}

fn leading(host: &Host) -> ClusterTime {
    let time = host.time(0);
    time.set_leader(true);
    time
}

#[test]
fn a_new_leader_starts_from_the_expected_time() {
    // (last timestamp in the log, timestamp from a running leader, wall clock, expected time when this node becomes
    // leader)
    let table = [
        (0, None, 500 * SECOND, 500 * SECOND),
        (400 * SECOND, None, 500 * SECOND, 500 * SECOND),
        (600 * SECOND, None, 500 * SECOND, 600 * SECOND),
        (400 * SECOND, Some(401 * SECOND), 500 * SECOND, 401 * SECOND),
        (400 * SECOND, Some(401 * SECOND), 100 * SECOND, 401 * SECOND),
    ];
    for (last, received, wall, expected) in table {
        let time = Host::at(wall).time(last);
        if let Some(received) = received {
            time.observe_entry(at(received));
        }
        time.set_leader(true);
        assert_eq!(time.now(), expected, "log {last}, received {received:?}, wall {wall}");
    }
}

#[test]
fn a_wall_clock_step_changes_the_offset_but_not_cluster_time() {
    for wall in [HOUR, 99 * HOUR] {
        let host = Host::at(50 * HOUR);
        let time = leading(&host);
        let before = time.stamp();
        assert_eq!((before.time, before.offset), (50 * HOUR, ClockOffset(0)));
        host.set_wall_clock(wall);
        host.advance(SECOND);
        assert!(time.is_offset_stale());
        let after = time.stamp();
        assert_eq!(after.time - before.time, SECOND);
        assert_eq!(after.offset.to_wall_time(after.time), wall + SECOND);
        assert_eq!(time.offset().to_cluster_time(wall), before.time, "client times are converted with the same offset");
        assert!(!time.is_offset_stale());
    }
}

#[test]
fn small_clock_skew_does_not_change_the_offset() {
    let host = Host::at(50 * HOUR);
    let time = leading(&host);
    host.set_wall_clock(50 * HOUR + SECOND / 20);
    assert_eq!(time.stamp().offset, ClockOffset(0));
}

#[test]
fn only_the_leader_sets_the_offset() {
    let host = Host::at(50 * HOUR);
    let time = host.time(0);
    let offset = ClockOffset(-7);
    time.observe_entry(Stamp { time: HOUR, offset });
    assert!(!time.is_offset_stale());
    assert_eq!((time.stamp().offset, time.offset()), (offset, offset));
    time.observe_snapshot(Stamp { time: 2 * HOUR, offset: ClockOffset(9) }, || true);
    assert_eq!(time.offset(), ClockOffset(9));
}

#[test]
fn a_restarted_process_resumes_from_the_boot_clock_and_ignores_the_wall_clock() {
    for wall in [HOUR, 50 * HOUR, 99 * HOUR] {
        let host = Host::at(50 * HOUR);
        let before = leading(&host);
        let last = before.stamp();
        host.advance(HOUR);
        host.set_wall_clock(wall);
        let after = host.new_process().resume(&before, last);
        assert_eq!(after.now(), 51 * HOUR);
        assert_eq!(after.stamp().offset.to_wall_time(51 * HOUR), wall);
    }
}

#[test]
fn the_wall_clock_measures_the_downtime_of_a_reboot() {
    let host = Host::at(50 * HOUR);
    let before = leading(&host);
    // The wall clock is corrected while the node runs. That must not count as elapsed time, now or after the reboot.
    host.set_wall_clock(90 * HOUR);
    let last = before.stamp();
    assert_eq!(last.time, 50 * HOUR);
    host.advance(2 * HOUR);
    let after = host.reboot().resume(&before, last);
    assert_eq!((after.now(), after.offset()), (52 * HOUR, last.offset));
}

#[test]
fn the_earliest_wall_clock_measures_the_downtime_of_a_cluster() {
    // (last timestamp in the log, the leader's clock, the peers' clock, expected time), in hours
    for (last, own, of_peers, expected) in [(50, 99, 52, 52), (50, 52, 99, 52), (50, 52, 1, 50), (0, 52, 1, 52)] {
        let peer_clock = Box::new(move || Some(UnixNanos(of_peers * HOUR)));
        let time = ClusterTime::new(Host::at(own * HOUR).clock(), peer_clock, at(last * HOUR), None);
        time.set_leader(true);
        assert_eq!(time.now(), expected * HOUR, "log {last}, own {own}, peers {of_peers}");
    }
}

#[test]
fn no_time_passes_if_the_wall_clock_is_behind_after_a_reboot() {
    let host = Host::at(50 * HOUR);
    let before = leading(&host);
    let last = before.stamp();
    host.set_wall_clock(10 * HOUR);
    let host = host.reboot();
    let after = host.resume(&before, last);
    assert_eq!(after.now(), 50 * HOUR);
    let stamp = after.stamp();
    assert_eq!(stamp.offset.to_wall_time(stamp.time), 10 * HOUR);
    // The wall clock is corrected later by NTP.
    host.set_wall_clock(60 * HOUR);
    assert!(after.stamp().time < 50 * HOUR + SECOND, "cluster time does not jump, so nothing expires");
}

#[test]
fn a_boot_clock_behind_the_saved_reading_is_ignored() {
    let host = Host::at(50 * HOUR);
    host.advance(HOUR);
    let before = leading(&host);
    let last = before.stamp();
    let elsewhere = Host::at(53 * HOUR);
    assert_eq!(elsewhere.resume(&before, last).now(), 53 * HOUR);
}

#[test]
fn a_new_leader_continues_from_the_previous_leaders_time() {
    let host = Host::at(5 * SECOND);
    let time = host.time(0);
    time.observe_entry(at(1000 * SECOND));
    host.advance(2 * SECOND);
    assert_eq!(time.now(), 1002 * SECOND);
    time.set_leader(true);
    assert_eq!(time.stamp().time, 1002 * SECOND);
}

#[test]
fn stamps_strictly_increase_even_when_no_time_passes() {
    let time = Host::at(SECOND).time(7 * SECOND);
    time.set_leader(true);
    let stamps: Vec<_> = (0..4).map(|_| time.stamp().time).collect();
    assert!(stamps.windows(2).all(|pair| pair[0] < pair[1]), "{stamps:?}");
    assert!(stamps[0] > 7 * SECOND);
}

#[test]
fn a_leader_is_not_slowed_down_by_its_own_timestamps() {
    let host = Host::at(100 * SECOND);
    let time = leading(&host);
    for _ in 0..1000 {
        let stamp = time.stamp();
        host.advance(SECOND / 1000);
        time.observe_entry(stamp);
        host.advance(SECOND / 1000);
    }
    assert_eq!(time.now(), 102 * SECOND);
}

#[test]
fn own_timestamps_seen_before_leadership_is_known_lose_no_time() {
    let host = Host::at(100 * SECOND);
    let time = host.time(0);
    let stamp = time.stamp();
    assert_eq!(stamp.time, 100 * SECOND);
    host.advance(SECOND / 10);
    time.observe_entry(stamp);
    time.set_leader(true);
    assert_eq!(time.now(), 100 * SECOND + SECOND / 10);
}

#[test]
fn a_follower_keeps_the_time_of_its_leader() {
    let host = Host::at(0);
    let time = host.time(0);
    time.observe_entry(at(100 * SECOND));
    host.advance(10 * SECOND);
    assert_eq!(time.now(), 110 * SECOND);
    time.observe_entry(at(109 * SECOND));
    assert_eq!(time.now(), 109 * SECOND, "a follower adopts the leader's time");
    host.advance(SECOND);
    time.set_leader(true);
    assert_eq!((time.now(), time.stamp().time), (110 * SECOND, 110 * SECOND));
    host.advance(SECOND);
    time.observe_entry(at(110 * SECOND));
    assert_eq!(time.now(), 111 * SECOND, "a leader advances time by its own clock");
}

#[test]
fn a_deposed_leader_discards_its_uncommitted_time() {
    let host = Host::at(5000 * SECOND);
    let time = host.time(90 * SECOND);
    time.set_leader(true);
    // The entries that it stamps are never committed.
    assert_eq!((time.now(), time.stamp().time), (5000 * SECOND, 5000 * SECOND));
    time.set_leader(false);
    time.observe_entry(at(100 * SECOND));
    host.advance(SECOND);
    time.set_leader(true);
    assert_eq!((time.now(), time.stamp().time), (101 * SECOND, 101 * SECOND));
}

#[test]
fn time_continues_from_an_installed_snapshot() {
    let host = Host::at(5000 * SECOND);
    let time = host.time(50 * SECOND);
    time.observe_snapshot(at(80 * SECOND), || true);
    time.observe_snapshot(at(70 * SECOND), || false);
    assert_eq!(time.now(), 80 * SECOND);
    host.advance(SECOND);
    time.set_leader(true);
    assert_eq!(time.stamp().time, 81 * SECOND);
}

#[test]
fn a_snapshot_overrides_the_time_of_a_node_that_was_away() {
    let host = Host::at(50 * HOUR);
    let before = leading(&host);
    let last = before.stamp();
    host.advance(HOUR);
    let time = host.resume(&before, last);
    // This entry is never committed.
    assert_eq!(time.stamp().time, last.time + HOUR);
    time.set_leader(false);
    time.observe_snapshot(at(last.time + SECOND), || true);
    time.set_leader(true);
    assert_eq!(time.now(), last.time + SECOND, "otherwise delays would end an hour early");
}

#[tokio::test]
async fn the_time_file_round_trips_and_corruption_is_ignored() {
    let runtime = Runtime::real();
    let disk = MemoryDisk::new();
    let path = Path::new("/CLOCK");
    let file = TimeFile::new(Arc::new(disk.clone()), path);
    assert_eq!(file.read(&runtime).await, None);
    for (number, time) in [(1, 7), (2, u64::MAX)] {
        let boot = Boot { id: format!("boot-{number}"), uptime: Duration::from_secs(number) };
        let saved = SavedTime::new(&boot, time, Instant::from_nanos(5));
        file.write(&saved).await.unwrap();
        assert_eq!(file.read(&runtime).await, Some(saved));
    }
    let saved = file.read(&runtime).await;
    let length = disk.open(path).await.unwrap().len().await.unwrap();
    for bit in 0..length * 8 {
        disk.flip_bit(path, bit);
        let read = file.read(&runtime).await;
        assert!(read.is_none() || read == saved, "bit {bit}: {read:?}");
        disk.flip_bit(path, bit);
    }
}

#[tokio::test]
async fn the_time_file_is_written_once_while_the_timeline_is_unchanged() {
    let runtime = Runtime::real();
    let file = TimeFile::new(Arc::new(MemoryDisk::new()), "/CLOCK");
    let time = ClusterTime::new(runtime.clock.clone(), Box::new(|| None), Stamp::default(), None);
    let saver =
        runtime.tasks.spawn("raft-time", OnFailure::Log, save_time_loop(time.clone(), file.clone(), runtime.clone()));
    let saver = saver.abort_on_drop();
    time.set_leader(true);
    let deadline = runtime.clock.now() + Duration::from_secs(60);
    let saved = loop {
        if let Some(saved) = file.read(&runtime).await {
            break saved;
        }
        assert!(runtime.clock.now() < deadline, "the time file was not written");
        runtime.clock.sleep(Duration::from_millis(1)).await;
    };
    drop(saver);
    let again = ClusterTime::new(runtime.clock.clone(), Box::new(|| None), time.stamp(), Some(&saved));
    again.set_leader(true);
    assert!(again.now().abs_diff(time.now()) < SECOND, "both processes share one timeline");
    assert!(again.0.diverged.notified().now_or_never().is_none(), "the file is already up to date");
}
