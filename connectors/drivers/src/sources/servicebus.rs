//! Consumes messages from a queue or subscription of Azure Service Bus.

use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, Item, KindInfo, Settings, Source, SourceKind, field_list};
use serde_json::{Value, json};

use crate::clients::amqp::consumer::QueueSource;
use crate::clients::amqp::message::{self, AmqpMessage};
use crate::clients::amqp::namespace::{self, SERVICE_BUS};
use crate::cloud::lease;
use crate::messaging::MAX_INFLIGHT;
use crate::messaging::tls;

/// The `azure.servicebus` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "azure.servicebus",
        about: "Consumes messages from a queue or subscription of Azure Service Bus.",
        fields: &field_list![
            ..namespace::ACCESS,
            SERVICE_BUS.entity,
            Field::text("subscription", "for a topic: the subscription"),
            MAX_INFLIGHT,
            namespace::TOKEN_LIFETIME,
            namespace::SASL_PLAIN,
            tls::CA_CERT,
        ],
        tested_with: "stand-ins: ActiveMQ Artemis 2.40, and a test server for tokens and locks",
        notes: "A message is completed once it is durable here. Until then its lock is renewed, also while it is only \
             prefetched, so an outage of the target does not raise its delivery count. A duplicate has the same id, \
             `servicebus:ENTITY:SEQUENCE_NUMBER`. A rejected message is abandoned after five seconds, so later ones \
             overtake it, and Service Bus dead-letters it at its max delivery count. Tags are as for \
             `messaging.amqp`, with the prefix `servicebus`. Entities that require sessions are not supported.",
        example: "end_point: sb://shop.servicebus.windows.net\nshared_access_key_name: listen\n\
             shared_access_key: c2VjcmV0\nqueue_name: orders",
        ..KindInfo::DEFAULTS
    },
    on_error: lease::ON_ERROR,
    open: |settings| open(settings).boxed(),
};

async fn open(settings: Settings) -> Result<Box<dyn Source>, Failure> {
    let suffix = settings.values.optional("subscription").map(|name| format!("/Subscriptions/{name}"));
    let suffix = suffix.unwrap_or_default();
    let (endpoint, entity) = SERVICE_BUS.read(&settings.values, &suffix)?;
    QueueSource::open(&endpoint, format!("{entity}{suffix}").into(), &settings, item).await
}

fn item(address: &str, message: AmqpMessage, lock_token: String) -> Item {
    let properties = message::properties(&message);
    let header = message.header.clone().unwrap_or_default();
    let text = |name: &str| properties.get(name).map_or("", String::as_str);
    let metadata = json!({
        "id": text("message_id"),
        "content_type": text("content_type"),
        "correlation_id": text("correlation_id"),
        // AMQP counts the earlier deliveries, and Service Bus all of them.
        "delivery_count": header.delivery_count.saturating_add(1).to_string(),
        "session_id": text("group_id"),
        "group_sequence": text("group_sequence"),
        "label": text("subject"),
        "reply_to": text("reply_to"),
        "to": text("to"),
        "time_to_live": header.ttl.map(|milliseconds| format!("{milliseconds}ms")).unwrap_or_default(),
        "lock_token": lock_token,
        "user_properties": Value::Object(message::application_json(&message)).to_string(),
        "format": "0",
    });
    let id = message::annotation_text(&message, "x-opt-sequence-number");
    let id = id.or_else(|| properties.get("message_id").cloned()).map(|id| format!("servicebus:{address}:{id}"));
    Item { metadata: metadata.to_string(), id, ..message::to_item(message, SERVICE_BUS.tag_prefix, address) }
}
