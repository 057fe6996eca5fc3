//! Classifies the errors of S3 and MinIO by their codes.

use kubemq_connectors::Failure;

use crate::cloud::cause::{Cause, Scope};
use crate::http::{self, Reply};

const CODES: &[(Cause, &[&str])] = &[
    (
        Cause::Login,
        &[
            "ExpiredToken",
            "InvalidAccessKeyId",
            "InvalidSecurity",
            "InvalidToken",
            "RequestTimeTooSkewed",
            "SignatureDoesNotMatch",
            "TokenRefreshRequired",
        ],
    ),
    (Cause::Denied, &["AccessDenied"]),
    (Cause::MissingParent, &["AllAccessDisabled", "InvalidBucketName", "NoSuchBucket"]),
    (Cause::Setting("set `storage_class` to one that the service has"), &["InvalidStorageClass"]),
    (Cause::Setting("set `server_side_encryption` to what the service supports"), &["InvalidEncryptionAlgorithmError"]),
    (Cause::Setting("check the account"), &["AccountProblem", "InvalidPayer", "NotSignedUp"]),
    (
        Cause::Setting("set `region` to that of the bucket"),
        &[
            "AuthorizationHeaderMalformed",
            "AuthorizationQueryParametersError",
            "IllegalLocationConstraintException",
            "InvalidLocationConstraint",
            "InvalidRegion",
            "PermanentRedirect",
        ],
    ),
    (
        Cause::Busy,
        &[
            "BadDigest",
            "IncompleteBody",
            "QuotaExceeded",
            "RequestTimeout",
            "ServiceUnavailable",
            "SlowDown",
            "TemporaryRedirect",
            "TooManyBuckets",
            "XMinioAdminBucketQuotaExceeded",
            "XMinioStorageFull",
        ],
    ),
    (Cause::Locked, &["ConditionalRequestConflict", "OperationAborted"]),
    (Cause::Duplicate, &["BucketAlreadyExists", "BucketAlreadyOwnedByYou"]),
    (
        Cause::Conflict,
        &[
            "BucketNotEmpty",
            "ExistingObjectIsDirectory",
            "ExistingObjectIsFile",
            "InvalidBucketState",
            "InvalidObjectState",
            "NoSuchKey",
            "NoSuchVersion",
            "PreconditionFailed",
            "XMinioObjectExistsAsDirectory",
            "XMinioParentIsObject",
        ],
    ),
    (Cause::Parameter, &["InvalidArgument"]),
    (
        Cause::Invalid,
        &["EntityTooLarge", "InvalidURI", "KeyTooLongError", "XMinioInvalidObjectName", "XMinioInvalidResourceName"],
    ),
];

fn text_of(reply: &Reply) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(reply.body.as_deref().unwrap_or_default())
}

pub(super) fn code(reply: &Reply) -> String {
    element(&text_of(reply), "Code").to_owned()
}

pub(super) fn check(reply: &Reply, scope: Scope) -> Result<(), Failure> {
    if reply.status.is_success() {
        return Ok(());
    }
    let body = text_of(reply);
    let code = element(&body, "Code");
    let cause = match Cause::find(CODES, code) {
        // One bucket in another region says nothing about those that other requests name.
        Some(Cause::Setting(_)) if scope == Scope::Message && code == "PermanentRedirect" => Cause::Missing,
        Some(cause) => cause,
        None if code == "KMS.ThrottlingException" => Cause::Busy,
        None if code.starts_with("KMS.") => Cause::Setting("check that the KMS key exists and is enabled"),
        None => Cause::Unknown(reply.status),
    };
    let text = match error_message(&body).as_str() {
        "" => format!("the service responded with {}", reply.status),
        message => format!("the service responded with {}: {}", reply.status, crate::cloud::excerpt(message)),
    };
    Err(http::with_retry_after(cause.failure(scope, text), &reply.headers))
}

/// Formats a response's error as Amazon's own tools do.
pub(super) fn error_message(text: &str) -> String {
    match element(text, "Code") {
        "" => String::new(),
        code => format!("{code}: {}", element(text, "Message")),
    }
}

/// Returns the text of the first element with this name. Codes, dates and bucket names contain nothing that XML
/// escapes.
pub(super) fn element<'a>(text: &'a str, name: &str) -> &'a str {
    let after = text.split_once(&format!("<{name}>")).map_or("", |(_, after)| after);
    after.split_once(&format!("</{name}>")).map_or("", |(inner, _)| inner)
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::Fault::{Availability, Message, Setup, Unknown};

    use super::*;

    #[test]
    fn errors_are_classified() {
        for (status, code, expected) in [
            (400, "InvalidRequest", [Unknown; 2]),
            (400, "KMS.DisabledException", [Setup; 2]),
            (400, "AuthorizationQueryParametersError", [Setup; 2]),
            (400, "XMinioAdminBucketQuotaExceeded", [Availability; 2]),
            (400, "KeyTooLongError", [Message; 2]),
            (301, "PermanentRedirect", [Message, Setup]),
            (403, "AccessDenied", [Unknown; 2]),
            (403, "AllAccessDisabled", [Message, Setup]),
            (404, "NoSuchBucket", [Message, Setup]),
            (404, "NoSuchKey", [Message; 2]),
        ] {
            let status = reqwest::StatusCode::from_u16(status).unwrap();
            let body = Some(format!("<Error><Code>{code}</Code></Error>").into());
            let reply = Reply { status, headers: Default::default(), body };
            let faults = [Scope::Message, Scope::Within].map(|scope| check(&reply, scope).unwrap_err().fault());
            assert_eq!(faults, expected, "{code}");
        }
    }

    #[test]
    fn error_message_quotes_the_service() {
        let text = "<?xml version=\"1.0\"?><Error><Code>NoSuchKey</Code><Message>It is not there.</Message></Error>";
        assert_eq!(error_message(text), "NoSuchKey: It is not there.");
        assert_eq!(error_message("<html>"), "");
    }
}
