//! Counts and logs the writes that a target has confirmed although they had no effect, or only a part of it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::metrics::Metrics;
use crate::Response;
use crate::runtime::Instant;

/// The response metadata that has the reason.
const REASON_KEY: &str = "not_applied";
const LOG_INTERVAL: Duration = Duration::from_secs(60);

impl Response {
    /// Marks a write that succeeded without its full effect. The reason is logged, so it must not quote the message.
    #[must_use]
    pub fn unapplied_if(self, is_unapplied: bool, reason: &str) -> Self {
        if is_unapplied { self.with_metadata(REASON_KEY, reason) } else { self }
    }

    /// Returns why a write did not have its full effect.
    #[must_use]
    pub fn unapplied_reason(&self) -> Option<&str> {
        self.metadata.get(REASON_KEY).map(String::as_str)
    }
}

pub(super) struct UnappliedWrites {
    binding: Arc<str>,
    logged_at: Mutex<Option<Instant>>,
}

impl UnappliedWrites {
    pub(super) fn new(binding: &Arc<str>) -> Self {
        Self { binding: Arc::clone(binding), logged_at: Mutex::default() }
    }

    pub(super) fn record<'a>(&self, responses: impl Iterator<Item = &'a Response>, metrics: &Metrics) {
        for reason in responses.filter_map(Response::unapplied_reason) {
            metrics.count_unapplied_write();

            let mut logged_at = self.logged_at.lock();
            if logged_at.is_none_or(|time| time.elapsed() >= LOG_INTERVAL) {
                *logged_at = Some(Instant::now());
                tracing::warn!(binding = &*self.binding, reason, "a write is acknowledged without its full effect");
            }
        }
    }
}
