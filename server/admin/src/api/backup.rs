//! `GET /api/v1/backup`: streams a backup of the cluster. Only admins may call it, because it holds every message.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, stream};
use kubemq_management::audit::{self, AuditEvent};
use kubemq_management::backup::{self, BackupError};
use kubemq_runtime::{OnFailure, chain};

use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::shared::MAX_BACKUPS;

pub(super) fn routes() -> Routes {
    routes! {
        get "/backup" => save_backup,
    }
}

/// Streams a backup of the cluster, as `kubemq backup save` writes it.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/backup",
    tag = "cluster",
    security(("token" = ["admin"])),
    responses((status = OK, description = "The backup.", content_type = "application/octet-stream")),
))]
async fn save_backup(call: Call) -> Result<Response, Problem> {
    call.session.require_admin()?;
    let shared = call.shared.clone();
    let gateway = &call.gateway;
    let busy = |_| {
        let reason = format!("this node is already saving {MAX_BACKUPS} backups; try again when one has finished");
        Problem::new(StatusCode::TOO_MANY_REQUESTS, reason)
    };
    let slot = Arc::clone(&shared.backups.0).try_acquire_owned().map_err(busy)?;
    let unavailable = |_| {
        let reason = "a backup needs a leader: a majority of the nodes must be up and able to reach each other";
        Problem::unavailable(reason)
    };
    let (pieces, saving) = backup::save(gateway).await.map_err(unavailable)?;
    audit::record(&call.session, AuditEvent::new("backup.save", "cluster")).await;
    // This is a task of its own, so that it also ends when the response is dropped or never read.
    let finishing = async move {
        let saved = saving.await.unwrap_or(Err(BackupError::Canceled));
        drop(slot);
        match &saved {
            Ok(header) => {
                tracing::info!(entry = header.entry, "saved a backup");
                shared.handles.metrics.get().inspect(|metrics| metrics.record_backup(header.saved_at));
            }
            Err(error) => tracing::warn!(error = %chain(error), "a backup failed"),
        }
        saved
    };
    let finishing = gateway.runtime().tasks.spawn("backup-result", OnFailure::Log, finishing);

    let shared = call.shared.clone();
    let pieces = stream::unfold(pieces, async |mut pieces| Some((pieces.recv().await?, pieces))).map(move |piece| {
        shared.handles.metrics.get().inspect(|metrics| metrics.count_backup_bytes(piece.len()));
        Ok(piece)
    });

    // An error aborts the response, so that no HTTP client takes a partial backup for a whole one.
    let failure =
        stream::once(finishing).filter_map(async |saved| saved.unwrap_or(Err(BackupError::Canceled)).err().map(Err));
    let headers = [(header::CONTENT_TYPE, "application/octet-stream")];
    Ok((headers, Body::from_stream(pieces.chain(failure))).into_response())
}
