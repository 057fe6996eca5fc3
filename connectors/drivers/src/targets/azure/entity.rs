//! Sends messages to a Service Bus entity or an event hub. The two differ only in their fields.

use async_trait::async_trait;
use bytes::Bytes;
use fe2o3_amqp::Sendable;
use fe2o3_amqp::types::messaging::message::__private::Serializable;
use fe2o3_amqp::types::messaging::{Body, Data, Message, MessageId, Properties};
use fe2o3_amqp::types::primitives::{SimpleValue, Value};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, InputFormat, Progress, Request, Response, Target, Values,
};
use serde_json::Value as Json;

use crate::chosen_by::ChosenBy;
use crate::clients::amqp::message::{self, AmqpMessage};
use crate::clients::amqp::namespace::Service;
use crate::clients::amqp::publisher::Publisher;
use crate::cloud;
use crate::messaging::body;

pub(super) const METHOD: Field = Field::choice(
    "method",
    &["send", "send_batch"],
    "`send` sends `data` as one message; `send_batch` sends each string of the JSON array in `data`",
)
.default("send");
pub(super) const PROPERTIES: Field = Field::text("properties", "the application properties, as a JSON object");
pub(super) const PARTITION_KEY: Field = Field::text("partition_key", "the key that selects the partition");

const PARTITION_KEY_ANNOTATION: &str = "x-opt-partition-key";
/// The format of a message whose data sections are whole messages.
const BATCH_FORMAT: u32 = 0x8001_3700;
/// The lowest tiers allow 256 KB, including the envelope.
const MAX_BATCH_BYTES: usize = 240_000;
/// The bytes that a data section adds to its content.
const SECTION_BYTES: usize = 8;

struct Entity {
    publisher: Publisher,
    address: String,
    tag_prefix: &'static str,
    fields: &'static [Field],
    /// The settings with placeholders, which have the names of the request's fields.
    templates: Vec<(&'static str, Template)>,
    body_mode: String,
}

/// Creates a target whose requests have these fields. `suffix` is the path from the entity to the address.
pub(super) fn target(
    service: &Service,
    fields: &'static [Field],
    suffix: &str,
    values: &Values,
) -> Result<Box<dyn Target>, Failure> {
    let (endpoint, entity) = service.read(values, "")?;
    let mut templates = Vec::new();
    for field in fields.iter().filter(|field| values.has(field.name)) {
        templates.push((field.name, Template::parse(values.text(field.name))?));
    }
    Ok(Box::new(Entity {
        publisher: Publisher::new(endpoint, None, ChosenBy::Binding, values.seconds(cloud::TIMEOUT.name)),
        address: format!("{entity}{suffix}"),
        tag_prefix: service.tag_prefix,
        fields,
        templates,
        body_mode: values.text(body::MODE.name).to_owned(),
    }))
}

impl Entity {
    /// Returns the messages of a request.
    fn messages(&self, request: &Request) -> Result<Vec<AmqpMessage>, Failure> {
        let (_, mut request) = body::read(request.clone(), &self.body_mode)?;
        for (name, template) in &self.templates {
            request.metadata.retain(|given, _| !given.eq_ignore_ascii_case(name));
            request.metadata.insert((*name).to_owned(), template.render(&request.message, str::to_owned)?);
        }
        let values = request.values(&[self.fields])?;
        if values.text(METHOD.name) == "send" {
            return Ok(vec![self.message(&request, &values, &request.data)?]);
        }
        let texts = kubemq_schema::json::parse::<Vec<String>>(&request.data).ok().filter(|texts| !texts.is_empty());
        let texts = texts.ok_or_else(|| Failure::permanent("`data` is not a JSON array with at least one string"))?;
        let numbered = |(index, text): (usize, String)| {
            let mut message = self.message(&request, &values, &text.into())?;
            // Duplicate detection would keep only one of several messages with the same id.
            if let Some(MessageId::String(id)) = &mut message.properties.get_or_insert_default().message_id {
                id.push_str(&format!("-{index}"));
            }
            Ok(message)
        };
        texts.into_iter().enumerate().map(numbered).collect()
    }

    fn message(&self, request: &Request, values: &Values, data: &Bytes) -> Result<AmqpMessage, Failure> {
        let given = |name: &str| {
            let name = match name {
                "subject" => "label",
                "group_id" => "session_id",
                other => other,
            };
            values.has(name).then(|| values.text(name))
        };
        let tags = &request.message.tags;
        let mut message = message::from_tags(data, tags, self.tag_prefix, given)?;
        let properties = message.properties.get_or_insert_default();
        if properties.message_id.is_none() {
            properties.message_id = Some(MessageId::String(cloud::stable_id(&request.message, "")?));
        }
        // Service Bus requires the key of a message in a session to be the session's id.
        let earlier_key = || tags.get(&format!("{}.partition_key", self.tag_prefix)).map(String::as_str);
        let key = given(PARTITION_KEY.name).or_else(|| earlier_key().filter(|_| given("session_id").is_none()));
        if let Some(key) = key {
            message.message_annotations.get_or_insert_default().insert(PARTITION_KEY_ANNOTATION.into(), key.into());
        }
        message.header.get_or_insert_default().ttl = given("time_to_live").and_then(|time| time.parse().ok());
        if let Some(json) = given(PROPERTIES.name) {
            let invalid = || Failure::permanent("`properties` is not a JSON object of strings, numbers and booleans");
            for (name, value) in serde_json::from_str::<serde_json::Map<_, _>>(json).map_err(|_| invalid())? {
                message.application_properties.get_or_insert_default().insert(name, scalar(value).ok_or_else(invalid)?);
            }
        }
        Ok(message)
    }

    /// Sends the first messages, as many as one batch can hold, and returns how many. The service stores all or none.
    async fn send_some(&self, messages: &[AmqpMessage]) -> Result<usize, Failure> {
        let Some(first) = messages.first() else { return Ok(0) };
        let mut sections = Vec::new();
        let mut bytes = 0;
        for message in messages.iter().take_while(|other| messages.len() > 1 && partition(other) == partition(first)) {
            let encoded = serde_amqp::to_vec(&Serializable(message)).map_err(Failure::permanent)?;
            bytes += encoded.len() + SECTION_BYTES;
            if bytes > MAX_BATCH_BYTES {
                break;
            }
            sections.push(encoded);
        }
        let count = sections.len().max(1);
        let sendable = if count == 1 { first.clone().into() } else { envelope(first, sections) };
        self.publisher.send(&self.address, &sendable).await.map(|()| count)
    }
}

fn scalar(value: Json) -> Option<SimpleValue> {
    match value {
        Json::Null => Some(SimpleValue::Null),
        Json::Bool(value) => Some(value.into()),
        Json::String(text) => Some(text.into()),
        Json::Number(number) => {
            let integer = number.as_i64().map(SimpleValue::Long).or_else(|| number.as_u64().map(SimpleValue::Ulong));
            integer.or_else(|| number.as_f64().map(SimpleValue::from))
        }
        Json::Array(_) | Json::Object(_) => None,
    }
}

/// Returns what all messages of a batch must share.
fn partition(message: &AmqpMessage) -> (Option<&Value>, Option<&String>) {
    let session = message.properties.as_ref().and_then(|properties| properties.group_id.as_ref());
    (message::annotation(message, PARTITION_KEY_ANNOTATION), session)
}

/// Wraps encoded messages. The service routes them by the envelope.
fn envelope(first: &AmqpMessage, sections: Vec<Vec<u8>>) -> Sendable<Body<Value>> {
    let Properties { message_id, group_id, .. } = first.properties.clone().unwrap_or_default();
    let message = Message::builder()
        .message_annotations(first.message_annotations.clone())
        .properties(Properties { message_id, group_id, ..Properties::default() })
        .body(Body::Data(sections.into_iter().map(Data::from).collect()))
        .build();
    Sendable { message, message_format: BATCH_FORMAT, settled: None }
}

#[async_trait]
impl Target for Entity {
    fn input_format(&self) -> InputFormat {
        InputFormat::Messages
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.resume(request, &mut Progress::default()).await
    }

    fn resume<'a>(&'a self, request: Request, progress: &'a mut Progress) -> BoxFuture<'a, Result<Response, Failure>> {
        async move {
            let messages = self.messages(&request)?;
            while progress.steps < messages.len() {
                progress.steps += self.send_some(&messages[progress.steps..]).await?;
            }
            Ok(Response::ok())
        }
        .boxed()
    }

    fn batching(&self) -> Batching {
        Batching { max_bytes: MAX_BATCH_BYTES, ..Batching::WAITING }
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let groups = match valid_prefix(requests, |request| self.messages(request)) {
            Ok(groups) => groups,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        // A request with several messages is sent alone.
        let singles: Vec<AmqpMessage> = groups.into_iter().take_while(|group| group.len() == 1).flatten().collect();
        if singles.is_empty() {
            return BatchOutcome::one_by_one(self, &requests[..requests.len().min(1)]).await;
        }
        match self.send_some(&singles).await {
            Ok(count) => BatchOutcome::confirmed(vec![Response::ok(); count]),
            // A partitioned entity with duplicate detection rejects batches. That is no outage.
            Err(failure) if failure.is_ambiguous() && requests.len() > 1 => {
                BatchOutcome::failed(Failure::retryable(failure))
            }
            Err(failure) => BatchOutcome::failed(failure),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.publisher.probe(Some(&self.address)).await
    }

    async fn close(&self) {
        self.publisher.close().await;
    }
}
