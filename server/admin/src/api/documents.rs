//! The route that deletes a stored document that this version cannot read.

use axum::http::StatusCode;
use kubemq_management::documents;
use kubemq_replica::catalog::CLUSTER_ID;
use serde::Deserialize;

use super::extract::Path;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::history::documents::check;

pub(super) fn routes() -> Routes {
    routes! {
        delete "/unreadable-documents/{name}" => delete_unreadable_document,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct DocumentPath {
    /// The subject of an `unreadable_document` problem.
    name: String,
}

/// Deletes a stored document that the node cannot read. What it has stopped continues as if it had never existed.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/unreadable-documents/{name}",
    tag = "cluster",
    params(DocumentPath),
    security(("token" = ["admin"])),
    responses((status = NO_CONTENT, description = "It was deleted.")),
))]
async fn delete_unreadable_document(
    call: Call,
    Path(DocumentPath { name }): Path<DocumentPath>,
) -> Result<StatusCode, Problem> {
    call.session.require_admin()?;
    let all = call.gateway.state().read(|state| state.documents().clone()).await?;
    if check(&all, &name).is_ok() {
        return Err(Problem::not_found(format!("there is no unreadable document `{name}`")));
    }
    if name == CLUSTER_ID {
        return Err(Problem::conflict("the cluster's id cannot be deleted; restore a backup instead"));
    }

    documents::delete(&call.session, &call.management.quotas, &name, all.revision(&name)).await?;
    Ok(StatusCode::NO_CONTENT)
}
