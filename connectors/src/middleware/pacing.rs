//! The waits within a request: for the rate limit, and between its attempts.
//!
//! A reason not to call the target can arise during such a wait. The request is then [deferred](Failure::deferred).

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::rate_limit::RateLimit;
use crate::broker::HeldMessage;
use crate::{Failure, runtime};

/// Returns how much longer the target wants no call for a request, if it has sent `Retry-After`.
pub(crate) type RemainingWait<'a> = &'a (dyn Fn() -> Option<Duration> + Sync);

pub(super) struct Pacing<'a> {
    pub(super) rate: &'a RateLimit,
    /// Ends the waits, because the binding is stopping.
    pub(super) stop: &'a CancellationToken,
    pub(super) remaining_wait: RemainingWait<'a>,
    /// The stored message that the request is for, if it is for one.
    pub(super) held: Option<HeldMessage<'a>>,
}

impl Pacing<'_> {
    /// Waits until the target may be called.
    pub(super) async fn admit(&self) -> Result<(), Failure> {
        if self.rate.is_limited() {
            self.unless_stopped(self.rate.acquire(), self.rate.interval()).await?;
        }
        self.check_wait()
    }

    /// Fails if the target has asked for a wait that covers the request.
    pub(super) fn check_wait(&self) -> Result<(), Failure> {
        match (self.remaining_wait)() {
            Some(delay) => Err(Failure::deferred("the target has asked for a wait", delay)),
            None => Ok(()),
        }
    }

    /// Waits between two attempts: for `delay`, and then for the rate limits of the message's queue.
    pub(super) async fn wait_for_retry(&self, delay: Duration) -> Result<(), Failure> {
        let wait = async {
            runtime::sleep(delay).await;

            while let Some(held) = self.held
                && let Some(delay) = held.take_retry_turn().await
            {
                runtime::sleep(delay).await;
            }
        };

        self.unless_stopped(wait, delay).await
    }

    async fn unless_stopped(&self, wait: impl Future<Output = ()>, delay: Duration) -> Result<(), Failure> {
        tokio::select! {
            biased;
            () = wait => Ok(()),
            () = self.stop.cancelled() => Err(Failure::deferred("the binding is stopping", delay)),
        }
    }
}
