//! Who is on a connection: the SASL mechanisms, and the renewal of a token.

use bytes::{BufMut as _, Bytes, BytesMut};
use kubemq_access::users::plain_token;
use kubemq_access::{ConnectionInfo, Credentials, IncomingCall};
use kubemq_gateway::Session;
use kubemq_proto::amqp::Table;
use kubemq_proto::strings::Rejection;

use super::Server;
use crate::exception::{Code, Exception, shown};
use crate::protocol::ConnectionStartOk;
use crate::topology::Client;

/// The client id of a caller that has neither an identity nor a user name.
const ANONYMOUS: &str = "anonymous";
/// The max size of a user name.
const MAX_USER_BYTES: usize = 255;

/// What a connection has logged in as.
pub(super) struct Login {
    user: String,
    pub info: ConnectionInfo,
}

impl Login {
    /// Returns the mechanisms that this client may use.
    pub(super) fn mechanisms(server: &Server, info: &ConnectionInfo) -> &'static str {
        let certificate_is_enough = info.certificate.is_some() && !server.admission.security.requires_login();

        if certificate_is_enough { "PLAIN AMQPLAIN EXTERNAL" } else { "PLAIN AMQPLAIN" }
    }

    /// Authenticates a client. A broker that needs no login accepts any, and takes its name as the client id.
    pub(super) async fn begin(
        server: &Server,
        info: &ConnectionInfo,
        start: &ConnectionStartOk,
    ) -> Result<(Self, Session), Exception> {
        let mechanism = shown(&start.mechanism);
        let offered = Self::mechanisms(server, info);
        if !offered.split(' ').any(|known| known == mechanism) {
            let reason = format!("unknown authentication mechanism '{mechanism}'; use one of {offered}");
            return Err(Code::CommandInvalid.because(reason));
        }

        let credentials = credentials(&mechanism, &start.response).filter(|(user, _)| user.len() <= MAX_USER_BYTES);
        let Some((user, secret)) = credentials else {
            let reason = "the SASL response is malformed";
            server.admission.security.failures().add(reason, info.address).await;
            return Err(refused(&mechanism, reason));
        };

        let login = Self { user, info: info.clone() };
        match login.admit(server, &secret).await {
            Ok(session) => Ok((login, session)),
            // A reply text has no room for more than the advice.
            Err(Rejection::AuthenticationFailed(advice)) if info.is_rejected_as_remote => {
                Err(Code::AccessRefused.because(advice))
            }
            Err(rejection) if is_final(&rejection) => Err(refused(&mechanism, rejection)),
            Err(rejection @ Rejection::QuotaExceeded { .. }) => Err(Code::NotAllowed.because(rejection)),
            Err(rejection) => Err(Code::ConnectionForced.because(rejection)),
        }
    }

    /// Returns the client id for a caller without an identity.
    pub(super) fn name(&self) -> &str {
        if self.user.is_empty() { ANONYMOUS } else { &self.user }
    }

    /// Returns the same client with a new token or password.
    pub(super) async fn renew(&self, server: &Server, client: &Client, secret: &[u8]) -> Result<Client, Exception> {
        let rejected = |reason: String| Code::NotAllowed.because(format_args!("the new secret was rejected: {reason}"));
        let session = self.admit(server, &shown(secret)).await.map_err(|rejection| rejected(rejection.to_string()))?;

        let old = &client.session.caller;
        if session.caller.identity != old.identity || session.caller.access.user() != old.access.user() {
            return Err(rejected("it belongs to another client".to_owned()));
        }
        Ok(Client { session, ..client.clone() })
    }

    async fn admit(&self, server: &Server, secret: &str) -> Result<Session, Rejection> {
        let security = &server.admission.security;
        let token = if security.users().is_some() { plain_token(&self.user, secret) } else { secret.to_owned() };
        let credentials = if security.requires_login() { Credentials::parse(&token) } else { Credentials::None };

        let mut session = server.admission.admit(&IncomingCall::new(credentials, &self.info)).await?;
        session.caller.explains_denials = true;
        Ok(session)
    }
}

/// Returns whether a client should give up. It retries after other rejections.
fn is_final(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::AuthenticationFailed(_) | Rejection::NoToken | Rejection::TokenHeader | Rejection::AccessDenied
    )
}

fn refused(mechanism: &str, cause: impl std::fmt::Display) -> Exception {
    Code::AccessRefused.because(format_args!("Login was refused using authentication mechanism {mechanism}: {cause}"))
}

/// Returns the user and the secret in a SASL response.
fn credentials(mechanism: &str, response: &Bytes) -> Option<(String, String)> {
    match mechanism {
        "PLAIN" => {
            let mut parts = str::from_utf8(response).ok()?.splitn(3, '\0').skip(1);
            Some((parts.next()?.to_owned(), parts.next()?.to_owned()))
        }
        "AMQPLAIN" => {
            // The response is a table without its length.
            let mut table = BytesMut::new();
            table.put_u32(u32::try_from(response.len()).ok()?);
            table.put_slice(response);

            let table = Table::decode(&mut table.freeze()).ok()?;
            Some((table.get("LOGIN")?.as_str()?.to_owned(), table.get("PASSWORD")?.as_str()?.to_owned()))
        }
        _ => Some(Default::default()),
    }
}
