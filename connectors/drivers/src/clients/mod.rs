//! The clients for other message brokers, one for each protocol. A protocol's source and target share its client.

#![cfg_attr(not(feature = "full"), allow(dead_code, reason = "no single kind uses all of this module"))]

#[cfg(feature = "amqp1")]
pub(crate) mod amqp;
#[cfg(feature = "kafka")]
pub(crate) mod kafka;
#[cfg(feature = "mqtt")]
pub(crate) mod mqtt;
#[cfg(feature = "nats")]
pub(crate) mod nats;
#[cfg(feature = "amqp")]
pub(crate) mod rabbitmq;
#[cfg(feature = "stomp")]
pub(crate) mod stomp;
