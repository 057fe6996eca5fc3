//! The middleware between a source and its target, always in this order: metadata, log, metrics, retry, rate limit.
//!
//! The log and the metrics therefore see a request once, however many times it is tried, and the rate limit applies to
//! each attempt. A batch gets one attempt, and only the messages that it confirms are logged and counted. The others
//! are sent again, alone if they keep failing.

pub mod log;
pub mod metadata;
pub mod metrics;
pub mod rate_limit;
pub mod retry;
pub mod trace;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;

use self::log::Log;
use self::metadata::Metadata;
use self::metrics::Metrics;
use self::rate_limit::RateLimit;
use self::retry::Retry;
use self::trace::{RequestSpan, RequestTracer};
use crate::engine::multi_target;
use crate::targets::channel;
use crate::{BatchOutcome, Batching, Failure, Field, Progress, Request, Response, Target, Values};

/// A binding's `properties`: the middleware settings, how messages are distributed among several targets, and what a
/// message keeps when it moves between channels.
pub const FIELDS: &[&[Field]] =
    &[metadata::FIELDS, log::FIELDS, retry::FIELDS, rate_limit::FIELDS, multi_target::FIELDS, channel::FIELDS];

/// A target wrapped in its binding's middleware.
pub struct Chain {
    metadata: Metadata,
    log: Log,
    metrics: Arc<Metrics>,
    retry: Retry,
    rate: RateLimit,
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
            metrics,
            retry: Retry::new(properties),
            rate: RateLimit::new(properties),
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

    /// Executes a request. Dropping the future cancels the request.
    ///
    /// # Errors
    ///
    /// The [`Failure`] of the last attempt, with a message that lists all attempts.
    pub async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.resume(request, &mut Progress::default()).await
    }

    /// Executes the part of a request that earlier attempts have left.
    pub(crate) async fn resume(&self, mut request: Request, progress: &mut Progress) -> Result<Response, Failure> {
        self.metadata.apply(&mut request.metadata);
        let summary = self.log.summarize(&request);
        let span = self.tracer.as_ref().and_then(|tracer| tracer.begin(&request.message));
        let in_flight = self.metrics.begin(request.data.len());
        let result = self.retry.run(request, progress, &self.metrics, &self.rate, &*self.target).await;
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
    pub(crate) fn batching(&self) -> Batching {
        let batching = self.target.batching();
        if self.rate.is_limited() && batching.max_age.is_zero() { Batching::NONE } else { batching }
    }

    /// Executes several requests in one call of the target.
    pub(crate) async fn execute_batch(&self, mut requests: Vec<Request>) -> BatchOutcome {
        requests.iter_mut().for_each(|request| self.metadata.apply(&mut request.metadata));
        let spans: Vec<Option<Box<dyn RequestSpan>>> = match &self.tracer {
            Some(tracer) => requests.iter().map(|request| tracer.begin(&request.message)).collect(),
            None => Vec::new(),
        };
        let in_flight = self.metrics.begin_batch(requests.len());
        self.rate.acquire().await;
        let called = guarded(&*self.target, self.target.execute_batch(&requests)).await;
        let mut outcome = called.unwrap_or_else(BatchOutcome::failed);
        if outcome.confirmed.is_empty() && outcome.failure.is_none() {
            outcome.failure = Some(Failure::retryable("the target confirmed no message of the batch"));
        }
        in_flight.end_batch(&requests, &outcome);
        for (position, span) in spans.into_iter().enumerate() {
            let failure = outcome.failure.as_ref();
            match span {
                Some(span) if position < outcome.confirmed.len() => span.end(None),
                Some(span) if failure.is_some() => span.end(failure),
                // It is not traced, or the target did not try it.
                _ => {}
            }
        }
        for (request, response) in requests.iter().zip(&outcome.confirmed) {
            let Some(summary) = self.log.summarize(request) else { break };
            self.log.write(&summary, Ok(response));
        }
        outcome
    }
}

/// Awaits a call of the target. A panic or a hang in it must not affect the binding's other messages.
async fn guarded<T>(target: &dyn Target, call: impl Future<Output = T>) -> Result<T, Failure> {
    let max_duration = target.max_duration();
    match tokio::time::timeout(max_duration, AssertUnwindSafe(call).catch_unwind()).await {
        Ok(Ok(output)) => Ok(output),
        Ok(Err(_)) => Err(Failure::retryable("the target panicked")),
        Err(_) => {
            Err(Failure::ambiguous(format_args!("the target did not respond within {} s", max_duration.as_secs())))
        }
    }
}
