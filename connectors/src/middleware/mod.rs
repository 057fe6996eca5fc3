//! The middleware between a source and its target, always in this order: metadata, log, metrics, retry, rate limit.
//!
//! The log and the metrics therefore see a request once, however many times it is tried, and the rate limit applies to
//! each attempt. A batch gets one attempt, and only the messages that it confirms are logged and counted. The others
//! are sent again, alone if they keep failing.

pub mod log;
pub mod metadata;
pub mod metrics;
mod pacing;
pub mod rate_limit;
pub mod retry;
mod unapplied;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use self::log::Log;
use self::metadata::Metadata;
use self::metrics::{InFlightRequest, Metrics};
use self::pacing::{Pacing, RemainingWait};
use self::rate_limit::RateLimit;
use self::retry::Retry;
use self::unapplied::UnappliedWrites;
use crate::binding::Order;
use crate::broker::HeldMessage;
use crate::trace::{RequestSpan, RequestTracer};
use crate::{BatchOutcome, Batching, Failure, Progress, Request, Response, Target, Values, runtime};

/// A target wrapped in its binding's middleware.
pub struct Chain {
    metadata: Metadata,
    log: Log,
    unapplied: UnappliedWrites,
    metrics: Arc<Metrics>,
    retry: Retry,
    rate: RateLimit,
    stop: CancellationToken,
    tracer: Option<Box<dyn RequestTracer>>,
    target: Arc<dyn Target>,
}

impl Chain {
    /// Wraps a target in the middleware that `properties` configure.
    #[must_use]
    pub fn new(binding: &Arc<str>, properties: &Values, metrics: Arc<Metrics>, target: Arc<dyn Target>) -> Self {
        Self {
            metadata: Metadata::new(properties),
            log: Log::new(binding, properties),
            unapplied: UnappliedWrites::new(binding),
            metrics,
            retry: Retry::new(properties),
            rate: RateLimit::new(properties),
            stop: CancellationToken::new(),
            tracer: None,
            target,
        }
    }

    /// Traces the requests with `tracer`, if there is one.
    #[must_use]
    pub fn with_tracer(self, tracer: Option<Box<dyn RequestTracer>>) -> Self {
        Self { tracer, ..self }
    }

    /// Returns the wrapped target.
    #[must_use]
    pub fn target(&self) -> &Arc<dyn Target> {
        &self.target
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(crate) fn rate(&self) -> &RateLimit {
        &self.rate
    }

    /// Defers the requests that wait for the rate limit or for their next attempt, now and from now on.
    pub(crate) fn stop_waiting(&self) {
        self.stop.cancel();
    }

    fn pacing<'a>(&'a self, remaining_wait: RemainingWait<'a>) -> Pacing<'a> {
        Pacing { rate: &self.rate, stop: &self.stop, remaining_wait, held: None }
    }

    /// Executes a request. Dropping the future cancels the request.
    ///
    /// # Errors
    ///
    /// The [`Failure`] of the last attempt, with a message that lists all attempts.
    pub async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.resume(request, &mut Progress::default(), &|| None, None).await
    }

    /// Executes the part of a request that earlier attempts have left.
    pub(crate) async fn resume(
        &self,
        mut request: Request,
        progress: &mut Progress,
        remaining_wait: RemainingWait<'_>,
        held: Option<HeldMessage<'_>>,
    ) -> Result<Response, Failure> {
        let pacing = Pacing { held, ..self.pacing(remaining_wait) };
        pacing.check_wait()?;

        self.metadata.apply(&mut request.metadata);
        let summary = self.log.summarize(&request);
        let span = self.tracer.as_ref().and_then(|tracer| tracer.begin(&request.message));
        let in_flight = self.metrics.begin(request.data.len());
        let result = self.retry.run(request, progress, &self.metrics, &pacing, &*self.target).await;
        self.unapplied.record(result.iter(), &self.metrics);
        in_flight.end(&result);

        if let Some(span) = span {
            span.end(result.as_ref().err());
        }
        if let Some(summary) = summary {
            self.log.write(&summary, result.as_ref());
        }
        result
    }

    /// Returns the batches to form. A rate limit spaces messages evenly, so it rules out those that only save time.
    pub(crate) fn batching(&self, order: &Order) -> Batching {
        let batching = if self.has_strict_batches(order) {
            self.target.strict_batching()
        } else if *order == Order::Unordered && self.has_unordered_batches(order) {
            self.target.unordered_batching()
        } else {
            self.target.batching()
        };
        if self.rate.is_limited() && batching.max_age.is_zero() { Batching::NONE } else { batching }
    }

    /// Returns whether the batches of a source with this order go to [`execute_unordered`](Self::execute_unordered).
    pub(crate) fn has_unordered_batches(&self, order: &Order) -> bool {
        self.target.unordered_batching() != Batching::NONE && !self.has_strict_batches(order)
    }

    fn has_strict_batches(&self, order: &Order) -> bool {
        *order == Order::Strict && self.target.strict_batching() != Batching::NONE
    }

    /// Executes several requests in one call of the target.
    pub(crate) async fn execute_batch(&self, mut requests: Vec<Request>) -> BatchOutcome {
        let batch = self.begin_batch(&mut requests);
        let called = self.call(|| self.target.execute_batch(&requests)).await;
        let mut outcome = called.unwrap_or_else(BatchOutcome::failed);
        if outcome.confirmed.is_empty() && outcome.failure.is_none() {
            outcome.failure = Some(Failure::retryable("the target confirmed no message of the batch"));
        }
        let results = outcome.confirmed.iter().map(Ok).chain(outcome.failure.iter().map(Err).cycle());
        self.end_batch(batch, &requests, results);
        outcome
    }

    /// Executes requests that succeed or fail independently in one call of the target. Returns one result for each
    /// that the target tried.
    pub(crate) async fn execute_unordered(&self, mut requests: Vec<Request>) -> Vec<Result<Response, Failure>> {
        let batch = self.begin_batch(&mut requests);
        let called = self.call(|| self.target.execute_unordered(&requests)).await;
        let mut results = called.unwrap_or_else(|failure| vec![Err(failure); requests.len()]);
        results.resize_with(results.len().max(1).min(requests.len()), || {
            Err(Failure::retryable("the target did not confirm the message"))
        });
        self.end_batch(batch, &requests, results.iter().map(Result::as_ref));
        results
    }

    /// Makes the call for a batch, once the rate limit allows it.
    async fn call<F: Future>(&self, call: impl FnOnce() -> F) -> Result<F::Output, Failure> {
        self.pacing(&|| None).admit().await?;
        guarded(&*self.target, call()).await
    }

    fn begin_batch(&self, requests: &mut [Request]) -> StartedBatch {
        requests.iter_mut().for_each(|request| self.metadata.apply(&mut request.metadata));
        let spans = match &self.tracer {
            Some(tracer) => requests.iter().map(|request| tracer.begin(&request.message)).collect(),
            None => Vec::new(),
        };
        StartedBatch { spans, in_flight: self.metrics.begin_batch(requests.len()) }
    }

    /// Records the results of a batch. They end where the target stopped trying.
    fn end_batch<'a>(
        &self,
        batch: StartedBatch,
        requests: &[Request],
        results: impl Iterator<Item = Result<&'a Response, &'a Failure>> + Clone,
    ) {
        self.unapplied.record(results.clone().take(requests.len()).flatten(), &self.metrics);
        batch.in_flight.end_batch(requests, results.clone());

        for (span, result) in batch.spans.into_iter().zip(results.clone()) {
            if let Some(span) = span {
                span.end(result.err());
            }
        }
        for (request, result) in requests.iter().zip(results).filter(|(_, result)| result.is_ok()) {
            let Some(summary) = self.log.summarize(request) else { break };
            self.log.write(&summary, result);
        }
    }
}

struct StartedBatch {
    /// The span of each request, if the broker records spans.
    spans: Vec<Option<Box<dyn RequestSpan>>>,
    in_flight: InFlightRequest,
}

/// Awaits a call of the target. A panic or a hang in it must not affect the binding's other messages.
async fn guarded<T>(target: &dyn Target, call: impl Future<Output = T>) -> Result<T, Failure> {
    let max_duration = target.max_duration();
    match runtime::timeout(max_duration, AssertUnwindSafe(call).catch_unwind()).await {
        Ok(Ok(output)) => Ok(output),
        Ok(Err(_)) => Err(Failure::retryable("the target panicked")),
        Err(_) => {
            Err(Failure::ambiguous(format_args!("the target did not respond within {} s", max_duration.as_secs())))
        }
    }
}
