//! Consumes messages from NATS subjects.

use std::time::{Duration, Instant};

use async_nats::Message;
use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull};
use async_nats::jetstream::message::AckKind;
use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{
    Failure, FailureClass, Field, Item, KindInfo, OnError, Settings, Sink, Source, SourceKind, field_list,
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::clients::nats;
use crate::clients::nats::NatsConnection;
use crate::clients::nats::jetstream::{self, StreamFinder};
use crate::clients::nats::subscription::{ACK_WAIT, Lease, Subscription};
use crate::messaging::feed::{self, Feed};
use crate::messaging::{DISCONNECT_TIMEOUT, DYNAMIC_MAPPING, MAX_INFLIGHT, REDELIVERY_DELAY, fingerprint, tags};

/// The `messaging.nats` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "messaging.nats",
        about: "Consumes messages from NATS subjects.",
        fields: FIELDS,
        tested_with: "NATS 2.15",
        notes: "If JetStream streams store the subject, the binding creates a durable consumer on each of them and \
             acknowledges a message once the target has confirmed it. It then receives only what those streams \
             store. After a crash, messages that were in flight are redelivered 30 seconds later, after newer ones; \
             `max_inflight: 1` keeps the order even then. Without a stream, or without permission to use JetStream, \
             the binding subscribes with core NATS, which has no acknowledgements: a message is lost if it is \
             published while the binding is not subscribed, or if 64 MiB are already waiting. One that the target \
             rejects becomes a dead letter, unless `on_error` is `skip`.",
        example: "url: nats://localhost:4222\nsubject: orders.>\n",
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Block, OnError::Requeue, OnError::Skip, OnError::DeadLetter],
    open: |settings| async move { Ok(Box::new(NatsSource::open(&settings).await?) as Box<dyn Source>) }.boxed(),
};

const FIELDS: &[Field] = &field_list![
    nats::URL,
    Field::text("subject", "the subject; `*` matches one token and `>` matches the rest")
        .required()
        .example("orders.>"),
    DYNAMIC_MAPPING,
    Field::text(
        "consumer",
        "the name of the durable JetStream consumer; by default it is derived from the binding's name, and from the \
         subject if the binding has several sources",
    ),
    jetstream::FIELD,
    Field::choice("deliver", &["new", "all"], "where a new JetStream consumer starts").default("new"),
    Field::text("group", "the queue group to join if no stream stores the subject"),
    MAX_INFLIGHT,
    ..nats::OPTIONS,
];

/// The timeout for requests to the server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The redelivery delay of a nack at shutdown. It keeps the messages from being redelivered to this consumer before it
/// is gone.
const NACK_DELAY: Duration = Duration::from_millis(200);

/// Maximum number of streams that one source consumes.
const MAX_STREAMS: usize = 64;

struct NatsSource {
    connection: NatsConnection,
    subscription: Subscription,
    settings: Settings,
    is_core: bool,
    has_nacked: bool,
}

impl NatsSource {
    async fn open(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let connection = nats::connect(settings, REQUEST_TIMEOUT).await?;
        let client = connection.client.clone();
        let subject = values.text("subject");
        let wants_jetstream = values.has(jetstream::FIELD.name).then(|| values.flag(jetstream::FIELD.name));
        let streams = match wants_jetstream {
            Some(false) => Vec::new(),
            _ => StreamFinder::new(REQUEST_TIMEOUT).streams_of(&connection, subject).await?,
        };
        if streams.len() > MAX_STREAMS {
            return Err(consume_error(subject, format_args!("more than {MAX_STREAMS} streams store it; narrow it")));
        }
        let is_core = streams.is_empty();
        let subscription = if !is_core {
            let mut consumers = Vec::new();
            for stream in streams {
                consumers.push(Box::pin(consume(&connection, settings, stream)).await?);
            }
            Subscription::jetstream(client, consumers, values.count(MAX_INFLIGHT.name))
        } else if wants_jetstream == Some(true) {
            return Err(consume_error(subject, "no stream stores it, or this user may not use JetStream"));
        } else {
            let subscriber = match values.optional("group") {
                Some(group) => client.queue_subscribe(subject.to_owned(), group.to_owned()).await,
                None => client.subscribe(subject.to_owned()).await,
            };
            let subscriber = subscriber.map_err(|error| consume_error(subject, error))?;
            // The subscription is in place once the server has responded.
            connection.round_trip().await?;
            Subscription::core(client, settings.binding.clone(), subscriber)
        };
        Ok(Self { connection, subscription, settings: settings.clone(), is_core, has_nacked: false })
    }

    fn item(&self, message: Message) -> Item {
        let subject = message.subject.as_str();
        let reply = message.reply.as_deref().unwrap_or_default();
        let mut message_tags = vec![("nats.subject".to_owned(), subject.to_owned())];
        for (name, values) in message.headers.iter().flat_map(async_nats::HeaderMap::iter) {
            for (repeat, value) in values.iter().enumerate() {
                tags::push_header(&mut message_tags, "nats", name.as_ref(), repeat, value.as_str().as_bytes());
            }
        }
        Item {
            metadata: json!({ "subject": subject, "replay": reply }).to_string(),
            channel: if self.settings.values.flag(DYNAMIC_MAPPING.name) { subject.to_owned() } else { String::new() },
            data: message.payload,
            tags: message_tags,
            id: None,
        }
    }

    /// Nacks the messages that were received but will not be delivered, so that they need not wait for the ack timeout.
    async fn nack_remaining(&mut self) {
        self.subscription.closing.cancel();
        // Nack only once nothing is pulled any more, or the messages would come straight back.
        let mut leases = Vec::new();
        while let Some(Ok(received)) = self.subscription.next().await {
            leases.extend(received.stored.map(|(_, lease)| lease));
        }
        for lease in leases {
            self.has_nacked = true;
            if let Err(error) = lease.settle(AckKind::Nak(Some(NACK_DELAY))).await {
                tracing::debug!(%error, "could not nack a NATS message; it will be redelivered after the ack timeout");
                return;
            }
        }
    }
}

fn consume_error(subject: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::unavailable(format_args!("cannot consume from the NATS subject `{subject}`: {reason}"))
}

/// Creates or updates the source's durable consumer on a stream, and starts pulling from it.
async fn consume(connection: &NatsConnection, settings: &Settings, stream: String) -> Result<pull::Stream, Failure> {
    let values = &settings.values;
    let subject = values.text("subject");
    let max_in_flight = values.count(MAX_INFLIGHT.name);
    let config = pull::Config {
        durable_name: Some(consumer_name(connection, settings, &stream).await?),
        deliver_policy: if values.text("deliver") == "all" { DeliverPolicy::All } else { DeliverPolicy::New },
        ack_policy: AckPolicy::Explicit,
        ack_wait: ACK_WAIT,
        max_ack_pending: i64::try_from(max_in_flight).unwrap_or(i64::MAX),
        filter_subject: subject.to_owned(),
        ..pull::Config::default()
    };
    let context = async_nats::jetstream::new(connection.client.clone());
    let consumer =
        context.create_consumer_on_stream(config, stream).await.map_err(|error| consume_error(subject, error))?;
    let messages = consumer.stream().max_messages_per_batch(max_in_flight).messages().await;
    messages.map_err(|error| consume_error(subject, error))
}

/// Chooses the consumer's name. Sources of one binding that have different subjects need different consumers. A source
/// keeps the consumer that it has when other sources are added or removed, because that holds its position.
async fn consumer_name(connection: &NatsConnection, settings: &Settings, stream: &str) -> Result<String, Failure> {
    let values = &settings.values;
    let siblings = &settings.siblings;
    let subject = values.text("subject");
    // A name may not contain dots, spaces or slashes.
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' };
    let plain = match values.optional("consumer") {
        Some(name) => name.to_owned(),
        None => format!("kubemq-{}", settings.binding.chars().map(sanitize).collect::<String>()),
    };
    let with_subject = format!("{plain}-{}", fingerprint(subject));
    let is_contested =
        siblings.before.iter().chain(&siblings.after).any(|other| other.text("consumer") == values.text("consumer"));
    if !is_contested && values.has("consumer") {
        return Ok(plain);
    }
    let is_plain = filter_of(connection, stream, &plain).await?.is_some_and(|filter| filter == subject)
        || !is_contested && filter_of(connection, stream, &with_subject).await?.is_none();
    Ok(if is_plain { plain } else { with_subject })
}

/// Returns the filter subject of a consumer. Returns `None` if it does not exist, or if this user may not inspect it.
async fn filter_of(connection: &NatsConnection, stream: &str, consumer: &str) -> Result<Option<String>, Failure> {
    let request = format!("$JS.API.CONSUMER.INFO.{stream}.{consumer}");
    let started = Instant::now();
    let failure = |reason: &dyn std::fmt::Display| {
        Failure::unavailable(format_args!("cannot look up the NATS consumer `{consumer}`: {reason}"))
    };
    let response = tokio::select! {
        biased;
        response = connection.client.request(request.clone(), "".into()) => response.map_err(|error| failure(&error))?,
        () = connection.denial(&request, started) => return Ok(None),
    };
    let info: Value = serde_json::from_slice(&response.payload).map_err(|error| failure(&error))?;
    match info.get("error") {
        None => Ok(Some(info["config"]["filter_subject"].as_str().unwrap_or_default().to_owned())),
        Some(error) if error["code"] == 404 => Ok(None),
        Some(error) => Err(failure(&error["description"])),
    }
}

impl Feed for NatsSource {
    type Receipt = Option<Lease>;

    async fn next(&mut self) -> Result<(Item, Self::Receipt), Failure> {
        let subject = self.settings.values.text("subject");
        let is_needed = |denial: &str| match denial.strip_prefix(nats::SUBSCRIBING) {
            Some(denied) => !self.is_core || denied == subject,
            None => denial.starts_with("$JS.API.CONSUMER.MSG.NEXT.") || denial.starts_with("$JS.ACK."),
        };
        let received = tokio::select! {
            biased;
            denial = self.connection.any_denial(is_needed) => {
                return Err(Failure::setup(format_args!("NATS denied permission for {denial}; grant it to the user")));
            }
            received = self.subscription.next() => received,
        };
        let received = received.ok_or_else(|| Failure::unavailable("the NATS subscription was closed"))??;
        let mut item = self.item(received.message);
        let Some((position, lease)) = received.stored else { return Ok((item, None)) };
        item.id = Some(format!("nats:{}:{}", position.stream, position.sequence));
        item.tags.push(("nats.stream".into(), position.stream));
        item.tags.push(("nats.sequence".into(), position.sequence.to_string()));
        item.tags.push(("nats.timestamp_ms".into(), position.timestamp_ms.to_string()));
        Ok((item, Some(lease)))
    }

    async fn settle(&mut self, receipt: Self::Receipt, outcome: Result<(), Failure>) -> Result<(), Failure> {
        let is_rejected = outcome.as_ref().is_err_and(|failure| failure.class() != FailureClass::Unavailable);
        let Some(lease) = receipt else {
            // Core NATS never redelivers, so stopping would only lose the buffered messages too.
            return match outcome {
                Err(error) if is_rejected => {
                    let binding = &*self.settings.binding;
                    tracing::warn!(
                        binding,
                        error = %error.one_line(),
                        "core NATS message is lost, because neither the target nor the dead-letter queue accepted it"
                    );
                    Ok(())
                }
                outcome => outcome,
            };
        };
        let should_requeue = is_rejected && self.settings.on_error == OnError::Requeue;
        self.has_nacked |= outcome.is_err() && !should_requeue;
        let ack = match outcome {
            Ok(()) => AckKind::Ack,
            Err(_) => AckKind::Nak(Some(if should_requeue { REDELIVERY_DELAY } else { NACK_DELAY })),
        };
        lease.settle(ack).await?;
        if should_requeue { Ok(()) } else { outcome }
    }
}

#[async_trait]
impl Source for NatsSource {
    fn keeps_unconfirmed_items(&self) -> bool {
        !self.is_core
    }

    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        let max_in_flight = self.settings.values.count(MAX_INFLIGHT.name);
        let result = feed::run(self, max_in_flight, &sink, &stop).await;
        if self.is_core {
            self.subscription.closing.cancel();
            let mut lost = 0;
            while let Some(Ok(_)) = self.subscription.next().await {
                lost += 1;
            }
            if lost > 0 {
                let binding = &*self.settings.binding;
                tracing::warn!(binding, lost, "source stopped; its buffered core NATS messages are lost");
            }
            return result;
        }
        if tokio::time::timeout(DISCONNECT_TIMEOUT, self.nack_remaining()).await.is_err() {
            tracing::debug!("could not nack all NATS messages; they will be redelivered after the ack timeout");
        }
        // The acknowledgements are in flight until the server has responded.
        let flushed = self.connection.round_trip().await;
        if self.has_nacked {
            // Wait out the delay, so that the next consumer receives them before newer messages. It starts only when
            // the server has the nacks, which may be after a reconnect.
            tokio::time::sleep(NACK_DELAY).await;
        }
        result.and(flushed)
    }
}
