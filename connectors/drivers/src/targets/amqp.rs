//! Sends messages to any server that speaks AMQP 1.0.

use async_trait::async_trait;
use fe2o3_amqp::types::primitives::Timestamp;
use futures_util::FutureExt as _;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Target, TargetKind, Values, field_list,
};

use crate::chosen_by::ChosenBy;
use crate::clients::amqp::message::{self, AmqpMessage};
use crate::clients::amqp::publisher::Publisher;
use crate::clients::amqp::{self, Endpoint, TAG_PREFIX};
use crate::messaging::{CONFIRM_TIMEOUT_FIELD, body, tls};

/// The `messaging.amqp` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "messaging.amqp",
        about: "Sends messages to a broker over AMQP 1.0.",
        fields: &field_list![
            amqp::URL,
            amqp::USERNAME,
            amqp::PASSWORD,
            Field::text(
                "address",
                "the address for all messages; if unset, each request names one. A placeholder's value may contain \
                 only letters, digits, `-`, `_` and `.`",
            ),
            amqp::ADDRESS_TYPE,
            amqp::VIRTUAL_HOST,
            Field::flag("durable", "whether messages survive a restart of the server").default("true"),
            body::MODE,
            ..tls::FIELDS,
            CONFIRM_TIMEOUT_FIELD,
        ],
        tested_with: amqp::ARTEMIS,
        notes: "A message is confirmed once the server has accepted it. An address is a queue's name in ActiveMQ, and \
             `/queues/NAME` in RabbitMQ 4. Tags become application properties. A message that came from \
             the source of this kind gets its properties and their types back. A repeated request sends a duplicate.",
        example: "url: amqp://localhost:5672\nusername: user\npassword: password\naddress: orders",
        is_broker: true,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation { name: "", about: "sends `data` as one message", fields: REQUEST }],
    connect: |settings| async move { Ok(Box::new(Amqp::new(settings.values)?) as Box<dyn Target>) }.boxed(),
};

const REQUEST: &[Field] = &[
    Field::text("address", "the address").required(),
    Field::flag("durable", "whether the message survives a restart of the server; defaults to the binding's `durable`"),
    Field::number("priority", 0, 255, "its priority; the protocol's default is 4"),
    Field::text("message_id", "its id"),
    Field::text("correlation_id", "the id that correlates a reply with it"),
    Field::text("to", "its final destination"),
    Field::text("subject", "its subject"),
    Field::text("reply_to", "where to send the reply"),
    Field::text("content_type", "the media type of `data`"),
    Field::number("expiry_time", 0, 1 << 40, "when it expires, in seconds since the Unix epoch; 0 means never"),
    Field::text("group_id", "its group"),
    Field::number("group_sequence", 0, u32::MAX as i64, "its position in that group"),
    Field::text("reply_to_group_id", "the group for the reply"),
    Field::map("application_properties", "its application properties"),
];

struct Amqp {
    publisher: Publisher,
    address: Option<Template>,
    values: Values,
}

impl Amqp {
    fn new(values: Values) -> Result<Self, Failure> {
        let address = values.optional("address").map(Template::parse).transpose()?;
        let chosen_by = ChosenBy::of(&values, &["address"]);
        let timeout = values.seconds(CONFIRM_TIMEOUT_FIELD.name);
        let publisher = Publisher::new(Endpoint::read(&values)?, amqp::capabilities(&values), chosen_by, timeout);
        Ok(Self { publisher, address, values })
    }

    /// Returns the address and the message for a request.
    fn message(&self, mut request: Request) -> Result<(String, AmqpMessage), Failure> {
        if let Some(template) = &self.address {
            request = body::read(request, self.values.text(body::MODE.name))?.1;
            request.metadata.retain(|name, _| !name.eq_ignore_ascii_case("address"));
            request.metadata.insert("address".to_owned(), template.try_render(&request.message, &check_name)?);
        } else {
            request = body::read_addressed(request, self.values.text(body::MODE.name), "address")?.1;
        }
        let values = request.values(&[REQUEST])?;
        let mut tags = request.message.tags.clone();
        let properties = values.map("application_properties").into_iter();
        tags.extend(properties.map(|(name, value)| (format!("{TAG_PREFIX}.h.{name}.0"), value)));
        if !request.message.id.is_empty() {
            tags.entry(format!("{TAG_PREFIX}.message_id")).or_insert_with(|| request.message.id.clone());
        }
        let given = |name: &str| values.has(name).then(|| values.text(name));
        let mut message = message::from_tags(&request.data, &tags, TAG_PREFIX, given)?;
        message.header.get_or_insert_default().durable =
            if values.has("durable") { &values } else { &self.values }.flag("durable");
        let expiry = Some(values.number("expiry_time") * 1000).filter(|time| *time > 0);
        message.properties.get_or_insert_default().absolute_expiry_time = expiry.map(Timestamp::from_milliseconds);
        Ok((values.text("address").to_owned(), message))
    }
}

/// Each server has its own syntax for paths, wildcards and lists in an address, and none has an escape.
fn check_name(value: &str) -> Result<String, Failure> {
    if value.is_empty() || !value.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter)) {
        return Err(Failure::permanent(format_args!(
            "{value:?} cannot be part of `address`: a placeholder may add only letters, digits, `-`, `_` and `.`"
        )));
    }
    Ok(value.to_owned())
}

#[async_trait]
impl Target for Amqp {
    fn input_format(&self) -> InputFormat {
        body::input_format(&self.values, self.address.is_some())
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let (address, message) = self.message(request)?;
        self.publisher.send(&address, &message.into()).await?;
        Ok(Response::ok())
    }

    async fn probe(&self) -> Result<(), Failure> {
        let fixed = self.address.as_ref().filter(|template| template.parts().next().is_none());
        self.publisher.probe(fixed.map(Template::prefix)).await
    }

    async fn close(&self) {
        self.publisher.close().await;
    }
}
