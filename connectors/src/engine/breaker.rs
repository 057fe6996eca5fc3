//! The circuit breaker, which keeps messages away from a target that is unavailable.
//!
//! It opens when a request finds the target unavailable. After a backoff it probes the target, and once a probe passes
//! it lets one request through at a time. Only a response to a real request closes it, because a target that is
//! overloaded, full or read-only still passes a probe.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_runtime::Backoff;

use super::state::State;
use crate::runtime::{self, Instant};
use crate::{Failure, Target};

/// The backoff between attempts while the target is unavailable.
pub(super) const OUTAGE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Timeout for a health probe of the target.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum interval between two warnings about an outage.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Breaker {
    binding: Arc<str>,
    target: Arc<dyn Target>,
    state: Arc<State>,
    circuit: Circuit,
    backoff: Backoff,
    /// Whether the last failure may have been the fault of its message.
    was_ambiguous: bool,
    logged_at: Option<Instant>,
}

enum Circuit {
    Closed,
    /// The future completes when a request may be tried, with whether the target responded to its probe.
    Open(BoxFuture<'static, bool>),
    HalfOpen {
        has_responded: bool,
    },
}

impl Breaker {
    pub(super) fn new(binding: Arc<str>, target: Arc<dyn Target>, state: Arc<State>) -> Self {
        let backoff = OUTAGE_BACKOFF.with_jitter(25, runtime::random());
        Self { binding, target, state, circuit: Circuit::Closed, backoff, was_ambiguous: false, logged_at: None }
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.circuit, Circuit::Closed)
    }

    fn is_half_open(&self) -> bool {
        matches!(self.circuit, Circuit::HalfOpen { .. })
    }

    /// Returns whether the target responded to a probe just before the current request.
    pub(super) fn has_just_responded(&self) -> bool {
        matches!(self.circuit, Circuit::HalfOpen { has_responded: true })
    }

    /// Returns whether it limits the requests, although the target may be healthy.
    pub(super) fn limits_on_suspicion(&self) -> bool {
        !self.is_closed() && self.was_ambiguous
    }

    /// Returns how many requests may be in flight now.
    pub(super) fn capacity(&self, concurrency: usize) -> usize {
        match self.circuit {
            Circuit::Closed => concurrency,
            Circuit::Open(_) => 0,
            Circuit::HalfOpen { .. } => 1,
        }
    }

    /// Records that the target confirmed a request.
    pub(super) fn record_success(&mut self) {
        // A request that was already in flight does not cancel the delay that the target asked for.
        if self.state.waits.covers_all() {
            return;
        }
        self.circuit = Circuit::Closed;
        self.backoff.reset();
    }

    /// Records that a request failed through its own fault.
    pub(super) fn record_rejection(&mut self) {
        if self.is_half_open() {
            self.circuit = Circuit::Closed;
        }
    }

    /// Records that the target was unavailable for a request.
    pub(super) fn record_outage(&mut self, failure: &Failure) {
        let now = Instant::now();
        self.was_ambiguous = failure.is_ambiguous();
        self.state.set_target_failure(failure.to_string());
        if self.logged_at.is_none_or(|logged_at| now >= logged_at + LOG_INTERVAL) {
            self.logged_at = Some(now);
            let binding = &*self.binding;
            tracing::warn!(
                binding,
                failure = %failure.one_line(),
                "target is unavailable; messages wait until it recovers"
            );
        }
        if matches!(self.circuit, Circuit::Open(_)) {
            return;
        }

        let probe_at = now + self.backoff.next_delay();
        let target = Arc::clone(&self.target);
        let state = Arc::clone(&self.state);
        let mut backoff = self.backoff.clone();
        let recovery = async move {
            runtime::sleep_until(probe_at).await;
            state.waits.until_any_may_be_sent().await;
            while let Err(failure) = probe(&*target).await {
                state.set_target_failure(failure.to_string());
                runtime::sleep(backoff.next_delay()).await;
                // The probe may lack a right that the work does not need, so only a request can tell.
                if failure.is_setup() || failure.is_ambiguous() {
                    return failure.is_setup();
                }
            }

            true
        };
        self.circuit = Circuit::Open(recovery.boxed());
    }

    /// Waits until an open breaker lets a request through again. Never returns otherwise. Cancel safe.
    pub(super) async fn half_opened(&mut self) {
        let Circuit::Open(recovery) = &mut self.circuit else { return pending().await };
        let has_responded = recovery.await;
        self.circuit = Circuit::HalfOpen { has_responded };
    }
}

/// Probes a target until it passes or a request has shown its health, so that an idle binding reports its true state.
pub(super) async fn probe_at_start(target: &dyn Target, state: &State) {
    let mut backoff = OUTAGE_BACKOFF.with_jitter(25, runtime::random());
    while state.record_probe(probe(target).await) {
        runtime::sleep(backoff.next_delay()).await;
    }
}

async fn probe(target: &dyn Target) -> Result<(), Failure> {
    let probed = runtime::timeout(PROBE_TIMEOUT, target.probe()).await;
    probed.unwrap_or_else(|_| Err(Failure::unavailable("the target does not respond")))
}
