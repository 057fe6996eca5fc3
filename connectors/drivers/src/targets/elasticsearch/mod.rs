//! Elasticsearch, and OpenSearch, which has the same API.

mod aliases;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, FailureClass, Field, InputFormat, KindInfo, Message, Operation, Request, Response,
    Settings, Target, TargetKind, Values,
};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Certificate, Client, Method, StatusCode, Url};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use self::aliases::Location;
use crate::chosen_by::ChosenBy;
use crate::http;
use crate::http::Reply;
use crate::targets::keys::{self, Action, KeyMapping};
use crate::targets::{MAX_RESPONSE_BYTES, push_json_line, tombstone};

const INDEX: Field = Field::text("index", "the index").required().example("orders");
const ID: Field = Field::text("id", "the document id").required().example("5");

/// The `stores.elasticsearch` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.elasticsearch",
        aliases: &["stores.elastic-search"],
        about: "Reads and writes documents in Elasticsearch or OpenSearch.",
        fields: &[
            Field::list("urls", "the URLs of the nodes; if one is unreachable, the next is tried")
                .required()
                .example("http://localhost:9200"),
            Field::text("username", "the user name"),
            Field::text("password", "the password").secret(),
            Field::text(
                "api_key",
                "instead of a user: an Elasticsearch API key, either its `encoded` form or `ID:API_KEY`",
            )
            .secret(),
            Field::text(
                "index",
                "the index for every message; use it when senders send plain messages instead of requests",
            )
            .example("orders"),
            keys::KEY,
            keys::METHOD,
            tombstone::DELETE,
            Field::text("ca_cert", "CA certificates for verifying the server, in PEM, in addition to the system's")
                .aliases(&["ca"]),
            Field::number("timeout_seconds", 1, 86_400, "request timeout in seconds").default("30"),
        ],
        ignored: &["sniff"],
        tested_with: "OpenSearch 2.19",
        notes: "With `index` and `key`, each message is stored as the document with that id, and its body must be a \
             JSON object. A redelivered message overwrites the same document. A new document becomes searchable \
             after a short delay. Messages that are waiting are written with one `_bulk` request, in which a line \
             break between JSON values becomes a space. Documents behind a rejected one may already be written \
             while it is retried, and are then written again. In a data stream, documents are created and never \
             overwritten, so one whose id is there already counts as written. If `index` is an alias, a write goes \
             to its write index and leaves copies in the others. A delete removes all copies if the user may \
             list, read and write those indexes; otherwise it succeeds with a warning. It waits while an index is \
             closed, or has a copy and is read-only. \
             A copy in another index of a filtered alias fails the message.",
        example: "urls: http://localhost:9200\nindex: orders\nkey: \"{message_id}\"",
        ..KindInfo::DEFAULTS
    },
    operations: &[
        Operation { name: "get", about: "returns a document", fields: &[INDEX, ID] },
        Operation { name: "set", about: "writes the document in `data`", fields: &[INDEX, ID] },
        Operation { name: "delete", about: "deletes a document", fields: &[INDEX, ID] },
        Operation { name: "index.exists", about: "returns in `exists` whether the index exists", fields: &[INDEX] },
        Operation {
            name: "index.create",
            about: "creates an index; `data` may contain its mappings",
            fields: &[INDEX],
        },
        Operation { name: "index.delete", about: "deletes an index and all of its documents", fields: &[INDEX] },
    ],
    connect: |settings| async move { Ok(Box::new(Elasticsearch::new(&settings)?) as Box<dyn Target>) }.boxed(),
};

/// The characters that no index name contains. Several have a meaning in a request, such as a list or a wildcard.
const INDEX_SYNTAX: &[char] = &['\\', '/', '*', '?', '"', '<', '>', '|', ' ', ',', '#', ':', '{', '}'];

/// The types of the errors that are about the request or its document.
const MESSAGE_ERRORS: &[&str] = &[
    "action_request_validation_exception",
    "document_parsing_exception",
    "json_parse_exception",
    "mapper_parsing_exception",
    "not_x_content_exception",
    "parse_exception",
    "resource_already_exists_exception",
    "strict_dynamic_mapping_exception",
    "x_content_parse_exception",
];

struct Elasticsearch {
    /// Whether the last write showed that `index` names data streams, so that batches must use `create`.
    is_data_stream: AtomicBool,
    client: Client,
    nodes: Vec<Url>,
    /// The node that responded last.
    current: AtomicUsize,
    login: Option<(String, String)>,
    /// The `Authorization` header for an API key.
    api_key: Option<HeaderValue>,
    #[cfg(feature = "aws")]
    signer: Option<crate::cloud::aws::Signer>,
    plan: Option<(Template, KeyMapping)>,
    deletes_on_tombstone: bool,
}

/// Creates a target for Amazon OpenSearch Service.
#[cfg(feature = "aws")]
pub(super) fn signed(settings: &Settings, signer: crate::cloud::aws::Signer) -> Result<Box<dyn Target>, Failure> {
    Ok(Box::new(Elasticsearch { signer: Some(signer), ..Elasticsearch::new(settings)? }))
}

pub(super) fn client(values: &Values) -> Result<Client, Failure> {
    let mut client = http::client(values.seconds("timeout_seconds"));
    if let Some(certificates) = values.optional("ca_cert") {
        if values.list("urls").into_iter().any(|url| Url::parse(url).is_ok_and(|url| url.scheme() == "http")) {
            return Err(Failure::permanent(
                "`ca_cert` is set, but `urls` has a URL without TLS; write `https://`, or remove `ca_cert`",
            ));
        }

        let certificates = Certificate::from_pem_bundle(certificates.as_bytes());
        let certificates =
            certificates.map_err(|_| Failure::permanent("`ca_cert` does not contain a PEM certificate"))?;
        client = client.tls_certs_merge(certificates);
    }
    http::build(client)
}

fn api_key(values: &Values) -> Result<Option<HeaderValue>, Failure> {
    // `aws.elasticsearch` lacks this field.
    if !values.has("api_key") {
        return Ok(None);
    }
    if values.has("username") || values.has("password") {
        return Err(Failure::permanent("set either `api_key` or `username` and `password`, not both"));
    }
    let key = values.text("api_key").trim();
    let encoded = if key.contains(':') { STANDARD.encode(key) } else { key.to_owned() };
    let header = HeaderValue::try_from(format!("ApiKey {encoded}"));
    let mut header = header.map_err(|_| Failure::permanent("`api_key` contains invalid characters"))?;
    header.set_sensitive(true);
    Ok(Some(header))
}

impl Elasticsearch {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let node = |url: &str| {
            let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
            url.ok_or_else(|| Failure::permanent("`urls` contains an invalid URL; use the form http://localhost:9200"))
        };
        let nodes = values.list("urls").into_iter().map(node).collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            return Err(Failure::permanent("`urls` is empty"));
        }
        let plan = match (values.optional("index"), KeyMapping::read(values)?) {
            (Some(index), Some(plan)) => Some((Template::parse(index)?, plan)),
            (None, None) => None,
            _ => return Err(Failure::permanent("`index` and `key` must be set together")),
        };
        let deletes_on_tombstone = tombstone::deletes(values);
        if let Some((index, _)) = plan.as_ref().filter(|_| deletes_on_tombstone) {
            tombstone::check_template("index", index)?;
        }
        Ok(Self {
            api_key: api_key(values)?,
            is_data_stream: AtomicBool::new(false),
            client: client(values)?,
            nodes,
            current: AtomicUsize::new(0),
            login: values.has("username").then(|| (values.text("username").into(), values.text("password").into())),
            #[cfg(feature = "aws")]
            signer: None,
            plan,
            deletes_on_tombstone,
        })
    }

    fn chosen_by(&self) -> ChosenBy {
        let is_fixed = self.plan.as_ref().is_some_and(|(index, _)| index.parts().next().is_none());
        if is_fixed { ChosenBy::Binding } else { ChosenBy::Message }
    }

    /// Calls a node, failing over to the next if it is unreachable. All calls are idempotent.
    async fn call(&self, method: Method, path: &[&str], body: Bytes) -> Result<Reply, Failure> {
        path.iter().try_for_each(|segment| check_segment(segment))?;
        // The URL library would drop tabs and line breaks, and so turn a name into another one.
        let escaped: String = path.iter().map(|segment| format!("/{}", http::percent_encode(segment))).collect();
        let mut headers = HeaderMap::new();
        if !body.is_empty() {
            let content_type = if path == ["_bulk"] { "application/x-ndjson" } else { "application/json" };
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        headers.extend(self.api_key.clone().map(|key| (AUTHORIZATION, key)));
        let first = self.current.load(Ordering::Relaxed);
        let mut last_failure = None;
        for attempt in 0..self.nodes.len() {
            let node = (first + attempt) % self.nodes.len();
            let mut url = self.nodes[node].clone();
            url.set_path(&format!("{}{escaped}", self.nodes[node].path().trim_end_matches('/')));
            let mut call = http::request(&self.client, method.clone(), url, headers.clone(), body.clone());
            if let Some((name, password)) = &self.login {
                call = call.basic_auth(name, Some(password));
            }
            #[cfg(feature = "aws")]
            if let Some(signer) = &self.signer {
                let mut request = call.build().map_err(http::transport_failure)?;
                signer.sign(&mut request).await?;
                call = reqwest::RequestBuilder::from_parts(self.client.clone(), request);
            }
            match call.send().await {
                Ok(response) => {
                    self.current.store(node, Ordering::Relaxed);
                    return Reply::read(response, MAX_RESPONSE_BYTES).await;
                }
                Err(error) => last_failure = Some(http::transport_failure(error)),
            }
        }
        Err(last_failure.unwrap_or_else(|| Failure::unavailable("no node responded")))
    }

    async fn document(&self, action: Action, index: &str, id: &str) -> Result<Response, Failure> {
        let path = [index, "_doc", id];
        let (reply, what) = match action {
            Action::Get => {
                // This endpoint returns the document exactly as it was written.
                let reply = self.call(Method::GET, &[index, "_source", id], Bytes::new()).await?;
                check_status(&reply, self.chosen_by())?;
                return Ok(Response::with_data(reply.body.unwrap_or_default()).with_metadata("id", id));
            }
            Action::Set { value, .. } => {
                let value = value.slice_ref(kubemq_schema::json::source(&value));
                let mut reply = self.call(Method::PUT, &path, value.clone()).await?;
                let is_data_stream = reply.status == StatusCode::BAD_REQUEST && needs_create(&json_of(&reply));
                self.is_data_stream.store(is_data_stream, Ordering::Relaxed);
                if is_data_stream {
                    reply = self.call(Method::PUT, &[index, "_create", id], value).await?;
                    if is_in_data_stream(&json_of(&reply)) {
                        return Ok(written(id, &json!({"result": "noop"})));
                    }
                }
                (reply, "set document")
            }
            Action::Delete => {
                let reply = self.call(Method::DELETE, &path, Bytes::new()).await?;
                let result = json_of(&reply);
                if self.plan.is_some() && (result["result"] == "deleted" || self.is_already_deleted(&result)) {
                    let locations = [Location { index: index.to_owned(), id: id.to_owned() }];
                    let items = [json!({"delete": result})];
                    let outcome = self.confirm(&locations, &items);
                    return Box::pin(self.finish_deletes(&locations, &items, outcome)).await.into_single();
                }
                (reply, "delete")
            }
        };
        let result = parse_response(&reply, self.chosen_by())
            .map_err(|failure| failure.with_context(format_args!("failed to {what} id {id}")))?;
        if result["result"].is_string() { Ok(written(id, &result)) } else { Err(foreign_response()) }
    }

    /// A redelivered message finds its document gone. A compacted topic may also start with a tombstone, before any
    /// record has created the index.
    fn is_already_deleted(&self, result: &Value) -> bool {
        result["result"] == "not_found"
            || self.deletes_on_tombstone && result["error"]["type"] == "index_not_found_exception"
    }

    /// Writes documents with one request.
    async fn bulk(&self, locations: &[Location], lines: Vec<u8>) -> Result<BatchOutcome, Failure> {
        let reply = self.call(Method::POST, &["_bulk"], lines.into()).await?;
        if reply.status == StatusCode::FORBIDDEN {
            // Single writes need other permissions, so they are worth a try.
            return Err(Failure::retryable("the user may not send bulk requests"));
        }

        let results = parse_response(&reply, self.chosen_by())?;
        let items = results["items"].as_array().ok_or_else(foreign_response)?;
        Ok(Box::pin(self.finish_deletes(locations, items, self.confirm(locations, items))).await)
    }

    /// Confirms the items of a bulk response before the first that failed.
    fn confirm(&self, locations: &[Location], items: &[Value]) -> BatchOutcome {
        let mut confirmed = Vec::with_capacity(locations.len());
        for (Location { id, .. }, item) in locations.iter().zip(items) {
            let Some(result) = ["index", "create", "delete"].iter().find_map(|name| item.get(*name)) else { break };
            if item.get("delete").is_some() && self.is_already_deleted(result) {
                confirmed.push(written(id, &json!({"result": "not_found"})));
                continue;
            }
            if is_in_data_stream(result) {
                confirmed.push(written(id, &json!({"result": "noop"})));
                continue;
            }
            if needs_create(result) {
                // Sent alone, the document shows what its index is.
                return BatchOutcome {
                    confirmed,
                    ..BatchOutcome::first_failed(Failure::retryable("the index is a data stream"))
                };
            }
            if result.get("error").is_some() || !result["result"].is_string() {
                return BatchOutcome { confirmed, ..BatchOutcome::failed(classify_item(result, self.chosen_by())) };
            }
            confirmed.push(written(id, result));
        }

        BatchOutcome::confirmed(confirmed)
    }

    async fn execute_request(&self, request: Request) -> Result<Response, Failure> {
        let (operation, values) = request.operation(KIND.operations, &[])?;
        let index = values.text("index");
        let method = match operation {
            "get" => return self.document(Action::Get, index, values.text("id")).await,
            "set" => return self.document(Action::Set { value: request.data, ttl: 0 }, index, values.text("id")).await,
            "delete" => return self.document(Action::Delete, index, values.text("id")).await,
            "index.exists" => Method::HEAD,
            "index.create" => Method::PUT,
            _ => Method::DELETE,
        };
        let body = if operation == "index.create" { request.data } else { Bytes::new() };
        let reply = self.call(method, &[index], body).await?;
        let status = reply.status;
        if operation == "index.exists" && matches!(status, StatusCode::OK | StatusCode::NOT_FOUND) {
            return Ok(Response::done().with_metadata("exists", status == StatusCode::OK));
        }
        let reply = parse_response(&reply, self.chosen_by())?;
        let reply = ["acknowledged", "shards_acknowledged", "index"].into_iter().filter_map(|name| {
            let value = reply.get(name)?;
            Some((name, value.as_str().map_or_else(|| value.to_string(), str::to_owned)))
        });
        Ok(reply.fold(Response::done(), |response, (name, value)| response.with_metadata(name, value)))
    }
}

/// Rejects a name that would make a path refer to something else.
fn check_segment(segment: &str) -> Result<(), Failure> {
    if matches!(segment, "" | "." | "..") {
        return Err(Failure::permanent("`index` and `id` must not be empty, `.` or `..`"));
    }
    Ok(())
}

/// Returns the index, the id and the operation for a message.
fn resolve((index, mapping): &(Template, KeyMapping), message: &Message) -> Result<(String, String, Action), Failure> {
    let invalid = |name: &str| Failure::permanent(format_args!("{name:?} is not allowed in the name of an index"));
    let is_invalid = |character: char| INDEX_SYNTAX.contains(&character) || character.is_control();
    let name = index.try_render(message, &|value| {
        if value.contains(is_invalid) { Err(invalid(value)) } else { Ok(value.to_owned()) }
    })?;
    // Such names belong to the API and to the system's indexes.
    if index.prefix().is_empty() && name.starts_with(['_', '.']) {
        return Err(invalid(&name));
    }
    let (id, action) = mapping.resolve(message)?;
    check_segment(&name).and(check_segment(&id))?;
    Ok((name, id, action))
}

fn written(id: &str, result: &Value) -> Response {
    Response::done()
        .with_metadata("id", id)
        .with_metadata("result", result["result"].as_str().unwrap_or_default())
        .unapplied_if(
            result["result"] == "noop",
            "the data stream has this id already, or a pipeline dropped the document",
        )
}

fn json_of(reply: &Reply) -> Value {
    serde_json::from_slice(reply.body.as_deref().unwrap_or_default()).unwrap_or_default()
}

/// Returns a node's JSON response, or its classified error.
fn parse_response(reply: &Reply, chosen_by: ChosenBy) -> Result<Value, Failure> {
    check_status(reply, chosen_by)?;

    Some(json_of(reply)).filter(Value::is_object).ok_or_else(foreign_response)
}

fn check_status(reply: &Reply, chosen_by: ChosenBy) -> Result<(), Failure> {
    if reply.body.is_none() {
        return Err(Failure::permanent("the response is larger than 100 MB"));
    }
    if reply.status.is_success() {
        return Ok(());
    }
    Err(http::with_retry_after(classify(reply.status, &json_of(reply), chosen_by), &reply.headers))
}

/// A proxy's login page or another service may report success, which confirms nothing.
fn foreign_response() -> Failure {
    Failure::setup("the server does not respond like Elasticsearch").with_advice("check `urls`, and any proxy")
}

fn classify_item(result: &Value, chosen_by: ChosenBy) -> Failure {
    let status = result["status"].as_u64().and_then(|status| StatusCode::from_u16(status.try_into().ok()?).ok());
    classify(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), result, chosen_by)
}

/// Classifies the error of a request, or of one item of a bulk request.
fn classify(status: StatusCode, result: &Value, chosen_by: ChosenBy) -> Failure {
    let reason = result["error"]["reason"].as_str().map(|reason| format!(": {reason}")).unwrap_or_default();
    let text = format!("Error {} ({}){reason}", status.as_u16(), status.canonical_reason().unwrap_or("unknown"));
    match (status.as_u16(), result["error"]["type"].as_str().unwrap_or_default()) {
        (_, "index_closed_exception") => Failure::setup(text).with_advice("open the index"),
        (_, "cluster_block_exception") | (408 | 429 | 501.., _) => Failure::unavailable(text),
        (401 | 403, _) => Failure::setup(text).with_advice("check the login and its rights on the index"),
        (_, "invalid_index_name_exception") if chosen_by == ChosenBy::Message => Failure::permanent(text),
        (_, "index_not_found_exception" | "invalid_index_name_exception") => chosen_by.failure(text),
        (_, kind) if MESSAGE_ERRORS.contains(&kind) => Failure::permanent(text),
        (_, "illegal_argument_exception") if reason.contains("immense term") => Failure::permanent(text),
        (413, _) => Failure::permanent(text),
        // A document is missing, or has changed meanwhile.
        (404, "" | "resource_not_found_exception") if chosen_by == ChosenBy::Message => Failure::retryable(text),
        (409, _) => Failure::retryable(text),
        (500, _) => Failure::ambiguous(text),
        _ => Failure::ambiguous(text),
    }
}

/// Returns whether a write failed because its index is a data stream, which has no error type of its own.
fn needs_create(result: &Value) -> bool {
    result["error"]["reason"].as_str().is_some_and(|reason| reason.contains("op_type of create"))
}

/// Returns whether a data stream has the document already, from an earlier attempt.
fn is_in_data_stream(result: &Value) -> bool {
    let error = &result["error"];
    error["type"] == "version_conflict_engine_exception"
        && error["index"].as_str().is_some_and(|index| index.starts_with(".ds-"))
}

#[async_trait]
impl Target for Elasticsearch {
    fn input_format(&self) -> InputFormat {
        if self.plan.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        match &self.plan {
            Some(plan) => {
                let (index, id, action) = resolve(plan, &request.message)?;
                self.document(action, &index, &id).await
            }
            None => self.execute_request(request).await,
        }
    }

    fn batching(&self) -> Batching {
        KeyMapping::batching(self.plan.as_ref().map(|(_, mapping)| mapping))
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let Some(plan) = self.plan.as_ref().filter(|_| self.batching() != Batching::NONE) else {
            return BatchOutcome::one_by_one(self, requests).await;
        };
        let write = if self.is_data_stream.load(Ordering::Relaxed) { "create" } else { "index" };
        let mut lines = Vec::new();
        let locations = valid_prefix(requests, |request| {
            let (index, id, action) = resolve(plan, &request.message)?;
            let target = json!({"_index": index, "_id": id});
            if let Action::Set { value, .. } = action {
                // Anything but one JSON value could add an action of its own.
                kubemq_schema::json::parse::<&RawValue>(&value)
                    .map_err(|error| Failure::permanent(format_args!("the body is not JSON: {error}")))?;
                push_json_line(&mut lines, json!({write: target}).to_string().as_bytes());
                push_json_line(&mut lines, &value);
            } else {
                push_json_line(&mut lines, json!({"delete": target}).to_string().as_bytes());
            }
            Ok(Location { index, id })
        });
        match locations {
            Ok(locations) => self.bulk(&locations, lines).await.unwrap_or_else(BatchOutcome::failed),
            Err(failure) => BatchOutcome::first_failed(failure),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        let reply = self.call(Method::GET, &["_cluster", "health"], Bytes::new()).await?;
        match parse_response(&reply, self.chosen_by()) {
            // A user that may write documents need not be allowed to see the cluster.
            Err(failure)
                if failure.class() == FailureClass::Unavailable
                    && !matches!(reply.status.as_u16(), 400 | 403..=405) =>
            {
                Err(failure)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        use kubemq_connectors::Fault::{Availability, Message, Setup, Unknown};
        for (status, kind, expected) in [
            (302, "", [Unknown; 2]),
            (400, "mapper_parsing_exception", [Message; 2]),
            (400, "illegal_argument_exception", [Unknown; 2]),
            (400, "index_closed_exception", [Setup; 2]),
            (400, "invalid_index_name_exception", [Message, Setup]),
            (401, "security_exception", [Setup; 2]),
            (403, "cluster_block_exception", [Availability; 2]),
            (404, "index_not_found_exception", [Message, Setup]),
            (404, "", [Message, Unknown]),
            (409, "version_conflict_engine_exception", [Message; 2]),
            (429, "", [Availability; 2]),
            (503, "", [Availability; 2]),
        ] {
            let result = json!({"error": {"type": kind}});
            let fault = |chosen_by| classify(StatusCode::from_u16(status).unwrap(), &result, chosen_by).fault();
            assert_eq!([ChosenBy::Message, ChosenBy::Binding].map(fault), expected, "{status} {kind}");
        }
        let reply = classify(StatusCode::NOT_FOUND, &json!({"error": {"reason": "no such index"}}), ChosenBy::Message);
        assert_eq!(reply.to_string(), "Error 404 (Not Found): no such index");
    }
}
