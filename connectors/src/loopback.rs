//! Recognizes addresses that mean another server on each node: the loopback interface and Unix sockets.
//!
//! Each driver has its own syntax for addresses, so this only looks for words. A false match, such as a database named
//! `localhost`, merely keeps a binding on one node.

use std::net::Ipv4Addr;

use crate::Values;

/// The settings in which targets take the addresses of their servers.
const ADDRESS_FIELDS: &[&str] = &[
    "address",
    "brokers",
    "connection",
    "connection_string",
    "db_url",
    "endpoint",
    "gateway",
    "host",
    "hosts",
    "nodes",
    "service_url",
    "url",
    "urls",
];
/// How URLs and connection strings spell IPv6's loopback address, a Unix socket or the default local server.
const LOCAL_SPELLINGS: &[&str] =
    &["[::1]", "=::1", ":///", "://%2f", "@/", "@%2f", "host=/", "host=%2f", "socket=", "unix:", "unix(", "(local)"];

/// Returns whether a target's settings have such an address.
pub(crate) fn is_used(values: &Values) -> bool {
    ADDRESS_FIELDS.iter().any(|name| values.has(name) && is_local(values.text(name)))
}

fn is_local(address: &str) -> bool {
    let address = address.to_ascii_lowercase();
    let is_separator = |character: char| !character.is_ascii_alphanumeric() && !matches!(character, '.' | '-' | '_');

    address.split(is_separator).any(is_local_host) || LOCAL_SPELLINGS.iter().any(|text| address.contains(text))
}

fn is_local_host(host: &str) -> bool {
    match host.parse::<Ipv4Addr>() {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_are_recognized_in_each_syntax() {
        for (address, expected) in [
            ("redis://ann:secret@LocalHost:6379", true),
            ("cache:11211,127.0.0.2:11211", true),
            ("http://[::1]:8000/{body.id}", true),
            ("ann:secret@tcp(127.0.0.1:3306)/shop", true),
            ("host=/run/postgresql dbname=shop", true),
            ("postgres:///shop", true),
            ("https://localhost.example.com", false),
            ("10.127.0.1:6379", false),
            ("http://[fd00::1]:8000", false),
        ] {
            assert_eq!(is_local(address), expected, "{address}");
        }
    }
}
