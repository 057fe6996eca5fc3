//! Admits a call: identifies its caller, and decides whether the node serves it now.

use kubemq_gateway::{Caller, Deadline, Gateway, Identity, Role, Session};
use kubemq_proto::strings::Rejection;
use kubemq_replica::Unavailable;
use kubemq_runtime::Instant;

use super::{Admission, CallClass, IncomingCall, Phase, STARTUP_WAIT};
use crate::auth::users::ScramExchange;
use crate::auth::{Authenticated, ConnectionInfo};

impl Admission {
    /// Admits an API call and returns the caller's session. It authenticates first if it can, so that unauthenticated
    /// callers learn nothing about the node's state. If the node is still starting, it waits.
    ///
    /// # Errors
    ///
    /// If the credentials are invalid, the client has too many connections, or the node does not serve such a call now.
    pub async fn admit(&self, call: &IncomingCall<'_>) -> Result<Session, Rejection> {
        // A client retries after this error, whereas it gives up on a rejected token or a missing permission.
        if !call.is_public && self.security.why_not_ready().is_some() {
            return Err(Rejection::NotReady);
        }

        let mut caller = self.authenticate(call).await?;
        let is_starting = matches!(*self.phase.borrow(), Phase::Starting);
        if is_starting {
            Box::pin(self.wait_for_startup(caller.deadline.expires_at())).await;
        }
        let gateway = match &*self.phase.borrow() {
            Phase::Starting | Phase::Failed => return Err(Rejection::NotReady),
            Phase::Stopping(gateway) if !self.serves_while_stopping(call.class, gateway) => {
                return Err(Rejection::Shutdown);
            }
            Phase::Stopping(gateway) => {
                caller.is_limited_to_receipts = call.class == CallClass::Request;
                gateway.clone()
            }
            Phase::Serving(gateway) => gateway.clone(),
        };

        match gateway.status().outage() {
            Some(outage) if call.class != CallClass::Ping => {
                Err(kubemq_gateway::Error::from(Unavailable::from(outage)).into())
            }
            _ => with_counted_connection(gateway.session(caller), call.class),
        }
    }

    /// Returns whether a node that shuts down may be waiting for such a call, or for a job that makes it.
    fn serves_while_stopping(&self, class: CallClass, gateway: &Gateway) -> bool {
        match class {
            CallClass::Response => true,
            CallClass::Settling => gateway.settlements().has_transactions(),
            CallClass::Sending | CallClass::Receipt | CallClass::Request => {
                !self.call_stops.read().of(CallClass::Sending).is_raised()
            }
            CallClass::Ordinary | CallClass::Responder | CallClass::Ping => false,
        }
    }

    async fn wait_for_startup(&self, deadline: Option<Instant>) {
        let Ok(_waiting) = self.startup_waiters.try_acquire() else { return };
        let clock = &self.runtime.clock;
        let mut phase = self.phase.clone();
        let until = clock.now() + STARTUP_WAIT;
        let started = async { phase.wait_for(|phase| !matches!(phase, Phase::Starting)).await.is_ok() };
        clock.timeout_at(deadline.map_or(until, |deadline| deadline.min(until)), started).await.ok();
    }

    /// Turns the credentials of a call, and the client certificate of its connection, into a [`Caller`].
    ///
    /// A port does this before it reads a message: once for each call or stream, or once for each connection if its
    /// protocol has a login. A `Session` authorizes its operations by the resulting
    /// [`Caller::identity`].
    ///
    /// # Errors
    ///
    /// If credentials are missing or invalid. The failure is counted and logged, and the error is delayed.
    pub async fn authenticate(&self, call: &IncomingCall<'_>) -> Result<Caller, Rejection> {
        let peer = call.peer;
        if peer.is_rejected_as_remote {
            return Err(Rejection::AuthenticationFailed(Box::pin(self.security.reject_remote(peer)).await.to_string()));
        }

        let authenticate = || self.security.authenticate(&call.credentials, peer);
        let authenticated = if call.is_public {
            Authenticated::default()
        } else if let Ok(authenticated) = authenticate() {
            authenticated
        } else {
            Box::pin(self.security.retry(&call.credentials, peer, authenticate)).await?
        };

        let deadline = call.timeout.map(|timeout| Deadline::after(timeout, self.runtime.clock.now()));
        Ok(self.caller_for(authenticated, peer, call.class, deadline.unwrap_or_default()))
    }

    /// Authenticates a whole connection by the final message of a SCRAM exchange. Also returns the server's final message.
    ///
    /// # Errors
    ///
    /// As [`Self::authenticate`].
    pub async fn authenticate_scram(
        &self,
        exchange: &ScramExchange,
        message: &str,
        peer: &ConnectionInfo,
    ) -> Result<(Caller, String), Rejection> {
        match self.security.authenticate_scram(exchange, message, peer) {
            Ok((user, response)) => {
                Ok((self.caller_for(user, peer, CallClass::Ordinary, Deadline::default()), response))
            }
            Err(rejection) => {
                self.security.failures().add(&rejection.to_string(), peer.address).await;
                Err(rejection)
            }
        }
    }

    fn caller_for(
        &self,
        authenticated: Authenticated,
        peer: &ConnectionInfo,
        class: CallClass,
        deadline: Deadline,
    ) -> Caller {
        debug_assert!(!authenticated.is_signed_in, "a token of the dashboard counts only on the management port");
        debug_assert!(!authenticated.is_user || authenticated.client.is_some(), "a user has a name");

        let is_admin = self.security.identifies_callers() && self.security.is_listed_admin(&authenticated);
        let access = self.security.access_of(&authenticated);
        let Authenticated { client, expires_at, login_key, .. } = authenticated;

        // Every field is listed, because `Caller::default` would allocate a connection and a stop for each call.
        Caller {
            identity: client.map(Identity::of).unwrap_or_default(),
            access,
            role: Role::Client,
            lists_all_channels: is_admin,
            explains_denials: false,
            address: peer.address,
            credentials_expire_at: expires_at,
            login_key,
            connection: peer.connection.clone(),
            socket: peer.socket.clone(),
            deadline,
            max_lateness: None,
            send_timeout: None,
            acceptance: None,
            idempotency_key: None,
            offset_name: None,
            is_standby: false,
            is_limited_to_receipts: false,
            stop: self.call_stops.read().of(class).clone(),
        }
    }
}

/// Counts the connection of an authenticated caller against its quotas. The session itself checks callers that only name
/// themselves, and the polls of a stream that may also settle.
fn with_counted_connection(session: Session, class: CallClass) -> Result<Session, Rejection> {
    if session.caller.identity.client().is_some()
        && let Err(error) = session.admit_connection("")
        && !class.settles()
    {
        return Err(error.into());
    }

    Ok(session)
}
