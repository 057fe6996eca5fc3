//! Verifies tokens with keys that can be replaced at run time.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kubemq_runtime::UnixNanos;
use kubemq_runtime::sync::Notify;
use parking_lot::RwLock;

use super::tokens::{Claims, Keys, TokenError};
use super::{NANOS_PER_SECOND, SignatureAlgorithm, TokenRules, decode_if_base64};

/// Refetches the keys, and completes when they have been replaced or the attempt has failed.
pub type Refresh = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// The keys of a [`Verifier`]. There are none at first. Clones share them.
#[derive(Clone, Default)]
pub struct SharedKeys {
    current: Arc<RwLock<Arc<Keys>>>,
    key_removed: Arc<Notify>,
}

impl SharedKeys {
    /// Returns keys that notify `key_removed` whenever one of them was removed.
    #[must_use]
    pub fn new(key_removed: Arc<Notify>) -> Self {
        Self { current: Arc::default(), key_removed }
    }

    /// Replaces the keys with a key for the given algorithm, or with a key set (JWKS).
    ///
    /// # Errors
    ///
    /// If the text is invalid, in which case the keys stay. The message never quotes the key.
    pub fn load(&self, text: &str, algorithm: Option<SignatureAlgorithm>) -> Result<(), &'static str> {
        let mut keys = read_keys(text, algorithm)?;

        let mut current = self.current.write();
        if keys.take_over_from(&current) {
            self.key_removed.notify_one();
        }
        *current = Arc::new(keys);
        Ok(())
    }
}

/// Why a token is rejected.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct InvalidToken(TokenError);

/// Verifies tokens.
pub struct Verifier {
    /// The keys that may have signed a token.
    pub keys: SharedKeys,
    /// Requirements on a token's claims.
    pub rules: TokenRules,
    /// Called for a token that names an unknown key, if the source of the keys can change.
    pub refresh: Option<Refresh>,
}

impl Verifier {
    /// Creates a verifier with keys that never change.
    ///
    /// # Errors
    ///
    /// See [`SharedKeys::load`].
    pub fn with_key(key: &str, algorithm: Option<SignatureAlgorithm>, rules: TokenRules) -> Result<Self, &'static str> {
        let keys = SharedKeys::default();
        keys.load(key, algorithm)?;
        Ok(Self { keys, rules, refresh: None })
    }

    /// Verifies a token and returns the client that it names, if any.
    ///
    /// # Errors
    ///
    /// The reason why the token is rejected.
    pub fn client_of(&self, token: &str, now: UnixNanos) -> Result<Option<Arc<str>>, InvalidToken> {
        self.verify(token, now.0 / NANOS_PER_SECOND).map(|claims| claims.client).map_err(InvalidToken)
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.keys.current.read().is_empty()
    }

    pub(super) fn verify(&self, token: &str, now: u64) -> Result<Claims, TokenError> {
        Arc::clone(&self.keys.current.read()).verify(token, &self.rules, now)
    }
}

pub(super) fn read_keys(text: &str, algorithm: Option<SignatureAlgorithm>) -> Result<Keys, &'static str> {
    let set = decode_if_base64(text, &["{"]);
    match algorithm {
        Some(algorithm) if algorithm.uses_shared_secret() || !set.trim_start().starts_with('{') => {
            Keys::from_text(text, algorithm.0)
        }
        None if !set.trim_start().starts_with('{') => Err("bad jwt configuration: missing jwt signature type"),
        algorithm => Keys::from_jwks(&set, algorithm.map(|algorithm| algorithm.0)),
    }
}
