//! Broker channels as sources and targets of bindings: `kubemq.queue`, `kubemq.events` and so on.

use crate::broker::Pattern;
use crate::{Field, KindInfo, OnError, field_list};

/// Without an address, or with this broker's own, the channel is local and no network is involved.
const ADDRESS: Field = Field::text(
    "address",
    "address of a remote broker, as host:port; omit it, or give this broker's own address, for a local channel",
);
const CHANNEL: Field = Field::text("channel", "the channel name").required().example("orders");
const CLIENT_ID: Field = Field::text("client_id", "the client id that the binding uses; defaults to `bindings-NAME`");
const TOKEN: Field = Field::text("auth_token", "authentication token for the remote broker").secret();
const TLS: Field = Field::flag("tls", "whether to connect to the remote broker with TLS");
const CA: Field =
    Field::text("ca_cert", "CA certificate for verifying the remote broker, in PEM; `file:PATH` reads it from a file");
const CERTIFICATE: Field =
    Field::text("client_certificate", "client certificate to present to the remote broker, in PEM");
const KEY: Field = Field::text("client_key", "private key of the client certificate, in PEM").secret();
/// How the binding logs in to a broker.
const CLIENT: &[Field] = &[CLIENT_ID, TOKEN, TLS, CA, CERTIFICATE, KEY];
const GROUP: Field = Field::text("group", "consumer group; its members share the messages");
const CONCURRENCY: Field = Field::number(
    "sources",
    1,
    1024,
    "maximum number of messages in flight to the target, unless the binding sets `concurrency`",
);
const RAW_PAYLOAD: Field = Field::flag(
    "do_not_parse_payload",
    "whether to treat the whole body as the payload, even if it looks like a request",
);
const RESPONSE_CHANNEL: Field =
    Field::text("response_channel", "a channel of the same pattern that receives the target's responses");

const EVENT_SOURCE: &[Field] =
    &field_list![ADDRESS, CHANNEL, ..CLIENT, GROUP, RESPONSE_CHANNEL, CONCURRENCY, RAW_PAYLOAD];

/// Client settings of KubeMQ's connectors that are ignored here, because a binding reconnects automatically. KubeMQ's
/// examples also set `dynamic_mapping` on a channel, where it has no effect.
const IGNORED_CLIENT_SETTINGS: &[&str] =
    &["auto_reconnect", "reconnect_interval_seconds", "max_reconnects", "concurrency", "dynamic_mapping"];

const fn about(name: &'static str, text: &'static str, fields: &'static [Field], example: &'static str) -> KindInfo {
    KindInfo {
        name,
        about: text,
        fields,
        ignored: IGNORED_CLIENT_SETTINGS,
        tested_with: "this broker",
        example,
        ..KindInfo::DEFAULTS
    }
}

static SOURCE_KINDS: [KindInfo; 5] = [
    KindInfo {
        ignored: &["auto_reconnect", "max_requeue", "visibility_timeout_seconds", "concurrency", "group"],
        notes: "A message is acknowledged once the target has confirmed it. If the target rejects it, it is retried \
             with exponential backoff.",
        ..about(
            "kubemq.queue",
            "Consumes messages from a queue.",
            &field_list![
                ADDRESS,
                CHANNEL,
                ..CLIENT,
                RESPONSE_CHANNEL,
                CONCURRENCY,
                RAW_PAYLOAD,
                Field::text("resend", "a queue that receives a copy of each message after the target has confirmed it"),
                Field::number("batch_size", 1, 1024, "maximum number of messages to fetch at once").default("64"),
                Field::seconds("wait_timeout", 1, 86400, "how long one poll waits for messages, in seconds")
                    .default("60"),
            ],
            "channel: orders",
        )
    },
    KindInfo {
        notes: "Events wait in memory while the target fails, and become dead letters if there are too many or the \
             binding stops. A crash loses those that wait. With `on_error: skip`, an event is dropped at its first failure.",
        ..about(
            "kubemq.events",
            "Subscribes to the events of a channel, or of all channels that match a wildcard (`*` or `>`).",
            EVENT_SOURCE,
            "channel: sensors.*",
        )
    },
    KindInfo {
        notes: "The binding resumes at its saved offset, even after a restart.",
        ..about(
            "kubemq.events-store",
            "Subscribes to the stored events of a channel.",
            &field_list![
                ..EVENT_SOURCE,
                Field::text(
                    "start_from",
                    "where to start if there is no saved offset: `new`, `first`, `last`, `sequence:N`, \
                     `time:SECONDS` (Unix time) or `time_delta:SECONDS` (before now)",
                )
                .aliases(&["start"])
                .default("new"),
            ],
            "channel: prices",
        )
    },
    about(
        "kubemq.command",
        "Receives the commands of a channel. The sender learns whether the target executed the command.",
        &field_list![ADDRESS, CHANNEL, ..CLIENT, GROUP, CONCURRENCY, RAW_PAYLOAD],
        "channel: switch",
    ),
    about(
        "kubemq.query",
        "Receives the queries of a channel. The sender gets the target's response.",
        &field_list![ADDRESS, CHANNEL, ..CLIENT, GROUP, CONCURRENCY, RAW_PAYLOAD],
        "channel: lookup",
    ),
];

const TIMEOUT: Field =
    Field::number("timeout_seconds", 1, i32::MAX as i64, "how long to wait for a response, in seconds").default("60");
const TARGET_CHANNEL: Field = Field::text(
    "channel",
    "the channel name, or `=` for the message's own channel; it may contain placeholders, as in \
     `orders.{tags.region}`, and a source may append a suffix",
)
.aliases(&["default_channel", "channel_template"])
.example("orders");
const TARGET_CHANNELS: Field =
    Field::list("channels", "several channels that each receive the message; use instead of `channel`");
pub(crate) const KEEP_OFFSETS: Field = Field::flag(
    "keep_offsets",
    "with the source `messaging.kafka`: whether each record keeps its partition and offset; the channel must be a \
     local topic with `kubemq.mirror=true`",
);

static TARGET_KINDS: [KindInfo; 5] = [
    about(
        "kubemq.queue",
        "Sends to a queue. A message is durable before it is acknowledged to the source.",
        &field_list![
            ADDRESS,
            TARGET_CHANNEL,
            TARGET_CHANNELS,
            ..CLIENT,
            Field::number("expiration_seconds", 0, i32::MAX as i64, "message TTL in seconds").default("0"),
            Field::number("delay_seconds", 0, i32::MAX as i64, "delivery delay in seconds").default("0"),
            Field::number("max_receive_count", 0, i32::MAX as i64, "how many times a message may be received")
                .default("0"),
            Field::text("dead_letter_queue", "the queue for messages that reach `max_receive_count`"),
        ],
        "channel: orders",
    ),
    about(
        "kubemq.events",
        "Publishes events, which are not stored.",
        &field_list![ADDRESS, TARGET_CHANNEL, TARGET_CHANNELS, ..CLIENT],
        "channel: sensors",
    ),
    about(
        "kubemq.events-store",
        "Publishes stored events. An event is durable before it is acknowledged to the source.",
        &field_list![ADDRESS, TARGET_CHANNEL, TARGET_CHANNELS, ..CLIENT, KEEP_OFFSETS],
        "channel: prices",
    ),
    about(
        "kubemq.command",
        "Sends commands, which a responder must execute.",
        &field_list![ADDRESS, TARGET_CHANNEL, ..CLIENT, TIMEOUT],
        "channel: switch",
    ),
    about(
        "kubemq.query",
        "Sends queries and returns each response to the source.",
        &field_list![ADDRESS, TARGET_CHANNEL, ..CLIENT, TIMEOUT],
        "channel: lookup",
    ),
];

/// Returns the description of a channel as a source.
#[must_use]
pub fn source(pattern: Pattern) -> &'static KindInfo {
    &SOURCE_KINDS[index_of(pattern)]
}

/// Returns the `on_error` values that a channel source supports, like [`SourceType::on_error`].
///
/// [`SourceType::on_error`]: crate::binding::SourceType::on_error
#[must_use]
pub fn on_error(pattern: Pattern) -> &'static [OnError] {
    match pattern {
        Pattern::Queue => &[OnError::DeadLetter, OnError::Block, OnError::Requeue, OnError::Skip],
        Pattern::EventsStore => &[OnError::DeadLetter, OnError::Block, OnError::Skip],
        Pattern::Events => &[OnError::DeadLetter, OnError::Skip],
        Pattern::Commands | Pattern::Queries | Pattern::Exchange => &[],
    }
}

/// Returns the description of a channel as a target.
#[must_use]
pub fn target(pattern: Pattern) -> &'static KindInfo {
    &TARGET_KINDS[index_of(pattern)]
}

fn index_of(pattern: Pattern) -> usize {
    match pattern {
        // No kind of binding names an exchange.
        Pattern::Queue | Pattern::Exchange => 0,
        Pattern::Events => 1,
        Pattern::EventsStore => 2,
        Pattern::Commands => 3,
        Pattern::Queries => 4,
    }
}

/// Returns the pattern that a kind names: `queue`, `kubemq.queue`, `source.queue`, `target.kubemq.queue` and so on.
#[must_use]
pub fn pattern(kind: &str) -> Option<Pattern> {
    let kind = kind.to_ascii_lowercase();
    let kind = kind.strip_prefix("source.").or_else(|| kind.strip_prefix("target.")).unwrap_or(&kind);
    let name = kind.strip_prefix("kubemq.").unwrap_or(kind).replace('-', "_");
    match name.as_str() {
        "queue" | "queue_stream" => Some(Pattern::Queue),
        "command" => Some(Pattern::Commands),
        "query" => Some(Pattern::Queries),
        name => Pattern::NATIVE.into_iter().find(|pattern| pattern.name() == name),
    }
}

/// In a subscription, `*` stands for one segment of a name and `>` for all remaining ones.
pub(crate) fn matches_wildcards(subscription: &str, channel: &str) -> bool {
    let mut segments = channel.split('.');

    for expected in subscription.split('.') {
        match segments.next() {
            Some(_) if expected == ">" => return true,
            Some(segment) if expected == "*" || expected == segment => {}
            _ => return false,
        }
    }

    segments.next().is_none()
}
