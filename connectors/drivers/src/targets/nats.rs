//! Publishes to NATS subjects.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use async_nats::header::{HeaderName, HeaderValue, NATS_MESSAGE_ID};
use async_nats::jetstream::publish::PublishAck;
use async_nats::jetstream::response::Response as StreamResponse;
use async_nats::{HeaderMap, RequestErrorKind};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target, TargetKind, Values,
    field_list,
};
use parking_lot::Mutex;

use crate::chosen_by::ChosenBy;
use crate::clients::nats;
use crate::clients::nats::NatsConnection;
use crate::clients::nats::jetstream::{self, StreamFinder};
use crate::messaging::destination::reject_injected_dollar;
use crate::messaging::{CONFIRM_TIMEOUT_FIELD, body, tags};

/// The `messaging.nats` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "messaging.nats",
        about: "Publishes to NATS subjects.",
        fields: FIELDS,
        ignored: &["dynamic_mapping"],
        tested_with: "NATS 2.15",
        notes: "If a JetStream stream stores the subject, a message is confirmed once it is stored there. Otherwise \
             the confirmation only means that the server received it, and clients that are not subscribed at that \
             moment never see it. If the user may not call `$JS.API.STREAM.NAMES`, set `jetstream: true` to get the \
             stream's confirmation. Tags become headers, except for the `Nats-Expected-*` and `Nats-Batch-*` headers \
             that a message had in another stream. A repeated request publishes a duplicate; with \
             `deduplicate_by: \"{channel}-{sequence}-{message_id}\"`, a stream drops such duplicates.",
        example: "url: nats://localhost:4222\nsubject: orders.{tags.region}\n",
        is_broker: true,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation { name: "", about: "publishes `data`", fields: REQUEST }],
    connect: |settings| async move { Ok(Box::new(Nats::connect(&settings).await?) as Box<dyn Target>) }.boxed(),
};

const FIELDS: &[Field] = &field_list![
    nats::URL,
    Field::text(
        "subject",
        "the subject for all messages, with placeholders such as {channel}; if unset, each request names its subject",
    )
    .aliases(&["default_subject"])
    .example("orders.{tags.region}"),
    Field::text("deduplicate_by", "the id by which a stream detects duplicate messages, such as {message_id}"),
    jetstream::FIELD,
    body::MODE,
    ..nats::OPTIONS,
    CONFIRM_TIMEOUT_FIELD,
];

/// The metadata fields of a request.
const REQUEST: &[Field] = &[Field::text("subject", "the subject").required()];

/// How long it is cached whether a stream stores a subject, and for how many subjects.
const STREAM_CACHE_TTL: Duration = Duration::from_secs(30);
const MAX_CACHED_SUBJECTS: usize = 1024;

/// The longest subject that fits into the server's default `max_control_line`. A longer line closes the connection.
const MAX_SUBJECT_BYTES: usize = 4000;

/// Prefixes of headers that were instructions to the stream in which a message was first published.
const FIRST_STREAM_HEADERS: &[&str] = &["nats.h.nats-expected-", "nats.h.nats-batch-"];

struct Nats {
    connection: NatsConnection,
    values: Values,
    subject: Option<Template>,
    chosen_by: ChosenBy,
    deduplicate_by: Option<Template>,
    finder: StreamFinder,
    stream_cache: Mutex<HashMap<String, StreamLookup>>,
}

#[derive(Clone, Copy)]
struct StreamLookup {
    cached_at: Instant,
    connect_count: u64,
    has_stream: bool,
}

impl Nats {
    async fn connect(settings: &Settings) -> Result<Self, Failure> {
        let values = settings.values.clone();
        let template = |name| values.optional(name).map(Template::parse).transpose();
        let subject = template("subject")?;
        let deduplicate_by = template("deduplicate_by")?;
        let timeout = values.seconds(CONFIRM_TIMEOUT_FIELD.name);
        // Longer than `within_timeout`, which must be the one that notices a silent server.
        let connection = nats::connect(settings, 2 * timeout).await?;
        let chosen_by = ChosenBy::of(&values, &["subject"]);
        let finder = StreamFinder::new(timeout);
        Ok(Self { connection, values, subject, chosen_by, deduplicate_by, finder, stream_cache: Mutex::default() })
    }

    /// Runs an exchange with the server, and replaces the connection if it times out.
    async fn within_timeout<T>(&self, exchange: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        self.connection.check_connected()?;
        let connect_count = self.connection.connect_count();
        let result = tokio::time::timeout(self.values.seconds(CONFIRM_TIMEOUT_FIELD.name), exchange).await;
        if result.is_err() {
            self.connection.abandon(connect_count).await;
        }
        result.unwrap_or_else(|_| Err(Failure::unavailable("NATS did not respond in time")))
    }

    async fn send(&self, subject: &str, request: Request) -> Result<Response, Failure> {
        let mut headers = headers(&request)?;
        let (has_stream, is_cache_miss) = self.has_stream(subject).await?;
        if !has_stream {
            self.publish(subject, headers, request.data, is_cache_miss).await?;
            return Ok(Response::ok());
        }
        if let Some(id) = &self.deduplicate_by {
            let id = id.render(&request.message, str::to_owned)?.parse::<HeaderValue>();
            let id = id.map_err(|_| Failure::permanent("the value of `deduplicate_by` contains a line break"))?;
            headers.insert(NATS_MESSAGE_ID, id);
        }
        self.store(subject, headers, request.data).await
    }

    /// Publishes to a stream and waits for its acknowledgement.
    async fn store(&self, subject: &str, headers: HeaderMap, data: Bytes) -> Result<Response, Failure> {
        let request = async_nats::Request::new().headers(headers).payload(data);
        let started = Instant::now();
        let response = tokio::select! {
            biased;
            response = self.connection.client.send_request(subject.to_owned(), request) => response,
            () = self.connection.denial(subject, started) => return Err(self.denied(subject)),
        };
        let unconfirmed =
            |reason: &dyn std::fmt::Display| format!("no stream confirmed the message to `{subject}`: {reason}");
        let response = response.map_err(|error| match error.kind() {
            RequestErrorKind::MaxPayloadExceeded | RequestErrorKind::InvalidSubject => {
                Failure::permanent(unconfirmed(&error))
            }
            _ => Failure::unavailable(unconfirmed(&error)),
        })?;
        match serde_json::from_slice::<StreamResponse<PublishAck>>(&response.payload) {
            Ok(StreamResponse::Ok(stored)) => {
                Ok(Response::ok().with_metadata("stream", stored.stream).with_metadata("sequence", stored.sequence))
            }
            Ok(StreamResponse::Err { error }) => Err(jetstream::classify(&error, subject, self.chosen_by)),
            Err(_) => Err(self.chosen_by.failure(unconfirmed(&"a subscriber that is not a stream responded"))),
        }
    }

    /// Publishes with core NATS, and returns once the server has read the message.
    async fn publish(
        &self,
        subject: &str,
        headers: HeaderMap,
        data: Bytes,
        is_cache_miss: bool,
    ) -> Result<(), Failure> {
        let connect_count = self.connection.connect_count();
        let started = Instant::now();
        self.connection.client.publish_with_headers(subject.to_owned(), headers, data).await.map_err(|error| {
            let text = format!("cannot publish the message to `{subject}`: {error}");
            match error.kind() {
                async_nats::client::PublishErrorKind::Send => Failure::unavailable(text),
                _ => Failure::permanent(text),
            }
        })?;
        self.connection.round_trip().await?;
        if is_cache_miss || self.connection.denied_at(subject).is_some() {
            // A permission error arrives before the reply, but another task records it. A second round trip gives that
            // task time.
            self.connection.round_trip().await?;
        }
        if self.connection.connect_count() != connect_count {
            return Err(Failure::unavailable(format_args!(
                "the connection to NATS broke while publishing to `{subject}`"
            )));
        }
        match self.connection.denied_at(subject) {
            Some(time) if time >= started => Err(self.denied(subject)),
            _ => Ok(()),
        }
    }

    fn denied(&self, subject: &str) -> Failure {
        self.chosen_by.failure(format_args!("NATS denied permission to publish to `{subject}`"))
    }

    /// Returns whether a stream stores a subject, and whether that was a cache miss. A subject that had a stream is
    /// expected to have one again, because core NATS would accept its messages and lose them.
    async fn has_stream(&self, subject: &str) -> Result<(bool, bool), Failure> {
        let connect_count = self.connection.connect_count();
        let cached = self.stream_cache.lock().get(subject).copied();
        if let Some(cached) = cached
            && (cached.has_stream
                || cached.connect_count == connect_count && cached.cached_at.elapsed() < STREAM_CACHE_TTL)
        {
            return Ok((cached.has_stream, false));
        }
        let has_stream = if self.values.has(jetstream::FIELD.name) {
            self.values.flag(jetstream::FIELD.name)
        } else {
            !self.finder.streams_of(&self.connection, subject).await?.is_empty()
        };
        let mut cached = self.stream_cache.lock();
        if cached.len() >= MAX_CACHED_SUBJECTS {
            cached.clear();
        }
        cached.insert(subject.to_owned(), StreamLookup { cached_at: Instant::now(), connect_count, has_stream });
        Ok((has_stream, true))
    }
}

#[async_trait]
impl Target for Nats {
    fn input_format(&self) -> InputFormat {
        body::input_format(&self.values, self.subject.is_some())
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let (subject, request) = match &self.subject {
            Some(subject) => {
                let subject = subject.render(&request.message, str::to_owned)?;
                reject_injected_dollar(self.values.text("subject"), &subject)?;
                (subject, body::read(request, self.values.text(body::MODE.name))?.1)
            }
            None => {
                let (_, request) = body::read_addressed(request, self.values.text(body::MODE.name), "subject")?;
                (request.values(&[REQUEST])?.text("subject").to_owned(), request)
            }
        };
        validate_subject(&subject)?;
        self.within_timeout(Box::pin(self.send(&subject, request))).await
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.within_timeout(self.connection.round_trip()).await
    }

    async fn close(&self) {
        if let Err(error) = self.connection.client.drain().await {
            tracing::debug!(%error, "NATS connection was already closed at disconnect");
        }
    }
}

/// Rejects an invalid publish subject, which would make the server close the connection.
fn validate_subject(subject: &str) -> Result<(), Failure> {
    if subject.len() > MAX_SUBJECT_BYTES {
        return Err(Failure::permanent(format_args!("the subject is longer than {MAX_SUBJECT_BYTES} bytes")));
    }
    let is_plain = |token: &str| {
        !token.is_empty()
            && token != "*"
            && token != ">"
            && !token.contains(|c: char| c.is_whitespace() || c.is_control())
    };
    if subject.split('.').all(is_plain) {
        return Ok(());
    }
    Err(Failure::permanent(format_args!(
        "`{subject}` is not a valid subject to publish to: use dot-separated tokens without spaces, `*` or `>`"
    )))
}

fn headers(request: &Request) -> Result<HeaderMap, Failure> {
    let mut headers = HeaderMap::new();
    let mut message_tags = request.message.tags.clone();
    message_tags.retain(|tag, _| {
        let tag = tag.to_ascii_lowercase();
        !FIRST_STREAM_HEADERS.iter().any(|prefix| tag.starts_with(prefix))
    });
    for (name, value) in tags::headers(&message_tags, "nats")? {
        let invalid = || Failure::permanent(format_args!("the tag `{name}` cannot be sent as a NATS header"));
        let value = std::str::from_utf8(&value).map_err(|_| invalid())?;
        headers.append(
            name.parse::<HeaderName>().map_err(|_| invalid())?,
            value.parse::<HeaderValue>().map_err(|_| invalid())?,
        );
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_are_checked_before_they_are_sent() {
        for subject in ["a", "orders.eu.7", "$KV.a"] {
            assert!(validate_subject(subject).is_ok(), "{subject}");
        }
        for subject in ["", "a..b", ".a", "a.", "a.*", "a.>", "a b", "a\r\nPUB b 0", &"a".repeat(4001)] {
            assert!(validate_subject(subject).is_err(), "{subject}");
        }
    }

    #[test]
    fn expectations_of_the_first_stream_are_not_forwarded() {
        let names = [
            "nats.h.Nats-Expected-Stream",
            "nats.h.Nats-Batch-Id",
            "nats.h.Nats-Msg-Id",
            "Nats-Expected-Last-Sequence",
        ];
        let tags = names.map(|name| (name.to_owned(), "1".to_owned())).into();
        let headers =
            headers(&Request::raw(kubemq_connectors::Message { tags, ..kubemq_connectors::Message::default() }))
                .unwrap();
        let mut sent: Vec<String> = headers.iter().map(|(name, _)| name.to_string()).collect();
        sent.sort();
        assert_eq!(sent, ["Nats-Expected-Last-Sequence", "Nats-Msg-Id"], "a sender's own expectation is kept");
    }
}
