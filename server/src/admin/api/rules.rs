//! Channel rules: listing them, and changing them at run time.

use axum::http::StatusCode;
use axum::response::Response;
use kubemq_api::{BindingOrigin, ChannelKind, DryRunQuery, NewRule, Page, Rule, RuleQuery, RuleStatus};
use kubemq_management::rules::{RuleView, change, list};
use kubemq_node::types::rules::{self, RuleError};
use serde::Deserialize;

use super::extract::{Json, Path, Query, api_kind, broker_kind};
use super::page::Pager;
use super::revision::{expected_revision, with_revision};
use super::routes::{Routes, routes};
use super::{Call, Problem};

pub(super) fn routes() -> Routes {
    routes! {
        get "/rules" => list_rules,
        get "/rules/{kind}/{pattern}" => get_rule,
        put "/rules/{kind}/{pattern}" => put_rule,
        delete "/rules/{kind}/{pattern}" => delete_rule,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct RulePath {
    /// The kind of the rule's channels: `queues`, `events_store` or `events`.
    #[cfg_attr(test, param(inline))]
    kind: ChannelKind,
    /// The rule's pattern, percent-encoded.
    pattern: String,
}

/// Lists the rules of all nodes, by kind and pattern.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/rules",
    tag = "rules",
    params(RuleQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Rule>)),
))]
async fn list_rules(call: Call, Query(query): Query<RuleQuery>) -> Result<Json<Page<Rule>>, Problem> {
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let (views, stale) = list(&call.session).await;
    for rule in views.iter().map(|view| describe(&call, view)) {
        if query.kind.is_none_or(|kind| kind == rule.kind) {
            pager.offer((rule.kind, rule.pattern.clone()), rule);
        }
    }
    Ok(Json(Page { stale, ..pager.finish() }))
}

/// Returns a rule.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/rules/{kind}/{pattern}",
    tag = "rules",
    params(RulePath),
    security(("token" = ["view"])),
    responses((status = OK, body = Rule, headers(("ETag" = String, description = "The revision, if it has one.")))),
))]
async fn get_rule(call: Call, Path(RulePath { kind, pattern }): Path<RulePath>) -> Result<Response, Problem> {
    let (views, _) = list(&call.session).await;
    let found = views.iter().find(|view| view.rule.kind() == broker_kind(kind) && view.rule.pattern() == pattern);
    let unknown = || Problem::not_found(format!("there is no rule for {} {pattern}", kind.name()));
    let rule = describe(&call, found.ok_or_else(unknown)?);
    Ok(with_revision(StatusCode::OK, rule.revision, rule))
}

/// Creates or replaces a rule. All reachable nodes apply it before the response. One from a file is not changed: 409.
#[cfg_attr(test, utoipa::path(
    put,
    path = "/rules/{kind}/{pattern}",
    tag = "rules",
    params(
        RulePath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the rule must have, or `*` for any."),
        ("If-None-Match" = Option<String>, Header, description = "`*` if the rule must not exist yet."),
    ),
    request_body(content = NewRule, example = json!({"spec": {"maxReceiveCount": 5, "backoff": {"first": "1s"}}})),
    security(("token" = ["admin"])),
    responses(
        (status = OK, body = Rule, description = "It was replaced, was unchanged, or passed the dry run."),
        (status = CREATED, body = Rule, description = "It was created."),
    ),
))]
async fn put_rule(
    call: Call,
    Path(RulePath { kind, pattern }): Path<RulePath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(NewRule { spec }): Json<NewRule>,
) -> Result<Response, Problem> {
    let change = change(&call.session, broker_kind(kind), &pattern).await?;
    let rule = rules::Rule::new(kind.name(), &pattern, spec.clone().into_iter().collect());
    let rule = rule.map_err(|RuleError { key, problem }| {
        if spec.contains_key(&key) {
            Problem::invalid(format!("/spec/{}", key.replace('~', "~0").replace('/', "~1")), problem)
        } else if spec.is_empty() && key != "kind" {
            Problem::invalid("/spec", problem)
        } else {
            Problem::invalid(key, problem)
        }
    })?;
    change.check_put(&rule)?;
    let expected = expected_revision(&call, "rule", change.revision())?;
    let revision = if dry_run { change.revision() } else { change.put(&rule, expected).await? };
    let status = if change.current.is_none() && !dry_run { StatusCode::CREATED } else { StatusCode::OK };
    let view = RuleView { rule, is_in_file: false, differs: false, revision: (revision > 0).then_some(revision) };
    Ok(with_revision(status, view.revision, describe(&call, &view)))
}

/// Deletes a rule that the API has defined, also if a file shadows it. Stored messages keep their keys and priorities.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/rules/{kind}/{pattern}",
    tag = "rules",
    params(
        RulePath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the rule must have."),
    ),
    security(("token" = ["admin"])),
    responses((status = OK, body = Rule, description = "The rule as it was.")),
))]
async fn delete_rule(
    call: Call,
    Path(RulePath { kind, pattern }): Path<RulePath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
) -> Result<Json<Rule>, Problem> {
    let change = change(&call.session, broker_kind(kind), &pattern).await?;
    let rule = describe(&call, change.check_delete()?);
    let expected = expected_revision(&call, "rule", change.revision())?;
    if !dry_run {
        change.delete(expected).await?;
    }
    Ok(Json(rule))
}

fn describe(call: &Call, view: &RuleView) -> Rule {
    let RuleView { rule, is_in_file, differs, revision } = view;
    let (state, error) = if !call.gateway.replica().rules().are_supported() {
        ("waiting", Some("not all nodes are upgraded, so sends that need the rule are rejected"))
    } else if *differs {
        ("differs", Some("the nodes' configuration files disagree about it"))
    } else {
        ("active", None)
    };
    Rule {
        kind: api_kind(rule.kind()),
        pattern: rule.pattern().to_owned(),
        spec: rule.spec().clone().into_iter().collect(),
        source: if *is_in_file { BindingOrigin::File } else { BindingOrigin::Api },
        revision: revision.filter(|_| !is_in_file),
        shadowed: *is_in_file && revision.is_some(),
        status: RuleStatus { state: state.to_owned(), error: error.map(str::to_owned) },
    }
}
