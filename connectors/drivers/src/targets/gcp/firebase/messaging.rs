//! The HTTP v1 API of Firebase Cloud Messaging.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use kubemq_connectors::{Failure, FailureClass, Message, Response, Values};
use parking_lot::Mutex;
use reqwest::StatusCode;
use serde_json::Value;

use crate::cloud::cause::{Cause, Scope};
use crate::cloud::gcp::rest::Client;
use crate::cloud::gcp::{self, errors};
use crate::cloud::operations::Call;
use crate::cloud::{self, Reply};
use crate::targets::document::{Json, Members};

const MAX_TOKENS: usize = 500;
/// How many tokens of one message are sent to at once.
const CONCURRENCY: usize = 16;
/// How long Google asks senders to wait after status 429 without `Retry-After`.
const QUOTA_BACKOFF: Duration = Duration::from_secs(60);
/// A message has exactly one of these.
const RECIPIENTS: [&str; 3] = ["token", "topic", "condition"];

const CODES: &[(Cause, &[&str])] = &[
    (Cause::Invalid, &["INVALID_ARGUMENT", "UNREGISTERED"]),
    // The project or its key for Apple's service may be wrong, or only this token.
    (Cause::Unknown(StatusCode::FORBIDDEN), &["SENDER_ID_MISMATCH", "THIRD_PARTY_AUTH_ERROR"]),
    (Cause::Busy, &["QUOTA_EXCEEDED", "UNAVAILABLE"]),
];

/// The name of the push message that each token has got.
type Sent = BTreeMap<String, String>;

pub(super) struct Messaging {
    client: Client,
    project: String,
    single_defaults: Members,
    multi_defaults: Members,
    /// What failed attempts at `send_multi` have sent, for as long as the binding holds their messages.
    progress: Mutex<Vec<(Weak<Message>, Sent)>>,
}

impl Messaging {
    pub(super) fn new(values: &Values) -> Result<Self, Failure> {
        let defaults = |name: &str| {
            let parsed = parse(values.optional(name).unwrap_or("{}").as_bytes());
            parsed.map_err(|_| Failure::permanent(format_args!("`{name}` is not a JSON object")))
        };
        Ok(Self {
            client: super::client(super::host_url("fcm.googleapis.com", values)?, false, values)?,
            project: values.text(gcp::PROJECT.name).to_owned(),
            single_defaults: defaults("defaultmsg")?,
            multi_defaults: defaults("defaultmultimsg")?,
            progress: Mutex::default(),
        })
    }

    async fn post(&self, message: Members, scope: Scope) -> Result<Reply, Failure> {
        let body = format!(r#"{{"validate_only":{},"message":{}}}"#, scope == Scope::Probe, Json::Object(message));
        let request = self.client.custom(&["v1", "projects", &self.project, "messages"], "send", body)?;

        self.client.exchange(request).await
    }

    /// Returns the name that the service has given a message.
    fn read_name(&self, reply: Reply, scope: Scope) -> Result<String, Failure> {
        let has_defaults = !self.single_defaults.is_empty() || !self.multi_defaults.is_empty();
        let cause = |error: &Value| match error_code(error) {
            Some(code) => Cause::find(CODES, code),
            None if error["status"] != "INVALID_ARGUMENT" => None,
            // The message does not match the API's schema, perhaps because of the defaults.
            None => Some(if has_defaults { Cause::Parameter } else { Cause::Invalid }),
        };

        let is_over_quota = reply.status == StatusCode::TOO_MANY_REQUESTS;
        let sent = match errors::check_with(reply, scope, cause) {
            Err(failure) if is_over_quota && failure.retry_after().is_none() => {
                return Err(failure.with_retry_after(QUOTA_BACKOFF));
            }
            checked => checked?.json()?,
        };

        sent["name"].as_str().map(str::to_owned).ok_or_else(|| cloud::invalid_response("it names no message"))
    }

    async fn send(&self, message: Members, scope: Scope) -> Result<String, Failure> {
        self.read_name(self.post(message, scope).await?, scope)
    }

    pub(super) async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let given = parse(if call.data.is_empty() { b"{}" } else { &call.data[..] })?;
        let mut message =
            if call.method == "send_multi" { &self.multi_defaults } else { &self.single_defaults }.clone();
        if RECIPIENTS.iter().any(|name| given.contains_key(*name)) {
            message.retain(|name, _| !RECIPIENTS.contains(&name.as_str()));
        }
        merge(&mut message, given);
        if call.method == "send_multi" {
            return self.send_multi(call, message).await;
        }
        if RECIPIENTS.iter().filter(|name| message.contains_key(**name)).count() != 1 {
            return Err(Failure::permanent("the message must have exactly one of `token`, `topic` and `condition`"));
        }
        Ok(Response::with_data(Value::from(self.send(message, Scope::Binding).await?).to_string()))
    }

    async fn send_multi(&self, call: &Call, mut message: Members) -> Result<Response, Failure> {
        let listed = message.remove("tokens").unwrap_or(Json::Null);
        let tokens: Option<BTreeSet<String>> =
            listed.items().iter().map(|token| token.as_str().map(str::to_owned)).collect();
        let Some(mut tokens) = tokens.filter(|tokens| (1..=MAX_TOKENS).contains(&tokens.len())) else {
            return Err(Failure::permanent("`tokens` must be an array of 1 to 500 strings"));
        };
        message.retain(|name, _| !RECIPIENTS.contains(&name.as_str()));

        let mut sent = self.take_progress(&call.carrier);
        tokens.retain(|token| !sent.contains_key(token));
        let send = |token: String| {
            let mut message = message.clone();
            message.insert("token".to_owned(), Json::Text(token.clone()));
            async move { (token, self.post(message, Scope::Binding).await) }
        };

        let mut failures = Vec::new();
        let mut stale_tokens = 0;
        let mut results = stream::iter(tokens).map(send).buffer_unordered(CONCURRENCY);
        while let Some((token, result)) = results.next().await {
            stale_tokens += usize::from(result.as_ref().is_ok_and(rejects_token));
            match result.and_then(|reply| self.read_name(reply, Scope::Binding)) {
                Ok(name) => {
                    sent.insert(token, name);
                }
                Err(failure) => failures.push((token, failure)),
            }
        }

        // No retry can help these tokens, and a redrive would send to the others again.
        if !sent.is_empty() && stale_tokens == failures.len() {
            return Ok(report(&sent, &failures));
        }

        // A failure that can pass comes first, so that its tokens are tried again.
        failures.sort_by_key(|(_, failure)| {
            (failure.class() != FailureClass::Unavailable, failure.is_ambiguous(), Reverse(failure.retry_after()))
        });
        if let Some((_, first)) = failures.first() {
            let is_outage = sent.is_empty() && first.class() == FailureClass::Unavailable;
            if is_outage || !call.sender_is_waiting {
                let context = format!("{} of {} tokens failed", failures.len(), failures.len() + sent.len());
                self.progress.lock().push((Arc::downgrade(&call.carrier), sent));
                return Err(first.clone().with_context(context));
            }
        }
        Ok(report(&sent, &failures))
    }

    fn take_progress(&self, message: &Arc<Message>) -> Sent {
        let mut progress = self.progress.lock();
        progress.retain(|(other, _)| other.strong_count() > 0);
        let index = progress.iter().position(|(other, _)| other.as_ptr() == Arc::as_ptr(message));
        index.map(|index| progress.swap_remove(index).1).unwrap_or_default()
    }

    pub(super) async fn probe(&self) -> Result<(), Failure> {
        let message = [("topic".to_owned(), Json::Text("kubemq-probe".to_owned()))].into();
        cloud::probed(self.send(message, Scope::Probe).await)
    }
}

fn error_code(error: &Value) -> Option<&str> {
    error["details"].as_array()?.iter().find_map(|detail| detail["errorCode"].as_str())
}

/// Returns whether a response blames the token, given that the same message has reached another one.
fn rejects_token(reply: &Reply) -> bool {
    let body = reply.json().unwrap_or_default();
    let code = error_code(&body["error"]).or(body["error"]["status"].as_str());

    matches!(code, Some("INVALID_ARGUMENT" | "SENDER_ID_MISMATCH" | "UNREGISTERED"))
}

/// Builds the response to `send_multi`. The keys of its metadata are KubeMQ's, and its data has each token's error.
fn report(sent: &Sent, failures: &[(String, Failure)]) -> Response {
    let errors: Members =
        failures.iter().map(|(token, failure)| (token.clone(), Json::Text(failure.to_string()))).collect();
    let response = Response::with_data(Json::Object(errors).to_string());
    let mut response = response.with_metadata("SuccessCount", sent.len()).with_metadata("FailureCount", failures.len());
    for name in sent.values() {
        response = response.with_metadata(&format!("mesage_{name}"), format_args!("MessageID:{name}, Success:true"));
    }

    response.unapplied_if(!failures.is_empty(), "the push message did not reach some of its tokens")
}

/// Parses a message. KubeMQ also accepts the names of Go's fields, such as `Tokens`, and empty values for unset ones.
fn parse(json: &[u8]) -> Result<Members, Failure> {
    let Json::Object(members) = Json::parse(json)? else {
        return Err(Failure::permanent("`data` is not a JSON object"));
    };
    let mut message = Members::new();
    for (name, value) in members {
        let name = name.to_ascii_lowercase().replace("fcmoptions", "fcm_options");
        match (name.as_str(), value) {
            (_, Json::Null) => {}
            (_, Json::Text(text)) if text.is_empty() => {}
            ("topic", Json::Text(topic)) => {
                message.insert(name, Json::Text(topic.trim_start_matches("/topics/").to_owned()));
            }
            (_, value) => {
                message.insert(name, value);
            }
        }
    }
    Ok(message)
}

fn merge(defaults: &mut Members, given: Members) {
    for (name, value) in given {
        match (defaults.get_mut(&name), value) {
            (Some(Json::Object(defaults)), Json::Object(given)) => merge(defaults, given),
            (_, value) => {
                defaults.insert(name, value);
            }
        }
    }
}
