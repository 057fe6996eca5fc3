//! Admission control. Every call passes through here, whichever port received it. Nothing here knows a protocol: a port
//! describes each call as an [`IncomingCall`].
//!
//! It tracks the process's lifecycle ([`Phase`]), authenticates callers ([`Admission::authenticate`]), bounds the memory
//! of requests ([`IngestBudget`]), and counts the calls in progress. An admitted caller gets a session, which checks
//! its permissions.

mod admit;
mod call;
mod connections;
mod in_progress;
mod lifecycle;
mod outage;
mod phase;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kubemq_gateway::Gateway;
use kubemq_gateway::stream::Stop;
use kubemq_listener::disconnect::Disconnector;
pub(crate) use kubemq_listener::ingest::IngestBudget;
use kubemq_node::membership::Membership;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::{Semaphore, watch};
use parking_lot::RwLock;

pub use self::call::{CallClass, IncomingCall};
pub use self::connections::{Connections, OpenConnection};
pub use self::in_progress::{CallGuard, InProgress};
pub use self::lifecycle::DRAIN_TIMEOUT;
use self::outage::CallStops;
pub use self::phase::Phase;
use crate::auth::Security;

/// How long a call waits for the node to start.
pub const STARTUP_WAIT: Duration = Duration::from_secs(60);
/// The max number of calls that wait for it. Further ones are rejected.
pub const MAX_CALLS_AWAITING_STARTUP: usize = 10_000;
/// The max size of a request that carries no message, such as a receive. It is kept for as long as the call waits.
pub const MAX_CONTROL_REQUEST_BYTES: usize = 4 * 1024 * 1024;

/// State shared by all calls to one server.
pub struct Admission {
    /// The node's time, randomness and tasks.
    pub runtime: Runtime,
    /// Authentication and authorization.
    pub security: Security,
    /// Raised when the node stops. It ends the calls that are waiting for messages, and the consumers' streams that hold none.
    pub stop: Stop,
    /// Raised after that, once all calls have finished or the grace period is over. It ends responders' streams and
    /// requests that are still waiting for a response.
    pub final_stop: Stop,
    /// The budget from which requests reserve memory.
    pub ingest: IngestBudget,
    /// Cluster membership. Never set on a standalone node.
    pub membership: OnceLock<Membership>,
    /// The calls that shutdown waits for.
    pub calls: InProgress,
    phase: watch::Receiver<Phase>,
    call_stops: RwLock<CallStops>,
    disconnector: Disconnector,
    startup_waiters: Semaphore,
}

impl Admission {
    /// Creates the admission control that all ports of a process share. It follows the process through `phase`.
    #[must_use]
    pub fn new(runtime: Runtime, security: Security, ingest: IngestBudget, phase: watch::Receiver<Phase>) -> Arc<Self> {
        Arc::new(Self {
            runtime,
            security,
            stop: Stop::new(),
            final_stop: Stop::new(),
            ingest,
            phase,
            membership: OnceLock::new(),
            calls: InProgress::default(),
            call_stops: RwLock::default(),
            disconnector: Disconnector::default(),
            startup_waiters: Semaphore::new(MAX_CALLS_AWAITING_STARTUP),
        })
    }

    /// Returns the current lifecycle phase.
    pub fn phase(&self) -> Phase {
        self.phase.borrow().clone()
    }

    /// Returns whether clients should be routed to this node.
    pub fn is_ready(&self) -> bool {
        matches!(self.phase(), Phase::Serving(gateway) if gateway.status().accepts_clients())
            && self.membership.get().is_none_or(Membership::is_admitted)
            && self.disconnector.takes_clients()
            && self.security.why_not_ready().is_none()
    }

    /// Returns whether this node was removed from its cluster.
    pub fn is_removed(&self) -> bool {
        self.membership.get().is_some_and(Membership::is_removed)
    }

    /// Waits until the node has started, and returns its gateway if it is serving.
    pub async fn serving(&self) -> Option<Gateway> {
        self.phase.clone().wait_for(|phase| !matches!(phase, Phase::Starting)).await.ok();
        if let Phase::Serving(gateway) = self.phase() { Some(gateway) } else { None }
    }

    /// Waits until the node starts shutting down or the phase's sender is dropped.
    pub async fn stopping(&self) {
        let mut phase = self.phase.clone();
        // If the sender is gone, the node will never serve again either.
        phase.wait_for(|phase| matches!(phase, Phase::Stopping(_))).await.ok();
    }
}

#[cfg(test)]
mod tests;
