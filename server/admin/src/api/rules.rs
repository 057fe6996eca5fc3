//! Channel rules: listing them, and changing them at run time.

use std::collections::BTreeMap;

use axum::response::Response;
use kubemq_api::{ChannelKind, DryRunQuery, NewRule, Page, Rule, RuleQuery, RuleStatus};
use kubemq_broker::Kind as BrokerKind;
use kubemq_management::definitions::{Definitions, Kind, Origin};
use kubemq_management::rules::{RULES, RuleView, list};
use kubemq_management::state::require_feature;
use kubemq_policy::rules;
use kubemq_policy::rules::{Exemption, RuleError, RuleSet};
use serde::Deserialize;
use serde_json::{Value, json};

use super::definitions::{self, Resource};
use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::describe::api_kind;

pub(super) fn routes() -> Routes {
    routes! {
        get "/rules" => list_rules,
        get "/rules/{kind}/{pattern}" => get_rule,
        put "/rules/{kind}/{pattern}" => put_rule,
        delete "/rules/{kind}/{pattern}" => delete_rule,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct RulePath {
    /// The kind of the rule's channels: `queues`, `events_store` or `events`.
    #[cfg_attr(all(test, feature = "openapi"), param(inline))]
    kind: ChannelKind,
    /// The rule's pattern, percent-encoded.
    pattern: String,
}

impl RulePath {
    fn name(&self) -> String {
        format!("{}/{}", self.kind.name(), self.pattern)
    }
}

/// Lists the rules of all nodes, by kind and pattern.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/rules",
    tag = "rules",
    params(RuleQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Rule>)),
))]
async fn list_rules(call: Call, Query(query): Query<RuleQuery>) -> Result<Json<Page<Rule>>, Problem> {
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let (views, stale) = list(&call.management.rules, &call.session).await;
    let all = call.gateway.state().rules().current();
    for rule in views.values().map(|view| describe(&call, view, &all)) {
        if query.kind.is_none_or(|kind| kind == rule.kind) {
            pager.offer((rule.kind, rule.pattern.clone()), rule);
        }
    }
    Ok(Json(Page { stale, ..pager.finish() }))
}

/// Returns a rule.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/rules/{kind}/{pattern}",
    tag = "rules",
    params(RulePath),
    security(("token" = ["view"])),
    responses((status = OK, body = Rule, headers(("ETag" = String, description = "The revision, if it has one.")))),
))]
async fn get_rule(call: Call, Path(path): Path<RulePath>) -> Result<Response, Problem> {
    definitions::get::<Rule>(&call, &path.name()).await
}

/// Creates or replaces a rule. All reachable nodes apply it before the response. One from a file is not changed: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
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
    Path(path): Path<RulePath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(NewRule { spec }): Json<NewRule>,
) -> Result<Response, Problem> {
    definitions::put::<Rule>(&call, &path.name(), spec, dry_run).await
}

/// Deletes a rule that the API has defined, also if a file shadows it. Stored messages keep their keys and priorities.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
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
    Path(path): Path<RulePath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
) -> Result<Json<Rule>, Problem> {
    definitions::delete(&call, &path.name(), dry_run).await
}

impl Resource for Rule {
    const KIND: &'static Kind = &RULES;
    type Spec = BTreeMap<String, Value>;

    fn definitions(call: &Call) -> Result<&Definitions, Problem> {
        Ok(&call.management.rules)
    }

    async fn find(call: &Call, name: &str) -> Result<Self, Problem> {
        let (views, _) = list(&call.management.rules, &call.session).await;
        let view = views.get(name).ok_or_else(|| RULES.not_found(name))?;
        Ok(describe(call, view, &call.gateway.state().rules().current()))
    }

    async fn validate(call: &Call, name: &str, spec: Self::Spec, origin: Origin) -> Result<(Value, Self), Problem> {
        let rule = parse(name, &spec)?;
        if let Some(feature) = rule.feature() {
            require_feature(&call.session, feature).await?;
        }

        let all = call.gateway.state().rules().current().with_stored_rule(&rule);
        Ok((json!(rule.spec()), describe(call, &RuleView { rule, origin, differs: false }, &all)))
    }
}

/// Checks the rule with the name `KIND/PATTERN`.
pub(super) fn parse(name: &str, spec: &BTreeMap<String, Value>) -> Result<rules::Rule, Problem> {
    let (kind, pattern) = name.split_once('/').unwrap_or_default();
    let rule = rules::Rule::new(kind, pattern, spec.clone().into_iter().collect());
    rule.map_err(|RuleError { key, problem }| {
        if spec.contains_key(&key) {
            Problem::invalid(format!("/spec/{}", key.replace('~', "~0").replace('/', "~1")), problem)
        } else if spec.is_empty() && key != "kind" {
            Problem::invalid("/spec", problem)
        } else {
            Problem::invalid(key, problem)
        }
    })
}

/// Returns whether the caller may see both rules of an exemption.
pub(super) fn may_see(call: &Call, exemption: &Exemption) -> bool {
    [&exemption.pattern, &exemption.source_pattern]
        .iter()
        .all(|pattern| call.session.may_see(BrokerKind::Queue, pattern))
}

fn warnings(call: &Call, rule: &rules::Rule, all: &RuleSet) -> Vec<String> {
    let own = all.exemptions().iter().filter(|exemption| exemption.involves(rule));

    own.filter(|exemption| may_see(call, exemption)).map(Exemption::to_string).collect()
}

fn describe(call: &Call, view: &RuleView, all: &RuleSet) -> Rule {
    let RuleView { rule, origin, differs } = view;
    let (state, error) =
        if *differs { ("differs", Some("the nodes' configuration files disagree about it")) } else { ("active", None) };
    Rule {
        kind: api_kind(rule.kind()),
        pattern: rule.pattern().to_owned(),
        spec: rule.spec().clone().into_iter().collect(),
        source: definitions::source(*origin),
        revision: origin.revision(),
        shadowed: origin.is_shadowed(),
        status: RuleStatus {
            state: state.to_owned(),
            error: error.map(str::to_owned),
            warnings: warnings(call, rule, all),
        },
    }
}
