//! Who can reach a source. By default, it is no more open than its broker.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use kubemq_connectors::{Failure, Values};
use kubemq_listener::bind::is_reachable_remotely;
use kubemq_listener::loopback;

/// The settings that protect a source only with one of these values of `auth`.
const CREDENTIALS: [(&str, &[&str]); 3] =
    [("auth_keys", &["api-key", "basic", "hmac"]), ("jwt_key", &["jwt"]), ("client_authority", &["mtls"])];

/// The setting `listen`.
#[derive(Clone, Copy)]
pub(super) struct Listen {
    /// `None` stands for the broker's address.
    ip: Option<IpAddr>,
    pub(super) port: u16,
}

impl Listen {
    pub(super) fn read(values: &Values) -> Result<Self, Failure> {
        let text = values.text("listen");
        let listen = if let Some(port) = text.strip_prefix(':') {
            port.parse().ok().map(|port| Self { ip: None, port })
        } else {
            let address = text.replace("localhost", "127.0.0.1").parse::<SocketAddr>().ok();
            address.map(|address| Self { ip: Some(address.ip()), port: address.port() })
        };

        listen.ok_or_else(|| {
            Failure::permanent(format_args!("`listen: {text}` is not of the form `127.0.0.1:8083` or `:8083`"))
        })
    }

    /// Returns the address to listen on, given the interface on which the broker serves other machines, if any.
    pub(super) fn address(self, interface: Option<IpAddr>) -> SocketAddr {
        let default = match interface {
            None => Ipv4Addr::LOCALHOST.into(),
            // With `::`, the source could not share a listener with one that has `0.0.0.0`.
            Some(IpAddr::V6(Ipv6Addr::UNSPECIFIED)) => Ipv4Addr::UNSPECIFIED.into(),
            Some(interface) => interface,
        };

        loopback::confine(SocketAddr::new(self.ip.unwrap_or(default), self.port))
    }

    /// Returns whether two sources share a listener on some broker.
    pub(super) fn may_equal(self, other: Self) -> bool {
        self.port == other.port && self.ip.zip(other.ip).is_none_or(|(own, other)| own == other)
    }

    fn names_loopback(self) -> bool {
        self.ip.is_some_and(|ip| ip.to_canonical().is_loopback())
    }
}

/// Returns whether a source accepts messages from other machines without authentication.
pub(super) fn is_open(values: &Values, interface: Option<IpAddr>) -> bool {
    let is_reachable = Listen::read(values).is_ok_and(|listen| is_reachable_remotely(listen.address(interface)));
    is_reachable && values.text("auth") == "none"
}

/// Returns why a source must not run: it would ignore credentials, or bypass the authentication of its broker. The
/// operator can ask for either with `auth: none`.
pub(super) fn missing_protection(values: &Values, broker_authenticates: bool) -> Option<String> {
    if values.has("auth") && values.text("auth") == "none" {
        return None;
    }
    if let Some(unenforced) = unenforced_credentials(values).next() {
        return Some(unenforced);
    }
    if !broker_authenticates || values.has("auth") || Listen::read(values).is_ok_and(Listen::names_loopback) {
        return None;
    }

    let text = "`auth` is missing: the broker authenticates its clients, but this source would accept messages from \
        anyone; set `auth`, or write `auth: none` if that is intended";
    Some(text.to_owned())
}

/// Describes each key or CA that the value of `auth` does not use.
pub(super) fn unenforced_credentials(values: &Values) -> impl Iterator<Item = String> {
    let is_unused = |(name, methods): &(&str, &[&str])| values.has(name) && !methods.contains(&values.text("auth"));

    CREDENTIALS.into_iter().filter(is_unused).map(|(name, methods)| {
        format!("`{name}` is set, but is not enforced: set `auth` to {}, or remove it", methods.join(" or "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(given: &str) -> Values {
        let given = given.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        Values::check(&[super::super::FIELDS], given.chain([("methods", "post"), ("path", "/")])).unwrap()
    }

    #[test]
    fn a_source_without_an_address_follows_the_broker() {
        for (given, interface, expected) in [
            ("", None, "127.0.0.1:8083"),
            ("listen=:1", None, "127.0.0.1:1"),
            ("", Some("192.0.2.1"), "192.0.2.1:8083"),
            ("", Some("::"), "0.0.0.0:8083"),
            ("listen=0.0.0.0:1", None, "0.0.0.0:1"),
            ("listen=localhost:1", Some("::"), "127.0.0.1:1"),
        ] {
            let address = Listen::read(&values(given)).unwrap().address(interface.map(|it| it.parse().unwrap()));
            assert_eq!(address.to_string(), expected, "{given} on {interface:?}");
        }
    }

    #[test]
    fn a_source_is_unprotected_only_on_request() {
        for (given, broker_authenticates, is_rejected) in [
            ("", false, false),
            ("", true, true),
            ("listen=0.0.0.0:1", true, true),
            ("listen=127.0.0.1:1", true, false),
            ("auth=none", true, false),
            ("auth=api-key auth_keys=a", true, false),
            ("auth_keys=a", false, true),
            ("auth=api-key auth_keys=a client_authority=b", false, true),
            ("auth=none auth_keys=a", true, false),
        ] {
            assert_eq!(missing_protection(&values(given), broker_authenticates).is_some(), is_rejected, "{given}");
        }
    }
}
