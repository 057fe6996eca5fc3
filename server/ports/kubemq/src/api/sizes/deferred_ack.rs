//! The auto-ack of a response that the client may reject as [too large](super).
//!
//! On a stream, the messages are acknowledged once there is [evidence](super::acceptance) that the client has
//! accepted the response. If the stream ends without it, they are delivered again.
//!
//! A unary call gives no such evidence, because its client never asks for more, and a proxy hides it. There the client
//! must read the whole response and then acknowledge several pings without resetting the stream. That wait is as slow as
//! the client.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_gateway::settle::Held;
use kubemq_replica::Submitted;
use kubemq_replica::connection::{Connection, LargeResponse};
use kubemq_replica::response_budget::{MemoryReservation, TransferWatcher};
use kubemq_runtime::{Backoff, Clock};

use super::observed::ObservedSizes;
use super::response_limit::ResponseLimit;

/// How many pings a client that gives no evidence must acknowledge after it has read a response.
const QUIET_PINGS: u32 = 5;
/// The time before each of those pings.
const QUIET_PING_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum and maximum time between the pings that fetch the evidence.
const EVIDENCE_BACKOFF: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(500));

/// What shows that a client has accepted a response that it has read.
#[derive(Clone)]
enum Proof {
    /// The flow control of its stream.
    Evidence(LargeResponse),
    /// Several acknowledged pings without a reset.
    QuietPings,
}

/// An auto-ack that waits until the client has accepted its response. If it is dropped before the ack, the response
/// counts as rejected and the messages return to their queue.
pub struct DeferredAck {
    observed: ObservedSizes,
    /// The size of the messages, until it is decided whether the client has rejected it.
    undecided_bytes: Option<u64>,
    /// `None` for a peek, which only probes the limit.
    held: Option<Held>,
    proof: Proof,
    /// Completes once the client has accepted the response, or with `false` if the response was not sent completely.
    accepted: BoxFuture<'static, bool>,
}

impl DeferredAck {
    /// Starts a deferred ack for the response of a unary call, which has `bytes` of messages. The memory reservation must
    /// stay with the response until it is written. Returns `None` for a client without a limit.
    pub(in crate::api) fn of_call(
        limit: &ResponseLimit,
        bytes: u64,
        memory: &mut MemoryReservation,
        clock: &Clock,
    ) -> Option<Self> {
        Some(Self::begin(limit.observed()?, bytes, Proof::QuietPings, memory, clock))
    }

    /// Like [`Self::of_call`], for a response on a stream, whose encoding has `encoded_bytes`.
    pub(in crate::api) fn on_stream(
        limit: &ResponseLimit,
        bytes: u64,
        encoded_bytes: u64,
        memory: &mut MemoryReservation,
        clock: &Clock,
    ) -> Option<Self> {
        let large = limit.acceptance().and_then(|acceptance| acceptance.needed_for(encoded_bytes));
        let proof = large.map_or(Proof::QuietPings, Proof::Evidence);

        Some(Self::begin(limit.observed()?, bytes, proof, memory, clock))
    }

    fn begin(
        observed: &ObservedSizes,
        bytes: u64,
        proof: Proof,
        memory: &mut MemoryReservation,
        clock: &Clock,
    ) -> Self {
        debug_assert!(bytes > 0, "only a response with messages may be too large");

        let connection = observed.connection().clone();
        let accepted = Box::pin(wait_for_acceptance(memory.watch(), connection, proof.clone(), clock.clone()));

        Self { observed: observed.clone(), undecided_bytes: Some(bytes), held: None, proof, accepted }
    }

    /// Sets the messages to acknowledge unless the client rejects the response.
    pub(in crate::api) fn with_messages(mut self, held: Option<Held>) -> Self {
        self.held = held;
        self
    }

    /// Waits until the client has accepted the response. Returns `false` if it will not. Cancel safe.
    pub(in crate::api) async fn is_accepted(&mut self) -> bool {
        (&mut self.accepted).await
    }

    /// Acknowledges the messages, because the client has the response.
    pub(in crate::api) fn settle(mut self) -> Option<Submitted> {
        self.observed.record_acceptance(self.undecided_bytes.take()?);
        Some(self.held.take()?.ack_all())
    }

    /// Handles the end of a stream whose client was not seen to reject a response. If the evidence is missing, the
    /// messages return to their queue, but the client may get them again.
    pub(in crate::api) fn settle_at_end(mut self) -> Option<Submitted> {
        match &self.proof {
            Proof::Evidence(response) if !response.is_accepted() => {
                self.undecided_bytes = None;
                None
            }
            Proof::Evidence(_) | Proof::QuietPings => self.settle(),
        }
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
        if let Some(bytes) = self.undecided_bytes {
            self.observed.record_rejection(bytes);
        }
    }
}

/// Returns `false` if the response was not sent completely.
async fn wait_for_acceptance(
    mut transfer: TransferWatcher,
    connection: Connection,
    proof: Proof,
    clock: Clock,
) -> bool {
    if !transfer.is_complete().await {
        return false;
    }

    transfer.end().await;
    connection.wait_until_read().await;

    match proof {
        Proof::Evidence(response) => wait_for_evidence(&connection, &response, &clock).await,
        Proof::QuietPings => wait_for_quiet_pings(&connection, &clock).await,
    }
    true
}

/// Pings the client meanwhile, because its library sends a small update of its flow control only with another frame.
async fn wait_for_evidence(connection: &Connection, response: &LargeResponse, clock: &Clock) {
    let mut backoff = Backoff::new(EVIDENCE_BACKOFF.0, EVIDENCE_BACKOFF.1);

    while !response.is_accepted() {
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
