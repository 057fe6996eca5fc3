//! Exporting the matches of a search as whole messages, and importing such messages.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::request::Parts;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{
    Browse, DryRunQuery, ExportPage, ExportedMessage, ImportResult, MessageImport, MessagePartition, MessagePolicy,
    RejectedMessage,
};
use kubemq_listener::body::BodyLimits;
use kubemq_management::import::{self, MAX_IMPORTED_MESSAGES};
use kubemq_management::scan::StoredMessage;
use kubemq_node::session::{Enqueue, Error, Message, Partition, Policy, Role};
use kubemq_proto::kafka::is_record;
use kubemq_proto::validate::{QueueLimits, is_deliverable};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};

use super::extract::{ChannelPath, Json, Path, Query, broker_kind, parse_json, pointer};
use super::routes::{Routes, routes};
use super::{Call, Problem, browse, send, time};
use crate::admin::{BODY_LIMITS, Shared, access};

/// How long a client may take to send an import, which may hold a message of the max size.
const IMPORT_BODY_TIMEOUT: Duration = BODY_LIMITS.timeout.saturating_mul(3);
/// The max number of JSON values in an import. Each takes far more memory when it is parsed than in the request.
pub(crate) const MAX_IMPORT_VALUES: usize = 1 << 20;
/// The fields that a browsed message has beyond those of an exported one. An import ignores them.
const BROWSED_FIELDS: [&str; 11] = [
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
const COUNT_FIELDS: [&str; 6] = [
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
    let encode = move || {
        let line = |stored| to_raw_value(&exported(stored, &name, &limits)).unwrap_or_default();
        ExportPage {
            items: export.page.items.into_iter().map(line).collect(),
            scanned: export.page.scanned,
            unreadable: export.unreadable,
            withheld: export.withheld,
            next: export.page.next.map(|position| format!("{position}.{}", export.end)),
            stale: export.page.is_stale,
        }
    };
    call.blocking("export", encode).await.map(Json)
}

fn exported(stored: StoredMessage, channel: &str, limits: &QueueLimits) -> ExportedMessage {
    let Message { id, client, metadata, body, tags, .. } = stored.message;
    // JSON needs six bytes for a control character, so Base64 is the shorter form of such a body.
    let is_text = |text: &&str| !text.bytes().any(|byte| byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r'));
    let text = std::str::from_utf8(&body).ok().filter(is_text);
    let Policy { expiration_seconds, max_receive_count, dead_letter_queue, .. } = stored.policy;
    // A message without a receive limit is stored with this broker's, which must not follow it to another broker.
    let is_default_limit = max_receive_count == limits.max_receive_count.unsigned_abs();
    let max_receive_count = if is_default_limit { 0 } else { max_receive_count };
    let policy = MessagePolicy { expiration_seconds, delay_seconds: 0, max_receive_count, dead_letter_queue };
    let Partition { topic, number, key } = stored.partition;
    let letter = stored.dead_letter.as_ref();
    ExportedMessage {
        id: Some(id),
        channel: Some(channel.to_owned()),
        sequence: stored.sequence,
        time: Some(time::format(stored.stored_at)),
        due_at: stored.due_at.map(time::format),
        client_id: Some(client).filter(|client| !client.is_empty()),
        reason: letter.map(|letter| letter.reason.clone()),
        attempts: letter.and_then(|letter| letter.attempts),
        source: letter.map(browse::source),
        policy: Some(policy).filter(|policy| *policy != MessagePolicy::default()),
        partition: Some(MessagePartition { topic, number, key }).filter(|it| *it != MessagePartition::default()),
        metadata,
        tags,
        body: text.map(str::to_owned),
        body_base64: text.is_none().then(|| STANDARD.encode(&body)),
    }
}

/// Returns the limits of a request's body. Those of an import leave space for one message of the max size.
pub(in crate::admin) fn body_limits(shared: &Shared, parts: &Parts) -> BodyLimits {
    let path = parts.uri.path().strip_prefix(super::PREFIX).unwrap_or_default();
    let is_import = matches!(path.split('/').collect::<Vec<_>>()[..], ["", "channels", _, _, "import"]);
    let may_send = || access::caller(shared, parts).is_ok_and(|caller| caller.role != Role::ViewOnly);
    match shared.gateway().filter(|_| is_import && may_send()) {
        Some(gateway) => {
            let max_bytes = gateway.limits().max_message_bytes.saturating_mul(2).saturating_add(BODY_LIMITS.max_bytes);
            BodyLimits { max_bytes, timeout: IMPORT_BODY_TIMEOUT }
        }
        None => BODY_LIMITS,
    }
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
    import::check(&call.session, kind, &name)?;
    let importer = Importer {
        channel: name.clone(),
        caller: call.session.caller.identity.client().map(str::to_owned),
        now: call.now(),
        max_message_bytes: call.session.limits().max_message_bytes,
    };
    let messages = call.blocking("import", move || importer.read_all(&body)).await??;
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

/// Turns the body of an import into messages to send.
struct Importer {
    channel: String,
    /// The authenticated name, under which every message is sent.
    caller: Option<String>,
    now: u64,
    max_message_bytes: usize,
}

impl Importer {
    fn read_all(&self, body: &[u8]) -> Result<Vec<Enqueue>, Problem> {
        if body.len() > MAX_IMPORT_VALUES && count_values(body) > MAX_IMPORT_VALUES {
            return Err(Problem::invalid("/messages", format!("may have at most {MAX_IMPORT_VALUES} fields and tags")));
        }
        let MessageImport { messages } = parse_json(body)?;
        if messages.len() > MAX_IMPORTED_MESSAGES {
            return Err(Problem::invalid("/messages", format!("may have at most {MAX_IMPORTED_MESSAGES} messages")));
        }
        let read = |(index, line): (usize, Box<RawValue>)| {
            self.read(&line).map_err(|problem| problem.within(&format!("/messages/{index}")))
        };
        messages.into_iter().enumerate().map(read).collect()
    }

    fn read(&self, line: &RawValue) -> Result<Enqueue, Problem> {
        let line = parse_line(line)?;
        let body = send::body(line.body, line.body_base64)?.unwrap_or_default();
        if body.is_empty() && line.metadata.is_empty() && !is_record(|name| line.tags.contains_key(name)) {
            return Err(Problem::invalid("/body", format!("{}; {OWN_JSON_ADVICE}", Error::EmptyMessage)));
        }
        if !is_deliverable(body.len(), self.max_message_bytes) {
            return Err(Error::MessageTooLarge.into());
        }
        let mut policy = line.policy.map(send::policy);
        if let Some(text) = line.due_at {
            let invalid = || Problem::invalid("/dueAt", "must be a time such as 2025-01-31T12:00:00Z");
            let delay = time::parse(&text).ok_or_else(invalid)?.saturating_sub(self.now).div_ceil(1_000_000_000);
            policy.get_or_insert_default().delay_seconds = u32::try_from(delay).unwrap_or(u32::MAX);
        }
        let client = self.caller.clone().or(line.client_id).filter(|client| !client.is_empty());
        let message = Message {
            id: line.id.unwrap_or_default(),
            client: client.unwrap_or_else(|| send::ANONYMOUS_CLIENT_ID.to_owned()),
            channel: self.channel.clone(),
            metadata: line.metadata,
            body: body.into(),
            tags: line.tags,
        };
        let MessagePartition { topic, number, key } = line.partition.unwrap_or_default();
        Ok(Enqueue { message, policy, partition: Partition { topic, number, key }, ignored_bytes: 0 })
    }
}

/// Parses an exported or a browsed message, and tells apart the other forms in which this program prints messages.
fn parse_line(line: &RawValue) -> Result<ExportedMessage, Problem> {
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

/// Returns about how many values a JSON text has: its commas and opening brackets outside of strings.
fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut index = 0;
    while index < json.len() {
        match json[index] {
            b'\\' => index += 1,
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
        index += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kafka_record_may_be_empty() {
        let importer = Importer { channel: "t".to_owned(), caller: None, now: 0, max_message_bytes: 4 << 20 };
        assert!(importer.read_all(br#"{"messages": [{"body": "", "tags": {"kafka.tombstone": "true"}}]}"#).is_ok());
        assert!(importer.read_all(br#"{"messages": [{"body": "", "tags": {"region": "eu"}}]}"#).is_err());
    }

    #[test]
    fn the_values_of_an_import_are_bounded_but_not_the_commas_in_a_body() {
        let importer = Importer { channel: "q".to_owned(), caller: None, now: 0, max_message_bytes: 4 << 20 };
        let read = |messages: String| importer.read_all(format!(r#"{{"messages": [{messages}]}}"#).as_bytes());
        assert!(read(format!(r#"{{"body": "\"{}"}}"#, ",".repeat(2 * MAX_IMPORT_VALUES))).is_ok());
        let error = read(format!(r#"{{"tags": [{}0]}}"#, "0,".repeat(MAX_IMPORT_VALUES))).unwrap_err();
        assert!(error.detail().contains("fields and tags"), "{error:?}");
        let error = read(format!(r#"{{"body": "{}"}}"#, "x".repeat(4 << 20))).unwrap_err();
        assert!(error.detail().contains("`messages/0/body`: the message exceeds"), "{error:?}");
    }
}
