//! The counters of a running load.

use std::sync::Arc;
use std::time::Duration;

use hdrhistogram::Histogram;
use kubemq_runtime::Instant;
use parking_lot::Mutex;

/// The highest latency that the histogram can record. Higher values are clamped to it.
const MAX_LATENCY: Duration = Duration::from_secs(600);

/// Counters shared by all connections of a load.
#[derive(Clone)]
pub(super) struct Meter(Arc<Mutex<Counters>>);

/// The counts since the previous reading.
#[derive(Clone, Debug)]
pub(super) struct Counters {
    /// Latency is recorded only for requests whose intended send time is at or after this time.
    recorded_from: Instant,
    /// Latencies in nanoseconds, one value per message.
    pub(super) latencies: Histogram<u64>,
    pub(super) messages: u64,
    pub(super) rejected: u64,
    pub(super) error: Option<String>,
}

impl Counters {
    fn new(recorded_from: Instant) -> Result<Self, hdrhistogram::CreationError> {
        let max_nanos = u64::try_from(MAX_LATENCY.as_nanos()).unwrap_or(u64::MAX);
        let latencies = Histogram::new_with_bounds(100, max_nanos, 3)?;
        Ok(Self { recorded_from, latencies, messages: 0, rejected: 0, error: None })
    }

    /// Counts `messages` that completed at `now` and were scheduled to be sent at `intended`.
    pub(super) fn completed(&mut self, intended: Instant, now: Instant, messages: u64) {
        self.messages += messages;
        if intended >= self.recorded_from {
            let nanos = u64::try_from(now.since(intended).as_nanos()).unwrap_or(u64::MAX);
            self.latencies.saturating_record_n(nanos, messages);
        }
    }

    /// Counts `messages` that were rejected.
    pub(super) fn rejected(&mut self, messages: u64, error: String) {
        self.rejected += messages;
        self.error.get_or_insert(error);
    }
}

impl Meter {
    pub(super) fn new() -> Result<Self, hdrhistogram::CreationError> {
        Ok(Self(Arc::new(Mutex::new(Counters::new(Instant::default())?))))
    }

    /// Updates the counters under the lock. Call it once per batch of responses, so that the cost per message is
    /// negligible.
    pub(super) fn with<T>(&self, count: impl FnOnce(&mut Counters) -> T) -> T {
        count(&mut self.0.lock())
    }

    /// Resets the counters, and stops recording the latency of requests that were scheduled before `now`.
    pub(super) fn restart(&self, now: Instant) {
        let mut counters = self.0.lock();
        counters.latencies.reset();
        (counters.messages, counters.rejected, counters.error, counters.recorded_from) = (0, 0, None, now);
    }

    /// Returns the counts since the previous call, and resets them.
    pub(super) fn take(&self) -> Counters {
        let mut counters = self.0.lock();
        let taken = counters.clone();
        counters.latencies.reset();
        (counters.messages, counters.rejected) = (0, 0);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warm_up_latencies_are_not_recorded() {
        let meter = Meter::new().unwrap();
        let at = Instant::from_nanos;
        meter.with(|counters| counters.completed(at(5), at(10), 1));
        meter.restart(at(100));
        // Scheduled before the measurement but completed during it: the messages are counted, but their latency is not
        // recorded.
        meter.with(|counters| counters.completed(at(99), at(5_000_099), 2));
        meter.with(|counters| counters.completed(at(100), at(2_000_100), 3));
        let taken = meter.take();
        assert_eq!((taken.messages, taken.latencies.len()), (5, 3));
        assert!((1_990_000..2_010_000).contains(&taken.latencies.value_at_quantile(0.5)));
        assert_eq!(meter.take().messages, 0);
    }
}
