//! The security settings, and the loading of what they name: TLS certificates, token keys and the authorization policy.
//!
//! Certificates, keys and the policy are reloaded when they change. If the new version is invalid, the previous one stays
//! in use. This crate checks no call and is not optimized: it builds the [`Security`](kubemq_access::Security) that does.
//!
//! Start reading at [`Options`], then [`start`].

mod ca;
mod certificates;
mod issue;
mod load;
mod provider;
mod reload;
mod source;
#[doc(hidden)]
pub mod testing;

use std::path::PathBuf;
use std::time::Duration;

use kubemq_access::tokens::{SignatureAlgorithm, TokenRules};
use kubemq_access::users::{NoRandomness, Password};
use kubemq_access::{LocalOnlyPorts, LoginOptions};
use kubemq_listener::tls::NameField;
pub use kubemq_listener::tls::crypto_provider;
use kubemq_policy::access::{Matching, PolicyError};

pub use self::ca::{CaError, CertificateAndKey, CertificateAuthority};
pub use self::certificates::{CertificateError, Certificates, ExpiryNames, TlsMaterial};
pub use self::issue::{Grant, issue};
pub use self::load::{check_provider_files, key_list_mistake, start};
pub use self::provider::{Provider, ProviderFiles};
pub use self::reload::{FILE_POLL_INTERVAL, Reload, WatchedSources, read};
pub use self::source::{MAX_SOURCE_BYTES, Source, SourceError};

/// A node's security settings. By default, everything is disabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Enables TLS on every port.
    pub certificates: Option<Certificates>,
    /// Whether a client must use the name in its certificate as its `ClientID`.
    pub client_id_from_certificate: bool,
    /// The part of a client certificate that names the client.
    pub certificate_name: NameField,
    /// Requires a token on every call.
    pub tokens: Option<TokenOptions>,
    /// The operator's own tokens, which are accepted beside those.
    pub local_tokens: Option<TokenOptions>,
    /// Lets users log in, and requires a password or a token on every call.
    pub users: Option<UserOptions>,
    /// The authorization policy.
    pub policy: Option<PolicyOptions>,
    /// Whether unauthenticated callers may read metrics.
    pub metrics_are_public: bool,
    /// The identity provider of the dashboard.
    pub login: Option<LoginOptions>,
    /// The CAs of that provider, if they are not the system's.
    pub login_ca: Option<PathBuf>,
    /// Whether every caller of the management port may read and change messages.
    pub is_api_open: bool,
    /// The admins: client names, and group names prefixed with `group:`.
    pub admins: Vec<String>,
    /// The accepted host names, in addition to addresses and `localhost`.
    pub hosts: Vec<String>,
    /// The ports that serve only this machine.
    pub local_only: LocalOnlyPorts,
}

impl Options {
    /// Returns whether every caller needs a client certificate.
    #[must_use]
    pub fn requires_client_certificate(&self) -> bool {
        self.certificates.as_ref().is_some_and(|certificates| certificates.client_ca.is_some())
    }

    /// Returns whether every caller needs a token, a password or a certificate.
    #[must_use]
    pub fn authenticates(&self) -> bool {
        self.tokens.is_some() || self.users.is_some() || self.requires_client_certificate()
    }

    /// Returns whether there is a policy, and a caller may choose the `ClientID` by which it is judged.
    #[must_use]
    pub fn policy_trusts_client_ids(&self) -> bool {
        let rules = self.tokens.as_ref().map(|tokens| &tokens.rules);
        let is_named_by_token = match rules {
            Some(rules) => rules.require_client_id || rules.identity_claim.is_some(),
            None => self.users.is_some(),
        };
        let is_named_by_certificate = self.requires_client_certificate() && self.client_id_from_certificate;

        self.policy.is_some() && !is_named_by_token && !is_named_by_certificate
    }
}

/// The settings of users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserOptions {
    /// The password of the user `admin`, who does not exist without one.
    pub admin_password: Option<Password>,
}

/// How tokens are verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenOptions {
    /// The verification key or key set (JWKS).
    pub key: Source,
    /// The only accepted signature algorithm. Optional with a key set.
    pub algorithm: Option<SignatureAlgorithm>,
    /// Requirements on the token's claims.
    pub rules: TokenRules,
}

/// Where the authorization policy is loaded from, and how it is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyOptions {
    /// The source of the policy records.
    pub source: Source,
    /// How the policy's regular expressions are matched.
    pub matching: Matching,
    /// How often the policy is refetched from a URL; `None` means never. Files are always polled for changes.
    pub reload_interval: Option<Duration>,
}

/// The security configuration is unusable, so the node does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecurityError {
    /// A certificate, key or policy cannot be read.
    #[error("cannot read {what}: {reason}")]
    Unreadable {
        /// What could not be read.
        what: &'static str,
        /// The cause.
        reason: String,
    },
    /// The certificates are invalid.
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    /// The token key is invalid.
    #[error("invalid token key: {0}")]
    Key(&'static str),
    /// Passwords cannot be checked.
    #[error(transparent)]
    Users(#[from] NoRandomness),
    /// The policy is invalid.
    #[error("Error 413: invalid or no authorization provider found: {0}")]
    Policy(PolicyError),
}

#[cfg(test)]
mod tests;
