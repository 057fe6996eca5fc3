//! The HTTP client code shared by the kinds that call a service over HTTP.

use std::io::Read as _;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use kubemq_connectors::{Failure, FailureClass};
use kubemq_listener::tls::crypto_provider;
use kubemq_runtime::chain;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{
    CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER,
};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, Method, RequestBuilder, StatusCode, Url};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of idle connections kept open to one host.
const MAX_IDLE_CONNECTIONS: usize = 64;
/// How long an idle connection is kept, and how often an HTTP/2 connection is pinged. Firewalls drop idle connections
/// without telling either end.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many bytes of a response body an error message includes.
const MAX_ERROR_BODY_BYTES: usize = 300;

/// Returns a builder for a client that has timeouts and does not follow redirects.
pub(crate) fn client(timeout: Duration) -> ClientBuilder {
    // The library uses the process-wide crypto provider. If one is already installed, it is the same one.
    crypto_provider().install_default().ok();

    let builder = with_system_roots(Client::builder());
    // Otherwise the kernel could deliver a request that has timed out, after the ones that have replaced it.
    #[cfg(target_os = "linux")]
    let builder = builder.tcp_user_timeout(IDLE_TIMEOUT.min(timeout));

    builder
        .timeout(timeout)
        .connect_timeout(CONNECT_TIMEOUT.min(timeout))
        .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
        .pool_idle_timeout(IDLE_TIMEOUT)
        .http2_keep_alive_interval(IDLE_TIMEOUT)
        .http2_keep_alive_timeout(CONNECT_TIMEOUT)
        .redirect(Policy::none())
        .referer(false)
        .user_agent("kubemq")
}

/// Keeps the library from reading the system's certificates for each client. Systems other than Linux verify
/// certificates themselves.
fn with_system_roots(builder: ClientBuilder) -> ClientBuilder {
    if !cfg!(target_os = "linux") {
        return builder;
    }

    let roots = crate::system_roots::certificates();
    builder.tls_certs_only(roots.iter().filter_map(|der| Certificate::from_der(der).ok()))
}

/// Builds the client. The error names the invalid setting.
pub(crate) fn build(builder: ClientBuilder) -> Result<Client, Failure> {
    builder.build().map_err(|error| Failure::permanent(chain(&error.without_url())))
}

/// Begins a call. An empty body gets an explicit length, which S3 and some gateways insist on.
pub(crate) fn request(
    client: &Client,
    method: Method,
    url: Url,
    mut headers: HeaderMap,
    body: Bytes,
) -> RequestBuilder {
    if body.is_empty() && matches!(method, Method::POST | Method::PUT | Method::PATCH) {
        headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    client.request(method, url).headers(headers).body(body)
}

/// Classifies a call that got no response. The URL is omitted because it may contain a password.
pub(crate) fn transport_failure(error: reqwest::Error) -> Failure {
    let is_invalid_request = error.is_builder();
    let is_unreachable = error.is_connect();
    let address = error.url().and_then(|url| Some(format!("{}:{}", url.host_str()?, url.port_or_known_default()?)));
    let text = chain(&error.without_url()).to_string();
    let text = address.map_or_else(|| text.clone(), |address| format!("{address}: {text}"));
    match (is_invalid_request, is_unreachable) {
        (true, _) => Failure::permanent(text),
        (_, true) => Failure::unavailable(text),
        // The service hung or crashed, perhaps over this request.
        _ => Failure::ambiguous(text),
    }
}

/// A service's response.
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// `None` if it exceeds the size limit.
    pub(crate) body: Option<Bytes>,
}

impl Reply {
    /// Reads a response, and decompresses it if it is gzip-encoded. The size limit applies before and after that.
    pub(crate) async fn read(response: reqwest::Response, max_bytes: usize) -> Result<Self, Failure> {
        let status = response.status();
        let mut headers = response.headers().clone();
        let mut body = read(response, max_bytes).await?;
        let encoding = headers.get(CONTENT_ENCODING).map(HeaderValue::as_bytes).unwrap_or_default();
        let is_gzip = encoding.eq_ignore_ascii_case(b"gzip") || encoding.eq_ignore_ascii_case(b"x-gzip");
        if let Some(packed) = body.clone().filter(|packed| is_gzip && !packed.is_empty()) {
            let unpacking = tokio::task::spawn_blocking(move || {
                let mut unpacked = Vec::new();
                let mut decoder = flate2::read::MultiGzDecoder::new(&packed[..]).take(max_bytes as u64 + 1);
                decoder.read_to_end(&mut unpacked).map(|_| unpacked)
            });
            // The service has done its work, so a corrupt body is passed on as it is instead of causing a retry.
            if let Ok(Ok(unpacked)) = unpacking.await {
                headers.remove(CONTENT_ENCODING);
                headers.remove(CONTENT_LENGTH);
                body = (unpacked.len() <= max_bytes).then(|| unpacked.into());
            }
        }
        Ok(Self { status, headers, body })
    }
}

/// Adds the delay in `Retry-After`, which is a number of seconds or a date, to an outage.
pub(crate) fn with_retry_after(failure: Failure, headers: &HeaderMap) -> Failure {
    let text = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()).unwrap_or_default().trim();
    let until = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    match text.parse().ok().map(Duration::from_secs).or_else(until) {
        Some(delay) if failure.class() == FailureClass::Unavailable => failure.with_retry_after(delay),
        _ => failure,
    }
}

/// Reads a response body as it was sent. Returns `None` if it exceeds the size limit.
///
/// # Errors
///
/// Fails as unavailable if the body ends prematurely.
pub(crate) async fn read(mut response: reqwest::Response, max_bytes: usize) -> Result<Option<Bytes>, Failure> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(transport_failure)? {
        if body.len() + chunk.len() > max_bytes {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body.freeze()))
}

/// Accepts a success status. If the sender reads the response, also accepts error statuses that are not transient.
///
/// # Errors
///
/// The failure that [`status_failure`] builds.
pub(crate) fn check(
    status: StatusCode,
    headers: &HeaderMap,
    body: &[u8],
    sender_reads_response: bool,
) -> Result<(), Failure> {
    let is_transient = status.is_server_error() || matches!(status.as_u16(), 408 | 425 | 429);
    if status.is_success() || sender_reads_response && !is_transient {
        Ok(())
    } else {
        Err(with_retry_after(status_failure(status, body), headers))
    }
}

/// Builds and classifies the failure for an error status and its body.
pub(crate) fn status_failure(status: StatusCode, body: &[u8]) -> Failure {
    let text = String::from_utf8_lossy(&body[..body.len().min(MAX_ERROR_BODY_BYTES)]);
    let text = match text.trim() {
        "" => format!("the service responded with {status}"),
        text => format!("the service responded with {status}: {text}"),
    };
    let failure = match status.as_u16() {
        500 | 501 | 505 => Failure::ambiguous(text),
        // Credentials can be fixed on the service's side, and until then no message is at fault.
        401 | 407 => Failure::setup(text),
        408 | 425 | 429 | 502.. => Failure::unavailable(text),
        // The request is invalid, and will be on every retry.
        400 | 406 | 411 | 413..=417 | 422 | 431 => Failure::permanent(text),
        // The request conflicts with the current state of its resource.
        409 | 412 | 423 | 424 => Failure::retryable(text),
        // A login gateway responds like this, and so does a service that has executed the request.
        300..=399 => Failure::ambiguous(text)
            .with_advice("a redirect is not a delivery: check the URL, and whether the service requires a login"),
        // A wrong permission, path or method may affect this request or all of them.
        _ => Failure::ambiguous(text),
    };
    // The service may be another binding whose command or query timed out.
    failure.detect_timeout()
}

/// Percent-encodes all characters except those that are safe anywhere in a URL.
pub(crate) fn percent_encode(text: &str) -> String {
    const UNSAFE: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, UNSAFE).to_string()
}

/// Like [`percent_encode`], but keeps the slashes.
#[cfg(feature = "aws")]
pub(crate) fn percent_encode_path(path: &str) -> String {
    path.split('/').map(percent_encode).collect::<Vec<_>>().join("/")
}

/// Adds name-value pairs to headers, replacing existing values.
///
/// # Errors
///
/// A permanent failure that names the header whose name or value is invalid.
pub(crate) fn add<'a>(
    headers: &mut HeaderMap,
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<(), Failure> {
    for (name, value) in pairs {
        let invalid = || {
            Failure::permanent(format_args!(
                "the header `{name}` cannot be sent: its name or value contains invalid characters"
            ))
        };
        let key = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        headers.insert(key, HeaderValue::from_str(value).map_err(|_| invalid())?);
    }
    Ok(())
}

/// Sets `Content-Type` from the body if the sender did not set it.
pub(crate) fn set_content_type(headers: &mut HeaderMap, body: &[u8]) {
    if !body.is_empty() && !headers.contains_key(CONTENT_TYPE) {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type(body)));
    }
}

/// Guesses the media type of a body.
pub(crate) fn content_type(body: &[u8]) -> &'static str {
    let body = kubemq_schema::json::source(body);
    let first_byte = body.iter().find(|byte| !byte.is_ascii_whitespace());
    if matches!(first_byte, Some(b'{' | b'[')) && serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok() {
        "application/json"
    } else if std::str::from_utf8(body).is_ok() {
        "text/plain; charset=utf-8"
    } else {
        "application/octet-stream"
    }
}

/// Returns a header name in canonical case, such as `Content-Type`, which is what consumers of the messages expect.
pub(crate) fn canonical_name(name: &HeaderName) -> String {
    let mut starts_word = true;
    let characters = name.as_str().chars().map(|character| {
        let converted = if starts_word { character.to_ascii_uppercase() } else { character };
        starts_word = character == '-';
        converted
    });
    characters.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_classified() {
        let class = |status| status_failure(StatusCode::from_u16(status).unwrap(), b"").class();
        assert_eq!([400, 413, 422].map(class), [FailureClass::Permanent; 3]);
        assert_eq!([409, 412].map(class), [FailureClass::Retryable; 2]);
        assert_eq!([401, 408, 429, 500, 502, 503, 504].map(class), [FailureClass::Unavailable; 7]);
        let message = status_failure(StatusCode::NOT_FOUND, b" no such order\n").to_string();
        assert_eq!(message, "the service responded with 404 Not Found: no such order");
    }

    #[test]
    fn status_that_every_message_may_get_is_ambiguous() {
        let is_ambiguous = |status| status_failure(StatusCode::from_u16(status).unwrap(), b"").is_ambiguous();
        assert_eq!([301, 302, 303, 307, 403, 404, 405, 410, 500, 501].map(is_ambiguous), [true; 10]);
        assert_eq!([400, 409, 429, 502, 503, 504].map(is_ambiguous), [false; 6]);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let delay = |text: &str| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_str(text).unwrap())]);
            check(StatusCode::TOO_MANY_REQUESTS, &headers, b"", false).unwrap_err().retry_after()
        };
        assert_eq!(delay("25"), Some(Duration::from_secs(25)));
        assert!(delay("Fri, 01 Jan 2100 00:00:00 GMT").is_some());
        assert_eq!([delay("Sun, 06 Nov 1994 08:49:37 GMT"), delay("soon"), delay("-1")], [None; 3]);
    }

    #[test]
    fn content_type_is_guessed_from_the_body() {
        assert_eq!(content_type(br#" {"a":1}"#), "application/json");
        assert_eq!(content_type(b"{a}"), "text/plain; charset=utf-8");
        assert_eq!(content_type(b"\xff"), "application/octet-stream");
    }

    #[test]
    fn header_with_a_line_break_is_rejected() {
        let mut headers = HeaderMap::new();
        add(&mut headers, [("X-Order", "5")]).unwrap();
        let invalid = add(&mut headers, [("X-Order", "5\r\nX-Admin: yes")]).unwrap_err();
        assert!(invalid.to_string().starts_with("the header `X-Order`"), "{invalid}");
        assert_eq!(canonical_name(&HeaderName::from_static("x-request-id")), "X-Request-Id");
    }
}
