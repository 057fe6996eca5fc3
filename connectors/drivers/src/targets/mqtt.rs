//! Publishes to topics of an MQTT broker.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target, TargetKind, field_list,
};
use rumqttc::v5::mqttbytes::v5::PublishProperties;
use tokio::sync::Mutex;

use crate::chosen_by::ChosenBy;
use crate::clients::mqtt::connection::Options;
use crate::clients::mqtt::publisher::{Outcome, Publication, Publisher};
use crate::clients::mqtt::{self, properties};
use crate::messaging::destination::reject_injected_dollar;
use crate::messaging::{CONFIRM_TIMEOUT_FIELD, body, tls};

/// The `messaging.mqtt` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "messaging.mqtt",
        about: "Publishes to topics of an MQTT broker.",
        fields: FIELDS,
        tested_with: "Mosquitto 2.0",
        notes: "With QoS 1 or 2, a message is confirmed once the MQTT broker has it. With QoS 0, it is only known to \
             have been written to the connection. Tags are sent as user properties. MQTT 3.1.1 cannot carry them, \
             and lets a broker confirm a message that it denies and discards. A repeated request publishes a \
             duplicate.",
        example: "host: localhost:1883\ntopic: devices/{tags.device}/orders\n",
        is_broker: true,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation { name: "", about: "publishes `data`", fields: REQUEST }],
    connect: |settings| async move { Ok(Box::new(Mqtt::connect(settings).await?) as Box<dyn Target>) }.boxed(),
};

const FIELDS: &[Field] = &field_list![
    mqtt::HOST,
    Field::text(
        "topic",
        "the topic for all messages, with placeholders such as {channel}; if unset, each request names its topic",
    )
    .aliases(&["default_topic"])
    .example("devices/{tags.device}/orders"),
    Field::number("qos", 0, 2, "the quality of service, unless a request sets it")
        .aliases(&["default_qos"])
        .default("1"),
    Field::flag("retain", "whether the MQTT broker retains a topic's last message for later subscribers"),
    Field::number(
        "max_inflight",
        1,
        256,
        "maximum number of unconfirmed messages with QoS 2; it must not exceed the MQTT broker's own limit",
    )
    .default("20"),
    body::MODE,
    mqtt::USERNAME,
    mqtt::PASSWORD,
    mqtt::CLIENT_ID,
    Field {
        about: "the protocol version; by default 5, or 3.1.1 if the MQTT broker does not support that",
        ..mqtt::VERSION
    },
    ..tls::FIELDS,
    CONFIRM_TIMEOUT_FIELD,
];

/// The metadata fields of a request.
const REQUEST: &[Field] =
    &[Field::text("topic", "the topic").required(), Field::number("qos", 0, 2, "the quality of service")];

struct Mqtt {
    settings: Settings,
    topic: Option<Template>,
    publisher: Mutex<Arc<Publisher>>,
}

impl Mqtt {
    async fn connect(settings: Settings) -> Result<Self, Failure> {
        let topic = settings.values.optional("topic").map(Template::parse).transpose()?;
        let publisher = open(mqtt::options(&settings, None)?, &settings).await?;
        Ok(Self { settings, topic, publisher: Mutex::new(Arc::new(publisher)) })
    }

    async fn publisher(&self) -> Result<Arc<Publisher>, Failure> {
        let mut publisher = self.publisher.lock().await;
        if !publisher.is_open() {
            let options = publisher.successor_options(mqtt::options(&self.settings, None)?);
            *publisher = Arc::new(open(options, &self.settings).await?);
        }
        Ok(publisher.clone())
    }

    async fn publish(&self, publication: Publication) -> Result<(), Failure> {
        let values = &self.settings.values;
        let deadline = tokio::time::Instant::now() + values.seconds(CONFIRM_TIMEOUT_FIELD.name);
        let timed_out = || {
            let topic = &publication.topic;
            Failure::unavailable(format_args!("the MQTT broker did not confirm the message to `{topic}` in time"))
        };
        while tokio::time::Instant::now() < deadline {
            let publisher = tokio::time::timeout_at(deadline, self.publisher()).await.map_err(|_| timed_out())??;
            let publishing = publisher.publish(publication.clone(), ChosenBy::of(values, &["topic"]));
            match tokio::time::timeout_at(deadline, publishing).await {
                Ok(Ok(Outcome::Confirmed)) => return Ok(()),
                Ok(Ok(Outcome::NotSent)) => {}
                Ok(Err(failure)) => return Err(failure),
                Err(_) => publisher.abandon(),
            }
        }
        Err(timed_out())
    }
}

async fn open(options: Options, settings: &Settings) -> Result<Publisher, Failure> {
    Box::pin(Publisher::connect(options, settings.values.count("max_inflight"))).await
}

/// Rejects an invalid publish topic, which would make the broker close the connection.
fn validate_topic(topic: &str) -> Result<(), Failure> {
    if topic.is_empty() || topic.len() > 65_535 || topic.contains(['+', '#']) || mqtt::has_disallowed_characters(topic)
    {
        return Err(Failure::permanent(format_args!(
            "`{topic}` is not a valid topic to publish to: it must have 1 to 65535 bytes, without `+`, `#` or control \
             characters"
        )));
    }
    Ok(())
}

#[async_trait]
impl Target for Mqtt {
    fn input_format(&self) -> InputFormat {
        body::input_format(&self.settings.values, self.topic.is_some())
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let values = &self.settings.values;
        let properties = match values.text("version") {
            "3.1.1" => PublishProperties::default(),
            _ => properties::from_tags(&request.message.tags, &request.data)?,
        };
        let (topic, qos, data) = match &self.topic {
            Some(topic) => {
                let topic = topic.render(&request.message, str::to_owned)?;
                reject_injected_dollar(values.text("topic"), &topic)?;
                let (_, request) = body::read(request, values.text(body::MODE.name))?;
                (topic, values.number("qos"), request.data)
            }
            None => {
                let (_, request) = body::read_addressed(request, values.text(body::MODE.name), "topic")?;
                let requested = request.values(&[REQUEST])?;
                let qos = if requested.has("qos") { &requested } else { values }.number("qos");
                (requested.text("topic").to_owned(), qos, request.data)
            }
        };
        validate_topic(&topic)?;
        self.publish(Publication { topic, qos, retain: values.flag("retain"), data, properties }).await?;
        Ok(Response::ok())
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.publisher().await.map(drop)
    }

    async fn close(&self) {
        self.publisher.lock().await.close().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_checked_before_they_are_sent() {
        for topic in ["a", "/a/b c/", "$x"] {
            assert!(validate_topic(topic).is_ok(), "{topic}");
        }
        for topic in ["", "a/+", "#", "a\0", "a\n", "a\u{ffff}", &"x".repeat(65_536)] {
            assert!(validate_topic(topic).is_err());
        }
    }
}
