//! Translates the library's errors. A service's response may quote the request's key and token, so only its status and
//! its error code are passed on.

use std::error::Error;

use kubemq_storage::bucket::BucketError;
use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};
use reqwest::StatusCode;

/// Longer messages are cut.
const MESSAGE_CHARACTERS: usize = 200;

pub(crate) fn no_bucket() -> BucketError {
    BucketError::Unavailable("it does not exist; create it, or correct bucket.url and bucket.endpoint".to_owned())
}

/// Returns whether a range started after the end of its object.
pub(crate) fn is_beyond_end(error: &object_store::Error) -> bool {
    find::<RetryError>(error).and_then(RetryError::status) == Some(StatusCode::RANGE_NOT_SATISFIABLE)
}

pub(crate) fn translate(error: &object_store::Error, credentials: &[String]) -> BucketError {
    let response = find::<RetryError>(error);
    let code = response.and_then(RetryError::body).and_then(error_code);
    if matches!(code, Some("NoSuchBucket" | "ContainerNotFound")) {
        return no_bucket();
    }
    if matches!(error, object_store::Error::NotFound { .. }) {
        return BucketError::NotFound;
    }
    if find::<HttpError>(error).is_some_and(|error| error.kind() == HttpErrorKind::Timeout) {
        return BucketError::stalled();
    }

    let Some(status) = response.and_then(RetryError::status) else {
        let root_cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
        return BucketError::Unavailable(redact(root_cause, credentials));
    };

    let text = match code {
        Some(code) => redact(format!("status {}, {code}", status.as_u16()), credentials),
        None => format!("status {status}"),
    };
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => BucketError::Denied(text),
        _ if code == Some("AuthorizationHeaderMalformed") => {
            BucketError::Denied(format!("{text}; check bucket.region"))
        }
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
fn error_code(body: &str) -> Option<&str> {
    let code = body.split_once("<Code>")?.1.split_once("</Code>")?.0;
    code.bytes().all(|byte| byte.is_ascii_alphanumeric()).then_some(code)
}

fn redact(mut text: String, credentials: &[String]) -> String {
    for credential in credentials {
        text = text.replace(credential.as_str(), "***");
    }
    text.chars().take(MESSAGE_CHARACTERS).collect()
}
