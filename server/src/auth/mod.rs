//! Authentication and transport security: TLS certificates, tokens and the authorization policy.
//!
//! [Admission](crate::admission) calls [`Security`] once per call and passes the [`Authenticated`] to the session,
//! which applies the policy. Certificates, keys and the policy are reloaded when they change. If the new version is
//! invalid, the previous one stays in use.
//!
//! Start reading at [`Security::authenticate`], then [`tokens`].

mod ca;
mod certificates;
pub(crate) mod failures;
mod issue;
mod login;
mod origins;
mod provider;
mod reload;
mod signatures;
pub(crate) mod source;
pub(crate) mod tokens;

use std::str::FromStr as _;
use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use jsonwebtoken::{Algorithm, AlgorithmFamily};
use kubemq_listener::accept::{self, Peer};
use kubemq_listener::browser::{self, ForeignHost};
use kubemq_listener::open_files::{FDS_RESERVED_FROM_CLIENTS, FDS_RESERVED_FROM_OPERATORS};
pub(crate) use kubemq_listener::tls::crypto_provider;
use kubemq_listener::tls::{NameField, certificate_name};
use kubemq_node::types::access::{Access, Matching, Policy, PolicyError};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::{Clock, Instant, Runtime};
use parking_lot::RwLock;

use crate::admission::ConnectionInfo;

pub use self::ca::{CaError, CertificateAndKey, CertificateAuthority};
pub use self::certificates::{CertificateError, Certificates};
pub(crate) use self::certificates::{Port, TlsMaterial};
use self::certificates::{PortTls, Tls};
pub use self::failures::AuthFailures;
#[cfg(test)]
pub(crate) use self::issue::sign;
pub use self::issue::{Grant, IssueError, issue};
pub use self::login::LoginOptions;
pub use self::origins::Origins;
pub(crate) use self::reload::{FILE_POLL_INTERVAL, Reload, WatchedSources, read};
pub use self::source::Source;
pub use self::tokens::{CLIENT_ID_CLAIM, TokenRules};
use self::tokens::{CLOCK_SKEW_SECONDS, Keys, TokenError};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// How often keys are refetched from a URL. A token with an unknown key id triggers an immediate fetch.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_secs(300);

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
    /// The authorization policy.
    pub policy: Option<PolicyOptions>,
    /// Whether unauthenticated callers may read metrics.
    pub metrics_are_public: bool,
    /// The identity provider of the dashboard.
    pub login: Option<LoginOptions>,
    /// Whether every caller of the management port may read and change messages.
    pub is_api_open: bool,
    /// The admins: client names, and group names prefixed with `group:`.
    pub admins: Vec<String>,
    /// The accepted host names, in addition to addresses and `localhost`.
    pub hosts: Vec<String>,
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

/// A JWT signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignatureAlgorithm(Algorithm);

impl SignatureAlgorithm {
    /// Parses an algorithm name such as HS256.
    ///
    /// # Errors
    ///
    /// If the algorithm is not supported.
    pub fn from_name(name: &str) -> Result<Self, String> {
        let name = name.trim();
        let normalized =
            if name.eq_ignore_ascii_case("EdDSA") { "EdDSA".to_owned() } else { name.to_ascii_uppercase() };
        Algorithm::from_str(&normalized).map(Self).map_err(|_| {
            format!(
                "invalid jwt signature method {name:?}: use HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, \
                 PS512, ES256, ES384 or EdDSA"
            )
        })
    }

    /// Returns whether the algorithm uses a shared secret, so that anyone who can verify a token can also sign one.
    #[must_use]
    pub fn uses_shared_secret(self) -> bool {
        self.0.family() == AlgorithmFamily::Hmac
    }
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
    /// The policy is invalid.
    #[error("Error 413: invalid or no authorization provider found: {0}")]
    Policy(PolicyError),
}

/// A request may come from a foreign web page.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BrowserError {
    #[error(transparent)]
    Host(#[from] ForeignHost),
    #[error("browser requests from this origin are not allowed")]
    Origin,
}

/// The result of authenticating a caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Authenticated {
    /// The only `ClientID` that the caller may use. With `None`, any is allowed.
    pub(crate) client: Option<Arc<str>>,
    /// When the credentials expire. The caller's open streams end at that time.
    pub(crate) expires_at: Option<Instant>,
    /// The groups that the caller's token lists.
    pub(crate) groups: Arc<[String]>,
    /// Whether the token is from the identity provider of the dashboard.
    pub(crate) is_signed_in: bool,
}

/// A node's TLS configuration, token verifier and policy. Clones share state.
#[derive(Clone)]
pub(crate) struct Security(Arc<SecurityInner>);

struct SecurityInner {
    runtime: Runtime,
    tls: Option<Tls>,
    requires_client_certificate: bool,
    client_id_from_certificate: bool,
    verifier: Option<Verifier>,
    login: Option<(LoginOptions, Verifier)>,
    is_api_open: bool,
    access: Access,
    failures: AuthFailures,
    metrics_are_public: bool,
    admins: Vec<String>,
    hosts: Vec<String>,
    certificate_name: NameField,
}

struct Verifier {
    keys: Arc<RwLock<Arc<Keys>>>,
    rules: TokenRules,
    /// Reloads the keys, if their source can change.
    reload: Option<Reload>,
}

impl Security {
    /// Returns an instance with all security disabled.
    pub(crate) fn disabled(runtime: &Runtime) -> Self {
        Self(Arc::new(SecurityInner {
            runtime: runtime.clone(),
            tls: None,
            requires_client_certificate: false,
            client_id_from_certificate: false,
            verifier: None,
            login: None,
            is_api_open: false,
            access: Access::default(),
            failures: AuthFailures::new(runtime.clock.clone()),
            metrics_are_public: true,
            admins: Vec::new(),
            hosts: Vec::new(),
            certificate_name: NameField::default(),
        }))
    }

    /// Loads the configured certificates, keys and policy, and starts watching them for changes.
    ///
    /// # Errors
    ///
    /// [`SecurityError`] if any of them is unusable. An unreachable URL is not an error: it is retried, and all callers
    /// are rejected until it responds.
    pub(crate) async fn start(options: &Options, runtime: &Runtime) -> Result<Self, SecurityError> {
        let tls = match &options.certificates {
            Some(certificates) => Some(start_tls(certificates, runtime).await?),
            None => None,
        };
        let verifier = match &options.tokens {
            Some(tokens) => Some(Verifier::start(tokens, runtime).await?),
            None => None,
        };
        let login = match &options.login {
            Some(login) => Some((login.clone(), Verifier::start(&login.token_options(), runtime).await?)),
            None => None,
        };
        let access = match &options.policy {
            Some(policy_options) => start_policy(policy_options, runtime).await?,
            None => Access::default(),
        };
        Ok(Self(Arc::new(SecurityInner {
            runtime: runtime.clone(),
            tls,
            requires_client_certificate: options
                .certificates
                .as_ref()
                .is_some_and(|certificates| certificates.client_ca.is_some()),
            client_id_from_certificate: options.client_id_from_certificate,
            verifier,
            login,
            is_api_open: options.is_api_open,
            access,
            failures: AuthFailures::new(runtime.clock.clone()),
            metrics_are_public: options.metrics_are_public,
            admins: options.admins.clone(),
            hosts: options.hosts.clone(),
            certificate_name: options.certificate_name,
        })))
    }

    /// Returns how a port accepts connections.
    pub(crate) fn accept_options(&self, port: Port) -> accept::Options {
        let (name, reserved_fds) = match port {
            Port::Grpc => ("grpc-connection", FDS_RESERVED_FROM_CLIENTS),
            Port::Rest => ("rest-connection", FDS_RESERVED_FROM_CLIENTS),
            Port::Management => ("http-connection", FDS_RESERVED_FROM_OPERATORS),
        };
        let tls = self.0.tls.clone().map(|tls| Arc::new(PortTls { tls, port, failures: self.0.failures.clone() }) as _);
        accept::Options { reserved_fds, tls, ..accept::Options::new(name) }
    }

    /// Returns what the calls of a new connection know about their client.
    pub(crate) fn connection_info(&self, peer: &Peer) -> ConnectionInfo {
        ConnectionInfo {
            address: Some(peer.address),
            certificate: peer.certificate.as_ref().and_then(|leaf| certificate_name(leaf, self.0.certificate_name)),
            is_loopback_port: peer.is_loopback_port,
            ..ConnectionInfo::default()
        }
    }

    /// Returns whether callers need a token or a certificate.
    pub(crate) fn authenticates(&self) -> bool {
        self.0.verifier.is_some() || self.0.requires_client_certificate
    }

    /// Returns the accepted host names, in addition to addresses and `localhost`.
    pub(crate) fn hosts(&self) -> &[String] {
        &self.0.hosts
    }

    /// Checks a request's `Host`. With authentication any is accepted, because a foreign page has no credentials.
    pub(crate) fn check_host(&self, request: &Parts) -> Result<(), ForeignHost> {
        if self.authenticates() { Ok(()) } else { browser::check_host(request, &self.0.hosts) }
    }

    /// Rejects a request that may come from a foreign web page, unless its origin is one of `origins`.
    pub(crate) fn check_browser(&self, request: &Parts, origins: &[String]) -> Result<(), BrowserError> {
        let is_loopback_port = request.extensions.get::<ConnectionInfo>().is_some_and(|peer| peer.is_loopback_port);
        match self.check_host(request) {
            Err(foreign) if is_loopback_port => Err(foreign.into()),
            host if browser::accepts_origin(request, origins, host.is_ok()) => Ok(()),
            _ => Err(BrowserError::Origin),
        }
    }

    /// Returns the authorization policy.
    pub(crate) fn access(&self) -> &Access {
        &self.0.access
    }

    /// Returns the tracker of failed authentications.
    pub(crate) fn failures(&self) -> &AuthFailures {
        &self.0.failures
    }

    /// Returns whether unauthenticated callers may read metrics.
    pub(crate) fn metrics_are_public(&self) -> bool {
        self.0.metrics_are_public
    }

    /// Returns whether clients authenticate with tokens.
    pub(crate) fn accepts_tokens(&self) -> bool {
        self.0.verifier.is_some()
    }

    /// Returns whether every caller of the management port may read and change messages.
    pub(crate) fn is_api_open(&self) -> bool {
        self.0.is_api_open
    }

    /// Returns whether callers can prove a name, with a token or a certificate.
    pub(crate) fn identifies_callers(&self) -> bool {
        self.0.verifier.is_some() || (self.0.requires_client_certificate && self.0.client_id_from_certificate)
    }

    /// Returns whether `api.admins` lists the caller, by name or by group.
    pub(crate) fn is_listed_admin(&self, caller: &Authenticated) -> bool {
        self.0.admins.iter().any(|admin| match admin.strip_prefix("group:") {
            Some(group) => caller.groups.iter().any(|own| own == group),
            None => caller.client.as_deref() == Some(admin.as_str()),
        })
    }

    /// Authenticates a caller by its client certificate and, if tokens are required, by the token in the headers.
    ///
    /// # Errors
    ///
    /// If credentials are missing or invalid, or the token and the certificate name different clients.
    pub(crate) fn authenticate(&self, headers: &HeaderMap, peer: &ConnectionInfo) -> Result<Authenticated, Rejection> {
        if self.0.requires_client_certificate && peer.certificate.is_none() {
            let reason = "a client certificate is required, with a name in the field `security.certificateName`";
            return Err(Rejection::AuthenticationFailed(reason.to_owned()));
        }
        let certificate_client = peer.certificate.clone().filter(|_| self.0.client_id_from_certificate);
        let Some(verifier) = &self.0.verifier else {
            return Ok(Authenticated { client: certificate_client, ..Authenticated::default() });
        };
        let token = token(headers)?;
        let claims = verifier
            .verify(token, self.unix_seconds())
            .map_err(|reason| Rejection::AuthenticationFailed(reason.to_string()))?;
        if let (Some(certificate_client), Some(token_client)) = (&certificate_client, &claims.client)
            && certificate_client != token_client
        {
            let reason =
                format!("the token is for the client {token_client}, but the certificate is for {certificate_client}");
            return Err(Rejection::AuthenticationFailed(reason));
        }
        let by_token = self.authenticated(claims);
        Ok(Authenticated { client: by_token.client.or(certificate_client), ..by_token })
    }

    fn authenticated(&self, claims: tokens::Claims) -> Authenticated {
        let wall = self.unix_seconds();
        let remaining = |end: u64| Duration::from_secs(end.saturating_add(CLOCK_SKEW_SECONDS).saturating_sub(wall));
        let expires_at = claims.expires.map(|end| self.0.runtime.clock.now() + remaining(end));
        Authenticated { client: claims.client, expires_at, groups: claims.groups, is_signed_in: false }
    }

    /// Refetches the keys if the token names an unknown key, because the issuer may have rotated its keys. Returns
    /// whether the token is now valid.
    pub(crate) async fn refresh_keys_for(&self, headers: &HeaderMap) -> bool {
        self.refresh(self.0.verifier.as_ref(), headers).await
    }

    async fn refresh(&self, verifier: Option<&Verifier>, headers: &HeaderMap) -> bool {
        let (Some(verifier), Ok(token)) = (verifier, token(headers)) else { return false };
        let Some(reload) = &verifier.reload else { return false };
        if !matches!(verifier.verify(token, self.unix_seconds()), Err(TokenError::UnknownKey | TokenError::NoKeys)) {
            return false;
        }
        reload.reload_now().await;
        verifier.verify(token, self.unix_seconds()).is_ok()
    }

    fn unix_seconds(&self) -> u64 {
        self.0.runtime.clock.wall().0 / NANOS_PER_SECOND
    }
}

/// The header in which early SDKs send the token.
const LEGACY_TOKEN_HEADER: &str = "x-kubemq-server-token";

/// Extracts the token from the headers. It is either bare, as the SDKs send it over gRPC, or prefixed with `Bearer`.
fn token(headers: &HeaderMap) -> Result<&str, Rejection> {
    let value =
        headers.get(header::AUTHORIZATION).or_else(|| headers.get(LEGACY_TOKEN_HEADER)).ok_or(Rejection::NoToken)?;
    let mut parts = value.to_str().unwrap_or(" ").split(' ');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(""), None, _) => Err(Rejection::NoToken),
        (Some(token), None, _) => Ok(token),
        (Some(scheme), Some(token), None) if scheme.eq_ignore_ascii_case("Bearer") => Ok(token),
        _ => Err(Rejection::TokenHeader),
    }
}

async fn start_tls(certificates: &Certificates, runtime: &Runtime) -> Result<Tls, SecurityError> {
    let sources = certificates.sources();
    let what = "the server certificate";
    let texts = read(&sources, runtime).await.map_err(|reason| SecurityError::Unreadable { what, reason })?;
    let tls = Tls::new(certificates::ServerConfigs::read(&texts)?);
    if sources.iter().any(|source| matches!(source, Source::File(_))) {
        let shared = tls.clone();
        let watched = WatchedSources { what, sources, loaded: Some(texts), reload_interval: FILE_POLL_INTERVAL };
        Reload::start(runtime, watched, move |texts| {
            shared.replace(certificates::ServerConfigs::read(texts).map_err(|error| error.to_string())?);
            Ok(())
        });
    }
    Ok(tls)
}

async fn start_policy(policy_options: &PolicyOptions, runtime: &Runtime) -> Result<Access, SecurityError> {
    let PolicyOptions { source, matching, reload_interval } = policy_options.clone();
    let what = "the policy";
    let parse = move |text: &str| Policy::parse(&source::decode_if_base64(text, &["["]), matching);
    let (access, loaded) = match (source.read(runtime).await, &source) {
        (Ok(text), _) => {
            let policy = parse(&text).map_err(SecurityError::Policy)?;
            log_warnings(&policy);
            (Access::with_policy(policy), Some(vec![text]))
        }
        (Err(reason), Source::Url(_)) => {
            tracing::error!("cannot read the policy; denying all requests until it is loaded: {reason}");
            (Access::with_policy(Policy::deny_all()), None)
        }
        (Err(reason), _) => return Err(SecurityError::Unreadable { what, reason }),
    };
    if let Some(reload_interval) = source.poll_interval(reload_interval, loaded.is_some()) {
        let shared = access.clone();
        Reload::start(runtime, WatchedSources { what, sources: vec![source], loaded, reload_interval }, move |texts| {
            let policy = parse(texts.first().map_or("", String::as_str)).map_err(|error| error.to_string())?;
            log_warnings(&policy);
            shared.replace(policy);
            Ok(())
        });
    }
    Ok(access)
}

fn log_warnings(policy: &Policy) {
    for warning in policy.warnings() {
        tracing::warn!("{warning}");
    }
}

impl Verifier {
    async fn start(tokens: &TokenOptions, runtime: &Runtime) -> Result<Self, SecurityError> {
        let TokenOptions { key: source, algorithm, rules } = tokens.clone();
        let what = "the token key";
        let (keys, loaded) = match (source.read(runtime).await, &source) {
            (Ok(text), _) => (read_keys(&text, algorithm).map_err(SecurityError::Key)?, Some(vec![text])),
            (Err(reason), Source::Url(_) | Source::Provider(_)) => {
                tracing::error!("cannot read the token keys; rejecting their tokens until they are loaded: {reason}");
                (Keys::default(), None)
            }
            (Err(reason), _) => return Err(SecurityError::Unreadable { what, reason }),
        };
        let keys = Arc::new(RwLock::new(Arc::new(keys)));
        let reload_interval = match &source {
            Source::Text(_) => None,
            Source::File(_) => Some(FILE_POLL_INTERVAL),
            Source::Url(_) | Source::Provider(_) => Some(KEY_REFRESH_INTERVAL),
        };
        let reload = reload_interval.map(|reload_interval| {
            let shared = Arc::clone(&keys);
            Reload::start(
                runtime,
                WatchedSources { what, sources: vec![source], loaded, reload_interval },
                move |texts| {
                    let text = texts.first().map_or("", String::as_str);
                    *shared.write() = Arc::new(read_keys(text, algorithm).map_err(str::to_owned)?);
                    Ok(())
                },
            )
        });
        Ok(Self { keys, rules, reload })
    }

    fn verify(&self, token: &str, now: u64) -> Result<tokens::Claims, TokenError> {
        Arc::clone(&self.keys.read()).verify(token, &self.rules, now)
    }
}

/// Verifies the bearer tokens of callers that connect through a binding with its own key.
pub(crate) struct BearerVerifier {
    keys: Keys,
    rules: TokenRules,
    clock: Clock,
}

impl BearerVerifier {
    /// Creates a verifier for the given key.
    ///
    /// # Errors
    ///
    /// If the key is invalid. The message never quotes the key.
    pub(crate) fn new(
        key: &str,
        algorithm: Option<SignatureAlgorithm>,
        rules: TokenRules,
        clock: Clock,
    ) -> Result<Self, &'static str> {
        Ok(Self { keys: read_keys(key, algorithm)?, rules, clock })
    }

    /// Verifies a token and returns the client that it names, if any.
    ///
    /// # Errors
    ///
    /// The reason why the token is rejected.
    pub(crate) fn verify(&self, token: &str) -> Result<Option<Arc<str>>, String> {
        let now = self.clock.wall().0 / NANOS_PER_SECOND;
        self.keys.verify(token, &self.rules, now).map(|claims| claims.client).map_err(|reason| reason.to_string())
    }
}

fn read_keys(text: &str, algorithm: Option<SignatureAlgorithm>) -> Result<Keys, &'static str> {
    let set = source::decode_if_base64(text, &["{"]);
    match algorithm {
        Some(algorithm) if algorithm.uses_shared_secret() || !set.trim_start().starts_with('{') => {
            Keys::from_text(text, algorithm.0)
        }
        None if !set.trim_start().starts_with('{') => Err("bad jwt configuration: missing jwt signature type"),
        algorithm => Keys::from_jwks(&set, algorithm.map(|algorithm| algorithm.0)),
    }
}

#[cfg(test)]
pub(crate) mod tests;
