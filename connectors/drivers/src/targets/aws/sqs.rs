//! Sends messages to Amazon SQS queues.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Target, TargetKind,
    Values, field_list,
};
use serde_json::{Value, json};

use crate::cloud::aws::attributes::{self, DEDUPLICATION_ID, GROUP_ID, SEND_TAGS};
use crate::cloud::aws::{self, Client, SQS, credentials};
use crate::cloud::cause::Scope;
use crate::cloud::{self, batch};
use crate::messaging::body::{self, Form};

/// The `aws.sqs` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "aws.sqs",
        about: "Sends messages to Amazon SQS queues.",
        fields: &field_list![
            aws::REGION,
            ..credentials::FIELDS,
            aws::ENDPOINT,
            Field::text("queue", "the URL of the queue for all messages; if unset, each request names its queue")
                .aliases(&["default_queue"]),
            Field::seconds(
                "default_delay",
                0,
                900,
                "how long SQS delays a message, in seconds; defaults to 10 for a request, as in KubeMQ, and to the \
                 queue's own delay for a plain message",
            ),
            GROUP_ID,
            DEDUPLICATION_ID,
            SEND_TAGS,
            body::MODE,
            cloud::TIMEOUT,
        ],
        ignored: &["retries", "max_receive", "dead_letter"],
        tested_with: aws::MOTO,
        notes: "Messages that are waiting are sent ten at a time with `SendMessageBatch`. For a FIFO queue, a batch \
             ends before a message group occurs again, so use many groups for a high rate. A body must be text and not \
             empty. `queue` and the two FIFO ids may have placeholders. A repeated request sends a duplicate, which a \
             FIFO queue drops if it has the same deduplication id and arrives within five minutes.",
        example: "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret\n\
             queue: https://sqs.eu-west-1.amazonaws.com/123456789012/orders",
        api_restriction: aws::api_restriction,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation {
        name: "",
        about: "sends `data` as one message, and returns `event_id`",
        fields: REQUEST,
    }],
    connect: |settings| async move { Ok(Box::new(Sqs::new(settings.values)?) as Box<dyn Target>) }.boxed(),
};

const REQUEST: &[Field] = &[
    Field::text("queue", "the URL of the queue").required(),
    Field::seconds("delay", 0, 900, "how long SQS delays the message, in seconds"),
    Field::map("tags", "the message's attributes"),
    GROUP_ID,
    DEDUPLICATION_ID,
];

/// The delay that KubeMQ gives a request that states none, in seconds.
const REQUEST_DELAY: i64 = 10;
const MAX_BATCH_ENTRIES: usize = 10;
/// The limit that SQS had for many years, and that compatible services still have.
const MAX_BATCH_BYTES: usize = 256 << 10;

struct Sqs {
    client: Client,
    batches: batch::Batches,
    values: Values,
    scope: Scope,
    /// The settings with placeholders, which have the names of the request's fields.
    templates: Vec<(&'static str, Template)>,
}

impl Sqs {
    fn new(values: Values) -> Result<Self, Failure> {
        let mut templates = Vec::new();
        for name in ["queue", GROUP_ID.name, DEDUPLICATION_ID.name].into_iter().filter(|name| values.has(name)) {
            templates.push((name, Template::parse(values.text(name))?));
        }
        if values.text("queue").ends_with(".fifo") && !values.has(GROUP_ID.name) {
            return Err(Failure::permanent("a FIFO queue needs `message_group_id`, such as `{channel}`"));
        }
        let client = Client::new("sqs", &values, Duration::ZERO)?;
        let scope = Scope::of(&values, &["queue"]);
        Ok(Self { client, batches: Default::default(), values, scope, templates })
    }

    /// Returns the queue's URL and the entry for a request.
    fn entry(&self, request: &Request) -> Result<(String, Value), Failure> {
        let mode = self.values.text(body::MODE.name);
        let (form, mut request) = if self.values.has("queue") {
            body::read(request.clone(), mode)?
        } else {
            body::read_addressed(request.clone(), mode, "queue")?
        };
        if self.values.has("queue") {
            // As in KubeMQ, the binding's queue overrides all metadata.
            request.metadata.clear();
        }
        for (name, template) in &self.templates {
            request.metadata.insert((*name).to_owned(), template.render(&request.message, str::to_owned)?);
        }
        let values = request.values(&[REQUEST])?;
        let text = cloud::xml_text(&request.data, "SQS")?;
        if text.is_empty() {
            return Err(Failure::permanent("SQS does not accept an empty body"));
        }
        let mut tags = if self.values.flag(SEND_TAGS.name) { request.message.tags.clone() } else { Default::default() };
        tags.extend(values.map("tags"));
        let attributes = Some(attributes::from_tags(&tags)?).filter(|attributes| !attributes.is_empty());
        let mut entry = json!({
            "MessageBody": text,
            "MessageAttributes": attributes,
            "MessageGroupId": values.optional(GROUP_ID.name),
        });
        if values.text("queue").ends_with(".fifo") {
            let id = values.optional(DEDUPLICATION_ID.name).map(str::to_owned);
            entry["MessageDeduplicationId"] = id.or_else(|| attributes::deduplication_id(&request.message)).into();
        } else if values.has("delay") {
            entry["DelaySeconds"] = values.number("delay").into();
        } else if self.values.has("default_delay") {
            entry["DelaySeconds"] = self.values.number("default_delay").into();
        } else if form == Form::Request {
            entry["DelaySeconds"] = REQUEST_DELAY.into();
        }
        Ok((values.text("queue").to_owned(), entry))
    }
}

#[async_trait]
impl Target for Sqs {
    fn input_format(&self) -> InputFormat {
        body::input_format(&self.values, self.values.has("queue"))
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.execute_batch(&[request]).await.into_single()
    }

    fn batching(&self) -> Batching {
        Batching { max_messages: MAX_BATCH_ENTRIES, ..Batching::WAITING }
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let entries = match valid_prefix(requests, |request| self.entry(request)) {
            Ok(entries) => entries,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let Some((queue, _)) = entries.first() else { return BatchOutcome::default() };

        // Entries fail one by one, so a later one of the same FIFO group could overtake a failed one.
        let mut groups = BTreeSet::new();
        let may_join = |(other, entry): &&(String, Value)| {
            other == queue
                && (!queue.ends_with(".fifo") || groups.insert(aws::text(&entry["MessageGroupId"]).to_owned()))
        };
        let together = entries.iter().take(MAX_BATCH_ENTRIES).take_while(may_join).count();

        let size = |(_, entry): &(String, Value)| {
            aws::text(&entry["MessageBody"]).len() + entry["MessageAttributes"].to_string().len()
        };
        let count = batch::fitting(&entries[..together], MAX_BATCH_BYTES, size);
        let messages: Vec<_> = requests.iter().map(|request| &request.message).collect();
        self.batches
            .send(&entries[..count], &messages, |entries| async move {
                let numbered = aws::numbered(entries.iter().map(|(_, entry)| entry.clone()).collect::<Vec<_>>());
                let input = json!({"QueueUrl": queue, "Entries": numbered});
                let output = self.client.call(SQS, "SendMessageBatch", input, self.scope).await?;
                Ok(aws::results_by_number(&output, entries.len(), self.scope))
            })
            .await
    }

    async fn probe(&self) -> Result<(), Failure> {
        cloud::probed(self.client.call(SQS, "ListQueues", json!({"MaxResults": 1}), Scope::Probe).await)
    }
}
