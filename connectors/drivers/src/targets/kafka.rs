//! Produces records to Kafka topics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target,
    TargetKind, field_list, isolation,
};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::chosen_by::ChosenBy;
use crate::clients::kafka;
use crate::clients::kafka::ordered::{OrderedProducer, Stopped};
use crate::clients::kafka::own_cluster;
use crate::clients::kafka::producer::{Mode, Position, Producer};
use crate::clients::kafka::record::{self, Header, Record};
use crate::messaging::body::{self, Form};
use crate::messaging::{CONFIRM_TIMEOUT_FIELD, tags};

/// The `messaging.kafka` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: kafka::KIND_NAME,
        aliases: &["aws.msk"],
        about: "Produces records to Kafka topics.",
        fields: FIELDS,
        tested_with: "Apache Kafka 4.4, and a stand-in for the IAM login of MSK",
        notes: "A message is confirmed once all in-sync replicas have it. Messages with the same key go to the same \
             partition and keep their order. Tags become headers, and a message that came from Kafka gets its \
             key, headers and timestamp back. The producer's own retries add no duplicates, but a request that is \
             repeated after `timeout_seconds` can.",
        example: "brokers: localhost:9092\ntopic: orders\nkey: \"{body.customer}\"\n",
        is_broker: true,
        api_restriction: crate::cloud::aws::api_restriction,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation {
        name: "",
        about: "produces `data` as one record, and returns its `partition` and `offset`",
        fields: REQUEST,
    }],
    connect: |settings| connect(settings).boxed(),
};

async fn connect(settings: Settings) -> Result<Box<dyn Target>, Failure> {
    if isolation::is_required() {
        let batches = isolation::Batches { strict: strict_batching(&settings), unordered: UNORDERED_BATCHING };
        return isolation::connect(kafka::KIND_NAME, settings, batches).await;
    }
    Ok(Box::new(Kafka::connect(&settings).await?))
}

const FIELDS: &[Field] = &field_list![
    kafka::config::BROKERS,
    Field::text("topic", "the topic, with placeholders such as {channel}").required().example("orders"),
    Field::text(
        "key",
        "the record key for messages that are not requests, with placeholders; defaults to the tag `kafka.key`",
    )
    .example("{body.customer}"),
    Field::choice(
        "partitioner",
        &["fnv1a", "murmur2"],
        "how a key selects its partition: `fnv1a` as in KubeMQ's own connector and Sarama, `murmur2` as in Java clients",
    )
    .default("fnv1a"),
    Field::choice("compression", &["none", "gzip", "snappy", "lz4", "zstd"], "how batches are compressed")
        .default("none"),
    Field::flag(
        "idempotent",
        "whether Kafka drops duplicated and outdated requests; before Kafka 2.8 it needs the permission IdempotentWrite",
    )
    .default("true"),
    body::MODE,
    ..kafka::config::SECURITY_FIELDS,
    CONFIRM_TIMEOUT_FIELD,
];

/// The metadata fields of a request.
const REQUEST: &[Field] = &[
    Field::text("key", "the record key, in base64"),
    Field::text("headers", "the record headers, as [{\"Key\": \"BASE64\", \"Value\": \"BASE64\"}]"),
];

/// Small, because the records of all batches in flight wait in the library, where their timeout is already running.
const UNORDERED_BATCHING: Batching = Batching { max_messages: 64, max_bytes: 64 << 10, ..Batching::WAITING };

/// A run is one record batch, so this stays well below a topic's usual limit of 1 MB.
const STRICT_BATCHING: Batching = Batching { max_bytes: 512 << 10, ..Batching::WAITING };

/// After this long, a strict batch starts no further request, so that its first records are confirmed.
const STRICT_BATCH_DURATION: Duration = Duration::from_millis(500);

/// Without idempotence, Kafka would store the records behind a rejected request.
fn strict_batching(settings: &Settings) -> Batching {
    if settings.values.flag("idempotent") { STRICT_BATCHING } else { Batching::NONE }
}

/// Kafka drops a delayed request only if the same producer has sent a later one. So the target does not change between
/// its two producers while the outcome of a request is unknown.
struct Kafka {
    settings: Settings,
    producer: Mutex<Arc<Producer>>,
    /// Whether Kafka has not confirmed the last single record of `producer`.
    has_unconfirmed_record: AtomicBool,
    /// For strict batches. A call takes it out, so that a cancellation drops it.
    ordered: Mutex<Option<OrderedProducer>>,
    chosen_by: ChosenBy,
    topic: Template,
    /// The channels that the messages come from, if Kafka is this broker.
    own_channels: Vec<String>,
    key: Option<Template>,
}

impl Kafka {
    async fn connect(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let topic = Template::parse(values.text("topic"))?;
        let key = values.optional("key").map(Template::parse).transpose()?;
        let producer = Producer::connect(settings, Mode::Independent).await?;
        let own_channels =
            own_cluster::shared_channels(&settings.local_channels, producer.cluster_id().await?.as_deref());
        own_cluster::check_target(&own_channels, values.text("topic"))?;
        let producer = Mutex::new(Arc::new(producer));
        Ok(Self {
            settings: settings.clone(),
            producer,
            has_unconfirmed_record: AtomicBool::new(false),
            ordered: Mutex::default(),
            chosen_by: ChosenBy::of(values, &["topic"]),
            topic,
            own_channels,
            key,
        })
    }

    async fn producer(&self) -> Result<Arc<Producer>, Failure> {
        let mut producer = self.producer.lock().await;
        if !producer.is_usable() {
            *producer = Arc::new(Box::pin(Producer::connect(&self.settings, Mode::Independent)).await?);
        }
        Ok(Arc::clone(&producer))
    }

    /// Waits for a run that has timed out earlier, and adds the positions of the records that it has stored to `stored`.
    /// The caller may send more only if there are none.
    async fn settle_last_run(&self, records: &[(String, Record)], stored: &mut Vec<Position>) -> Result<(), Failure> {
        let mut slot = self.ordered.lock().await;
        let Some(mut producer) = slot.take() else { return Ok(()) };

        let result = match producer.settle(records, stored).await {
            Err(Stopped::Rejected) => return Ok(()),
            Err(Stopped::Outage(failure)) if stored.is_empty() => Err(failure),
            Ok(()) | Err(Stopped::Outage(_)) => Ok(()),
        };
        *slot = Some(producer);
        result
    }

    /// Produces runs of records for a while, and adds the positions of the stored ones to `stored`.
    async fn send_runs(&self, records: &[(String, Record)], stored: &mut Vec<Position>) -> Result<(), Stopped> {
        let mut slot = self.ordered.lock().await;
        let mut producer = match slot.take().filter(OrderedProducer::is_usable) {
            Some(producer) => producer,
            None => {
                Box::pin(OrderedProducer::connect(&self.settings, self.chosen_by)).await.map_err(Stopped::Outage)?
            }
        };

        let started = Instant::now();
        let mut result = producer.send_run(records, stored).await;
        while result.is_ok() && stored.len() < records.len() && started.elapsed() < STRICT_BATCH_DURATION {
            result = producer.send_run(&records[stored.len()..], stored).await;
        }

        if !matches!(result, Err(Stopped::Rejected)) {
            *slot = Some(producer);
        }
        result
    }

    /// Produces some of the first records in order. The outcome has only the failure.
    async fn send_prefix(&self, records: &[(String, Record)], stored: &mut Vec<Position>) -> BatchOutcome {
        if let Err(failure) = self.settle_last_run(records, stored).await {
            return BatchOutcome::failed(failure);
        }
        if !stored.is_empty() {
            return BatchOutcome::default();
        }

        let singles = if self.has_unconfirmed_record.load(Ordering::Relaxed) {
            &records[..records.len().min(1)]
        } else {
            match self.send_runs(records, stored).await {
                Ok(()) => return BatchOutcome::default(),
                Err(Stopped::Outage(failure)) => return BatchOutcome::failed(failure),
                Err(Stopped::Rejected) => records,
            }
        };
        self.send_singly(singles, stored).await.err().map(BatchOutcome::first_failed).unwrap_or_default()
    }

    async fn send_one(&self, (topic, record): &(String, Record)) -> Result<Position, Failure> {
        let producer = self.producer().await?;

        self.has_unconfirmed_record.store(true, Ordering::Relaxed);
        let result = producer.send(topic, record, self.chosen_by).await;
        self.has_unconfirmed_record.store(result.is_err(), Ordering::Relaxed);
        result
    }

    /// Produces the records behind those in `stored` for a while, one at a time.
    async fn send_singly(&self, records: &[(String, Record)], stored: &mut Vec<Position>) -> Result<(), Failure> {
        let started = Instant::now();
        for record in &records[stored.len()..] {
            stored.push(self.send_one(record).await?);
            if started.elapsed() >= STRICT_BATCH_DURATION {
                break;
            }
        }
        Ok(())
    }

    /// Returns the topic and the record for a request.
    fn prepare(&self, request: Request) -> Result<(String, Record), Failure> {
        let topic = self.topic.render(&request.message, str::to_owned)?;
        kafka::validate_topic(&topic)?;
        own_cluster::check_target(&self.own_channels, &topic)?;
        Ok((topic, self.record(request)?))
    }

    fn record(&self, request: Request) -> Result<Record, Failure> {
        let (form, request) = body::read(request, self.settings.values.text(body::MODE.name))?;
        let mut record = record::from_tags(&request.message.tags, request.data.clone())?;
        if form == Form::Message {
            if let Some(key) = &self.key {
                record.key = Some(key.render(&request.message, str::to_owned)?.into());
            }
            return Ok(record);
        }
        let values = request.values(&[REQUEST])?;
        if let Some(key) = values.optional("key") {
            record.key = Some(tags::from_base64("key", key)?);
        }
        if let Some(headers) = values.optional("headers") {
            record.headers = read_headers(headers)?;
        }
        if request.data.is_empty() {
            // A request without data is a tombstone for its key.
            record.value = None;
        }
        Ok(record)
    }
}

fn response(position: Position) -> Response {
    Response::done().with_metadata("partition", position.partition).with_metadata("offset", position.offset)
}

fn read_headers(text: &str) -> Result<Vec<Header>, Failure> {
    let invalid = || Failure::permanent("`headers` must have the form [{\"Key\": \"BASE64\", \"Value\": \"BASE64\"}]");
    let Ok(Value::Array(headers)) = serde_json::from_str(text) else { return Err(invalid()) };
    let part = |header: &Value, name: &str| {
        let (_, value) = header.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        tags::from_base64(name, value.as_str()?).ok()
    };
    let header = |header: &Value| {
        let name = String::from_utf8(part(header, "key")?.to_vec()).ok()?;
        Some((name, part(header, "value")))
    };
    headers.iter().map(|value| header(value).ok_or_else(invalid)).collect()
}

#[async_trait]
impl Target for Kafka {
    fn input_format(&self) -> InputFormat {
        InputFormat::Messages
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let record = self.prepare(request)?;

        let mut stored = Vec::new();
        self.settle_last_run(std::slice::from_ref(&record), &mut stored).await?;
        match stored.pop() {
            Some(position) => Ok(response(position)),
            None => self.send_one(&record).await.map(response),
        }
    }

    fn strict_batching(&self) -> Batching {
        strict_batching(&self.settings)
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let records = match valid_prefix(requests, |request| self.prepare(request.clone())) {
            Ok(records) => records,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };

        let mut stored = Vec::with_capacity(records.len());
        let rest = self.send_prefix(&records, &mut stored).await;
        BatchOutcome { confirmed: stored.into_iter().map(response).collect(), ..rest }
    }

    fn unordered_batching(&self) -> Batching {
        UNORDERED_BATCHING
    }

    async fn execute_unordered(&self, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        let prepared: Vec<_> = requests.iter().map(|request| self.prepare(request.clone())).collect();
        let records: Vec<&(String, Record)> = prepared.iter().flatten().collect();
        let mut sent = match async { self.producer().await?.send_all(&records, self.chosen_by).await }.await {
            Ok(sent) => sent.into_iter(),
            Err(failure) => return vec![Err(failure); requests.len()],
        };
        // Only the valid requests were sent.
        let outcome = |prepared: Result<_, _>| prepared.err().map(Err).or_else(|| sent.next());
        prepared.into_iter().map_while(outcome).map(|outcome| outcome.map(response)).collect()
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.producer().await?.probe().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_parsed_in_the_kubemq_format() {
        let headers = read_headers(r#"[{"Key":"YQ==","Value":"MQ=="},{"key":"YQ==","value":"Mg=="}]"#).unwrap();
        assert_eq!(headers, [("a".to_owned(), Some("1".into())), ("a".to_owned(), Some("2".into()))]);
        for invalid in ["x", "{}", "[1]", r#"[{"Key":"?"}]"#] {
            assert!(read_headers(invalid).is_err(), "{invalid}");
        }
    }
}
