//! The kinds of sources, one file each.

#[cfg(feature = "stomp")]
pub mod activemq;
#[cfg(feature = "amqp1")]
pub mod amqp;
#[cfg(feature = "amqp1")]
pub mod eventhubs;
#[cfg(feature = "filesystem")]
mod exclusions;
#[cfg(any(feature = "filesystem", feature = "s3"))]
mod file;
#[cfg(feature = "filesystem")]
pub mod filesystem;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "kafka")]
pub mod kafka;
#[cfg(feature = "mqtt")]
pub mod mqtt;
#[cfg(feature = "nats")]
pub mod nats;
#[cfg(feature = "sql")]
pub mod postgres;
#[cfg(feature = "gcp")]
pub mod pubsub;
#[cfg(feature = "amqp")]
pub mod rabbitmq;
#[cfg(feature = "s3")]
pub mod s3;
#[cfg(feature = "amqp1")]
pub mod servicebus;
#[cfg(feature = "aws")]
pub mod sqs;
