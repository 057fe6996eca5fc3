//! The auto-ack of a response that the client may reject as [too large](super::response_limit).
//!
//! On a stream, the messages are acknowledged once there is [evidence](crate::types::acceptance) that the client has
//! accepted the response. If the stream ends without it, they are delivered again.
//!
//! A unary call gives no such evidence, because its client never asks for more, and a proxy hides it. There the client
//! must read the whole response and then acknowledge several pings without resetting the stream. That wait is as slow as
//! the client.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_runtime::{Backoff, Clock};

use super::response_limit::{ObservedSizes, ResponseLimit};
use crate::session::{Held, MemoryReservation, Submitted};
use crate::types::acceptance::LargeResponse;
use crate::types::connection::Connection;

/// How many pings a client that gives no evidence must acknowledge after it has read a response.
const QUIET_PINGS: u32 = 5;
/// The time before each of those pings.
const QUIET_PING_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum and maximum time between the pings that fetch the evidence.
const EVIDENCE_BACKOFF: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(500));

/// An auto-ack that waits until the client has accepted its response. If it is dropped before the ack, the response
/// counts as rejected and the messages return to their queue.
pub struct DeferredAck {
    observed: ObservedSizes,
    /// The size of the messages.
    bytes: u64,
    held: Option<Held>,
    /// The evidence that the ack waits for.
    evidence: Option<LargeResponse>,
    /// Completes once the client has accepted the response, or with `false` if the response was not sent completely.
    accepted: BoxFuture<'static, bool>,
}

impl DeferredAck {
    /// Starts a deferred ack for the response of a unary call, which has `bytes` of messages. The memory reservation must
    /// stay with the response until it is written. Returns `None` for a client without a limit.
    pub(super) fn of_call(
        limit: &ResponseLimit,
        bytes: u64,
        memory: &mut MemoryReservation,
        clock: &Clock,
    ) -> Option<Self> {
        Some(Self::begin(limit.observed()?, bytes, None, memory, clock))
    }

    /// Starts a deferred ack for a response on a stream, whose encoding has `encoded_bytes`.
    pub(crate) fn on_stream(
        limit: &ResponseLimit,
        bytes: u64,
        encoded_bytes: u64,
        memory: &mut MemoryReservation,
        clock: &Clock,
    ) -> Option<Self> {
        Some(Self::begin(limit.observed()?, bytes, limit.needs_evidence(encoded_bytes), memory, clock))
    }

    fn begin(
        observed: &ObservedSizes,
        bytes: u64,
        evidence: Option<LargeResponse>,
        memory: &mut MemoryReservation,
        clock: &Clock,
    ) -> Self {
        let mut transferred = memory.watch();
        let clock = clock.clone();
        let connection = observed.connection().clone();

        let accepted = Box::pin(async move {
            if !transferred.is_complete().await {
                return false;
            }
            transferred.end().await;
            connection.wait_until_read().await;

            match evidence {
                Some(response) => wait_for_evidence(&connection, response, &clock).await,
                None => wait_for_quiet_pings(&connection, &clock).await,
            }
            true
        });
        Self { observed: observed.clone(), bytes, held: None, evidence, accepted }
    }

    /// Returns a deferred ack for a transport that reports when the response is written, and then calls
    /// [`DeferredAck::settle`].
    pub(super) fn until_written(held: Held) -> Self {
        Self {
            observed: ObservedSizes::default(),
            bytes: 0,
            held: Some(held),
            evidence: None,
            accepted: Box::pin(std::future::ready(true)),
        }
    }

    /// Sets the messages to acknowledge unless the client rejects the response.
    #[must_use]
    pub fn with_messages(mut self, held: Held) -> Self {
        self.held = Some(held);
        self
    }

    /// Waits until the client has accepted the response. Returns `false` if it will not. Cancel safe.
    pub async fn is_accepted(&mut self) -> bool {
        (&mut self.accepted).await
    }

    /// Acknowledges the messages, because the client has the response.
    pub fn settle(mut self) -> Option<Submitted> {
        self.observed.record_acceptance(std::mem::take(&mut self.bytes));
        let mut held = self.held.take()?;
        let sequences: Vec<u64> = held.unsettled().collect();
        Some(held.ack(&sequences))
    }

    /// Handles the end of a stream whose client was not seen to reject a response. If the evidence is missing, the
    /// messages return to their queue, but the client may get them again.
    pub(crate) fn settle_at_end(mut self) -> Option<Submitted> {
        if self.evidence.is_none_or(|response| self.observed.connection().accepted_sizes().includes(response)) {
            return self.settle();
        }

        self.bytes = 0;
        None
    }

    /// Waits until the client has accepted the response, and then acknowledges the messages.
    pub async fn resolve(mut self) {
        if self.is_accepted().await
            && let Some(settled) = self.settle()
        {
            // If the ack fails, the messages are redelivered.
            settled.await.ok();
        }
    }
}

impl Drop for DeferredAck {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.observed.record_rejection(self.bytes);
        }
    }
}

/// Pings the client meanwhile, because its library sends a small update of its flow control only with another frame.
async fn wait_for_evidence(connection: &Connection, response: LargeResponse, clock: &Clock) {
    let mut backoff = Backoff::new(EVIDENCE_BACKOFF.0, EVIDENCE_BACKOFF.1);

    while !connection.accepted_sizes().includes(response) {
        clock.sleep(backoff.next_delay()).await;
        connection.wait_until_read().await;
    }
}

async fn wait_for_quiet_pings(connection: &Connection, clock: &Clock) {
    for _ in 0..QUIET_PINGS {
        clock.sleep(QUIET_PING_INTERVAL).await;
        connection.wait_until_read().await;
    }
}
