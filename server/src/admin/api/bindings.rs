//! Bindings: listing them, defining them at run time, pausing them, and sending test requests.
//!
//! Only an admin defines a binding, but the binding does not get that admin's rights. Like one from a file, it acts as
//! the client `bindings-NAME` under the policy, so the policy alone tells what an `http` source lets its callers do.

use axum::http::StatusCode;
use axum::response::Response;
use kubemq_api::{
    Binding, BindingOrigin, BindingRows, BindingStatus, BindingTest, DryRunQuery, NewBinding, Page, PageQuery,
};
use kubemq_broker::Documents;
use kubemq_broker::limits::MAX_DOCUMENT_BYTES;
use kubemq_connectors::config::api::InvalidField;
use kubemq_connectors::engine::Phase;
use kubemq_management::audit::{self, AuditEvent};
use kubemq_management::state::catch_up;
use serde::Deserialize;
use serde_json::{Value, json};

use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::revision::{expected_revision, with_revision};
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::admin::access;
use crate::bindings::definitions::{DOCUMENTS, Document, MAX_API_BINDINGS};
use crate::bindings::{LocalBindings, PauseError, TryError};

pub(super) fn routes() -> Routes {
    routes! {
        get "/bindings" => list_bindings,
        get "/binding-rows" => list_binding_rows,
        get "/bindings/{name}" => get_binding,
        put "/bindings/{name}" => put_binding,
        delete "/bindings/{name}" => delete_binding,
        post "/bindings/{name}/pause" => pause_binding,
        post "/bindings/{name}/resume" => resume_binding,
        post "/bindings/{name}/try" => try_binding,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct BindingPath {
    /// The name of the binding, percent-encoded.
    name: String,
}

/// Lists the bindings of all nodes, by name.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/bindings",
    tag = "bindings",
    params(PageQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Binding>)),
))]
async fn list_bindings(call: Call, Query(query): Query<PageQuery>) -> Result<Json<Page<Binding>>, Problem> {
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let Page { items, stale, missing, .. } = visible(&call).await?;
    items.into_iter().for_each(|binding| pager.offer(binding.name.clone(), binding));
    Ok(Json(Page { stale, missing, ..pager.finish() }))
}

/// Lists each binding once for every node that has it, with its state and counters there.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/binding-rows",
    tag = "bindings",
    security(("token" = ["view"])),
    responses((status = OK, body = BindingRows)),
))]
async fn list_binding_rows(call: Call) -> Result<Json<BindingRows>, Problem> {
    let local = local(&call)?;
    let report = local.report_of_all(call.shared.handles.members.get()).await;
    Ok(Json(local.visible_rows(report, &access::viewer(&call.shared, &call.parts))))
}

/// Returns a binding.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/bindings/{name}",
    tag = "bindings",
    params(BindingPath),
    security(("token" = ["view"])),
    responses((status = OK, body = Binding, headers(("ETag" = String, description = "The revision, if it has one.")))),
))]
async fn get_binding(call: Call, Path(BindingPath { name }): Path<BindingPath>) -> Result<Response, Problem> {
    Ok(with_etag(StatusCode::OK, find(&call, &name).await?))
}

/// Creates or replaces a binding. A changed binding restarts. One that a file defines is not changed: 409.
#[cfg_attr(test, utoipa::path(
    put,
    path = "/bindings/{name}",
    tag = "bindings",
    params(
        BindingPath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the binding must have, or `*` for any."),
        ("If-None-Match" = Option<String>, Header, description = "`*` if the binding must not exist yet."),
    ),
    request_body(content = NewBinding, example = json!({"spec": {
        "source": {"kind": "http", "properties": {"methods": "post", "path": "/orders"}},
        "target": {"kind": "kubemq.queue", "properties": {"channel": "orders"}},
    }})),
    security(("token" = ["admin"])),
    responses(
        (status = OK, body = Binding, description = "It was replaced, was unchanged, or passed the dry run."),
        (status = CREATED, body = Binding, description = "It was created."),
    ),
))]
async fn put_binding(
    call: Call,
    Path(BindingPath { name }): Path<BindingPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(NewBinding { mut spec }): Json<NewBinding>,
) -> Result<Response, Problem> {
    let local = begin_change(&call).await?;
    if local.file_names().contains(&name) {
        return Err(defined_in_a_file(&name));
    }
    let (key, documents) = (format!("{DOCUMENTS}{name}"), local.catalog().documents());
    let (before, expected) = (documents.get(&key), expected_revision(&call, "binding", documents.revision(&key))?);
    spec.entry("name".to_owned()).or_insert_with(|| name.as_str().into());
    let document = Document { spec };
    check_limits(&documents, &key, &document)?;
    let status = validate(&call, &name, &document).await?;
    if dry_run {
        let (spec, revision) = (document.spec, before.map(|before| before.revision));
        let binding = Binding { name, spec, source: BindingOrigin::Api, revision, shadowed: false, status };
        return Ok(with_etag(StatusCode::OK, binding));
    }
    if before.is_none_or(|before| Document::decode(before) != document) {
        let action = if before.is_none() { "binding.create" } else { "binding.update" };
        let event = AuditEvent::new(action, &key).with("spec", &document.spec);
        audit::put_document(&call.session, &key, expected, Some(&document), event).await?;
    }
    let is_standalone = call.shared.handles.members.get().is_none();
    local.wait_for_effect(&name, local.catalog().documents().revision(&key), is_standalone).await;
    Ok(with_etag(if before.is_none() { StatusCode::CREATED } else { StatusCode::OK }, find(&call, &name).await?))
}

/// Deletes a binding that the API has defined, also if a file shadows it. Its channels and offsets stay.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/bindings/{name}",
    tag = "bindings",
    params(
        BindingPath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the binding must have."),
    ),
    security(("token" = ["admin"])),
    responses((status = OK, body = Binding, description = "The binding as it was.")),
))]
async fn delete_binding(
    call: Call,
    Path(BindingPath { name }): Path<BindingPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
) -> Result<Json<Binding>, Problem> {
    let local = begin_change(&call).await?;
    let (key, binding) = (format!("{DOCUMENTS}{name}"), find(&call, &name).await?);
    if binding.source == BindingOrigin::File && !binding.shadowed {
        return Err(defined_in_a_file(&name));
    }
    let expected = expected_revision(&call, "binding", local.catalog().documents().revision(&key))?;
    if dry_run {
        return Ok(Json(binding));
    }
    audit::put_document::<()>(&call.session, &key, expected, None, AuditEvent::new("binding.delete", &key)).await?;
    local.forget_pause(&name).await?;
    local.wait_for_effect(&name, 0, call.shared.handles.members.get().is_none()).await;
    Ok(Json(binding))
}

/// Pauses a binding on all nodes, also across restarts. It finishes the messages in flight.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/bindings/{name}/pause",
    tag = "bindings",
    params(BindingPath),
    security(("token" = ["control"])),
    responses((status = OK, body = Binding)),
))]
async fn pause_binding(call: Call, Path(BindingPath { name }): Path<BindingPath>) -> Result<Json<Binding>, Problem> {
    set_paused(&call, &name, true).await.map(Json)
}

/// Resumes a paused binding.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/bindings/{name}/resume",
    tag = "bindings",
    params(BindingPath),
    security(("token" = ["control"])),
    responses((status = OK, body = Binding)),
))]
async fn resume_binding(call: Call, Path(BindingPath { name }): Path<BindingPath>) -> Result<Json<Binding>, Problem> {
    set_paused(&call, &name, false).await.map(Json)
}

/// Executes one request on a binding's target. This is no dry run. If no node runs the binding: 409.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/bindings/{name}/try",
    tag = "bindings",
    params(BindingPath),
    request_body(content = BindingTest, example = json!({"payload": {"metadata": {"method": "get", "key": "a"}}})),
    security(("token" = ["control"])),
    responses(
        (status = OK, body = Object, description = "The target's result: `metadata`, `data`, `is_error` and `error`."),
    ),
))]
async fn try_binding(
    call: Call,
    Path(BindingPath { name }): Path<BindingPath>,
    Json(BindingTest { payload }): Json<BindingTest>,
) -> Result<Json<Value>, Problem> {
    access::require_binding_right(&call.shared, &call.parts, &name)?;
    let members = call.shared.handles.members.get();
    Ok(Json(local(&call)?.try_request(&call.session, &name, payload.get(), members).await?))
}

async fn set_paused(call: &Call, name: &str, is_paused: bool) -> Result<Binding, Problem> {
    access::require_binding_right(&call.shared, &call.parts, name)?;
    local(call)?.pause(&call.session, name, is_paused, call.shared.handles.members.get()).await?;
    // The change is made, even if the binding is gone and left only its pause, or if the caller may not see it.
    Ok(find(call, name).await.unwrap_or_else(|_| Binding { name: name.to_owned(), ..Binding::default() }))
}

fn local(call: &Call) -> Result<&LocalBindings, Problem> {
    call.shared.handles.bindings.get().ok_or_else(|| Problem::unavailable("the node is starting"))
}

/// Checks that the caller may define bindings, and that this node knows the current ones.
async fn begin_change(call: &Call) -> Result<&LocalBindings, Problem> {
    access::require_admin(&call.shared, &call.parts)?;
    call.gateway.replica().read(|_| ()).await?;
    local(call)
}

/// Returns all bindings that the caller may see, as one page.
pub(super) async fn visible(call: &Call) -> Result<Page<Binding>, Problem> {
    let (local, members) = (local(call)?, call.shared.handles.members.get());
    let (is_current, report) = tokio::join!(catch_up(&call.gateway), Box::pin(local.report_of_all(members)));
    let (mut items, viewer) = (local.summarize(&report), access::viewer(&call.shared, &call.parts));
    items.retain(|binding| local.is_visible(&binding.name, &viewer));
    if members.is_none() {
        let node = call.node_names().of(call.gateway.replica().node());
        items.iter_mut().for_each(|binding| binding.status.nodes.fill(node.clone()));
    }
    Ok(Page { items, next: None, total: None, stale: !is_current, missing: report.missing })
}

async fn find(call: &Call, name: &str) -> Result<Binding, Problem> {
    let found = visible(call).await?.items.into_iter().find(|binding| binding.name == name);
    found.ok_or_else(|| Problem::not_found(format!("there is no binding `{name}`")))
}

fn check_limits(documents: &Documents, key: &str, document: &Document) -> Result<(), Problem> {
    if documents.get(key).is_none() && documents.list(DOCUMENTS).count() >= MAX_API_BINDINGS {
        return Err(Problem::conflict(format!(
            "there are already {MAX_API_BINDINGS} bindings from the API: delete one, or define this one in a file"
        )));
    }
    if json!(document).to_string().len() > MAX_DOCUMENT_BYTES {
        return Err(Problem::invalid("/spec", format!("is larger than {MAX_DOCUMENT_BYTES} bytes")));
    }
    Ok(())
}

/// Checks a definition, and returns the status with which it would start on this node.
async fn validate(call: &Call, name: &str, document: &Document) -> Result<BindingStatus, Problem> {
    let (local, name, spec) = (local(call)?.clone(), name.to_owned(), document.spec.clone());
    let checked = call.gateway.runtime().tasks.spawn_blocking("binding-check", move || local.validate(&name, &spec));
    let failed = |_| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the check of the binding failed; see the log");
    let read = checked.await.map_err(failed)?.map_err(|fields| {
        Problem::all_invalid(fields.into_iter().map(|InvalidField { pointer, text }| (format!("/spec{pointer}"), text)))
    })?;
    let error = Some(read.missing_secrets.join("; ")).filter(|text| !text.is_empty());
    Ok(BindingStatus {
        state: if error.is_some() { Phase::Waiting } else { Phase::Starting }.name().to_owned(),
        error,
        source_kind: read.binding.sources.first().map_or("", |end| end.kind.about().name).to_owned(),
        target_kind: read.binding.targets.first().map_or("", |end| end.kind.about().name).to_owned(),
        ..BindingStatus::default()
    })
}

fn with_etag(status: StatusCode, binding: Binding) -> Response {
    with_revision(status, binding.revision, binding)
}

fn defined_in_a_file(name: &str) -> Problem {
    Problem::conflict(format!("the binding `{name}` is defined in a node's configuration: change it there"))
}

impl From<PauseError> for Problem {
    fn from(error: PauseError) -> Self {
        match error {
            PauseError::Catalog(error) => error.into(),
            PauseError::NotFound(_) | PauseError::NotForwarded(..) => Self::not_found(error.to_string()),
        }
    }
}

impl From<TryError> for Problem {
    fn from(error: TryError) -> Self {
        let status = match error {
            TryError::NotFound(_) => StatusCode::NOT_FOUND,
            TryError::NotRunning { .. } => StatusCode::CONFLICT,
            TryError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            TryError::NoResponse(..) => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::new(status, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::try_join_all;
    use kubemq_connectors::config::api::MAX_NAME_BYTES;
    use kubemq_node::catalog::Catalog;
    use kubemq_node::node::Formation;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_number_and_size_of_bindings_are_limited() {
        let (node, _) = crate::admin::tests::start(Formation::Standalone).await;
        node.ready().await;
        let (catalog, small) = (Catalog::new(node.replica()), Document::default());
        let names: Vec<String> = (0..MAX_API_BINDINGS).map(|number| format!("{number:MAX_NAME_BYTES$}")).collect();
        catalog.put("names", None, Some(&names)).await.expect("a node can publish the names of all bindings");
        let keys: Vec<String> = (0..MAX_API_BINDINGS).map(|number| format!("{DOCUMENTS}{number}")).collect();
        try_join_all(keys[1..].iter().map(|key| catalog.put(key, None, Some(&small)))).await.unwrap();
        check_limits(&catalog.documents(), &keys[0], &small).unwrap();
        catalog.put(&keys[0], None, Some(&small)).await.unwrap();
        check_limits(&catalog.documents(), &keys[0], &small).expect("a binding can still be replaced");
        assert!(check_limits(&catalog.documents(), "bindings/more", &small).is_err());
        let large = Document { spec: [("name".to_owned(), "x".repeat(MAX_DOCUMENT_BYTES).into())].into() };
        assert!(check_limits(&catalog.documents(), &keys[0], &large).is_err());
    }
}
