//! The audit trail.

use kubemq_api::{AuditQuery, AuditRecord, Page};
use kubemq_management::audit::{self, AuditEvent};

use super::extract::{Json, Query};
use super::routes::{Routes, routes};
use super::{Call, Problem, browse, page};

pub(super) fn routes() -> Routes {
    routes! {
        get "/audit" => list_audit_records,
    }
}

/// Lists audit records, the newest first. A search may return a short or empty page that has a `next`.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/audit",
    tag = "audit",
    params(AuditQuery),
    security(("token" = ["admin"])),
    responses((status = OK, body = Page<AuditRecord>)),
))]
async fn list_audit_records(call: Call, Query(query): Query<AuditQuery>) -> Result<Json<Page<AuditRecord>>, Problem> {
    let from = browse::position(query.cursor.as_deref(), "cursor")?;
    let limit = page::limit(query.limit)?;
    let found = call
        .management
        .browser
        .audit_records(&call.session, query.search.as_deref().unwrap_or_default(), from, limit)
        .await?;
    let items = found.items.into_iter().map(|(sequence, record)| {
        let audit::AuditRecord { time, actor, address, event: AuditEvent { action, target, details } } = record;
        AuditRecord { sequence, time, actor, address, action, target, details }
    });
    let next = found.next.map(|position| position.to_string());
    Ok(Json(Page { items: items.collect(), next, total: None, stale: found.is_stale, missing: Vec::new() }))
}
