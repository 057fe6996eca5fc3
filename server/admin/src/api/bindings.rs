//! Bindings: listing them, defining them at run time, pausing them, and sending test requests.
//!
//! Only an admin defines a binding, but the binding does not get that admin's rights. Like one from a file, it acts as
//! the client `bindings-NAME` under the policy, so the policy alone tells what an `http` source lets its callers do.

use std::num::NonZeroU32;

use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{
    Binding, BindingOrigin, BindingRows, BindingStatus, BindingTest, DryRunQuery, NewBinding, Page, PageQuery,
    SkipQuery, SkippedMessage,
};
use kubemq_bindings::{BINDINGS, Document, LocalBindings, PauseError, SkipError, SkipMessage, TryError, text};
use kubemq_broker::Feature;
use kubemq_connectors::config::api::{InvalidField, Spec};
use kubemq_connectors::engine::Phase;
use kubemq_connectors::{Message, Request};
use kubemq_management::audit::{self, AuditEvent};
use kubemq_management::definitions::{Definitions, Kind, Origin};
use kubemq_management::state::{catch_up, require_feature};
use kubemq_schema::{file, unquoted};
use serde::Deserialize;
use serde_json::{Value, json};

use super::binding_channels::{count_dead_letters, mark_blocked};
use super::definitions::{self, Resource};
use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::access;

pub(super) fn routes() -> Routes {
    routes! {
        get "/bindings" => list_bindings,
        get "/binding-rows" => list_binding_rows,
        get "/bindings/{name}" => get_binding,
        put "/bindings/{name}" => put_binding,
        delete "/bindings/{name}" => delete_binding,
        post "/bindings/{name}/pause" => pause_binding,
        post "/bindings/{name}/resume" => resume_binding,
        post "/bindings/{name}/skip" => skip_binding_message,
        post "/bindings/{name}/try" => try_binding,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
pub(super) struct BindingPath {
    /// The name of the binding, percent-encoded.
    pub(super) name: String,
}

/// Lists the bindings of all nodes, by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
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

    let mut page = Page { stale, missing, ..pager.finish() };
    count_dead_letters(&call, &mut page.items).await?;
    Ok(Json(page))
}

/// Lists each binding once for every node that has it, with its state and counters there.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/binding-rows",
    tag = "bindings",
    security(("token" = ["view"])),
    responses((status = OK, body = BindingRows)),
))]
async fn list_binding_rows(call: Call) -> Result<Json<BindingRows>, Problem> {
    let local = local(&call)?;
    let report = local.report_of_all().await;

    let mut rows = access::viewer(&call.shared, &call.parts).visible_rows(local, report);
    mark_blocked(&call.session, local, &mut rows.list);
    Ok(Json(rows))
}

/// Returns a binding.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/bindings/{name}",
    tag = "bindings",
    params(BindingPath),
    security(("token" = ["view"])),
    responses((status = OK, body = Binding, headers(("ETag" = String, description = "The revision, if it has one.")))),
))]
async fn get_binding(call: Call, Path(BindingPath { name }): Path<BindingPath>) -> Result<Response, Problem> {
    definitions::get::<Binding>(&call, &name).await
}

/// Creates or replaces a binding. A changed binding restarts. One that a file defines is not changed: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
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
    Json(NewBinding { spec, yaml }): Json<NewBinding>,
) -> Result<Response, Problem> {
    call.session.require_admin()?;
    let submitted = match yaml {
        None => Submitted { spec, warnings: Vec::new() },
        Some(_) if !spec.is_empty() => return Err(Problem::invalid("/yaml", "give either this or `spec`")),
        Some(yaml) => {
            let numbers = call.shared.setup.keys.numbers.clone();
            let parsed = call.blocking("binding-check", move || Submitted::parse(&yaml, &numbers)).await?;
            parsed.map_err(|error| Problem::invalid("/yaml", error))?
        }
    };

    let warnings = submitted.warnings.join("; ");
    let response = definitions::put::<Binding>(&call, &name, submitted, dry_run).await?;
    if !dry_run && !warnings.is_empty() {
        tracing::warn!(binding = name, "{warnings}");
    }
    Ok(response)
}

/// A definition from a request, with the warnings about the text around it.
pub(super) struct Submitted {
    spec: Spec,
    warnings: Vec<String>,
}

impl Submitted {
    fn parse(yaml: &str, number_keys: &[&str]) -> Result<Self, String> {
        let spec = text::parse_one(yaml).map_err(|error| error.to_string())?;
        let yaml = &file::read_from(yaml.as_bytes())?;
        // An item of a list is no valid file, and has no other sections.
        let contents = file::parse(yaml, "binding.yaml".as_ref());
        let mut warnings = contents.as_ref().map(text::unapplied_sections).unwrap_or_default();
        warnings.extend(unquoted::warnings("the definition", yaml, number_keys));

        Ok(Self { spec, warnings })
    }
}

/// Deletes a binding that the API has defined, also if a file shadows it. Its channels and offsets stay.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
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
    definitions::delete(&call, &name, dry_run).await
}

/// Pauses a binding on all nodes, also across restarts. It finishes the messages in flight.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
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
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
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

/// Dead-letters the messages that block a binding, whatever its `on_error` says, and waits for the outcome of the first.
/// If there is none, or not the one that `token` names: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/bindings/{name}/skip",
    tag = "bindings",
    params(BindingPath, SkipQuery),
    security(("token" = ["control"])),
    responses((status = OK, body = SkippedMessage)),
))]
async fn skip_binding_message(
    call: Call,
    Path(BindingPath { name }): Path<BindingPath>,
    Query(SkipQuery { count, token, dry_run }): Query<SkipQuery>,
) -> Result<Json<SkippedMessage>, Problem> {
    access::require_binding_right(&call.shared, &call.parts, &name)?;
    let count = NonZeroU32::new(count.unwrap_or(1)).ok_or_else(|| Problem::invalid("count", "must be at least 1"))?;

    let local = local(&call)?;
    let request = SkipMessage { binding: name.clone(), count: Some(count), token, is_dry_run: dry_run };
    let mut skipped = local.skip(&call.session, &request).await?;

    let viewer = access::viewer(&call.shared, &call.parts);
    skipped.error = viewer.redact(local, &name, &skipped.error);
    skipped.preview.take_if(|_| !viewer.may_read_binding(local, &name));
    if skipped.preview.is_some() {
        audit::record(&call.session, AuditEvent::new("message.read", BINDINGS.key(&name))).await;
    }
    Ok(Json(skipped))
}

/// Executes one request on a binding's target. This is no dry run. If no node runs the binding: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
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
    Json(test): Json<BindingTest>,
) -> Result<Json<Value>, Problem> {
    access::require_binding_right(&call.shared, &call.parts, &name)?;
    Ok(Json(local(&call)?.try_request(&call.session, &name, &test_body(test)?).await?))
}

/// Returns the body of the message that carries a test request.
fn test_body(BindingTest { payload, text, metadata }: BindingTest) -> Result<String, Problem> {
    let text = match (payload, text) {
        (Some(payload), None) if metadata.is_empty() => return Ok(payload.get().to_owned()),
        (None, Some(text)) => text,
        _ => return Err(Problem::invalid("/payload", "give either this, or `text` with any `metadata`")),
    };

    // Templates read the whole body, so a text is wrapped only if it has metadata or looks like a request itself.
    let as_body = Request::parse(Message { body: text.clone().into(), ..Message::default() });
    if metadata.is_empty() && as_body.is_ok_and(|request| request.data == text) {
        return Ok(text);
    }
    Ok(json!({"metadata": metadata, "data": STANDARD.encode(text)}).to_string())
}

async fn set_paused(call: &Call, name: &str, is_paused: bool) -> Result<Binding, Problem> {
    access::require_binding_right(&call.shared, &call.parts, name)?;
    local(call)?.pause(&call.session, name, is_paused).await?;
    // The change is made, even if the binding is gone and left only its pause, or if the caller may not see it.
    Ok(Binding::find(call, name).await.unwrap_or_else(|_| Binding { name: name.to_owned(), ..Binding::default() }))
}

pub(super) fn local(call: &Call) -> Result<&LocalBindings, Problem> {
    call.shared.handles.bindings.get().ok_or_else(|| Problem::unavailable("the node is starting"))
}

/// Returns all bindings that the caller may see, as one page.
pub(super) async fn visible(call: &Call) -> Result<Page<Binding>, Problem> {
    let local = local(call)?;
    let (is_current, report) = tokio::join!(catch_up(&call.gateway), Box::pin(local.report_of_all()));
    let viewer = access::viewer(&call.shared, &call.parts);
    let mut report = viewer.redact_report(local, report);
    mark_blocked(&call.session, local, &mut report.list);

    let mut items = local.summarize(&report);
    items.retain(|binding| viewer.may_see_defined(local, &binding.name));
    let may_control = access::binding_rights(&call.shared, &call.parts);
    items.iter_mut().for_each(|binding| binding.can_control = may_control(&binding.name));
    if call.shared.handles.members.get().is_none() {
        let node = call.node_names().of(call.gateway.node_id());
        items.iter_mut().for_each(|binding| binding.status.nodes.fill(node.clone()));
    }
    Ok(Page { items, next: None, total: None, stale: !is_current, missing: report.missing })
}

impl Resource for Binding {
    const KIND: &'static Kind = &BINDINGS;
    type Spec = Submitted;

    fn definitions(call: &Call) -> Result<&Definitions, Problem> {
        Ok(local(call)?.definitions())
    }

    async fn find(call: &Call, name: &str) -> Result<Self, Problem> {
        let found = visible(call).await?.items.into_iter().find(|binding| binding.name == name);
        let mut binding = found.ok_or_else(|| BINDINGS.not_found(name))?;

        count_dead_letters(call, std::slice::from_mut(&mut binding)).await?;
        Ok(binding)
    }

    async fn validate(call: &Call, name: &str, submitted: Submitted, origin: Origin) -> Result<(Value, Self), Problem> {
        let Submitted { mut spec, warnings } = submitted;
        spec.entry("name".to_owned()).or_insert_with(|| name.into());
        let status = check(call, name.to_owned(), spec.clone(), warnings).await?;
        let document = json!(Document { spec: spec.clone() });
        let revision = origin.revision();
        Ok((
            document,
            Self {
                name: name.to_owned(),
                spec,
                source: BindingOrigin::Api,
                revision,
                shadowed: false,
                can_control: true,
                status,
            },
        ))
    }

    async fn wait_for_effect(call: &Call, name: &str) {
        if let Ok(local) = local(call) {
            local.wait_for_effect(name).await;
        }
    }
}

/// Checks a definition, and returns the status with which it would start on this node. Its error also has the warnings.
async fn check(call: &Call, name: String, spec: Spec, warnings: Vec<String>) -> Result<BindingStatus, Problem> {
    let local = local(call)?.clone();
    let read = call.blocking("binding-check", move || local.validate(&name, &spec)).await?.map_err(|fields| {
        Problem::all_invalid(fields.into_iter().map(|InvalidField { pointer, text }| (format!("/spec{pointer}"), text)))
    })?;
    // A node of an older version could be assigned the binding, and would find it invalid.
    let has_property = |name: &str| read.binding.targets.iter().any(|end| end.values.has(name));
    if ["ignore_fields", "allowed_hosts", "retry_after"].into_iter().any(has_property) {
        require_feature(&call.session, Feature::BindingLists).await?;
    }
    if read.has_url_path {
        require_feature(&call.session, Feature::UrlPaths).await?;
    }
    let phase = if read.missing_secrets.is_empty() { Phase::Starting } else { Phase::Waiting };
    let remarks = [read.missing_secrets, warnings, read.warnings].concat();
    Ok(BindingStatus {
        state: phase.name().to_owned(),
        error: Some(remarks.join("; ")).filter(|text| !text.is_empty()),
        source_kind: read.binding.sources.first().map_or("", |end| end.kind.about().name).to_owned(),
        target_kind: read.binding.targets.first().map_or("", |end| end.kind.about().name).to_owned(),
        ..BindingStatus::default()
    })
}

impl From<PauseError> for Problem {
    fn from(error: PauseError) -> Self {
        match error {
            PauseError::Catalog(error) => error.into(),
            PauseError::NotFound(_) => Self::not_found(error.to_string()),
        }
    }
}

impl From<SkipError> for Problem {
    fn from(error: SkipError) -> Self {
        let status = match error {
            SkipError::NotFound(_) => StatusCode::NOT_FOUND,
            SkipError::NotBlocked { .. } | SkipError::OtherMessage(_) | SkipError::NotForwarded(_) => {
                StatusCode::CONFLICT
            }
            SkipError::NoResponse(..) => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::new(status, error.to_string())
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
    use kubemq_bindings::limits::MAX_API_BINDINGS;
    use kubemq_broker::limits::MAX_DOCUMENT_BYTES;
    use kubemq_connectors::config::api::MAX_NAME_BYTES;
    use kubemq_node::Formation;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_number_and_size_of_bindings_are_limited() {
        let (node, ..) = crate::tests::start(Formation::Standalone).await;
        node.ready().await;
        let catalog = node.gateway().catalog();
        let definitions = Definitions::new(&BINDINGS, node.gateway(), || json!([]));
        let small = Document::default();
        let names: Vec<String> = (0..MAX_API_BINDINGS).map(|number| format!("{number:MAX_NAME_BYTES$}")).collect();
        catalog.put("names", None, Some(&names)).await.expect("a node can publish the names of all bindings");
        let keys: Vec<String> = (0..MAX_API_BINDINGS).map(|number| BINDINGS.key(&number.to_string())).collect();
        try_join_all(keys[1..].iter().map(|key| catalog.put(key, None, Some(&small)))).await.unwrap();
        definitions.check_put("0").unwrap();
        catalog.put(&keys[0], None, Some(&small)).await.unwrap();
        definitions.check_put("0").expect("a binding can still be replaced");
        assert!(definitions.check_put("more").is_err());
        let large = Document { spec: [("name".to_owned(), "x".repeat(MAX_DOCUMENT_BYTES).into())].into() };
        assert!(Kind::check_size(&json!(large)).is_err());
    }
}
