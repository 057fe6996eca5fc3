//! The hosts that an `http` target may call, so that its credentials go only to those that the operator named.

use kubemq_connectors::{Failure, Field, Values};
use reqwest::Url;

pub(super) const ALLOWED_HOSTS: Field = Field::list(
    "allowed_hosts",
    "the hosts that a sender or a redirect may name, such as `api.shop.example`, `*.shop.example` or \
     `http://localhost:8000`; an entry without a scheme means https://. It is required if the host in `url` has a \
     placeholder, or if `url` is unset and the binding has a login, a client certificate or `default_headers` other \
     than standard ones such as `Accept`, `Content-Type` and `User-Agent`",
);

/// Returns whether a header only describes the content or the client. Any other may hold a secret.
pub(super) fn is_public_header(name: &str) -> bool {
    const NAMES: &[&str] = &[
        "accept",
        "accept-charset",
        "accept-encoding",
        "accept-language",
        "content-encoding",
        "content-language",
        "content-type",
        "user-agent",
    ];
    NAMES.iter().any(|public| name.eq_ignore_ascii_case(public))
}

/// What names the host of a call.
pub(super) enum Destination {
    /// The binding's `url`.
    Fixed(Url),
    /// A placeholder in the binding's `url`. The rest of that URL may be a secret.
    Placeholder,
    /// Each request.
    Request,
}

pub(super) struct Hosts {
    /// If this is empty, any host may be called.
    allowed: Vec<HostPattern>,
    /// A certificate setting that plain HTTP would ignore.
    tls_setting: Option<&'static str>,
}

impl Hosts {
    pub(super) fn read(values: &Values, destination: Destination) -> Result<Self, Failure> {
        let allowed = values.list(ALLOWED_HOSTS.name).into_iter().map(HostPattern::parse).collect::<Result<_, _>>()?;
        let tls_setting = ["root_certificate", "client_public_key"].into_iter().find(|name| values.has(name));
        let mut hosts = Self { allowed, tls_setting };

        if let Ok(token_url) = Url::parse(values.text("token_url")) {
            hosts.check_tls(&token_url).map_err(|failure| failure.with_context("`token_url`"))?;
        }

        let secret = secret_setting(values);
        let has_list = !hosts.allowed.is_empty();
        match (destination, secret) {
            (Destination::Fixed(url), _) => {
                hosts.check_tls(&url).map_err(|failure| failure.with_context("`url`"))?;
                if has_list || secret.is_some() {
                    hosts.allowed.push(HostPattern { url, is_wildcard: false });
                }
            }
            (Destination::Placeholder, _) if !has_list => {
                return Err(Failure::permanent(
                    "`url` has a placeholder in its host, so a sender could direct the call to any host: list the \
                     permitted ones in `allowed_hosts`, such as `*.shop.example`",
                ));
            }
            (Destination::Request, Some(setting)) if !has_list => {
                return Err(Failure::permanent(format_args!(
                    "`{setting}` would send credentials to any host that a sender names: set `url`, or list the \
                     permitted hosts in `allowed_hosts`, such as `api.shop.example`"
                )));
            }
            (Destination::Placeholder | Destination::Request, _) => {}
        }

        Ok(hosts)
    }

    /// Fails permanently if the target may not call a URL.
    pub(super) fn check(&self, url: &Url) -> Result<(), Failure> {
        if self.allowed.is_empty() {
            return self.check_tls(url);
        }
        if self.is_listed(url) {
            return Ok(());
        }

        let origin = url.origin().ascii_serialization();
        Err(Failure::permanent(format_args!("{origin} is not in the binding's `allowed_hosts`")))
    }

    fn check_tls(&self, url: &Url) -> Result<(), Failure> {
        match self.tls_setting {
            Some(setting) if url.scheme() != "https" && !self.is_listed(url) => Err(Failure::permanent(format_args!(
                "`{setting}` is set, but {} has no TLS: use https://, or permit it in `allowed_hosts`",
                url.origin().ascii_serialization()
            ))),
            _ => Ok(()),
        }
    }

    fn is_listed(&self, url: &Url) -> bool {
        self.allowed.iter().any(|pattern| pattern.matches(url))
    }
}

/// Returns a setting that adds credentials to each call.
fn secret_setting(values: &Values) -> Option<&'static str> {
    if !matches!(values.text("auth_type"), "no_auth" | "no-auth") {
        Some("auth_type")
    } else if values.has("client_public_key") {
        Some("client_public_key")
    } else if !values.map("default_headers").keys().all(|name| is_public_header(name)) {
        Some("default_headers")
    } else {
        None
    }
}

/// A scheme, a host and a port.
struct HostPattern {
    url: Url,
    /// Whether it stands for the subdomains of the host.
    is_wildcard: bool,
}

impl HostPattern {
    fn parse(text: &str) -> Result<Self, Failure> {
        let (scheme, address) = text.split_once("://").unwrap_or(("https", text));
        let domain = address.strip_prefix("*.");
        let is_wildcard = domain.is_some();
        let address = domain.unwrap_or(address).trim_end_matches('/');

        let is_origin = matches!(scheme, "http" | "https") && !address.contains(['*', '/', '\\', '@', '?', '#']);
        match Url::parse(&format!("{scheme}://{address}")) {
            Ok(url) if is_origin && (!is_wildcard || url.domain().is_some()) => Ok(Self { url, is_wildcard }),
            _ => Err(Failure::permanent(
                "`allowed_hosts` has an invalid entry: write HOST or *.DOMAIN, optionally with http:// and a port",
            )),
        }
    }

    fn matches(&self, url: &Url) -> bool {
        if !self.is_wildcard {
            return url.origin() == self.url.origin();
        }

        let subdomain = url.domain().zip(self.url.domain()).and_then(|(host, domain)| host.strip_suffix(domain));
        subdomain.is_some_and(|subdomain| subdomain.ends_with('.'))
            && url.scheme() == self.url.scheme()
            && url.port() == self.url.port()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_covers_the_scheme_the_host_and_the_port() {
        for (pattern, url, expected) in [
            ("Shop.example", "https://shop.example:443/a", true),
            ("shop.example", "http://shop.example/", false),
            ("shop.example", "https://shop.example:8443/", false),
            ("shop.example", "https://api.shop.example/", false),
            ("shop.example", "https://shop.example@other.example/", false),
            ("*.shop.example", "https://a.b.shop.example/", true),
            ("*.shop.example", "https://workshop.example/", false),
            ("*.shop.example", "https://a.shop.example.other.example/", false),
            ("*.shop.example", "http://a.shop.example/", false),
            ("*.shop.example", "https://a.shop.example:8443/", false),
            ("http://[::1]:8000/", "http://[::1]:8000/a", true),
        ] {
            let matches = HostPattern::parse(pattern).unwrap().matches(&url.parse().unwrap());
            assert_eq!(matches, expected, "{pattern} {url}");
        }
    }

    #[test]
    fn pattern_is_only_an_origin() {
        for invalid in ["*", "*.", "a*.example", "shop.example/api", "ann@shop.example", "ftp://shop.example", "*.1.1"]
        {
            assert!(HostPattern::parse(invalid).is_err(), "{invalid}");
        }
    }
}
