//! The signature algorithms of tokens, and signing with them.

use std::str::FromStr as _;

use jsonwebtoken::{Algorithm, AlgorithmFamily, EncodingKey, Header, encode};
use serde_json::Value;

use super::signatures;

/// A JWT signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignatureAlgorithm(pub(super) Algorithm);

impl SignatureAlgorithm {
    /// Parses an algorithm name such as HS256.
    ///
    /// # Errors
    ///
    /// If the algorithm is not supported.
    pub fn from_name(name: &str) -> Result<Self, UnknownAlgorithm> {
        let name = name.trim();
        let normalized =
            if name.eq_ignore_ascii_case("EdDSA") { "EdDSA".to_owned() } else { name.to_ascii_uppercase() };
        Algorithm::from_str(&normalized).map(Self).map_err(|_| UnknownAlgorithm(name.to_owned()))
    }

    /// Returns whether the algorithm uses a shared secret, so that anyone who can verify a token can also sign one.
    #[must_use]
    pub fn uses_shared_secret(self) -> bool {
        self.0.family() == AlgorithmFamily::Hmac
    }
}

/// A name that is not that of a supported [`SignatureAlgorithm`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid jwt signature method {0:?}: use HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, \
     ES384 or EdDSA"
)]
pub struct UnknownAlgorithm(String);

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

/// Returns a token with these claims. The key is a shared secret or a private key in PEM. Of a list of secrets,
/// the first one signs.
///
/// # Errors
///
/// [`IssueError`] if the key does not match the algorithm.
pub fn sign(claims: &Value, algorithm: SignatureAlgorithm, key: &str) -> Result<String, IssueError> {
    signatures::install_provider();
    let pem = key.as_bytes();
    let key = match algorithm.0.family() {
        // Trim the secret in the same way as the server does.
        AlgorithmFamily::Hmac => {
            let secrets = super::key_list::split(key, algorithm.0);
            EncodingKey::from_secret(secrets[0].trim_end_matches(['\r', '\n']).as_bytes())
        }
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(pem),
        AlgorithmFamily::Ec => EncodingKey::from_ec_pem(pem),
        AlgorithmFamily::Ed => EncodingKey::from_ed_pem(pem),
    };
    let key = key.map_err(|_| IssueError::Key)?;
    encode(&Header::new(algorithm.0), claims, &key).map_err(|_| IssueError::Signing)
}
