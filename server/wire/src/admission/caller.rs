//! Identifies the caller of a call.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::{Extensions, HeaderMap, HeaderValue, header};
use kubemq_node::session::{Caller, Deadline, Identity, ResponseLimit, Role};
use kubemq_proto::strings::Rejection;

use super::Admission;
use crate::auth::users::ScramExchange;
use crate::auth::{Authenticated, ConnectionInfo};

/// Request-response methods, which keep running during shutdown until no request is waiting for a response.
const REQUEST_RESPONSE_METHODS: [&str; 3] = ["SendRequest", "SendResponse", "SubscribeToRequests"];

/// An incoming call whose message has not been read yet.
pub(crate) struct IncomingCall<'a> {
    /// The gRPC name of the API method, whatever the transport. `None` for calls outside the API.
    pub(crate) method: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
    /// Contains a [`ConnectionInfo`].
    pub(crate) extensions: &'a Extensions,
    /// Whether the call needs no authentication.
    pub(crate) is_public: bool,
}

impl Admission {
    /// Authenticates a call and returns its caller, or the reason for rejecting it.
    ///
    /// It turns credentials into a [`Caller`]: the token or password in the headers (or gRPC metadata),
    /// and the client certificate in the [`ConnectionInfo`]. Every listener calls it once for each call, before the
    /// message is read, and once when a stream or WebSocket is opened. A [`Session`](kubemq_node::session::Session)
    /// authorizes its operations by the resulting [`Caller::identity`].
    pub(crate) async fn authenticate(&self, call: &IncomingCall<'_>) -> Result<Caller, Rejection> {
        let peer = call.extensions.get::<ConnectionInfo>().map_or_else(Cow::default, Cow::Borrowed);
        if peer.is_rejected_as_remote {
            return Err(Rejection::AuthenticationFailed(
                Box::pin(self.security.reject_remote(&peer)).await.to_string(),
            ));
        }

        let authenticate = || self.security.authenticate(call.headers, &peer);
        let authenticated = if call.is_public {
            Authenticated::default()
        } else if let Ok(authenticated) = authenticate() {
            authenticated
        } else {
            Box::pin(self.security.retry(call.headers, &peer, authenticate)).await?
        };

        let deadline = timeout(call.headers).map(|time| Deadline::after(time, self.runtime.clock.now()));
        Ok(self.caller_for(authenticated, &peer, call.method, deadline.unwrap_or_default()))
    }

    /// Authenticates a whole connection, for a protocol whose token is not in the headers of a call.
    ///
    /// # Errors
    ///
    /// If credentials are missing or invalid. The failure is counted and logged, and the error is delayed.
    pub async fn authenticate_connection(
        &self,
        token: Option<&str>,
        peer: &ConnectionInfo,
    ) -> Result<Caller, Rejection> {
        let mut headers = HeaderMap::new();
        // A token with control characters is invalid, and is rejected like a missing one.
        headers.extend(token.and_then(|token| HeaderValue::from_str(token).ok()).map(|it| (header::AUTHORIZATION, it)));
        let mut extensions = Extensions::new();
        extensions.insert(peer.clone());
        self.authenticate(&IncomingCall { method: None, headers: &headers, extensions: &extensions, is_public: false })
            .await
    }

    /// Authenticates a whole connection by the final message of a SCRAM exchange. Also returns the server's final message.
    ///
    /// # Errors
    ///
    /// As [`Self::authenticate_connection`].
    pub async fn authenticate_scram(
        &self,
        exchange: &ScramExchange,
        message: &str,
        peer: &ConnectionInfo,
    ) -> Result<(Caller, String), Rejection> {
        match self.security.authenticate_scram(exchange, message, peer) {
            Ok((user, response)) => Ok((self.caller_for(user, peer, None, Deadline::default()), response)),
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
        method: Option<&str>,
        deadline: Deadline,
    ) -> Caller {
        let is_admin = self.security.identifies_callers() && self.security.is_listed_admin(&authenticated);
        let access = self.security.access_of(&authenticated);
        let Authenticated { client, expires_at: until, login_key, .. } = authenticated;

        // Commands and queries stop last, so that those in progress can still get their responses.
        let is_request_response = method.is_some_and(|method| REQUEST_RESPONSE_METHODS.contains(&method));
        let stops = self.call_stops.read();
        let stop = if is_request_response { &stops.final_stop } else { &stops.stop };

        Caller {
            identity: client.map(Identity::of).unwrap_or_default(),
            access,
            role: Role::Client,
            explains_denials: false,
            lists_all_channels: is_admin,
            address: peer.address,
            credentials_expire_at: until,
            login_key,
            connection: peer.connection.clone(),
            socket: peer.socket.clone(),
            deadline,
            max_lateness: None,
            send_timeout: None,
            response_limit: ResponseLimit::default(),
            reports_writes: false,
            needs_completions: false,
            may_send_ttl_in_millis: false,
            idempotency_key: None,
            stop: stop.clone(),
            offset_name: None,
            is_standby: false,
        }
    }
}

/// Parses the `grpc-timeout` header. An invalid value means no timeout.
fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = value.split_at_checked(value.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn grpc_timeout_header_is_parsed() {
        let rows = [
            ("5S", Some(Duration::from_secs(5))),
            ("2H", Some(Duration::from_secs(7200))),
            ("3M", Some(Duration::from_secs(180))),
            ("100m", Some(Duration::from_millis(100))),
            ("99999999n", Some(Duration::from_nanos(99_999_999))),
            ("7u", Some(Duration::from_micros(7))),
            ("123456789S", None),
            ("S", None),
            ("", None),
            ("-1S", None),
            ("5s", None),
            ("5", None),
        ];
        for (value, expected) in rows {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", HeaderValue::from_str(value).unwrap());
            assert_eq!(timeout(&headers), expected, "{value}");
        }
        assert_eq!(timeout(&HeaderMap::new()), None);
    }
}
