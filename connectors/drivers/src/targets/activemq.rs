//! Sends messages to ActiveMQ destinations.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::content::Content;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target, TargetKind, field_list,
};
use tokio::sync::{Mutex, mpsc};

use crate::chosen_by::ChosenBy;
use crate::clients::stomp::{self, BODY_TYPE_TAG, Frame, StompClient};
use crate::messaging::{CONFIRM_TIMEOUT_FIELD, body, tags, tls};

/// The `messaging.activemq` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "messaging.activemq",
        aliases: &["aws.amazonmq"],
        about: "Sends messages to ActiveMQ queues and topics over STOMP.",
        fields: FIELDS,
        tested_with: "ActiveMQ Classic 6.3",
        notes: "A message is confirmed once ActiveMQ's receipt arrives. It is then on ActiveMQ's disk, unless \
             `persistent` is false. Tags become headers, except for names that ActiveMQ interprets, such as \
             `priority`. A message that came from ActiveMQ gets its type, priority and reply address back; any other \
             is sent as a `BytesMessage`, unless its tag `activemq.body_type` is `text`. A repeated request sends a duplicate.",
        example: "host: localhost:61613\nusername: user\npassword: password\ndestination: /queue/orders\n",
        is_broker: true,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation { name: "", about: "sends `data` as one message", fields: REQUEST }],
    connect: |settings| async move { Ok(Box::new(ActiveMq::connect(settings).await?) as Box<dyn Target>) }.boxed(),
};

const FIELDS: &[Field] = &field_list![
    stomp::HOST,
    Field::text(
        "destination",
        "the destination for all messages, with placeholders such as {channel}; if unset, each request names its \
         destination",
    )
    .aliases(&["default_destination"])
    .example("/queue/orders"),
    Field::flag("persistent", "whether messages survive a restart of ActiveMQ").default("true"),
    body::MODE,
    stomp::USERNAME,
    stomp::PASSWORD,
    ..tls::FIELDS,
    CONFIRM_TIMEOUT_FIELD,
];

/// The metadata fields of a request.
const REQUEST: &[Field] = &[Field::text("destination", "the destination, as /queue/NAME or /topic/NAME").required()];

/// Headers that the broker interprets. Tags with these names are not sent, because an invalid value makes the broker
/// close the connection.
const RESERVED_HEADERS: &[&str] = &[
    "content-length",
    "content-type",
    "destination",
    "expires",
    "persistent",
    "priority",
    "receipt",
    "reply-to",
    "transaction",
    "transformation",
];

struct ActiveMq {
    settings: Settings,
    destination: Option<Template>,
    client: Mutex<Arc<StompClient>>,
}

impl ActiveMq {
    async fn connect(settings: Settings) -> Result<Self, Failure> {
        let destination = settings.values.optional("destination").map(Template::parse).transpose()?;
        let client = open(&settings).await?;
        Ok(Self { settings, destination, client: Mutex::new(Arc::new(client)) })
    }

    async fn client(&self) -> Result<Arc<StompClient>, Failure> {
        let mut client = self.client.lock().await;
        if !client.is_open() {
            *client = Arc::new(open(&self.settings).await?);
        }
        client.check_not_blocked()?;
        Ok(client.clone())
    }

    fn frame(&self, request: Request) -> Result<Frame, Failure> {
        let values = &self.settings.values;
        let (destination, request) = match &self.destination {
            Some(destination) => {
                let destination = destination.render(&request.message, str::to_owned)?;
                reject_injected_syntax(values.text("destination"), &destination)?;
                (destination, body::read(request, values.text(body::MODE.name))?.1)
            }
            None => {
                let (_, request) = body::read_addressed(request, values.text(body::MODE.name), "destination")?;
                (request.values(&[REQUEST])?.text("destination").to_owned(), request)
            }
        };
        let message_tags = &request.message.tags;
        let declared = Content::of(&request.message, &request.data).media_type.unwrap_or("text/plain");
        let content_type = message_tags.get("activemq.content-type").map_or(declared, String::as_str);
        let mut frame = Frame::new("SEND")
            .with("destination", destination)
            .with("content-type", content_type)
            .with("persistent", values.flag("persistent"));
        let body_type = message_tags.get(BODY_TYPE_TAG).map(String::as_str);
        let can_be_text = || std::str::from_utf8(&request.data).is_ok_and(|text| !text.contains('\0'));
        frame = match body_type {
            Some("text" | "object") if can_be_text() => frame,
            Some("map") if can_be_text() => frame.with("transformation", "jms-map-json"),
            // With a length, other clients see a binary message, which may contain any bytes.
            _ => frame.with("content-length", request.data.len()),
        };
        if let Some(address) = message_tags.get("activemq.h.reply-to").filter(|address| !address.is_empty()) {
            frame = frame.with("reply-to", address);
        }
        if let Some(priority @ 0..=9) = message_tags.get("activemq.priority").and_then(|text| text.parse::<u8>().ok()) {
            frame = frame.with("priority", priority);
        }
        for (name, value) in tags::headers(message_tags, "activemq")? {
            let value = std::str::from_utf8(&value).map_err(|_| {
                Failure::permanent(format_args!("the tag `{name}` is not valid UTF-8 and cannot be sent as a header"))
            })?;
            if !RESERVED_HEADERS.contains(&name.as_str()) {
                frame = frame.with(&name, value);
            }
        }
        // STOMP has no escape for it, and the broker would close the connection, which looks like an outage.
        if let Some((name, _)) = frame.headers.iter().find(|(name, value)| name.contains('\0') || value.contains('\0'))
        {
            return Err(Failure::permanent(format_args!("the header {name:?} contains a null character")));
        }
        frame.body = request.data;
        Ok(frame)
    }
}

/// Rejects a destination to which a placeholder added a second destination, a wildcard or options, or characters that
/// ActiveMQ strips, which would select another destination.
fn reject_injected_syntax(template: &str, destination: &str) -> Result<(), Failure> {
    let has_stripped = |text: &str| text.contains(char::is_control) || text.contains("/ ") || text.ends_with(' ');
    if has_stripped(destination) && !has_stripped(template) {
        return Err(Failure::permanent(format_args!(
            "the destination {destination:?} is invalid: a placeholder may not add control characters or outer spaces"
        )));
    }
    let is_injected = |syntax: &&str| destination.matches(syntax).count() > template.matches(syntax).count();
    match [",", "*", ">", "?", "::"].into_iter().find(is_injected) {
        Some(syntax) => Err(Failure::permanent(format_args!(
            "the destination `{destination}` is invalid: `{syntax}` may not come from a placeholder"
        ))),
        None => Ok(()),
    }
}

async fn open(settings: &Settings) -> Result<StompClient, Failure> {
    // There is no subscription, so no messages arrive.
    StompClient::connect(settings, mpsc::channel(1).0).await
}

#[async_trait]
impl Target for ActiveMq {
    fn input_format(&self) -> InputFormat {
        body::input_format(&self.settings.values, self.destination.is_some())
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let frame = self.frame(request)?;
        let chosen_by = ChosenBy::of(&self.settings.values, &["destination"]);
        let sending = async { self.client().await?.send_with_receipt(frame, chosen_by).await };
        match tokio::time::timeout(self.settings.values.seconds(CONFIRM_TIMEOUT_FIELD.name), sending).await {
            Ok(sent) => sent.map(|()| Response::ok()),
            Err(_) => Err(Failure::unavailable("ActiveMQ did not confirm the message in time")),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.client().await.map(drop)
    }

    async fn close(&self) {
        self.client.lock().await.close().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_cannot_add_destinations() {
        assert!(reject_injected_syntax("/queue/audit,/queue/{channel}", "/queue/audit,/queue/orders.eu").is_ok());
        for destination in [
            "/queue/a,/queue/payments",
            "/queue/>",
            "/queue/a.*",
            "/queue/a?x=1",
            "/queue/a::b",
            "/queue/a\n",
            "/queue/a ",
        ] {
            assert!(reject_injected_syntax("/queue/{channel}", destination).is_err(), "{destination}");
        }
    }
}
