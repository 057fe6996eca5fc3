//! Publishes to RabbitMQ exchanges and queues.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target, TargetKind, Values,
    field_list,
};
use lapin::BasicProperties;
use lapin::options::BasicPublishOptions;
use tokio::sync::Mutex;

use crate::chosen_by::ChosenBy;
use crate::clients::rabbitmq;
use crate::clients::rabbitmq::properties;
use crate::clients::rabbitmq::publisher::{Publication, Publisher};
use crate::messaging::{CONFIRM_TIMEOUT_FIELD, body, tls};

/// The `messaging.rabbitmq` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "messaging.rabbitmq",
        about: "Publishes to RabbitMQ exchanges and queues.",
        fields: FIELDS,
        tested_with: "RabbitMQ 3.10",
        notes: "A message is confirmed once RabbitMQ has it, on disk if the queue is durable. Without an exchange, \
             the queue must exist. An exchange discards messages that it cannot route to a queue, unless `mandatory` \
             is set. If a message chose a queue or exchange that is missing, that message fails; if the binding's only \
             destination is missing or full, the binding waits. Tags become headers. A repeated request publishes a duplicate, because \
             RabbitMQ does not deduplicate.",
        example: "url: amqp://guest:guest@localhost:5672/\nrouting_key: orders\n",
        is_broker: true,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation { name: "", about: "publishes `data`", fields: REQUEST }],
    connect: |settings| async move { Ok(Box::new(RabbitMq::connect(settings).await?) as Box<dyn Target>) }.boxed(),
};

const FIELDS: &[Field] = &field_list![
    rabbitmq::URL,
    Field::text(
        "exchange",
        "the exchange for all messages, with placeholders such as {channel}; if unset, messages go directly to a queue",
    )
    .aliases(&["default_exchange"]),
    Field::text("routing_key", "the routing key or queue for all messages; if unset, each request names its queue")
        .aliases(&["default_topic"])
        .example("orders.{tags.region}"),
    Field::flag("persistent", "whether messages survive a restart of RabbitMQ")
        .aliases(&["default_persistence"])
        .default("true"),
    MANDATORY,
    body::MODE,
    ..tls::FIELDS,
    CONFIRM_TIMEOUT_FIELD,
];

const MANDATORY: Field = Field::flag(
    "mandatory",
    "whether a message that reaches no queue fails; defaults to true without an exchange, and to false with one",
);

/// The metadata fields of a request.
const REQUEST: &[Field] = &[
    Field::text("queue", "the routing key, or the queue if there is no exchange").required(),
    Field::text("exchange", "the exchange"),
    MANDATORY,
    Field::flag("immediate", "not supported by RabbitMQ since version 3"),
    Field::number("delivery_mode", 0, 2, "2 makes the message survive a restart of RabbitMQ").default("1"),
    Field::number("priority", 0, 9, "the message priority").default("0"),
    Field::text("correlation_id", "the id that correlates a reply with this message"),
    Field::text("reply_to", "where to send the reply"),
    Field::number("expiry_seconds", 0, 2_147_483_647, "the message's TTL in RabbitMQ, in seconds"),
];

struct RabbitMq {
    settings: Settings,
    /// The configured exchange and routing key; `None` if each request names its own.
    route: Option<(Template, Template)>,
    publisher: Mutex<Arc<Publisher>>,
}

impl RabbitMq {
    async fn connect(settings: Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let route = if values.has("exchange") || values.has("routing_key") {
            Some((Template::parse(values.text("exchange"))?, Template::parse(values.text("routing_key"))?))
        } else {
            None
        };
        let publisher = Mutex::new(Arc::new(Publisher::connect(&settings).await?));
        Ok(Self { settings, route, publisher })
    }

    /// Runs an exchange with the server on an open connection, and gives that connection up if it times out.
    async fn within_timeout<F>(&self, exchange: impl FnOnce(Arc<Publisher>) -> F) -> Result<(), Failure>
    where
        F: Future<Output = Result<(), Failure>>,
    {
        let deadline = tokio::time::Instant::now() + self.settings.values.seconds(CONFIRM_TIMEOUT_FIELD.name);
        let timed_out = || Failure::unavailable("RabbitMQ did not respond in time");
        let publisher = tokio::time::timeout_at(deadline, self.publisher()).await.map_err(|_| timed_out())??;
        tokio::time::timeout_at(deadline, exchange(Arc::clone(&publisher))).await.unwrap_or_else(|_| {
            publisher.abandon();
            Err(timed_out())
        })
    }

    async fn publisher(&self) -> Result<Arc<Publisher>, Failure> {
        let mut publisher = self.publisher.lock().await;
        if !publisher.is_open() {
            *publisher = Arc::new(Publisher::connect(&self.settings).await?);
        }
        Ok(Arc::clone(&publisher))
    }

    /// Routes a message by the binding's settings.
    fn route_by_settings(&self, request: Request, route: &(Template, Template)) -> Result<Publication, Failure> {
        let values = &self.settings.values;
        let (_, request) = body::read(request, values.text(body::MODE.name))?;
        let write = |template: &Template| template.render(&request.message, str::to_owned);
        let exchange = write(&route.0)?;
        let routing_key = write(&route.1)?;
        let mut properties = properties::from_tags(&request.message.tags, &request.data)?;
        if properties.delivery_mode().is_none() {
            properties = properties.with_delivery_mode(if values.flag("persistent") { 2 } else { 1 });
        }
        publication(values, &exchange, &routing_key, properties, request.data)
    }
}

fn publication(
    values: &Values,
    exchange: &str,
    routing_key: &str,
    properties: BasicProperties,
    data: Bytes,
) -> Result<Publication, Failure> {
    let mandatory = if values.has(MANDATORY.name) { values.flag(MANDATORY.name) } else { exchange.is_empty() };
    Ok(Publication {
        exchange: rabbitmq::short_string("the exchange name", exchange)?,
        routing_key: rabbitmq::short_string("the routing key", routing_key)?,
        options: BasicPublishOptions { mandatory, ..BasicPublishOptions::default() },
        properties,
        data,
    })
}

/// Routes a message by its request's metadata.
fn route_by_request(request: Request) -> Result<Publication, Failure> {
    let values = request.values(&[REQUEST])?;
    if values.flag("immediate") {
        return Err(Failure::permanent("`immediate` is not supported by RabbitMQ since version 3: remove it"));
    }
    let mut properties = properties::from_tags(&request.message.tags, &request.data)?
        .with_delivery_mode(u8::try_from(values.number("delivery_mode")).unwrap_or(1))
        .with_priority(u8::try_from(values.number("priority")).unwrap_or(0));
    if properties.content_type().is_none() {
        properties = properties.with_content_type("text/plain".into());
    }
    if let Some(id) = values.optional("correlation_id") {
        properties = properties.with_correlation_id(rabbitmq::short_string("`correlation_id`", id)?);
    }
    if let Some(destination) = values.optional("reply_to") {
        properties = properties.with_reply_to(rabbitmq::short_string("`reply_to`", destination)?);
    }
    if values.has("expiry_seconds") {
        properties = properties.with_expiration((values.number("expiry_seconds") * 1000).to_string().into());
    }
    publication(&values, values.text("exchange"), values.text("queue"), properties, request.data)
}

#[async_trait]
impl Target for RabbitMq {
    fn input_format(&self) -> InputFormat {
        if self.route.is_some() || self.settings.values.text(body::MODE.name) == "raw" {
            InputFormat::Messages
        } else {
            InputFormat::Requests
        }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let publication = match &self.route {
            Some(route) => self.route_by_settings(request, route)?,
            None => {
                let mode = self.settings.values.text(body::MODE.name);
                route_by_request(body::read_addressed(request, mode, "queue")?.1)?
            }
        };
        let chosen_by = ChosenBy::of(&self.settings.values, &["exchange", "routing_key"]);
        self.within_timeout(|publisher| async move { publisher.publish(publication, chosen_by).await }).await?;
        Ok(Response::done().with_metadata("result", "ok"))
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.within_timeout(|publisher| async move { publisher.probe().await }).await
    }

    async fn close(&self) {
        self.publisher.lock().await.close().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(pairs: &[(&str, &str)]) -> Request {
        let metadata = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Request { metadata, ..Request::default() }
    }

    #[test]
    fn request_metadata_routes_the_message() {
        let sent =
            route_by_request(request(&[("queue", "q"), ("expiry_seconds", "2"), ("delivery_mode", "2")])).unwrap();
        assert_eq!((sent.exchange.as_str(), sent.routing_key.as_str()), ("", "q"));
        assert!(sent.options.mandatory, "a missing queue is a failure");
        assert_eq!(sent.properties.expiration().as_ref().unwrap().as_str(), "2000");
        assert_eq!(*sent.properties.delivery_mode(), Some(2));
        let sent = route_by_request(request(&[("queue", "k"), ("exchange", "news")])).unwrap();
        assert!(!sent.options.mandatory, "an exchange need not have a bound queue");
        assert!(sent.properties.expiration().is_none());
    }

    #[test]
    fn errors_name_the_invalid_request_field() {
        let error_for = |pairs: &[(&str, &str)]| route_by_request(request(pairs)).err().unwrap().to_string();
        assert_eq!(error_for(&[]), "`queue` is missing: the routing key, or the queue if there is no exchange");
        assert_eq!(error_for(&[("queue", "q"), ("priority", "10")]), "`priority: 10` is not between 0 and 9");
        assert!(error_for(&[("queue", "q"), ("immediate", "true")]).contains("immediate"));
        assert!(error_for(&[("queue", &"q".repeat(256))]).contains("255 bytes"));
    }
}
