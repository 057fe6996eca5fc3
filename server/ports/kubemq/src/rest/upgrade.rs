//! The WebSocket handshake, including the ways in which a browser can pass a token.

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::extract::ws::WebSocketUpgrade;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use hyper::upgrade::OnUpgrade;
use kubemq_runtime::{Instant, OnFailure};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::Rest;
use super::envelope::RestError;
use super::middleware::ExpiresAt;
use super::request::Query;
use super::socket::Socket;

/// The subprotocol that a browser offers before its token: `new WebSocket(url, ["bearer", token])`.
const BEARER_PROTOCOL: &str = "bearer";
/// The query parameter for a token.
const TOKEN_PARAMETER: &str = "access_token";

/// Browsers cannot set headers on a WebSocket. If the token is a subprotocol or a query parameter instead, this copies
/// it to the `Authorization` header.
pub(super) fn move_token_to_header(request: &mut Parts) {
    if !request.headers.contains_key(header::SEC_WEBSOCKET_KEY) || request.headers.contains_key(header::AUTHORIZATION) {
        return;
    }
    let token =
        protocol_token(request).map_or_else(|| Query::from_uri(&request.uri).text(TOKEN_PARAMETER), str::to_owned);
    if let Some(token) = HeaderValue::from_str(&token).ok().filter(|token| !token.is_empty()) {
        request.headers.insert(header::AUTHORIZATION, token);
    }
}

fn protocol_token(request: &Parts) -> Option<&str> {
    let lines = request.headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|line| line.to_str().ok());
    let protocols = lines.flat_map(|line| line.split(',')).map(str::trim);
    protocols.skip_while(|protocol| *protocol != BEARER_PROTOCOL).nth(1)
}

/// A request that can be upgraded to a WebSocket.
pub(super) struct Upgrade {
    connection: OnUpgrade,
    accept_key: HeaderValue,
    has_protocol_token: bool,
    rest: Rest,
    expires_at: Option<Instant>,
}

impl FromRequestParts<Rest> for Upgrade {
    type Rejection = RestError;

    async fn from_request_parts(parts: &mut Parts, rest: &Rest) -> Result<Self, RestError> {
        // Axum validates the request, but does not give access to the connection.
        let connection = parts.extensions.get::<OnUpgrade>().cloned();
        let validated = WebSocketUpgrade::from_request_parts(parts, rest).await;
        validated.map(drop).map_err(|rejection| RestError::Other(rejection.body_text()))?;
        let key = parts.headers.get(header::SEC_WEBSOCKET_KEY);
        let accept_key = key.and_then(|key| HeaderValue::try_from(derive_accept_key(key.as_bytes())).ok());
        let (connection, accept_key) =
            connection.zip(accept_key).ok_or_else(|| RestError::Other("a WebSocket needs HTTP/1.1".to_owned()))?;
        let expires_at = parts.extensions.get().and_then(|ExpiresAt(expires_at)| *expires_at);
        let has_protocol_token = protocol_token(parts).is_some();
        Ok(Self { connection, accept_key, has_protocol_token, rest: rest.clone(), expires_at })
    }
}

impl Upgrade {
    /// Keeps the socket open until `expires_at` instead of the token's expiry.
    pub(super) fn open_until(self, expires_at: Option<Instant>) -> Self {
        Self { expires_at, ..self }
    }

    /// Accepts the upgrade and passes the socket to the handler. The call counts as in progress until the handler ends.
    pub(super) fn accept<F>(self, serve: impl FnOnce(Socket) -> F + Send + 'static) -> Response
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let call_guard = self.rest.admission.calls.enter();
        self.accept_untracked(move |socket| async move {
            serve(socket).await;
            drop(call_guard);
        })
    }

    /// Accepts the upgrade without counting the call as in progress. This is for responders: on shutdown, the node
    /// waits only for the requests that they serve.
    pub(super) fn accept_untracked<F>(self, serve: impl FnOnce(Socket) -> F + Send + 'static) -> Response
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Self { connection, accept_key, has_protocol_token, rest, expires_at } = self;
        let tasks = rest.admission.runtime.tasks.clone();
        let open = rest.web_sockets.enter();
        tasks.spawn_movable("web-socket", OnFailure::Log, async move {
            // The upgrade fails if the client has disconnected.
            if let Ok(connection) = connection.await {
                serve(Socket::new(connection, &rest, expires_at).await).await;
            }
            drop(open);
        });
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept_key);
        if has_protocol_token {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER_PROTOCOL));
        }
        response
    }
}
