//! Azure Service Bus.

use futures_util::FutureExt as _;
use kubemq_connectors::{Field, KindInfo, Operation, TargetKind, field_list};

use super::entity::{self, METHOD, PARTITION_KEY, PROPERTIES};
use crate::clients::amqp::namespace::{self, SERVICE_BUS};
use crate::cloud;
use crate::messaging::body;
use crate::messaging::tls;

/// The `azure.servicebus` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "azure.servicebus",
        about: "Sends messages to a queue or topic of Azure Service Bus.",
        fields: &field_list![
            ..namespace::ACCESS,
            SERVICE_BUS.entity,
            LABEL,
            CONTENT_TYPE,
            MESSAGE_ID,
            CORRELATION_ID,
            SESSION_ID,
            PARTITION_KEY,
            TIME_TO_LIVE,
            body::MODE,
            namespace::TOKEN_LIFETIME,
            namespace::SASL_PLAIN,
            tls::CA_CERT,
            cloud::TIMEOUT,
        ],
        tested_with: "stand-ins: ActiveMQ Artemis 2.40, and a test server for tokens, batches and throttling",
        notes: "The properties from `label` to `partition_key` may have placeholders, and override those of a request. \
             Tags become application properties. Messages that are waiting are sent as one batch, as long as their \
             session and partition key are the same. A message above the entity's size limit fails. While the \
             namespace throttles or the entity is full, the binding waits. A repeated request sends a duplicate, which \
             an entity with duplicate detection drops. If such an entity is also partitioned, it rejects batches \
             without a common key, so set `partition_key`, or the queue source's `batch_size` to 1.",
        example: "end_point: sb://shop.servicebus.windows.net\nshared_access_key_name: send\n\
             shared_access_key: c2VjcmV0\nqueue_name: orders\nlabel: \"{channel}\"",
        is_broker: true,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation { name: "", about: "sends `data`", fields: REQUEST }],
    connect: |settings| async move { entity::target(&SERVICE_BUS, REQUEST, "", &settings.values) }.boxed(),
};

const LABEL: Field = Field::text("label", "the message's subject");
const CONTENT_TYPE: Field = Field::text("content_type", "the media type of its body");
const MESSAGE_ID: Field =
    Field::text("message_id", "its id; defaults to one that is the same for each delivery of a message");
const CORRELATION_ID: Field = Field::text("correlation_id", "the id that correlates a reply with it");
const SESSION_ID: Field = Field::text("session_id", "its session");
const TIME_TO_LIVE: Field =
    Field::number("time_to_live", 1, u32::MAX as i64, "its TTL in milliseconds; defaults to the entity's");

const REQUEST: &[Field] =
    &[METHOD, LABEL, CONTENT_TYPE, MESSAGE_ID, CORRELATION_ID, SESSION_ID, PARTITION_KEY, TIME_TO_LIVE, PROPERTIES];
