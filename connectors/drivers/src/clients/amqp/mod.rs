//! AMQP 1.0, which is also the protocol of Azure Service Bus and Event Hubs.

pub(crate) mod connection;
pub(crate) mod consumer;
mod errors;
mod locks;
pub(crate) mod management;
pub(crate) mod message;
pub(crate) mod namespace;
mod nesting;
pub(crate) mod publisher;
mod undecodable;

use std::sync::Arc;

use fe2o3_amqp::sasl_profile::SaslProfile;
use fe2o3_amqp::types::primitives::{Array, Symbol};
use kubemq_connectors::{Failure, Field, Values};
use percent_encoding::percent_decode_str;
use reqwest::Url;

use crate::cloud::azure::claims::Claims;
use crate::messaging::tls;

/// Maximum size of a frame from the server.
const MAX_FRAME_BYTES: u32 = 256 << 10;
const BUFFER_BYTES: usize = 64 << 10;

/// What the catalog says about the server.
pub(crate) const ARTEMIS: &str = "ActiveMQ Artemis 2.40";
/// The prefix of the tags that the source `messaging.amqp` writes.
pub(crate) const TAG_PREFIX: &str = "amqp";

pub(crate) const URL: Field =
    Field::text("url", "the server, as amqp://HOST:PORT, or amqps://HOST:PORT for TLS; it may include a login")
        .required()
        .secret()
        .example("amqp://localhost:5672");
pub(crate) const USERNAME: Field = Field::text("username", "the user, unless `url` has one; if unset, it is anonymous");
pub(crate) const PASSWORD: Field = Field::text("password", "the user's password").secret();
pub(crate) const VIRTUAL_HOST: Field =
    Field::text("virtual_host", "the host name in the handshake, such as `vhost:NAME` for RabbitMQ");
pub(crate) const ADDRESS_TYPE: Field = Field::choice(
    "address_type",
    &["queue", "topic"],
    "what the address is, for a server that has both kinds, such as ActiveMQ Artemis; a topic discards messages while \
     it has no subscription",
)
.default("queue");

/// A server, and how to authenticate to it.
pub(crate) struct Endpoint {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) tls: Option<Arc<rustls::ClientConfig>>,
    pub(crate) virtual_host: Option<String>,
    pub(crate) login: SaslProfile,
    /// The tokens for a server that authorizes by them.
    pub(crate) claims: Option<Arc<Claims>>,
}

impl Endpoint {
    /// Reads the settings of `messaging.amqp`.
    pub(crate) fn read(values: &Values) -> Result<Self, Failure> {
        let invalid = || Failure::permanent("`url` is not of the form amqp://HOST:PORT or amqps://HOST:PORT");
        let url = Url::parse(values.text(URL.name)).map_err(|_| invalid())?;
        let tls = match url.scheme() {
            "amqps" => Some(Arc::new(tls::config(values)?)),
            "amqp" => {
                tls::reject_certificates(values, "start `url` with amqps://")?;
                None
            }
            _ => return Err(invalid()),
        };
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login = match (url.username(), values.optional(USERNAME.name)) {
            ("", None) => SaslProfile::Anonymous,
            ("", Some(user)) => {
                SaslProfile::Plain { username: user.to_owned(), password: values.text(PASSWORD.name).to_owned() }
            }
            (user, _) => {
                let password = url.password().map_or_else(|| values.text(PASSWORD.name).to_owned(), decode);
                SaslProfile::Plain { username: decode(user), password }
            }
        };
        let endpoint = Self::at(&url, tls, login).ok_or_else(invalid)?;
        Ok(Self { virtual_host: values.optional(VIRTUAL_HOST.name).map(str::to_owned), ..endpoint })
    }

    /// Returns `None` if the URL has no host.
    pub(crate) fn at(url: &Url, tls: Option<Arc<rustls::ClientConfig>>, login: SaslProfile) -> Option<Self> {
        let host = url.host_str()?.trim_matches(['[', ']']).to_owned();
        let port = url.port().unwrap_or(if tls.is_some() { 5671 } else { 5672 });
        Some(Self { host, port, tls, virtual_host: None, login, claims: None })
    }
}

/// Returns the capabilities that tell a server the `address_type`.
pub(crate) fn capabilities(values: &Values) -> Option<Array<Symbol>> {
    values.optional(ADDRESS_TYPE.name).map(|name| Array(vec![Symbol::from(name)]))
}
