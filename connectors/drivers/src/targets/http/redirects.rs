//! Which redirects the `http` target follows. It must not end up at a login page, whose status 200 would confirm a
//! message that the service never saw.

use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{StatusCode, Url};

/// Maximum number of redirects that a call follows.
pub(super) const MAX_REDIRECTS: usize = 10;

/// What a call is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A sender fetches a resource, wherever it is.
    Fetch,
    /// It delivers a message in its URL and headers.
    Notify,
    /// It delivers a message in its body, which only 307 and 308 preserve.
    Send,
}

/// Returns the URL at which to repeat a call, if its response is a redirect that is safe to follow.
pub(super) fn next_url(purpose: Purpose, url: &Url, status: StatusCode, headers: &HeaderMap) -> Option<Url> {
    let next = url.join(headers.get(LOCATION)?.to_str().ok()?).ok()?;

    // Login gateways redirect temporarily, and to another path or query.
    let is_same_resource =
        next.path().trim_end_matches('/') == url.path().trim_end_matches('/') && next.query() == url.query();
    let is_followed = match (status.as_u16(), purpose) {
        (301..=303, Purpose::Send) => false,
        (301 | 308, _) | (302 | 303 | 307, Purpose::Fetch) => true,
        (302 | 303 | 307, _) => is_same_resource,
        _ => false,
    };

    is_followed.then_some(next)
}
