//! The sizes of the responses that a client accepted and rejected on one connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kubemq_replica::connection::Connection;
use kubemq_runtime::Instant;
use parking_lot::Mutex;

use super::acceptance::AcceptedSizes;
use super::rejections::SizeRejections;

/// How often a connection gets an error about oversized messages in one queue.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of queues that are reported to a connection per interval.
pub const MAX_REPORTED_QUEUES: usize = 16;
/// How long a limit from the previous connection applies to the new one.
const INHERITED_LIMIT_TTL: Duration = Duration::from_secs(60);

/// The sizes of the responses that a client accepted and rejected on one connection. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct ObservedSizes(Arc<ObservedSizesInner>);

#[derive(Debug, Default)]
struct ObservedSizesInner {
    connection: Connection,
    /// The evidence that the transport has found on the connection.
    evidence: AcceptedSizes,
    /// The rejections on all connections of the port.
    port_rejections: SizeRejections,
    /// The message bytes in the largest response that the client has read.
    max_accepted: AtomicU64,
    /// The message bytes in the smallest response that the client has rejected; 0 if there is none.
    min_rejected: AtomicU64,
    /// When a rejection inherited from another connection expires, in nanoseconds; 0 if it happened on this one.
    inherited_until: AtomicU64,
    /// Whether the client has ended a stream because of a response's size since the last check.
    has_reset: AtomicBool,
    /// The queues whose oversized messages were reported to the client, and when.
    reported: Mutex<Vec<(String, Instant)>>,
}

impl ObservedSizes {
    /// Creates an empty record for `connection`, whose transport records its `evidence`.
    #[must_use]
    pub fn new(connection: Connection, evidence: AcceptedSizes, port_rejections: SizeRejections) -> Self {
        Self(Arc::new(ObservedSizesInner { connection, evidence, port_rejections, ..ObservedSizesInner::default() }))
    }

    /// Records that the client ended a stream because of the size of a response.
    pub(super) fn record_reset(&self) {
        self.0.has_reset.store(true, Ordering::Release);
    }

    /// Returns whether the client has ended a stream because of a response's size since the last call.
    pub(super) fn take_reset(&self) -> bool {
        self.0.has_reset.swap(false, Ordering::AcqRel)
    }

    /// Returns whether a report about `queue` is due, and if so records it as sent.
    pub(super) fn should_report(&self, queue: &str, now: Instant) -> bool {
        let mut reported = self.0.reported.lock();
        reported.retain(|(_, at)| now.since(*at) < REPORT_INTERVAL);
        let should_report = reported.len() < MAX_REPORTED_QUEUES && reported.iter().all(|(other, _)| other != queue);
        if should_report {
            reported.push((queue.to_owned(), now));
        }
        should_report
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.0.connection
    }

    pub(super) fn evidence(&self) -> &AcceptedSizes {
        &self.0.evidence
    }

    pub(super) fn max_accepted(&self) -> u64 {
        self.0.max_accepted.load(Ordering::Relaxed)
    }

    pub(super) fn record_acceptance(&self, bytes: u64) {
        self.0.max_accepted.fetch_max(bytes, Ordering::Relaxed);
    }

    pub(super) fn record_rejection(&self, bytes: u64) {
        debug_assert!(bytes > 0, "a response without messages cannot be too large, and 0 stands for no rejection");

        self.0.inherited_until.store(0, Ordering::Relaxed);
        let if_smaller = |known: u64| (known == 0 || bytes < known).then_some(bytes);
        self.0.min_rejected.fetch_update(Ordering::Relaxed, Ordering::Relaxed, if_smaller).ok();
    }

    /// Records a rejection that ended a stream, after which `client` may reconnect.
    pub(super) fn record_stream_rejection(&self, client: &str, bytes: u64, is_explicit: bool, now: Instant) {
        self.record_rejection(bytes);
        self.0.port_rejections.record(client, bytes, is_explicit, now);
    }

    /// Applies a rejection that `client` made on another connection a moment ago, if any.
    pub(super) fn restore_rejection(&self, client: &str, now: Instant) {
        self.expire_inherited(now);
        if self.min_rejected().is_none()
            && let Some(bytes) = self.0.port_rejections.find(client, now)
        {
            self.inherit_rejection(bytes, now);
        }
    }

    /// Records a rejection that happened on another connection.
    fn inherit_rejection(&self, bytes: u64, now: Instant) {
        self.record_rejection(bytes);
        self.0.inherited_until.store((now + INHERITED_LIMIT_TTL).as_nanos(), Ordering::Relaxed);
    }

    /// Clears a rejection from another connection once it is time to probe again.
    fn expire_inherited(&self, now: Instant) {
        let until = &self.0.inherited_until;
        if (1..=now.as_nanos()).contains(&until.load(Ordering::Relaxed)) {
            until.store(0, Ordering::Relaxed);
            self.0.min_rejected.store(0, Ordering::Relaxed);
        }
    }

    pub(super) fn min_rejected(&self) -> Option<u64> {
        Some(self.0.min_rejected.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_inherited_from_another_connection_expires() {
        let observed = ObservedSizes::default();
        let begin = Instant::default();
        observed.inherit_rejection(7, begin);
        observed.expire_inherited(begin + INHERITED_LIMIT_TTL / 2);
        assert_eq!(observed.min_rejected(), Some(7));
        observed.expire_inherited(begin + INHERITED_LIMIT_TTL);
        assert_eq!(observed.min_rejected(), None);
        observed.inherit_rejection(7, begin);
        observed.record_rejection(7);
        observed.expire_inherited(begin + INHERITED_LIMIT_TTL);
        assert_eq!(observed.min_rejected(), Some(7), "it was also rejected on this connection");
    }

    #[test]
    fn reports_are_rate_limited_per_queue() {
        let observed = ObservedSizes::default();
        let begin = Instant::default();
        assert!(
            observed.should_report("a", begin)
                && !observed.should_report("a", begin)
                && observed.should_report("b", begin)
        );
        let reported =
            (0..MAX_REPORTED_QUEUES).filter(|queue| observed.should_report(&queue.to_string(), begin)).count();
        assert_eq!(reported, MAX_REPORTED_QUEUES - 2);
        assert!(observed.should_report("a", begin + REPORT_INTERVAL));
    }
}
