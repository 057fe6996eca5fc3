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
        notes: "A message is confirmed once a queue has it, on disk if that queue is durable. If a message chose a \
             destination that is missing or leads to no queue, that message fails; if the binding's only destination \
             is missing, full or without a queue, the binding waits. Tags become headers. A repeated request publishes \
             a duplicate, because RabbitMQ does not deduplicate.",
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
    Field::flag("mandatory", "whether a message must reach a queue; with `false`, RabbitMQ discards one that does not")
        .default("true"),
    body::MODE,
    ..tls::FIELDS,
    CONFIRM_TIMEOUT_FIELD,
];

/// The metadata fields of a request.
const REQUEST: &[Field] = &[
    Field::text("queue", "the routing key, or the queue if there is no exchange").required(),
    Field::text("exchange", "the exchange"),
    Field::flag("mandatory", "whether the message must reach a queue; defaults to the binding's `mandatory`"),
    Field::flag("immediate", "not supported by RabbitMQ since version 3"),
    Field::number(
        "delivery_mode",
        0,
        2,
        "2 makes the message survive a restart of RabbitMQ; by default the binding's `persistent` decides",
    ),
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
        let properties = message_properties(&request, values)?;
        publication(values.flag("mandatory"), &exchange, &routing_key, properties, request.data)
    }
}

/// Returns the properties in a message's tags. Unless they have a delivery mode, the binding's settings decide it.
fn message_properties(request: &Request, settings: &Values) -> Result<BasicProperties, Failure> {
    let properties = properties::from_tags(&request.message.tags, &request.data)?;
    let delivery_mode = properties.delivery_mode().unwrap_or(if settings.flag("persistent") { 2 } else { 1 });

    Ok(properties.with_delivery_mode(delivery_mode))
}

fn publication(
    mandatory: bool,
    exchange: &str,
    routing_key: &str,
    properties: BasicProperties,
    data: Bytes,
) -> Result<Publication, Failure> {
    Ok(Publication {
        exchange: rabbitmq::short_string("the exchange name", exchange)?,
        routing_key: rabbitmq::short_string("the routing key", routing_key)?,
        options: BasicPublishOptions { mandatory, ..BasicPublishOptions::default() },
        properties,
        data,
    })
}

/// Routes a message by its request's metadata.
fn route_by_request(request: Request, settings: &Values) -> Result<Publication, Failure> {
    let values = request.values(&[REQUEST])?;
    if values.flag("immediate") {
        return Err(Failure::permanent("`immediate` is not supported by RabbitMQ since version 3: remove it"));
    }
    let mut properties =
        message_properties(&request, settings)?.with_priority(u8::try_from(values.number("priority")).unwrap_or(0));
    if let Ok(delivery_mode) = values.text("delivery_mode").parse() {
        properties = properties.with_delivery_mode(delivery_mode);
    }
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

    let mandatory = if values.has("mandatory") { &values } else { settings }.flag("mandatory");
    publication(mandatory, values.text("exchange"), values.text("queue"), properties, request.data)
}

#[async_trait]
impl Target for RabbitMq {
    fn input_format(&self) -> InputFormat {
        body::input_format(&self.settings.values, self.route.is_some())
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let publication = match &self.route {
            Some(route) => self.route_by_settings(request, route)?,
            None => {
                let mode = self.settings.values.text(body::MODE.name);
                route_by_request(body::read_addressed(request, mode, "queue")?.1, &self.settings.values)?
            }
        };
        let chosen_by = ChosenBy::of(&self.settings.values, &["exchange", "routing_key"]);
        self.within_timeout(|publisher| async move { publisher.publish(publication, chosen_by).await }).await?;
        Ok(Response::ok())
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

    fn route(settings: &[(&str, &str)], metadata: &[(&str, &str)]) -> Result<Publication, Failure> {
        let settings = Values::check(&[FIELDS], settings.iter().copied().chain([("url", "amqp://localhost")]))?;
        let metadata = metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        route_by_request(Request { metadata, ..Request::default() }, &settings)
    }

    #[test]
    fn request_metadata_routes_the_message() {
        let sent = route(&[], &[("queue", "q"), ("expiry_seconds", "2")]).unwrap();
        assert_eq!((sent.exchange.as_str(), sent.routing_key.as_str()), ("", "q"));
        assert_eq!(sent.properties.expiration().as_ref().unwrap().as_str(), "2000");
        assert!(route(&[], &[("queue", "k")]).unwrap().properties.expiration().is_none());
    }

    #[test]
    fn request_is_persistent_and_mandatory_unless_it_or_the_binding_opts_out() {
        let guarantees = |settings: &[(&str, &str)], metadata: &[(&str, &str)]| {
            let sent = route(settings, &[&[("queue", "k"), ("exchange", "news")], metadata].concat()).unwrap();
            (sent.properties.delivery_mode().unwrap(), sent.options.mandatory)
        };
        let relaxed = [("persistent", "false"), ("mandatory", "false")];

        assert_eq!(guarantees(&[], &[]), (2, true));
        assert_eq!(guarantees(&relaxed, &[]), (1, false));
        assert_eq!(guarantees(&[], &[("delivery_mode", "1"), ("mandatory", "false")]), (1, false));
        assert_eq!(guarantees(&relaxed, &[("delivery_mode", "2"), ("mandatory", "true")]), (2, true));
    }

    #[test]
    fn errors_name_the_invalid_request_field() {
        let error_for = |pairs: &[(&str, &str)]| route(&[], pairs).err().unwrap().to_string();
        assert_eq!(error_for(&[]), "`queue` is missing: the routing key, or the queue if there is no exchange");
        assert_eq!(error_for(&[("queue", "q"), ("priority", "10")]), "`priority: 10` is not between 0 and 9");
        assert!(error_for(&[("queue", "q"), ("immediate", "true")]).contains("immediate"));
        assert!(error_for(&[("queue", &"q".repeat(256))]).contains("255 bytes"));
    }
}
