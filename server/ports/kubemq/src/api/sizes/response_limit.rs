//! The largest response that the client of one call accepts.
//!
//! Some libraries read a response that is too large and then end the stream with a reason. Others cancel the stream as
//! soon as they see the length prefix, so most of the response is never read.

use std::time::Duration;

use kubemq_gateway::receive::{Consumer, Fetch, RESPONSE_OVERHEAD_BYTES};
use kubemq_proto::strings::Rejection;
use kubemq_replica::connection::Acceptance;
use kubemq_replica::response_budget::{MemoryReservation, TransferWatcher};
use kubemq_runtime::{Clock, Instant};

use super::acceptance::SizeCheck;
use super::observed::ObservedSizes;

/// The response size that every library accepts.
pub const SAFE_RESPONSE_BYTES: u64 = 4 * 1024 * 1024;
/// How long the transfer of a response may take to end after its stream has ended.
const TRANSFER_END_TIMEOUT: Duration = Duration::from_millis(500);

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

impl ResponseLimit {
    /// The limit of a client that accepts every response.
    pub const NONE: Self = Self(None);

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
            observed.record_reset();
        }
    }

    /// Returns what is known about the responses on the client's connection, if the client has a limit.
    pub(super) fn observed(&self) -> Option<&ObservedSizes> {
        self.0.as_ref().map(|limit| &limit.observed)
    }

    /// Returns which encoded responses need evidence before they count as received. Returns `None` if the client has no
    /// limit, or if a proxy hides the evidence.
    #[must_use]
    pub fn acceptance(&self) -> Option<Acceptance> {
        let Limit { observed, declared, check, .. } = self.0.as_ref()?;
        let safe_bytes = declared.map_or(SAFE_RESPONSE_BYTES, |declared| declared + RESPONSE_OVERHEAD_BYTES);

        Some(Acceptance { safe_bytes, accepted: observed.evidence().beyond((*check)?).clone() })
    }

    /// Returns how many bytes of messages the client is known to accept in one response.
    pub(in crate::api) fn safe_bytes(&self) -> u64 {
        let Some(Limit { observed, declared, .. }) = &self.0 else { return u64::MAX };
        declared.unwrap_or_else(|| observed.max_accepted().max(SAFE_RESPONSE_BYTES - RESPONSE_OVERHEAD_BYTES))
    }

    /// Returns whether the client may reject a response with this many bytes of messages.
    pub(in crate::api) fn may_reject(&self, bytes: u64) -> bool {
        bytes > self.safe_bytes()
    }

    /// Returns the size of the largest message that the client may accept.
    fn max_message_bytes(&self) -> u64 {
        let Some(Limit { observed, declared, .. }) = &self.0 else { return u64::MAX };
        declared.or_else(|| observed.min_rejected().map(|rejected| rejected - 1)).unwrap_or(u64::MAX)
    }

    /// Returns a fetch of up to `max` messages until `until`, whose messages fit this limit.
    pub(in crate::api) fn fetch(&self, consumer: &Consumer, max: usize, until: Instant) -> Fetch {
        let fetch = consumer.fetch(max, until);

        Fetch {
            max_bytes: fetch.max_bytes.min(self.safe_bytes()),
            max_message_bytes: self.max_message_bytes(),
            ..fetch
        }
    }

    /// Applies the limit that the consumer's client recently hit on another connection, if any.
    pub(in crate::api) fn restore_rejection(&self, consumer: &Consumer) {
        if let Some(Limit { observed, declared: None, .. }) = &self.0 {
            observed.restore_rejection(consumer.client(), consumer.session().runtime().clock.now());
        }
    }

    /// Fails, at most once a minute, if the consumer's queue has a message that is too large for the client.
    pub(in crate::api) fn check_queue(&self, consumer: &Consumer) -> Result<(), Rejection> {
        let Some(Limit { observed, setting, .. }) = &self.0 else { return Ok(()) };
        let max_bytes = self.max_message_bytes();
        if max_bytes == u64::MAX {
            return Ok(());
        }

        let Some((sequence, bytes)) = consumer.first_larger_than(max_bytes) else { return Ok(()) };
        if observed.should_report(consumer.channel(), consumer.session().runtime().clock.now()) {
            return Err(Rejection::ExceedsReceiveLimit { sequence, bytes, setting });
        }
        Ok(())
    }

    /// Starts watching a response to `client` with `bytes` of messages, through its memory reservation. Returns `None`
    /// if the client is known to accept that size.
    pub(in crate::api) fn watch(
        &self,
        client: &str,
        bytes: u64,
        memory: &mut MemoryReservation,
    ) -> Option<OversizeWatch> {
        let observed = self.observed().filter(|_| self.may_reject(bytes))?.clone();

        Some(OversizeWatch { observed, client: client.to_owned(), bytes, transferred: memory.watch() })
    }
}

/// Watches a response on a stream that may exceed the client's size limit.
pub(in crate::api) struct OversizeWatch {
    observed: ObservedSizes,
    client: String,
    bytes: u64,
    transferred: TransferWatcher,
}

impl OversizeWatch {
    /// Returns whether the stream ended because its client rejected the response, and records the rejection. A client
    /// that is still reading after a short timeout is assumed to accept it.
    pub(in crate::api) async fn was_rejected(mut self, clock: &Clock) -> bool {
        let is_complete = clock.timeout(TRANSFER_END_TIMEOUT, self.transferred.is_complete()).await.unwrap_or(true);
        let is_explicit = self.observed.take_reset();
        if is_complete && !is_explicit {
            return false;
        }

        self.observed.record_stream_rejection(&self.client, self.bytes, is_explicit, clock.now());
        true
    }
}
