//! Connections to MQTT brokers, with protocol version 3.1.1 or 5.

pub(crate) mod connection;
pub(crate) mod properties;
pub(crate) mod publisher;

use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Failure, Field, Settings, Values};
use rumqttc::{TlsConfiguration, Transport};

use self::connection::{Options, Version};
use crate::messaging::{fingerprint, stream, tls};

pub(crate) const HOST: Field =
    Field::text("host", "the broker's address, as HOST:PORT; prefix it with mqtts:// for TLS")
        .required()
        .example("localhost:1883");
pub(crate) const USERNAME: Field = Field::text("username", "the user name");
pub(crate) const PASSWORD: Field = Field::text("password", "the password").secret();
pub(crate) const CLIENT_ID: Field = Field::text(
    "client_id",
    "the MQTT client id; by default it is derived from the binding's name; a suffix is added if an earlier \
         connection of the binding has the same id and `host`",
);
pub(crate) const VERSION: Field =
    Field::choice("version", &["3.1.1", "5"], "the protocol version; only version 5 has properties, which become tags");

/// Detects a broker that disappeared without closing the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// The protocol's maximum packet size.
const MAX_PACKET_BYTES: usize = 268_435_455;

/// Maximum number of messages awaiting confirmation.
const MAX_PENDING_PUBLISHES: usize = 256;

/// The number of packet ids. It exceeds the limit on pending messages, so that a late confirmation does not block other
/// messages.
const PACKET_IDS: u16 = 4096;

/// Returns the connection options. For a persistent session, in which the broker keeps messages while we are
/// disconnected, the second argument limits the unacknowledged messages.
pub(crate) fn options(settings: &Settings, persistent_window: Option<u16>) -> Result<Options, Failure> {
    let values = &settings.values;
    let host = values.text("host");
    let (scheme, host_and_port) = host.split_once("://").unwrap_or(("", host));
    let is_encrypted = match scheme {
        "" | "tcp" | "mqtt" => tls::is_configured(values),
        "ssl" | "tls" | "mqtts" => true,
        _ => {
            return Err(Failure::permanent(format_args!(
                "`host` has the unsupported scheme {scheme}://; use mqtt:// or mqtts://"
            )));
        }
    };
    let address = stream::address(host_and_port.trim_end_matches('/'), if is_encrypted { 8883 } else { 1883 })?;
    let transport = if is_encrypted {
        Transport::tls_with_config(TlsConfiguration::Rustls(Arc::new(tls::config(values)?)))
    } else {
        Transport::tcp()
    };
    Ok(Options {
        version: match values.text("version") {
            "3.1.1" => Version::V3,
            "5" => Version::V5,
            _ => Version::Newest,
        },
        id: client_id(settings),
        address,
        transport,
        login: values.optional("username").map(|user| (user.to_owned(), values.text("password").to_owned())),
        persistent_window,
    })
}

/// Returns the client id. A broker disconnects a client when another one connects with the same id, so the connections
/// of one binding to one broker need different ids. The first keeps the plain id, and with it its session.
pub(crate) fn client_id(settings: &Settings) -> String {
    let values = &settings.values;
    let id = values.optional("client_id").map_or_else(|| format!("kubemq-{}", settings.binding), str::to_owned);
    let same = |other: &Values, name: &str| other.text(name) == values.text(name);
    let rivals = || settings.siblings.before.iter().filter(|other| same(other, "host") && same(other, "client_id"));
    if rivals().next().is_none() {
        return id;
    }
    let repeat = rivals().filter(|other| same(other, "topic")).count();
    format!("{id}-{}", fingerprint(&format!("{repeat}:{}", values.text("topic"))))
}

/// Returns whether a string has characters for which the protocol lets a broker close the connection.
pub(crate) fn has_disallowed_characters(text: &str) -> bool {
    let is_noncharacter = |c: char| matches!(c, '\u{fdd0}'..='\u{fdef}') || u32::from(c) & 0xfffe == 0xfffe;
    text.contains(|c: char| c.is_control() || is_noncharacter(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::Siblings;

    #[test]
    fn connections_to_one_broker_have_different_client_ids() {
        let all = [("one", "a"), ("one", "b"), ("one", "b"), ("two", "a")].map(|(host, topic)| {
            Values::check(&[crate::sources::mqtt::KIND.about.fields], [("host", host), ("topic", topic)]).unwrap()
        });
        let id = |values: &Values| {
            let siblings = Siblings::of(values, all.iter()).unwrap();
            client_id(&Settings { siblings, ..Settings::standalone("in", values.clone()) })
        };
        let [first, second, third, elsewhere] = all.each_ref().map(id);
        assert_eq!([&first, &elsewhere], ["kubemq-in"; 2]);
        assert!(second != first && third != first && second != third, "{second} {third}");
    }
}
