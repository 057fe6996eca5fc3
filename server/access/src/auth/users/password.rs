//! Passwords, and the SCRAM verifiers (RFC 5802) that are stored in their place.

use std::fmt;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};

/// The min length of a password.
const MIN_PASSWORD_BYTES: usize = 12;
/// The max length of a password.
pub const MAX_PASSWORD_BYTES: usize = 256;
/// Kafka's default. A SCRAM client repeats the derivation for each connection.
const ITERATIONS: NonZeroU32 = NonZeroU32::MIN.saturating_add(4095);
pub(super) const SALT_BYTES: usize = 16;

/// The operating system's random generator failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the operating system provides no random numbers")]
pub struct NoRandomness;

/// The runtime's generator is predictable, so secrets come from the operating system.
pub(super) fn random_bytes<const N: usize>() -> Result<[u8; N], NoRandomness> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| NoRandomness)?;
    Ok(bytes)
}

/// Returns whether a text has the form of a JWT, valid or not.
pub(super) fn is_jwt(text: &str) -> bool {
    let parts: Vec<&str> = text.splitn(4, '.').collect();
    let [header, _, _] = parts[..] else { return false };

    let header = URL_SAFE_NO_PAD.decode(header.trim_end_matches('=')).unwrap_or_default();
    serde_json::from_slice::<serde_json::Value>(&header).is_ok_and(|header| header.get("alg").is_some())
}

/// The rule that a password breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPassword {
    /// It is too short or too long, or has a character that is not allowed.
    #[error("must have {MIN_PASSWORD_BYTES} to {MAX_PASSWORD_BYTES} printable ASCII characters, without spaces")]
    Form,
    /// It has the form of a token.
    #[error("must not be a JWT, because the Kafka port would take it for a token")]
    Jwt,
}

/// A password that fits into a header, and that SCRAM's normalization leaves unchanged.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl Password {
    /// Checks a password.
    ///
    /// # Errors
    ///
    /// The rule that it breaks. The error does not repeat the password.
    pub fn new(text: &str) -> Result<Self, InvalidPassword> {
        let has_valid_length = (MIN_PASSWORD_BYTES..=MAX_PASSWORD_BYTES).contains(&text.len());
        if !has_valid_length || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(InvalidPassword::Form);
        }
        if is_jwt(text) {
            return Err(InvalidPassword::Jwt);
        }

        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(…)")
    }
}

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramHash {
    /// That of SCRAM-SHA-256.
    Sha256,
    /// That of SCRAM-SHA-512.
    Sha512,
}

impl ScramHash {
    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn key(self, bytes: &[u8]) -> hmac::Key {
        hmac::Key::new(self.algorithm(), bytes)
    }

    fn digest(self, bytes: &[u8]) -> digest::Digest {
        digest::digest(self.algorithm().digest_algorithm(), bytes)
    }

    fn salted_password(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> hmac::Key {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };

        let mut salted = vec![0; self.algorithm().digest_algorithm().output_len()];
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        self.key(&salted)
    }
}

/// Bytes that are stored as base64.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Base64(Vec<u8>);

impl TryFrom<String> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(Self)
    }
}

impl From<Base64> for String {
    fn from(bytes: Base64) -> Self {
        STANDARD.encode(bytes.0)
    }
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Keys {
    stored_key: Base64,
    server_key: Base64,
}

impl Keys {
    fn derive(hash: ScramHash, password: &str, salt: &[u8]) -> Self {
        let salted = hash.salted_password(password, salt, ITERATIONS);
        let client_key = hmac::sign(&salted, b"Client Key");

        Self {
            stored_key: Base64(hash.digest(client_key.as_ref()).as_ref().to_vec()),
            server_key: Base64(hmac::sign(&salted, b"Server Key").as_ref().to_vec()),
        }
    }
}

/// What is stored of a password. It is enough to check a login, but not to log in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifiers {
    salt: Base64,
    iterations: NonZeroU32,
    sha256: Keys,
    sha512: Keys,
}

impl Verifiers {
    /// Derives the verifiers with a new salt. This takes a few milliseconds.
    ///
    /// # Errors
    ///
    /// If no salt can be generated.
    pub fn new(password: &Password) -> Result<Self, NoRandomness> {
        Ok(Self::derive(&password.0, &random_bytes::<SALT_BYTES>()?))
    }

    pub(super) fn derive(password: &str, salt: &[u8]) -> Self {
        Self {
            salt: Base64(salt.to_vec()),
            iterations: ITERATIONS,
            sha256: Keys::derive(ScramHash::Sha256, password, salt),
            sha512: Keys::derive(ScramHash::Sha512, password, salt),
        }
    }

    /// Returns verifiers that match no password, but take as long to check as real ones.
    pub(super) fn decoy(salt: &[u8]) -> Self {
        Self { salt: Base64(salt.to_vec()), iterations: ITERATIONS, sha256: Keys::default(), sha512: Keys::default() }
    }

    /// Returns the verifiers of a user who has no password yet, and so cannot log in.
    ///
    /// # Errors
    ///
    /// If no salt can be generated.
    pub fn without_password() -> Result<Self, NoRandomness> {
        Ok(Self::decoy(&random_bytes::<SALT_BYTES>()?))
    }

    /// Returns whether any password matches them.
    #[must_use]
    pub fn has_password(&self) -> bool {
        self.sha256 != Keys::default()
    }

    /// Derives the verifiers of a second password. They have the same salt, because SCRAM states the salt before it
    /// learns which password the client has. This takes a few milliseconds.
    #[must_use]
    pub fn beside(&self, password: &Password) -> Self {
        Self::derive(&password.0, &self.salt.0)
    }

    /// Returns whether they were derived from this password. This takes about a millisecond.
    #[must_use]
    pub fn matches(&self, password: &Password) -> bool {
        self.matches_salted(&self.salt_password(password))
    }

    /// The slow step of [`Self::matches`]. Its result serves all verifiers with this salt.
    pub(super) fn salt_password(&self, password: &Password) -> hmac::Key {
        ScramHash::Sha256.salted_password(&password.0, &self.salt.0, self.iterations)
    }

    pub(super) fn matches_salted(&self, salted: &hmac::Key) -> bool {
        hmac::verify(salted, b"Server Key", &self.sha256.server_key.0).is_ok()
    }

    /// Returns the salt and the iteration count as attributes of a SCRAM message.
    pub(super) fn scram_attributes(&self) -> String {
        format!("s={},i={}", STANDARD.encode(&self.salt.0), self.iterations)
    }

    /// Checks a SCRAM client's proof, and returns the server's signature if it is right.
    pub(super) fn check_proof(&self, hash: ScramHash, auth_message: &[u8], proof: &[u8]) -> Option<hmac::Tag> {
        let keys = match hash {
            ScramHash::Sha256 => &self.sha256,
            ScramHash::Sha512 => &self.sha512,
        };
        let signature = hmac::sign(&hash.key(&keys.stored_key.0), auth_message);
        if proof.len() != signature.as_ref().len() {
            return None;
        }

        let client_key: Vec<u8> = proof.iter().zip(signature.as_ref()).map(|(left, right)| left ^ right).collect();
        let claimed_key = hash.key(hash.digest(&client_key).as_ref());
        // Only the stored key gives the same signature, and `verify` compares in constant time.
        hmac::verify(&claimed_key, auth_message, signature.as_ref()).ok()?;

        Some(hmac::sign(&hash.key(&keys.server_key.0), auth_message))
    }
}
