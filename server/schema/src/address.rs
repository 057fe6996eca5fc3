//! Network addresses of the form `HOST` or `HOST:PORT`.

use http::uri::Authority;

/// The parts of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address<'a> {
    /// A name or an IP address, without brackets.
    pub host: &'a str,
    /// The port, if one is given.
    pub port: Option<u16>,
}

impl<'a> Address<'a> {
    /// Parses an address. An IPv6 address must be in brackets.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        // An authority may also have a login, or a port that is no number.
        let authority: Authority = text.parse().ok().filter(|_| !text.contains('@'))?;
        let (host, rest) = text.split_at(authority.host().len());
        let host = host.trim_matches(['[', ']']);
        let port = authority.port_u16();

        (!host.is_empty() && rest.is_empty() == port.is_none()).then_some(Self { host, port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_address_forms_are_parsed() {
        for (text, host) in [("my_broker", "my_broker"), ("[::1]", "::1"), ("[fe80::1%2]", "fe80::1%2")] {
            assert_eq!(Address::parse(text), Some(Address { host, port: None }));
            assert_eq!(Address::parse(&format!("{text}:1")), Some(Address { host, port: Some(1) }));
        }
        for invalid in ["", ":1", "a:", "a:b", "a:70000", "http://a:1", "a b", "me@a:1", "::1", "[::1"] {
            assert_eq!(Address::parse(invalid), None, "{invalid}");
        }
    }
}
