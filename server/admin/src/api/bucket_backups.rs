//! The backups in the bucket: listing, requesting and deleting them.

use axum::http::StatusCode;
use kubemq_api::{BackupDeletion, BackupList, BackupRequest, BackupState, KeptBackup};
use kubemq_management::backup::{self, BackupId, RequestError};
use kubemq_management::bucket::BucketOperationError;
use serde::Deserialize;

use super::backup_status::saved;
use super::extract::{Json, Path};
use super::routes::{Routes, routes};
use super::{Call, Problem};

pub(super) fn routes() -> Routes {
    routes! {
        get "/backups" => list_backups,
        post "/backups/requests" => request_backup,
        get "/backups/requests/{number}" => get_backup_request,
        post "/backups/delete" => delete_backups,
    }
}

/// Lists the backups that the cluster has recorded in its bucket, and whether each is whole.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/backups",
    tag = "cluster",
    security(("token" = ["admin"])),
    responses((status = OK, body = BackupList)),
))]
async fn list_backups(call: Call) -> Result<Json<BackupList>, Problem> {
    call.session.require_admin()?;
    call.require_leader().await?;
    let Some(status) = call.management.backups.status() else { return Ok(Json(BackupList::default())) };

    let items = status.backups.into_iter().map(|(id, state)| describe(id, state)).collect();
    Ok(Json(BackupList { items, deletion_error: status.deletion_error }))
}

fn describe(id: BackupId, state: backup::BackupState) -> KeptBackup {
    let in_state = |state| KeptBackup { id: id.to_string(), state, gap: None };

    match state {
        backup::BackupState::Running => in_state(BackupState::Running),
        backup::BackupState::Whole => in_state(BackupState::Whole),
        backup::BackupState::Incomplete(gap) => KeptBackup { gap: Some(gap), ..in_state(BackupState::Incomplete) },
        backup::BackupState::Inherited => in_state(BackupState::Inherited),
        backup::BackupState::Expired => in_state(BackupState::Expired),
        backup::BackupState::Retained => in_state(BackupState::Retained),
    }
}

/// Makes the leader save a backup into the bucket now. To wait for it, read the request until it has ended.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/backups/requests",
    tag = "cluster",
    security(("token" = ["admin"])),
    responses((status = ACCEPTED, body = BackupRequest, description = "The request is stored.")),
))]
async fn request_backup(call: Call) -> Result<(StatusCode, Json<BackupRequest>), Problem> {
    let number = Box::pin(call.management.backups.request(&call.session)).await?;

    Ok((StatusCode::ACCEPTED, Json(BackupRequest { number, backup: None, error: None })))
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct RequestPath {
    /// The number of the request.
    number: String,
}

/// Returns a request for a backup, with its result once it has ended.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/backups/requests/{number}",
    tag = "cluster",
    params(RequestPath),
    security(("token" = ["admin"])),
    responses((status = OK, body = BackupRequest)),
))]
async fn get_backup_request(call: Call, Path(path): Path<RequestPath>) -> Result<Json<BackupRequest>, Problem> {
    call.session.require_admin()?;
    let number = path.number.parse().map_err(|_| RequestError::UnknownRequest)?;

    Ok(Json(match call.management.backups.result(&call.session, number).await? {
        Some(Ok(manifest)) => BackupRequest { number, backup: Some(saved(&manifest)), error: None },
        Some(Err(error)) => BackupRequest { number, backup: None, error: Some(error) },
        None => BackupRequest { number, backup: None, error: None },
    }))
}

/// Makes the leader delete backups from the bucket. They are listed until it has done so.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/backups/delete",
    tag = "cluster",
    request_body(content = BackupDeletion, example = json!({"ids": ["00000042-1f0c9a7e"]})),
    security(("token" = ["admin"])),
    responses((status = ACCEPTED, body = BackupDeletion, description = "The decision is stored.")),
))]
async fn delete_backups(
    call: Call,
    Json(deletion): Json<BackupDeletion>,
) -> Result<(StatusCode, Json<BackupDeletion>), Problem> {
    call.session.require_admin()?;
    let ids: Result<Vec<BackupId>, _> = deletion.ids.iter().map(|id| id.parse::<BackupId>()).collect();
    let ids = ids.map_err(|error| Problem::invalid("/ids", error.to_string()))?;

    Box::pin(call.management.backups.delete(&call.session, &ids)).await?;
    Ok((StatusCode::ACCEPTED, Json(deletion)))
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        let text = error.to_string();
        match error {
            RequestError::Session(error) => error.into(),
            RequestError::Catalog(error) => error.into(),
            RequestError::NotOwner(reason) => BucketOperationError::NotOwner(reason).into(),
            RequestError::NotUpgraded | RequestError::LeaderWithoutBucket => Self::unavailable(text),
            RequestError::UnknownRequest | RequestError::UnknownBackup(_) => Self::not_found(text),
        }
    }
}
