//! Many definitions at once: exporting them, applying a set of them, and removing a team.
//!
//! A request reads one `snapshot`, and compares what it wants with that in a `plan`. The plan is validated as a whole,
//! against the state that it would produce, and then written by `commit`. Each write requires the revision in the
//! snapshot. `prefix` alone decides what belongs to a team.

mod admins;
mod commit;
mod plan;
mod prefix;
mod snapshot;
mod specs;
pub(crate) mod teams;
mod validate;

use kubemq_api::{Definition, DefinitionChanges, DefinitionExport, DefinitionQuery, DefinitionSet, DryRunQuery};

use self::plan::Plan;
use self::prefix::{Prefix, Share};
use self::snapshot::Snapshot;
use super::extract::{Json, Query};
use super::routes::{Routes, routes};
use super::{Call, Problem};

pub(super) fn routes() -> Routes {
    let own = routes! {
        get "/definitions" => export_definitions,
        post "/definitions/apply" => apply_definitions,
    };
    own.merge(teams::routes())
}

/// Returns all rules, schedules, bindings, quotas, groups and users that were defined through the API, without secrets.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/definitions",
    tag = "definitions",
    params(DefinitionQuery),
    security(("token" = ["admin"])),
    responses((status = OK, body = DefinitionExport)),
))]
async fn export_definitions(
    call: Call,
    Query(query): Query<DefinitionQuery>,
) -> Result<Json<DefinitionExport>, Problem> {
    call.session.require_admin()?;
    let prefix = query.prefix.map(|text| Prefix::parse(&text, "prefix")).transpose()?;
    let snapshot = Snapshot::read(&call, prefix).await?;

    let mut items = Vec::new();
    for (key, stored) in snapshot.stored.iter().filter(|(key, _)| !snapshot.in_files.contains_key(key)) {
        let spec = match snapshot.share(key, stored) {
            Share::None => continue,
            Share::Whole => stored.spec.clone(),
            Share::Part { own, .. } => specs::of_rights(&own),
        };
        items.push(Definition { kind: key.kind, name: key.name.clone(), spec, password: None });
    }

    let in_files = snapshot.in_files.iter().filter(|(key, channels)| {
        let channels = channels.as_ref().map_or(&[][..], |channels| &channels.endpoints);
        snapshot.prefix.as_ref().is_none_or(|prefix| prefix.owns(&key.name, channels))
    });
    let in_files = in_files.count() as u64;
    Ok(Json(DefinitionExport { prefix: snapshot.prefix.map(|prefix| prefix.to_string()), items, in_files }))
}

/// Creates, replaces and, with `prune`, deletes definitions. If any is invalid, nothing is changed: 422.
///
/// Definitions that are already as they should be are not written. If another caller changes one during the request,
/// that one is left alone, and the response names it: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/definitions/apply",
    tag = "definitions",
    params(DryRunQuery),
    request_body(content = DefinitionSet, example = json!({"prefix": "shop.", "items": [
        {"type": "rule", "name": "queues/shop.>", "spec": {"maxReceiveCount": 5}},
    ]})),
    security(("token" = ["admin"])),
    responses((status = OK, body = DefinitionChanges)),
))]
async fn apply_definitions(
    call: Call,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(request): Json<DefinitionSet>,
) -> Result<Json<DefinitionChanges>, Problem> {
    call.session.require_admin()?;
    if request.prune && request.items.is_empty() && !dry_run {
        return Err(Problem::invalid("/items", "there are no definitions, so pruning would delete all of them"));
    }
    let prefix = request.prefix.map(|text| Prefix::parse(&text, "/prefix")).transpose()?;
    let snapshot = Snapshot::read(&call, prefix).await?;

    let plan = Box::pin(Plan::to_apply(&call, &snapshot, request.items, request.prune)).await?;
    let id = plan.id(&snapshot, &[]);
    if let Some(confirmed) = &request.plan {
        plan::check_id(&id, confirmed)?;
    }
    if !dry_run {
        Box::pin(commit::apply(&call, &snapshot, &plan)).await?;
    }

    Ok(Json(DefinitionChanges {
        plan: id,
        changes: plan.describe(&snapshot),
        unchanged: plan.unchanged,
        kept: plan.kept,
    }))
}
