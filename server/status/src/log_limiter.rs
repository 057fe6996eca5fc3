//! Bounds the rate of log lines about events that clients cause.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::Duration;

use kubemq_runtime::Instant;
use parking_lot::Mutex;

/// The period in which each distinct event is logged once.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The max number of lines in that period.
pub const MAX_LOG_LINES: usize = 10;

/// Decides which events are logged. One client that repeats a mistake does not hide those of others.
#[derive(Debug, Default)]
pub struct LogLimiter(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    start: Instant,
    /// The hashes of the events that were logged in it.
    logged: Vec<u64>,
    /// The number of events since the last line.
    events: u64,
}

impl LogLimiter {
    /// Counts an event. If it should be logged, returns the number of events since the last line, including this one.
    pub fn admit(&self, now: Instant, event: &(impl Hash + ?Sized)) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        event.hash(&mut hasher);
        let hash = hasher.finish();
        let mut period = self.0.lock();
        period.events += 1;
        if period.logged.is_empty() || now.since(period.start) >= LOG_INTERVAL {
            period.start = now;
            period.logged.clear();
        }
        if period.logged.len() >= MAX_LOG_LINES || period.logged.contains(&hash) {
            return None;
        }
        period.logged.push(hash);
        Some(std::mem::take(&mut period.events))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_is_logged_once_per_interval_up_to_a_limit() {
        let limiter = LogLimiter::default();
        let now = Instant::default();
        assert_eq!([0, 0, 0, 1].map(|event| limiter.admit(now, &event)), [Some(1), None, None, Some(3)]);
        assert_eq!((2..100).filter_map(|event| limiter.admit(now, &event)).count(), MAX_LOG_LINES - 2);
        assert_eq!(limiter.admit(now + LOG_INTERVAL, &0), Some(91));
    }
}
