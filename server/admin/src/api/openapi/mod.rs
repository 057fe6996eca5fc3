//! `openapi.json`, generated from the handlers.

use axum::http::header;
use axum::response::IntoResponse;

#[cfg(test)]
#[cfg(feature = "openapi")]
mod generator;

/// The checked-in description. A test keeps it current, so the program need not build it.
pub(super) const DESCRIPTION: &str = include_str!("../../../../api/openapi.json");

pub(super) async fn serve() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], DESCRIPTION)
}
