//! Who a caller of the management port is, and what it may do.
//!
//! A [session](caller) checks what concerns channels. For the cluster and the bindings, a handler calls one of the
//! `require_` functions before it acts.

use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use kubemq_access::{Authenticated, ConnectionInfo};
use kubemq_broker::Kind;
use kubemq_gateway::{Caller, Identity, Role, Session};
use kubemq_policy::access::{Access, Action, Policy};
use kubemq_port_kubemq::http::{check_host, credentials};
use kubemq_proto::strings::Rejection;

use super::viewer::Viewer;
use crate::conventions::error_response;
use crate::shared::Shared;

/// Headers that a proxy adds. A request that has one did not originate on this machine, whatever its address.
const FORWARDING_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];
/// The commands channel that stands for the right to change the cluster.
const CLUSTER_CHANNEL: &str = "cluster";

/// How a caller that may only view gets more rights.
pub(super) const VIEW_ONLY_ADVICE: &str = "to read and change messages, set `api.open: true` (API_OPEN=true) if everyone \
    who can reach this port is trusted, or sign in as one of `api.admins`";
/// How a caller becomes an admin.
pub(super) const ADMIN_ADVICE: &str = "sign in as one of `api.admins` or, if the broker does not authenticate, call \
    it from its own machine and not through a proxy";

/// The name of a caller of the admin socket, for the audit trail. The name itself grants nothing.
pub(super) const SOCKET_CLIENT: &str = "admin-socket";

/// Marks a request that arrived on the admin socket, and so is from the server's own user.
#[derive(Clone, Copy)]
pub(super) struct FromAdminSocket;

/// Why a request is not served. As a response it has the form of the routes outside `/api/v1`.
#[derive(Debug)]
pub(super) struct Denied {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl IntoResponse for Denied {
    fn into_response(self) -> Response {
        error_response(self.status, &self.message)
    }
}

impl From<Rejection> for Denied {
    fn from(rejection: Rejection) -> Self {
        if matches!(rejection, Rejection::NotReady) {
            let message = "the password cannot be checked now, because the node has not had a leader since it \
                started, or too many logins are waiting; try again. The user `admin` needs no leader";
            return Self { status: StatusCode::SERVICE_UNAVAILABLE, message: message.to_owned() };
        }

        Self { status: StatusCode::UNAUTHORIZED, message: rejection.to_string() }
    }
}

/// Checks a request's credentials, with the slow steps that later checks of this request skip. It delays a rejection.
pub(super) async fn admit(shared: &Shared, parts: &Parts) -> Result<(), Denied> {
    if authenticate(shared, parts).is_ok() {
        return Ok(());
    }

    let security = &shared.admission.security;
    let credentials = credentials(&parts.headers);
    if security.refresh_login_keys_for(&credentials).await {
        authenticate(shared, parts)?;
    } else {
        security.retry(&credentials, &peer(parts), || authenticate(shared, parts)).await?;
    }
    Ok(())
}

/// Rejects the login of a stored user while the node is not serving. Its copy of the users may be outdated then, and still
/// have a deleted admin or lack a new password.
pub(super) fn check_users_are_current(shared: &Shared, parts: &Parts) -> Result<(), Denied> {
    let Some(outage) = shared.gateway().and_then(|gateway| gateway.status().why_not_serving()) else { return Ok(()) };
    if is_from_admin_socket(parts) || !shared.admission.security.names_stored_user(&credentials(&parts.headers)) {
        return Ok(());
    }

    let message = format!(
        "this node cannot check the password, because {outage}; use another node. The user `admin` and the admin socket \
         work here too"
    );
    Err(Denied { status: StatusCode::SERVICE_UNAVAILABLE, message })
}

/// Returns the caller of a request, for a session.
pub(super) fn caller(shared: &Shared, parts: &Parts) -> Result<Caller, Denied> {
    let authenticated = authenticate(shared, parts)?;
    let role = role(shared, parts, &authenticated);
    let access = shared.admission.security.access_of(&authenticated);

    Ok(Caller {
        identity: authenticated.client.clone().map(Identity::of).unwrap_or_default(),
        access: if role == Role::Admin { access.into_admin() } else { access },
        role,
        address: peer(parts).address,
        credentials_expire_at: authenticated.expires_at,
        login_key: authenticated.login_key,
        stop: shared.admission.stop.clone(),
        ..Caller::default()
    })
}

/// Returns the session of a request outside `/api/v1`.
pub(super) fn session(shared: &Shared, parts: &Parts) -> Result<Session, Denied> {
    let not_serving = || Denied { status: StatusCode::SERVICE_UNAVAILABLE, message: "the node is not serving".into() };
    Ok(shared.gateway().ok_or_else(not_serving)?.session(caller(shared, parts)?))
}

fn role(shared: &Shared, parts: &Parts, caller: &Authenticated) -> Role {
    let security = &shared.admission.security;
    let may_use_messages = if caller.is_signed_in {
        // Anyone may have an account at the provider, so signing in grants only what a policy says.
        security.access().is_limited()
    } else {
        security.authenticates()
    };
    if is_admin(shared, parts, caller) {
        Role::Admin
    } else if may_use_messages || security.is_api_open() && check_host(security, parts).is_ok() {
        Role::Client
    } else {
        Role::ViewOnly
    }
}

/// Requires the content type of JSON or of a file in a request that may change something. A web page can send a simple
/// request without a CORS preflight, but not one with these types. Other callers may leave the header out, as generated
/// clients do for an operation without a body.
pub(super) fn require_content_type(parts: &Parts) -> Result<(), Denied> {
    let is_accepted = match parts.headers.get(header::CONTENT_TYPE) {
        Some(kind) => {
            let kind = kind.to_str().unwrap_or_default().trim_start().to_ascii_lowercase();
            kind.starts_with("application/json") || kind == "application/octet-stream"
        }
        None => !may_be_from_foreign_page(parts),
    };
    if parts.method.is_safe() || is_accepted {
        return Ok(());
    }

    let message =
        "invalid request, the content type must be application/json, or application/octet-stream for a file".to_owned();
    Err(Denied { status: StatusCode::BAD_REQUEST, message })
}

/// A browser adds `Origin` to every request that may change something, and a page can neither set nor remove that header
/// or `Sec-Fetch-Site`. Old browsers omit both for a form, but a form always has a content type.
fn may_be_from_foreign_page(parts: &Parts) -> bool {
    match parts.headers.get("sec-fetch-site") {
        Some(site) => site.as_bytes() != b"same-origin",
        None => parts.headers.contains_key(header::ORIGIN),
    }
}

/// Requires an admin: a caller in `api.admins` or, if the broker does not authenticate, a local caller.
pub(super) fn require_admin(shared: &Shared, parts: &Parts) -> Result<(), Denied> {
    require(shared, parts, "", |_| false)
}

/// Requires an admin, or a client that the policy allows to send commands to `cluster` by that very name.
pub(super) fn require_cluster_right(shared: &Shared, parts: &Parts) -> Result<(), Denied> {
    let alternative = ", or a policy rule that allows commands on the channel `cluster` by name";
    require(shared, parts, alternative, |caller| {
        let access = shared.admission.security.access_of(caller);
        let client = caller.client.as_deref();
        client.is_some_and(|client| access.allows_by_name(client, Kind::Commands, CLUSTER_CHANNEL, Action::Write))
    })
}

/// Requires an admin, or a client that may send commands to `bindings.NAME`. A local caller whose credentials name no
/// client could claim any name, so it is allowed too.
pub(super) fn require_binding_right(shared: &Shared, parts: &Parts, binding: &str) -> Result<(), Denied> {
    let alternative = format!(", or permission to send commands to the channel `bindings.{binding}`");
    require(shared, parts, &alternative, |caller| has_binding_right(shared, parts, caller, binding))
}

/// Returns a function that tells whether [`require_binding_right`] would accept the caller, and logs no denial.
pub(super) fn binding_rights<'a>(shared: &'a Shared, parts: &'a Parts) -> impl Fn(&str) -> bool + 'a {
    let caller = authenticate(shared, parts).ok();
    move |binding| {
        caller.as_ref().is_some_and(|it| is_admin(shared, parts, it) || has_binding_right(shared, parts, it, binding))
    }
}

fn has_binding_right(shared: &Shared, parts: &Parts, caller: &Authenticated, binding: &str) -> bool {
    let security = &shared.admission.security;
    let channel = format!("bindings.{binding}");
    match &caller.client {
        Some(_) if caller.is_signed_in && !security.access().is_limited() => false,
        Some(client) => security.access_of(caller).allows(client, Kind::Commands, &channel, Action::Write),
        None => is_local(shared, parts),
    }
}

/// Requires an admin, or a caller that `is_allowed` accepts and that `alternative` describes.
fn require(
    shared: &Shared,
    parts: &Parts,
    alternative: &str,
    is_allowed: impl FnOnce(&Authenticated) -> bool,
) -> Result<(), Denied> {
    require_content_type(parts)?;
    let caller = authenticate(shared, parts)?;
    if is_admin(shared, parts, &caller) || is_allowed(&caller) {
        return Ok(());
    }
    let security = &shared.admission.security;
    let message = match check_host(security, parts) {
        Err(foreign) if !caller.is_signed_in => format!("forbidden: {foreign}"),
        _ if caller.is_signed_in || security.identifies_callers() => {
            format!("forbidden: this request needs a client or group in `api.admins`{alternative}")
        }
        _ => "forbidden: without authentication, this request must come from localhost and not through a proxy".into(),
    };
    let client = caller.client.as_deref().unwrap_or_default();
    let path = parts.uri.path();
    if let Some(denials) = shared.denials.admit(shared.admission.runtime.clock.now(), &(client, path)) {
        tracing::warn!(client, path, right = "admin", denials, "access denied");
    }
    Err(Denied { status: StatusCode::FORBIDDEN, message })
}

/// Returns which channels and bindings the caller may see.
pub(super) fn viewer(shared: &Shared, parts: &Parts) -> Viewer {
    let caller = authenticate(shared, parts).ok().filter(|_| check_users_are_current(shared, parts).is_ok());
    let Some(caller) = caller else {
        // The credentials have expired, or may have been revoked.
        return Viewer { access: Access::with_policy(Policy::deny_all()), is_view_only: true, ..Viewer::default() };
    };
    if is_admin(shared, parts, &caller) {
        return Viewer::default();
    }

    Viewer {
        is_view_only: role(shared, parts, &caller) == Role::ViewOnly,
        access: shared.admission.security.access_of(&caller),
        client: caller.client.unwrap_or_default(),
        gateway: shared.gateway(),
    }
}

fn peer(parts: &Parts) -> ConnectionInfo {
    parts.extensions.get::<ConnectionInfo>().cloned().unwrap_or_default()
}

fn is_from_admin_socket(parts: &Parts) -> bool {
    parts.extensions.get::<FromAdminSocket>().is_some()
}

fn authenticate(shared: &Shared, parts: &Parts) -> Result<Authenticated, Rejection> {
    if is_from_admin_socket(parts) {
        return Ok(Authenticated { client: Some(SOCKET_CLIENT.into()), ..Authenticated::default() });
    }

    shared.admission.security.authenticate_operator(&credentials(&parts.headers), &peer(parts))
}

fn is_admin(shared: &Shared, parts: &Parts, caller: &Authenticated) -> bool {
    let security = &shared.admission.security;
    if is_from_admin_socket(parts) {
        true
    } else if caller.is_signed_in || security.identifies_callers() {
        security.is_listed_admin(caller)
    } else {
        is_local(shared, parts)
    }
}

/// Returns whether a request comes from this machine, and neither through a proxy nor from a foreign web page.
fn is_local(shared: &Shared, parts: &Parts) -> bool {
    peer(parts).address.is_some_and(|address| address.to_canonical().is_loopback())
        && !FORWARDING_HEADERS.iter().any(|name| parts.headers.contains_key(*name))
        && check_host(&shared.admission.security, parts).is_ok()
}
