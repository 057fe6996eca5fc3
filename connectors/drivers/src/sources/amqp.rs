//! Consumes messages from any server that speaks AMQP 1.0.

use fe2o3_amqp::types::messaging;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, Item, KindInfo, OnError, Settings, Source, SourceKind, field_list};
use serde_json::json;

use crate::clients::amqp::consumer::QueueSource;
use crate::clients::amqp::message::{self, AmqpMessage};
use crate::clients::amqp::{self, Endpoint, TAG_PREFIX};
use crate::messaging::{MAX_INFLIGHT, tls};

/// The `messaging.amqp` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "messaging.amqp",
        about: "Consumes messages from a broker over AMQP 1.0.",
        fields: &field_list![
            amqp::URL,
            amqp::USERNAME,
            amqp::PASSWORD,
            Field::text("address", "the queue or other address").required().example("orders"),
            amqp::ADDRESS_TYPE,
            amqp::VIRTUAL_HOST,
            MAX_INFLIGHT,
            ..tls::FIELDS,
        ],
        tested_with: amqp::ARTEMIS,
        notes: "A message is accepted once the target has confirmed it. Messages that were in flight when a \
             connection broke are redelivered. With `address_type: topic`, nothing is kept while the binding is \
             disconnected. Properties become tags such as `amqp.subject`, application properties `amqp.h.NAME`, and \
             annotations `amqp.a.NAME`. A property that is a list or a map becomes JSON. A body \
             that is neither bytes nor a string arrives as JSON, with the tag `amqp.body_type: json`. A message that \
             cannot be decoded is logged and rejected, so that the server dead-letters it.",
        example: "url: amqp://localhost:5672\nusername: user\npassword: password\naddress: orders",
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Block, OnError::Requeue, OnError::Skip, OnError::DeadLetter],
    open: |settings| open(settings).boxed(),
};

async fn open(settings: Settings) -> Result<Box<dyn Source>, Failure> {
    let values = &settings.values;
    let source = messaging::Source { capabilities: amqp::capabilities(values), ..values.text("address").into() };
    QueueSource::open(&Endpoint::read(values)?, source, &settings, item).await
}

fn item(address: &str, message: AmqpMessage, _: String) -> Item {
    let properties = message::properties(&message);
    let id = properties.get("message_id").map(|id| format!("{TAG_PREFIX}:{id}"));
    Item { metadata: json!(properties).to_string(), id, ..message::to_item(message, TAG_PREFIX, address) }
}
