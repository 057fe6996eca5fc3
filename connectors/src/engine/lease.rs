//! The fence around a binding in a cluster: it does nothing once its node's lease has ended.
//!
//! A timer alone is not enough, because after a freeze other work may run first. So the clock is read whenever the
//! binding or one of its requests is polled.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

use crate::target::InputFormat;
use crate::{BatchOutcome, Batching, Failure, Progress, Request, Response, Target, WaitScope};

pub(super) const LEASE_ENDED: &str = "this node's lease has ended; the binding waits for the leader to assign it again";

/// A node's right to run its bindings. Once it has ended, it is never valid again. Clones share it, and are equal.
#[derive(Clone)]
pub struct Lease {
    clock: Clock,
    end: Arc<Mutex<Instant>>,
}

impl Lease {
    /// Returns a lease that is valid until `end`.
    #[must_use]
    pub fn new(clock: Clock, end: Instant) -> Self {
        Self { clock, end: Arc::new(Mutex::new(end)) }
    }

    /// Moves the end. Returns false if it has already passed.
    #[must_use]
    pub fn renew(&self, new_end: Instant) -> bool {
        let mut end = self.end.lock();
        let is_valid = self.clock.now() < *end;

        if is_valid {
            *end = new_end;
        }
        is_valid
    }

    /// Returns when it ends unless it is renewed.
    #[must_use]
    pub fn end(&self) -> Instant {
        *self.end.lock()
    }

    /// Returns whether it has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.clock.now() >= self.end()
    }

    /// Runs `work`, and drops it as soon as the lease ends. Returns whether it has finished.
    pub(super) async fn run(&self, work: BoxFuture<'_, ()>) -> bool {
        let expiry = async {
            while !self.has_ended() {
                self.clock.sleep_until(self.end()).await;
            }
        };

        tokio::select! {
            biased;
            result = self.guard(work) => result.is_ok(),
            () = expiry => false,
        }
    }

    /// Polls `work` only while the lease is valid.
    async fn guard<T>(&self, mut work: BoxFuture<'_, T>) -> Result<T, Failure> {
        poll_fn(|cx| {
            if self.has_ended() {
                return Poll::Ready(Err(Failure::unavailable(LEASE_ENDED)));
            }
            work.as_mut().poll(cx).map(Ok)
        })
        .await
    }
}

impl PartialEq for Lease {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.end, &other.end)
    }
}

/// Returns a target that is unavailable once the lease, if there is one, has ended.
pub(super) fn fence(target: Arc<dyn Target>, lease: Option<&Lease>) -> Arc<dyn Target> {
    match lease {
        Some(lease) => Arc::new(FencedTarget { target, lease: lease.clone() }),
        None => target,
    }
}

struct FencedTarget {
    target: Arc<dyn Target>,
    lease: Lease,
}

#[async_trait]
impl Target for FencedTarget {
    fn input_format(&self) -> InputFormat {
        self.target.input_format()
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.lease.guard(self.target.execute(request)).await?
    }

    fn resume<'a>(&'a self, request: Request, progress: &'a mut Progress) -> BoxFuture<'a, Result<Response, Failure>> {
        self.lease.guard(self.target.resume(request, progress)).map(|result| result.unwrap_or_else(Err)).boxed()
    }

    fn batching(&self) -> Batching {
        self.target.batching()
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        self.lease.guard(self.target.execute_batch(requests)).await.unwrap_or_else(BatchOutcome::failed)
    }

    fn strict_batching(&self) -> Batching {
        self.target.strict_batching()
    }

    fn unordered_batching(&self) -> Batching {
        self.target.unordered_batching()
    }

    async fn execute_unordered(&self, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        let results = self.lease.guard(self.target.execute_unordered(requests)).await;
        results.unwrap_or_else(|failure| vec![Err(failure); requests.len()])
    }

    fn wait_scope(&self, request: &Request) -> WaitScope {
        self.target.wait_scope(request)
    }

    fn max_duration(&self) -> Duration {
        self.target.max_duration()
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.target.probe().await
    }

    async fn close(&self) {
        self.target.close().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_that_is_ready_does_not_run_after_the_lease_even_before_its_timer() {
        let clock = Clock::real();
        let later = clock.now() + Duration::from_secs(3600);
        let lease = Lease::new(clock.clone(), later);
        let (wake, woken) = tokio::sync::oneshot::channel::<()>();
        let mut running = std::pin::pin!(lease.run(woken.map(drop).boxed()));
        assert_eq!(running.as_mut().now_or_never(), None);

        assert!(lease.renew(clock.now()));
        wake.send(()).unwrap();

        assert!(!lease.renew(later));
        assert_eq!(running.now_or_never(), Some(false));
    }
}
