//! The wire formats of the client API.
//!
//! [`kubemq`] is the client API. A test generates it from `kubemq.proto`, so building the program needs no generator.
//! The other modules hold what all listeners share: request limits ([`validate`]), start positions of subscriptions
//! ([`subscribe`]), the error messages that clients see ([`strings`]), id generation ([`id`]), the stored form of a
//! message ([`stored`]), its JSON form for REST ([`json`]), its form as a Kafka record ([`kafka`]) or an AMQP message
//! ([`amqp`]), and the encoded frames that subscribers receive ([`frame`]). The queue streams keep their messages
//! encoded ([`view`], [`framed`]), and read them with [`fields`]. [`downstream`] has our extensions of their requests.
//! Nothing here waits, reads a clock or uses a socket.

pub mod amqp;
pub mod downstream;
pub mod fields;
pub mod frame;
pub mod framed;
pub mod id;
pub mod json;
pub mod kafka;
pub mod stored;
pub mod strings;
pub mod subscribe;
pub mod validate;
pub mod view;

/// The client API as generated from `kubemq.proto`: messages, client and server.
#[expect(missing_docs, reason = "generated; the fields are described in kubemq.proto")]
pub mod kubemq {
    include!("generated/client.rs");
    #[cfg(feature = "grpc")]
    include!("generated/server.rs");
}

/// The encoded descriptors of `kubemq.proto`, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptors.bin");

/// The gRPC method that stores a prefix of a `QueueMessagesBatchRequest` in a queue. Its response has the results of that
/// prefix, followed by at most one error.
pub const ENQUEUE_IN_ORDER: &str = "/kubemq.kubemq/SendQueueMessagesInOrder";
/// The same method for stored events.
pub const STORE_EVENTS_IN_ORDER: &str = "/kubemq.kubemq/StoreEventsInOrder";
