//! Forwards items from an external system to a channel. An item is acknowledged to the system once it is durable here.
//!
//! While the target is unavailable, deliveries stay pending. Returning the items would count against their delivery
//! limits in the external system.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop::unconstrained;
use tokio_util::sync::CancellationToken;

use super::context::reconnect_backoff;
use super::dead_letters::Failed;
use super::job::{Payload, RetryRule};
use super::outputs;
use super::scheduler::{Schedule, Scheduler, Verdict};
use super::state::State;
use crate::binding::{Binding, Order, SourceType};
use crate::broker::{Broker, Policy};
use crate::channel_target::CHANNEL_SUFFIX_KEY;
use crate::dead_letter::DeadLetter;
use crate::middleware::Chain;
use crate::middleware::metrics::Metrics;
use crate::source::OnError;
use crate::source::{IDEMPOTENCY_KEY_TAG, Item, ItemRules, POLICY_TAG_PREFIX, Sink};
use crate::{Batching, Failure, FailureClass, Message, Request, Response, Source, SourceKind, Values, runtime, values};

/// How many items are handed to the scheduler at once.
const MAX_ARRIVALS: usize = 1024;
/// The setting with which a source limits its unconfirmed items.
const WINDOW_FIELD: &str = "max_inflight";
/// How long a batch is collected from a source without that setting, which reads on only once its items are confirmed.
const MAX_AGE_WITHOUT_WINDOW: Duration = Duration::from_millis(100);

/// Delivers a source's items to the binding's target.
pub(super) struct Intake {
    pub(super) binding: Arc<Binding>,
    pub(super) kind: &'static SourceKind,
    /// The source's position among those of the binding.
    pub(super) index: usize,
    /// How many unconfirmed items the source allows, if it has that setting.
    pub(super) window: Option<usize>,
    pub(super) chain: Arc<Chain>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) state: Arc<State>,
    /// The local broker, which stores the dead letters.
    pub(super) broker: Arc<dyn Broker>,
    pub(super) stop: CancellationToken,
    /// Whether the target is a channel of the local broker, which takes concurrent messages in the order sent.
    pub(super) is_target_local: bool,
}

/// An item whose source waits for the verdict.
struct PendingItem {
    request: Request,
    key: Option<String>,
    is_tombstone: bool,
    has_stable_id: bool,
    verdict: oneshot::Sender<Conclusion>,
}

/// How an item's attempts ended.
struct Conclusion {
    verdict: Verdict,
    /// How many of them failed.
    attempts: u32,
    on_error: OnError,
}

impl Payload for PendingItem {
    fn message(&self) -> &Arc<Message> {
        &self.request.message
    }

    fn request_for(&self, message: Arc<Message>) -> Result<Request, Failure> {
        Ok(with_message(&self.request, message))
    }

    fn source_key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    fn has_stable_id(&self) -> bool {
        self.has_stable_id
    }

    fn is_withdrawn(&self) -> bool {
        self.verdict.is_closed()
    }
}

/// Returns a source's `max_inflight`. Its default is first raised to a whole batch if the target collects messages, and
/// to the kind's [`batch_window`](crate::KindInfo::batch_window) if it takes any other batches.
pub(super) fn fit_window(kind: &SourceKind, values: &mut Values, batching: Batching) -> Option<usize> {
    // Items whose senders are waiting form no batches.
    let field = kind.about.fields.iter().find(|field| field.has_name(WINDOW_FIELD) && !kind.on_error.is_empty())?;
    let raised = if batching.is_collecting() {
        Some(batching.max_messages)
    } else {
        kind.about.batch_window.filter(|_| batching != Batching::NONE)
    };
    if let Some(window) = raised.map(|window| window.to_string())
        && !values.has(field.name)
        && values::normalize(field, &window).is_ok()
    {
        let mut exported = values.export();
        exported.insert(field.name.to_owned(), window);
        *values = Values::import(kind.about.fields, exported);
    }
    Some(values.count(field.name))
}

/// Runs a source until it is stopped.
///
/// # Errors
///
/// [`Failure`] if the source cannot continue.
pub(super) async fn forward(mut source: Box<dyn Source>, mut intake: Intake) -> Result<(), Failure> {
    if !source.keeps_unconfirmed_items() && intake.binding.on_error != OnError::Skip {
        Arc::make_mut(&mut intake.binding).on_error = OnError::DeadLetter;
    }

    let stop = intake.stop.clone();
    let state = Arc::clone(&intake.state);
    let index = intake.index;
    let report = move |failure: Option<&Failure>| state.set_source_failure(index, failure);
    let intake = Arc::new(intake);
    if intake.kind.on_error.is_empty() {
        // The sender of each item is waiting, and decides itself whether to retry.
        let sink = Sink::new(move |item| Arc::clone(&intake).execute(request(item)).boxed());
        return source.run(sink.with_reports(report), stop).await.map_err(restartable);
    }
    // The source bounds its items in flight, and so this channel.
    let (items, arrivals) = mpsc::unbounded_channel();
    let rules = if intake.is_target_local { ItemRules::default() } else { source.item_rules() };
    let default_order = if rules.ordering_key.is_some() { Order::SourceKey } else { Order::Unordered };
    let is_collecting = intake.chain.target().batching().is_collecting();
    let scheduling = Arc::clone(&intake).schedule(arrivals, default_order, source.retries_rejected_items());
    // Aborting it cancels the requests that the source no longer waits for.
    let _scheduling = runtime::spawn("binding-source", scheduling).abort_on_drop();
    let sink = Sink::new(move |item| {
        let key = rules.ordering_key.and_then(|key_of| key_of(&item));
        let is_tombstone = rules.is_tombstone.is_some_and(|is_tombstone| is_tombstone(&item));
        let has_stable_id = item.id.as_ref().is_some_and(|id| !id.is_empty());
        let request = request(item);
        let (verdict, outcome) = oneshot::channel();
        let sent = request.clone();
        // If the scheduler is gone, the item is dropped, which the receiver reports.
        items.send(PendingItem { request, key, is_tombstone, has_stable_id, verdict }).ok();
        Arc::clone(&intake).outcome(sent, outcome).boxed()
    });
    source.run(sink.with_reports(report).with_collecting(is_collecting), stop).await.map_err(restartable)
}

/// A source that has opened has valid settings. If it ends with a permanent failure, that is the rejection of an item,
/// which the external system delivers again once the source is reopened.
fn restartable(failure: Failure) -> Failure {
    if failure.class() == FailureClass::Permanent { Failure::retryable(failure) } else { failure }
}

impl Intake {
    async fn execute(self: Arc<Self>, mut request: Request) -> Result<Response, Failure> {
        if !self.is_target_local {
            // Other targets would take it for a field of the request.
            request.metadata.remove(IDEMPOTENCY_KEY_TAG);
        }
        let result = match &self.binding.transform {
            None => self.chain.execute(request).await,
            Some(transform) => {
                let request_for = |output| Ok(with_message(&request, output));
                let sent = Box::pin(outputs::execute(&self.chain, transform, &request.message, request_for)).await;
                let Some(result) = sent.transpose() else {
                    return Ok(outputs::drop_message(&self.chain, &self.binding.name, &request.message));
                };
                result
            }
        };
        self.state.record_response(&result);
        self.state.count_outcome(&result);
        result
    }

    /// Sends the arriving items until the binding stops, then finishes those in flight.
    async fn schedule(
        self: Arc<Self>,
        mut arrivals: mpsc::UnboundedReceiver<PendingItem>,
        default_order: Order,
        source_retries: bool,
    ) {
        let binding = &self.binding;
        let order = binding.order.clone().unwrap_or(default_order);
        let on_error = match binding.on_error {
            // The source knows best what a rejected item blocks, unless the binding defines an order.
            OnError::Block if order == Order::Unordered && source_retries => OnError::Requeue,
            on_error => on_error,
        };
        let rule = RetryRule { on_error, max_attempts: binding.max_receive_count, earlier_attempts: 0 };
        let tombstone_rule = match binding.on_error {
            OnError::Block => RetryRule { on_error: OnError::DeadLetter, ..rule },
            _ => rule,
        };
        let concurrency = if order == Order::Strict { 1 } else { binding.concurrency.unwrap_or(usize::MAX) };
        let resumes_in_order = concurrency == 1 || binding.order.is_none() && binding.concurrency.is_none();
        let mut batching = self.chain.batching(&order);
        if let Some(window) = self.window.filter(|_| batching.is_collecting()) {
            // No more items arrive until these are written, so waiting would be in vain.
            batching.max_messages = batching.max_messages.min(window);
        }
        if self.window.is_none() {
            batching.max_age = batching.max_age.min(MAX_AGE_WITHOUT_WINDOW);
        }
        let calls_in_order = self.is_target_local && order == Order::Unordered;
        let transform = binding.transform.clone();
        let schedule = Schedule { batching, order, concurrency, resumes_in_order, transform, calls_in_order };
        let mut scheduler = Scheduler::new(&binding.name, &self.chain, &self.state, schedule);
        let mut arrived = Vec::<PendingItem>::new();
        let mut is_stopping = false;
        let mut stopped = std::pin::pin!(self.stop.cancelled());
        loop {
            if is_stopping {
                drop(scheduler.take_unstarted());
            } else {
                scheduler.start_requests();
            }
            tokio::select! {
                biased;
                () = &mut stopped, if !is_stopping => is_stopping = true,
                count = arrivals.recv_many(&mut arrived, MAX_ARRIVALS) => {
                    if count == 0 {
                        return;
                    }
                    for item in arrived.drain(..) {
                        let rule = if item.is_tombstone { tombstone_rule } else { rule };
                        scheduler.push(item, rule);
                    }
                }
                () = scheduler.advance() => {
                    for (job, verdict) in scheduler.verdicts.drain(..) {
                        let conclusion = Conclusion {
                            verdict,
                            attempts: job.attempts(),
                            on_error: job.rule.on_error,
                        };
                        // The source may have stopped waiting.
                        job.payload.verdict.send(conclusion).ok();
                    }
                }
            }
        }
    }

    /// Waits for an item's verdict. An item that is skipped or dead-lettered counts as delivered.
    async fn outcome(
        self: Arc<Self>,
        request: Request,
        conclusion: oneshot::Receiver<Conclusion>,
    ) -> Result<Response, Failure> {
        // A batch ends with more verdicts than a task's budget allows. All the others would be polled in vain each time.
        let Ok(Conclusion { verdict, attempts, on_error }) = unconstrained(conclusion).await else {
            return Err(Failure::unavailable("the binding is stopping"));
        };
        match verdict {
            Verdict::Confirmed(response) => Ok(response),
            Verdict::Returned(failure) => Err(failure),
            Verdict::GivenUp(failure) => {
                Box::pin(self.give_up(&request, &failure, attempts, on_error)).await?;
                Ok(Response::done())
            }
        }
    }

    async fn give_up(
        &self,
        request: &Request,
        failure: &Failure,
        attempts: u32,
        on_error: OnError,
    ) -> Result<(), Failure> {
        let binding = &*self.binding.name;
        let id = &request.message.id;
        let reason = failure.to_string();
        if on_error == OnError::Skip {
            tracing::warn!(binding, id, reason, "item failed at the target and is dropped");
        } else {
            let queue = &self.binding.dead_letter_queue;
            tracing::warn!(
                binding,
                id,
                queue,
                reason,
                "item failed at the target; sending it to the dead-letter queue"
            );
            let failed = Failed {
                binding: &self.binding,
                source: SourceType::External(self.kind),
                message: &request.message,
                request_metadata: &request.metadata,
                attempts,
                reason: &reason,
            };
            let dead_letter = failed.dead_letter(queue.clone());
            self.store(dead_letter).await.map_err(|error| error.with_context("cannot store the dead letter"))?;
        }
        self.metrics.count_dead_letter();
        Ok(())
    }

    /// Stores a dead letter, and waits while the local broker is unavailable.
    async fn store(&self, dead_letter: DeadLetter) -> Result<(), Failure> {
        let mut backoff = reconnect_backoff(Duration::from_millis(200));
        loop {
            let failure = match self.broker.send_dead_letter(dead_letter.clone(), &Policy::default()).await {
                Err(failure) if failure.class() == FailureClass::Unavailable => failure,
                result => return result,
            };
            self.state.set_target_failure(format!("cannot store a dead letter: {failure}"));
            if self.stop.run_until_cancelled(runtime::sleep(backoff.next_delay())).await.is_none() {
                return Err(failure);
            }
        }
    }
}

/// Returns an id that no other item has, in any process.
fn unique_id() -> String {
    static PREFIX: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(std::process::id()));
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("{:016x}{:016x}", *PREFIX, COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Returns an item's request with another message.
fn with_message(request: &Request, message: Arc<Message>) -> Request {
    Request { metadata: request.metadata.clone(), data: message.body.clone(), message }
}

/// Converts an item to a request for the target.
pub(super) fn request(item: Item) -> Request {
    let Item { metadata, data, channel, tags, id } = item;
    let (mut request_metadata, tags): (BTreeMap<_, _>, _) =
        tags.into_iter().partition(|(name, _)| name.starts_with(POLICY_TAG_PREFIX));
    if !channel.is_empty() {
        request_metadata.insert(CHANNEL_SUFFIX_KEY.to_owned(), channel);
    }
    let id = id.filter(|id| !id.is_empty()).unwrap_or_else(unique_id);
    let message = Message { id, metadata, tags, body: data.clone(), ..Message::default() };
    Request { metadata: request_metadata, data, message: Arc::new(message) }
}
