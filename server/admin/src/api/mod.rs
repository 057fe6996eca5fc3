//! `/api/v1`: the management API, which the dashboard and the command line use.
//!
//! Each file has the handlers of one subject and a `routes()` that registers them. A test generates `openapi.json`
//! from their `utoipa::path` attributes. A handler takes a [`Call`], whose session makes the permission checks, and fails
//! with a [`Problem`].
//!
//! A handler's `security` names what it needs: `view`, `read`, `send`, `write`, `control` (of a binding or the cluster)
//! or `admin`. A test calls every route with that much too little, and with the `example` of its request body.

mod arguments;
mod audit;
mod backup;
mod backup_status;
mod binding_channels;
mod binding_transform;
mod bindings;
mod browse;
mod bucket;
mod bucket_backups;
mod call;
mod channel_list;
mod channels;
mod clients;
mod cluster;
pub(crate) mod definition_sets;
mod definitions;
mod delayed;
mod documents;
mod exchanges;
mod extract;
mod findings;
mod groups;
mod import_file;
mod jobs;
mod keys;
mod mirrors;
mod openapi;
mod overview;
mod page;
mod pauses;
mod problem;
mod protections;
mod quotas;
mod routes;
mod rules;
mod schedules;
mod send;
mod session;
mod subscribers;
mod tail;
#[cfg(test)]
mod tests;
mod throttling;
mod topics;
mod topology;
mod transactions;
mod transfer;
pub(crate) mod uploads;
mod user_groups;
mod users;

use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;

pub(super) use self::binding_channels::{blocked_bindings, mark_blocked};
pub(super) use self::call::Call;
pub(super) use self::problem::Problem;
use self::routes::Routes;
use crate::shared::Shared;

/// The path that tells a caller how to sign in, and so needs no credentials.
pub(super) const SESSION_PATH: &str = "/api/v1/session";
/// How long a handler may take to begin its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

fn described_routes() -> Routes {
    audit::routes()
        .merge(backup::routes())
        .merge(binding_channels::routes())
        .merge(binding_transform::routes())
        .merge(bindings::routes())
        .merge(browse::routes())
        .merge(bucket::routes())
        .merge(bucket_backups::routes())
        .merge(channel_list::routes())
        .merge(channels::routes())
        .merge(clients::routes())
        .merge(cluster::routes())
        .merge(definition_sets::routes())
        .merge(delayed::routes())
        .merge(documents::routes())
        .merge(exchanges::routes())
        .merge(groups::routes())
        .merge(import_file::routes())
        .merge(jobs::routes())
        .merge(keys::routes())
        .merge(mirrors::routes())
        .merge(overview::routes())
        .merge(pauses::routes())
        .merge(rules::routes())
        .merge(quotas::routes())
        .merge(schedules::routes())
        .merge(send::routes())
        .merge(session::routes())
        .merge(subscribers::routes())
        .merge(tail::routes())
        .merge(topics::routes())
        .merge(topology::routes())
        .merge(transactions::routes())
        .merge(transfer::routes())
        .merge(user_groups::routes())
        .merge(users::routes())
}

/// Returns the routes, without their prefix.
pub(super) fn routes(shared: &Shared) -> Router<Shared> {
    let unknown = "there is no such route; /api/v1/openapi.json lists them, and a `/` in a name is written as %2F";
    described_routes()
        .router
        .route("/openapi.json", get(openapi::serve))
        .method_not_allowed_fallback(async || {
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "this route does not have that method")
        })
        .fallback(async move || Problem::not_found(unknown))
        // The port has read the body within its own limits.
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn(arguments::reject_unknown))
        .layer(from_fn_with_state(shared.clone(), respond_in_time))
}

/// Middleware that bounds the time of a handler, and keeps its response out of caches.
async fn respond_in_time(State(shared): State<Shared>, request: Request, next: Next) -> Response {
    let timed_out = |_| {
        let detail = "the request timed out, and may still take effect; check its result before you repeat it";
        Problem::new(StatusCode::GATEWAY_TIMEOUT, detail).into_response()
    };
    let clock = &shared.admission.runtime.clock;
    let mut response = clock.timeout(RESPONSE_TIMEOUT, next.run(request)).await.unwrap_or_else(timed_out);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
