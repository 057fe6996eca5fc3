//! Runs one binding: connects its source and target, forwards messages, and restarts after any failure.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use tokio_util::sync::CancellationToken;

use super::breaker::probe_at_start;
use super::context::{SourceContext, StoredMessage, reconnect_backoff};
use super::lease::{self, LEASE_ENDED, Lease};
use super::state::{Phase, State};
use super::stored::Fetching;
use super::{STOP_GRACE_PERIOD, events, external, pubsub, stored};
use crate::binding::{Binding, BindingEndpoint, Order, SourceType, TargetType, bound_to_itself, has_narrow_waits};
use crate::broker::{Broker, LocalBroker, LocalQueue, Pattern, PubSubSubscriber, Start, StoredConsumer};
use crate::channel_target::{Channel, name_templates};
use crate::middleware::Chain;
use crate::middleware::metrics::Metrics;
use crate::remote::{Remote, sanitize_client_id};
use crate::runtime::{self, Instant};
use crate::target::Target;
use crate::{Failure, FailureClass, LocalChannels, Settings, SourceKind, Values, keep_offsets, path};

mod baseline;
mod dry_run;
mod early;
mod mirroring;
mod redriven;
pub mod shared_offsets;
mod subscription;
mod targets;

pub(crate) use self::dry_run::{EndpointProblem, Role, dry_run};

/// Default concurrency for commands and queries. It is high because each has a sender waiting.
const DEFAULT_RPC_CONCURRENCY: usize = 256;
/// Default concurrency for other messages that need no strict order.
const DEFAULT_UNORDERED_CONCURRENCY: usize = 16;
/// A binding that ran this long before it failed restarts with the initial backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);

/// How long after a pause a request may still wait for the rate limit or for its next attempt. This lets a message with
/// a few outputs finish, so that none of them is sent again.
const PAUSE_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A started binding.
pub(super) struct Worker {
    pub(super) binding: Arc<Binding>,
    pub(super) state: Arc<State>,
    pub(super) metrics: Arc<Metrics>,
    local_broker: Arc<dyn LocalBroker>,
    /// The local broker as the sources and targets of the current run use it.
    run_broker: Mutex<Arc<dyn LocalBroker>>,
    /// The middleware chain, while the target is connected.
    chain: Mutex<Option<Arc<Chain>>>,
    lease: OnceLock<Lease>,
    /// The subscriptions that no run reads yet, by the index of their source.
    early_subscribers: parking_lot::Mutex<BTreeMap<usize, Box<dyn PubSubSubscriber>>>,
    /// Stops the binding.
    stop: CancellationToken,
    /// How long after that it is aborted.
    grace: OnceLock<Duration>,
    /// Cancels the current run. `None` while the binding is paused.
    session: tokio::sync::watch::Sender<Option<CancellationToken>>,
}

impl Worker {
    pub(super) fn new(binding: Binding, local_broker: Arc<dyn LocalBroker>) -> Arc<Self> {
        let stop = CancellationToken::new();
        let (session, _) = tokio::sync::watch::channel(Some(stop.child_token()));
        Arc::new(Self {
            binding: Arc::new(binding),
            state: Arc::default(),
            metrics: Arc::default(),
            run_broker: Mutex::new(Arc::clone(&local_broker)),
            local_broker,
            chain: Mutex::default(),
            lease: OnceLock::new(),
            early_subscribers: parking_lot::Mutex::default(),
            stop,
            grace: OnceLock::new(),
            session,
        })
    }

    /// Returns the middleware chain, if the target is connected.
    pub(super) fn chain(&self) -> Option<Arc<Chain>> {
        self.chain.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops the binding, which must be done within `grace`.
    pub(super) fn stop(&self, grace: Duration) {
        self.grace.get_or_init(|| grace);
        self.stop.cancel();
    }

    /// Returns how long a run that ends keeps sending its events. It needs the rest of the grace period for dead letters.
    fn drain_timeout(&self) -> Duration {
        *self.grace.get().unwrap_or(&STOP_GRACE_PERIOD) / 2
    }

    /// Pauses the binding after its in-flight work has finished.
    pub(super) fn pause(&self) {
        if let Some(session) = self.session.send_replace(None) {
            session.cancel();
        }
    }

    /// Resumes a paused binding.
    pub(super) fn resume(&self) {
        self.session.send_if_modified(|session| {
            let was_paused = session.is_none();
            session.get_or_insert_with(|| self.stop.child_token());
            was_paused
        });
    }

    /// Ties the binding to its node's lease, if it needs one. Call this before it runs.
    pub(super) fn set_lease(&self, lease: Option<&Lease>) {
        if let Some(lease) = lease.filter(|_| !self.binding.runs_on_every_node()) {
            self.lease.get_or_init(|| lease.clone());
        }
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.lease.get().is_some_and(Lease::has_ended)
    }

    /// Runs the binding until it is stopped, or its lease ends.
    pub(super) async fn run(self: Arc<Self>) {
        let sessions = Arc::clone(&self).run_sessions().boxed();
        let Some(lease) = self.lease.get() else { return sessions.await };

        if !lease.run(sessions).await {
            self.stop.cancel();
            self.early_subscribers.lock().clear();
            *self.chain.lock().unwrap_or_else(PoisonError::into_inner) = None;
            self.state.set(Phase::Waiting, LEASE_ENDED.to_owned());
        }
    }

    async fn run_sessions(self: Arc<Self>) {
        for warning in super::unfilled_placeholders(&self.binding) {
            tracing::warn!(binding = &*self.binding.name, "{warning}");
        }
        let mut sessions = self.session.subscribe();
        let mut backoff = reconnect_backoff(Duration::from_secs(1));
        while !self.stop.is_cancelled() {
            let session = sessions.borrow_and_update().clone();
            let Some(session) = session else {
                self.end_early_subscriptions().await;
                self.state.set(Phase::Paused, String::new());
                tokio::select! {
                    biased;
                    _ = sessions.changed() => {}
                    () = self.stop.cancelled() => {}
                }
                continue;
            };
            let started_at = Instant::now();
            let result = AssertUnwindSafe(self.run_session(&session)).catch_unwind().await;
            if started_at.elapsed() > BACKOFF_RESET_AFTER {
                backoff.reset();
            }
            let failure = match result {
                Ok(_) if session.is_cancelled() => continue,
                Ok(Ok(())) => Failure::unavailable("the source stopped unexpectedly"),
                Ok(Err(failure)) => failure,
                Err(_) => Failure::retryable("the binding panicked"),
            };
            let name = &*self.binding.name;
            if failure.class() == FailureClass::Permanent {
                tracing::error!(
                    binding = name,
                    error = %failure.one_line(),
                    "binding cannot run; fix its configuration"
                );
                self.state.set(Phase::Invalid, failure.to_string());
                self.end_early_subscriptions().await;
                session.cancelled().await;
                continue;
            }
            tracing::warn!(
                binding = name,
                error = %failure.one_line(),
                "binding failed; restarting it after a backoff"
            );
            self.state.fail_run(&failure);
            // Only events that are kept wait for the next run.
            if !self.binding.keeps_events() {
                self.end_early_subscriptions().await;
            }
            tokio::select! {
                biased;
                () = runtime::sleep(backoff.next_delay()) => {}
                () = session.cancelled() => {}
            }
        }
        self.end_early_subscriptions().await;
        self.state.set(Phase::Stopped, String::new());
    }

    /// Connects the sources and targets, and forwards messages until `session` is cancelled.
    async fn run_session(self: &Arc<Self>, session: &CancellationToken) -> Result<(), Failure> {
        if let Some(problem) = super::colliding_placeholder(&self.binding) {
            return Err(Failure::permanent(problem));
        }

        // In another broker, a message's path ends the loop.
        if let Some(problem) = bound_to_itself(&self.binding)
            && self.binding.sources.iter().all(|source| self.is_local(&source.values))
        {
            return Err(Failure::permanent(problem));
        }
        self.state.begin_run(self.binding.sources.len());
        let fenced = self.fence_earlier_runs();
        if keep_offsets::is_set(&self.binding) {
            return tokio::select! {
                biased;
                () = session.cancelled() => Ok(()),
                failure = fenced => Err(failure),
                result = self.copy_to_mirrors().boxed() => result,
            };
        }

        let connecting = async {
            if self.binding.keeps_events() {
                self.subscribe_early(false).await?;
            }
            self.connect_targets().await
        };
        let (targets, late_targets) = tokio::select! {
            biased;
            targets = connecting => targets?,
            () = session.cancelled() => return Ok(()),
        };
        let target = lease::fence(super::multi_target::combine(targets, &self.binding.properties), self.lease.get());
        let binding = &self.binding;
        let chain = Chain::new(&binding.name, &binding.properties, Arc::clone(&self.metrics), Arc::clone(&target));
        let chain = Arc::new(chain.with_tracer(self.local_broker.tracer(&binding.name)));
        *self.chain.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&chain));
        // When one source ends, the others finish their in-flight work, and then all restart.
        let sources = session.child_token();
        let chain = &chain;
        let sources = &sources;
        let inputs = (0..binding.sources.len()).map(|index| self.forward(index, chain, sources).boxed());
        let inputs: Vec<_> = inputs.chain([self.forward_redriven(chain, sources).boxed()]).collect();
        let forwarding = join_all(inputs.into_iter().map(|input| async move {
            let result = input.await;
            // The failures of the others only follow from the first.
            let is_first = !sources.is_cancelled();
            sources.cancel();
            if is_first { result } else { Ok(()) }
        }));
        let probing = probe_at_start(&*target, &self.state).then(|()| std::future::pending());
        tracing::debug!(binding = &*binding.name, "binding is starting");
        let results: Vec<Result<(), Failure>> = tokio::select! {
            biased;
            failure = fenced => vec![Err(failure)],
            results = forwarding => results,
            never = probing => never,
            never = self.end_waits(chain, sources).then(|()| std::future::pending()) => never,
            never = self.connect_late(late_targets).then(|()| std::future::pending()) => never,
        };
        *self.chain.lock().unwrap_or_else(PoisonError::into_inner) = None;
        target.close().await;
        results.into_iter().collect()
    }

    /// Keeps the requests in flight from calling the target long after their run has begun to end. A binding that stops
    /// gives them longer than one that is paused, because no other node gets the commands and queries that wait here.
    async fn end_waits(&self, chain: &Chain, sources: &CancellationToken) {
        sources.cancelled().await;

        let timeout = if self.stop.is_cancelled() { self.drain_timeout() } else { PAUSE_DRAIN_TIMEOUT };
        runtime::sleep(timeout).await;
        chain.stop_waiting();
    }

    /// Lets only the run that starts now record progress, if the binding moves between nodes. Returns a future that
    /// completes when this run can record none either.
    fn fence_earlier_runs(&self) -> BoxFuture<'static, Failure> {
        let has_one_owner = self.lease.get().is_some() && !self.binding.shares_requests();
        let fenced = has_one_owner.then(|| self.local_broker.fenced(&self.binding.name)).flatten();
        let Some(fenced) = fenced else { return std::future::pending().boxed() };

        *self.run_broker.lock().unwrap_or_else(PoisonError::into_inner) = fenced.broker;
        fenced.ended
    }

    fn run_broker(&self) -> Arc<dyn LocalBroker> {
        Arc::clone(&self.run_broker.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn connect(&self, endpoint: &BindingEndpoint<TargetType>) -> Result<Arc<dyn Target>, Failure> {
        match endpoint.kind {
            TargetType::Channel(pattern) => {
                let channel = Channel::new(self.broker(&endpoint.values)?, pattern, &endpoint.values)?;
                let channel = if self.is_local(&endpoint.values) { channel.in_local_broker() } else { channel };
                let channel = channel.with_source_excluded(self.reads_only_from(pattern, &endpoint.values));
                Ok(Arc::new(channel.with_options(
                    self.path_broker(&endpoint.values),
                    self.binding.properties.flag("preserve_client_id"),
                )))
            }
            TargetType::External(kind) => {
                Ok((kind.connect)(self.settings(&endpoint.values, self.stored_event_sources())).await?.into())
            }
        }
    }

    /// Returns whether all sources are channels with this pattern in the broker of an endpoint.
    fn reads_only_from(&self, pattern: Pattern, endpoint: &Values) -> bool {
        self.binding.sources.iter().all(|source| {
            matches!(source.kind, SourceType::Channel(own) if own == pattern)
                && self.path_broker(&source.values) == self.path_broker(endpoint)
        })
    }

    /// Returns the local events-store channels that the binding reads.
    fn stored_event_sources(&self) -> Vec<String> {
        let sources = self.binding.sources.iter().filter(|source| {
            matches!(source.kind, SourceType::Channel(Pattern::EventsStore)) && self.is_local(&source.values)
        });
        sources.map(|source| source.values.text("channel").to_owned()).collect()
    }

    /// Returns the name templates of the local events-store channels that the binding writes.
    fn stored_event_targets(&self) -> Vec<String> {
        let targets = self.binding.targets.iter().filter(|target| {
            matches!(target.kind, TargetType::Channel(Pattern::EventsStore)) && self.is_local(&target.values)
        });
        targets.flat_map(|target| name_templates(&target.values, false)).map(str::to_owned).collect()
    }

    /// Returns the settings of an external endpoint, given the local events-store channels at the binding's other end.
    fn settings(&self, values: &Values, names: Vec<String>) -> Settings {
        let local_channels =
            self.local_broker.cluster_id().map(|cluster_id| LocalChannels { cluster_id, names }).unwrap_or_default();
        let local_broker = Some(self.run_broker());
        let binding = Arc::clone(&self.binding.name);
        let on_error = self.binding.on_error;
        let siblings = crate::Siblings::of(values, self.binding.sources.iter().map(|source| &source.values))
            .or_else(|| crate::Siblings::of(values, self.binding.targets.iter().map(|target| &target.values)))
            .unwrap_or_default();
        let is_exclusive = !self.binding.runs_on_every_node() && !self.binding.may_share_requests();
        let exclusive_id = self.local_broker.cluster_id().filter(|_| is_exclusive).map(|id| format!("{id}/{binding}"));
        Settings {
            binding,
            values: values.clone(),
            on_error,
            local_broker,
            siblings,
            local_channels,
            exclusive_id,
            baseline: None,
        }
    }

    /// Returns whether an endpoint's channel is in the local broker.
    fn is_local(&self, values: &Values) -> bool {
        let address = values.text("address");
        address.is_empty() || self.local_broker.is_own_address(address)
    }

    /// Returns the name that an endpoint's broker has in a message's path.
    fn path_broker(&self, values: &Values) -> String {
        let local_id = self.local_broker.id();
        if self.is_local(values) { local_id } else { path::remote_broker(&local_id, values.text("address")) }
    }

    /// Returns whether the messages of a source channel cross to another broker, and so can loop back.
    fn crosses_brokers(&self, source: &Values) -> bool {
        self.binding.targets.iter().any(|endpoint| match endpoint.kind {
            TargetType::Channel(_) => !self.is_local(source) || !self.is_local(&endpoint.values),
            TargetType::External(kind) => kind.about.is_broker,
        })
    }

    /// Returns a client of the local broker, with the binding's default client id.
    fn local_client(&self) -> Arc<dyn Broker> {
        self.local_broker.client(&default_client_id(&self.binding.name))
    }

    /// Returns a client, with the binding's client id, of the broker that hosts an endpoint's channel.
    fn broker(&self, values: &Values) -> Result<Arc<dyn Broker>, Failure> {
        let client = match values.optional("client_id") {
            Some(client) => client.to_owned(),
            None => default_client_id(&self.binding.name),
        };
        let local_broker = self.run_broker();
        if self.is_local(values) {
            return Ok(local_broker.client(&client));
        }

        let remote = Remote::new(values, &client, Arc::clone(&self.binding.name), local_broker)?;
        let source = self.binding.sources.iter().position(|source| std::ptr::eq(&source.values, values));
        Ok(Arc::new(remote.with_source_index(source.unwrap_or(0))))
    }

    /// Opens one of the binding's sources, and forwards its messages until `stop` is cancelled.
    pub(super) async fn forward(
        self: &Arc<Self>,
        index: usize,
        chain: &Arc<Chain>,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        let endpoint = &self.binding.sources[index];
        let pattern = match endpoint.kind {
            SourceType::Channel(pattern) => pattern,
            SourceType::External(kind) => return self.forward_external(index, kind, chain, stop).await,
        };

        let values = &endpoint.values;
        let broker = self.broker(values)?;
        let context = self.channel_context(pattern, values, chain, &broker)?;
        let subscription = self.subscription(index, pattern).await?;

        match pattern {
            Pattern::Queue | Pattern::EventsStore => {
                let consumer: Arc<dyn StoredConsumer> =
                    self.open_stored(index, pattern, &*broker, &subscription).await?.into();
                self.state.source_opened();
                let context = Arc::new(self.with_order_of_queue(context, &*consumer));
                let fetching = match pattern {
                    Pattern::Queue => Fetching {
                        batch_size: values.count("batch_size"),
                        is_explicit: values.has("batch_size"),
                        wait: values.seconds("wait_timeout"),
                    },
                    _ => DEFAULT_FETCHING,
                };
                let accept = |delivery| StoredMessage::with_retry_rule(&context, &consumer, delivery);
                tokio::select! {
                    biased;
                    result = stored::forward(&context, &consumer, fetching, &accept, stop) => result,
                    never = self.track_channel(index, &*broker, &subscription) => match never {},
                }
            }
            _ => {
                let context = Arc::new(context);
                let early = self.early_subscribers.lock().remove(&index);
                let subscriber = match early {
                    Some(subscriber) => subscriber,
                    None => broker.subscribe(pattern, &subscription).await?,
                };
                self.state.source_opened();

                if self.binding.keeps_events() {
                    events::forward(&context, subscriber, stop, &|| self.drain_timeout()).await
                } else {
                    pubsub::forward(&context, subscriber, stop).await
                }
            }
        }
    }

    async fn forward_external(
        self: &Arc<Self>,
        index: usize,
        kind: &'static SourceKind,
        chain: &Arc<Chain>,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        let mut settings = self.settings(&self.binding.sources[index].values, self.stored_event_targets());
        let window = external::fit_window(kind, &mut settings.values, chain.batching(&Order::Unordered));
        let Some(source) = stop.run_until_cancelled(self.open_source(kind, settings)).await else {
            return Ok(());
        };
        let source = source?;
        self.state.source_opened();

        let intake = external::Intake {
            binding: Arc::clone(&self.binding),
            kind,
            index,
            window,
            chain: Arc::clone(chain),
            metrics: Arc::clone(&self.metrics),
            state: Arc::clone(&self.state),
            broker: self.local_client(),
            stop: stop.clone(),
            is_target_local: self.binding.targets.iter().all(|target| {
                matches!(target.kind, TargetType::Channel(Pattern::Queue | Pattern::EventsStore | Pattern::Events))
                    && self.is_local(&target.values)
            }),
        };
        external::forward(source, intake).await
    }

    /// Replaces the default order by that of the queue's keys, if a wait is meant to hold up only one key.
    fn with_order_of_queue(&self, context: SourceContext, consumer: &dyn StoredConsumer) -> SourceContext {
        let is_default =
            self.binding.order.is_none() && self.binding.concurrency.is_none() && context.order == Order::Strict;
        let has_keys = consumer.as_local_queue().is_some_and(LocalQueue::has_keys);

        if is_default && has_keys && has_narrow_waits(&self.binding.targets) {
            SourceContext { order: Order::SourceKey, concurrency: DEFAULT_UNORDERED_CONCURRENCY, ..context }
        } else {
            context
        }
    }

    fn channel_context(
        &self,
        pattern: Pattern,
        values: &Values,
        chain: &Arc<Chain>,
        broker: &Arc<dyn Broker>,
    ) -> Result<SourceContext, Failure> {
        let binding = &self.binding;
        let is_rpc = matches!(pattern, Pattern::Commands | Pattern::Queries);
        let sources = values.has("sources").then(|| values.count("sources")).filter(|sources| *sources > 1);
        let concurrency = binding.concurrency.or(sources);
        let order = binding.order.clone().unwrap_or(match concurrency {
            None if !is_rpc => Order::Strict,
            _ => Order::Unordered,
        });
        if matches!(order, Order::Key(_)) && !matches!(pattern, Pattern::Queue | Pattern::EventsStore) {
            return Err(Failure::permanent("`order: key:TAG` is supported only for queues and stored events"));
        }
        let effective_concurrency = if order == Order::Strict {
            1
        } else {
            concurrency.unwrap_or(if is_rpc { DEFAULT_RPC_CONCURRENCY } else { DEFAULT_UNORDERED_CONCURRENCY })
        };
        Ok(SourceContext {
            binding: Arc::clone(binding),
            chain: Arc::clone(chain),
            metrics: Arc::clone(&self.metrics),
            broker: Arc::clone(broker),
            local_broker: (binding.has_return_queue() && !self.is_local(values)).then(|| self.local_client()),
            source: SourceType::Channel(pattern),
            is_raw_payload: values.flag("do_not_parse_payload"),
            passes_responses_through: binding
                .targets
                .iter()
                .all(|endpoint| matches!(endpoint.kind, TargetType::Channel(_))),
            response_channel: if is_rpc { String::new() } else { values.text("response_channel").to_owned() },
            resend: if pattern == Pattern::Queue { values.text("resend").to_owned() } else { String::new() },
            order,
            concurrency: effective_concurrency,
            state: Arc::clone(&self.state),
            origin: binding.properties.flag("preserve_sequence").then(|| match self.is_local(values) {
                true => self.local_broker.id(),
                false => values.text("address").to_owned(),
            }),
            keeps_policy: binding.properties.flag("preserve_policy"),
            path_broker: self.crosses_brokers(values).then(|| self.path_broker(values)),
        })
    }
}

/// Returns a binding's default client id. Subscribers to stored events may not have other characters in their ids.
#[must_use]
pub fn default_client_id(binding: &str) -> String {
    format!("bindings-{}", sanitize_client_id(binding))
}

/// How stored events and redriven messages are fetched. There are no settings for it.
const DEFAULT_FETCHING: Fetching = Fetching { batch_size: 64, is_explicit: false, wait: Duration::from_secs(60) };

fn parse_start(text: &str) -> Result<Start, Failure> {
    let invalid = || {
        Failure::permanent(format_args!(
            "`start_from: {text}` is not one of: new, first, last, sequence:N, time:SECONDS, time_delta:SECONDS"
        ))
    };
    let (word, number) = text.split_once(':').map_or((text, ""), |(word, number)| (word.trim(), number.trim()));
    let number = || number.parse::<u64>().map_err(|_| invalid());
    Ok(match word.to_ascii_lowercase().as_str() {
        "new" | "resume" | "" => Start::New,
        "first" => Start::First,
        "last" => Start::Last,
        "sequence" => Start::Sequence(number()?),
        "time" => Start::Time(number()?),
        "time_delta" => Start::Ago(number()?),
        _ => return Err(invalid()),
    })
}
