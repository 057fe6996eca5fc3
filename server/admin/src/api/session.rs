//! Who the caller is, and the node's configuration.

use axum::extract::State;
use axum::http::request::Parts;
use kubemq_api::{ExampleChannel, Login, OidcLogin, Page, SessionInfo, Setting};
use kubemq_broker::Kind;
use kubemq_gateway::{Caller, Role};
use kubemq_policy::access::Action;
use kubemq_port_kubemq::http::check_host;

use super::extract::Json;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::access;
use crate::access::VIEW_ONLY_ADVICE;
use crate::describe::api_kind;
use crate::shared::Shared;

pub(super) fn routes() -> Routes {
    routes! {
        get "/session" => get_session,
        get "/config" => get_config,
    }
}

/// Returns who the caller is and how to sign in. It needs no credentials.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = "/session", tag = "broker", responses((status = OK, body = SessionInfo))))]
async fn get_session(State(shared): State<Shared>, parts: Parts) -> Json<SessionInfo> {
    let security = &shared.admission.security;
    let oidc = security.login().map(|login| OidcLogin {
        issuer: login.issuer.clone(),
        client_id: login.client_id.clone(),
        scope: login.scopes.join(" "),
    });
    let login = Login { token: security.accepts_tokens(), password: security.users().is_some(), oidc };
    let Ok(caller) = access::caller(&shared, &parts) else {
        return Json(SessionInfo { login, ..SessionInfo::default() });
    };
    let view_only = (caller.role == Role::ViewOnly).then(|| match check_host(security, &parts) {
        Err(foreign) if security.is_api_open() => format!("You may only view: {foreign}."),
        _ => format!("You may only view: {VIEW_ONLY_ADVICE}."),
    });
    Json(SessionInfo {
        authenticated: true,
        name: caller.identity.client().map(str::to_owned),
        admin: caller.role == Role::Admin,
        view_only,
        login,
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        grpc_port: Some(shared.setup.grpc_port),
        rest_port: shared.setup.rest_port,
        example_channel: example_channel(&caller),
    })
}

/// Returns a channel that one of a user's grants lets it send to, and prefers a queue.
fn example_channel(caller: &Caller) -> Option<ExampleChannel> {
    [Kind::Queue, Kind::EventsStore].into_iter().find_map(|kind| {
        let pattern = caller.access.granted_pattern(kind, Action::Send)?;
        Some(ExampleChannel { kind: api_kind(kind), name: pattern.replace(['*', '>'], "orders") })
    })
}

/// Lists the effective settings of the node that responds, all in one page. Secrets are masked.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/config",
    tag = "broker",
    security(("token" = ["admin"])),
    responses((status = OK, body = Page<Setting>)),
))]
async fn get_config(call: Call) -> Result<Json<Page<Setting>>, Problem> {
    call.session.require_admin()?;
    let lines = call.shared.setup.settings.iter().cloned();
    let items: Vec<Setting> =
        lines.map(|line| Setting { key: line.key.to_owned(), value: line.value, origin: line.origin }).collect();
    Ok(Json(Page { total: Some(items.len() as u64), items, ..Page::default() }))
}
