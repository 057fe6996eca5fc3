//! Quotas: listing and changing them, and reporting those that are nearly full.

use std::collections::BTreeMap;

use axum::response::Response;
use kubemq_api::{
    DryRunQuery, Finding, FindingCode, NewQuota, Page, PageQuery, Quota, QuotaLimits, QuotaStatus, Severity, Throttling,
};
use kubemq_management::definitions::{Definitions, Kind, Origin};
use kubemq_management::quotas::{self, QUOTAS, QuotaView};
use kubemq_management::state::catch_up;
use kubemq_policy::quotas::QuotaSpec;
use kubemq_policy::rules::{RuleError, Spec};
use serde::Deserialize;
use serde_json::{Value, json};

use super::definitions::{self, Resource};
use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem, throttling};
use crate::describe::finding;

/// A quota that uses more of a limit is reported.
const WARNING_PERCENT: u128 = 80;
const BYTES_ADVICE: &str = "At the limit, sends to its channels are rejected. Consume or purge them, shorten their \
                            retention, or raise the limit with `kubemq quotas set`.";
const CHANNELS_ADVICE: &str = "At the limit, no channel can be created under its patterns. Delete unused channels, or \
                               raise the limit with `kubemq quotas set`.";

pub(super) fn routes() -> Routes {
    routes! {
        get "/quotas" => list_quotas,
        get "/quotas/{name}" => get_quota,
        put "/quotas/{name}" => put_quota,
        delete "/quotas/{name}" => delete_quota,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct QuotaPath {
    /// The quota's name.
    name: String,
}

/// Lists the quotas with their usage, by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/quotas",
    tag = "quotas",
    params(PageQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Quota>)),
))]
async fn list_quotas(call: Call, Query(query): Query<PageQuery>) -> Result<Json<Page<Quota>>, Problem> {
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let stale = !catch_up(&call.gateway).await;

    let views = visible(&call).await;
    let throttled = throttled_clients(&call, &views).await;
    for view in views {
        pager.offer(view.name.to_string(), describe(view, &throttled));
    }
    Ok(Json(Page { stale, ..pager.finish() }))
}

/// Returns a quota with its usage.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/quotas/{name}",
    tag = "quotas",
    params(QuotaPath),
    security(("token" = ["view"])),
    responses((status = OK, body = Quota, headers(("ETag" = String, description = "The revision.")))),
))]
async fn get_quota(call: Call, Path(path): Path<QuotaPath>) -> Result<Response, Problem> {
    definitions::get::<Quota>(&call, &path.name).await
}

/// Creates or replaces a quota. A limit below the current usage deletes nothing.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    put,
    path = "/quotas/{name}",
    tag = "quotas",
    params(
        QuotaPath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the quota must have, or `*` for any."),
        ("If-None-Match" = Option<String>, Header, description = "`*` if the quota must not exist yet."),
    ),
    request_body(content = NewQuota, example = json!({"spec": {"channels": ["shop.>"], "maxBytes": "4MiB"}})),
    security(("token" = ["admin"])),
    responses(
        (status = OK, body = Quota, description = "It was replaced, was unchanged, or passed the dry run."),
        (status = CREATED, body = Quota, description = "It was created."),
    ),
))]
async fn put_quota(
    call: Call,
    Path(path): Path<QuotaPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(NewQuota { spec }): Json<NewQuota>,
) -> Result<Response, Problem> {
    definitions::put::<Quota>(&call, &path.name, spec, dry_run).await
}

/// Deletes a quota. Its channels and their messages stay.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/quotas/{name}",
    tag = "quotas",
    params(
        QuotaPath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the quota must have."),
    ),
    security(("token" = ["admin"])),
    responses((status = OK, body = Quota, description = "The quota as it was.")),
))]
async fn delete_quota(
    call: Call,
    Path(path): Path<QuotaPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
) -> Result<Json<Quota>, Problem> {
    definitions::delete(&call, &path.name, dry_run).await
}

impl Resource for Quota {
    const KIND: &'static Kind = &QUOTAS;
    type Spec = BTreeMap<String, Value>;

    fn definitions(call: &Call) -> Result<&Definitions, Problem> {
        Ok(&call.management.quotas)
    }

    async fn find(call: &Call, name: &str) -> Result<Self, Problem> {
        catch_up(&call.gateway).await;

        let view = visible_by_name(call, name).await;
        let view = view.ok_or_else(|| QUOTAS.not_found(name))?;
        let throttled = throttled_clients(call, std::slice::from_ref(&view)).await;
        Ok(describe(view, &throttled))
    }

    async fn validate(call: &Call, name: &str, spec: Self::Spec, origin: Origin) -> Result<(Value, Self), Problem> {
        let name = quotas::check_name(name)?;
        let written: Spec = spec.into_iter().collect();
        let spec = QuotaSpec::parse(&written).map_err(|RuleError { key, problem }| {
            Problem::invalid(format!("/spec/{}", key.replace('~', "~0").replace('/', "~1")), problem)
        })?;

        let usage = visible_by_name(call, name.as_str()).await.map(|view| view.usage).unwrap_or_default();
        Ok((json!(written), describe(QuotaView { name, revision: origin.stored_revision, written, spec, usage }, &[])))
    }
}

/// Reports each limit on channels that is nearly reached.
pub(super) async fn findings(call: &Call) -> Vec<Finding> {
    let mut findings = Vec::new();

    for QuotaView { name, spec, usage, .. } in visible(call).await {
        let limits = [
            ("maxBytes", usage.bytes, spec.channels.max_bytes, BYTES_ADVICE),
            ("maxChannels", usage.channels, spec.channels.max_channels, CHANNELS_ADVICE),
        ];
        for (setting, used, max, advice) in limits {
            let Some(max) = max.map(u128::from) else { continue };
            let hundredfold = u128::from(used) * 100;

            if hundredfold > max * WARNING_PERCENT {
                let summary = format!("The quota {name} is at {}% of its {setting}.", hundredfold / max);
                let found = finding(FindingCode::QuotaNearlyFull, Severity::Warning, summary, advice);
                findings.push(Finding { subject: Some(name.to_string()), ..found });
            }
        }
    }
    findings
}

async fn visible(call: &Call) -> Vec<QuotaView> {
    quotas::all(&call.gateway).await.into_iter().filter(|view| is_visible(call, view)).collect()
}

async fn visible_by_name(call: &Call, name: &str) -> Option<QuotaView> {
    quotas::named(&call.gateway, name).await.filter(|view| is_visible(call, view))
}

fn is_visible(call: &Call, view: &QuotaView) -> bool {
    let caller = &call.session.caller;

    view.is_visible_to(caller.identity.client().unwrap_or_default(), &caller.access)
}

/// Asks the other nodes only if one of these quotas limits clients.
async fn throttled_clients(call: &Call, views: &[QuotaView]) -> Vec<Throttling> {
    if views.iter().all(|view| view.spec.clients.is_empty()) {
        return Vec::new();
    }

    throttling::visible(call, &call.management.reports.nodes(&call.gateway).await)
}

fn describe(QuotaView { name, revision, written, spec, usage }: QuotaView, throttled: &[Throttling]) -> Quota {
    let throttled = throttled.iter().filter(|it| it.quota == name.as_str()).cloned().collect();

    Quota {
        name: name.to_string(),
        spec: written.into_iter().collect(),
        limits: QuotaLimits {
            max_bytes: spec.channels.max_bytes,
            max_channels: spec.channels.max_channels,
            max_connections: spec.max_connections,
            max_send_rate: spec.max_send_rate,
            max_send_byte_rate: spec.max_send_byte_rate,
        },
        revision: (revision > 0).then_some(revision),
        status: QuotaStatus { bytes: usage.bytes, channels: usage.channels, throttled },
    }
}
