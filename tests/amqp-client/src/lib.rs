//! A small AMQP 0-9-1 client for the system tests and the simulation.
//!
//! A [`Connection`] has one channel, and opens it again whenever the broker closes it. It has no task of its own: it reads
//! only while a caller waits for something, and sends no heartbeats.

mod connection;
mod requests;

use bytes::Bytes;
pub use kubemq_port_amqp::protocol;
pub use kubemq_proto::amqp::{Properties, Table, Value};

pub use self::connection::{Connection, Login};

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The stream has ended without a `connection.close`.
    #[error("the connection is lost")]
    Lost,
    /// Nothing arrived within the connection's timeout.
    #[error("the broker did not respond in time")]
    TimedOut,
    /// The broker has closed the connection, with this code and text.
    #[error("the broker closed the connection with {0}: {1}")]
    Closed(u16, String),
    /// The broker has closed the channel, with this code and text.
    #[error("the broker closed the channel with {0}: {1}")]
    ChannelClosed(u16, String),
    /// The broker has sent something that the protocol does not allow here.
    #[error("the broker sent {0}")]
    Unexpected(String),
}

/// The result of a request.
pub type Result<T> = std::result::Result<T, Error>;

/// A message from a consumer or from `basic.get`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Delivery {
    /// The consumer's tag, which is empty for `basic.get`.
    pub consumer: Bytes,
    /// The delivery tag.
    pub tag: u64,
    /// The flag `redelivered`.
    pub redelivered: bool,
    /// The exchange that it was published to.
    pub exchange: Bytes,
    /// The key that it was published with.
    pub routing_key: Bytes,
    /// Its properties.
    pub properties: Properties,
    /// Its body.
    pub body: Vec<u8>,
}

impl Delivery {
    /// Returns the body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&Value> {
        self.properties.headers.as_ref()?.get(name)
    }
}

/// Returns text as a field of a method.
#[must_use]
pub fn field(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns a [`Table`], as in `table! { "x-max-length": 5 }`.
#[macro_export]
macro_rules! table {
    ($($name:literal: $value:expr),* $(,)?) => {
        <$crate::Table as FromIterator<_>>::from_iter([$(($crate::field($name), $crate::Value::from($value))),*])
    };
}
