//! Notices when this process did not run. A poll that is read just after such a stall may have been in its socket since
//! the stall began, while its client's timeout ran.

use std::time::Duration;

use kubemq_runtime::Instant;

use super::QueueReader;
use super::consumer::Receiver;

/// How often the process records that it runs.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest gap between ticks that is a stall. Every client tolerates a shorter one.
const MIN_STALL: Duration = Duration::from_millis(400);
/// How long the process takes to read the requests that arrived during a stall.
const CATCH_UP_TIME: Duration = Duration::from_millis(250);
/// How long the process must have run before a stall for it to count. A node that keeps stalling must still deliver.
const MIN_RUN_TIME: Duration = Duration::from_secs(1);

/// Finds stalls as gaps between ticks. It finds none before the first tick.
#[derive(Default)]
pub(super) struct StallDetector {
    last_tick: Option<Instant>,
    last_stall: Option<Stall>,
}

#[derive(Clone, Copy)]
struct Stall {
    start: Instant,
    end: Instant,
    follows_another: bool,
}

impl StallDetector {
    fn tick(&mut self, now: Instant) {
        let start = self.last_tick.unwrap_or(now);
        self.last_tick = Some(start.max(now));

        if now.since(start) >= MIN_STALL {
            let follows_another = self.last_stall.is_some_and(|last| start.since(last.end) < MIN_RUN_TIME);
            self.last_stall = Some(Stall { start, end: now, follows_another });
        }
    }

    /// Returns the start of a stall that has just ended, if it was longer than `tolerance`.
    fn recent_stall(&mut self, now: Instant, tolerance: Duration) -> Option<Instant> {
        // After a stall, a request may be read before the timer fires.
        if self.last_tick.is_some() {
            self.tick(now);
        }

        let Stall { start, end, follows_another } = self.last_stall?;
        (!follows_another && now.since(end) < CATCH_UP_TIME && end.since(start) > tolerance).then_some(start)
    }
}

impl QueueReader {
    /// Watches for stalls of this process. It never returns. A transport whose requests wait in sockets runs it.
    pub async fn watch_for_stalls(&self) {
        loop {
            self.stalls.lock().tick(self.clock.now());
            self.clock.sleep(TICK_INTERVAL).await;
        }
    }
}

impl Receiver<'_> {
    /// Returns when the `wait` of a poll that is read `now` ends, or `None` if its client may already have given up.
    #[must_use]
    pub fn poll_wait_end(self, now: Instant, wait: Duration) -> Option<Instant> {
        let Some(max_lateness) = self.session.caller.max_lateness else { return Some(now + wait) };
        let sent = self.reader().stalls.lock().recent_stall(now, max_lateness).unwrap_or(now);

        (now <= sent + wait + max_lateness).then_some(sent + wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    #[test]
    fn only_a_poll_just_after_a_long_stall_is_backdated() {
        let mut stalls = StallDetector::default();
        assert_eq!(stalls.recent_stall(at(0), MIN_STALL), None);
        assert_eq!(stalls.recent_stall(at(1000), MIN_STALL), None, "nothing ticks yet");

        stalls.tick(at(1000));

        assert_eq!(stalls.recent_stall(at(3000), MIN_STALL), Some(at(1000)));
        assert_eq!(stalls.recent_stall(at(3100), MIN_STALL), Some(at(1000)));
        assert_eq!(stalls.recent_stall(at(3100), Duration::from_secs(2)), None);
        assert_eq!(stalls.recent_stall(at(3000) + CATCH_UP_TIME, MIN_STALL), None);
    }

    #[test]
    fn constant_stalls_starve_no_poll() {
        let mut stalls = StallDetector::default();
        stalls.tick(at(0));

        let found = [2000, 4000, 6000].map(|now| stalls.recent_stall(at(now), MIN_STALL));
        assert_eq!(found, [Some(at(0)), None, None]);

        for now in (6100..=7000).step_by(100) {
            stalls.tick(at(now));
        }
        assert_eq!(stalls.recent_stall(at(9000), MIN_STALL), Some(at(7000)));
    }
}
