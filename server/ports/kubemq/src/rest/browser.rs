//! Keeps foreign web pages away from REST and from the management port. See [`kubemq_listener::browser`].

use axum::http::request::Parts;
use kubemq_access::{ConnectionInfo, Security};
use kubemq_listener::browser::{self, ForeignHost};

/// A request may come from a foreign web page.
#[derive(Debug, thiserror::Error)]
pub enum BrowserError {
    /// Its `Host` is not one of this node.
    #[error(transparent)]
    Host(#[from] ForeignHost),
    /// Its `Origin` is not allowed.
    #[error("browser requests from this origin are not allowed")]
    Origin,
}

/// Checks a request's `Host`. With authentication any is accepted, because a foreign page has no credentials.
///
/// # Errors
///
/// [`ForeignHost`] if the host is not one of this node.
pub fn check_host(security: &Security, request: &Parts) -> Result<(), ForeignHost> {
    if security.authenticates() { Ok(()) } else { browser::check_host(request, security.hosts()) }
}

/// Rejects a request that may come from a foreign web page, unless its origin is one of `origins`.
///
/// # Errors
///
/// [`BrowserError`] names the header that is not accepted.
pub fn check_browser(security: &Security, request: &Parts, origins: &[String]) -> Result<(), BrowserError> {
    let is_loopback_port = request.extensions.get::<ConnectionInfo>().is_some_and(|peer| peer.is_loopback_port);
    match check_host(security, request) {
        Err(foreign) if is_loopback_port => Err(foreign.into()),
        host if browser::accepts_origin(request, origins, host.is_ok()) => Ok(()),
        _ => Err(BrowserError::Origin),
    }
}
