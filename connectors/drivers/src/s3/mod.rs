//! A client for S3 and S3-compatible services.

pub(crate) mod attributes;
mod errors;
pub(crate) mod minio;
mod objects;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use kubemq_connectors::{Failure, Field, Values};
use percent_encoding::percent_decode_str;
use reqwest::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, LOCATION};
use reqwest::{Client, Method, StatusCode, Url};

use self::attributes::Attributes;
use self::errors::{element, error_message};
use crate::cloud::aws::credentials;
use crate::cloud::cause::{Cause, Scope};
use crate::cloud::uploads::Uploads;
use crate::cloud::{self, aws, xml};
use crate::http::{self, Reply, percent_encode, percent_encode_path};

/// Maximum size of a response other than an object. It allows for a listing of a thousand keys of a thousand characters
/// each.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// Returns the settings that [`S3::amazon`] reads, with this description of the region.
pub(crate) const fn amazon_fields(region: &'static str) -> [Field; 9] {
    [
        credentials::KEY,
        credentials::SECRET,
        Field { about: region, ..aws::REGION },
        credentials::TOKEN,
        credentials::PROFILE,
        credentials::ROLE,
        credentials::EXTERNAL_ID,
        credentials::STS_ENDPOINT,
        Field::text("endpoint", "the full URL of an S3-compatible service to use instead of Amazon's")
            .example("http://localhost:8333"),
    ]
}

/// An S3 service and the credentials for it.
pub(crate) struct S3 {
    client: Client,
    endpoint: Url,
    /// Whether a bucket is named in the host instead of the path. Amazon wants that, and few other services support it.
    uses_virtual_hosts: bool,
    signer: aws::Signer,
    pub(crate) scope: Scope,
    pub(crate) attributes: Attributes,
    /// Whether the service has demanded a checksum for an upload. Not every compatible service accepts one.
    needs_checksum: AtomicBool,
    uploads: Uploads,
}

/// A bucket with a valid name.
pub(crate) struct Bucket {
    pub(crate) name: String,
    /// Its path ends with a slash.
    url: Url,
}

impl Bucket {
    /// Returns the URL of an object.
    ///
    /// # Errors
    ///
    /// A permanent failure if the URL would refer to the bucket itself or to another object.
    pub(crate) fn object_url(&self, key: &str) -> Result<Url, Failure> {
        if key.is_empty() || key.split('/').any(|name| matches!(name, "." | "..")) {
            return Err(Failure::permanent(format_args!(
                "`{key}` is not a valid object key: it is empty or has a `.` or `..` segment"
            )));
        }
        let mut url = self.url.clone();
        url.set_path(&format!("{}{}", self.url.path(), percent_encode_path(key)));
        Ok(url)
    }

    /// Returns the URL of a listing. Parameters without a value are omitted.
    fn listing_url(&self, parameters: &[(&str, &str)]) -> Url {
        let mut query = "list-type=2&encoding-type=url".to_owned();
        for (name, value) in parameters.iter().filter(|(_, value)| !value.is_empty()) {
            query.push_str(&format!("&{name}={}", percent_encode(value)));
        }
        let mut url = self.url.clone();
        url.set_query(Some(&query));
        url
    }
}

/// A page of a bucket's objects.
pub(crate) struct Listing {
    pub(crate) objects: Vec<Object>,
    /// The token for the next page, unless this is the last.
    pub(crate) next_token: Option<String>,
}

/// An object in a listing.
pub(crate) struct Object {
    pub(crate) key: String,
    /// With its quotes.
    pub(crate) etag: Option<String>,
    pub(crate) last_modified: Option<String>,
    pub(crate) size: Option<u64>,
    pub(crate) storage_class: Option<String>,
}

impl Listing {
    fn parse(document: &[u8]) -> Option<Self> {
        let root = xml::parse(document).ok().filter(|root| root.name == "ListBucketResult")?;
        let token = root.child_text("NextContinuationToken").filter(|token| !token.is_empty());
        let next_token = match root.child_text("IsTruncated") {
            // Following the token of a complete listing would start it again.
            Some("false" | "0") => None,
            Some(_) => Some(token?),
            None => token,
        };
        let is_encoded = root.child_text("EncodingType") == Some("url");
        let object = |element: &xml::Element| {
            let text = |name| element.child_text(name).map(str::to_owned);
            let key = text("Key")?;
            Some(Object {
                key: if is_encoded { decode_key(&key).unwrap_or(key) } else { key },
                etag: text("ETag"),
                last_modified: text("LastModified"),
                size: element.child_text("Size").map(str::parse).transpose().ok()?,
                storage_class: text("StorageClass"),
            })
        };
        let objects = root.children("Contents").map(object).collect::<Option<_>>()?;
        Some(Self { objects, next_token: next_token.map(str::to_owned) })
    }
}

/// Amazon and MinIO encode a key as in a form, where `+` is a space.
fn decode_key(key: &str) -> Option<String> {
    percent_decode_str(&key.replace('+', " ")).decode_utf8().ok().map(String::from)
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
    fn new(
        endpoint: Option<&str>,
        region: &str,
        credentials: aws::Credentials,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let uses_virtual_hosts = endpoint.is_none();
        let amazon = format!("https://{}", aws::partition::host("s3", region));
        let endpoint = endpoint.unwrap_or(&amazon);
        let url = Url::parse(endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
        let mut endpoint = url.ok_or_else(|| Failure::permanent("`endpoint` or `region` does not form a valid URL"))?;
        // The HTTP client would send a login in a header, which S3 rejects beside a signed query.
        endpoint.set_username("").and_then(|()| endpoint.set_password(None)).ok();
        endpoint.set_query(None);
        endpoint.set_fragment(None);
        let client = http::build(http::client(timeout))?;
        let signer = aws::Signer::for_s3(credentials, region);
        Ok(Self {
            client,
            endpoint,
            uses_virtual_hosts,
            signer,
            scope: Scope::Message,
            attributes: Attributes::default(),
            needs_checksum: AtomicBool::new(false),
            uploads: Uploads::default(),
        })
    }

    /// Creates a client for Amazon S3 from the settings.
    pub(crate) fn amazon(values: &Values) -> Result<Self, Failure> {
        let credentials = aws::Credentials::read(values, values.text("region"))?;
        Self::new(values.optional("endpoint"), values.text("region"), credentials, values.seconds("timeout_seconds"))
    }

    /// Returns a bucket by name.
    ///
    /// # Errors
    ///
    /// A permanent failure if the name is not a valid bucket name.
    pub(crate) fn bucket(&self, name: &str) -> Result<Bucket, Failure> {
        let invalid = || Failure::permanent(format_args!("`{name}` is not a valid bucket name"));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if name.len() < 3 || !name.bytes().all(is_allowed) || name.contains("..") {
            return Err(invalid());
        }
        let mut url = self.endpoint.clone();
        // Wildcard certificates cover only one label, so a name with dots needs path-style URLs.
        if self.uses_virtual_hosts && !name.contains('.') {
            let host = format!("{name}.{}", url.host_str().unwrap_or_default());
            // A host is converted to lower case, which would name another bucket.
            if url.set_host(Some(&host)).is_err() || url.host_str() != Some(&host) {
                return Err(invalid());
            }
        } else {
            let prefix = self.endpoint.path();
            url.set_path(&format!("{}/{name}/", prefix.strip_suffix('/').unwrap_or(prefix)));
        }
        Ok(Bucket { name: name.to_owned(), url })
    }

    /// Checks that the service accepts the credentials, and has the bucket if one is given. The credentials need not
    /// permit a listing.
    pub(crate) async fn probe(&self, bucket: Option<&Bucket>) -> Result<(), Failure> {
        let url = bucket.map_or_else(|| self.endpoint.clone(), |bucket| bucket.listing_url(&[("max-keys", "1")]));
        let response = self.send(Method::GET, url, HeaderMap::new(), Bytes::new()).await?;
        let reply = Reply::read(response, MAX_RESPONSE_BYTES).await?;
        let scope = if errors::code(&reply) == "NoSuchBucket" { self.scope } else { Scope::Probe };
        cloud::probed(errors::check(&reply, scope))
    }

    /// Returns the name and the creation time of each bucket.
    pub(crate) async fn buckets(&self) -> Result<Vec<(String, String)>, Failure> {
        let response = self.call(Method::GET, self.endpoint.clone(), Bytes::new()).await?;
        let text = String::from_utf8_lossy(&response.body);
        let buckets = text.split("<Bucket>").skip(1);
        Ok(buckets
            .map(|bucket| (element(bucket, "Name").to_owned(), element(bucket, "CreationDate").to_owned()))
            .collect())
    }

    /// Creates a bucket in this region.
    pub(crate) async fn create(&self, bucket: &Bucket) -> Result<S3Response, Failure> {
        let body = match self.signer.region() {
            // Amazon rejects the name of its default region.
            "us-east-1" => String::new(),
            region => format!(
                "<CreateBucketConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                 <LocationConstraint>{}</LocationConstraint></CreateBucketConfiguration>",
                quick_xml::escape::escape(region)
            ),
        };
        self.call(Method::PUT, bucket.url.clone(), body.into()).await
    }

    pub(crate) async fn delete_bucket(&self, bucket: &Bucket) -> Result<S3Response, Failure> {
        self.call(Method::DELETE, bucket.url.clone(), Bytes::new()).await
    }

    pub(crate) async fn exists(&self, bucket: &Bucket) -> Result<bool, Failure> {
        let response = self.send(Method::HEAD, bucket.url.clone(), HeaderMap::new(), Bytes::new()).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(false),
            // A HEAD response has no body that gives the reason.
            StatusCode::FORBIDDEN => {
                Err(Cause::Denied.failure(self.scope, "the service denied access to the bucket".to_owned()))
            }
            _ => self.read(response, None).await.map(|_| true),
        }
    }

    /// Lists up to a thousand objects, continuing from `token`.
    pub(crate) async fn list(&self, bucket: &Bucket, prefix: &str, token: Option<&str>) -> Result<Listing, Failure> {
        let url = bucket.listing_url(&[("prefix", prefix), ("continuation-token", token.unwrap_or_default())]);
        let response = self.call(Method::GET, url, Bytes::new()).await?;
        Listing::parse(&response.body)
            .ok_or_else(|| Failure::unavailable("the service's response is not a valid object listing"))
    }

    /// Returns an object, or fails if it exceeds the size limit.
    pub(crate) async fn get(&self, bucket: &Bucket, key: &str, max_bytes: usize) -> Result<S3Response, Failure> {
        let response = self.send(Method::GET, bucket.object_url(key)?, HeaderMap::new(), Bytes::new()).await?;
        self.read(response, Some(max_bytes)).await
    }

    /// Copies an object. `source` is the URL-encoded `BUCKET/KEY`.
    pub(crate) async fn copy(&self, bucket: &Bucket, key: &str, source: &str) -> Result<S3Response, Failure> {
        let url = bucket.object_url(key)?;
        let mut headers = self.attributes.copy.clone();
        http::add(&mut headers, [("x-amz-copy-source", source)])?;
        let response = self.send(Method::PUT, url, headers, Bytes::new()).await?;
        let response = self.read(response, None).await?;
        // A copy that fails late reports the error in the body of a success response.
        let text = String::from_utf8_lossy(&response.body);
        if text.contains("<Error>") {
            return Err(Failure::unavailable(error_message(&text)));
        }
        Ok(response)
    }

    /// Deletes an object. A missing object is not an error.
    pub(crate) async fn delete(&self, bucket: &Bucket, key: &str) -> Result<(), Failure> {
        self.call(Method::DELETE, bucket.object_url(key)?, Bytes::new()).await.map(drop)
    }

    async fn call(&self, method: Method, url: Url, body: Bytes) -> Result<S3Response, Failure> {
        let response = self.send(method, url, HeaderMap::new(), body).await?;
        self.read(response, None).await
    }

    /// Signs and sends a request.
    async fn send(
        &self,
        method: Method,
        url: Url,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<reqwest::Response, Failure> {
        let url = self.signer.presign(&method, url, &headers).await?;
        if !body.is_empty() {
            headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/octet-stream"));
        }
        http::request(&self.client, method, url, headers, body).send().await.map_err(http::transport_failure)
    }

    /// Reads and checks a response. With `max_object_bytes` it is an object, which stays exactly as it was stored.
    async fn read(&self, response: reqwest::Response, max_object_bytes: Option<usize>) -> Result<S3Response, Failure> {
        let max_object_bytes = max_object_bytes.filter(|_| response.status().is_success());
        let reply = match max_object_bytes {
            Some(max_bytes) => {
                let status = response.status();
                let headers = response.headers().clone();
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
        errors::check(reply, self.scope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s3() -> S3 {
        S3::new(
            Some("http://127.0.0.1:1/"),
            "eu-west-1",
            aws::Credentials::fixed("a", "b", None),
            Duration::from_secs(1),
        )
        .unwrap()
    }

    #[test]
    fn names_cannot_escape_their_bucket() {
        for invalid in ["", "ab", "../other", "a/b", "a..b", "bucket?x"] {
            assert!(s3().bucket(invalid).is_err(), "{invalid}");
        }
        let bucket = s3().bucket("orders").unwrap();
        assert_eq!(bucket.url.as_str(), "http://127.0.0.1:1/orders/");
        for invalid in ["", "..", "a/../b", "./a"] {
            assert!(bucket.object_url(invalid).is_err(), "{invalid}");
        }
        assert!(bucket.object_url("a/b..c/.d").is_ok());
        assert_eq!(bucket.object_url("..\n/\\?#").unwrap().path(), "/orders/..%0A/%5C%3F%23");
    }

    #[test]
    fn amazon_has_the_bucket_in_the_host_unless_it_has_dots() {
        let credentials = aws::Credentials::fixed("a", "b", None);
        let amazon = S3::new(None, "eu-west-1", credentials, Duration::from_secs(1)).unwrap();
        assert_eq!(amazon.bucket("orders").unwrap().url.as_str(), "https://orders.s3.eu-west-1.amazonaws.com/");
        assert_eq!(amazon.bucket("a.b").unwrap().url.as_str(), "https://s3.eu-west-1.amazonaws.com/a.b/");
        assert!(amazon.bucket("Orders").is_err());
        let china = S3::new(None, "cn-north-1", aws::Credentials::fixed("a", "b", None), Duration::from_secs(1));
        assert_eq!(
            china.unwrap().bucket("orders").unwrap().url.host_str(),
            Some("orders.s3.cn-north-1.amazonaws.com.cn")
        );
    }

    #[test]
    fn listings_are_decoded_and_never_end_early() {
        let parse =
            |content: &str| Listing::parse(format!("<ListBucketResult>{content}</ListBucketResult>").as_bytes());
        let contents = "<Contents><Key>a+b%2B</Key><ETag>&quot;e&quot;</ETag><Size>7</Size></Contents>\
                        <Contents><Key>c</Key></Contents>";
        let objects = parse(&format!("{contents}<EncodingType>url</EncodingType>")).unwrap().objects;
        assert_eq!(objects.iter().map(|object| object.key.as_str()).collect::<Vec<_>>(), ["a b+", "c"]);
        assert_eq!((objects[0].etag.as_deref(), objects[0].size), (Some("\"e\""), Some(7)));
        assert_eq!(parse(contents).unwrap().objects[0].key, "a+b%2B");

        let token = "<NextContinuationToken>t</NextContinuationToken>";
        assert_eq!(parse(&format!("<IsTruncated>true</IsTruncated>{token}")).unwrap().next_token.unwrap(), "t");
        assert_eq!(parse(&format!("<IsTruncated>false</IsTruncated>{token}")).unwrap().next_token, None);
        assert!(parse("<IsTruncated>true</IsTruncated>").is_none());
        assert!(Listing::parse(b"<html></html>").is_none());
    }
}
