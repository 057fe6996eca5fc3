//! A binding's counters and its gauge of in-flight requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use kubemq_runtime::latency::{Latency, LatencySnapshot};

use crate::runtime::Instant;
use crate::{Failure, FailureClass, Request, Response};

/// The metrics of one binding.
#[derive(Debug, Default)]
pub struct Metrics {
    requests: AtomicU64,
    requests_bytes: AtomicU64,
    responses: AtomicU64,
    responses_bytes: AtomicU64,
    errors: AtomicU64,
    retries: AtomicU64,
    dead_letters: AtomicU64,
    unapplied_writes: AtomicU64,
    dropped: AtomicU64,
    in_flight: AtomicI64,
    latency: Latency,
}

/// A snapshot of a binding's metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BindingStats {
    /// The number of requests, and their payload bytes.
    pub requests: (u64, u64),
    /// The number of responses from the target, and their payload bytes.
    pub responses: (u64, u64),
    /// Requests that failed after all attempts.
    pub errors: u64,
    /// Attempts after the first.
    pub retries: u64,
    /// Messages that were dead-lettered or skipped.
    pub dead_letters: u64,
    /// Writes that the target confirmed without their full effect.
    pub unapplied_writes: u64,
    /// Messages for which the transform had no output.
    pub dropped: u64,
    /// Requests in flight.
    pub in_flight: u64,
    /// How long requests took, retries included.
    pub latency: LatencySnapshot,
}

impl Metrics {
    pub(super) fn count_unapplied_write(&self) {
        self.unapplied_writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the start of a request.
    pub(super) fn begin(self: &Arc<Self>, bytes: usize) -> InFlightRequest {
        self.count_request(bytes);
        self.begin_batch(1)
    }

    /// Counts the messages of a batch as in flight. They count as requests once they are confirmed.
    pub(crate) fn begin_batch(self: &Arc<Self>, messages: usize) -> InFlightRequest {
        let messages = i64::try_from(messages).unwrap_or(0);
        self.in_flight.fetch_add(messages, Ordering::Relaxed);
        InFlightRequest { metrics: Arc::clone(self), messages, started_at: Instant::now() }
    }

    fn count_request(&self, bytes: usize) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.requests_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn count_response(&self, response: &Response) {
        let bytes = response.data.as_ref().map_or(0, |data| data.len() as u64);
        self.responses.fetch_add(1, Ordering::Relaxed);
        self.responses_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn count_retry(&self) {
        self.retries.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a message that was dead-lettered or skipped.
    pub(crate) fn count_dead_letter(&self) {
        self.dead_letters.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a message for which the transform had no output.
    pub(crate) fn count_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a failure outside the middleware, such as that of a transform.
    pub(crate) fn count_failed_request(&self) {
        self.count_request(0);
        self.errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns a snapshot of the metrics.
    #[must_use]
    pub fn stats(&self) -> BindingStats {
        let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
        BindingStats {
            requests: (load(&self.requests), load(&self.requests_bytes)),
            responses: (load(&self.responses), load(&self.responses_bytes)),
            errors: load(&self.errors),
            retries: load(&self.retries),
            dead_letters: load(&self.dead_letters),
            unapplied_writes: load(&self.unapplied_writes),
            dropped: load(&self.dropped),
            in_flight: u64::try_from(self.in_flight.load(Ordering::Relaxed)).unwrap_or(0),
            latency: self.latency.read(),
        }
    }
}

/// Counts a request as in flight until this is dropped.
pub(crate) struct InFlightRequest {
    metrics: Arc<Metrics>,
    messages: i64,
    started_at: Instant,
}

impl InFlightRequest {
    pub(super) fn end(self, result: &Result<Response, Failure>) {
        let metrics = &self.metrics;
        match result {
            Ok(response) => metrics.count_response(response),
            Err(_) => {
                metrics.errors.fetch_add(1, Ordering::Relaxed);
            }
        }
        metrics.latency.observe(self.started_at.elapsed());
    }

    /// Counts all messages of a batch as confirmed. `bytes` is their total size.
    pub(crate) fn confirm_all(self, bytes: usize) {
        let metrics = &self.metrics;
        let count = self.messages.unsigned_abs();

        metrics.requests.fetch_add(count, Ordering::Relaxed);
        metrics.requests_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        metrics.responses.fetch_add(count, Ordering::Relaxed);
        metrics.latency.observe_all(self.started_at.elapsed(), count as usize);
    }

    pub(super) fn end_batch<'a>(
        self,
        requests: &[Request],
        results: impl Iterator<Item = Result<&'a Response, &'a Failure>>,
    ) {
        let metrics = &self.metrics;
        let mut confirmed = 0;
        let mut is_outage = false;
        for (request, result) in requests.iter().zip(results) {
            match result {
                Ok(response) => {
                    metrics.count_request(request.data.len());
                    metrics.count_response(response);
                    confirmed += 1;
                }
                Err(failure) => is_outage |= failure.class() == FailureClass::Unavailable,
            }
        }
        metrics.latency.observe_all(self.started_at.elapsed(), confirmed);
        // A rejection is counted when its message stands alone. An outage would otherwise not show at all.
        if is_outage {
            metrics.count_request(0);
            metrics.errors.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        self.metrics.in_flight.fetch_sub(self.messages, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_once_whatever_their_outcome() {
        let metrics = Arc::new(Metrics::default());
        metrics.begin(4).end(&Ok(Response::with_data(&b"abcd"[..])));
        metrics.begin(1).end(&Err(Failure::retryable("no")));
        let cancelled = metrics.begin(0);
        assert_eq!(metrics.stats().in_flight, 1);
        drop(cancelled);
        let stats = metrics.stats();
        assert_eq!((stats.requests, stats.responses, stats.errors), ((3, 5), (1, 4), 1));
        assert_eq!((stats.in_flight, stats.latency.buckets.iter().sum::<u64>()), (0, 2));
    }
}
