//! Admission control. Every call passes through here, whichever listener received it.
//!
//! It tracks the process's lifecycle ([`Phase`]), authenticates callers ([`Admission::caller`]), reserves memory for
//! large messages before they are read ([`IngestBudget`]), counts the calls in progress, and records their latency
//! ([`Durations`]). An admitted caller gets a [`Session`], which checks its permissions.

mod caller;
mod durations;
pub(crate) mod ingest;
mod phase;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kubemq_node::session::Session;
use kubemq_node::session::stream::Stop;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::sync::{Notify, OwnedSemaphorePermit, watch};
use kubemq_runtime::{Instant, Runtime, UnixNanos};

use crate::auth::Security;

pub(crate) use self::caller::{ConnectionInfo, IncomingCall};
pub use self::durations::Durations;
#[cfg(test)]
pub(crate) use self::ingest::BYTES_PER_PERMIT;
pub use self::ingest::IngestBudget;
pub(crate) use self::ingest::MAX_UNRESERVED_BYTES;
pub use self::phase::Phase;

/// The method that responders use to send a response.
const RESPONSE_METHOD: &str = "SendResponse";

/// The information that a ping reports about the node.
#[derive(Clone, Debug)]
pub(crate) struct ServerInfo {
    pub(crate) host: String,
    pub(crate) version: String,
    /// The start time, by the wall clock and by the monotonic clock.
    pub(crate) started: UnixNanos,
    pub(crate) started_at: Instant,
    pub(crate) management_port: u16,
}

/// State shared by all calls to one server.
pub(crate) struct Admission {
    pub(crate) runtime: Runtime,
    /// Authentication and authorization.
    pub(crate) security: Security,
    pub(crate) server_info: ServerInfo,
    /// Raised when the node stops. It ends streams and calls that are waiting for messages.
    pub(crate) stop: Stop,
    /// Raised after that, once all calls have finished or the grace period is over. It ends responders' streams and
    /// requests that are still waiting for a response.
    pub(crate) final_stop: Stop,
    pub(crate) ingest: IngestBudget,
    pub(crate) durations: Durations,
    phase: watch::Receiver<Phase>,
    in_progress: AtomicUsize,
    idle: Notify,
}

impl Admission {
    pub(crate) fn new(
        runtime: Runtime,
        security: Security,
        server_info: ServerInfo,
        ingest: IngestBudget,
        durations: Durations,
        phase: watch::Receiver<Phase>,
    ) -> Arc<Self> {
        Arc::new(Self {
            runtime,
            security,
            server_info,
            stop: Stop::new(),
            final_stop: Stop::new(),
            ingest,
            durations,
            phase,
            in_progress: AtomicUsize::new(0),
            idle: Notify::new(),
        })
    }

    /// Admits an API call and returns the caller's session. It authenticates first, so that unauthenticated callers
    /// learn nothing about the node's state.
    pub(crate) fn admit(&self, call: &IncomingCall<'_>) -> Result<Session, Rejection> {
        let caller = self.caller(call)?;
        let gateway = match &*self.phase.borrow() {
            Phase::Starting | Phase::Failed => return Err(Rejection::NotReady),
            // Responses are still accepted, because a call in progress may be waiting for one.
            Phase::Stopping(_) if call.method != Some(RESPONSE_METHOD) => return Err(Rejection::Shutdown),
            Phase::Serving(gateway) | Phase::Stopping(gateway) => gateway.clone(),
        };
        Ok(gateway.session(caller))
    }

    /// Returns the current lifecycle phase.
    pub(crate) fn phase(&self) -> Phase {
        self.phase.borrow().clone()
    }

    /// Counts a call as in progress until the guard is dropped.
    pub(crate) fn enter(self: &Arc<Self>) -> CallGuard {
        self.in_progress.fetch_add(1, Ordering::AcqRel);
        CallGuard(Arc::clone(self))
    }

    /// Reserves ingest memory for a body of the given size, before it is read.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes <= MAX_UNRESERVED_BYTES { None } else { self.ingest.clone().reserve(bytes).await }
    }

    /// Waits until the node starts shutting down or the phase's sender is dropped.
    pub(crate) async fn stopping(&self) {
        let mut phase = self.phase.clone();
        // If the sender is gone, the node will never serve again either.
        phase.wait_for(|phase| matches!(phase, Phase::Stopping(_))).await.ok();
    }

    /// Waits until no call is in progress.
    pub(crate) async fn idle(&self) {
        loop {
            let mut notified = std::pin::pin!(self.idle.notified());
            notified.as_mut().enable();
            if self.in_progress.load(Ordering::Acquire) == 0 {
                return;
            }
            notified.await;
        }
    }
}

/// A guard for one call in progress.
pub(crate) struct CallGuard(Arc<Admission>);

impl Drop for CallGuard {
    fn drop(&mut self) {
        if self.0.in_progress.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.idle.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests;
