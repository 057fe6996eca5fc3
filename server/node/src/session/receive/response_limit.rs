//! Tracks the largest response that a client accepts.
//!
//! gRPC libraries reject responses above a limit that they do not tell the server. Most default to 4 MB. A client may
//! declare its limit. If it does not and uses such a library, the node probes for the limit: it delivers messages over
//! 4 MB one at a time, and [defers](super::deferred_ack) the auto-ack of each. A rejected message stays in
//! the queue. From then on the connection receives only smaller messages, and a periodic error about the large one.
//!
//! Some libraries read the whole response and then end the stream with a reason. Others cancel the stream as soon as
//! they see the length prefix, so most of the response is never read.
//!
//! Some SDKs reconnect when a stream ends this way. For a short time the node recognizes them by their client id. It
//! probes their limit again later, because the program may have been restarted with a higher one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kubemq_runtime::Instant;
use parking_lot::Mutex;

use super::Receiver;
use super::direct::RESPONSE_OVERHEAD_BYTES;
use crate::session::{Error, Gateway, MemoryReservation};
use crate::types::acceptance::{LargeResponse, SizeCheck};
use crate::types::connection::Connection;
use crate::types::response_budget::TransferWatcher;

/// The response size that every library accepts.
pub const SAFE_RESPONSE_BYTES: u64 = 4 * 1024 * 1024;
/// How long the transfer of a response may take to end after its stream has ended.
const TRANSFER_END_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a connection gets an error about oversized messages in one queue.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of queues that are reported to a connection per interval.
pub const MAX_REPORTED_QUEUES: usize = 16;
/// How soon a client must reconnect to be recognized.
const RECONNECT_WINDOW: Duration = Duration::from_secs(5);
/// How long a limit from the previous connection applies to the new one.
const INHERITED_LIMIT_TTL: Duration = Duration::from_secs(60);
/// The maximum number of rejections that are remembered across connections. The oldest is evicted.
pub const MAX_RECENT_REJECTIONS: usize = 256;

/// A client's response size limit, as far as it is known. The default has no limit.
#[derive(Clone, Debug, Default)]
pub struct ResponseLimit(Option<Limit>);

#[derive(Clone, Debug)]
struct Limit {
    observed: ObservedSizes,
    /// The limit that the client declared.
    declared: Option<u64>,
    /// The client setting that raises the limit.
    setting: &'static str,
    /// When the client's library checks the size. `None` behind a proxy, whose flow control is all that the node sees.
    check: Option<SizeCheck>,
}

/// The sizes of the responses that a client accepted and rejected on one connection. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct ObservedSizes(Arc<ObservedSizesInner>);

#[derive(Debug, Default)]
struct ObservedSizesInner {
    connection: Connection,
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
    /// Creates an empty record for `connection`.
    #[must_use]
    pub fn new(connection: Connection) -> Self {
        Self(Arc::new(ObservedSizesInner { connection, ..ObservedSizesInner::default() }))
    }

    /// Returns whether the client has ended a stream because of a response's size since the last call.
    fn take_reset(&self) -> bool {
        self.0.has_reset.swap(false, Ordering::AcqRel)
    }

    /// Returns whether a report about `queue` is due, and if so records it as sent.
    fn should_report(&self, queue: &str, now: Instant) -> bool {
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

    pub(super) fn record_acceptance(&self, bytes: u64) {
        self.0.max_accepted.fetch_max(bytes, Ordering::Relaxed);
    }

    pub(super) fn record_rejection(&self, bytes: u64) {
        self.0.inherited_until.store(0, Ordering::Relaxed);
        let if_smaller = |known: u64| (known == 0 || bytes < known).then_some(bytes);
        self.0.min_rejected.fetch_update(Ordering::Relaxed, Ordering::Relaxed, if_smaller).ok();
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

    fn min_rejected(&self) -> Option<u64> {
        Some(self.0.min_rejected.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }
}

impl ResponseLimit {
    /// Returns the limit of a client that declared that it accepts responses of `bytes`.
    #[must_use]
    pub fn declared(bytes: u64, observed: ObservedSizes) -> Self {
        Self(Some(Limit {
            observed,
            declared: Some(bytes.saturating_sub(RESPONSE_OVERHEAD_BYTES)),
            setting: "the limit that the client declares",
            check: Some(SizeCheck::AtEnd),
        }))
    }

    /// Returns the limit of a client whose library rejects responses over 4 MB unless the given setting is raised.
    /// `check` is `None` if a proxy stands between the library and the node.
    #[must_use]
    pub fn unless_raised(setting: &'static str, check: Option<SizeCheck>, observed: ObservedSizes) -> Self {
        Self(Some(Limit { observed, declared: None, setting, check }))
    }

    /// Returns whether the client has a limit.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.0.is_some()
    }

    /// Records that the client ended a stream because of the size of a response.
    pub fn record_size_reset(&self) {
        if let Some(Limit { observed, .. }) = &self.0 {
            observed.0.has_reset.store(true, Ordering::Release);
        }
    }

    /// Returns what is known about the responses on the client's connection, if the client has a limit.
    pub(super) fn observed(&self) -> Option<&ObservedSizes> {
        self.0.as_ref().map(|limit| &limit.observed)
    }

    /// Returns the evidence to wait for before an encoded response of this size counts as received. Returns `None` if
    /// the client accepts that size anyway, or if a proxy hides the evidence.
    #[inline]
    pub(in crate::session) fn needs_evidence(&self, bytes: u64) -> Option<LargeResponse> {
        let Limit { declared, check, .. } = self.0.as_ref()?;
        let max = declared.map_or(SAFE_RESPONSE_BYTES, |declared| declared + RESPONSE_OVERHEAD_BYTES);
        if bytes <= max {
            return None;
        }

        Some(LargeResponse { bytes, check: (*check)? })
    }

    /// Returns how many bytes of messages the client is known to accept in one response.
    pub(in crate::session) fn safe_bytes(&self) -> u64 {
        let Some(Limit { observed, declared, .. }) = &self.0 else { return u64::MAX };
        declared.unwrap_or_else(|| {
            observed.0.max_accepted.load(Ordering::Relaxed).max(SAFE_RESPONSE_BYTES - RESPONSE_OVERHEAD_BYTES)
        })
    }

    /// Returns whether the client may reject a response with this many bytes of messages.
    #[must_use]
    pub fn may_reject(&self, bytes: u64) -> bool {
        bytes > self.safe_bytes()
    }

    /// Returns the size of the largest message that the client may accept.
    pub(in crate::session) fn max_message_bytes(&self) -> u64 {
        let Some(Limit { observed, declared, .. }) = &self.0 else { return u64::MAX };
        declared.or_else(|| observed.min_rejected().map(|rejected| rejected - 1)).unwrap_or(u64::MAX)
    }
}

/// Watches a response on a stream that may exceed the client's size limit.
pub struct OversizeWatch {
    client: String,
    bytes: u64,
    transferred: TransferWatcher,
}

impl OversizeWatch {
    /// Starts watching a response to `client` with `bytes` of messages, through its memory reservation. Returns `None`
    /// if the client is known to accept that size.
    pub fn start(limit: &ResponseLimit, client: &str, bytes: u64, memory: &mut MemoryReservation) -> Option<Self> {
        let watch = || Self { client: client.to_owned(), bytes, transferred: memory.watch() };
        limit.may_reject(bytes).then(watch)
    }
}

/// The most recent cases of a client ending a stream because of a response's size, newest first.
#[derive(Debug, Default)]
pub(crate) struct SizeRejections(Mutex<VecDeque<SizeRejection>>);

#[derive(Debug)]
struct SizeRejection {
    client: String,
    bytes: u64,
    at: Instant,
    /// One disconnect in the middle of a response may be a coincidence. A second one at the same size confirms the
    /// rejection.
    is_confirmed: bool,
}

impl SizeRejections {
    /// Records that `client` rejected a response of `bytes`, either explicitly or by disconnecting in the middle of it.
    fn record(&self, client: &str, bytes: u64, is_explicit: bool, now: Instant) {
        let mut latest = self.0.lock();
        let is_confirmed = is_explicit || recent(&latest, client, now).any(|rejected| rejected.bytes == bytes);
        latest.truncate(MAX_RECENT_REJECTIONS - 1);
        latest.push_front(SizeRejection { client: client.to_owned(), bytes, at: now, is_confirmed });
    }

    /// Returns the size of the client's most recent confirmed rejection, if that was a moment ago.
    fn find(&self, client: &str, now: Instant) -> Option<u64> {
        recent(&self.0.lock(), client, now).find(|rejected| rejected.is_confirmed).map(|rejected| rejected.bytes)
    }
}

fn recent<'a>(
    latest: &'a VecDeque<SizeRejection>,
    client: &'a str,
    now: Instant,
) -> impl Iterator<Item = &'a SizeRejection> {
    let recent = latest.iter().take_while(move |rejected| now.since(rejected.at) < RECONNECT_WINDOW);
    recent.filter(move |rejected| rejected.client == client)
}

impl Receiver<'_> {
    /// Returns whether a stream ended because its client rejected the watched response, and records the rejection. A
    /// client that is still reading after a short timeout is assumed to accept it.
    pub async fn was_response_rejected(self, watch: Option<OversizeWatch>) -> bool {
        let Some(Limit { observed, .. }) = &self.session.caller.response_limit.0 else { return false };
        let Some(mut watch) = watch else {
            return false;
        };
        let clock = &self.session.runtime().clock;
        let is_complete = clock.timeout(TRANSFER_END_TIMEOUT, watch.transferred.is_complete()).await.unwrap_or(true);
        let is_explicit = observed.take_reset();
        if is_complete && !is_explicit {
            return false;
        }
        observed.record_rejection(watch.bytes);
        self.session.gateway.0.size_rejections.record(&watch.client, watch.bytes, is_explicit, clock.now());
        true
    }
}

impl Gateway {
    /// Applies a rejection that the same client made on another connection a moment ago, if any.
    pub(super) fn restore_rejection(&self, limit: &ResponseLimit, client: &str) {
        let Some(Limit { observed, declared: None, .. }) = &limit.0 else { return };
        let now = self.runtime().clock.now();
        observed.expire_inherited(now);
        if observed.min_rejected().is_none()
            && let Some(bytes) = self.0.size_rejections.find(client, now)
        {
            observed.inherit_rejection(bytes, now);
        }
    }

    /// Returns an error if `channel` has a message that is too large for the client and a report is due.
    pub(super) fn oversized_message_error(&self, limit: &ResponseLimit, channel: &str) -> Option<Error> {
        let Limit { observed, setting, .. } = limit.0.as_ref()?;
        let max_message_bytes =
            Some(limit.max_message_bytes()).filter(|max_message_bytes| *max_message_bytes < u64::MAX)?;
        let (sequence, bytes) =
            self.replica().shared_state().view(|view| view.first_oversized(channel, max_message_bytes))?;
        let should_report = observed.should_report(channel, self.runtime().clock.now());
        should_report.then_some(Error::ExceedsResponseLimit { sequence, bytes, setting })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_rejections_are_remembered_briefly() {
        let rejections = SizeRejections::default();
        let begin = Instant::default();
        for client in 0..=MAX_RECENT_REJECTIONS {
            rejections.record(&client.to_string(), 7, true, begin);
        }
        assert_eq!(rejections.find("0", begin), None, "the oldest is evicted");
        assert_eq!(rejections.find("1", begin), Some(7));
        assert_eq!(rejections.find("1", begin + RECONNECT_WINDOW), None);
    }

    #[test]
    fn two_disconnects_during_a_response_count_as_a_rejection() {
        let rejections = SizeRejections::default();
        let begin = Instant::default();
        rejections.record("a", 7, false, begin);
        rejections.record("b", 7, false, begin);
        rejections.record("a", 8, false, begin);
        assert_eq!(rejections.find("a", begin), None);
        rejections.record("a", 7, false, begin);
        assert_eq!((rejections.find("a", begin), rejections.find("b", begin)), (Some(7), None));
    }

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
