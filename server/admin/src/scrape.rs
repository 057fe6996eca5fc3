//! `/metrics`: the node's metrics in the Prometheus text format.

use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use kubemq_access::Phase;

use super::access;
use super::api::blocked_bindings;
use super::metrics::{bindings, conditions};
use super::viewer::Viewer;
use crate::shared::Shared;

pub(super) async fn metrics(State(shared): State<Shared>, parts: Parts) -> Response {
    let is_open = shared.admission.security.metrics_are_public();
    let viewer = if is_open { Viewer::default() } else { access::viewer(&shared, &parts) };
    match (shared.admission.phase(), shared.handles.metrics.get()) {
        (Phase::Serving(gateway), Some(metrics)) => {
            let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
            let mut text = metrics.render(&viewer).await;
            if let Some(local) = shared.handles.bindings.get() {
                text.push_str(&bindings::render(local, &gateway, &viewer, &blocked_bindings(&gateway, local)));
            }
            let found = shared
                .conditions
                .visible(!viewer.access.is_limited(), |kind, name| viewer.access.may_see(&viewer.client, kind, name));
            text.push_str(&conditions::render(&found));
            (kind, text).into_response()
        }
        // After a failed scrape the scraper keeps its last values, whereas zeros would show up in graphs.
        _ => (StatusCode::SERVICE_UNAVAILABLE, "metrics are unavailable while the node is not serving").into_response(),
    }
}
