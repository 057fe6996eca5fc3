//! Retries failed requests in place. A permanent failure is not retried.

use std::time::Duration;

use kubemq_runtime::Backoff;

use crate::middleware::guarded;
use crate::middleware::metrics::Metrics;
use crate::middleware::pacing::Pacing;
use crate::{Failure, FailureClass, Field, Progress, Request, Response, Target, Values, runtime};

/// The retry settings.
pub const FIELDS: &[Field] = &[
    Field::number(
        "retry_attempts",
        1,
        i32::MAX as i64,
        "how many times a request is tried, including the first attempt",
    )
    .default("1"),
    Field::number("retry_delay_milliseconds", 0, i32::MAX as i64, "delay between attempts").default("100"),
    Field::number("retry_max_jitter_milliseconds", 1, i32::MAX as i64, "maximum delay for `random`").default("100"),
    Field::choice(
        "retry_delay_type",
        &["back-off", "fixed", "random"],
        "`back-off` doubles the delay after each attempt, up to a minute; `random` waits a random time up to its \
         maximum",
    )
    .default("back-off"),
];

/// Maximum delay for `back-off`.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// Maximum number of attempts listed in an error message.
const MAX_REPORTED_ATTEMPTS: u32 = 16;

#[derive(Clone, Copy)]
enum Delay {
    BackOff,
    Fixed,
    Random,
}

pub(super) struct Retry {
    attempts: u32,
    delay: Duration,
    max_jitter: Duration,
    kind: Delay,
}

impl Retry {
    pub(super) fn new(properties: &Values) -> Self {
        Self {
            attempts: u32::try_from(properties.number("retry_attempts")).unwrap_or(1),
            delay: properties.milliseconds("retry_delay_milliseconds"),
            max_jitter: properties.milliseconds("retry_max_jitter_milliseconds"),
            kind: match properties.text("retry_delay_type") {
                "fixed" => Delay::Fixed,
                "random" => Delay::Random,
                _ => Delay::BackOff,
            },
        }
    }

    pub(super) async fn run(
        &self,
        request: Request,
        progress: &mut Progress,
        metrics: &Metrics,
        pacing: &Pacing<'_>,
        target: &dyn Target,
    ) -> Result<Response, Failure> {
        let mut text = String::new();
        let mut timed_out = false;
        let mut request = Some(request);
        let mut attempt = 0;
        loop {
            attempt += 1;
            let is_last = attempt >= self.attempts;
            let Some(attempt_request) = (if is_last { request.take() } else { request.clone() }) else {
                return Err(Failure::retryable(text));
            };
            pacing.admit().await?;
            let failure = match guarded(target, target.resume(attempt_request, progress)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(failure)) | Err(failure) => failure,
            };
            if attempt == 1 {
                text.push_str("All attempts fail:");
            }
            if attempt <= MAX_REPORTED_ATTEMPTS {
                text.push_str(&format!("\n#{attempt}: {failure}"));
                timed_out |= failure.is_timeout();
            }

            let delay = self.delay_after(attempt);
            // A longer wait is up to the scheduler, or to the sender.
            let is_too_soon = failure.retry_after().is_some_and(|retry_after| retry_after > delay);
            if is_last || is_too_soon || failure.class() == FailureClass::Permanent {
                return Err(failure.with_message(text).with_timeout(timed_out));
            }
            tracing::debug!(attempt, failure = %failure.one_line(), "attempt failed; retrying");
            metrics.count_retry();
            pacing.wait_for_retry(delay).await?;
        }
    }

    /// Returns the delay after an attempt. Attempts are numbered from 1.
    fn delay_after(&self, attempt: u32) -> Duration {
        match self.kind {
            Delay::Fixed => self.delay,
            Delay::Random => self.max_jitter.mul_f64(random_fraction()),
            Delay::BackOff => Backoff::new(self.delay, MAX_BACKOFF.max(self.delay)).delay_after(attempt),
        }
    }
}

/// Returns a random number between 0 and 1.
fn random_fraction() -> f64 {
    let random = runtime::random().u64() >> 32;
    random as f64 / f64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use async_trait::async_trait;
    use tokio::time::Instant;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::middleware::rate_limit::RateLimit;

    /// Fails with the given class until the given attempt.
    struct FailingTarget(FailureClass, u32, AtomicU32);

    #[async_trait]
    impl Target for FailingTarget {
        async fn execute(&self, _: Request) -> Result<Response, Failure> {
            if self.2.fetch_add(1, Ordering::Relaxed) + 1 >= self.1 {
                return Ok(Response::done());
            }
            Err(if self.0 == FailureClass::Permanent { Failure::permanent("no") } else { Failure::retryable("no") })
        }

        async fn probe(&self) -> Result<(), Failure> {
            Ok(())
        }
    }

    async fn run_with_retries(
        settings: &[(&str, &str)],
        class: FailureClass,
        until: u32,
    ) -> (Result<Response, Failure>, u32, Duration) {
        let values = Values::check(&[FIELDS, super::super::rate_limit::FIELDS], settings.iter().copied()).unwrap();
        let target = FailingTarget(class, until, AtomicU32::new(0));
        let begin = Instant::now();
        let retry = Retry::new(&values);
        let mut progress = Progress::default();
        let rate = RateLimit::new(&values);
        let stop = CancellationToken::new();
        let pacing = Pacing { rate: &rate, stop: &stop, remaining_wait: &|| None, held: None };
        let result = retry.run(Request::default(), &mut progress, &Metrics::default(), &pacing, &target).await;
        (result, target.2.into_inner(), begin.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn each_kind_of_delay_waits_as_described() {
        let three = ("retry_attempts", "3");
        let second = ("retry_delay_milliseconds", "1000");
        for (kind, min, max) in [("back-off", 3000, 3100), ("fixed", 2000, 2100), ("random", 0, 300)] {
            let (result, attempts, elapsed) =
                run_with_retries(&[three, second, ("retry_delay_type", kind)], FailureClass::Retryable, 9).await;
            let failure = result.unwrap_err();
            assert_eq!(failure.one_line(), "All attempts fail: #1: no #2: no #3: no");
            assert_eq!(failure.to_string(), "All attempts fail:\n#1: no\n#2: no\n#3: no");
            assert_eq!(attempts, 3);
            assert!((min..max).contains(&elapsed.as_millis()), "{kind}: {elapsed:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn permanent_failures_are_not_retried() {
        let (result, attempts, _) = run_with_retries(&[("retry_attempts", "5")], FailureClass::Permanent, 9).await;
        assert_eq!((result.unwrap_err().to_string().as_str(), attempts), ("All attempts fail:\n#1: no", 1));
        let (result, attempts, _) = run_with_retries(&[("retry_attempts", "5")], FailureClass::Retryable, 2).await;
        assert_eq!((result, attempts), (Ok(Response::done()), 2));
        let (_, attempts, elapsed) =
            run_with_retries(&[("retry_attempts", "3"), ("rate_per_seconds", "1")], FailureClass::Retryable, 9).await;
        assert!(attempts == 3 && elapsed >= Duration::from_secs(2), "the rate limit applies to each attempt");
    }
}
