//! The configuration of the AMQP port.

use kubemq_port_amqp::{AmqpSettings, ConnectionSettings};

use super::checked::Checked;
use super::keys;

/// Returns `None` if the port is off.
pub(super) fn listener(checked: &Checked) -> Option<AmqpSettings> {
    checked.is_on(&keys::AMQP_ENABLE).then(|| AmqpSettings {
        address: checked.address(&keys::GRPC_BIND, &keys::AMQP_PORT),
        connections: ConnectionSettings {
            virtual_hosts: checked.list(&keys::AMQP_VIRTUAL_HOSTS),
            max_message_bytes: checked.size(&keys::AMQP_MAX_MESSAGE_BYTES),
        },
    })
}
