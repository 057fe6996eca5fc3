//! Consumes Kafka topics as a member of a consumer group.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::describe::LogKind;
use kubemq_connectors::mirror::{Baseline, LogReader};
use kubemq_connectors::{
    Failure, Field, ItemRules, KindInfo, OnError, Settings, Sink, Source, SourceKind, Values, field_list, isolation,
};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::clients::kafka;
use crate::clients::kafka::assignment::Assignment;
use crate::clients::kafka::consumer::{Consumer, Event, Events, Interruption, TopicPartition};
use crate::clients::kafka::log::KafkaLog;
use crate::clients::kafka::offsets::{Initial, Start};
use crate::clients::kafka::partition::DeliveryOptions;
use crate::clients::kafka::selection::Topics;
use crate::clients::kafka::{own_cluster, record};
use crate::messaging::{DYNAMIC_MAPPING, MAX_INFLIGHT};

/// The `messaging.kafka` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: kafka::KIND_NAME,
        aliases: &["aws.msk"],
        about: "Consumes records from Kafka topics as a member of a consumer group.",
        fields: FIELDS,
        tested_with: "Apache Kafka 4.4, and a stand-in for the IAM login of MSK",
        notes: "A record's key, headers, timestamp, topic, partition and offset become tags, from which a Kafka \
             target can rebuild the record. An offset is committed once the target has confirmed all records before \
             it, so some records may be delivered twice after a crash or a rebalance. By default, records with the \
             same key reach the target in order. A record that the target keeps rejecting holds up its key, and the \
             rest of its partition after `max_inflight` records; with `order: strict` it holds up all partitions. A \
             tombstone that a target outside this broker rejects becomes a dead letter even with `on_error: block`. \
             The source creates no topic. `initial_offset: newest` skips only records that are older than the binding: \
             a partition or topic that appears later, or is recreated, is read from its start. \
             If the target takes batches, `max_inflight` defaults to 2048.",
        example: "brokers: localhost:9092\nconsumer_group: kubemq\ntopics: orders\ninitial_offset: oldest\n",
        // With 256, a flush of the broker or an insert into a database holds fewer than 200 records.
        batch_window: Some(2048),
        log: Some(LogKind {
            open: |settings| open_log(settings).boxed(),
            conflicts: conflicts_with_mirror,
            address_field: kafka::config::BROKERS.name,
            baseline_name,
        }),
        api_restriction: crate::cloud::aws::api_restriction,
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Block, OnError::Skip, OnError::DeadLetter],
    open: |settings| open(settings).boxed(),
};

async fn open(settings: Settings) -> Result<Box<dyn Source>, Failure> {
    if isolation::is_required() {
        return isolation::open(kafka::KIND_NAME, settings, record::ITEM_RULES).await;
    }
    Ok(Box::new(KafkaSource::open(settings).await?))
}

async fn open_log(settings: Settings) -> Result<Arc<dyn LogReader>, Failure> {
    if isolation::is_required() {
        return isolation::open_log(kafka::KIND_NAME, settings).await;
    }
    Ok(Arc::new(KafkaLog::connect(&settings).await?))
}

fn conflicts_with_mirror(values: &Values) -> Vec<&'static str> {
    let settings = [
        ("`initial_offset`", values.has("initial_offset") && values.text("initial_offset") != "oldest"),
        ("`isolation_level`", values.text("isolation_level") != "read_committed"),
        ("`tombstones`", values.text("tombstones") != "deliver"),
    ];
    settings.into_iter().filter(|(_, conflicts)| *conflicts).map(|(name, _)| name).collect()
}

fn baseline_name(values: &Values) -> Option<String> {
    let selection = values.optional("topics_regex").unwrap_or_else(|| values.text("topics"));

    (values.text("initial_offset") == "newest").then(|| format!("{} {selection}", values.text("consumer_group")))
}

const FIELDS: &[Field] = &field_list![
    kafka::config::BROKERS,
    Field::text("consumer_group", "the consumer group").required().example("kubemq"),
    Field::list("topics", "the topics to consume").example("orders"),
    Field::text(
        "topics_regex",
        "a regular expression that selects the topics whose whole name matches; use instead of `topics`",
    )
    .example("orders\\..*"),
    DYNAMIC_MAPPING,
    Field::text(
        "initial_offset",
        "where to start if the group has no committed offset: newest (the records since the binding was defined), \
         oldest or timestamp:MILLISECONDS",
    )
    .default("newest"),
    Field::choice(
        "isolation_level",
        &["read_committed", "read_uncommitted"],
        "whether to read only committed transactions, which means waiting for open ones",
    )
    .default("read_committed"),
    Field::choice(
        "assignment_strategy",
        &["range", "roundrobin", "cooperative-sticky"],
        "how the group divides its partitions; all members must use the same strategy",
    )
    .default("range"),
    Field::choice(
        "tombstones",
        &["deliver", "skip"],
        "whether a record without a value is delivered, with an empty body and the tag `kafka.tombstone`, or skipped",
    )
    .default("deliver"),
    MAX_INFLIGHT,
    Field::number("fetch_max_bytes", 1024, 104_857_600, "maximum bytes per partition in one fetch").default("1048576"),
    Field::number(
        "session_timeout_ms",
        6000,
        1_800_000,
        "how long the group waits for a heartbeat before it reassigns this consumer's partitions",
    )
    .default("15000"),
    Field::number("commit_interval_ms", 10, 60_000, "interval between offset commits").default("1000"),
    ..kafka::config::SECURITY_FIELDS,
];

/// How often the source looks for new topics, which also shows whether Kafka is reachable.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// The source fails, and the binding shows why, once commits have failed for this long.
const COMMIT_FAILURE_TIMEOUT: Duration = Duration::from_secs(30);

/// The wait before the group is joined again to correct an offset, and how often that is tried without progress.
const REJOIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_REJOINS: u32 = 5;
/// A membership that lasted this long counts as progress.
const STABLE_AFTER: Duration = Duration::from_secs(30);

struct KafkaSource {
    settings: Settings,
    topics: Topics,
    /// The channels that the records are sent to, if Kafka is this broker.
    own_channels: Vec<String>,
    initial: Arc<Initial>,
    /// Set once an offset was invalid. Until then, assigning a partition does not need its leader.
    checks_range: bool,
    /// The connection that `open` made, until `run` takes it.
    connection: Option<(Consumer, Events)>,
}

impl KafkaSource {
    async fn open(settings: Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let topics = Topics::parse(values)?;
        let start = Start::parse(values.text("initial_offset"))?;
        let (consumer, events) = Consumer::connect(&settings).await?;
        let own_channels =
            own_cluster::shared_channels(&settings.local_channels, consumer.cluster_id().await?.as_deref());
        let initial = Arc::new(match (start, &settings.baseline) {
            (Some(start), _) => Initial::At(start),
            (None, Some(baseline)) => Initial::After(baseline.clone()),
            (None, None) => Initial::After(current_baseline(&consumer, &topics).await?),
        });

        let mut source = Self { settings, topics, own_channels, initial, checks_range: false, connection: None };
        let existing = source.existing_topics(&consumer).await?;
        if let Topics::Named(names) = &source.topics {
            for topic in names.iter().filter(|name| !existing.contains(*name)) {
                let binding = &*source.settings.binding;
                tracing::warn!(binding, topic, "Kafka topic does not exist; it will be consumed once it is created");
            }
        }
        source.connection = Some((consumer, events));
        Ok(source)
    }

    async fn existing_topics(&self, consumer: &Consumer) -> Result<BTreeSet<String>, Failure> {
        let topics = match &self.topics {
            Topics::Named(names) => consumer.topics(Some(names.clone())).await?,
            Topics::Matching(_) => {
                let mut topics = consumer.topics(None).await?;
                topics.retain(|topic| self.topics.contains(topic));
                topics
            }
        };
        own_cluster::check_source(&self.own_channels, &topics, self.settings.values.flag(DYNAMIC_MAPPING.name))?;
        Ok(topics)
    }

    /// Commits start offsets where the group has none, so that the library finds them.
    async fn prepare(&self, consumer: &Consumer, partitions: &[TopicPartition]) -> Result<(), Failure> {
        for topic in partitions.iter().map(|(topic, _)| topic).collect::<BTreeSet<_>>() {
            consumer.prepare_offsets(topic.clone(), Arc::clone(&self.initial), self.checks_range).await?;
        }
        Ok(())
    }

    /// Takes part in the group until something interrupts that.
    async fn consume(
        &mut self,
        consumer: &Consumer,
        events: &mut Events,
        assignment: &mut Assignment,
        sink: &Sink,
    ) -> Result<Infallible, Interruption> {
        let mut commit = interval(self.settings.values.milliseconds("commit_interval_ms"));
        let mut discovery = interval(DISCOVERY_INTERVAL);
        for ticker in [&mut commit, &mut discovery] {
            ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        let mut subscribed = BTreeSet::new();
        let mut failing_since = None;
        loop {
            tokio::select! {
                biased;
                interruption = assignment.interruption() => return Err(interruption),
                event = events.next() => {
                    self.handle(event, consumer, assignment).await?;
                    continue;
                }
                _ = discovery.tick() => {
                    let topics = self.existing_topics(consumer).await?;
                    if topics.is_empty() && matches!(self.topics, Topics::Named(_)) {
                        sink.report_failure(&Failure::setup("none of `topics` exists in Kafka; create them"));
                    } else {
                        sink.report_healthy();
                    }
                    if topics != subscribed {
                        consumer.subscribe(topics.clone()).await?;
                        subscribed = topics;
                    }
                }
                _ = commit.tick() => {
                    if !assignment.has_progress() {
                        continue;
                    }
                }
            }
            match assignment.commit().await {
                Ok(()) => failing_since = None,
                // Commits fail for a moment during a rebalance, or when the coordinator moves.
                Err(Interruption::Failed(error))
                    if failing_since.get_or_insert_with(Instant::now).elapsed() < COMMIT_FAILURE_TIMEOUT =>
                {
                    tracing::debug!(%error, "could not commit Kafka offsets; will retry");
                }
                Err(interruption) => return Err(interruption),
            }
        }
    }

    async fn handle(
        &mut self,
        event: Event,
        consumer: &Consumer,
        assignment: &mut Assignment,
    ) -> Result<(), Interruption> {
        match event {
            Event::Assigning(partitions, _proceed) => {
                self.prepare(consumer, &partitions).await?;
                let binding = &*self.settings.binding;
                tracing::info!(binding, partitions = partitions.len(), "consuming Kafka partitions");
                partitions.into_iter().try_for_each(|partition| assignment.add(partition))?;
            }
            Event::Revoking(partitions, _proceed) => assignment.remove(&partitions).await,
            Event::Interrupted(interruption) => return Err(interruption),
        }
        Ok(())
    }
}

/// Returns the baseline of a source that runs without a broker, and so remembers nothing from before its start.
async fn current_baseline(consumer: &Consumer, topics: &Topics) -> Result<Baseline, Failure> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();

    Ok(Baseline::new(u64::try_from(now.as_millis()).unwrap_or(u64::MAX), &consumer.identify(topics.clone()).await?))
}

#[async_trait]
impl Source for KafkaSource {
    fn item_rules(&self) -> ItemRules {
        record::ITEM_RULES
    }

    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        let values = &self.settings.values;
        let is_mapped = values.flag(DYNAMIC_MAPPING.name);
        let max_in_flight = values.count(MAX_INFLIGHT.name);
        let sink = if values.text("tombstones") == "skip" { record::skipping_tombstones(sink) } else { sink };
        let options = DeliveryOptions { sink, is_mapped, max_in_flight };
        let mut rejoins = 0;
        loop {
            let (consumer, mut events) = match self.connection.take() {
                Some(connection) => connection,
                None => Consumer::connect(&self.settings).await?,
            };
            let mut assignment = Assignment::new(consumer.clone(), options.clone());
            let joined_at = Instant::now();
            let ended =
                stop.run_until_cancelled(self.consume(&consumer, &mut events, &mut assignment, &options.sink)).await;
            assignment.remove(&assignment.partitions()).await;
            drop((assignment, consumer));
            events.closed().await;
            match ended {
                None => return Ok(()),
                Some(Err(Interruption::Failed(failure))) => return Err(failure),
                Some(Err(Interruption::InvalidOffset)) => self.checks_range = true,
            }
            rejoins = if joined_at.elapsed() < STABLE_AFTER { rejoins + 1 } else { 1 };
            if rejoins > MAX_REJOINS {
                return Err(Failure::unavailable("Kafka keeps rejecting the group's offsets"));
            }
            if stop.run_until_cancelled(tokio::time::sleep(REJOIN_BACKOFF)).await.is_none() {
                return Ok(());
            }
        }
    }
}
