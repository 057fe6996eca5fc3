//! A member of a consumer group.
//!
//! A thread serves the library's main queue and passes rebalances on as [`Event`]s. Each partition's records arrive in a
//! queue of their own, so that a blocked partition holds up no other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::mirror::SourceTopic;
use kubemq_connectors::{Failure, Settings};
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use tokio::sync::{Notify, mpsc, oneshot};

use super::context::Context;
use super::record::{self, Record};
use super::selection::Topics;
use super::{REQUEST_TIMEOUT, blocking, config, errors, log, native, spawn_thread};
use crate::messaging::DISCONNECT_TIMEOUT;

/// How long the thread waits for an event before it checks whether the consumer is still in use.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often a partition's queue is checked even without a notification.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many kilobytes of each partition are prefetched. One fetch may exceed it.
const PREFETCH_KILOBYTES: &str = "2048";

/// Maximum bytes of all partitions in one fetch, unless `fetch_max_bytes` is higher.
const MAX_FETCH_BYTES: i64 = 50 << 20;

/// A topic and one of its partitions.
pub(crate) type TopicPartition = (String, i32);

/// Something that the owner of a consumer must act on. A rebalance waits until its `Proceed` is dropped.
pub(crate) enum Event {
    /// These partitions are about to be consumed from their committed offsets.
    Assigning(Vec<TopicPartition>, Proceed),
    /// These partitions are about to be given up.
    Revoking(Vec<TopicPartition>, Proceed),
    /// The consumer cannot continue.
    Interrupted(Interruption),
}

/// Holds up a rebalance.
pub(crate) type Proceed = oneshot::Sender<()>;

/// Why a consumer cannot continue.
#[derive(Debug)]
pub(crate) enum Interruption {
    /// An offset is no longer valid, because records were deleted or the topic was recreated. A new consumer must find
    /// out where to continue.
    InvalidOffset,
    Failed(Failure),
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

pub(super) struct Rebalances(mpsc::Sender<Event>);

impl ConsumerContext for Context<Rebalances> {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        let (Rebalance::Assign(list) | Rebalance::Revoke(list)) = rebalance else { return };
        let partitions = list.elements().iter().map(|entry| (entry.topic().to_owned(), entry.partition())).collect();
        let (proceed, handled) = oneshot::channel();
        let event = match rebalance {
            Rebalance::Assign(_) => Event::Assigning(partitions, proceed),
            _ => Event::Revoking(partitions, proceed),
        };
        if self.role.0.blocking_send(event).is_ok() {
            handled.blocking_recv().unwrap_or_default();
        }
    }
}

pub(super) type Client = BaseConsumer<Context<Rebalances>>;

/// A handle to a consumer. The consumer leaves its group once all handles and partition readers are dropped.
#[derive(Clone)]
pub(crate) struct Consumer(Arc<Client>);

/// A consumer's events.
pub(crate) struct Events {
    events: mpsc::Receiver<Event>,
    closed: oneshot::Receiver<()>,
}

impl Events {
    /// Waits for the next event. Cancel safe.
    pub(crate) async fn next(&mut self) -> Event {
        let stopped = || Event::Interrupted(Failure::unavailable("the Kafka consumer has stopped").into());
        self.events.recv().await.unwrap_or_else(stopped)
    }

    /// Waits until the consumer has left its group, so that the other members need not wait for its session to expire.
    pub(crate) async fn closed(self) {
        drop(self.events);
        if tokio::time::timeout(DISCONNECT_TIMEOUT, self.closed).await.is_err() {
            tracing::debug!("Kafka consumer did not leave its group in time");
        }
    }
}

impl Consumer {
    /// Creates a consumer, and returns once a broker has responded. It joins its group when it subscribes.
    pub(crate) async fn connect(settings: &Settings) -> Result<(Self, Events), Failure> {
        let values = &settings.values;
        let (mut config, gate) = config::consumer(settings).await?;
        config
            .set("partition.assignment.strategy", values.text("assignment_strategy"))
            .set("fetch.max.bytes", values.number("fetch_max_bytes").max(MAX_FETCH_BYTES).to_string())
            .set("queued.max.messages.kbytes", PREFETCH_KILOBYTES)
            .set("queued.min.messages", "10000");
        let (sender, events) = mpsc::channel(1);
        let context = Context::new(settings, gate, Rebalances(sender)).await?;
        let (closing, closed) = oneshot::channel::<()>();
        let consumer = blocking(move || {
            let client: Arc<Client> = Arc::new(config.create_with_context(context).map_err(errors::of_creation)?);
            native::connect_through_gate(client.client());
            let consumer = Self(Arc::clone(&client));
            spawn_thread(move || {
                serve(client);
                drop(closing);
            })?;
            Ok(consumer)
        });
        let consumer = consumer.await?;
        let named = values.list("topics").first().map(|topic| vec![(*topic).to_owned()]);
        let client = Arc::clone(&consumer.0);
        consumer.0.context().first_contact(blocking(move || existing_topics(&client, named))).await?;
        Ok((consumer, Events { events, closed }))
    }

    /// Runs blocking calls of the library.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Arc<Client>) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let client = Arc::clone(&self.0);
        blocking(move || call(&client)).await.map_err(|failure| self.0.context().explain(failure))
    }

    /// Returns those of the named topics that exist, or all topics.
    pub(crate) async fn topics(&self, named: Option<Vec<String>>) -> Result<BTreeSet<String>, Failure> {
        self.call(|client| existing_topics(client, named)).await
    }

    /// Returns the selected topics with their ids.
    pub(crate) async fn identify(&self, selection: Topics) -> Result<Vec<SourceTopic>, Failure> {
        self.call(move |client| log::identify(client, &selection)).await
    }

    /// Returns the id of Kafka's cluster, if its brokers report one.
    pub(crate) async fn cluster_id(&self) -> Result<Option<String>, Failure> {
        self.call(|client| Ok(client.client().fetch_cluster_id(REQUEST_TIMEOUT))).await
    }

    /// Replaces the subscription.
    pub(crate) async fn subscribe(&self, topics: BTreeSet<String>) -> Result<(), Failure> {
        let subscribing = self.call(move |client| {
            if topics.is_empty() {
                client.unsubscribe();
                return Ok(());
            }
            client.subscribe(&topics.iter().map(String::as_str).collect::<Vec<_>>()).map_err(Failure::unavailable)
        });
        subscribing.await
    }

    /// Returns the reader of a partition that is about to be assigned.
    pub(crate) fn reader(&self, (topic, partition): &TopicPartition) -> Result<Reader, Failure> {
        let mut queue = self.0.split_partition_queue(topic, *partition).ok_or_else(|| {
            Failure::unavailable(format_args!("Kafka assigned the unknown partition {partition} of `{topic}`"))
        })?;
        let arrived = Arc::new(Notify::new());
        let notifier = Arc::clone(&arrived);
        queue.set_nonempty_callback(move || notifier.notify_one());
        Ok(Reader { queue, arrived })
    }
}

/// Serves the main queue while the consumer is in use. Then it closes the consumer, which blocks.
fn serve(client: Arc<Client>) {
    while Arc::strong_count(&client) > 1 {
        let interruption = match client.poll(POLL_INTERVAL) {
            None => continue,
            // A record arrives here only if the library has replaced a partition's queue, as for a recreated topic.
            Some(Ok(_)) => Interruption::InvalidOffset,
            Some(Err(error)) if needs_operator(&error) => client.context().explain(Failure::unavailable(error)).into(),
            // The library reconnects by itself.
            Some(Err(_)) => continue,
        };
        if client.context().role.0.blocking_send(Event::Interrupted(interruption)).is_err() {
            tracing::trace!("Kafka consumer was interrupted while it closed");
        }
    }
}

fn needs_operator(error: &KafkaError) -> bool {
    matches!(error, KafkaError::MessageConsumptionFatal(_))
        || matches!(
            error.rdkafka_error_code(),
            Some(
                Code::Fatal
                    | Code::GroupAuthorizationFailed
                    | Code::TopicAuthorizationFailed
                    | Code::InconsistentGroupProtocol
                    | Code::InvalidGroupId
                    | Code::InvalidSessionTimeout
                    | Code::GroupMaxSizeReached
                    | Code::UnsupportedVersion
            )
        )
}

fn existing_topics(client: &Client, named: Option<Vec<String>>) -> Result<BTreeSet<String>, Failure> {
    let requests: Vec<Option<String>> = named.map_or_else(|| vec![None], |names| names.into_iter().map(Some).collect());
    let mut existing = BTreeSet::new();
    for name in requests {
        let metadata = client.fetch_metadata(name.as_deref(), REQUEST_TIMEOUT).map_err(Failure::unavailable)?;
        for topic in metadata.topics() {
            match topic.error().map(Code::from) {
                None | Some(Code::LeaderNotAvailable) => drop(existing.insert(topic.name().to_owned())),
                Some(code) if code == Code::UnknownTopicOrPartition || name.is_none() => {}
                Some(code) => {
                    return Err(Failure::unavailable(format_args!("cannot read the topic `{}`: {code}", topic.name())));
                }
            }
        }
    }
    Ok(existing)
}

/// Reads one partition.
pub(crate) struct Reader {
    queue: PartitionQueue<Context<Rebalances>>,
    arrived: Arc<Notify>,
}

impl super::partition::Records for Reader {
    async fn next(&mut self) -> Result<Record, Interruption> {
        loop {
            let polled = self.queue.poll(Duration::ZERO).map(|polled| polled.map(|message| record::copy_of(&message)));
            let error = match polled {
                Some(Ok(record)) => return Ok(record),
                Some(Err(error)) => error,
                None => {
                    tokio::time::timeout(QUEUE_CHECK_INTERVAL, self.arrived.notified()).await.unwrap_or_default();
                    continue;
                }
            };
            return Err(match error.rdkafka_error_code() {
                Some(
                    Code::AutoOffsetReset
                    | Code::LogTruncation
                    | Code::UnknownPartition
                    | Code::UnknownTopic
                    | Code::UnknownTopicOrPartition,
                ) => Interruption::InvalidOffset,
                // Do not read on: the library skips a batch that it cannot decode.
                _ => Failure::unavailable(format_args!("cannot read from Kafka: {error}")).into(),
            });
        }
    }
}
