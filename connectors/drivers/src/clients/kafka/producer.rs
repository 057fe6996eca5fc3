//! Produces records, and reports each one's outcome to its sender.

use std::collections::HashSet;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use kubemq_connectors::{Failure, FailureClass, Settings};
use parking_lot::Mutex;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{DeliveryResult, Header, Message as _, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer};
use tokio::sync::{RwLock, oneshot};
use tokio::time::Instant;

use super::context::Context;
use super::record::Record;
use super::rounds::{self, Held, TopicGuard};
use super::{REQUEST_TIMEOUT, blocking, config, errors, native, spawn_thread};
use crate::chosen_by::ChosenBy;
use crate::messaging::CONFIRM_TIMEOUT_FIELD;

/// The library checks for expired records once a second. This is how much longer a sender waits for that.
const REPORT_GRACE: Duration = Duration::from_secs(5);

/// How long the library keeps a record before it sends it without a flush. It must be enough to queue a whole round.
const LINGER_MS: &str = "100";
/// How long a flush waits for its reports. Only a topic that is slower than this delays the others, and by this much.
const FLUSH_TIMEOUT_MS: i32 = 10;

/// The highest request timeout that the library accepts.
const MAX_SOCKET_TIMEOUT: Duration = Duration::from_secs(300);

/// The library never forgets a topic, so a producer is replaced once it has seen this many.
const MAX_TOPICS: usize = 10_000;

/// Where a record was stored.
pub(crate) struct Position {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
}

/// What becomes of the records behind one that fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// They are still sent.
    Independent,
    /// None is stored in the same partition. The producer is useless after a rejection. It retries without a timeout,
    /// because the library would let each record expire by itself, and send the next one.
    Gapless,
}

pub(super) type Report = Result<Position, Code>;

struct Reports;

impl ProducerContext for Context<Reports> {
    type DeliveryOpaque = Box<(oneshot::Sender<Report>, TopicGuard)>;

    fn delivery(&self, result: &DeliveryResult<'_>, opaque: Self::DeliveryOpaque) {
        let (sender, _guard) = *opaque;
        let report = match result {
            Ok(record) => Ok(Position { partition: record.partition(), offset: record.offset() }),
            Err((error, _)) => Err(code(error)),
        };
        if sender.send(report).is_err() {
            tracing::trace!("Kafka record was reported after its sender stopped waiting");
        }
    }
}

fn code(error: &KafkaError) -> Code {
    error.rdkafka_error_code().unwrap_or(Code::Fail)
}

type Client = Arc<ThreadedProducer<Context<Reports>>>;

/// A producer. It reconnects by itself, but must be replaced once it is no longer [usable](Self::is_usable).
pub(crate) struct Producer {
    /// `None` only while it is dropped.
    client: Option<Client>,
    /// Leads to the thread that passes records to the library, and ends it when it is dropped.
    rounds: mpsc::Sender<Vec<Held>>,
    /// Held for writing while a record is sent without any other in its batch.
    batching: RwLock<()>,
    topics: Mutex<HashSet<String>>,
    timeout: Duration,
}

impl Producer {
    /// Creates a producer, and returns once a broker has responded.
    pub(crate) async fn connect(settings: &Settings, mode: Mode) -> Result<Self, Failure> {
        let values = &settings.values;
        let timeout = values.seconds(CONFIRM_TIMEOUT_FIELD.name);
        let (mut config, gate) = config::client(settings).await?;
        config
            .set("acks", "all")
            .set("enable.idempotence", values.flag("idempotent").to_string())
            // Without idempotence, a retried request could overtake the next one.
            .set("max.in.flight", if values.flag("idempotent") { "5" } else { "1" })
            .set("partitioner", if values.text("partitioner") == "murmur2" { "murmur2_random" } else { "fnv1a_random" })
            .set("compression.type", values.text("compression"))
            .set("linger.ms", LINGER_MS)
            // By default it follows the linger, and records without a key would go to one partition for that long.
            .set("sticky.partitioning.linger.ms", "0")
            .set("message.timeout.ms", timeout.as_millis().to_string())
            .set("socket.timeout.ms", timeout.clamp(REQUEST_TIMEOUT, MAX_SOCKET_TIMEOUT).as_millis().to_string())
            // A topic must count as missing before its records time out, or the cause would be hidden.
            .set("topic.metadata.propagation.max.ms", (timeout / 2).min(REQUEST_TIMEOUT).as_millis().to_string())
            // The topic's own limit decides.
            .set("message.max.bytes", "1000000000");
        if mode == Mode::Gapless {
            config.set("enable.gapless.guarantee", "true").set("message.timeout.ms", "0");
        }

        let context = Context::new(settings, gate, Reports).await?;
        let client = blocking(move || {
            let client: Client = Arc::new(config.create_with_context(context).map_err(errors::of_creation)?);
            native::connect_through_gate(client.client());
            Ok(client)
        });
        let client = client.await?;

        let (rounds, arrivals) = mpsc::channel();
        let producer = Self {
            client: Some(Arc::clone(&client)),
            rounds,
            batching: RwLock::new(()),
            topics: Mutex::default(),
            timeout,
        };
        spawn_thread(move || {
            let flush = || native::flush(client.client(), FLUSH_TIMEOUT_MS);
            rounds::run(&arrivals, |held, guard| enqueue(&client, held, guard), flush);
        })?;
        producer.client()?.context().first_contact(producer.fetch_metadata()).await?;
        Ok(producer)
    }

    fn client(&self) -> Result<&Client, Failure> {
        self.client.as_ref().ok_or_else(|| Failure::unavailable("the Kafka producer is closed"))
    }

    /// Returns whether more records may be sent. An idempotent producer stops for good if it loses track of its
    /// sequence numbers.
    pub(crate) fn is_usable(&self) -> bool {
        self.topics.lock().len() < MAX_TOPICS
            && self.client().is_ok_and(|client| client.client().fatal_error().is_none())
    }

    /// Checks that a broker responds.
    pub(crate) async fn probe(&self) -> Result<(), Failure> {
        let client = self.client()?;
        self.fetch_metadata().await.map_err(|failure| client.context().explain(failure))
    }

    /// Returns the id of Kafka's cluster, if its brokers report one.
    pub(crate) async fn cluster_id(&self) -> Result<Option<String>, Failure> {
        let client = Arc::clone(self.client()?);
        blocking(move || Ok(client.client().fetch_cluster_id(REQUEST_TIMEOUT))).await
    }

    async fn fetch_metadata(&self) -> Result<(), Failure> {
        let client = Arc::clone(self.client()?);
        let timeout = self.timeout.min(REQUEST_TIMEOUT);
        // Asking for one topic could create it.
        blocking(move || client.client().fetch_metadata(None, timeout).map(drop).map_err(Failure::unavailable)).await
    }

    /// Asks Kafka whether a topic has exactly one partition.
    pub(super) async fn has_one_partition(&self, topic: &str) -> Result<bool, Failure> {
        let client = Arc::clone(self.client()?);
        let topic = topic.to_owned();
        let timeout = self.timeout.min(REQUEST_TIMEOUT);

        blocking(move || {
            let metadata = client.client().fetch_metadata(Some(&topic), timeout).map_err(Failure::unavailable)?;
            Ok(matches!(metadata.topics(), [found] if found.partitions().len() == 1))
        })
        .await
    }

    pub(super) fn count_topic(&self, topic: &str, chosen_by: ChosenBy) {
        if chosen_by == ChosenBy::Message {
            self.topics.lock().insert(topic.to_owned());
        }
    }

    /// Produces a record, and returns once all in-sync replicas have it.
    pub(crate) async fn send(&self, topic: &str, record: &Record, chosen_by: ChosenBy) -> Result<Position, Failure> {
        let client = self.client()?;
        self.count_topic(topic, chosen_by);

        let mut report = {
            let _shared = self.batching.read().await;
            self.produce(topic, record).await
        };
        if report.as_ref().is_err_and(|code| errors::may_be_of_another_record(*code)) {
            let _alone = self.batching.write().await;
            report = self.produce(topic, record).await;
        }
        report.map_err(|code| failure(client, code, topic, chosen_by))
    }

    /// Produces records, each with its topic, and returns the outcome of each. Kafka may reject a record because of
    /// another one, so a rejection is final only from [`send`](Self::send).
    pub(crate) async fn send_all(
        &self,
        records: &[&(String, Record)],
        chosen_by: ChosenBy,
    ) -> Result<Vec<Result<Position, Failure>>, Failure> {
        let client = self.client()?;
        if chosen_by == ChosenBy::Message {
            self.topics.lock().extend(records.iter().map(|(topic, _)| topic.clone()));
        }
        let _shared = self.batching.read().await;
        let pending = self.submit(records.iter().map(|(topic, record)| (topic.as_str(), record)), None);
        let deadline = self.deadline();
        let mut outcomes = Vec::with_capacity(records.len());
        // The last report usually comes last, so waiting for it first saves a wake-up for each of the others.
        for (index, mut report) in pending.into_iter().enumerate().rev() {
            let report = report_by(deadline, &mut report).await;
            outcomes.push(report.map_err(|code| failure(client, code, &records[index].0, chosen_by)));
        }
        outcomes.reverse();
        Ok(outcomes)
    }

    /// Returns how long a sender waits for Kafka.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the outage for records of a gapless producer that Kafka has not confirmed in time.
    pub(super) fn timeout_failure(&self, topic: &str) -> Failure {
        let explained = self.client().map(|client| failure(client, Code::MessageTimedOut, topic, ChosenBy::Binding));
        explained.unwrap_or_else(|closed| closed)
    }

    async fn produce(&self, topic: &str, record: &Record) -> Report {
        let mut report = self.submit([(topic, record)].into_iter(), None).pop().ok_or(Code::Fail)?;
        report_by(self.deadline(), &mut report).await
    }

    /// Adds records to the next round of their topics, and returns the receivers of their reports.
    pub(super) fn submit<'a>(
        &self,
        records: impl Iterator<Item = (&'a str, &'a Record)>,
        partition: Option<i32>,
    ) -> Vec<oneshot::Receiver<Report>> {
        let expires_at = std::time::Instant::now() + self.timeout;
        let hold = |(topic, record): (&str, &Record)| {
            let (report, receiver) = oneshot::channel();
            (Held { topic: topic.to_owned(), partition, record: record.clone(), report, expires_at }, receiver)
        };
        let (held, reports) = records.map(hold).unzip();
        // If the thread is gone, the receivers say so.
        self.rounds.send(held).ok();
        reports
    }

    /// Returns until when to wait for the report of a record that is produced now. It may be held for almost the whole
    /// timeout, which then starts again in the library.
    fn deadline(&self) -> Instant {
        Instant::now() + 2 * self.timeout + REPORT_GRACE
    }
}

fn failure(client: &Client, code: Code, topic: &str, chosen_by: ChosenBy) -> Failure {
    match errors::of_record(code, topic, chosen_by) {
        failure if failure.class() == FailureClass::Unavailable => client.context().explain(failure),
        failure => failure,
    }
}

async fn report_by(deadline: Instant, report: &mut oneshot::Receiver<Report>) -> Report {
    match tokio::time::timeout_at(deadline, report).await {
        Ok(Ok(report)) => report,
        _ => Err(Code::MessageTimedOut),
    }
}

fn enqueue(client: &Client, Held { topic, partition, record, report, .. }: Held, guard: TopicGuard) {
    let headers = (!record.headers.is_empty()).then(|| {
        let headers = record.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() });
        headers.fold(OwnedHeaders::new_with_capacity(record.headers.len()), OwnedHeaders::insert)
    });
    let record = BaseRecord::<[u8], [u8], _> {
        topic: &topic,
        partition,
        payload: record.value.as_deref(),
        key: record.key.as_deref(),
        timestamp: Some(record.timestamp).filter(|time| *time > 0),
        headers,
        delivery_opaque: Box::new((report, guard)),
    };
    if let Err((error, record)) = client.send(record) {
        let (report, _guard) = *record.delivery_opaque;
        // The sender may have stopped waiting.
        report.send(Err(code(&error))).ok();
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        // Closing discards the unsent records and waits for the library's threads.
        let client = self.client.take();
        if let Err(error) = spawn_thread(move || drop(client)) {
            tracing::debug!(%error, "closed a Kafka producer on the calling thread");
        }
    }
}
