//! Identifies a caller: its IP address and its authenticated name.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ipnet::IpNet;
use kubemq_connectors::broker::{TokenRequirements, Verifier};
use kubemq_connectors::{Failure, Settings};

use super::keys::{Digest, accepted, configured, digest_of};
use super::signature::Signatures;

/// How callers authenticate.
pub(super) enum Auth {
    /// No authentication.
    None,
    /// An API key in a header.
    Key { header: String, keys: Vec<Digest> },
    /// A user name and password.
    Basic(Vec<(String, Vec<Digest>)>),
    /// A bearer token.
    Token(Verifier),
    /// A signature of the body in a header.
    Signature(Signatures),
    /// The connection's client certificate.
    Certificate,
}

/// An authentication failure, with the challenge for the `WWW-Authenticate` header.
#[derive(Debug, PartialEq)]
pub(super) struct Unauthenticated(pub(super) &'static str);

impl Auth {
    pub(super) fn read(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let kind = values.text("auth");
        let keys = configured(values);
        if matches!(kind, "api-key" | "basic" | "hmac") && keys.is_empty() {
            return Err(Failure::permanent(format_args!("`auth: {kind}` needs `auth_keys`")));
        }
        if kind != "hmac" && values.text("signature_scheme") != "plain" {
            return Err(Failure::permanent("`signature_scheme` needs `auth: hmac`"));
        }

        let header = |default_name: &str| values.optional("auth_header").unwrap_or(default_name).to_ascii_lowercase();
        Ok(match kind {
            "api-key" => Self::Key { header: header("x-api-key"), keys: keys.into_iter().flat_map(accepted).collect() },
            "basic" => {
                let users = keys.into_iter().map(|user| {
                    let (name, password) = user.split_once(':').ok_or_else(|| {
                        Failure::permanent("`auth_keys` for `auth: basic` must have the form NAME:PASSWORD")
                    })?;
                    Ok((name.to_owned(), accepted(password)))
                });
                Self::Basic(users.collect::<Result<_, Failure>>()?)
            }
            "jwt" => Self::Token(verifier(settings)?),
            "hmac" if kubemq_schema::secret::is_key_material(values.text("auth_keys")) => {
                return Err(Failure::permanent(
                    "`auth_keys` is a public or private key, but `auth: hmac` needs a secret",
                ));
            }
            "hmac" => Self::Signature(Signatures::read(values)?),
            "mtls" => Self::Certificate,
            _ => Self::None,
        })
    }

    /// Returns the header that carries the caller's secret.
    pub(super) fn header(&self) -> Option<&str> {
        match self {
            Self::Key { header, .. } => Some(header),
            _ => None,
        }
    }

    /// Authenticates a request by its headers, and returns the caller's name if it has one. Signatures are checked
    /// later, once the body has arrived.
    pub(super) fn check_headers(
        &self,
        headers: &HeaderMap,
        certificate: Option<&Arc<str>>,
    ) -> Result<Option<String>, Unauthenticated> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let presented = |expected_scheme: &str| {
            let (scheme, presented) = text(AUTHORIZATION.as_str())?.split_once(' ')?;
            scheme.eq_ignore_ascii_case(expected_scheme).then(|| presented.trim())
        };
        match self {
            Self::None | Self::Signature(_) => Ok(None),
            Self::Key { header, keys } => {
                let presented =
                    text(header).map(|key| digest_of(key.trim())).filter(|presented| keys.contains(presented));
                // A prefix of the digest identifies a key without revealing it.
                let name = |presented: Digest| format!("key-{}", hex::encode(&presented[..3]));
                presented.map(|presented| Some(name(presented))).ok_or(Unauthenticated("ApiKey"))
            }
            Self::Token(verify) => {
                let token = presented("bearer").ok_or(Unauthenticated("Bearer"))?;
                let client = verify(token).map_err(|reason| {
                    tracing::debug!(reason, "token rejected");
                    Unauthenticated("Bearer error=\"invalid_token\"")
                })?;
                Ok(client.map(|client| client.to_string()))
            }
            Self::Basic(users) => {
                let login = presented("basic").and_then(|login| STANDARD.decode(login).ok());
                let login = login.and_then(|login| String::from_utf8(login).ok());
                let login = login.as_deref().and_then(|login| login.split_once(':'));
                login
                    .filter(|(name, password)| {
                        let presented = digest_of(password);
                        users.iter().any(|(user, password)| user == name && password.contains(&presented))
                    })
                    .map(|(name, _)| Some(name.to_owned()))
                    .ok_or(Unauthenticated("Basic realm=\"kubemq\""))
            }
            Self::Certificate => certificate.map(|name| Some(name.to_string())).ok_or(Unauthenticated("Mutual")),
        }
    }
}

/// Creates the token verifier.
fn verifier(settings: &Settings) -> Result<Verifier, Failure> {
    let values = &settings.values;
    let key = values.optional("jwt_key").ok_or_else(|| Failure::permanent("`auth: jwt` needs `jwt_key`"))?;
    let local_broker =
        settings.local_broker.as_ref().ok_or_else(|| Failure::permanent("`auth: jwt` works only inside a broker"))?;
    let texts = |name: &str| values.list(name).into_iter().map(str::to_owned).collect();
    local_broker.verifier(&TokenRequirements {
        key: key.to_owned(),
        algorithm: values.optional("jwt_algorithm").map(str::to_owned),
        issuers: texts("jwt_issuer"),
        audiences: texts("jwt_audience"),
    })
}

/// Parses networks, such as `10.0.0.0/8`, and single addresses.
pub(super) fn networks(entries: &[&str]) -> Result<Vec<IpNet>, Failure> {
    let network = |text: &&str| {
        let read = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        read.map_err(|_| {
            Failure::permanent(format_args!("`trusted_proxies`: {text} is not a network such as 10.0.0.0/8"))
        })
    };
    entries.iter().map(network).collect()
}

/// Returns the caller's IP address: the connection's peer or, behind trusted proxies, the address that the outermost of
/// them saw.
pub(super) fn address(connection: IpAddr, headers: &HeaderMap, trusted: &[IpNet]) -> IpAddr {
    let is_trusted = |address: &IpAddr| trusted.iter().any(|network| network.contains(address));
    let mut address = connection;
    let forwarded = headers.get_all("x-forwarded-for").iter().filter_map(|value| value.to_str().ok());
    let hops: Vec<&str> = forwarded.flat_map(|value| value.split(',')).map(str::trim).collect();
    for hop in hops.into_iter().rev() {
        if !is_trusted(&address) {
            break;
        }
        match hop.parse() {
            Ok(before) => address = before,
            Err(_) => break,
        }
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn keys_can_be_configured_in_plain_text_or_as_a_digest() {
        let digest = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b"; // of `secret`
        let auth = Auth::Key {
            header: "x-api-key".into(),
            keys: [accepted(&format!("sha256:{digest}")), accepted("other")].concat(),
        };
        for key in ["secret", "other"] {
            assert!(auth.check_headers(&headers(&[("x-api-key", key)]), None).unwrap().is_some());
        }
        for invalid in ["", "Secret", digest] {
            assert_eq!(auth.check_headers(&headers(&[("x-api-key", invalid)]), None), Err(Unauthenticated("ApiKey")));
        }
        assert!(auth.check_headers(&HeaderMap::new(), None).is_err());
    }

    #[test]
    fn only_trusted_proxies_can_set_the_caller_address() {
        let trusted = networks(&["10.0.0.0/8", "127.0.0.1"]).unwrap();
        let at = |from: &str, forwarded| {
            address(from.parse().unwrap(), &headers(&[("x-forwarded-for", forwarded)]), &trusted)
        };
        assert_eq!(at("10.0.0.1", "1.1.1.1, 2.2.2.2, 10.0.0.7").to_string(), "2.2.2.2");
        assert_eq!(at("3.3.3.3", "1.1.1.1").to_string(), "3.3.3.3");
        assert_eq!(at("127.0.0.1", "nonsense").to_string(), "127.0.0.1");
        assert!(networks(&["10.0.0.0/99"]).is_err());
    }
}
