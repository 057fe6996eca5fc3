//! Connections to NATS servers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_nats::{Client, ConnectErrorKind, ConnectOptions, Event, RequestErrorKind, ServerAddr, ServerError};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::messaging::tls;
use crate::{Failure, Field, Settings};

/// The connection and authentication settings. Use them together with [`tls::FIELDS`].
pub(crate) const FIELDS: &[Field] = &[
    Field::text("url", "comma-separated server URLs").required().secret().example("nats://localhost:4222"),
    Field::text("username", "the user name"),
    Field::text("password", "the password").secret(),
    Field::text("token", "an authentication token, instead of a user name and password").secret(),
    Field::flag("tls", "whether to use TLS; a `tls://` URL or a certificate also enables it"),
    Field::seconds("timeout", 0, 86_400, "connect timeout in seconds; 0 means 2").default("100"),
];

/// Detects a server that disappeared without closing the connection.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// How many messages a subscription buffers.
const SUBSCRIPTION_CAPACITY: usize = 1024;

/// How many subjects denied by the server are remembered, to report the error to their publishers. Further denials are
/// only logged.
const MAX_DENIED_SUBJECTS: usize = 1024;

/// A connection that reconnects automatically.
pub(crate) struct NatsConnection {
    pub(crate) client: Client,
    denied_subjects: Arc<Mutex<BTreeSet<String>>>,
}

/// Connects, and returns once a server has accepted the connection.
pub(crate) async fn connect(settings: &Settings, request_timeout: Duration) -> Result<NatsConnection, Failure> {
    let values = &settings.values;
    let servers: Result<Vec<ServerAddr>, _> = values.list("url").into_iter().map(str::parse).collect();
    let servers = servers.map_err(|_| {
        Failure::permanent("`url` is invalid: give comma-separated server URLs, such as nats://localhost:4222")
    })?;
    let denied_subjects = Arc::new(Mutex::new(BTreeSet::new()));
    let mut options = ConnectOptions::new()
        .name(format!("kubemq/{}", settings.binding))
        .connection_timeout(
            Some(values.seconds("timeout")).filter(|time| !time.is_zero()).unwrap_or(PING_INTERVAL / 10),
        )
        .request_timeout(Some(request_timeout))
        .ping_interval(PING_INTERVAL)
        .subscription_capacity(SUBSCRIPTION_CAPACITY)
        .event_callback({
            let (binding, denied_subjects) = (settings.binding.clone(), denied_subjects.clone());
            move |event| {
                handle_event(&binding, &denied_subjects, event);
                std::future::ready(())
            }
        });
    if values.flag("tls") || tls::is_configured(values) || servers.iter().any(|server| server.scheme() == "tls") {
        options = options.require_tls(true).tls_client_config(tls::config(values)?);
    }
    if let Some(token) = values.optional("token") {
        options = options.token(token.to_owned());
    } else if let Some(user) = values.optional("username") {
        options = options.user_and_password(user.to_owned(), values.text("password").to_owned());
    } else if let Some(user) = servers.iter().find_map(ServerAddr::username) {
        // The library ignores credentials in a URL. A user name without a password is a token.
        let password = servers.iter().find_map(ServerAddr::password);
        options = match password {
            Some(password) => options.user_and_password(percent_decode(user), percent_decode(password)),
            None => options.token(percent_decode(user)),
        };
    }
    let client = options.connect(servers).await.map_err(|error| {
        let text = format!("cannot connect to NATS: {error}");
        match error.kind() {
            ConnectErrorKind::ServerParse | ConnectErrorKind::Configuration => Failure::permanent(text),
            // Credentials or certificates can be fixed on either side.
            _ => Failure::unavailable(text),
        }
    })?;
    Ok(NatsConnection { client, denied_subjects })
}

/// Percent-decodes a part of a URL.
fn percent_decode(part: &str) -> String {
    percent_encoding::percent_decode_str(part).decode_utf8_lossy().into_owned()
}

/// Handles the server's asynchronous events.
fn handle_event(binding: &str, denied_subjects: &Mutex<BTreeSet<String>>, event: Event) {
    match event {
        // Subjects that were denied before may be allowed now.
        Event::Connected => denied_subjects.lock().clear(),
        Event::ServerError(ServerError::Other(text)) => {
            tracing::warn!(binding, error = text, "NATS server reported an error");
            let subject = text.split_once("Publish to \"").and_then(|(_, rest)| rest.split_once('"'));
            let mut denied_subjects = denied_subjects.lock();
            if let Some((subject, _)) = subject
                && denied_subjects.len() < MAX_DENIED_SUBJECTS
            {
                denied_subjects.insert(subject.to_owned());
            }
        }
        Event::SlowConsumer(_) => {
            tracing::warn!(
                binding,
                "slow consumer: NATS messages arrived faster than they were processed, and some were dropped"
            )
        }
        other => tracing::debug!(binding, event = %other, "NATS"),
    }
}

impl NatsConnection {
    /// Returns the stream that stores a subject's messages, if any.
    pub(crate) async fn stream_of(&self, subject: &str) -> Result<Option<String>, Failure> {
        let request = json!({ "subject": subject }).to_string();
        let response = match self.client.request("$JS.API.STREAM.NAMES", request.into()).await {
            Ok(response) => response,
            Err(error) if error.kind() == RequestErrorKind::NoResponders => return Ok(None),
            Err(error) => {
                let what = format!("cannot determine whether a stream stores `{subject}`");
                return Err(Failure::unavailable(error).with_context(what));
            }
        };
        let response: Value = serde_json::from_slice(&response.payload).unwrap_or_default();
        Ok(response["streams"][0].as_str().map(str::to_owned))
    }

    /// Returns once the server has processed everything sent before. It sends a request to a subject without
    /// subscribers, and waits for the server's "no responders" reply.
    pub(crate) async fn round_trip(&self) -> Result<(), Failure> {
        match self.client.request(self.client.new_inbox(), "".into()).await {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == RequestErrorKind::NoResponders => Ok(()),
            Err(error) => Err(Failure::unavailable(format_args!("NATS does not respond: {error}"))),
        }
    }

    /// Returns how many times the client has connected. Messages in flight during a reconnect may be lost.
    pub(crate) fn connect_count(&self) -> u64 {
        self.client.statistics().connects.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Returns whether the server has denied publishing to a subject since the last connect.
    pub(crate) fn is_denied(&self, subject: &str) -> bool {
        self.denied_subjects.lock().contains(subject)
    }
}
