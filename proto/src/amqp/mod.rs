//! The values and message properties of AMQP 0-9-1, and their form as tags.
//!
//! The AMQP port and the RabbitMQ connectors share this module. Decoding returns slices of its input, so copy what is
//! kept for long: a slice keeps the whole buffer alive.
//!
//! | In the message | Tag |
//! |---|---|
//! | The exchange, the routing key or a property | `rabbitmq.NAME`, or `rabbitmq.NAME64` in base64 if it is not UTF-8 |
//! | A text header | Its own name, or `rabbitmq.h.NAME` (see [`TextHeaders`]) |
//! | A text header that is not UTF-8 | `rabbitmq.h64.NAME` |
//! | Any other header | `rabbitmq.json.NAME`, and its wire form in `rabbitmq.amqp.NAME` if JSON is inexact |
//! | A header whose name is not UTF-8 | `rabbitmq.name64.NAME`, with the name and the wire form in base64 |
//! | An empty table of headers | `rabbitmq.headers`, with the value `{}` |
//!
//! Under `h` and `h64`, a name that ends in a dot and a number gets the suffix `.0`, because other connectors number
//! repeated headers that way.

mod from_tags;
mod json;
mod properties;
mod table;
#[cfg(test)]
mod tests;
mod to_tags;
mod value;
pub mod wire;

use bytes::Bytes;

pub use self::from_tags::{InvalidTag, TagProblem};
pub use self::properties::Properties;
pub use self::table::Table;
pub use self::to_tags::{TextHeaders, json_tag};
pub use self::value::Value;
pub use self::wire::DecodeError;

/// How deep tables and arrays may nest. The outermost table counts.
pub const MAX_DEPTH: usize = 64;

/// The tag of a message whose `x-death` header the broker has written. It stands for no header or property.
pub const FORWARDED_TAG: &str = "rabbitmq.forwarded";

/// The tag of the property `priority`.
pub const PRIORITY_TAG: &str = "rabbitmq.priority";

const PREFIX: &str = "rabbitmq.";

/// Everything that AMQP carries with a message, apart from its body.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Envelope {
    /// The exchange that the message was published to. It is empty for the default exchange.
    pub exchange: Bytes,
    /// The key that the message was published with.
    pub routing_key: Bytes,
    /// The properties, including the headers.
    pub properties: Properties,
}

/// Returns whether a message was published over AMQP, given a function that tells which tags it has.
pub(crate) fn was_published(has_tag: impl Fn(&str) -> bool) -> bool {
    has_tag("rabbitmq.routing_key") || has_tag("rabbitmq.routing_key64")
}

/// Returns the name without its suffix, if it ends like `name.1`.
fn without_repetition(name: &str) -> Option<&str> {
    let (name, number) = name.rsplit_once('.')?;
    number.parse::<usize>().is_ok().then_some(name)
}
