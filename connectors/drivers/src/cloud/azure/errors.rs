//! Classifies the errors of Azure Storage by their codes.

use kubemq_connectors::Failure;
use reqwest::StatusCode;

use crate::cloud::cause::{Cause, Scope};
use crate::cloud::{self, Reply, xml};
use crate::http;

const CODES: &[(Cause, &[&str])] = &[
    (
        Cause::Login,
        &[
            "AuthenticationFailed",
            "InvalidAuthenticationInfo",
            "KeyBasedAuthenticationNotPermitted",
            "NoAuthenticationInformation",
        ],
    ),
    (
        Cause::Denied,
        &["AuthorizationPermissionMismatch", "AuthorizationResourceTypeMismatch", "InsufficientAccountPermissions"],
    ),
    (
        Cause::Setting("check the account's state, its firewall and its rules for HTTPS"),
        &["AccountIsDisabled", "AccountRequiresHttps", "AuthorizationFailure"],
    ),
    (
        Cause::Missing,
        &[
            "ContainerBeingDeleted",
            "ContainerDisabled",
            "ContainerNotFound",
            "QueueBeingDeleted",
            "QueueDisabled",
            "QueueNotFound",
            "ResourceNotFound",
            "ShareBeingDeleted",
            "ShareDisabled",
            "ShareNotFound",
        ],
    ),
    (Cause::Setting("raise the share's quota, or delete files"), &["ShareSizeLimitReached"]),
    (Cause::Busy, &["AccountBeingCreated", "ClientCacheFlushDelay", "ServerBusy"]),
    (
        Cause::Locked,
        &["CannotDeleteFileOrDirectory", "DeletePending", "FileLockConflict", "LeaseIdMissing", "SharingViolation"],
    ),
    (Cause::Duplicate, &["BlobAlreadyExists", "QueueAlreadyExists"]),
    (
        Cause::Conflict,
        &[
            "BlobArchived",
            "BlobBeingRehydrated",
            "BlobImmutableDueToLegalHold",
            "BlobImmutableDueToPolicy",
            "BlobNotFound",
            "DirectoryNotEmpty",
            "InvalidBlobType",
            "MessageNotFound",
            "ParentNotFound",
            "PathConflict",
            "PendingCopyOperation",
            "PopReceiptMismatch",
            "ReadOnlyAttribute",
            "ResourceTypeMismatch",
            "SnapshotsPresent",
            "UnauthorizedBlobOverwrite",
        ],
    ),
    (
        Cause::Parameter,
        &[
            "EmptyMetadataKey",
            "InvalidFileOrDirectoryPathName",
            "InvalidHeaderValue",
            "InvalidMetadata",
            "InvalidQueryParameterValue",
            "InvalidResourceName",
            "MetadataTooLarge",
            "OutOfRangeInput",
            "OutOfRangeQueryParameterValue",
        ],
    ),
    (
        Cause::Invalid,
        &[
            "InvalidRange",
            "InvalidUri",
            "InvalidXmlDocument",
            "InvalidXmlNodeValue",
            "MessageTooLarge",
            "RequestBodyTooLarge",
        ],
    ),
];

fn code(reply: &Reply) -> String {
    let in_body = || xml::parse(&reply.body).ok()?.child_text("Code").map(str::to_owned);
    reply.header("x-ms-error-code").map(str::to_owned).or_else(in_body).unwrap_or_else(|| "UnknownError".to_owned())
}

/// Returns whether a response is an error with one of these codes.
pub(crate) fn has_code(reply: &Reply, codes: &[&str]) -> bool {
    !reply.status.is_success() && codes.contains(&code(reply).as_str())
}

/// Returns whether an upload failed because its blob exists and may not be replaced.
pub(crate) fn is_protected_blob(reply: &Reply) -> bool {
    has_code(reply, &["BlobImmutableDueToLegalHold", "BlobImmutableDueToPolicy", "UnauthorizedBlobOverwrite"])
}

/// Returns a response if it is a success.
pub(crate) fn check(reply: Reply, scope: Scope) -> Result<Reply, Failure> {
    if reply.status.is_success() {
        return Ok(reply);
    }
    let code = code(&reply);
    let document = xml::to_json(&reply.body).unwrap_or_default();
    let message = cloud::excerpt(document["Message"].as_str().and_then(|text| text.lines().next()).unwrap_or_default());
    let text = format!("{code}: {message} (status code: {})", reply.status.as_u16());
    let cause = match Cause::find(CODES, &code) {
        Some(cause) => cause,
        None if reply.status == StatusCode::FORBIDDEN => {
            Cause::Setting("check the account's access and encryption key")
        }
        None => Cause::Unknown(reply.status),
    };
    Err(http::with_retry_after(cause.failure(scope, text), &reply.headers))
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::Fault::{Availability, Message, Setup, Unknown};

    use super::*;

    #[test]
    fn errors_are_classified() {
        for (status, code, expected) in [
            (400, "InvalidResourceName", [Message, Unknown]),
            (400, "FeatureVersionMismatch", [Unknown; 2]),
            (403, "AuthenticationFailed", [Setup; 2]),
            (403, "AuthorizationPermissionMismatch", [Unknown, Setup]),
            (404, "ContainerNotFound", [Message, Setup]),
            (409, "ContainerDisabled", [Message, Setup]),
            (404, "BlobNotFound", [Message; 2]),
            (404, "ShareNotFound", [Message, Setup]),
            (403, "ShareSizeLimitReached", [Setup; 2]),
            (409, "CannotDeleteFileOrDirectory", [Availability; 2]),
            (409, "DeletePending", [Availability; 2]),
            (409, "SharingViolation", [Availability; 2]),
            (413, "RequestBodyTooLarge", [Message; 2]),
            (503, "ServerBusy", [Availability; 2]),
        ] {
            let fault = |scope| {
                let status = StatusCode::from_u16(status).unwrap();
                let body = format!("<Error><Code>{code}</Code></Error>").into();
                check(Reply { status, headers: Default::default(), body }, scope).err().unwrap().fault()
            };
            assert_eq!([Scope::Message, Scope::Binding].map(fault), expected, "{code}");
        }
    }
}
