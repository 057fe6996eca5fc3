//! Exporting the matches of a search as whole messages, and importing such messages.

use std::collections::BTreeMap;

use axum::body::Bytes;
use kubemq_api::{Browse, DryRunQuery, ExportPage, ExportedMessage, ImportResult, MessageImport, RejectedMessage};
use kubemq_api_codec::export;
use kubemq_api_codec::import::{ImportError, Importer};
use kubemq_broker::Kind;
use kubemq_formats::Enqueue;
use kubemq_gateway::Error;
use kubemq_management::import::{self, MAX_IMPORTED_MESSAGES};
use kubemq_management::state::{catch_up, partition_count};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::extract::{ChannelPath, Json, Path, Query, pointer};
use super::routes::{Routes, routes};
use super::uploads::parse_upload;
use super::{Call, Problem, browse, send};
use crate::describe::broker_kind;

/// The fields that a browsed message has beyond those of an exported one. An import ignores them.
const BROWSED_FIELDS: [&str; 14] = [
    "delayedId",
    "offset",
    "record",
    "expiresAt",
    "status",
    "holder",
    "blockedBy",
    "nextAttemptAt",
    "receiveCount",
    "origin",
    "summary",
    "cause",
    "size",
    "truncated",
];

/// The fields that hold whole numbers.
const COUNT_FIELDS: [&str; 8] = [
    "/kafkaPartition/number",
    "/kafkaPartition/of",
    "/sequence",
    "/attempts",
    "/partition/number",
    "/policy/expirationSeconds",
    "/policy/delaySeconds",
    "/policy/maxReceiveCount",
];
/// What to do with a file of the user's own JSON documents.
const OWN_JSON_ADVICE: &str =
    "an import reads exported messages; to send each line as a body, use `send CHANNEL @FILE --lines`";

pub(super) fn routes() -> Routes {
    routes! {
        post "/channels/{kind}/{name}/export" => export_messages,
        post "/channels/{kind}/{name}/import" => import_messages,
    }
}

/// Returns the matches of a search whole, up to 1000 or 4 MiB at a time. It changes nothing.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/export",
    tag = "messages",
    params(ChannelPath),
    request_body(content = Browse, example = json!({"text": "timeout"})),
    security(("token" = ["read"])),
    responses((status = OK, body = ExportPage, description = "The next matches.")),
))]
async fn export_messages(
    call: Call,
    Path(ChannelPath { kind, name }): Path<ChannelPath>,
    Json(mut request): Json<Browse>,
) -> Result<Json<ExportPage>, Problem> {
    // The cursor is `POSITION.END`.
    let mut end = None;
    if let Some(cursor) = request.cursor.take().filter(|cursor| !cursor.is_empty()) {
        let (position, last) = cursor.split_once('.').unwrap_or_default();
        end = Some(last.parse().map_err(|_| Problem::invalid("/cursor", "must be the `next` of an earlier page"))?);
        request.cursor = Some(position.to_owned());
    }
    let search = browse::search(request)?;
    let export = call.management.browser.export(&call.session, broker_kind(kind), &name, &search, end).await?;
    let limits = call.session.limits().clone();
    let encode = move || ExportPage {
        items: export::lines(export.page.items, &name, export.partitions, &limits),
        scanned: export.page.scanned,
        unreadable: export.unreadable,
        withheld: export.withheld,
        delayed: export.delayed,
        next: export.page.next.map(|position| format!("{position}.{}", export.end)),
        stale: export.page.is_stale,
    };
    call.blocking("export", encode).await.map(Json)
}

/// Sends exported messages to a queue, or stores them as events. The channel's rules apply as for any other sender.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/import",
    tag = "messages",
    params(ChannelPath, DryRunQuery),
    request_body(content = MessageImport, example = json!({"messages": [{"id": "order-17", "body": "hello"}]})),
    security(("token" = ["send"])),
    responses((status = OK, body = ImportResult, description = "What became of the messages.")),
))]
async fn import_messages(
    call: Call,
    Path(ChannelPath { kind, name }): Path<ChannelPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    body: Bytes,
) -> Result<Json<ImportResult>, Problem> {
    let kind = broker_kind(kind);
    let importer = importer(&call, kind, &name).await?;
    let messages = call.blocking("import", move || read_all(&importer, &body)).await??;
    if dry_run {
        return Ok(Json(ImportResult::default()));
    }
    let imported = import::import(&call.session, kind, &name, messages).await?;
    let rejected = |(index, error): (usize, Error)| RejectedMessage { index, error: error.to_string() };
    Ok(Json(ImportResult {
        stored: imported.stored,
        duplicates: imported.duplicates,
        rejected: imported.rejected.into_iter().map(rejected).collect(),
    }))
}

/// Checks that the caller may import into a channel.
pub(super) async fn importer(call: &Call, kind: Kind, name: &str) -> Result<Importer, Problem> {
    import::check(&call.session, kind, name)?;
    if kind == Kind::EventsStore {
        // The topic may have been created on another node a moment ago.
        catch_up(&call.gateway).await;
    }

    Ok(Importer {
        channel: name.to_owned(),
        caller: call.session.caller.identity.client().map(str::to_owned),
        anonymous_client: send::ANONYMOUS_CLIENT_ID,
        now: call.now(),
        max_message_bytes: call.session.limits().max_message_bytes,
        partitions: partition_count(&call.session, kind, name),
    })
}

/// Turns the body of an import into messages to send.
fn read_all(importer: &Importer, body: &[u8]) -> Result<Vec<Enqueue>, Problem> {
    let MessageImport { messages } = parse_upload(body)?;
    if messages.len() > MAX_IMPORTED_MESSAGES {
        return Err(Problem::invalid("/messages", format!("may have at most {MAX_IMPORTED_MESSAGES} messages")));
    }

    let read = |(index, line): (usize, Box<RawValue>)| {
        read_line(importer, &line).map_err(|problem| problem.within(&format!("/messages/{index}")))
    };
    messages.into_iter().enumerate().map(read).collect()
}

/// Turns a line into a message to send.
pub(super) fn read_line(importer: &Importer, line: &RawValue) -> Result<Enqueue, Problem> {
    let message = match importer.read_exported(line.get()) {
        Some(message) => message,
        None => importer.convert(parse_edited(line)?),
    };

    message.map_err(import_problem)
}

pub(super) fn import_problem(error: ImportError) -> Problem {
    match error {
        ImportError::Body(error) => error.into(),
        ImportError::Empty => Problem::invalid("/body", format!("{error}; {OWN_JSON_ADVICE}")),
        ImportError::TooLarge => Error::MessageTooLarge.into(),
        ImportError::InvalidDueTime => Problem::invalid("/dueAt", error.to_string()),
    }
}

/// Parses an edited or a browsed message, and tells apart the other forms in which this program prints messages.
fn parse_edited(line: &RawValue) -> Result<ExportedMessage, Problem> {
    let not_a_message = |error| Problem::invalid("", format!("is not a message: {error}"));
    let mut fields: Map<String, Value> = serde_json::from_str(line.get()).map_err(not_a_message)?;
    if fields.get("truncated") == Some(&Value::Bool(true)) {
        return Err(Problem::invalid("/body", "is cut, because it was browsed; export the message instead"));
    }
    if fields.contains_key("kind") && fields.get("time").is_some_and(Value::is_number) {
        let detail = "is from `kubemq doctor export`, whose `body` is Base64; convert the file with \
                      `jq -c '{id, metadata, tags, bodyBase64: .body}'`";
        return Err(Problem::invalid("", detail));
    }
    fields.retain(|name, value| !value.is_null() && !BROWSED_FIELDS.contains(&name.as_str()));
    // In a browsed event, this is the number of its Kafka partition.
    fields.retain(|name, value| name != "partition" || !value.is_number());
    if let Some(hints) = fields.remove("partitionHints") {
        fields.insert("partition".to_owned(), hints);
    }
    let has_body = ["body", "bodyBase64"].iter().any(|name| fields.contains_key(*name));

    let mut message = Value::Object(fields);
    restore_counts(&mut message);
    restore_tags(&mut message, line);

    serde_path_to_error::deserialize(message).map_err(|error| {
        let cause = error.inner();
        let detail = if has_body { cause.to_string() } else { format!("{cause}; {OWN_JSON_ADVICE}") };
        Problem::invalid(pointer(error.path()), detail)
    })
}

/// Undoes what spreadsheets and data frames do to a count: they write `3.0` or `"3"`, and `null` for none.
fn restore_counts(message: &mut Value) {
    for section in ["policy", "partition"] {
        if let Some(Value::Object(fields)) = message.get_mut(section) {
            fields.retain(|_, value| !value.is_null());
        }
    }

    for field in COUNT_FIELDS {
        let Some(value) = message.pointer_mut(field) else { continue };
        let text = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned());
        // `"3.000"` stays an error, because its point may separate thousands.
        if let Ok(count) = text.strip_suffix(".0").unwrap_or(&text).parse::<i64>() {
            *value = count.into();
        }
    }
}

/// Turns each tag that is a number or a boolean into its text in `line`, so that `1.10` keeps its last digit.
fn restore_tags(message: &mut Value, line: &RawValue) {
    #[derive(serde::Deserialize)]
    struct Written {
        tags: BTreeMap<String, Box<RawValue>>,
    }

    let Some(Value::Object(tags)) = message.get_mut("tags") else { return };
    if tags.values().all(Value::is_string) {
        return;
    }

    let Ok(written) = serde_json::from_str::<Written>(line.get()) else { return };
    for (name, text) in written.tags {
        if let Some(value @ (Value::Number(_) | Value::Bool(_))) = tags.get_mut(&name) {
            *value = text.get().into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::uploads::MAX_UPLOAD_VALUES;

    fn importer() -> Importer {
        Importer {
            channel: "q".to_owned(),
            caller: None,
            anonymous_client: "a",
            now: 0,
            max_message_bytes: 4 << 20,
            partitions: 1,
        }
    }

    #[test]
    fn only_a_kafka_record_may_be_empty() {
        let importer = importer();
        assert!(read_all(&importer, br#"{"messages": [{"body": "", "tags": {"kafka.tombstone": "true"}}]}"#).is_ok());
        assert!(read_all(&importer, br#"{"messages": [{"body": "", "tags": {"region": "eu"}}]}"#).is_err());
    }

    #[test]
    fn an_array_is_not_read_as_the_fields_of_a_message() {
        let error = read_all(&importer(), br#"{"messages": [["order-17"]]}"#).unwrap_err();
        assert!(error.detail().contains("is not a message"), "{error:?}");
    }

    #[test]
    fn the_values_of_an_import_are_bounded_but_not_the_commas_in_a_body() {
        let importer = importer();
        let read = |messages: String| read_all(&importer, format!(r#"{{"messages": [{messages}]}}"#).as_bytes());
        assert!(read(format!(r#"{{"body": "\"{}"}}"#, ",".repeat(2 * MAX_UPLOAD_VALUES))).is_ok());
        let error = read(format!(r#"{{"tags": [{}0]}}"#, "0,".repeat(MAX_UPLOAD_VALUES))).unwrap_err();
        assert!(error.detail().contains("fields and tags"), "{error:?}");
        let error = read(format!(r#"{{"body": "{}"}}"#, "x".repeat(4 << 20))).unwrap_err();
        assert!(error.detail().contains("`messages/0/body`: the message exceeds"), "{error:?}");
    }
}
