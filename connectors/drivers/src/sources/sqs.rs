//! Consumes messages from an Amazon SQS queue.

use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, Item, KindInfo, Source, SourceKind, Values, check, field_list};
use serde_json::{Value, json};

use crate::cloud;
use crate::cloud::aws::attributes::TAG_PREFIX;
use crate::cloud::aws::{self, Client, SQS, credentials, text};
use crate::cloud::cause::Scope;
use crate::cloud::lease::{self, LeaseSource, LeasedQueue};
use crate::messaging::tags;

/// The `aws.sqs` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "aws.sqs",
        about: "Consumes messages from an Amazon SQS queue.",
        fields: &field_list![
            aws::REGION,
            ..credentials::FIELDS,
            aws::ENDPOINT,
            Field::text("queue", "the URL of the queue").required(),
            lease::BODY_FORMAT,
            Field::number("max_number_of_messages", 1, 10, "maximum number of messages in a batch").default("10"),
            lease::RECEIVERS,
            Field::number("wait_time_seconds", 0, 20, "how long a poll waits for messages").default("20"),
            Field::seconds(
                "visibility_timeout",
                0,
                43_200,
                "after how many seconds SQS delivers a message again if this broker fails; 0 means 30",
            )
            .default("30"),
            cloud::TIMEOUT,
        ],
        ignored: &["pull_delay", "pullDelay", "retries"],
        tested_with: aws::MOTO,
        notes: "A message is deleted from SQS once it is durable here, and until then its visibility timeout is \
             extended. A duplicate has the same id, `sqs:MESSAGE_ID`. Attributes become the tags `sqs.h.NAME`. The \
             messages of a FIFO group reach the target in order. With `on_error: requeue`, a rejected one returns \
             after five seconds, so later ones overtake it; `dead_letter` retries it in its position. The \
             credentials need `sqs:ReceiveMessage`, `sqs:DeleteMessage` and `sqs:ChangeMessageVisibility`.",
        example: "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret\n\
             queue: https://sqs.eu-west-1.amazonaws.com/123456789012/orders\nbody_format: raw",
        api_restriction: aws::api_restriction,
        ..KindInfo::DEFAULTS
    },
    on_error: lease::ON_ERROR,
    open: |settings| open(settings.values).boxed(),
};

const DEFAULT_VISIBILITY_TIMEOUT: Duration = Duration::from_secs(30);

struct SqsQueue {
    client: Client,
    values: Values,
}

async fn open(values: Values) -> Result<Box<dyn Source>, Failure> {
    let client = Client::new("sqs", &values, values.seconds("wait_time_seconds"))?;
    check::before_connecting()?;
    cloud::probed(client.call(SQS, "ListQueues", json!({"MaxResults": 1}), Scope::Probe).await)?;
    let lease = Some(values.seconds("visibility_timeout")).filter(|lease| !lease.is_zero());
    let queue = SqsQueue { client, values: values.clone() };
    Ok(LeaseSource::create(queue, lease.unwrap_or(DEFAULT_VISIBILITY_TIMEOUT), &values))
}

impl SqsQueue {
    async fn call(&self, action: &str, mut input: Value) -> Result<Value, Failure> {
        input["QueueUrl"] = self.values.text("queue").into();
        self.client.call(SQS, action, input, Scope::Binding).await.map_err(cloud::source_failure)
    }

    async fn settle(&self, action: &str, receipts: &[String], lease: Option<u64>) -> Result<(), Failure> {
        let entries = receipts.iter().map(|receipt| json!({"ReceiptHandle": receipt, "VisibilityTimeout": lease}));
        let input = json!({"Entries": aws::numbered(entries)});
        let output = self.call(action, input).await?;
        if let Some(failed) = output["Failed"].get(0) {
            let code = text(&failed["Code"]);
            let reason = text(&failed["Message"]);
            tracing::warn!(action, code, reason, "SQS rejected a receipt; its message may be delivered twice");
        }
        Ok(())
    }

    fn item(&self, message: &Value) -> Result<Item, Failure> {
        let id = text(&message["MessageId"]);
        let mut tags = vec![(format!("{TAG_PREFIX}.message_id"), id.to_owned())];
        let group = message["Attributes"]["MessageGroupId"].as_str();
        tags.extend(group.map(|group| (format!("{TAG_PREFIX}.message_group_id"), group.to_owned())));
        for (name, attribute) in message["MessageAttributes"].as_object().into_iter().flatten() {
            let value = match attribute["BinaryValue"].as_str() {
                Some(encoded) => STANDARD.decode(encoded).map_err(cloud::invalid_response)?,
                None => text(&attribute["StringValue"]).into(),
            };
            tags::push_header(&mut tags, TAG_PREFIX, name, 0, &value);
            if attribute["DataType"] != "String" {
                tags.push((format!("{TAG_PREFIX}.type.{name}"), text(&attribute["DataType"]).to_owned()));
            }
        }
        let metadata = json!({
            "message_id": id,
            "message_attributes": message["MessageAttributes"].to_string(),
            "attributes": message["Attributes"].to_string(),
            "receipt_handler": message["ReceiptHandle"],
        });
        let is_raw = self.values.text(lease::BODY_FORMAT.name) == "raw";
        let data = if is_raw { text(&message["Body"]).to_owned() } else { message.to_string() };
        Ok(Item {
            metadata: metadata.to_string(),
            data: data.into(),
            tags,
            id: Some(format!("sqs:{id}")),
            ..Item::default()
        })
    }
}

#[async_trait]
impl LeasedQueue for SqsQueue {
    async fn receive(&self, lease: Duration) -> Result<Vec<(Item, String)>, Failure> {
        let input = json!({
            "MaxNumberOfMessages": self.values.number("max_number_of_messages"),
            "WaitTimeSeconds": self.values.number("wait_time_seconds"),
            "VisibilityTimeout": lease.as_secs(),
            "AttributeNames": ["All"],
            "MessageAttributeNames": ["All"],
        });
        let output = self.call("ReceiveMessage", input).await?;
        let messages = output["Messages"].as_array().into_iter().flatten();
        messages.map(|message| Ok((self.item(message)?, text(&message["ReceiptHandle"]).to_owned()))).collect()
    }

    fn ordering_key(&self) -> fn(&Item) -> Option<String> {
        |item| item.tag(&format!("{TAG_PREFIX}.message_group_id"))
    }

    async fn acknowledge(&self, receipts: &[String]) -> Result<(), Failure> {
        self.settle("DeleteMessageBatch", receipts, None).await
    }

    async fn extend(&self, receipts: &[String], lease: Duration) -> Result<(), Failure> {
        self.settle("ChangeMessageVisibilityBatch", receipts, Some(lease.as_secs())).await
    }
}
