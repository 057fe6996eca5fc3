//! What a caller of the management port may do.
//!
//! A handler calls one of the `require_` functions before it acts, and returns the error as its response.

use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::Response;
use kubemq_broker::Kind;
use kubemq_node::types::access::Action;
use kubemq_proto::strings::Rejection;

use super::{Shared, error_response};
use crate::admission::ConnectionInfo;
use crate::auth::Authenticated;
use crate::metrics::Viewer;

/// Headers that a proxy adds. A request that has one did not originate on this machine, whatever its address.
const FORWARDING_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];
/// The commands channel that stands for the right to change the cluster.
const CLUSTER_CHANNEL: &str = "cluster";

/// Requires an admin: a caller in `api.admins` or, if the broker does not authenticate, a local caller.
pub(super) fn require_admin(shared: &Shared, parts: &Parts) -> Result<(), Box<Response>> {
    require(shared, parts, "", |_| false)
}

/// Requires an admin, or a client that the policy allows to send commands to `cluster` by that very name.
pub(super) fn require_cluster_right(shared: &Shared, parts: &Parts) -> Result<(), Box<Response>> {
    let access = shared.admission.security.access();
    let alternative = ", or a policy rule that allows commands on the channel `cluster` by name";
    require(shared, parts, alternative, |caller| {
        let client = caller.client.as_deref();
        client.is_some_and(|client| access.allows_by_name(client, Kind::Commands, CLUSTER_CHANNEL, Action::Write))
    })
}

/// Requires an admin, or a client that may send commands to `bindings.NAME`. A local caller whose credentials name no
/// client could claim any name, so it is allowed too.
pub(super) fn require_binding_right(shared: &Shared, parts: &Parts, binding: &str) -> Result<(), Box<Response>> {
    let (access, channel) = (shared.admission.security.access(), format!("bindings.{binding}"));
    let alternative = format!(", or permission to send commands to the channel `{channel}`");
    require(shared, parts, &alternative, |caller| match &caller.client {
        Some(client) => access.allows(client, Kind::Commands, &channel, Action::Write),
        None => is_local(shared, parts),
    })
}

/// Requires an admin, or a caller that `is_allowed` accepts and that `alternative` describes.
fn require(
    shared: &Shared,
    parts: &Parts,
    alternative: &str,
    is_allowed: impl FnOnce(&Authenticated) -> bool,
) -> Result<(), Box<Response>> {
    let reject = |status, message: &str| Box::new(error_response(status, message));
    // A web page in a local browser can send a simple request without a CORS preflight, but not one with this content
    // type.
    let kind = parts.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    if !parts.method.is_safe() && !kind.trim_start().to_ascii_lowercase().starts_with("application/json") {
        return Err(reject(StatusCode::BAD_REQUEST, "invalid request, the content type must be application/json"));
    }
    let caller =
        authenticate(shared, parts).map_err(|rejection| reject(StatusCode::UNAUTHORIZED, &rejection.to_string()))?;
    if is_admin(shared, parts, &caller) || is_allowed(&caller) {
        return Ok(());
    }
    let security = &shared.admission.security;
    let message = match security.check_host(parts) {
        Err(foreign) => format!("forbidden: {foreign}"),
        Ok(()) if security.identifies_callers() => {
            format!("forbidden: this request needs a client or group in `api.admins`{alternative}")
        }
        Ok(()) => {
            "forbidden: without authentication, this request must come from localhost and not through a proxy".into()
        }
    };
    let (client, path) = (caller.client.as_deref().unwrap_or_default(), parts.uri.path());
    if let Some(denials) = shared.denials.admit(shared.admission.runtime.clock.now(), &(client, path)) {
        tracing::warn!(client, path, right = "admin", denials, "access denied");
    }
    Err(reject(StatusCode::FORBIDDEN, &message))
}

/// Returns which channels and bindings the caller may see.
pub(super) fn viewer(shared: &Shared, parts: &Parts) -> Viewer {
    let caller = authenticate(shared, parts).unwrap_or_default();
    if is_admin(shared, parts, &caller) {
        return Viewer::default();
    }
    Viewer { access: shared.admission.security.access().clone(), client: caller.client.unwrap_or_default() }
}

fn authenticate(shared: &Shared, parts: &Parts) -> Result<Authenticated, Rejection> {
    let peer = parts.extensions.get::<ConnectionInfo>().cloned().unwrap_or_default();
    shared.admission.security.authenticate(&parts.headers, &peer)
}

fn is_admin(shared: &Shared, parts: &Parts, caller: &Authenticated) -> bool {
    let security = &shared.admission.security;
    if security.identifies_callers() { security.is_listed_admin(caller) } else { is_local(shared, parts) }
}

/// Returns whether a request comes from this machine, and neither through a proxy nor from a foreign web page.
fn is_local(shared: &Shared, parts: &Parts) -> bool {
    let address = parts.extensions.get::<ConnectionInfo>().and_then(|peer| peer.address);
    address.is_some_and(|address| address.to_canonical().is_loopback())
        && !FORWARDING_HEADERS.iter().any(|name| parts.headers.contains_key(*name))
        && shared.admission.security.check_host(parts).is_ok()
}
