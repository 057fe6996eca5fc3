//! Azure Event Hubs.

use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Target, TargetKind, Values, field_list};

use super::entity::{self, METHOD, PARTITION_KEY, PROPERTIES};
use crate::clients::amqp::namespace::{self, EVENT_HUBS};
use crate::cloud;
use crate::messaging::body;
use crate::messaging::tls;

/// The `azure.eventhubs` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "azure.eventhubs",
        about: "Sends events to Azure Event Hubs.",
        fields: &field_list![
            ..namespace::ACCESS,
            EVENT_HUBS.entity,
            PARTITION_KEY,
            Field::text("partition_id", "instead of a key: the partition for all events"),
            body::MODE,
            namespace::TOKEN_LIFETIME,
            namespace::SASL_PLAIN,
            tls::CA_CERT,
            cloud::TIMEOUT,
        ],
        tested_with: "a stand-in: a test server for tokens, batches and throttling",
        notes: "`partition_key` may have placeholders, and overrides that of a request. Only events in one partition \
             keep their order. Tags become application properties. Events that are waiting are sent as one batch, as \
             long as their key is the same. An event above the hub's size limit fails. While the namespace throttles, \
             the binding waits. A repeated request sends a duplicate, with the same message id.",
        example: "end_point: sb://shop.servicebus.windows.net\nshared_access_key_name: send\n\
             shared_access_key: c2VjcmV0\nentity_path: clicks\npartition_key: \"{body.user}\"",
        is_broker: true,
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation { name: "", about: "sends `data`", fields: REQUEST }],
    connect: |settings| async move { create(&settings.values) }.boxed(),
};

const REQUEST: &[Field] = &[METHOD, PARTITION_KEY, PROPERTIES];

fn create(values: &Values) -> Result<Box<dyn Target>, Failure> {
    if values.has("partition_id") && values.has(PARTITION_KEY.name) {
        return Err(Failure::permanent("set either `partition_key` or `partition_id`, not both"));
    }
    let suffix = values.optional("partition_id").map(|id| format!("/Partitions/{id}")).unwrap_or_default();
    entity::target(&EVENT_HUBS, REQUEST, &suffix, values)
}
