//! Who is on a connection: the SASL exchange, re-authentication, and the session that results.

use std::sync::Arc;

use kubemq_access::users::{ScramExchange, ScramHash, plain_token};
use kubemq_access::{ConnectionInfo, Credentials, IncomingCall};
use kubemq_gateway::Caller;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::Instant;

use super::end::End;
use super::sasl::{self, Mechanism};
use crate::errors;
use crate::handlers::{Context, Library};
use crate::protocol::Header;
use crate::protocol::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};
use crate::session::types::Address;
use crate::session::{Kafka, KafkaConnection};
use crate::shared::PortState;

/// The longest lifetime that a client is told. Java converts it to nanoseconds, which must not overflow.
const MAX_SESSION_LIFETIME_MS: i64 = 365 * 24 * 3600 * 1000;
const MALFORMED: &str = "the SASL message is malformed";

/// The state of a connection's authentication.
pub(super) struct Login<'a> {
    port: &'a PortState,
    kafka: Kafka,
    connection: KafkaConnection,
    peer: ConnectionInfo,
    own_address: Address,
    library: Library,
    /// `None` until the client has authenticated.
    caller: Option<Caller>,
    /// The user of SASL PLAIN or SCRAM, which replaces the client id of a caller without an identity.
    user: Option<String>,
    /// The exchange that a handshake has begun.
    exchange: Option<Exchange>,
    /// Made for the first request after a login.
    context: Option<Context<'a>>,
}

struct Exchange {
    mechanism: Mechanism,
    /// Whether the client's message comes as a bare frame, as it does after version 0 of the handshake.
    is_bare: bool,
    /// Set between the two messages of a SCRAM client.
    scram: Option<Box<ScramExchange>>,
}

/// Why a login fails.
enum Failure {
    Rejected(String),
    /// The node cannot check a password now.
    NotReady,
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NotReady => Self::NotReady,
            other => Self::Rejected(other.to_string()),
        }
    }
}

impl<'a> Login<'a> {
    /// Starts a connection. Unless a login is required, it is authenticated at once, by its certificate if it has one.
    pub(super) async fn start(
        port: &'a PortState,
        kafka: Kafka,
        peer: ConnectionInfo,
        own_address: Address,
    ) -> Result<Self, End> {
        let security = &port.admission.security;
        let caller = if peer.is_rejected_as_remote {
            // The connection stays open, without a caller, so that the responses can say why.
            security.reject_remote(&peer).await;
            None
        } else if security.requires_login() {
            None
        } else {
            let login = IncomingCall::new(Credentials::None, &peer);
            Some(port.admission.authenticate(&login).await.map_err(|_| End::Closed)?)
        };

        Ok(Self {
            port,
            connection: KafkaConnection::default(),
            kafka,
            peer,
            own_address,
            library: Library::default(),
            caller,
            user: None,
            exchange: None,
            context: None,
        })
    }

    /// Records the client library, which ApiVersions names before any other request.
    pub(super) fn set_software(&mut self, name: &str) {
        self.library = Library::named(name);
    }

    pub(super) fn kafka(&self) -> &Kafka {
        &self.kafka
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.caller.is_some()
    }

    pub(super) fn is_rejected_as_remote(&self) -> bool {
        self.peer.is_rejected_as_remote
    }

    pub(super) fn own_address(&self) -> &Address {
        &self.own_address
    }

    pub(super) fn expects_bare_message(&self) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.is_bare)
    }

    /// Returns when the client's token expires.
    pub(super) fn expires_at(&self) -> Option<Instant> {
        self.caller.as_ref()?.credentials_expire_at
    }

    /// Returns what a request that needs a login is served with.
    pub(super) fn context(&mut self, header: &Header) -> Result<&Context<'a>, End> {
        let (Some(caller), None) = (&self.caller, &self.exchange) else {
            return Err(if self.is_rejected_as_remote() { End::Closed } else { End::NotLoggedIn(header.api.name()) });
        };

        let is_new = self.context.is_none();
        let context = self.context.get_or_insert_with(|| {
            let session = self.kafka.gateway().session(caller.clone());
            let user = self.user.as_ref().filter(|_| caller.identity.client().is_none());
            let client_id = user.unwrap_or(&header.client_id).clone();
            let kafka = self
                .kafka
                .session(&session, &client_id)
                .on_port(self.port.options.listener, self.port.options.topic_defaults);
            Context {
                port: self.port,
                session,
                kafka: kafka.on_connection(self.connection.clone()),
                client_id,
                own_address: self.own_address.clone(),
                library: self.library,
                compressor: Arc::default(),
            }
        });

        // A client that needs no login is first known here.
        if is_new {
            context.kafka.admit_connection().map_err(End::Quota)?;
        }
        Ok(context)
    }

    pub(super) fn handshake(&mut self, header: &Header, name: &str) -> SaslHandshakeResponse {
        let offered = Mechanism::offered(self.port.admission.security.users().is_some());
        let mechanism = offered.iter().copied().find(|mechanism| mechanism.name() == name);
        self.exchange = mechanism.map(|mechanism| Exchange { mechanism, is_bare: header.version == 0, scram: None });
        SaslHandshakeResponse {
            error_code: if mechanism.is_some() { errors::NONE } else { errors::UNSUPPORTED_SASL_MECHANISM },
            mechanisms: offered.iter().map(|mechanism| mechanism.name().to_owned()).collect(),
        }
    }

    /// Checks the client's message. After a response with an error, the connection must be closed.
    pub(super) async fn authenticate(&mut self, message: &[u8]) -> Result<SaslAuthenticateResponse, End> {
        let failure = |error_code, reason: String| SaslAuthenticateResponse {
            error_code,
            error_message: Some(reason),
            ..SaslAuthenticateResponse::default()
        };
        let Some(Exchange { mechanism, is_bare, scram }) = self.exchange.take() else {
            return Ok(failure(errors::ILLEGAL_SASL_STATE, "SaslAuthenticate must follow SaslHandshake".to_owned()));
        };

        let result = if let Some(scram) = scram {
            self.finish_scram(&scram, message).await
        } else if let Mechanism::Scram(hash) = mechanism {
            self.start_scram(hash, is_bare, message).await
        } else {
            self.log_in(mechanism, message).await.map(|()| String::new())
        };
        let reply = match result {
            Ok(reply) => reply,
            Err(Failure::Rejected(reason)) => return Ok(failure(errors::SASL_AUTHENTICATION_FAILED, reason)),
            // Clients give up after a failed login, whereas they retry after a closed connection.
            Err(Failure::NotReady) => return Err(End::Closed),
        };

        let now = self.port.admission.runtime.clock.now();
        // A lifetime of 0 would mean that the session never ends.
        let lifetime = self.expires_at().map(|end| i64::try_from(end.since(now).as_millis()).unwrap_or(i64::MAX));
        let session_lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.clamp(1, MAX_SESSION_LIFETIME_MS));
        Ok(SaslAuthenticateResponse { auth_bytes: reply.into(), session_lifetime_ms, ..Default::default() })
    }

    /// Returns the challenge for a SCRAM client.
    async fn start_scram(&mut self, hash: ScramHash, is_bare: bool, message: &[u8]) -> Result<String, Failure> {
        let Some((users, message)) = self.port.admission.security.users().zip(sasl::text(message)) else {
            return Err(self.reject(MALFORMED).await);
        };
        let scram = match users.start_scram(hash, message).await {
            Ok(scram) => Box::new(scram),
            Err(Rejection::NotReady) => return Err(Failure::NotReady),
            Err(_) => return Err(self.reject(MALFORMED).await),
        };

        let challenge = scram.challenge().to_owned();
        self.exchange = Some(Exchange { mechanism: Mechanism::Scram(hash), is_bare, scram: Some(scram) });
        Ok(challenge)
    }

    /// Checks a SCRAM client's proof, and returns the server's.
    async fn finish_scram(&mut self, scram: &ScramExchange, message: &[u8]) -> Result<String, Failure> {
        let Some(message) = sasl::text(message) else { return Err(self.reject(MALFORMED).await) };
        let (caller, proof) = self.port.admission.authenticate_scram(scram, message, &self.peer).await?;

        self.accept(caller, Some(scram.user())).await?;
        Ok(proof)
    }

    async fn log_in(&mut self, mechanism: Mechanism, message: &[u8]) -> Result<(), Failure> {
        let Some(credentials) = mechanism.credentials(message) else { return Err(self.reject(MALFORMED).await) };
        let admission = &self.port.admission;
        let token = match credentials.user {
            Some(user) if admission.security.users().is_some() => plain_token(user, credentials.token),
            _ => credentials.token.to_owned(),
        };

        let caller = admission.authenticate(&IncomingCall::new(sasl::parse_token(&token), &self.peer)).await?;
        self.accept(caller, credentials.user).await
    }

    /// Makes an authenticated caller the client of this connection. `user` is the name in its SASL message.
    async fn accept(&mut self, caller: Caller, user: Option<&str>) -> Result<(), Failure> {
        if let (Some(user), Some(client)) = (user, caller.identity.client())
            && user != client
        {
            return Err(self.reject("the SASL user must be the client that the token or certificate names").await);
        }

        let is_reauthentication = self.port.admission.security.requires_login() && self.caller.is_some();
        let is_same_client = self.user.as_deref() == user
            && self.caller.as_ref().is_some_and(|earlier| {
                earlier.identity == caller.identity && earlier.access.user() == caller.access.user()
            });
        if is_reauthentication && !is_same_client {
            return Err(self.reject("a connection cannot re-authenticate as another client").await);
        }

        if let Some(client) = caller.identity.client().or(user) {
            let admitted = self.kafka.gateway().session(caller.clone()).admit_connection(client);
            admitted.map_err(|error| Failure::Rejected(error.to_string()))?;
        }

        self.caller = Some(caller);
        self.user = user.map(str::to_owned);
        self.context = None;
        Ok(())
    }

    async fn reject(&self, reason: &str) -> Failure {
        self.port.admission.security.failures().add(reason, self.peer.address).await;
        Failure::Rejected(reason.to_owned())
    }
}
