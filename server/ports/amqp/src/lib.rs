//! The AMQP 0-9-1 port.

pub mod protocol;
