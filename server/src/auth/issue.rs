//! Issues tokens, so that authentication can be tried without an identity provider.

use std::time::Duration;

use jsonwebtoken::{AlgorithmFamily, EncodingKey, Header, encode};
use kubemq_runtime::UnixNanos;
use serde_json::{Map, Value};

use super::{CLIENT_ID_CLAIM, NANOS_PER_SECOND, SignatureAlgorithm, signatures};

/// The claims of a token to issue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The client that the token is for.
    pub client: String,
    /// The claim that the server reads the client from, if one is configured.
    pub identity_claim: Option<String>,
    /// How long the token is valid.
    pub ttl: Duration,
    /// The `aud` claim, if the server requires one.
    pub audience: Option<String>,
    /// The `iss` claim, if the server requires one.
    pub issuer: Option<String>,
    /// The token's unique id (`jti`).
    pub id: String,
}

/// Why a token could not be issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    /// The key does not match the algorithm.
    #[error("cannot sign with this key: this signature type needs a private key in PEM format (PKCS#8)")]
    Key,
    /// Signing failed.
    #[error("cannot sign with this key")]
    Signing,
}

/// Issues a token that is valid from the given time. The key is a shared secret or a private key in PEM.
///
/// # Errors
///
/// [`IssueError`] if the key does not match the algorithm.
pub fn issue(grant: &Grant, algorithm: SignatureAlgorithm, key: &str, now: UnixNanos) -> Result<String, IssueError> {
    let issued_at = now.0 / NANOS_PER_SECOND;
    let mut claims = Map::new();
    let mut claim = |name: &str, value: Value| drop(claims.insert(name.to_owned(), value));
    claim(CLIENT_ID_CLAIM, grant.client.clone().into());
    claim("sub", "JWT Token".into());
    claim("jti", grant.id.clone().into());
    claim("iat", issued_at.into());
    claim("exp", issued_at.saturating_add(grant.ttl.as_secs()).into());
    if let Some(audience) = &grant.audience {
        claim("aud", audience.clone().into());
    }
    if let Some(issuer) = &grant.issuer {
        claim("iss", issuer.clone().into());
    }
    if let Some(name) = &grant.identity_claim {
        claim(name, grant.client.clone().into());
    }
    sign(&Value::Object(claims), algorithm, key)
}

pub(crate) fn sign(claims: &Value, algorithm: SignatureAlgorithm, key: &str) -> Result<String, IssueError> {
    signatures::install_provider();
    let pem = kubemq_schema::file::without_bom(key).as_bytes();
    let key = match algorithm.0.family() {
        // Trim the secret in the same way as the server does.
        AlgorithmFamily::Hmac => EncodingKey::from_secret(key.trim_end_matches(['\r', '\n']).as_bytes()),
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(pem),
        AlgorithmFamily::Ec => EncodingKey::from_ec_pem(pem),
        AlgorithmFamily::Ed => EncodingKey::from_ed_pem(pem),
    };
    let key = key.map_err(|_| IssueError::Key)?;
    encode(&Header::new(algorithm.0), claims, &key).map_err(|_| IssueError::Signing)
}

#[cfg(test)]
mod tests {
    use super::super::TokenRules;
    use super::super::tokens::Keys;
    use super::*;

    #[test]
    fn token_names_the_client_in_the_configured_claim() {
        let algorithm = SignatureAlgorithm::from_name("HS256").unwrap();
        for name in ["sub", "kubernetes.io.serviceaccount.name"] {
            let rules = TokenRules { identity_claim: Some(name.to_owned()), ..TokenRules::default() };
            let grant = Grant {
                client: "bob".to_owned(),
                identity_claim: rules.identity_claim.clone(),
                ttl: Duration::from_secs(60),
                audience: None,
                issuer: None,
                id: "1".to_owned(),
            };
            let token = issue(&grant, algorithm, "key", UnixNanos(0)).unwrap();
            let claims = Keys::from_text("key", algorithm.0).unwrap().verify(&token, &rules, 0).unwrap();
            assert_eq!(claims.client.as_deref(), Some("bob"), "{name}");
        }
    }
}
