//! Translates the library's errors. A service's response may quote the request's key and token, so only its status and
//! its error code are passed on.

use std::error::Error;

use kubemq_storage::bucket::BucketError;
use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};
use reqwest::StatusCode;

/// Longer messages are cut.
const MESSAGE_CHARACTERS: usize = 200;
/// The codes with which Google, Azure and Cloudflare protect an object. S3's Object Lock keeps a version instead.
const RETENTION_CODES: &[&str] = &[
    "RetentionPolicyNotMet",
    "ObjectUnderActiveHold",
    "BlobImmutableDueToPolicy",
    "BlobImmutableDueToLegalHold",
    "ObjectLockedByBucketPolicy",
];

/// Why a bucket cannot be opened. No message contains credentials.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The URL names no service.
    #[error("there is no service for {0}://")]
    UnknownScheme(String),
    /// There is neither a secret nor a role.
    #[error("set bucket.secret or bucket.useRole")]
    NoCredentials,
    /// The secret is not what this describes.
    #[error("bucket.secret must be {0}")]
    InvalidSecret(&'static str),
    /// The library rejects the credentials of the environment.
    #[error("bucket.useRole is set, but the provider's variables or credential files are invalid")]
    InvalidRole,
    /// Google's credential file is for identity federation, but is incomplete or has another source of tokens.
    #[error(
        "the external_account in GOOGLE_APPLICATION_CREDENTIALS needs audience, subject_token_type, token_url, and a \
         credential_source with a file or a url; sources for AWS and executables are not supported"
    )]
    InvalidExternalAccount,
    /// The CA is malformed.
    #[error("bucket.caFile must hold certificates in PEM format")]
    InvalidCa,
    /// The system's certificates are unusable, for example.
    #[error("could not create an HTTP client: {0}")]
    Client(String),
}

pub(crate) fn no_bucket() -> BucketError {
    BucketError::Unavailable("it does not exist; create it, or correct bucket.url and bucket.endpoint".to_owned())
}

/// Returns whether a range started after the end of its object.
pub(crate) fn is_beyond_end(error: &object_store::Error) -> bool {
    find::<RetryError>(error).and_then(RetryError::status) == Some(StatusCode::RANGE_NOT_SATISFIABLE)
}

/// Returns whether an upload was rejected in the way in which a bucket with Object Lock demands a checksum.
pub(crate) fn may_need_checksum(error: &object_store::Error) -> bool {
    matches!(code_of(error), Some("InvalidRequest" | "MissingContentMD5"))
}

pub(crate) fn translate(error: &object_store::Error, credentials: &[String]) -> BucketError {
    if let Some(own) = find::<BucketError>(error) {
        return own.clone();
    }

    let code = code_of(error);
    if matches!(code, Some("NoSuchBucket" | "ContainerNotFound")) {
        return no_bucket();
    }
    if matches!(error, object_store::Error::NotFound { .. }) {
        return BucketError::NotFound;
    }
    if find::<HttpError>(error).is_some_and(|error| error.kind() == HttpErrorKind::Timeout) {
        return BucketError::stalled();
    }

    let Some(status) = find::<RetryError>(error).and_then(RetryError::status) else {
        let root_cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
        let advice = if root_cause.contains("UnknownIssuer") { "; for a private CA, set bucket.caFile" } else { "" };
        return BucketError::Unavailable(redact(root_cause, credentials) + advice);
    };

    let text = match code {
        Some(code) => redact(format!("status {}, {code}", status.as_u16()), credentials),
        None => format!("status {status}"),
    };
    match code {
        Some(code) if RETENTION_CODES.iter().any(|known| known.eq_ignore_ascii_case(code)) => {
            BucketError::Retained(text)
        }
        Some("AuthorizationHeaderMalformed") => BucketError::Denied(format!("{text}; check bucket.region")),
        Some("SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => {
            BucketError::Denied(format!("{text}; set bucket.virtualHosted"))
        }
        _ if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => BucketError::Denied(text),
        _ => BucketError::Unavailable(text),
    }
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    let first: &(dyn Error + 'static) = error;
    std::iter::successors(Some(first), |&error| error.source())
}

fn find<T: Error + 'static>(error: &object_store::Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref::<T>())
}

/// All three services respond with `<Error><Code>Word</Code>…`.
fn code_of(error: &object_store::Error) -> Option<&str> {
    let body = find::<RetryError>(error)?.body()?;
    let code = body.split_once("<Code>")?.1.split_once("</Code>")?.0;
    code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.').then_some(code)
}

fn redact(mut text: String, credentials: &[String]) -> String {
    for credential in credentials {
        text = text.replace(credential.as_str(), "***");
    }
    text.chars().take(MESSAGE_CHARACTERS).collect()
}
