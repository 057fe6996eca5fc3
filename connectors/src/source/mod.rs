//! The interface of a source: an external system whose items become messages in a channel.

mod pipeline;

use std::future::{poll_fn, ready};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub use self::pipeline::Pipeline;
use self::pipeline::{Concurrent, Skipping};
use crate::{Failure, Response};

/// The prefix of tags that override the queue policy for one item, such as `x-kubemq-policy-delay_seconds`. These tags
/// are not copied to the message.
pub const POLICY_TAG_PREFIX: &str = "x-kubemq-policy-";

/// The tag with which the `http` source passes an `Idempotency-Key` to a local channel. It is not stored either.
pub const IDEMPOTENCY_KEY_TAG: &str = "x-kubemq-policy-idempotency_key";

/// What to do with a message that failed permanently or reached its retry limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnError {
    /// Retry it indefinitely, blocking the messages that must stay behind it.
    #[default]
    Block,
    /// Return it to its source for redelivery. Other messages may overtake it.
    Requeue,
    /// Acknowledge it as if it had succeeded. The message is lost.
    Skip,
    /// Acknowledge it once it is stored in the dead-letter queue.
    DeadLetter,
}

impl OnError {
    /// Returns the name used in the configuration, as in `on_error: skip`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Block => "block",
            Self::Requeue => "requeue",
            Self::Skip => "skip",
            Self::DeadLetter => "dead_letter",
        }
    }
}

/// An item received from an external system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Item {
    /// The message's metadata in KubeMQ's format, usually a flat JSON object of strings.
    pub metadata: String,
    /// The message's body.
    pub data: Bytes,
    /// The suffix for the configured channel name if the item selects its channel (`dynamic_mapping`); otherwise empty.
    pub channel: String,
    /// The message's tags.
    pub tags: Vec<(String, String)>,
    /// The item's external id, which is stable across redeliveries, such as `kafka:TOPIC:PARTITION:OFFSET`. An item
    /// without one gets a unique id for each delivery.
    pub id: Option<String>,
}

impl Item {
    /// Returns the value of a tag.
    #[must_use]
    pub fn tag(&self, name: &str) -> Option<String> {
        self.tags.iter().find(|(other, _)| other == name).map(|(_, value)| value.clone())
    }
}

/// What the engine needs to know about a source's items if the target is not a channel of the local broker.
#[derive(Clone, Copy, Debug, Default)]
pub struct ItemRules {
    /// Returns the key within which the external system orders an item, if it has one. Unless the binding sets `order`,
    /// items with the same key reach the target in order.
    pub ordering_key: Option<fn(&Item) -> Option<String>>,
    /// Returns whether an item marks a deletion and has no body. Many targets can never accept one, so it becomes a
    /// dead letter where another item would block.
    pub is_tombstone: Option<fn(&Item) -> bool>,
}

type Deliver = dyn Fn(Item) -> BoxFuture<'static, Result<Response, Failure>> + Send + Sync;

type OpenPipeline = dyn Fn() -> Box<dyn Pipeline> + Send + Sync;

/// Receives a failure of a source, or `None` when it reads again.
type Report = dyn Fn(Option<&Failure>) + Send + Sync;

/// Where a source delivers its items: the binding's middleware, and the broker behind it. Clones share the same sink.
#[derive(Clone)]
pub struct Sink {
    deliver: Arc<Deliver>,
    open_pipeline: Arc<OpenPipeline>,
    report: Arc<Report>,
    is_collecting: bool,
}

impl Sink {
    /// Creates a sink that calls `deliver` for each item.
    pub fn new<F>(deliver: F) -> Self
    where
        F: Fn(Item) -> BoxFuture<'static, Result<Response, Failure>> + Send + Sync + 'static,
    {
        let deliver: Arc<Deliver> = Arc::new(deliver);
        let shared = Arc::clone(&deliver);
        let open_pipeline = Arc::new(move || Box::new(Concurrent::new(Arc::clone(&shared))) as Box<dyn Pipeline>);
        Self { deliver, open_pipeline, report: Arc::new(|_| {}), is_collecting: false }
    }

    /// Creates a sink that delivers all items through pipelines, and so returns only empty responses.
    pub(crate) fn from_pipelines(open: impl Fn() -> Box<dyn Pipeline> + Send + Sync + 'static) -> Self {
        let open_pipeline: Arc<OpenPipeline> = Arc::new(open);
        let shared = Arc::clone(&open_pipeline);
        let single = Self::new(move |item| {
            let mut pipeline = shared();
            pipeline.push(item);
            poll_fn(move |cx| pipeline.poll_outcome(cx).map_ok(|()| Response::done())).boxed()
        });
        Self { open_pipeline, ..single }
    }

    /// Returns a sink that confirms the matching items without delivering them.
    #[must_use]
    pub fn skipping(self, is_skipped: fn(&Item) -> bool) -> Self {
        let Self { deliver, open_pipeline, report, is_collecting } = self;
        let deliver = Arc::new(
            move |item: Item| {
                if is_skipped(&item) { ready(Ok(Response::done())).boxed() } else { deliver(item) }
            },
        );
        let open_pipeline = Arc::new(move || Box::new(Skipping::new(open_pipeline(), is_skipped)) as Box<dyn Pipeline>);
        Self { deliver, open_pipeline, report, is_collecting }
    }

    /// Sets [`is_collecting`](Self::is_collecting).
    #[must_use]
    pub fn with_collecting(self, is_collecting: bool) -> Self {
        Self { is_collecting, ..self }
    }

    /// Returns whether items wait for a batch to fill, so that a source should not wait for the first one's outcome.
    #[must_use]
    pub fn is_collecting(&self) -> bool {
        self.is_collecting
    }

    /// Sets what receives the source's reports: a failure, or `None` when it reads again.
    #[must_use]
    pub fn with_reports(self, report: impl Fn(Option<&Failure>) + Send + Sync + 'static) -> Self {
        Self { report: Arc::new(report), ..self }
    }

    /// Reports that the source cannot read, although it keeps running and retrying. The binding shows as waiting.
    pub fn report_failure(&self, failure: &Failure) {
        (self.report)(Some(failure));
    }

    /// Reports that the source can read again.
    pub fn report_healthy(&self) {
        (self.report)(None);
    }

    /// Delivers an item and returns once it is durable here. Only then may the source acknowledge it. Items delivered
    /// sequentially keep their order, and several may be in flight at once.
    ///
    /// While the target is unavailable this stays pending, for as long as the outage lasts. The source must keep its
    /// connection and the leases of its items alive meanwhile. Dropping the future withdraws the item.
    ///
    /// For commands and queries the result is the responder's response; otherwise it is empty.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the target rejected the item, or the binding is stopping. A source whose senders wait for a
    /// response also gets one if the target is unavailable. The item was not stored, or the outcome is unknown.
    pub async fn deliver(&self, item: Item) -> Result<Response, Failure> {
        (self.deliver)(item).await
    }

    /// Opens a pipeline. From a driver's process, it costs much less for each item than [`deliver`](Self::deliver).
    #[must_use]
    pub fn pipeline(&self) -> Box<dyn Pipeline> {
        (self.open_pipeline)()
    }
}

/// An external system that supplies items to a channel.
#[async_trait]
pub trait Source: Send + 'static {
    /// Returns the rules for its items. By default they have no order, and none is a tombstone.
    fn item_rules(&self) -> ItemRules {
        ItemRules::default()
    }

    /// Returns whether the source gets a rejected item again if it is returned. If not, the engine holds and retries it
    /// for `on_error: block`.
    fn retries_rejected_items(&self) -> bool {
        true
    }

    /// Returns whether the external system keeps an item until it is confirmed. If not, a rejected item can neither
    /// wait nor return there, so it becomes a dead letter with `on_error: block` or `requeue` too.
    fn keeps_unconfirmed_items(&self) -> bool {
        true
    }

    /// Receives and delivers items until `stop` is cancelled. Then it finishes those in flight, acknowledges the
    /// delivered ones, and returns.
    ///
    /// An implementation must bound its in-flight items and apply backpressure when the sink is slow.
    ///
    /// # Errors
    ///
    /// [`Failure`] if it cannot continue. The source is reopened after a backoff.
    /// Undelivered items are not acknowledged, so the external system redelivers them.
    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure>;
}
