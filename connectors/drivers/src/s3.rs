//! A client for S3 and S3-compatible services.

use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use kubemq_connectors::Failure;
use reqwest::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, LOCATION};
use reqwest::{Client, StatusCode, Url};
use rusty_s3::actions::{ListObjectsV2, ListObjectsV2Response, PutObject};
use rusty_s3::{Bucket, Credentials, Method, S3Action, UrlStyle, signing};

use crate::cloud::aws;
use crate::http;
use crate::http::Reply;

/// How long a presigned URL is valid.
const SIGNATURE_TTL: Duration = Duration::from_secs(300);
/// Maximum size of a response other than an object. It allows for a listing of a thousand keys of a thousand characters
/// each.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// Error codes that go away once the credentials, the clock or the network are fixed.
const TRANSIENT_ERROR_CODES: &[&str] = &[
    "RequestTimeout",
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "InvalidToken",
    "RequestTimeTooSkewed",
];

/// An S3 service and the credentials for it.
pub(crate) struct S3 {
    client: Client,
    endpoint: Url,
    style: UrlStyle,
    region: String,
    credentials: aws::Credentials,
    /// Whether the binding names the bucket, so that no message is at fault if it is missing.
    pub(crate) has_fixed_bucket: bool,
}

/// A response from the service.
pub(crate) struct S3Response {
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl S3Response {
    /// Returns the object's ETag without its quotes.
    pub(crate) fn etag(&self) -> String {
        self.text(ETAG).trim_matches('"').to_owned()
    }

    /// Returns the location of a newly created bucket.
    pub(crate) fn location(&self) -> String {
        self.text(LOCATION)
    }

    fn text(&self, name: HeaderName) -> String {
        self.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).unwrap_or_default()
    }
}

impl S3 {
    /// `endpoint` is the service's full URL, or `None` for Amazon's endpoint in the region.
    pub(crate) fn new(
        endpoint: Option<&str>,
        region: &str,
        credentials: aws::Credentials,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        // Amazon wants virtual-hosted URLs, which few other services support.
        let style = if endpoint.is_some() { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let amazon = format!("https://s3.{region}.amazonaws.com");
        let endpoint = endpoint.unwrap_or(&amazon);
        let url = Url::parse(endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
        let endpoint = url.ok_or_else(|| Failure::permanent("`endpoint` or `region` does not form a valid URL"))?;
        let client = http::build(http::client(timeout))?;
        Ok(Self { client, endpoint, style, region: region.to_owned(), credentials, has_fixed_bucket: false })
    }

    /// Returns a bucket by name.
    ///
    /// # Errors
    ///
    /// A permanent failure if the name is not a valid bucket name.
    pub(crate) fn bucket(&self, name: &str) -> Result<Bucket, Failure> {
        let is_name = |name: &str| {
            name.len() >= 3
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
                && !name.contains("..")
        };
        // Wildcard certificates cover only one label, so a name with dots needs path-style URLs.
        let style = if name.contains('.') { UrlStyle::Path } else { self.style };
        let bucket =
            is_name(name).then(|| Bucket::new(self.endpoint.clone(), style, name.to_owned(), self.region.clone()));
        bucket
            .and_then(Result::ok)
            .ok_or_else(|| Failure::permanent(format_args!("`{name}` is not a valid bucket name")))
    }

    async fn credentials(&self) -> Result<Credentials, Failure> {
        let current = self.credentials.get().await?;
        Ok(match current.session_token {
            Some(token) => Credentials::new_with_token(current.access_key_id, current.secret_access_key, token),
            None => Credentials::new(current.access_key_id, current.secret_access_key),
        })
    }

    fn list_buckets_url(&self, credentials: &Credentials) -> Url {
        signing::sign(
            &Timestamp::now(),
            Method::Get,
            self.endpoint.clone(),
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            &self.region,
            SIGNATURE_TTL.as_secs(),
            std::iter::empty(),
            std::iter::empty(),
        )
    }

    /// Checks that the service accepts the credentials, and has the bucket if one is given. The credentials need not
    /// permit a listing.
    pub(crate) async fn probe(&self, bucket: Option<&Bucket>) -> Result<(), Failure> {
        let credentials = self.credentials().await?;
        let url = bucket.map_or_else(
            || self.list_buckets_url(&credentials),
            |bucket| {
                let mut action = bucket.list_objects_v2(Some(&credentials));
                action.with_max_keys(1);
                action.sign(SIGNATURE_TTL)
            },
        );
        let response = self.client.get(url).send().await.map_err(http::transport_failure)?;
        let reply = Reply::read(response, MAX_RESPONSE_BYTES).await?;
        if element(&text_of(&reply), "Code") == "AccessDenied" { Ok(()) } else { self.check(&reply) }
    }

    pub(crate) async fn buckets(&self) -> Result<Vec<(String, String)>, Failure> {
        let url = self.list_buckets_url(&self.credentials().await?);
        let response = self.call(Method::Get, url, HeaderMap::new(), Bytes::new(), None).await?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        let buckets = text.split("<Bucket>").skip(1);
        Ok(buckets
            .map(|bucket| (element(bucket, "Name").to_owned(), element(bucket, "CreationDate").to_owned()))
            .collect())
    }

    /// Creates a bucket in this region.
    pub(crate) async fn create(&self, bucket: &Bucket) -> Result<S3Response, Failure> {
        let credentials = self.credentials().await?;
        let action = bucket.create_bucket(&credentials);
        let body = action.body();
        self.send_action(&action, body.into()).await
    }

    pub(crate) async fn delete_bucket(&self, bucket: &Bucket) -> Result<S3Response, Failure> {
        let credentials = self.credentials().await?;
        self.send_action(&bucket.delete_bucket(&credentials), Bytes::new()).await
    }

    pub(crate) async fn exists(&self, bucket: &Bucket) -> Result<bool, Failure> {
        let credentials = self.credentials().await?;
        let url = bucket.head_bucket(Some(&credentials)).sign(SIGNATURE_TTL);
        let response = self.client.head(url).send().await.map_err(http::transport_failure)?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(false),
            // A HEAD response has no body that gives the reason.
            StatusCode::FORBIDDEN => Err(Failure::unavailable("the service denied access to the bucket")),
            status => http::check(status, response.headers(), b"", false).map(|()| true),
        }
    }

    /// Lists up to a thousand objects, continuing from `token`.
    pub(crate) async fn list(
        &self,
        bucket: &Bucket,
        prefix: &str,
        token: Option<&str>,
    ) -> Result<ListObjectsV2Response, Failure> {
        let credentials = self.credentials().await?;
        let mut action = bucket.list_objects_v2(Some(&credentials));
        if !prefix.is_empty() {
            action.with_prefix(prefix);
        }
        if let Some(token) = token {
            action.with_continuation_token(token);
        }
        let response = self.send_action(&action, Bytes::new()).await?;
        let read = std::str::from_utf8(&response.body).ok().and_then(|text| ListObjectsV2::parse_response(text).ok());
        read.ok_or_else(|| Failure::unavailable("the service's response is not a valid object listing"))
    }

    /// Returns an object, or fails if it exceeds the size limit.
    pub(crate) async fn get(&self, bucket: &Bucket, key: &str, max_bytes: usize) -> Result<S3Response, Failure> {
        let credentials = self.credentials().await?;
        let url = bucket.get_object(Some(&credentials), validate_key(key)?).sign(SIGNATURE_TTL);
        self.call(Method::Get, url, HeaderMap::new(), Bytes::new(), Some(max_bytes)).await
    }

    /// Returns an object's ETag.
    pub(crate) async fn etag(&self, bucket: &Bucket, key: &str) -> Result<String, Failure> {
        let credentials = self.credentials().await?;
        Ok(self.send_action(&bucket.head_object(Some(&credentials), validate_key(key)?), Bytes::new()).await?.etag())
    }

    pub(crate) async fn put(&self, bucket: &Bucket, key: &str, data: Bytes) -> Result<S3Response, Failure> {
        let credentials = self.credentials().await?;
        self.send_action(&bucket.put_object(Some(&credentials), validate_key(key)?), data).await
    }

    /// Copies an object. `source` is the URL-encoded `BUCKET/KEY`.
    pub(crate) async fn copy(&self, bucket: &Bucket, key: &str, source: &str) -> Result<S3Response, Failure> {
        let credentials = self.credentials().await?;
        let mut action = PutObject::new(bucket, Some(&credentials), validate_key(key)?);
        action.headers_mut().insert("x-amz-copy-source", source);
        let url = action.sign(SIGNATURE_TTL);
        let mut headers = HeaderMap::new();
        http::add(&mut headers, [("x-amz-copy-source", source)])?;
        let response = self.call(Method::Put, url, headers, Bytes::new(), None).await?;
        // A copy that fails late reports the error in the body of a success response.
        let text = String::from_utf8_lossy(&response.body);
        if text.contains("<Error>") {
            return Err(Failure::unavailable(error_message(&text)));
        }
        Ok(response)
    }

    /// Deletes an object. A missing object is not an error.
    pub(crate) async fn delete(&self, bucket: &Bucket, key: &str) -> Result<(), Failure> {
        let credentials = self.credentials().await?;
        self.send_action(&bucket.delete_object(Some(&credentials), validate_key(key)?), Bytes::new()).await.map(drop)
    }

    async fn send_action<'a, A: S3Action<'a>>(&self, action: &A, body: Bytes) -> Result<S3Response, Failure> {
        self.call(A::METHOD, action.sign(SIGNATURE_TTL), HeaderMap::new(), body, None).await
    }

    /// Makes a call. If `max_object_bytes` is given it reads an object, which stays exactly as it was stored.
    async fn call(
        &self,
        method: Method,
        url: Url,
        mut headers: HeaderMap,
        body: Bytes,
        max_object_bytes: Option<usize>,
    ) -> Result<S3Response, Failure> {
        if !body.is_empty() {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        }
        let method = reqwest::Method::from_bytes(method.to_str().as_bytes()).map_err(Failure::permanent)?;
        let call = http::request(&self.client, method, url, headers, body);
        let response = call.send().await.map_err(http::transport_failure)?;
        let max_object_bytes = max_object_bytes.filter(|_| response.status().is_success());
        let reply = match max_object_bytes {
            Some(max_bytes) => {
                let (status, headers) = (response.status(), response.headers().clone());
                Reply { status, headers, body: http::read(response, max_bytes).await? }
            }
            None => Reply::read(response, MAX_RESPONSE_BYTES).await?,
        };
        self.check(&reply)?;
        let max_bytes = max_object_bytes.unwrap_or(MAX_RESPONSE_BYTES);
        let body = reply
            .body
            .ok_or_else(|| Failure::permanent(format_args!("the response is larger than {max_bytes} bytes")))?;
        Ok(S3Response { headers: reply.headers, body })
    }

    fn check(&self, reply: &Reply) -> Result<(), Failure> {
        if reply.status.is_success() {
            return Ok(());
        }
        let text = text_of(reply);
        // These codes come with a client error status, but the request is not at fault.
        match element(&text, "Code") {
            code if TRANSIENT_ERROR_CODES.contains(&code) => Err(Failure::unavailable(error_message(&text))),
            "NoSuchBucket" | "PermanentRedirect" if self.has_fixed_bucket => {
                Err(Failure::unavailable(error_message(&text)))
            }
            // A policy may deny only some keys.
            "AccessDenied" if self.has_fixed_bucket => Err(Failure::ambiguous(error_message(&text))),
            code => {
                http::check(reply.status, &reply.headers, error_message(&text).as_bytes(), false).map_err(|failure| {
                    // Any other code, such as `NoSuchKey`, is about what the request named.
                    let is_about_request =
                        !code.is_empty() && failure.is_ambiguous() && !reply.status.is_server_error();
                    if is_about_request { Failure::retryable(failure) } else { failure }
                })
            }
        }
    }
}

fn text_of(reply: &Reply) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(reply.body.as_deref().unwrap_or_default())
}

/// Rejects keys that cannot be part of a URL, because they would refer to the bucket itself or to another object.
fn validate_key(key: &str) -> Result<&str, Failure> {
    if key.is_empty() || key.split('/').any(|name| matches!(name, "." | "..")) {
        return Err(Failure::permanent(format_args!(
            "`{key}` is not a valid object key: it is empty or has a `.` or `..` segment"
        )));
    }
    Ok(key)
}

/// Formats a response's error as Amazon's own tools do.
fn error_message(text: &str) -> String {
    match element(text, "Code") {
        "" => String::new(),
        code => format!("{code}: {}", element(text, "Message")),
    }
}

/// Returns the text of the first element with this name. Codes, dates and bucket names contain nothing that XML
/// escapes.
fn element<'a>(text: &'a str, name: &str) -> &'a str {
    let after = text.split_once(&format!("<{name}>")).map_or("", |(_, after)| after);
    after.split_once(&format!("</{name}>")).map_or("", |(inner, _)| inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s3() -> S3 {
        S3::new(Some("http://127.0.0.1:1/"), "eu-west-1", aws::Credentials::fixed("a", "b", None), SIGNATURE_TTL)
            .unwrap()
    }

    #[test]
    fn names_cannot_escape_their_bucket() {
        for invalid in ["", "ab", "../other", "a/b", "a..b", "bucket?x"] {
            assert!(s3().bucket(invalid).is_err(), "{invalid}");
        }
        assert_eq!(s3().bucket("orders").unwrap().base_url().as_str(), "http://127.0.0.1:1/orders/");
        for invalid in ["", "..", "a/../b", "./a"] {
            assert!(validate_key(invalid).is_err(), "{invalid}");
        }
        assert!(validate_key("a/b..c/.d").is_ok());
        assert_eq!(s3().bucket("orders").unwrap().object_url("..\n/\\?#").path(), "/orders/..%0A/%5C%3F%23");
    }

    #[test]
    fn error_message_quotes_the_service() {
        let text = "<?xml version=\"1.0\"?><Error><Code>NoSuchKey</Code><Message>It is not there.</Message></Error>";
        assert_eq!(error_message(text), "NoSuchKey: It is not there.");
        assert_eq!(error_message("<html>"), "");
    }
}
