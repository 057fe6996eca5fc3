//! Finds a user's name and password in the headers of a call.

use std::borrow::Cow;

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::auth::security::authorization;

/// `NAME:PASSWORD`, as a caller sent it.
pub(in crate::auth) struct Credentials<'a> {
    text: Cow<'a, str>,
    colon: usize,
}

impl<'a> Credentials<'a> {
    /// Reads HTTP Basic, or a token with a colon, which no JWT has.
    pub(in crate::auth) fn from_headers(headers: &'a HeaderMap) -> Option<Self> {
        let value = authorization(headers)?.to_str().ok()?;
        let text: Cow<'a, str> = match value.split_once(' ') {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("Bearer") => token.into(),
            Some((scheme, encoded)) if scheme.eq_ignore_ascii_case("Basic") => {
                String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?.into()
            }
            _ => value.into(),
        };

        let colon = text.find(':')?;
        Some(Self { text, colon })
    }

    pub(in crate::auth) fn name(&self) -> &str {
        &self.text[..self.colon]
    }

    pub(super) fn password(&self) -> &str {
        &self.text[self.colon + 1..]
    }
}
