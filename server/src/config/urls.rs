//! The syntax of the URLs of the bucket and of the collector of traces.

use std::path::PathBuf;

use axum::http::Uri;

use super::key::Kind;

pub(super) const BUCKET_URL: Kind = Kind::Custom { values: "an s3://, gs://, az:// or file:// URL", parse: parse_url };
pub(super) const BUCKET_ENDPOINT: Kind = Kind::Custom { values: "an http:// or https:// URL", parse: parse_endpoint };

const URL_FORMS: &str =
    "the URL must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY";
/// URLs are logged and displayed.
const NO_CREDENTIALS: &str = "the URL must not contain a login or a query: use bucket.key and bucket.secret";

/// What a bucket's URL names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A directory, by its absolute path.
    Directory(PathBuf),
    /// A part of a bucket in a service.
    Cloud {
        /// `s3`, `gs` or `az`.
        scheme: String,
        /// The bucket or container.
        bucket: String,
        /// The prefix, without a `/` at either end.
        prefix: String,
    },
}

impl Location {
    /// No error quotes the URL, which may contain credentials.
    pub(super) fn parse(url: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = url.split_once("://").ok_or(URL_FORMS)?;
        let scheme = scheme.to_ascii_lowercase();
        match scheme.as_str() {
            "file" if rest.starts_with('/') => return Ok(Self::Directory(PathBuf::from(rest))),
            "file" => return Err("the URL must have an absolute path, and so three slashes: file:///mnt/kubemq"),
            "s3" | "gs" | "az" => {}
            _ => return Err(URL_FORMS),
        }
        if rest.contains(['@', '?']) {
            return Err(NO_CREDENTIALS);
        }

        let path = rest.trim_end_matches('/');
        if !path.split('/').all(is_plain_name) {
            return Err(
                "each name in the URL must consist of letters, digits and `-_.=`; a server's address belongs in \
                        bucket.endpoint",
            );
        }

        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        Ok(Self::Cloud { scheme, bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

pub(super) fn is_plain_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte))
}

fn parse_url(text: &str) -> Result<String, String> {
    if !text.is_empty() {
        Location::parse(text)?;
    }
    Ok(text.to_owned())
}

fn parse_endpoint(text: &str) -> Result<String, String> {
    if text.contains(['@', '?', '#']) {
        return Err(NO_CREDENTIALS.to_owned());
    }

    let has_scheme = text.starts_with("http://") || text.starts_with("https://");
    if text.is_empty() || has_scheme && text.parse::<Uri>().is_ok() && reqwest::Url::parse(text).is_ok() {
        return Ok(text.trim_end_matches('/').to_owned());
    }
    Err("must be an http:// or https:// URL, such as https://minio.example.com:9000".to_owned())
}

/// The address of a collector. OpenTelemetry and KubeMQ both allow it without a scheme.
pub(super) const COLLECTOR: Kind =
    Kind::Custom { values: "an http:// or https:// URL, or HOST:PORT", parse: parse_collector };

fn parse_collector(text: &str) -> Result<String, String> {
    if text.contains('@') {
        // Endpoints are logged and displayed.
        return Err("must not contain a login: put credentials into OTEL_EXPORTER_OTLP_HEADERS".to_owned());
    }
    let is_valid = |uri: Uri| {
        let has_host = uri.host().is_some_and(|host| !host.is_empty());
        has_host && uri.query().is_none() && matches!(uri.scheme_str(), Some("http" | "https"))
    };
    if text.is_empty() || with_scheme(text, true).parse::<Uri>().is_ok_and(is_valid) {
        return Ok(text.to_owned());
    }
    Err("is not the address of a collector, such as http://localhost:4318".to_owned())
}

pub(super) fn with_scheme(endpoint: &str, is_insecure: bool) -> String {
    match endpoint.split_once("://") {
        Some((scheme, rest)) => format!("{}://{rest}", scheme.to_ascii_lowercase()),
        None if is_insecure => format!("http://{endpoint}"),
        None => format!("https://{endpoint}"),
    }
}
