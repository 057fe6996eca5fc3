//! Middleware for every REST call: the checks for browsers, and admission.

use std::borrow::Cow;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use kubemq_access::{CallClass, CallGuard, ConnectionInfo};
use kubemq_gateway::Session;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::Instant;

use super::browser::{BrowserError, check_browser};
use super::envelope::{self, RestError, ok};
use super::{Rest, upgrade};
use crate::grpc::headers::CallHead;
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
    ok(pinged(&rest.server_info, &rest.admission.runtime.clock))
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
    if let Err(error) = check_browser(&rest.admission.security, &parts, &rest.options.origins.allowed) {
        let text = match error {
            BrowserError::Origin => format!("{error}: rest.cors.allowOrigins lists the allowed origins"),
            BrowserError::Host(_) => error.to_string(),
        };
        return envelope::error_response(StatusCode::FORBIDDEN, &text);
    }

    upgrade::move_token_to_header(&mut parts);
    let session = match session_for(rest, &parts).await {
        Ok(session) => session,
        // A worker must be able to tell this from a malformed receipt, and try another node.
        Err(rejection @ Rejection::Shutdown) if call_head(rest, &parts).class() == CallClass::Receipt => {
            return envelope::error_response(StatusCode::SERVICE_UNAVAILABLE, &rejection.to_string());
        }
        Err(rejection) => return rejection_response(rejection),
    };
    parts.extensions.insert(ExpiresAt(session.caller.credentials_expire_at));
    parts.extensions.insert(session);

    let call_guard = rest.admission.calls.enter();
    let response = run(Request::from_parts(parts, body)).await;
    response.map(|body| Body::new(GuardedBody { body, _call_guard: call_guard }))
}

async fn session_for(rest: &Rest, parts: &Parts) -> Result<Session, Rejection> {
    let head = call_head(rest, parts);
    let peer = parts.extensions.get::<ConnectionInfo>().map_or_else(Cow::default, Cow::Borrowed);

    rest.admission.admit(&head.incoming(&rest.admission.security, &peer)).await
}

fn call_head<'a>(rest: &'a Rest, parts: &'a Parts) -> CallHead<'a> {
    CallHead {
        method: rest.methods.get(parts.uri.path()).copied(),
        headers: &parts.headers,
        // A CORS preflight carries no credentials. It goes no further than the CORS layer.
        is_public: parts.method == Method::OPTIONS,
    }
}

/// Returns the response to a call that was not admitted.
fn rejection_response(rejection: Rejection) -> Response {
    let status = match rejection {
        Rejection::NoToken => return rejection_response(Rejection::TokenHeader),
        Rejection::TokenHeader | Rejection::AuthenticationFailed(_) => StatusCode::UNAUTHORIZED,
        Rejection::QuotaExceeded { .. } => StatusCode::TOO_MANY_REQUESTS,
        Rejection::NotReady => {
            let text = "rest server is not ready to accept requests";
            return envelope::error_response(StatusCode::SERVICE_UNAVAILABLE, text);
        }
        Rejection::NoLeader | Rejection::DiskStalled | Rejection::CatchingUp | Rejection::OutOfService(_) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        _ => return axum::response::IntoResponse::into_response(RestError::from(rejection)),
    };

    envelope::error_response(status, &rejection.to_string())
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
