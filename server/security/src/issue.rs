//! Issues tokens, so that authentication can be tried without an identity provider.

use std::time::Duration;

use kubemq_access::tokens::{CLIENT_ID_CLAIM, IssueError, SignatureAlgorithm, sign};
use kubemq_runtime::UnixNanos;
use serde_json::{Map, Value};

/// The claims of a token to issue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The client that the token is for.
    pub client: String,
    /// The claim that the server reads the client from, if one is configured.
    pub identity_claim: Option<String>,
    /// The client's groups.
    pub groups: Vec<String>,
    /// The claim that the server reads the groups from.
    pub groups_claim: String,
    /// How long the token is valid.
    pub ttl: Duration,
    /// The `aud` claim, if the server requires one.
    pub audience: Option<String>,
    /// The `iss` claim, if the server requires one.
    pub issuer: Option<String>,
    /// The token's unique id (`jti`).
    pub id: String,
}

/// Issues a token that is valid from the given time. The key is a shared secret or a private key in PEM.
///
/// # Errors
///
/// [`IssueError`] if the key does not match the algorithm.
pub fn issue(grant: &Grant, algorithm: SignatureAlgorithm, key: &str, now: UnixNanos) -> Result<String, IssueError> {
    let issued_at = Duration::from_nanos(now.0).as_secs();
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
    if !grant.groups.is_empty() {
        claim(&grant.groups_claim, grant.groups.clone().into());
    }
    if let Some(name) = &grant.identity_claim {
        claim(name, grant.client.clone().into());
    }
    sign(&Value::Object(claims), algorithm, key)
}

#[cfg(test)]
mod tests {
    use kubemq_access::tokens::{TokenRules, Verifier};

    use super::*;

    #[test]
    fn token_names_the_client_in_the_configured_claim() {
        let algorithm = SignatureAlgorithm::from_name("HS256").unwrap();
        for name in ["sub", "kubernetes.io.serviceaccount.name"] {
            let rules = TokenRules { identity_claim: Some(name.to_owned()), ..TokenRules::default() };
            let grant = Grant {
                client: "bob".to_owned(),
                identity_claim: rules.identity_claim.clone(),
                groups: Vec::new(),
                groups_claim: String::new(),
                ttl: Duration::from_secs(60),
                audience: None,
                issuer: None,
                id: "1".to_owned(),
            };
            let token = issue(&grant, algorithm, "key", UnixNanos(0)).unwrap();
            let verifier = Verifier::with_key("key", Some(algorithm), rules).unwrap();
            assert_eq!(verifier.client_of(&token, UnixNanos(0)).unwrap().as_deref(), Some("bob"), "{name}");
        }
    }
}
