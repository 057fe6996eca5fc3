//! Turns a message into the input of a program, and its outputs into messages.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::budget::{self, Exceeded, MAX_OUTPUTS};
use super::json;
use super::program::Program;
use super::value::{Error, MEMBER_BYTES, Members, Nested, Outcome, Value, excerpt};
use crate::request::PARTITION_TAG;
use crate::template::record_time;
use crate::{Message, path};

/// How much of an error's text is reported.
const MAX_ERROR_BYTES: usize = 512;
/// How the tags end that hold a message's id in another broker, which keeps only the first message with that id.
const ID_TAG_SUFFIXES: [&str; 3] = [".message_id", "Nats-Msg-Id", "_AMQ_DUPL_ID"];

/// Runs a program on a message. Call this within a budget.
pub(super) fn transform(program: &Program, source: &Message) -> Result<Vec<Message>, String> {
    let body = json::parse(&source.body).unwrap_or_else(|| Value::String(source.body.clone()));
    let mut outputs = Vec::new();
    let mut emit = |output| {
        if outputs.len() == MAX_OUTPUTS {
            budget::abort(Exceeded::Outputs);
        }
        let message = Message { has_typed_values: program.calls_debezium, ..message(source, &body, &output)? };
        // Outputs may share one body here, but not on their way to the target.
        budget::allocate(size_of::<Message>() + if outputs.is_empty() { 0 } else { message.body.len() });
        outputs.push(message);
        Ok(())
    };
    program.run(input(source, body.clone()), &mut emit).map_err(describe)?;

    if outputs.len() > 1 {
        for (index, output) in outputs.iter_mut().enumerate() {
            output.output_number = index + 1;
            number_ids(output, source, index + 1);
        }
    }
    Ok(outputs)
}

/// Appends a number to each id that an output still shares with its message.
fn number_ids(output: &mut Message, source: &Message, number: usize) {
    let append = |id: &mut String, original: Option<&String>| {
        if !id.is_empty() && original == Some(&*id) {
            *id = format!("{id}:{number}");
        }
    };
    append(&mut output.id, Some(&source.id));
    for (name, value) in &mut output.tags {
        if ID_TAG_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
            append(value, source.tags.get(name));
        }
    }
}

fn describe(error: Error) -> String {
    match error.into_val() {
        Value::String(text) => excerpt(&text, MAX_ERROR_BYTES),
        other => excerpt(&json::encode_lossy(&other), MAX_ERROR_BYTES),
    }
}

fn input(message: &Message, body: Value) -> Value {
    let mut tags = Nested::<Members>::new();
    for (name, value) in &message.tags {
        tags.insert(name.clone().into(), value.clone().into());
    }
    Value::object([
        ("id", message.id.clone().into()),
        ("channel", message.channel.clone().into()),
        ("metadata", message.metadata.clone().into()),
        ("tags", Value::Object(tags)),
        ("body", body),
    ])
}

fn message(source: &Message, source_body: &Value, output: &Value) -> Outcome<Message> {
    const ADVICE: &str = "to change only the body, write `.body |= …`";
    let Value::Object(members) = output else {
        return Err(Error::str(format_args!("an output is {output}, not a message; {ADVICE}")));
    };
    let mut message = Message {
        id: copy(&source.id),
        channel: copy(&source.channel),
        is_awaited: source.is_awaited,
        sequence: source.sequence,
        sent_at: source.sent_at,
        client: copy(&source.client),
        ..Message::default()
    };
    let mut body = None;
    for (name, value) in members.iter() {
        match &name[..] {
            b"id" if value.is_null() => return Err(Error::str("the `id` of an output is null")),
            b"id" => message.id = text(value, "`id`")?,
            b"channel" if value.is_null() => return Err(Error::str("the `channel` of an output is null")),
            b"channel" => message.output_channel = Some(text(value, "`channel`")?).filter(|new| *new != source.channel),
            b"metadata" if value.is_null() => {}
            b"metadata" => message.metadata = text(&Value::String(bytes(value)?), "`metadata`")?,
            b"tags" => message.tags = tags(value)?,
            b"body" if value.is_same(source_body) => body = Some(source.body.clone()),
            b"body" => body = Some(bytes(value)?),
            _ => {
                let name = excerpt(name, 40);
                return Err(Error::str(format_args!(
                    "an output has the key `{name}`, but a message has only id, channel, metadata, tags and body; \
                     {ADVICE}"
                )));
            }
        }
    }
    let missing = || format!("an output has no `body`; to drop a message, write `select(.body …)`, and {ADVICE}");
    message.body = body.ok_or_else(|| Error::str(missing()))?;
    message.has_stale_partition = has_stale_partition(&message, source);
    crate::content::correct_type(&mut message, source);

    // Without a time, an old record would go to today's folder or index.
    if source.sent_at == 0 && record_time(&message).is_none() {
        message.sent_at = record_time(source).and_then(|time| time.checked_mul(1_000_000)).unwrap_or(0);
    }
    // Without its path, a message could circle between brokers forever.
    if let Some(path) = source.tags.get(path::TAG) {
        message.tags.insert(path::TAG.to_owned(), copy(path));
    }
    Ok(message)
}

fn has_stale_partition(output: &Message, source: &Message) -> bool {
    let is_kept = |name: &str| output.tags.get(name) == source.tags.get(name);
    let has_new = |name: &str| output.tags.contains_key(name) && !is_kept(name);
    output.tags.contains_key(PARTITION_TAG)
        && is_kept(PARTITION_TAG)
        && (has_new("kafka.key") || has_new("kafka.key_b64"))
}

fn copy(text: &str) -> String {
    budget::allocate(text.len());
    text.to_owned()
}

/// Returns a string as it is, and any other value as JSON.
fn bytes(value: &Value) -> Outcome<Bytes> {
    if let Value::String(text) = value { Ok(text.clone()) } else { json::encode(value) }
}

/// Returns a string, a number or a boolean as text.
fn text(value: &Value, what: &str) -> Outcome<String> {
    if matches!(value, Value::Array(_) | Value::Object(_)) {
        return Err(Error::str(format_args!("{what} of an output is {value}; convert it with `tojson`")));
    }
    let bytes = bytes(value)?;
    let invalid = |_| Error::str(format_args!("{what} of an output is not valid UTF-8; encode it with `@base64`"));
    std::str::from_utf8(&bytes).map(copy).map_err(invalid)
}

fn tags(value: &Value) -> Outcome<BTreeMap<String, String>> {
    let mut tags = BTreeMap::new();
    match value {
        Value::Null => {}
        Value::Object(members) => {
            budget::step(members.len());
            for (name, value) in members.iter().filter(|(_, value)| !value.is_null()) {
                budget::allocate(MEMBER_BYTES);
                tags.insert(text(&Value::String(name.clone()), "a tag's name")?, text(value, "a tag")?);
            }
        }
        other => return Err(Error::str(format_args!("`tags` of an output is {other}, not an object"))),
    }
    Ok(tags)
}
