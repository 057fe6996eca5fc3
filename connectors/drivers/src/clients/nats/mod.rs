//! Connections to NATS servers.

pub(crate) mod jetstream;
pub(crate) mod subscription;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_nats::connection::State;
use async_nats::{Client, ConnectErrorKind, ConnectOptions, Event, Request, ServerAddr, ServerError};
use kubemq_connectors::{Failure, Field, Settings, field_list};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::messaging::tls;

pub(crate) const URL: Field =
    Field::text("url", "comma-separated server URLs").required().secret().example("nats://localhost:4222");
const USERNAME: Field = Field::text("username", "the user name");
const PASSWORD: Field = Field::text("password", "the password").secret();
const TOKEN: Field = Field::text("token", "an authentication token, instead of a user name and password").secret();
const TLS: Field = Field::flag("tls", "whether to use TLS; a `tls://` URL or a certificate also enables it");
const TIMEOUT: Field = Field::seconds("timeout", 0, 86_400, "connect timeout in seconds; 0 means 2").default("10");

/// The settings of a connection, other than its URL.
pub(crate) const OPTIONS: &[Field] = &field_list![USERNAME, PASSWORD, TOKEN, TLS, ..tls::FIELDS, TIMEOUT];

/// Detects a server that disappeared without closing the connection.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// How many messages the client library buffers for a subscription. A task empties this buffer as fast as it can.
const SUBSCRIPTION_CAPACITY: usize = 65_536;

/// How many denied subjects are remembered, to report the error to their publishers.
const MAX_DENIED_SUBJECTS: usize = 1024;

/// Precedes the subject in the denial of a subscription. No subject has a space.
pub(crate) const SUBSCRIBING: &str = "subscribing to ";

/// A connection that reconnects automatically.
pub(crate) struct NatsConnection {
    pub(crate) client: Client,
    denials: Arc<Denials>,
    /// The [`connect_count`](Self::connect_count) of the last connection that was given up after a timeout.
    abandoned_connection: AtomicU64,
}

/// The subjects to which the server did not let us publish, and with [`SUBSCRIBING`] those to which it did not let us
/// subscribe. It reports that as an error of the connection, not as a response.
#[derive(Default)]
struct Denials {
    denied_at: Mutex<HashMap<String, Instant>>,
    added: Notify,
}

impl Denials {
    fn add(&self, subject: &str) {
        let mut denied_at = self.denied_at.lock();
        if denied_at.len() >= MAX_DENIED_SUBJECTS
            && let Some(oldest) = denied_at.values().min().copied()
        {
            denied_at.retain(|_, time| *time > oldest);
        }
        denied_at.insert(subject.to_owned(), Instant::now());
        self.added.notify_waiters();
    }
}

/// Connects, and returns once a server has accepted the connection.
pub(crate) async fn connect(settings: &Settings, request_timeout: Duration) -> Result<NatsConnection, Failure> {
    let values = &settings.values;
    let servers: Result<Vec<ServerAddr>, _> = values.list("url").into_iter().map(str::parse).collect();
    let servers = servers.map_err(|_| {
        Failure::permanent("`url` is invalid: give comma-separated server URLs, such as nats://localhost:4222")
    })?;
    let denials = Arc::new(Denials::default());
    let mut options = ConnectOptions::new()
        .name(format!("kubemq/{}", settings.binding))
        .connection_timeout(
            Some(values.seconds("timeout")).filter(|time| !time.is_zero()).unwrap_or(PING_INTERVAL / 10),
        )
        .request_timeout(Some(request_timeout))
        .ping_interval(PING_INTERVAL)
        .subscription_capacity(SUBSCRIPTION_CAPACITY)
        .event_callback({
            let binding = settings.binding.clone();
            let denials = denials.clone();
            move |event| {
                handle_event(&binding, &denials, event);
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
    kubemq_connectors::check::before_connecting()?;
    let client = options.connect(servers).await.map_err(|error| {
        let text = format!("cannot connect to NATS: {error}");
        match error.kind() {
            ConnectErrorKind::ServerParse | ConnectErrorKind::Configuration => Failure::permanent(text),
            // Credentials or certificates can be fixed on either side.
            _ => Failure::unavailable(text),
        }
    })?;
    Ok(NatsConnection { client, denials, abandoned_connection: AtomicU64::new(0) })
}

/// Percent-decodes a part of a URL.
fn percent_decode(part: &str) -> String {
    percent_encoding::percent_decode_str(part).decode_utf8_lossy().into_owned()
}

/// Handles the server's asynchronous events.
fn handle_event(binding: &str, denials: &Denials, event: Event) {
    match event {
        Event::ServerError(ServerError::Other(text)) => {
            let subject_after = |label: &str| Some(text.split_once(label)?.1.split_once('"')?.0);
            if let Some(subject) = subject_after("Publish to \"") {
                denials.add(subject);
            } else if let Some(subject) = subject_after("Subscription to \"") {
                denials.add(&format!("{SUBSCRIBING}{subject}"));
            } else {
                tracing::warn!(binding, error = text, "NATS server reported an error");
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
    /// Fails while the client is reconnecting. It would queue a message and send it long after its sender gave up.
    pub(crate) fn check_connected(&self) -> Result<(), Failure> {
        if self.client.connection_state() == State::Connected {
            return Ok(());
        }
        Err(Failure::unavailable("the connection to NATS broke; reconnecting"))
    }

    /// Replaces the connection after a timeout, because it may be half-open. `connect_count` identifies the connection,
    /// so that many timeouts cause one reconnect.
    pub(crate) async fn abandon(&self, connect_count: u64) {
        if connect_count == self.connect_count()
            && self.check_connected().is_ok()
            && self.abandoned_connection.swap(connect_count, Ordering::AcqRel) != connect_count
            && let Err(error) = self.client.force_reconnect().await
        {
            tracing::debug!(%error, "NATS connection was already closed");
        }
    }

    /// Returns once the server has processed everything sent before. It sends a message to this client's own inbox. If
    /// that is not permitted, the server's error serves as the response.
    pub(crate) async fn round_trip(&self) -> Result<(), Failure> {
        let inbox = self.client.new_inbox();
        let started = Instant::now();
        let echo = self.client.send_request(inbox.clone(), Request::new().inbox(inbox.clone()));
        tokio::select! {
            biased;
            echo = echo => {
                echo.map(drop).map_err(|error| Failure::unavailable(format_args!("NATS does not respond: {error}")))
            }
            () = self.denial(&inbox, started) => {
                self.denials.denied_at.lock().remove(&inbox);
                Ok(())
            }
        }
    }

    /// Returns how many times the client has connected. Messages in flight during a reconnect may be lost.
    pub(crate) fn connect_count(&self) -> u64 {
        self.client.statistics().connects.load(Ordering::Acquire)
    }

    /// Returns when the server last denied publishing to a subject.
    pub(crate) fn denied_at(&self, subject: &str) -> Option<Instant> {
        self.denials.denied_at.lock().get(subject).copied()
    }

    /// Returns a denial of this connection that `matters`, once there is one. Cancel safe.
    pub(crate) async fn any_denial(&self, matters: impl Fn(&str) -> bool) -> String {
        loop {
            let added = self.denials.added.notified();
            if let Some(denial) = self.denials.denied_at.lock().keys().find(|denial| matters(denial)) {
                return denial.clone();
            }
            added.await;
        }
    }

    /// Returns once the server has denied publishing to a subject, at or after `since`.
    pub(crate) async fn denial(&self, subject: &str, since: Instant) {
        loop {
            let added = self.denials.added.notified();
            if self.denied_at(subject).is_some_and(|time| time >= since) {
                return;
            }
            added.await;
        }
    }
}
