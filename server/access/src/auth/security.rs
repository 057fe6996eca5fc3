//! The checks that a connection and a call must pass.

use std::sync::Arc;
use std::time::Duration;

use kubemq_listener::accept::{self, Peer};
use kubemq_listener::open_files::{FDS_RESERVED_FROM_CLIENTS, FDS_RESERVED_FROM_OPERATORS};
use kubemq_listener::tls::{NameField, certificate_name};
use kubemq_policy::access::Access;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::sync::Notify;
use kubemq_runtime::{Clock, Runtime};
use kubemq_status::ProtectionStatus;

use super::tokens::{CLOCK_SKEW_SECONDS, Claims, TokenError};
use super::users::{ADMIN, ScramExchange, Users};
use super::{
    Audience, AuthFailures, Authenticated, ConnectionInfo, Credentials, LocalOnlyPorts, LoginOptions, NANOS_PER_SECOND,
    NameAndPassword, PortKind, Verifier,
};

/// Returns the TLS configuration of a port.
pub type TlsForPort = Box<dyn Fn(PortKind) -> Arc<dyn accept::Tls> + Send + Sync>;

/// What a [`Security`] checks.
pub struct SecuritySettings {
    /// The clock by which tokens expire.
    pub clock: Clock,
    /// Enables TLS on every port.
    pub tls: Option<TlsForPort>,
    /// Whether every caller needs a client certificate.
    pub requires_client_certificate: bool,
    /// Whether the name in a client's certificate is its identity.
    pub client_id_from_certificate: bool,
    /// The part of a client certificate that names the client.
    pub certificate_name: NameField,
    /// Requires a token on every call.
    pub verifier: Option<Verifier>,
    /// Verifies the operator's own tokens, which are accepted beside those of `verifier`.
    pub local_verifier: Option<Verifier>,
    /// Notified after a key of a verifier was removed.
    pub key_removed: Arc<Notify>,
    /// Lets users log in, and requires a password or a token on every call.
    pub users: Option<Users>,
    /// The identity provider of the dashboard, and the verifier of its tokens.
    pub login: Option<(LoginOptions, Verifier)>,
    /// The authorization policy.
    pub access: Access,
    /// Whether the keys and the policy are in force.
    pub status: ProtectionStatus,
    /// The tracker of failed authentications.
    pub failures: AuthFailures,
    /// Whether every caller of the management port may read and change messages.
    pub is_api_open: bool,
    /// Whether unauthenticated callers may read metrics.
    pub metrics_are_public: bool,
    /// The admins: client names, and group names prefixed with `group:`.
    pub admins: Vec<String>,
    /// The accepted host names, in addition to addresses and `localhost`.
    pub hosts: Vec<String>,
    /// The ports that serve only this machine.
    pub local_only: LocalOnlyPorts,
}

impl SecuritySettings {
    /// Returns settings that check nothing.
    #[must_use]
    pub fn disabled(runtime: &Runtime) -> Self {
        Self {
            clock: runtime.clock.clone(),
            tls: None,
            requires_client_certificate: false,
            client_id_from_certificate: false,
            certificate_name: NameField::default(),
            verifier: None,
            local_verifier: None,
            key_removed: Arc::default(),
            users: None,
            login: None,
            access: Access::default(),
            status: ProtectionStatus::default(),
            failures: AuthFailures::new(runtime.clock.clone()),
            is_api_open: false,
            metrics_are_public: true,
            admins: Vec::new(),
            hosts: Vec::new(),
            local_only: LocalOnlyPorts::default(),
        }
    }
}

/// A node's TLS configuration, token verifier and policy. Clones share state.
#[derive(Clone)]
pub struct Security(pub(super) Arc<SecuritySettings>);

impl Security {
    /// Creates the checks for these settings.
    #[must_use]
    pub fn new(settings: SecuritySettings) -> Self {
        Self(Arc::new(settings))
    }

    /// Returns an instance with all security disabled.
    #[must_use]
    pub fn disabled(runtime: &Runtime) -> Self {
        Self::new(SecuritySettings::disabled(runtime))
    }

    /// Returns how a port accepts connections.
    pub fn accept_options(&self, port: PortKind) -> accept::Options {
        let reserved_fds = match port.audience {
            Audience::Clients => FDS_RESERVED_FROM_CLIENTS,
            Audience::Operators => FDS_RESERVED_FROM_OPERATORS,
        };
        let tls = self.0.tls.as_ref().map(|tls| tls(port));

        accept::Options { reserved_fds, tls, ..accept::Options::new(port.connection_task) }
    }

    /// Returns what the calls of a new connection know about their client.
    pub fn connection_info(&self, port: PortKind, peer: &Peer) -> ConnectionInfo {
        let is_local_only = self.is_local_only(port.audience);

        ConnectionInfo {
            address: Some(peer.address),
            certificate: peer.certificate.as_ref().and_then(|leaf| certificate_name(leaf, self.0.certificate_name)),
            is_loopback_port: peer.is_loopback_port || (is_local_only && peer.is_local),
            is_rejected_as_remote: is_local_only && !peer.is_local,
            ..ConnectionInfo::default()
        }
    }

    /// Returns whether the ports for an audience reject callers on other machines.
    pub fn is_local_only(&self, audience: Audience) -> bool {
        match audience {
            Audience::Clients => self.0.local_only.clients,
            Audience::Operators => self.0.local_only.management,
        }
    }

    /// Returns whether callers need a token, a password or a certificate.
    pub fn authenticates(&self) -> bool {
        self.requires_login() || self.0.requires_client_certificate
    }

    /// Returns the accepted host names, in addition to addresses and `localhost`.
    pub fn hosts(&self) -> &[String] {
        &self.0.hosts
    }

    /// Returns the authorization policy.
    pub fn access(&self) -> &Access {
        &self.0.access
    }

    /// Returns the signal that a token key was removed.
    pub fn key_removed(&self) -> Arc<Notify> {
        Arc::clone(&self.0.key_removed)
    }

    /// Returns what decides about the permissions of a caller.
    pub fn access_of(&self, caller: &Authenticated) -> Access {
        match &caller.client {
            Some(user) if caller.is_user => self.0.access.for_user(user),
            _ => self.0.access.for_groups(&caller.groups),
        }
    }

    /// Returns whether the keys and the policy are in force.
    pub fn status(&self) -> &ProtectionStatus {
        &self.0.status
    }

    /// Returns why this node rejects callers that the other nodes accept, if it does.
    pub fn why_not_ready(&self) -> Option<&'static str> {
        if self.0.verifier.as_ref().is_some_and(|verifier| !verifier.has_keys()) {
            return Some("the token keys have not been loaded yet; the node's log has the cause");
        }

        // A policy that was loaded has at least one record.
        let lacks_policy = self.0.access.policy().is_some_and(|policy| policy.records() == 0);
        lacks_policy.then_some("the policy has not been loaded yet; the node's log has the cause")
    }

    /// Returns the tracker of failed authentications.
    pub fn failures(&self) -> &AuthFailures {
        &self.0.failures
    }

    /// Returns whether unauthenticated callers may read metrics.
    pub fn metrics_are_public(&self) -> bool {
        self.0.metrics_are_public
    }

    /// Returns whether clients authenticate with tokens.
    #[inline]
    pub fn accepts_tokens(&self) -> bool {
        self.client_verifier().is_some()
    }

    /// Returns the first verifier of clients' tokens. Beside users, local tokens may be the only ones.
    #[inline]
    pub(super) fn client_verifier(&self) -> Option<&Verifier> {
        self.0.verifier.as_ref().or(self.0.local_verifier.as_ref())
    }

    /// Returns the users, if they can log in.
    pub fn users(&self) -> Option<&Users> {
        self.0.users.as_ref()
    }

    /// Returns whether clients need a token or a password.
    #[inline]
    pub fn requires_login(&self) -> bool {
        self.accepts_tokens() || self.0.users.is_some()
    }

    /// Returns whether every caller of the management port may read and change messages.
    pub fn is_api_open(&self) -> bool {
        self.0.is_api_open
    }

    /// Returns whether callers can prove a name, with a token, a password or a certificate.
    pub fn identifies_callers(&self) -> bool {
        self.requires_login() || (self.0.requires_client_certificate && self.0.client_id_from_certificate)
    }

    /// Returns whether `api.admins` lists the caller, by name or by group. The user `admin` needs no entry.
    pub fn is_listed_admin(&self, caller: &Authenticated) -> bool {
        if caller.is_user && caller.client.as_deref() == Some(ADMIN) {
            return true;
        }

        self.0.admins.iter().any(|admin| match admin.strip_prefix("group:") {
            Some(group) => caller.groups.iter().any(|own| own == group),
            None => caller.client.as_deref() == Some(admin.as_str()),
        })
    }

    /// Authenticates a caller by its client certificate and, if one is required, by its token or password. It
    /// never waits, so pass a rejection to [`Self::retry`].
    ///
    /// # Errors
    ///
    /// If credentials are missing or invalid, or the token and the certificate name different clients.
    pub fn authenticate(
        &self,
        credentials: &Credentials<'_>,
        peer: &ConnectionInfo,
    ) -> Result<Authenticated, Rejection> {
        self.check_certificate(peer)?;

        let caller = if let Some((users, login)) = self.password_login(credentials) {
            users.recognize(login)?
        } else if let Some(verifier) = self.client_verifier() {
            let token = credentials.token()?;
            let claims = self.verify(verifier, token).map_err(|error| self.token_rejection(token, &error))?;
            self.authenticated(claims)
        } else if self.0.users.is_some() {
            credentials.token()?;
            return Err(Rejection::AuthenticationFailed("the token must have the form NAME:PASSWORD".to_owned()));
        } else {
            Authenticated::default()
        };
        self.with_certificate(caller, peer)
    }

    /// Explains an invalid token, with advice if it may have been meant as a user's login.
    fn token_rejection(&self, token: &str, error: &TokenError) -> Rejection {
        let advice = match error {
            TokenError::Malformed if self.0.users.is_some() => "; a user's token has the form NAME:PASSWORD",
            TokenError::Malformed if token.contains(':') => "; NAME:PASSWORD needs `authentication.users` on this node",
            _ => "",
        };

        Rejection::AuthenticationFailed(format!("{error}{advice}"))
    }

    /// Handles a rejection by `authenticate`, which may only lack something slow: the first check of a password, or a
    /// new token key. Does that, and calls `authenticate` again.
    ///
    /// # Errors
    ///
    /// If the credentials are invalid, or with `NotReady` if the client should retry. The failure is counted and logged,
    /// and the error is delayed.
    pub async fn retry(
        &self,
        credentials: &Credentials<'_>,
        peer: &ConnectionInfo,
        authenticate: impl Fn() -> Result<Authenticated, Rejection> + Send + Sync,
    ) -> Result<Authenticated, Rejection> {
        let checked = match self.password_login(credentials) {
            Some((users, login)) if self.check_certificate(peer).is_ok() => {
                users.check_password(login, peer.address).await
            }
            _ => {
                self.refresh_keys_for(credentials).await;
                Ok(())
            }
        };
        let rejection = match checked.and_then(|()| authenticate()) {
            Ok(caller) => return Ok(caller),
            Err(rejection) => rejection,
        };
        if !matches!(rejection, Rejection::NotReady) {
            self.0.failures.add(&rejection.to_string(), peer.address).await;
            return Err(rejection);
        }

        self.0.failures.add("too many logins are waiting, or the users are not loaded yet", peer.address).await;
        // Another call with the same password may have had its turn meanwhile.
        authenticate().map_err(|_| rejection)
    }

    /// Returns whether only the stored users can tell if the credentials are valid.
    pub fn names_stored_user(&self, credentials: &Credentials<'_>) -> bool {
        self.password_login(credentials).is_some_and(|(_, login)| login.name() != ADMIN)
    }

    pub(super) fn password_login<'a>(
        &self,
        credentials: &'a Credentials<'a>,
    ) -> Option<(&Users, &'a NameAndPassword<'a>)> {
        let Credentials::Password(login) = credentials else { return None };
        Some((self.users()?, login))
    }

    /// Authenticates a user by the final message of a SCRAM exchange. Also returns the server's final message.
    pub fn authenticate_scram(
        &self,
        exchange: &ScramExchange,
        message: &str,
        peer: &ConnectionInfo,
    ) -> Result<(Authenticated, String), Rejection> {
        self.check_certificate(peer)?;
        let (caller, response) = self.users().ok_or(Rejection::NoToken)?.finish_scram(exchange, message)?;

        Ok((self.with_certificate(caller, peer)?, response))
    }

    /// Names the caller by its certificate, if certificates name clients. A token or a login must agree with it.
    fn with_certificate(&self, caller: Authenticated, peer: &ConnectionInfo) -> Result<Authenticated, Rejection> {
        let certified = match &peer.certificate {
            Some(name) if self.0.client_id_from_certificate => name,
            _ => return Ok(caller),
        };

        if let Some(client) = &caller.client
            && client != certified
        {
            let proof = if caller.is_user { "password" } else { "token" };
            let reason = format!("the {proof} is for the client {client}, but the certificate is for {certified}");
            return Err(Rejection::AuthenticationFailed(reason));
        }
        Ok(Authenticated { client: Some(Arc::clone(certified)), ..caller })
    }

    pub(super) fn check_certificate(&self, peer: &ConnectionInfo) -> Result<(), Rejection> {
        if self.0.requires_client_certificate && peer.certificate.is_none() {
            let reason = "a client certificate is required, with a name in the field `security.certificateName`";
            return Err(Rejection::AuthenticationFailed(reason.to_owned()));
        }

        Ok(())
    }

    /// Verifies a client's token. It counts as a local token only if no key of `verifier` signed it, so that it cannot
    /// evade the rules of `verifier`.
    fn verify(&self, verifier: &Verifier, token: &str) -> Result<Claims, TokenError> {
        let now = self.unix_seconds();
        let error = match verifier.verify(token, now) {
            Err(error) if error.is_signed_by_other_key() => error,
            result => return result,
        };

        match self.0.local_verifier.as_ref().map(|local| local.verify(token, now)) {
            None | Some(Err(TokenError::Algorithm(_))) => Err(error),
            Some(result) => result,
        }
    }

    pub(super) fn authenticated(&self, claims: Claims) -> Authenticated {
        let wall = self.unix_seconds();
        let remaining = |end: u64| Duration::from_secs(end.saturating_add(CLOCK_SKEW_SECONDS).saturating_sub(wall));
        let expires_at = claims.expires.map(|end| self.0.clock.now() + remaining(end));
        Authenticated {
            client: claims.client,
            expires_at,
            login_key: Some(claims.key),
            groups: claims.groups,
            is_signed_in: false,
            is_user: false,
        }
    }

    /// Refetches the keys if the token names an unknown key, because the issuer may have rotated its keys. Returns
    /// whether the token is now valid.
    pub async fn refresh_keys_for(&self, credentials: &Credentials<'_>) -> bool {
        self.refresh(self.0.verifier.as_ref(), credentials).await
    }

    pub(super) async fn refresh(&self, verifier: Option<&Verifier>, credentials: &Credentials<'_>) -> bool {
        let (Some(verifier), Ok(token)) = (verifier, credentials.token()) else { return false };
        let Some(refresh) = &verifier.refresh else { return false };
        if !matches!(verifier.verify(token, self.unix_seconds()), Err(TokenError::UnknownKey | TokenError::NoKeys)) {
            return false;
        }
        refresh().await;
        verifier.verify(token, self.unix_seconds()).is_ok()
    }

    pub(super) fn unix_seconds(&self) -> u64 {
        self.0.clock.wall().0 / NANOS_PER_SECOND
    }
}
