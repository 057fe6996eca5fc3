//! The routes that other protocols add to this port. They get its admission and its limits.

use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, post};
use kubemq_access::port::{JsonCall, JsonResponse, JsonRoute};

use super::Rest;
use super::envelope::RestError;
use super::middleware::Admitted;
use super::request::read_json;

pub(super) fn handler(route: JsonRoute) -> MethodRouter<Rest> {
    post(move |rest, admitted, parameters, request| respond(route, rest, admitted, parameters, request))
}

async fn respond(
    route: JsonRoute,
    State(rest): State<Rest>,
    Admitted(session): Admitted,
    Path(parameters): Path<Vec<String>>,
    request: Request,
) -> Result<Response, RestError> {
    let (body, _memory) = read_json(request, &rest, rest.options.body_limit).await?;
    let JsonResponse { status, body } = (route.handle)(JsonCall { session, parameters, body }).await;

    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    Ok((status, [(header::CONTENT_TYPE, "application/json")], body).into_response())
}
