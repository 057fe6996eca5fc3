//! Makes the work on packs give way to clients. On an idle node it runs at full speed.

use std::time::Duration;

use kubemq_runtime::Instant;

use crate::replication::replica::Replica;

/// From this many log entries a second that are not packs, the node counts as busy.
const BUSY_ENTRIES_PER_SECOND: f64 = 20.0;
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
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct Pacer {
    /// When the current step started.
    started: Instant,
    /// When the last step ended, and how many entries had been written by then.
    ended: Instant,
    entries: u64,
}

impl Pacer {
    pub(super) fn start_step(&mut self, replica: &Replica) {
        self.started = replica.runtime().clock.now();
    }

    /// Ends a step, pauses if clients are writing, and starts the next step.
    pub(super) async fn end_step(&mut self, replica: &Replica, commit: Option<Commit>) {
        let clock = &replica.runtime().clock;
        let now = clock.now();
        let stats = replica.log().stats();

        let others = stats.entries.saturating_sub(self.entries + u64::from(commit.is_some()));
        let is_busy = others > 1 && others as f64 >= BUSY_ENTRIES_PER_SECOND * now.since(self.ended).as_secs_f64();
        self.ended = now;
        self.entries = stats.entries;

        if is_busy && !is_short_of_space(replica) {
            let commit = commit.unwrap_or_default();
            let worked = now.since(self.started).saturating_sub(commit.duration);
            clock.sleep((worked * PAUSE_PER_WORK).min(MAX_PAUSE)).await;

            let latest = now + (commit.duration * PAUSE_PER_COMMIT).min(MAX_PAUSE);
            while clock.now() < latest && replica.log().stats().bytes - stats.bytes < commit.bytes / 2 {
                clock.sleep_until(latest.min(clock.now() + POLL_INTERVAL)).await;
            }
        }
        self.start_step(replica);
    }
}

/// Returns whether sends are going to be rejected unless packing frees disk space or index memory.
pub(super) fn is_short_of_space(replica: &Replica) -> bool {
    replica.log().is_disk_low() || replica.lacks_disk_space() || is_short_of_index(replica)
}

/// Returns whether half of the index's limit is taken by what cannot be evicted.
pub(super) fn is_short_of_index(replica: &Replica) -> bool {
    let resident = replica.dispatcher().read(|state| state.index_bytes().saturating_sub(state.sealed_bytes()));

    resident >= replica.index_memory().max_bytes() / 2
}
