//! Rejects arguments that a route does not take. A caller that adds `?dryRun` to a purge must get an error, and not an
//! empty queue.

use std::sync::LazyLock;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use serde_json::Value;

use super::Problem;
use super::openapi::DESCRIPTION;
use crate::conventions::BODY_LIMITS;

/// The operations of the description, by path and method.
static PATHS: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str::<Value>(DESCRIPTION).unwrap_or_default()["paths"].take());

/// Middleware that checks a request's parameters and the presence of its body against the description of its route.
pub(super) async fn reject_unknown(mut request: Request, next: Next) -> Result<Response, Problem> {
    let Some(operation) = operation(request.method(), request.uri().path()) else { return Ok(next.run(request).await) };
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let known: Vec<&str> = parameters.filter(|it| it["in"] == "query").filter_map(|it| it["name"].as_str()).collect();
    let mut given = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    if let Some((name, _)) = given.find(|(name, _)| !known.contains(&name.as_ref())) {
        let takes = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        return Err(Problem::invalid(name, format!("this route has no such parameter; it takes {takes}")));
    }
    if operation["requestBody"].is_null() {
        let body = to_bytes(std::mem::replace(request.body_mut(), Body::empty()), BODY_LIMITS.max_bytes).await;
        if !body.is_ok_and(|body| matches!(body.trim_ascii(), b"" | b"{}" | b"null")) {
            return Err(Problem::invalid("", "this route takes no body"));
        }
    }
    Ok(next.run(request).await)
}

fn operation(method: &Method, path: &str) -> Option<&'static Value> {
    let matches = |template: &str| {
        template.split('/').count() == path.split('/').count()
            && template
                .split('/')
                .zip(path.split('/'))
                .all(|(wanted, given)| wanted == given || wanted.starts_with('{'))
    };
    let (_, methods) = PATHS.as_object()?.iter().find(|(template, _)| matches(template))?;
    methods.get(method.as_str().to_ascii_lowercase())
}
