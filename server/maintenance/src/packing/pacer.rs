//! Makes the work on packs give way to clients, in proportion to their load. Beside a trickle of sends it runs at full
//! speed.

use std::time::Duration;

use kubemq_runtime::{Clock, Instant};
use kubemq_storage::log::Log;

use super::space::Space;

/// From this many log entries or bytes a second that are not packs, the node counts as busy.
const BUSY_ENTRIES_PER_SECOND: f64 = 1_000.0;
const BUSY_BYTES_PER_SECOND: f64 = 4_000_000.0;
/// Up to this fraction of those rates there is no pause. From there on, the pauses grow to their full length.
const IDLE_FRACTION: f64 = 0.1;
/// A busy node pauses for this multiple of the time that it worked, which leaves clients three quarters of a core.
const PAUSE_PER_WORK: u32 = 3;
/// It also pauses for this multiple of the time that a pack took to commit, so that less than one send in a hundred
/// waits behind one. That pause ends early if packing would otherwise fall behind the clients.
const PAUSE_PER_COMMIT: u32 = 150;
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// How often a pause checks how much the clients have written.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The proposal that ended a step.
#[derive(Clone, Copy, Default)]
pub(super) struct Commit {
    pub(super) duration: Duration,
    /// The original size of its events.
    pub(super) bytes: u64,
    /// Its size in the log.
    pub(super) stored_bytes: u64,
}

/// Delays the steps of packing while clients keep the node busy.
#[derive(Default)]
pub(super) struct Pacer {
    /// When the current step started.
    started: Instant,
    /// When the last step ended, and how many entries and bytes had been written by then.
    ended: Instant,
    entries: u64,
    bytes: u64,
    /// Whether the current turn has no pauses.
    is_urgent: bool,
}

impl Pacer {
    /// Starts the first step of a job's turn at the writer.
    pub(super) fn start_turn(&mut self, now: Instant) {
        self.started = now;
        self.is_urgent = false;
    }

    pub(super) fn hurry(&mut self) {
        self.is_urgent = true;
    }

    /// Ends a step, pauses if clients are writing, and starts the next step.
    pub(super) async fn end_step(&mut self, clock: &Clock, log: &Log, space: &Space, commit: Option<Commit>) {
        let now = clock.now();
        let stats = log.stats();

        let entries = stats.entries.saturating_sub(self.entries + u64::from(commit.is_some()));
        let commit = commit.unwrap_or_default();
        let bytes = stats.bytes.saturating_sub(self.bytes + commit.stored_bytes);
        let load = load(entries, bytes, now.since(self.ended));
        self.ended = now;
        self.entries = stats.entries;
        self.bytes = stats.bytes;

        if load > 0.0 && !self.is_urgent && !space.is_short() {
            let worked = now.since(self.started).saturating_sub(commit.duration);
            clock.sleep((worked * PAUSE_PER_WORK).min(MAX_PAUSE).mul_f64(load)).await;

            let latest = now + (commit.duration * PAUSE_PER_COMMIT).min(MAX_PAUSE).mul_f64(load);
            while clock.now() < latest && log.stats().bytes - stats.bytes < commit.bytes / 2 {
                clock.sleep_until(latest.min(clock.now() + POLL_INTERVAL)).await;
            }
        }
        self.started = clock.now();
    }
}

/// Returns how busy clients are that wrote this much within `elapsed`, from 0 to 1.
fn load(entries: u64, bytes: u64, elapsed: Duration) -> f64 {
    // One entry says nothing about a rate.
    if entries <= 1 {
        return 0.0;
    }

    let busy_seconds = (entries as f64 / BUSY_ENTRIES_PER_SECOND).max(bytes as f64 / BUSY_BYTES_PER_SECOND);
    let fraction = busy_seconds / elapsed.as_secs_f64().max(busy_seconds);
    ((fraction - IDLE_FRACTION) / (1.0 - IDLE_FRACTION)).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_trickle_of_small_sends_is_no_load() {
        assert_eq!(load(100, 100 * 200, SECOND), 0.0);
        assert_eq!(load(1, 200, Duration::ZERO), 0.0);
    }

    #[test]
    fn the_load_grows_with_the_sends_or_with_their_size() {
        assert!((0.49..0.51).contains(&load(550, 550 * 200, SECOND)));
        assert_eq!(load(5_000, 5_000 * 200, SECOND), 1.0);
        assert_eq!(load(10, 10_000_000, SECOND), 1.0);
        assert_eq!(load(2, 400, Duration::ZERO), 1.0);
    }
}
