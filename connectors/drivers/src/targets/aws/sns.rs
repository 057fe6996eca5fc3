//! Amazon SNS.

use kubemq_connectors::{Failure, Field, Operation, TargetKind, Values};
use serde_json::{Value, json};

use super::{Action, Batch, Table, about, connect, respond};
use crate::cloud::aws::attributes::{self, DEDUPLICATION_ID, GROUP_ID, SEND_TAGS};
use crate::cloud::aws::{self, Protocol};
use crate::cloud::operations::{Call, METADATA, METHOD, NEXT_TOKEN, operation, required};

/// The `aws.sns` target.
pub const KIND: TargetKind = TargetKind {
    about: about(
        "aws.sns",
        "Publishes to Amazon SNS, and manages its topics.",
        "With `method: send_message` in the binding, messages that are waiting are published to `topic` ten at a time \
         with `PublishBatch`. To keep their order, a batch ends before a message group occurs again. \
         A repeated request publishes a duplicate, which a FIFO topic drops.",
        "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret\nmethod: send_message\n\
         metadata: {topic: \"arn:aws:sns:eu-west-1:123456789012:orders\"}",
    ),
    operations: OPERATIONS,
    connect: |settings| match check_fifo(&settings.values) {
        Ok(()) => connect(&TABLE, &settings),
        Err(failure) => Box::pin(std::future::ready(Err(failure))),
    },
};

const TOPIC: Field = required("topic", "the topic's ARN");

const OPERATIONS: &[Operation] = &[
    operation("list_topics", "returns a page of topics", &[NEXT_TOKEN]),
    operation("list_subscriptions", "returns a page of subscriptions", &[NEXT_TOKEN]),
    operation("list_subscriptions_by_topic", "returns a page of a topic's subscriptions", &[TOPIC, NEXT_TOKEN]),
    operation("create_topic", "creates a topic; `data` may hold its attributes", &[required("topic", "its name")]),
    operation("delete_topic", "deletes a topic", &[TOPIC]),
    operation(
        "subscribe",
        "creates a subscription; `data` may hold its attributes",
        &[
            TOPIC,
            required("protocol", "the protocol, such as `sqs`"),
            Field::text("end_point", "where messages are delivered"),
            Field::flag("return_subscription", "whether to return the ARN before the subscription is confirmed"),
        ],
    ),
    operation(
        "send_message",
        "publishes `message`, with the attributes in `data` as `[{\"name\", \"data_type\", \"string_value\"}]`. \
         Without `message`, it publishes `data`",
        &[
            Field::text("topic", "the topic's ARN"),
            Field::text("target_arn", "in a request, instead of `topic`: the ARN of an endpoint"),
            Field::text("phone_number", "in a request, instead of `topic`: the recipient of an SMS"),
            Field::text("message", "the text"),
            Field::text("subject", "the subject of emails"),
            GROUP_ID,
            DEDUPLICATION_ID,
            SEND_TAGS,
        ],
    ),
];

static TABLE: Table = Table {
    service: "sns",
    protocol: Protocol::Query("2010-03-31"),
    operations: OPERATIONS,
    probe: "ListTopics",
    page_token: "NextToken",
    action,
    respond,
    batch: Some(Batch {
        method: "send_message",
        max_entries: 10,
        max_bytes: 256 << 10,
        destination: &["topic"],
        ordered_by: Some(GROUP_ID.name),
        entry,
        action: |call, entries| {
            let entries = aws::numbered(entries);
            ("PublishBatch", json!({"TopicArn": call.text("topic"), "PublishBatchRequestEntries": entries}))
        },
        results: |output, entries, scope| aws::results_by_number(output, entries.len(), scope),
    }),
};

/// SNS would reject every message with the same code as an invalid one.
fn check_fifo(values: &Values) -> Result<(), Failure> {
    let metadata = values.map(METADATA.name);
    let get = |field: Field| metadata.iter().find(|(name, value)| field.has_name(name) && !value.is_empty());
    let is_fifo = get(TOPIC).is_some_and(|(_, topic)| topic.ends_with(".fifo"));
    if values.text(METHOD.name).eq_ignore_ascii_case("send_message") && is_fifo && get(GROUP_ID).is_none() {
        return Err(Failure::permanent("`metadata`: a FIFO topic needs `message_group_id`, such as `{channel}`"));
    }
    Ok(())
}

fn action(call: &Call) -> Result<Action, Failure> {
    let topic = call.given("topic");
    let attributes = || {
        let entries = call.string_map()?.into_iter().map(|(key, value)| json!({"key": key, "value": value}));
        Ok::<Value, Failure>(entries.collect())
    };
    Ok(match call.method {
        "list_topics" => ("ListTopics", json!({})),
        "list_subscriptions" => ("ListSubscriptions", json!({})),
        "list_subscriptions_by_topic" => ("ListSubscriptionsByTopic", json!({"TopicArn": topic})),
        "create_topic" => ("CreateTopic", json!({"Name": topic, "Attributes.entry": attributes()?})),
        "delete_topic" => ("DeleteTopic", json!({"TopicArn": topic})),
        "subscribe" => {
            let input = json!({
                "TopicArn": topic,
                "Protocol": call.text("protocol"),
                "Endpoint": call.given("end_point"),
                "ReturnSubscriptionArn": call.values.flag("return_subscription"),
                "Attributes.entry": attributes()?,
            });
            ("Subscribe", input)
        }
        _ => {
            let target = call.given("target_arn");
            let phone = call.given("phone_number");
            if [topic, target, phone].iter().flatten().count() != 1 {
                return Err(Failure::permanent("set exactly one of `topic`, `target_arn` and `phone_number`"));
            }
            let mut input = entry(call)?;
            for (name, value) in [("TopicArn", topic), ("TargetArn", target), ("PhoneNumber", phone)] {
                input[name] = value.into();
            }
            ("Publish", input)
        }
    })
}

fn entry(call: &Call) -> Result<Value, Failure> {
    let mut attributes = serde_json::Map::new();
    match &call.message {
        Some(message) if call.values.flag(SEND_TAGS.name) => attributes = attributes::from_tags(&message.tags)?,
        None if call.values.has("message") => {
            for attribute in call.json::<Option<Vec<Value>>>("a JSON array of attributes")?.unwrap_or_default() {
                let name = aws::text(&attribute["name"]);
                let value = json!({"DataType": attribute["data_type"], "StringValue": attribute["string_value"]});
                if attributes.insert(name.to_owned(), value).is_some() {
                    return Err(Failure::permanent(format_args!("`data` has the attribute `{name}` twice")));
                }
            }
        }
        _ => {}
    }
    let text = call.given("message").map_or_else(|| call.utf8(), Ok)?;
    if text.is_empty() {
        return Err(Failure::permanent("`message` and `data` are empty, which SNS does not accept"));
    }
    let stored = call.message.as_deref().filter(|_| call.text("topic").ends_with(".fifo"));
    let id = call.given(DEDUPLICATION_ID.name).map(str::to_owned);
    let attributes: Value = attributes.into_iter().map(|(name, value)| json!({"Name": name, "Value": value})).collect();
    Ok(json!({
        "Message": text,
        "Subject": call.given("subject"),
        "MessageGroupId": call.given(GROUP_ID.name),
        "MessageDeduplicationId": id.or_else(|| stored.and_then(attributes::deduplication_id)),
        "MessageAttributes.entry": attributes,
    }))
}
