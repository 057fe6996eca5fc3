//! Consumes messages from ActiveMQ destinations.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, Item, KindInfo, OnError, Settings, Sink, Source, SourceKind, field_list};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::chosen_by::ChosenBy;
use crate::clients::stomp::{self, BODY_TYPE_TAG, Frame, StompClient};
use crate::messaging::feed::{self, Feed};
use crate::messaging::{DYNAMIC_MAPPING, MAX_INFLIGHT, tags, tls};

/// The `messaging.activemq` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "messaging.activemq",
        aliases: &["aws.amazonmq"],
        about: "Consumes messages from ActiveMQ queues and topics over STOMP.",
        fields: FIELDS,
        tested_with: "ActiveMQ Classic 6.3",
        notes: "A message is acknowledged once the target has confirmed it. Messages that were in flight when a \
             connection broke are redelivered. Messages published to a topic while the binding is not subscribed are \
             lost; to avoid that, have ActiveMQ copy them to a queue. The tag `activemq.body_type` marks a `TextMessage` \
             (`text`). A `MapMessage` (`map`) or `ObjectMessage` (`object`) arrives as JSON, for which ActiveMQ needs \
             the XStream and Jettison libraries; without them it stays in its queue and blocks it. Over STOMP, a \
             `StreamMessage` looks like an empty `TextMessage`, so both go to ActiveMQ's dead-letter queue; see \
             `empty_messages`.",
        example: "host: localhost:61613\nusername: user\npassword: password\ndestination: /queue/orders\n",
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Block, OnError::Skip, OnError::DeadLetter],
    open: |settings| async move { Ok(Box::new(ActiveMqSource::open(&settings).await?) as Box<dyn Source>) }.boxed(),
};

const FIELDS: &[Field] = &field_list![
    stomp::HOST,
    Field::text("destination", "the destination to consume, as /queue/NAME or /topic/NAME")
        .required()
        .example("/queue/orders"),
    DYNAMIC_MAPPING,
    Field::choice(
        "convert_to_json",
        &["auto", "always", "never"],
        "when to have ActiveMQ convert map and object messages, which otherwise arrive empty; `auto` starts at the \
         first empty message of a queue, and a topic needs `always`",
    )
    .default("auto"),
    Field::choice(
        "empty_messages",
        &["accept", "reject"],
        "what to do with a message that is a `StreamMessage` or an empty `TextMessage`; `reject` has ActiveMQ move it \
         with its content to its own dead-letter queue, and `accept` delivers it with an empty body. One that ActiveMQ \
         would discard instead is always accepted: it is not persistent, or comes from a topic or a dead-letter queue",
    )
    .default("reject"),
    MAX_INFLIGHT,
    stomp::USERNAME,
    stomp::PASSWORD,
    ..tls::FIELDS,
];

const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Headers that describe the delivery and are not part of the message.
const DELIVERY_HEADERS: &[&str] = &[
    "ack",
    "content-length",
    "content-type",
    "destination",
    "expires",
    "message-id",
    "persistent",
    "priority",
    "redelivered",
    "subscription",
    "timestamp",
    "transformation",
];

struct ActiveMqSource {
    settings: Settings,
    client: StompClient,
    messages: mpsc::Receiver<Frame>,
    conversion: Conversion,
    /// The receipt of an empty message that is yet to be nacked.
    rejected: Option<String>,
    has_warned_of_empty: bool,
}

/// Whether ActiveMQ converts map and object messages to JSON. It is not requested without need, because a broker that
/// lacks the libraries for it then delivers no message at all.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Conversion {
    Off,
    /// A message arrived whose content may be missing. It was not acknowledged.
    Needed,
    /// It was requested for that message, and nothing has arrived since.
    Requested,
    On,
}

impl ActiveMqSource {
    async fn open(settings: &Settings) -> Result<Self, Failure> {
        let is_always = settings.values.text("convert_to_json") == "always";
        Self::subscribe(settings.clone(), if is_always { Conversion::On } else { Conversion::Off }).await
    }

    async fn subscribe(settings: Settings, conversion: Conversion) -> Result<Self, Failure> {
        let values = &settings.values;
        let destination = values.text("destination");
        let max_in_flight = values.count(MAX_INFLIGHT.name);
        let (sender, messages) = mpsc::channel(max_in_flight);
        let client = StompClient::connect(&settings, sender).await?;
        let mut subscription = Frame::new("SUBSCRIBE")
            .with("id", 1)
            .with("destination", destination)
            .with("ack", "client-individual")
            .with("activemq.prefetchSize", max_in_flight);
        if conversion != Conversion::Off {
            subscription = subscription.with("transformation", "jms-json");
        }
        match tokio::time::timeout(SUBSCRIBE_TIMEOUT, client.send_with_receipt(subscription, ChosenBy::Binding)).await {
            Ok(subscribed) => subscribed.map_err(|failure| {
                failure.with_context(format_args!("cannot consume from the ActiveMQ destination `{destination}`"))
            })?,
            Err(_) => return Err(Failure::unavailable("ActiveMQ did not confirm the subscription in time")),
        }
        Ok(Self { settings, client, messages, conversion, rejected: None, has_warned_of_empty: false })
    }

    /// Returns whether a message must be fetched again with conversion. Without it, a map or object message looks like
    /// an empty text message.
    fn needs_conversion(&self, message: &Frame) -> bool {
        let values = &self.settings.values;
        if !may_lack_content(message) || self.conversion != Conversion::Off || values.text("convert_to_json") == "never"
        {
            return false;
        }
        let is_redelivered = message.header("destination").is_some_and(|name| name.starts_with("/queue/"));
        if !is_redelivered {
            let binding = &*self.settings.binding;
            tracing::warn!(
                binding,
                "empty message from an ActiveMQ topic; if it was a MapMessage, its content is lost: set \
                 `convert_to_json` to `always`, or to `never` to accept empty messages"
            );
        }
        is_redelivered
    }

    /// Returns whether to reject a message that no conversion can help.
    fn rejects_as_empty(&mut self, message: &Frame) -> bool {
        if !may_lack_content(message) {
            return false;
        }
        let binding = &*self.settings.binding;
        let id = message.header("message-id");
        let rejects = self.settings.values.text("empty_messages") == "reject" && survives_a_nack(message);
        if rejects {
            tracing::warn!(binding, id, "empty message or StreamMessage; sending it to ActiveMQ's dead-letter queue");
        } else if !std::mem::replace(&mut self.has_warned_of_empty, true) {
            tracing::warn!(binding, id, "empty message from ActiveMQ; if it was a StreamMessage, its content is lost");
        }
        rejects
    }

    fn item(&self, message: Frame) -> Item {
        let header = |name: &str| message.header(name).unwrap_or_default();
        let destination = header("destination");
        let metadata = json!({ "destination": destination, "content_type": header("content-type") });
        let mut message_tags = Vec::new();
        for name in ["destination", "content-type", "timestamp", "priority"] {
            if let Some(value) = message.header(name) {
                message_tags.push((format!("activemq.{name}"), value.to_owned()));
            }
        }
        let body_type = match header("transformation") {
            "jms-map-json" => Some("map"),
            "jms-object-json" => Some("object"),
            _ => message.header("content-length").is_none().then_some("text"),
        };
        message_tags.extend(body_type.map(|body_type| (BODY_TYPE_TAG.to_owned(), body_type.to_owned())));
        let headers = message.headers.iter().filter(|(name, _)| !DELIVERY_HEADERS.contains(&name.as_str()));
        tags::push_headers(
            &mut message_tags,
            "activemq",
            headers.map(|(name, value)| (name.as_str(), value.as_bytes())),
        );
        Item {
            metadata: metadata.to_string(),
            channel: if self.settings.values.flag(DYNAMIC_MAPPING.name) {
                destination.to_owned()
            } else {
                String::new()
            },
            id: message.header("message-id").map(|id| format!("activemq:{id}")),
            tags: message_tags,
            data: message.body,
        }
    }
}

/// Returns whether a message is empty and not a `BytesMessage`.
fn may_lack_content(message: &Frame) -> bool {
    message.body.is_empty() && message.header("content-length").is_none()
}

/// Returns whether ActiveMQ, with its default policy, keeps a nacked message as a dead letter. It never moves a message
/// from a dead-letter queue to the same queue.
fn survives_a_nack(message: &Frame) -> bool {
    let queue = message.header("destination").and_then(|name| name.strip_prefix("/queue/"));
    message.header("persistent") == Some("true") && queue.is_some_and(|name| !name.split('.').any(|part| part == "DLQ"))
}

impl Feed for ActiveMqSource {
    type Receipt = String;

    async fn next(&mut self) -> Result<(Item, String), Failure> {
        loop {
            if let Some(receipt) = &self.rejected {
                self.client.send(&Frame::new("NACK").with("id", receipt)).await?;
                self.rejected = None;
            }
            let message = self.messages.recv().await;
            let message = message.ok_or_else(|| self.client.close_reason())?;
            if self.needs_conversion(&message) {
                self.conversion = Conversion::Needed;
                return Err(Failure::unavailable("a message must be converted to JSON"));
            }
            if self.conversion == Conversion::Requested {
                self.conversion = Conversion::On;
            }
            let receipt = message.header("ack").or(message.header("message-id")).unwrap_or_default().to_owned();
            if !self.rejects_as_empty(&message) {
                return Ok((self.item(message), receipt));
            }
            self.rejected = Some(receipt);
        }
    }

    async fn settle(&mut self, receipt: String, outcome: Result<(), Failure>) -> Result<(), Failure> {
        // Do not nack, because ActiveMQ would dead-letter the message. An unacknowledged message is redelivered on the
        // next connection.
        outcome?;
        self.client.send(&Frame::new("ACK").with("id", receipt)).await
    }
}

#[async_trait]
impl Source for ActiveMqSource {
    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        let max_in_flight = self.settings.values.count(MAX_INFLIGHT.name);
        let explain = |failure: Failure| {
            failure.with_context(
                "the next message is empty or a MapMessage, and ActiveMQ did not convert it; add XStream and Jettison \
                 to ActiveMQ, or set `convert_to_json: never` to apply `empty_messages` to it",
            )
        };
        loop {
            let result = feed::run(self, max_in_flight, &sink, &stop).await;
            // Further deliveries must not block reading the receipt for DISCONNECT.
            self.messages.close();
            self.client.close().await;
            match self.conversion {
                Conversion::Needed if stop.is_cancelled() => return Ok(()),
                Conversion::Needed => {
                    *self = Self::subscribe(self.settings.clone(), Conversion::Requested).await.map_err(explain)?;
                }
                Conversion::Requested => return result.map_err(explain),
                Conversion::Off | Conversion::On => return result,
            }
        }
    }
}
