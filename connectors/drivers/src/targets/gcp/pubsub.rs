//! Publishes messages to Google Pub/Sub topics.

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Target, TargetKind,
    Values,
};
use prost::Message as _;

use crate::cloud::cause::Scope;
use crate::cloud::gcp::grpc::{Client, Route};
use crate::cloud::gcp::pubsub::{self, PublishRequest, PublishResponse, PubsubMessage};
use crate::cloud::{self, batch, gcp};
use crate::messaging::{body, tags};

/// The `gcp.pubsub` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.pubsub",
        about: "Publishes messages to Google Pub/Sub topics.",
        fields: &[
            gcp::PROJECT,
            gcp::CREDENTIALS,
            gcp::ENDPOINT,
            Field::text(
                "topic_id",
                "the id or full name of the topic for all messages, with placeholders; if unset, each request names one",
            ),
            Field::text("ordering_key", "the key within which Pub/Sub keeps the order, with placeholders"),
            body::MODE,
            cloud::TIMEOUT,
        ],
        ignored: &["retries"],
        tested_with: pubsub::TESTED_WITH,
        notes: "Messages that are waiting are published with one call, as long as their topic and ordering key are the \
             same. Tags become attributes, except those that start with `goog`, which Pub/Sub reserves. \
             A repeated request publishes a duplicate.",
        example: "project_id: shop\nendpoint: http://localhost:8085\ntopic_id: orders",
        is_broker: true,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation { name: "", about: "publishes `data`, and returns `event_id`", fields: REQUEST }],
    connect: |settings| async move { Ok(Box::new(Publisher::new(settings.values)?) as Box<dyn Target>) }.boxed(),
};

const REQUEST: &[Field] = &[
    Field::text("topic_id", "the topic").required(),
    Field::map("tags", "the message's attributes"),
    Field::text("ordering_key", "the key within which Pub/Sub keeps the order"),
];

/// The service allows 10 MB, including the framing.
const MAX_BATCH_BYTES: usize = 9_000_000;

struct Publisher {
    client: Client,
    values: Values,
    /// The settings with placeholders, which have the names of the request's fields.
    templates: Vec<(&'static str, Template)>,
}

impl Publisher {
    fn new(values: Values) -> Result<Self, Failure> {
        let mut templates = Vec::new();
        for name in ["topic_id", "ordering_key"].into_iter().filter(|name| values.has(name)) {
            templates.push((name, Template::parse(values.text(name))?));
        }
        Ok(Self { client: Client::new("pubsub", &values)?, values, templates })
    }

    /// Returns the topic's id and the message for a request.
    fn message(&self, request: &Request) -> Result<(String, PubsubMessage), Failure> {
        let mode = self.values.text(body::MODE.name);
        let (_, mut request) = if self.values.has("topic_id") {
            body::read(request.clone(), mode)?
        } else {
            body::read_addressed(request.clone(), mode, "topic_id")?
        };
        for (name, template) in &self.templates {
            request.metadata.retain(|given, _| !given.eq_ignore_ascii_case(name));
            request.metadata.insert((*name).to_owned(), template.render(&request.message, str::to_owned)?);
        }
        let values = request.values(&[REQUEST])?;
        let mut attributes = values.map("tags");
        let headers = tags::headers(&request.message.tags, pubsub::TAG_PREFIX)?;
        // Pub/Sub adds attributes with this prefix, but does not accept them.
        for (name, value) in headers.into_iter().filter(|(name, _)| !name.starts_with("goog")) {
            let invalid = |_| Failure::permanent(format_args!("the attribute `{name}` is not valid UTF-8"));
            let value = String::from_utf8(value.into()).map_err(invalid)?;
            attributes.entry(name).or_insert(value);
        }
        let ordering_key = values.text("ordering_key").to_owned();
        let message = PubsubMessage { data: request.data, attributes, ordering_key, ..PubsubMessage::default() };
        Ok((values.text("topic_id").to_owned(), message))
    }
}

#[async_trait]
impl Target for Publisher {
    fn input_format(&self) -> InputFormat {
        body::input_format(&self.values, self.values.has("topic_id"))
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.execute_batch(&[request]).await.into_single()
    }

    fn batching(&self) -> Batching {
        Batching::WAITING
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let mut entries = match valid_prefix(requests, |request| self.message(request)) {
            Ok(entries) => entries,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let Some((topic, first)) = entries.first() else { return BatchOutcome::default() };
        let is_alike =
            |(id, message): &&(String, PubsubMessage)| id == topic && message.ordering_key == first.ordering_key;
        let together = &entries[..entries.iter().take_while(is_alike).count()];
        let count = batch::fitting(together, MAX_BATCH_BYTES, |(_, message)| message.encoded_len());
        let topic = pubsub::name(&self.values, "topics", self.values.text("topic_id"), topic);
        let messages = entries.drain(..count).map(|(_, message)| message).collect();
        let scope = Scope::of(&self.values, &["topic_id"]);
        let route = Route { path: "/google.pubsub.v1.Publisher/Publish", resource: ("topic", &topic), scope };
        match self.client.call::<_, PublishResponse>(route, PublishRequest { topic: topic.clone(), messages }).await {
            Ok(PublishResponse { message_ids }) if message_ids.len() == count => BatchOutcome::confirmed(
                message_ids.iter().map(|id| Response::done().with_metadata("event_id", id)).collect(),
            ),
            Ok(_) => BatchOutcome::failed(cloud::invalid_response("it does not have an id for each message")),
            Err(failure) => BatchOutcome::failed(failure),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        pubsub::probe(&self.client, &self.values).await
    }
}
