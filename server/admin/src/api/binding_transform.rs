//! Shows what a binding's transform makes of a sample message.

use std::sync::Arc;

use kubemq_api::{TransformResult, TransformTest};
use kubemq_api_codec::fields::broker_body;
use kubemq_bindings::sample;
use kubemq_connectors::transform::Transform;
use kubemq_connectors::{Failure, FailureClass};

use super::bindings::{BindingPath, local};
use super::extract::{Json, Path};
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::access;

pub(super) fn routes() -> Routes {
    routes! {
        post "/bindings/{name}/transform" => transform_sample,
    }
}

/// Runs a binding's transform, or another program, on a sample message. Nothing is sent.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/bindings/{name}/transform",
    tag = "bindings",
    params(BindingPath),
    request_body(content = TransformTest, example = json!({"message": {"body": "{\"total\": 120}"}})),
    security(("token" = ["control"])),
    responses((status = OK, body = TransformResult, description = "The outputs, or the error on this message.")),
))]
async fn transform_sample(
    call: Call,
    Path(BindingPath { name }): Path<BindingPath>,
    Json(TransformTest { mut message, transform }): Json<TransformTest>,
) -> Result<Json<TransformResult>, Problem> {
    access::require_binding_right(&call.shared, &call.parts, &name)?;
    let missing = || Problem::not_found(format!("this node has no valid binding `{name}`"));
    let binding = local(&call)?.find(&name).ok_or_else(missing)?;
    let transform = match transform {
        Some(code) => {
            let compiled = call.blocking("transform-check", move || Transform::compile(&code)).await?;
            Arc::new(compiled.map_err(|mistake| Problem::invalid("/transform", mistake.to_string()))?)
        }
        None => {
            let missing = || Problem::invalid("/transform", "the binding has no `transform`, so give a program here");
            binding.transform.clone().ok_or_else(missing)?
        }
    };
    let body = broker_body(message.body.take(), message.body_base64.take())?.unwrap_or_default();
    let message = Arc::new(sample::message(message, body.into(), Some(&binding)));
    let is_outage = |failure: &Failure| failure.class() == FailureClass::Unavailable;
    match transform.run(&message).await {
        Err(failure) if is_outage(&failure) => Err(Problem::unavailable(failure.to_string())),
        outputs => Ok(Json(sample::result(outputs.map(|outputs| outputs.messages)))),
    }
}
