//! Subscribes to topics of an MQTT broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, Item, KindInfo, OnError, Settings, Sink, Source, SourceKind, field_list};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::clients::mqtt;
use crate::clients::mqtt::connection::{Client, ConnectionEvent, Events, MqttMessage, Receipt};
use crate::clients::mqtt::properties;
use crate::messaging::checkpoint::Checkpoint;
use crate::messaging::feed::{self, Feed};
use crate::messaging::{DISCONNECT_TIMEOUT, DYNAMIC_MAPPING, MAX_INFLIGHT, tls};

/// The `messaging.mqtt` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "messaging.mqtt",
        about: "Subscribes to topics of an MQTT broker.",
        fields: FIELDS,
        tested_with: "Mosquitto 2.0",
        notes: "With QoS 1 or 2, the MQTT broker keeps messages while the binding is disconnected, and each is \
             acknowledged once the target has confirmed it. If the subscription or the publisher uses QoS 0, \
             messages published while the binding is not subscribed are lost. Retained messages are delivered once \
             for each session, which with `qos: 0` means at each start. The binding remembers its `topic` in this \
             broker, and unsubscribes from the old one when it changes. With `version: 5`, a message's \
             properties become tags, from which an MQTT target restores them.",
        example: "host: localhost:1883\ntopic: devices/+/orders\n",
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Block, OnError::Skip, OnError::DeadLetter],
    open: |settings| async move { Ok(Box::new(MqttSource::open(&settings).await?) as Box<dyn Source>) }.boxed(),
};

const FIELDS: &[Field] = &field_list![
    mqtt::HOST,
    Field::text("topic", "the topic filter; `+` matches one level and `#` matches the rest")
        .required()
        .example("devices/+/orders"),
    DYNAMIC_MAPPING,
    Field::number("qos", 0, 2, "the quality of service; with 0, messages are not acknowledged").default("1"),
    MAX_INFLIGHT,
    mqtt::USERNAME,
    mqtt::PASSWORD,
    mqtt::CLIENT_ID,
    mqtt::VERSION.default("3.1.1"),
    ..tls::FIELDS,
];

const RETAINED_TAG: &str = "mqtt.retained";

/// The retained messages of a new subscription count as complete once none has arrived for this long.
const RETAINED_QUIET_PERIOD: Duration = Duration::from_millis(500);

struct MqttSource {
    client: Client,
    messages: mpsc::Receiver<Result<MqttMessage, Failure>>,
    progress: Arc<Progress>,
    /// Saves the topic filter of a persistent session, if it is not saved yet.
    recorder: Option<(Checkpoint, String)>,
    /// MQTT 3.1.1 sends the retained messages again for each SUBSCRIBE, even if the session has that subscription.
    skips_retained: bool,
    is_mapped: bool,
    max_in_flight: usize,
}

/// How far a new subscription has come.
#[derive(Default)]
struct Progress {
    is_subscribed: AtomicBool,
    retained_received: AtomicU64,
    retained_settled: AtomicU64,
}

impl Progress {
    /// Returns once the broker has accepted the subscription and its retained messages are delivered.
    async fn completion(&self) {
        let mut received_before = None;
        loop {
            let received = self.retained_received.load(Ordering::Relaxed);
            if received_before == Some(received) && self.retained_settled.load(Ordering::Relaxed) == received {
                return;
            }
            received_before = self.is_subscribed.load(Ordering::Relaxed).then_some(received);
            tokio::time::sleep(RETAINED_QUIET_PERIOD).await;
        }
    }
}

/// The saved form of a subscription: whether its retained messages are all delivered, and its filter.
const COMPLETE: &str = "complete:";
const STARTED: &str = "started:";

impl MqttSource {
    async fn open(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let topic = values.text("topic");
        let max_in_flight = values.count(MAX_INFLIGHT.name);
        let is_at_least_once = values.number("qos") > 0;
        let persistent_window = is_at_least_once.then(|| u16::try_from(max_in_flight).unwrap_or(u16::MAX));
        let options = mqtt::options(settings, persistent_window)?;
        let checkpoint = Checkpoint::new(settings, values.text("host"), &mqtt::client_id(settings));
        let saved = if is_at_least_once { checkpoint.load().await? } else { None }.unwrap_or_default();
        let (client, events, session) = Box::pin(options.connect()).await?;
        // A broker cannot be asked which subscriptions a session has.
        if let Some(old) = saved.strip_prefix(COMPLETE).or(saved.strip_prefix(STARTED)).filter(|old| *old != topic) {
            client.unsubscribe(old).await?;
        }
        // Subscribe even in a resumed session, which may be one whose first connection broke before it subscribed.
        client.subscribe(topic, is_at_least_once).await?;
        let is_complete = session.is_resumed && saved.strip_prefix(COMPLETE) == Some(topic);
        // The broker limits unacknowledged messages. The buffer must hold at least that many, because a blocked reader
        // cannot send keepalives.
        let (sender, messages) = mpsc::channel(max_in_flight.max(1024));
        let progress = Arc::new(Progress::default());
        tokio::spawn(receive(events, sender, Arc::clone(&progress)));
        Ok(Self {
            client,
            messages,
            progress,
            recorder: (is_at_least_once && !is_complete).then(|| (checkpoint, topic.to_owned())),
            skips_retained: is_complete && values.text("version") != "5",
            is_mapped: values.flag(DYNAMIC_MAPPING.name),
            max_in_flight,
        })
    }

    fn item(&self, message: MqttMessage) -> Item {
        let MqttMessage { topic, data, is_retained, is_duplicate, receipt, properties } = message;
        let metadata = json!({
            "message_id": receipt.packet_id.to_string(),
            "topic": topic,
            "duplicate": is_duplicate.to_string(),
            "qos": receipt.qos.to_string(),
            "retained": is_retained.to_string(),
        });
        let mut tags = vec![("mqtt.topic".to_owned(), topic.clone())];
        if is_retained {
            tags.push((RETAINED_TAG.to_owned(), "true".to_owned()));
        }
        properties::push(&mut tags, properties);
        let channel = if self.is_mapped { topic } else { String::new() };
        Item { metadata: metadata.to_string(), data, channel, tags, id: None }
    }
}

/// Saves the session's subscription once the broker has accepted it, and again once it is complete.
async fn record(checkpoint: &Checkpoint, topic: &str, progress: &Progress) -> Result<(), Failure> {
    while !progress.is_subscribed.load(Ordering::Relaxed) {
        tokio::time::sleep(RETAINED_QUIET_PERIOD / 10).await;
    }
    checkpoint.save(&format!("{STARTED}{topic}")).await?;
    progress.completion().await;
    checkpoint.save(&format!("{COMPLETE}{topic}")).await
}

/// Returns a sink that accepts retained messages without delivering them.
fn without_retained(sink: Sink) -> Sink {
    sink.skipping(|item| item.tags.iter().any(|(name, _)| name == RETAINED_TAG))
}

/// Reads until the connection closes or the source is dropped. While the buffer is full the connection is not read, and
/// the broker holds new messages.
async fn receive(mut events: Events, messages: mpsc::Sender<Result<MqttMessage, Failure>>, progress: Arc<Progress>) {
    loop {
        let event = tokio::select! {
            biased;
            event = events.next() => event,
            () = messages.closed() => return,
        };
        let message = match event {
            Ok(ConnectionEvent::Message(message)) => {
                progress.retained_received.fetch_add(message.is_retained.into(), Ordering::Relaxed);
                Ok(message)
            }
            Ok(ConnectionEvent::Subscribed) => {
                progress.is_subscribed.store(true, Ordering::Relaxed);
                continue;
            }
            Ok(ConnectionEvent::SubscribeRejected) => {
                Err(Failure::setup("the MQTT broker rejected the subscription to `topic`; check the user's rights"))
            }
            Ok(ConnectionEvent::Disconnected) => return,
            Ok(_) => continue,
            Err(failure) => Err(failure.with_context("cannot receive from MQTT")),
        };
        let is_end = message.is_err();
        if messages.send(message).await.is_err() || is_end {
            return;
        }
    }
}

impl Feed for MqttSource {
    /// The second part is whether the message is a retained one.
    type Receipt = (Receipt, bool);

    async fn next(&mut self) -> Result<(Item, Self::Receipt), Failure> {
        let message =
            self.messages.recv().await.ok_or_else(|| Failure::unavailable("the MQTT connection closed"))??;
        let receipt = (message.receipt, message.is_retained);
        Ok((self.item(message), receipt))
    }

    async fn settle(
        &mut self,
        (receipt, is_retained): Self::Receipt,
        outcome: Result<(), Failure>,
    ) -> Result<(), Failure> {
        // An unacknowledged message is redelivered on the next connection.
        outcome?;
        self.progress.retained_settled.fetch_add(is_retained.into(), Ordering::Relaxed);
        self.client.acknowledge(receipt).await
    }
}

#[async_trait]
impl Source for MqttSource {
    /// MQTT has no nack, and a new connection would lose the messages of QoS 0.
    fn retries_rejected_items(&self) -> bool {
        false
    }

    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        let max_in_flight = self.max_in_flight;
        let recorder = self.recorder.take();
        let progress = Arc::clone(&self.progress);
        let recording = async {
            if let Some((checkpoint, topic)) = &recorder
                && let Err(error) = record(checkpoint, topic, &progress).await
            {
                tracing::warn!(%error, "could not save the MQTT subscription; it stays in the session if `topic` changes");
            }
            std::future::pending().await
        };
        // A repeated retained message takes its turn like any other, because acknowledgements must be sent in order.
        let sink = if self.skips_retained { without_retained(sink) } else { sink };
        let result = tokio::select! {
            biased;
            result = feed::run(self, max_in_flight, &sink, &stop) => result,
            never = recording => never,
        };
        if self.client.disconnect().await {
            // Once DISCONNECT has been sent, so have the acknowledgements before it, and the buffer closes.
            let drained = async { while self.messages.recv().await.is_some() {} };
            if tokio::time::timeout(DISCONNECT_TIMEOUT, drained).await.is_err() {
                tracing::debug!("disconnected from MQTT before the last acknowledgements were sent");
            }
        }
        result
    }
}
