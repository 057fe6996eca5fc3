//! Code shared by the kinds that call a cloud service: URLs, requests, credentials, operations and batches.

#![cfg_attr(not(feature = "full"), allow(dead_code, reason = "no single kind uses all of this module"))]

#[cfg(feature = "aws")]
pub(crate) mod aws;
#[cfg(feature = "azure")]
pub(crate) mod azure;
pub(crate) mod batch;
pub(crate) mod cause;
pub(crate) mod context;
#[cfg(feature = "azure")]
pub(crate) mod entra;
#[cfg(feature = "gcp")]
pub(crate) mod gcp;
pub(crate) mod lease;
pub(crate) mod operations;
pub(crate) mod uploads;
pub(crate) mod xml;

use axum::http::request::Parts;
use bytes::Bytes;
use kubemq_connectors::{Failure, FailureClass, Field, Message};
use reqsign::hash::hex_sha256;
use reqwest::header::HeaderMap;
use reqwest::{Client, Method, Request, StatusCode, Url};

use crate::http;

/// Maximum size of a response, which is the maximum size of a message.
pub(crate) const MAX_RESPONSE_BYTES: usize = 100 << 20;
/// How many characters of a service's error text a failure includes.
const MAX_ERROR_CHARACTERS: usize = 500;

pub(crate) const TIMEOUT: Field = Field::number("timeout_seconds", 1, 3600, "request timeout in seconds").default("30");

/// A service's response, exactly as it was sent.
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Parses a successful response. An empty one is an empty object.
    pub(crate) fn json(&self) -> Result<serde_json::Value, Failure> {
        let body = if self.body.trim_ascii().is_empty() { b"{}" } else { &self.body[..] };
        serde_json::from_slice(body).map_err(invalid_response)
    }
}

/// Sends a request and reads the response, whatever its status.
pub(crate) async fn send(client: &Client, request: Request) -> Result<Reply, Failure> {
    let response = client.execute(request).await.map_err(http::transport_failure)?;
    let status = response.status();
    let headers = response.headers().clone();
    let body = http::read(response, MAX_RESPONSE_BYTES).await?;
    Ok(Reply { status, headers, body: body.ok_or_else(|| Failure::permanent("the response is larger than 100 MiB"))? })
}

/// Builds a request. Its length is explicit, because Azure's signature covers it.
pub(crate) fn request(method: Method, url: Url, headers: &[(&str, &str)], body: Bytes) -> Result<Request, Failure> {
    let has_body = !body.is_empty() || matches!(method, Method::POST | Method::PUT);
    let mut request = Request::new(method, url);
    http::add(request.headers_mut(), headers.iter().copied())?;
    if has_body {
        request.headers_mut().insert(reqwest::header::CONTENT_LENGTH, body.len().into());
        *request.body_mut() = Some(body.into());
    }
    Ok(request)
}

/// Returns the parts of a request that a signer reads and changes.
fn parts(request: &Request) -> Result<Parts, Failure> {
    let (mut parts, ()) = axum::http::Request::new(()).into_parts();
    parts.uri = request.url().as_str().parse().map_err(|_| Failure::permanent("the URL is too long or invalid"))?;
    parts.method = request.method().clone();
    parts.headers = request.headers().clone();
    Ok(parts)
}

/// Parses the URL in the setting or request field `name`.
pub(crate) fn parse_url(name: &str, text: &str) -> Result<Url, Failure> {
    let is_valid = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.has_host()
            && url.username().is_empty()
            && url.password().is_none()
            && url.fragment().is_none()
    };
    let invalid = || Failure::permanent(format_args!("`{name}` is not a URL of the form https://HOST/PATH"));
    Url::parse(text).ok().filter(is_valid).ok_or_else(invalid)
}

/// Appends path segments and query parameters to a URL. Parameters without a value are omitted.
///
/// # Errors
///
/// A permanent failure if a segment would make the URL refer to something else.
pub(crate) fn join(base: &Url, segments: &[&str], query: &[(&str, &str)]) -> Result<Url, Failure> {
    let mut path = base.path().trim_end_matches('/').to_owned();
    for segment in segments {
        if matches!(*segment, "" | "." | "..") {
            return Err(Failure::permanent("a name, or a part of it between slashes, is empty, `.` or `..`"));
        }
        path = format!("{path}/{}", http::percent_encode(segment));
    }
    let pairs = query.iter().filter(|(_, value)| !value.is_empty());
    let query: Vec<String> = pairs.map(|(name, value)| format!("{name}={}", http::percent_encode(value))).collect();
    let mut url = base.clone();
    url.set_path(&path);
    url.set_query(Some(query.join("&").as_str()).filter(|query| !query.is_empty()));
    Ok(url)
}

/// Converts the failure of a source's own call. No message is at fault for it, and a permanent one would stop the binding
/// for good.
pub(crate) fn source_failure(failure: Failure) -> Failure {
    if failure.class() == FailureClass::Unavailable { failure } else { Failure::ambiguous(failure) }
}

/// Converts the result of a harmless call to that of a probe. The credentials need not permit that call.
pub(crate) fn probed<T>(result: Result<T, Failure>) -> Result<(), Failure> {
    result.err().filter(|failure| failure.class() == FailureClass::Unavailable).map_or(Ok(()), Err)
}

/// Returns 64 random hexadecimal digits.
pub(crate) fn random_id() -> Result<String, Failure> {
    let random = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    Ok(hex_sha256(&random.map_err(|_| Failure::unavailable("the system provides no random numbers"))?.expose()))
}

/// Returns 64 hexadecimal digits by which a service can drop duplicates. They are the same for each delivery of a
/// stored message or of an item with an id, and otherwise random. `purpose` separates several uses of one message.
pub(crate) fn stable_id(message: &Message, purpose: &str) -> Result<String, Failure> {
    identity(message, purpose).map_or_else(random_id, Ok)
}

/// Like [`stable_id`], but returns `None` instead of a random id.
pub(crate) fn identity(message: &Message, purpose: &str) -> Option<String> {
    let Message { channel, sequence, sent_at, id, body, output_number, .. } = message;
    // Only an item from an external source has no channel. The sender of a query may reuse its id for a new one.
    if *sequence == 0 && (id.is_empty() || !channel.is_empty()) {
        return None;
    }
    // Senders to another broker may reuse ids too.
    let content = if *sequence == 0 { hex_sha256(body) } else { String::new() };
    // A transform may give all of its outputs the same id.
    let output = if *output_number == 0 { String::new() } else { format!("#{output_number}") };
    Some(hex_sha256(format!("{channel} {sequence}{output} {sent_at} {content} {id} {purpose}").as_bytes()))
}

/// Shortens a service's error text.
pub(crate) fn excerpt(text: &str) -> String {
    text.trim().chars().take(MAX_ERROR_CHARACTERS).collect()
}

/// The failure for a success response that cannot be read. Something other than the service may have sent it.
pub(crate) fn invalid_response(reason: impl std::fmt::Display) -> Failure {
    Failure::unavailable(format_args!("the service's response is invalid: {reason}"))
}

/// Returns the text of a body, for a service that carries only the characters of XML.
pub(crate) fn xml_text<'a>(body: &'a [u8], service: &str) -> Result<&'a str, Failure> {
    let is_valid = |text: &&str| {
        text.chars().all(|character| matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..))
    };
    std::str::from_utf8(body).ok().filter(is_valid).ok_or_else(|| {
        Failure::permanent(format_args!(
            "{service} accepts only UTF-8 text without control characters; encode the body, for example as base64"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_with_the_same_id_are_not_duplicates() {
        let of = |output_number: usize| {
            identity(&Message { id: "a".into(), sequence: 7, output_number, ..Message::default() }, "").unwrap()
        };
        assert_ne!(of(1), of(2));
        assert_eq!(of(0), hex_sha256(b" 7 0  a "), "a message without a transform keeps its id");
    }

    #[test]
    fn names_never_become_syntax_of_a_url() {
        let base = parse_url("endpoint", "http://127.0.0.1:1/account/").unwrap();
        let url = join(&base, &["a/b?c#d\n", "%2e%2e"], &[("name", "a&b c"), ("unset", "")]).unwrap();
        assert_eq!(url.as_str(), "http://127.0.0.1:1/account/a%2Fb%3Fc%23d%0A/%252e%252e?name=a%26b%20c");
        for segment in ["", ".", ".."] {
            assert!(join(&base, &["a", segment], &[]).is_err(), "{segment}");
        }
        for invalid in ["localhost:1", "ftp://localhost", "https://user@localhost", "https://localhost/#a"] {
            assert!(parse_url("endpoint", invalid).is_err(), "{invalid}");
        }
    }
}
