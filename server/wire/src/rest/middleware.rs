//! Middleware for every REST call: the checks for browsers, and [admission](crate::admission).

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use kubemq_node::session::Session;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::Instant;

use super::envelope::{self, RestError};
use super::{Rest, envelope::ok, upgrade};
use crate::admission::{CallGuard, IncomingCall};
use crate::auth::BrowserError;
use crate::grpc::ping as pinged;

/// When the caller's credentials expire.
#[derive(Clone, Copy)]
pub(super) struct ExpiresAt(pub(super) Option<Instant>);

/// Extracts the caller's session.
pub(super) struct Admitted(pub(super) Session);

impl FromRequestParts<Rest> for Admitted {
    type Rejection = RestError;

    async fn from_request_parts(parts: &mut Parts, _: &Rest) -> Result<Self, RestError> {
        // Every admitted call has one.
        parts.extensions.remove().map(Self).ok_or(RestError::Rejected(Rejection::NotReady))
    }
}

pub(super) async fn ping(State(rest): State<Rest>) -> Response {
    ok(pinged(&rest.admission))
}

/// [`handle`] as a layer of the router.
pub(super) async fn handle_routed(State(rest): State<Rest>, request: Request, next: Next) -> Response {
    handle(&rest, request, |request| next.run(request)).await
}

/// Runs or rejects a call, and adds the headers that identify this node to the response.
pub(super) async fn handle<F: Future<Output = Response>>(
    rest: &Rest,
    request: Request,
    run: impl FnOnce(Request) -> F,
) -> Response {
    let mut response = admit(rest, request, run).await;
    response.headers_mut().extend(rest.server_headers.iter().cloned());
    response
}

/// Admits a call and counts it as in progress until its response is written.
async fn admit<F: Future<Output = Response>>(
    rest: &Rest,
    request: Request,
    run: impl FnOnce(Request) -> F,
) -> Response {
    let (mut parts, body) = request.into_parts();
    if let Err(error) = rest.admission.security.check_browser(&parts, &rest.options.origins.allowed) {
        let text = match error {
            BrowserError::Origin => format!("{error}: rest.cors.allowOrigins lists the allowed origins"),
            BrowserError::Host(_) => error.to_string(),
        };
        return envelope::error_response(StatusCode::FORBIDDEN, &text);
    }
    upgrade::move_token_to_header(&mut parts);
    let path = parts.uri.path();
    let method = Some(rest.methods.get(path).copied().unwrap_or(path));
    // A CORS preflight carries no credentials. It goes no further than the CORS layer.
    let is_public = parts.method == Method::OPTIONS;
    let call = IncomingCall { method, headers: &parts.headers, extensions: &parts.extensions, is_public };
    let session = match rest.admission.admit(&call).await {
        Ok(session) => session,
        Err(Rejection::NoToken) => {
            return envelope::error_response(StatusCode::UNAUTHORIZED, &Rejection::TokenHeader.to_string());
        }
        Err(rejection @ (Rejection::TokenHeader | Rejection::AuthenticationFailed(_))) => {
            return envelope::error_response(StatusCode::UNAUTHORIZED, &rejection.to_string());
        }
        Err(rejection @ Rejection::QuotaExceeded { .. }) => {
            return envelope::error_response(StatusCode::TOO_MANY_REQUESTS, &rejection.to_string());
        }
        Err(Rejection::NotReady) => {
            let text = "rest server is not ready to accept requests";
            return envelope::error_response(StatusCode::SERVICE_UNAVAILABLE, text);
        }
        Err(
            rejection @ (Rejection::NoLeader
            | Rejection::DiskStalled
            | Rejection::CatchingUp
            | Rejection::OutOfService(_)),
        ) => {
            return envelope::error_response(StatusCode::SERVICE_UNAVAILABLE, &rejection.to_string());
        }
        Err(rejection) => return axum::response::IntoResponse::into_response(RestError::from(rejection)),
    };
    parts.extensions.insert(ExpiresAt(session.caller.credentials_expire_at));
    parts.extensions.insert(session);
    let call_guard = rest.admission.calls.enter();
    let response = run(Request::from_parts(parts, body)).await;
    response.map(|body| Body::new(GuardedBody { body, _call_guard: call_guard }))
}

/// A response body that keeps its call in progress until it is written or dropped.
struct GuardedBody {
    body: Body,
    _call_guard: CallGuard,
}

impl HttpBody for GuardedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
