//! Consumes messages from a RabbitMQ queue.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_connectors::{
    Failure, FailureClass, Field, Item, KindInfo, OnError, Settings, Sink, Source, SourceKind, field_list, saved_value,
};
use kubemq_runtime::Clock;
use lapin::message::Delivery;
use lapin::options::{BasicAckOptions, BasicConsumeOptions, BasicNackOptions, BasicQosOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Acker, Channel, Connection, Consumer};
use serde_json::{Map, Value};
use tokio_util::sync::CancellationToken;

use crate::chosen_by::ChosenBy;
use crate::clients::rabbitmq;
use crate::clients::rabbitmq::properties::{self, STREAM_OFFSET};
use crate::messaging::checkpoint::Checkpoint;
use crate::messaging::feed::{self, Feed};
use crate::messaging::{DYNAMIC_MAPPING, MAX_INFLIGHT, REDELIVERY_DELAY, tls};

/// The `messaging.rabbitmq` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "messaging.rabbitmq",
        about: "Consumes messages from a RabbitMQ queue.",
        fields: FIELDS,
        ignored: &["auto_ack"],
        tested_with: "RabbitMQ 3.10",
        notes: "A message is acknowledged once the target has confirmed it. Messages that were in flight when a \
             connection broke are redelivered with the tag `rabbitmq.redelivered`. For a stream queue, the binding \
             saves its offset in this broker, and resumes there. A property that is not \
             UTF-8, such as a binary correlation id, arrives as the header `x-kubemq-base64-NAME`.",
        example: "url: amqp://guest:guest@localhost:5672/\nqueue: orders\n",
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Block, OnError::Requeue, OnError::Skip, OnError::DeadLetter],
    open: |settings| async move { Ok(Box::new(RabbitMqSource::open(&settings).await?) as Box<dyn Source>) }.boxed(),
};

const FIELDS: &[Field] = &field_list![
    rabbitmq::URL,
    Field::text("queue", "the queue, which must already exist").required().example("orders"),
    DYNAMIC_MAPPING,
    Field::text("consumer", "the consumer tag, which the server displays"),
    Field::flag("exclusive", "whether this is the queue's exclusive consumer"),
    Field::flag(
        "requeue_on_error",
        "whether a message that cannot be delivered stays in its queue; otherwise RabbitMQ dead-letters it, if that \
         is configured there; the binding's `on_error` takes precedence",
    )
    .default("true"),
    Field::choice("stream_start", &["next", "first"], "where to start in a stream queue if no offset is saved")
        .default("next"),
    MAX_INFLIGHT,
    ..tls::FIELDS,
];

/// Until a stream has an offset, its checkpoint is this prefix and the time of the first connection, in seconds.
const SAVED_TIME: &str = "time:";
/// How often the offset in a stream queue is saved while messages arrive.
const OFFSET_SAVE_INTERVAL: Duration = Duration::from_secs(1);

struct RabbitMqSource {
    connection: Connection,
    channel: Channel,
    messages: Consumer,
    stream: StreamProgress,
    is_mapped: bool,
    requeue_on_error: bool,
    on_error: OnError,
    max_in_flight: u16,
}

/// The progress in a stream queue. RabbitMQ ignores acknowledgements there and does not remember a consumer's offset.
struct StreamProgress {
    checkpoint: Checkpoint,
    /// The offset at which to resume, if it is not saved yet.
    unsaved: Option<i64>,
    saved_at: Option<Instant>,
    /// Set once a message has failed. The offset must not move past it.
    is_blocked: bool,
}

impl StreamProgress {
    async fn advance(&mut self, delivered: i64) {
        if !self.is_blocked {
            self.unsaved = Some(delivered.saturating_add(1));
            if self.saved_at.is_none_or(|time| time.elapsed() >= OFFSET_SAVE_INTERVAL) {
                self.save().await;
            }
        }
    }

    /// Records that a message failed, so that the next run starts with it.
    fn block_at(&mut self, failed: i64) {
        if !std::mem::replace(&mut self.is_blocked, true) {
            self.unsaved = Some(failed);
        }
    }

    async fn save(&mut self) {
        let Some(offset) = self.unsaved else { return };
        match self.checkpoint.save(&offset.to_string()).await {
            Ok(()) => self.unsaved = None,
            Err(error) => tracing::warn!(
                %error,
                "could not save the offset in a RabbitMQ stream; after a restart, messages will be repeated or missed"
            ),
        }
        self.saved_at = Some(Instant::now());
    }
}

fn classify(error: lapin::Error) -> Failure {
    rabbitmq::classify(&error, ChosenBy::Binding)
}

/// Starts consuming on a new channel. `start` applies only to a stream queue.
async fn consume(
    connection: &Connection,
    settings: &Settings,
    start: Option<AMQPValue>,
) -> Result<(Channel, Consumer), Failure> {
    let values = &settings.values;
    let channel = connection.create_channel().await.map_err(classify)?;
    let prefetch = u16::try_from(values.number(MAX_INFLIGHT.name)).unwrap_or(u16::MAX);
    channel.basic_qos(prefetch, BasicQosOptions::default()).await.map_err(classify)?;
    let queue = rabbitmq::short_string("`queue`", values.text("queue"))?;
    let tag = rabbitmq::short_string("`consumer`", values.text("consumer"))?;
    let options = BasicConsumeOptions { exclusive: values.flag("exclusive"), ..BasicConsumeOptions::default() };
    let mut arguments = FieldTable::default();
    if let Some(start) = start {
        arguments.insert(STREAM_OFFSET.into(), start);
    }
    let messages = channel.basic_consume(queue, tag, options, arguments).await.map_err(|error| {
        classify(error).with_context(format_args!("cannot consume from the RabbitMQ queue `{}`", values.text("queue")))
    })?;
    Ok((channel, messages))
}

impl RabbitMqSource {
    async fn open(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let url = rabbitmq::url(settings)?;
        let address = format!("{}:{}/{}", url.authority.host, url.authority.port, url.vhost);
        let checkpoint = Checkpoint::new(settings, &address, values.text("queue"));
        let saved = checkpoint.load().await?;
        let from_first = (values.text("stream_start") == "first").then(|| AMQPValue::LongString("first".into()));
        let start = match saved.as_deref().map(|saved| (saved, saved.strip_prefix(SAVED_TIME))) {
            Some((offset, None)) => Some(AMQPValue::LongLongInt(saved_value::parse(offset)?)),
            Some((_, Some(time))) if from_first.is_none() => Some(AMQPValue::Timestamp(saved_value::parse(time)?)),
            _ => from_first,
        };

        let connection = rabbitmq::connect(settings).await?;
        let connected_at = Clock::real().wall().0 / 1_000_000_000;
        let has_start = start.is_some();
        let (channel, messages) = match consume(&connection, settings, start).await {
            // Other types of queues may reject the argument as a failed precondition.
            Err(failure) if has_start && failure.class() == FailureClass::Retryable => {
                consume(&connection, settings, None).await?
            }
            consuming => consuming?,
        };

        // Otherwise a restart before the first message of a stream would skip those sent meanwhile.
        if !has_start {
            checkpoint.save(&format!("{SAVED_TIME}{connected_at}")).await?;
        }

        Ok(Self {
            connection,
            channel,
            messages,
            stream: StreamProgress { checkpoint, unsaved: None, saved_at: None, is_blocked: false },
            is_mapped: values.flag(DYNAMIC_MAPPING.name),
            requeue_on_error: values.flag("requeue_on_error"),
            on_error: settings.on_error,
            max_in_flight: u16::try_from(values.number(MAX_INFLIGHT.name)).unwrap_or(u16::MAX),
        })
    }

    fn item(&self, delivery: Delivery) -> Result<Item, Failure> {
        let exchange = delivery.exchange.as_str();
        let key = delivery.routing_key.as_str();
        let channel = match (self.is_mapped, exchange) {
            (false, _) => String::new(),
            (true, "") => key.to_owned(),
            (true, _) => format!("{exchange}.{key}"),
        };
        let properties = properties::property_strings(&delivery.properties);
        let delivery_info = [
            ("consumer_tag", self.messages.tag().to_string()),
            ("delivery_tag", delivery.delivery_tag.to_string()),
            ("redelivered", delivery.redelivered.to_string()),
            ("exchange", exchange.to_owned()),
            ("routing_key", key.to_owned()),
        ];
        let mut metadata: Map<String, Value> = properties
            .iter()
            .chain(&delivery_info)
            .map(|(name, value)| ((*name).to_owned(), value.as_str().into()))
            .collect();

        let converted = properties::from_lapin(&delivery.properties)?;
        if let Some(headers) = &converted.headers {
            metadata.insert("headers".into(), headers.to_json().to_string().into());
        }

        let mut tags: Vec<(String, String)> = properties::to_tags(exchange, key, converted).into_iter().collect();
        tags.extend(delivery.redelivered.then(|| ("rabbitmq.redelivered".to_owned(), "true".to_owned())));

        let id = delivery.properties.message_id().as_ref().map(|id| format!("rabbitmq:{id}"));
        Ok(Item { metadata: Value::Object(metadata).to_string(), data: delivery.data.into(), channel, tags, id })
    }
}

impl Feed for RabbitMqSource {
    /// The second part is the message's offset, if the queue is a stream.
    type Receipt = (Acker, Option<i64>);

    async fn next(&mut self) -> Result<(Item, Self::Receipt), Failure> {
        match self.messages.next().await {
            Some(Ok(delivery)) => {
                let headers = delivery.properties.headers().as_ref();
                let offset = headers.and_then(|headers| headers.inner().get(STREAM_OFFSET)?.as_long_long_int());
                let acker = delivery.acker.clone();
                Ok((self.item(delivery)?, (acker, offset)))
            }
            Some(Err(error)) => Err(classify(error).with_context("cannot receive from RabbitMQ")),
            None => Err(Failure::unavailable("RabbitMQ cancelled the consumer; its queue may have been deleted")),
        }
    }

    async fn settle(&mut self, (acker, offset): Self::Receipt, outcome: Result<(), Failure>) -> Result<(), Failure> {
        match (offset, &outcome) {
            (Some(offset), Ok(())) => self.stream.advance(offset).await,
            (Some(offset), Err(_)) => {
                // A stream can neither requeue nor dead-letter.
                self.stream.block_at(offset);
                return outcome;
            }
            (None, _) => {}
        }
        if self.on_error == OnError::Requeue
            && outcome.as_ref().is_err_and(|failure| failure.class() != FailureClass::Unavailable)
        {
            // Delay the nack, or the message would be redelivered immediately. The prefetch limit bounds these tasks,
            // and closing the connection requeues their messages anyway.
            tokio::spawn(async move {
                tokio::time::sleep(REDELIVERY_DELAY).await;
                if let Err(error) = acker.nack(BasicNackOptions { requeue: true, multiple: false }).await {
                    tracing::debug!(%error, "could not nack a RabbitMQ message; it is requeued when the connection closes");
                }
            });
            return Ok(());
        }
        // Always requeue if this broker is unavailable, because the message is not at fault.
        let requeue = outcome
            .as_ref()
            .is_err_and(|failure| self.requeue_on_error || failure.class() == FailureClass::Unavailable);
        let sent = match &outcome {
            Ok(()) => acker.ack(BasicAckOptions::default()).await,
            Err(_) => acker.nack(BasicNackOptions { requeue, multiple: false }).await,
        };
        sent.map_err(|error| classify(error).with_context("cannot acknowledge the message to RabbitMQ"))?;
        if requeue { outcome } else { Ok(()) }
    }
}

#[async_trait]
impl Source for RabbitMqSource {
    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        let max_in_flight = usize::from(self.max_in_flight);
        let result = feed::run(self, max_in_flight, &sink, &stop).await;
        self.stream.save().await;
        // Prefetched messages return to their position in the queue.
        rabbitmq::disconnect(&self.connection, Some(&self.channel)).await;
        result
    }
}
