//! The interface of a target: the external system that a binding delivers to.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{BoxFuture, join_all};

use crate::broker::LocalBroker;
use crate::{Failure, OnError, Request, Response, Values};

/// How long a request may take before the engine abandons it, unless the target sets another bound.
pub const DEFAULT_MAX_DURATION: Duration = Duration::from_secs(600);

/// The input from which a source or target is created.
#[derive(Clone)]
pub struct Settings {
    /// The binding's name, for use in names that the external system displays.
    pub binding: Arc<str>,
    /// The endpoint's properties, validated against the kind's fields.
    pub values: Values,
    /// What a source does with a rejected item: `Requeue` nacks it and continues, and any other value blocks on it.
    pub on_error: OnError,
    /// The broker that the binding runs in; `None` if it runs standalone.
    pub local_broker: Option<Arc<dyn LocalBroker>>,
    /// The binding's other sources (for a source) or other targets (for a target).
    pub siblings: Siblings,
    /// The stored events of the local broker that are at the other end of the binding.
    pub local_channels: LocalChannels,
    /// Identifies the binding among those of all clusters, if only one node at a time runs it. Whatever an external
    /// system still holds under this id is left from an earlier run.
    pub exclusive_id: Option<String>,
    /// Which records are older than the binding, for a source that skips those.
    pub baseline: Option<crate::mirror::Baseline>,
}

impl Settings {
    /// Returns the settings of an endpoint that runs by itself, without a broker.
    #[must_use]
    pub fn standalone(binding: &str, values: Values) -> Self {
        Self {
            binding: binding.into(),
            values,
            on_error: OnError::default(),
            local_broker: None,
            siblings: Siblings::default(),
            local_channels: LocalChannels::default(),
            exclusive_id: None,
            baseline: None,
        }
    }
}

/// Events-store channels of the broker that a binding runs in. Kafka clients reach them as topics, so the Kafka driver
/// needs them to detect a binding that copies a channel to itself.
#[derive(Clone, Debug, Default)]
pub struct LocalChannels {
    /// The id of the broker's cluster.
    pub cluster_id: String,
    /// The channels that a target's messages come from, or the name templates of those that a source's are sent to.
    pub names: Vec<String>,
}

/// The properties of the other endpoints on the same side of a binding. An endpoint needs them to choose an identity in
/// the external system that is its own.
#[derive(Clone, Default)]
pub struct Siblings {
    /// Those listed before this endpoint.
    pub before: Vec<Values>,
    /// Those listed after it.
    pub after: Vec<Values>,
}

impl Siblings {
    /// Returns the siblings of `own`, which is a reference to one of `all`.
    pub fn of<'a>(own: &Values, all: impl Iterator<Item = &'a Values>) -> Option<Self> {
        let all: Vec<&Values> = all.collect();
        let index = all.iter().position(|values| std::ptr::eq(*values, own))?;
        let cloned = |some: &[&Values]| some.iter().copied().cloned().collect();
        Some(Self { before: cloned(&all[..index]), after: cloned(&all[index + 1..]) })
    }
}

/// The input that a target expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InputFormat {
    /// Requests that name an operation: the message's body is `{"metadata": {...}, "data": ...}`.
    Requests,
    /// Raw messages: the binding's settings determine what to do with them.
    Messages,
}

/// Which messages wait when the target responds to a request with `Retry-After`. A greater scope is a wider one.
///
/// A source queue of the local broker waits too, except with `Host` and `Binding`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitScope {
    /// The request's message.
    Message,
    /// The messages with its key.
    Key,
    /// The messages to this host. Operators see its name.
    Host(String),
    /// All messages of the binding.
    Binding,
    /// Those, and all others in their queue.
    Queue,
}

/// How many messages a target takes in one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batching {
    /// Maximum number of messages in a batch.
    pub max_messages: usize,
    /// Maximum size of their bodies. A single message may be larger.
    pub max_bytes: usize,
    /// How long a message may wait for its batch to fill. With zero, a batch is whatever is already waiting.
    pub max_age: Duration,
}

impl Batching {
    /// One message per call.
    pub const NONE: Self = Self { max_messages: 1, ..Self::WAITING };
    /// The messages that are already waiting, so that a lone message is not delayed.
    pub const WAITING: Self = Self { max_messages: 500, max_bytes: 1 << 20, max_age: Duration::ZERO };

    /// Returns whether messages wait for their batch to fill.
    #[must_use]
    pub fn is_collecting(self) -> bool {
        !self.max_age.is_zero()
    }
}

/// The outcome of a batch.
#[derive(Debug, Default)]
pub struct BatchOutcome {
    /// The responses to the first requests, which succeeded. The other requests are sent again.
    pub confirmed: Vec<Response>,
    /// Why the others did not succeed.
    pub failure: Option<Failure>,
    /// Whether the first of the others is known to have caused that. Otherwise the engine finds it by halving.
    pub blames_first: bool,
}

impl BatchOutcome {
    /// The outcome of a batch whose first requests succeeded, and whose others were not tried.
    #[must_use]
    pub fn confirmed(confirmed: Vec<Response>) -> Self {
        Self { confirmed, ..Self::default() }
    }

    /// The outcome of a batch of which no request is known to have succeeded.
    #[must_use]
    pub fn failed(failure: Failure) -> Self {
        Self { failure: Some(failure), ..Self::default() }
    }

    /// The outcome of a batch whose first request failed, and whose others were not tried.
    #[must_use]
    pub fn first_failed(failure: Failure) -> Self {
        Self { blames_first: true, ..Self::failed(failure) }
    }

    /// Executes a batch one request after the other.
    pub async fn one_by_one(target: &(impl Target + ?Sized), requests: &[Request]) -> Self {
        let mut confirmed = Vec::with_capacity(requests.len());
        for request in requests {
            match target.execute(request.clone()).await {
                Ok(response) => confirmed.push(response),
                Err(failure) => return Self { confirmed, ..Self::first_failed(failure) },
            }
        }
        Self::confirmed(confirmed)
    }

    /// Returns the result of a batch of one.
    ///
    /// # Errors
    ///
    /// The batch's failure.
    pub fn into_single(mut self) -> Result<Response, Failure> {
        let unconfirmed = || Failure::retryable("the target did not confirm the message");
        self.confirmed.pop().ok_or_else(|| self.failure.unwrap_or_else(unconfirmed))
    }
}

impl From<Result<Response, Failure>> for BatchOutcome {
    fn from(result: Result<Response, Failure>) -> Self {
        result.map_or_else(Self::failed, |response| Self::confirmed(vec![response]))
    }
}

/// Converts the first requests of a batch, up to one that is invalid. That one comes first in the next batch.
///
/// # Errors
///
/// The failure of the very first request.
pub fn valid_prefix<R, T>(
    requests: &[R],
    mut convert: impl FnMut(&R) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut converted = Vec::with_capacity(requests.len());
    for request in requests {
        match convert(request) {
            Ok(item) => converted.push(item),
            Err(failure) if converted.is_empty() => return Err(failure),
            Err(_) => break,
        }
    }
    Ok(converted)
}

/// What the failed attempts at a request have already done, so that a retry does not do it again. It lasts as long as
/// the binding holds the message.
#[derive(Debug, Default)]
pub struct Progress {
    /// How many of the request's steps are done, such as statements or channels.
    pub steps: usize,
    /// The response that those steps have produced.
    pub response: Option<Box<Response>>,
    /// The progress at each target, if the request goes to several.
    pub parts: Vec<Progress>,
}

/// An external system that executes requests. One instance serves all of its binding's requests, concurrently.
///
/// It reconnects automatically, bounds its number of connections, and applies a timeout to each request. Dropping an
/// [`execute`](Target::execute) future cancels the request, whose outcome is then unknown.
#[async_trait]
pub trait Target: Send + Sync + 'static {
    /// Returns the input that it expects. This never changes.
    fn input_format(&self) -> InputFormat {
        InputFormat::Requests
    }

    /// Executes one request. Returns only after the external system has confirmed it.
    ///
    /// # Errors
    ///
    /// A [`Failure`] whose class says whether a retry can help.
    async fn execute(&self, request: Request) -> Result<Response, Failure>;

    /// Like [`execute`](Target::execute), but skips the steps that earlier attempts have done, and records those that
    /// this one does. Only a target whose requests have several steps needs to implement it.
    fn resume<'a>(&'a self, request: Request, _: &'a mut Progress) -> BoxFuture<'a, Result<Response, Failure>> {
        self.execute(request)
    }

    /// Returns how many requests [`execute_batch`](Target::execute_batch) should get. This never changes.
    fn batching(&self) -> Batching {
        Batching::NONE
    }

    /// Executes requests with the same effect as one after the other. Requests behind a failed one are sent again, so
    /// they may take effect only if repeating them is harmless.
    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        BatchOutcome::one_by_one(self, requests).await
    }

    /// Returns how many requests [`execute_batch`](Target::execute_batch) should get from a binding in strict order, if
    /// other bindings are faster without such batches. This never changes, and wins over the other kinds of batching.
    fn strict_batching(&self) -> Batching {
        Batching::NONE
    }

    /// Returns how many requests [`execute_unordered`](Target::execute_unordered) should get. This never changes. It is
    /// for a target that cannot keep a request from overtaking a failed one, and so has no [`batching`](Self::batching).
    fn unordered_batching(&self) -> Batching {
        Batching::NONE
    }

    /// Starts requests in order, and returns the result of each. They succeed or fail independently, so only bindings
    /// without an order call this. A request that is rejected is sent again alone before that counts against it.
    ///
    /// A target that has both kinds of batching gets all its batches here, and keeps the order that matters to it. It
    /// may leave the last requests without a result, and they are sent again.
    async fn execute_unordered(&self, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        join_all(requests.iter().map(|request| self.execute(request.clone())).collect::<Vec<_>>()).await
    }

    /// Returns what a [`Failure::retry_after`] of this request covers. A target that takes batches must keep the default.
    fn wait_scope(&self, _: &Request) -> WaitScope {
        WaitScope::Binding
    }

    /// Returns how long one call may take before the engine abandons it. It must exceed the target's own timeouts if
    /// the target has to cancel a request in the external system.
    fn max_duration(&self) -> Duration {
        DEFAULT_MAX_DURATION
    }

    /// Checks that the external system is reachable and accepts the credentials. It has no side effects.
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Target::execute).
    async fn probe(&self) -> Result<(), Failure>;

    /// Closes the connections. No further calls follow.
    async fn close(&self) {}
}
