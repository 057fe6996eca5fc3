//! Keeps foreign web pages away from the broker.
//!
//! Any page that a user opens can send requests to localhost. Most of them name the page in `Origin`. A page can also
//! point its own host name at 127.0.0.1 (DNS rebinding). It then has the same origin as the broker, and only `Host`
//! reveals it.

use std::net::IpAddr;

use axum::http::header;
use axum::http::request::Parts;
use kubemq_schema::address::Address;

/// The origin pattern that matches all pages on localhost.
pub const LOCAL: &str = "local";
/// The pattern that matches all origins or hosts.
const ALL: &str = "*";

/// The `Host` of a request is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the host name {0:?} is not accepted without authentication: use an IP address or localhost, or add the name to \
     the setting `api.hosts`"
)]
pub struct ForeignHost(String);

/// Checks that a request's `Host` is an IP address, `localhost`, or one of the names.
///
/// # Errors
///
/// [`ForeignHost`] otherwise.
pub fn check_host(request: &Parts, names: &[String]) -> Result<(), ForeignHost> {
    // Browsers always send a host.
    let Some(host) = host(request) else { return Ok(()) };
    let is_listed = |name: &String| name == ALL || host_of(name).eq_ignore_ascii_case(host);
    if host.parse::<IpAddr>().is_ok() || host.eq_ignore_ascii_case("localhost") || names.iter().any(is_listed) {
        return Ok(());
    }
    Err(ForeignHost(host.chars().take(256).collect()))
}

/// Returns the host that a request is for, without its port.
#[must_use]
pub fn host(request: &Parts) -> Option<&str> {
    authority(request).map(host_of)
}

/// Returns whether a request has no `Origin`, one that matches a pattern, or one that equals its accepted `Host`.
#[must_use]
pub fn accepts_origin(request: &Parts, patterns: &[String], is_host_accepted: bool) -> bool {
    let own = authority(request).filter(|_| is_host_accepted);
    let is_own = |origin: &str| {
        own.zip(authority_of(origin)).is_some_and(|(own, other)| {
            without_default_port(own, origin).eq_ignore_ascii_case(without_default_port(other, origin))
        })
    };
    let mut origins = request.headers.get_all(header::ORIGIN).iter();
    origins.all(|origin| origin.to_str().is_ok_and(|origin| is_own(origin) || matches_origin(origin, patterns)))
}

/// Returns whether an origin matches one of the patterns: an origin, [`LOCAL`] or `*`.
#[must_use]
pub fn matches_origin(origin: &str, patterns: &[String]) -> bool {
    patterns.iter().any(|pattern| match pattern.as_str() {
        ALL => true,
        LOCAL => authority_of(origin).map(host_of).is_some_and(|host| {
            host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        }),
        pattern => without_default_port(pattern.trim_end_matches('/'), origin)
            .eq_ignore_ascii_case(without_default_port(origin, origin)),
    })
}

/// Returns a warning if an entry of a list of origins can never match.
#[must_use]
pub fn origin_warning(setting: &str, pattern: &str) -> Option<String> {
    let is_origin = pattern.trim_end_matches('/').split_once("://").is_some_and(|(_, rest)| is_authority(rest));
    // Sandboxed pages and local files send `null`.
    (!is_origin && ![ALL, LOCAL, "null"].contains(&pattern)).then(|| {
        format!(
            "the entry `{pattern}` in `{setting}` never matches: write a scheme and a host, without a path or a \
             wildcard, such as `https://shop.example`"
        )
    })
}

/// Returns a warning if an entry of a list of host names can never match.
#[must_use]
pub fn host_warning(setting: &str, name: &str) -> Option<String> {
    (name != ALL && !is_authority(name)).then(|| {
        format!(
            "the entry `{name}` in `{setting}` never matches: write a host name, without a scheme, a path or a \
             wildcard, such as `broker.example`"
        )
    })
}

/// Returns whether the text has only the characters of a host and a port.
fn is_authority(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_:[]".contains(letter))
}

/// Removes the port from the end of the text if it is the default for the origin's scheme.
fn without_default_port<'a>(text: &'a str, origin: &str) -> &'a str {
    let port = if origin.starts_with("https://") { ":443" } else { ":80" };
    text.strip_suffix(port).unwrap_or(text)
}

/// Returns the host and port that a request is for. HTTP/2 has them in the URI.
fn authority(request: &Parts) -> Option<&str> {
    let from_header = || request.headers.get(header::HOST).map(|host| host.to_str().unwrap_or_default());
    request.uri.authority().map(|authority| authority.as_str()).or_else(from_header)
}

fn authority_of(origin: &str) -> Option<&str> {
    origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"))
}

/// Removes the port, the brackets of an IPv6 address, and the trailing dot of a fully qualified name.
fn host_of(authority: &str) -> &str {
    Address::parse(authority).map_or(authority, |address| address.host.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn request(host: &str, origin: &str) -> Parts {
        Request::get("/").header(header::HOST, host).header(header::ORIGIN, origin).body(()).unwrap().into_parts().0
    }

    #[test]
    fn only_addresses_localhost_and_listed_hosts_are_accepted() {
        let accepts = |host: &str| check_host(&request(host, ""), &["broker.shop".to_owned()]).is_ok();
        assert!(["127.0.0.1:80", "10.0.0.1", "[::1]:80", "LocalHost:1", "Broker.shop.:443"].into_iter().all(accepts));
        assert!(!["page.example", "localhost.page.example", "127.0.0.1.page.example", ""].into_iter().any(accepts));
        let http2 = Request::get("http://page.example/").body(()).unwrap().into_parts().0;
        assert!(check_host(&http2, &[]).unwrap_err().to_string().contains("api.hosts"));
        assert!(check_host(&http2, &[ALL.to_owned()]).is_ok());
    }

    #[test]
    fn local_origins_are_allowed_and_others_only_when_listed() {
        let allows = |pattern: &str, origin| accepts_origin(&request("a", origin), &[pattern.to_owned()], true);
        let local = ["http://localhost", "https://LOCALHOST:3000", "http://127.0.0.1:8080", "http://[::1]:5173"];
        assert!(local.into_iter().all(|origin| allows(LOCAL, origin)));
        for origin in
            ["null", "http://shop.example", "http://localhost.evil.example", "http://127.0.0.1.evil", "file://"]
        {
            assert!(!allows(LOCAL, origin) && allows(ALL, origin), "{origin}");
        }
        assert!(allows("https://shop.example/", "https://shop.example"));
        assert!(!allows("https://shop.example", "http://shop.example"));
        assert!(!allows("https://shop.example", "http://localhost"));
        assert!(accepts_origin(&Request::new(()).into_parts().0, &[], false), "a request without an origin");
    }

    #[test]
    fn origin_may_equal_an_accepted_host() {
        let own = request("broker.shop:8080", "https://broker.shop:8080");
        assert!(accepts_origin(&own, &[], true) && !accepts_origin(&own, &[], false));
        assert!(!accepts_origin(&request("broker.shop:8080", "https://broker.shop:81"), &[], true));
    }

    #[test]
    fn default_port_is_optional() {
        let is_own = |host, origin| accepts_origin(&request(host, origin), &[], true);
        assert!(is_own("a.example:443", "https://a.example") && is_own("a.example:80", "http://a.example"));
        assert!(!is_own("a.example:443", "http://a.example") && !is_own("a.example:8443", "https://a.example"));
        assert!(matches_origin("https://two.example", &["https://Two.example:443".to_owned()]));
    }

    #[test]
    fn entries_that_never_match_cause_a_warning() {
        for origin in ["https://*.wild.example", "shop.example", "https://c.example/app"] {
            assert!(origin_warning("origins", origin).is_some(), "{origin}");
        }
        for origin in [ALL, LOCAL, "https://a.example:443/", "http://[::1]:80", "capacitor://localhost"] {
            assert_eq!(origin_warning("origins", origin), None);
        }
        assert!(["*.wild.example", "https://a.example"].iter().all(|host| host_warning("hosts", host).is_some()));
        assert!([ALL, "a.example:443"].iter().all(|host| host_warning("hosts", host).is_none()));
    }
}
