//! Classifies the errors of AWS services by their codes.

use kubemq_connectors::Failure;
use reqwest::StatusCode;
use serde_json::Value;

use crate::cloud::cause::{Cause, Scope};
use crate::cloud::{self, Reply, xml};
use crate::http;

/// The errors in the services' API models, and those that all services share. Codes are listed without the suffix
/// `Exception` or `Fault`.
const CODES: &[(Cause, &[&str])] = &[
    (
        Cause::Login,
        &[
            "ExpiredToken",
            "IncompleteSignature",
            "InvalidAccessKeyId",
            "InvalidClientTokenId",
            "InvalidSecurity",
            "InvalidSignature",
            "MissingAuthenticationToken",
            "RequestExpired",
            "SignatureDoesNotMatch",
            "UnrecognizedClient",
        ],
    ),
    (
        Cause::Denied,
        &[
            "AccessDenied",
            "AuthorizationError",
            "NotAuthorized",
            "NotAuthorizedForDetailType",
            "NotAuthorizedForSource",
        ],
    ),
    (
        Cause::Missing,
        &[
            "AWS.SimpleQueueService.NonExistentQueue",
            "ClusterNotFound",
            "EndpointDisabled",
            "InvalidAccountId",
            "InvalidAddress",
            "InvalidRequest",
            "NotFound",
            "PlatformApplicationDisabled",
            "QueueDoesNotExist",
            "ResourceNotFound",
        ],
    ),
    (
        Cause::Busy,
        &[
            "CodeArtifactUserPending",
            "CodeStorageExceeded",
            "LimitExceeded",
            "OverLimit",
            "ProvisionedThroughputExceeded",
            "RequestLimitExceeded",
            "ResourceNotReady",
            "ServiceQuotaExceeded",
            "ServiceUnavailable",
            "SnapStartNotReady",
            "SubscriptionLimitExceeded",
            "TooManyRequests",
            "TopicLimitExceeded",
        ],
    ),
    (
        Cause::Setting("enable the service for the account in this region"),
        &["OptInRequired", "RegionDisabled", "SubscriptionRequired"],
    ),
    (
        Cause::Setting("correct the function's configuration"),
        &[
            "CodeArtifactUserDeleted",
            "CodeArtifactUserFailed",
            "EC2AccessDenied",
            "EFSMountFailure",
            "InvalidRuntime",
            "InvalidSecurityGroupID",
            "InvalidSubnetID",
            "InvalidZipFile",
            "ModeNotSupported",
            "NoPublishedVersion",
            "RecursiveInvocation",
            "RuntimeAliasDeleted",
            "RuntimeVersionDeleted",
            "S3FilesMountFailure",
            "SnapStart",
            "SnapStartRegenerationFailure",
        ],
    ),
    (Cause::Locked, &["ConcurrentAccess", "ConcurrentModification", "ReplicatedWriteConflict", "TransactionConflict"]),
    (Cause::Duplicate, &["ConditionalCheckFailed", "ResourceAlreadyExists"]),
    (
        Cause::Conflict,
        &["InvalidClusterState", "ItemCollectionSizeLimitExceeded", "ManagedRule", "StaleTag", "TagLimitExceeded"],
    ),
    (
        Cause::Invalid,
        &[
            "BatchRequestTooLong",
            "ExpiredIterator",
            "ExpiredNextToken",
            "InvalidArgument",
            "InvalidAttributeName",
            "InvalidAttributeValue",
            "InvalidCodeSignature",
            "InvalidMessageContents",
            "InvalidNextToken",
            "InvalidParameter",
            "InvalidParameterCombination",
            "InvalidParameterValue",
            "InvalidRequestContent",
            "InvalidTag",
            "MalformedDetail",
            "MissingParameter",
            "MissingRequiredParameter",
            "Pagination",
            "ParameterValueInvalid",
            "RequestTooLarge",
            "Serialization",
            "SerializedRequestEntityTooLarge",
            "TagPolicy",
            "UnsupportedMediaType",
            "Validation",
            "ValidationError",
        ],
    ),
];

/// The codes for an invalid request or a missing resource do not say which parameter is meant. The message does.
const PHRASES: &[(Cause, &[&str])] = &[
    (Cause::MissingParent, &["at 'loggroupname'", "log group does not exist"]),
    (
        Cause::Missing,
        &[
            ".eventbusname' failed",
            "at 'logstreamname'",
            "at 'streamname'",
            "at 'tablename'",
            "invalid parameter: topic",
            "map keys must satisfy constraint",
            "parameter namespace",
            "parameter queueurl",
        ],
    ),
    (
        Cause::Setting("set `message_deduplication_id`, or enable content-based deduplication"),
        &["contentbaseddeduplication enabled"],
    ),
];

fn cause(status: StatusCode, code: &str, text: &str, scope: Scope) -> Cause {
    let code = code.trim_end_matches("Exception").trim_end_matches("Fault");
    match Cause::find(CODES, code) {
        Some(cause @ (Cause::Invalid | Cause::Missing)) => Cause::find_phrase(PHRASES, text).unwrap_or(cause),
        Some(cause) => cause,
        None if code.contains("Throttl") => Cause::Busy,
        None if code.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("kms")) => {
            Cause::Setting("enable the destination's KMS key, and let the binding's identity use it")
        }
        // Either a request creates what exists, or the binding's destination is being created or updated.
        None if matches!(code, "ResourceConflict" | "ResourceInUse") => {
            if scope == Scope::Binding {
                Cause::Busy
            } else {
                Cause::Conflict
            }
        }
        // An entry of a batch has no status of its own.
        None if code.starts_with("Internal") && !status.is_server_error() => Cause::Busy,
        None => Cause::Unknown(status),
    }
}

/// Classifies the error of a call, or of one entry of a batch.
pub(crate) fn classify(status: StatusCode, code: &str, text: String, scope: Scope) -> Failure {
    cause(status, code, &text, scope).failure(scope, text)
}

/// Converts an error response of any protocol.
pub(crate) fn failure(reply: &Reply, scope: Scope) -> Failure {
    let document = reply.json().or_else(|_| xml::to_json(&reply.body)).unwrap_or_default();
    let error = [&document["Error"], &document["Errors"][0]].into_iter().find(|it| it.is_object()).unwrap_or(&document);
    let member = |names: [&str; 2]| names.into_iter().find_map(|name| error.get(name).and_then(Value::as_str));
    // The forms are `NAMESPACE#CODE` and `CODE:URL`.
    let code = member(["__type", "Code"]).or_else(|| reply.header("x-amzn-errortype")).unwrap_or("UnknownError");
    let code = code.split(':').next().and_then(|code| code.rsplit('#').next()).unwrap_or(code);
    let body = String::from_utf8_lossy(&reply.body);
    let message = cloud::excerpt(member(["message", "Message"]).unwrap_or(&body));
    let id = reply.header("x-amzn-requestid").map(|id| format!(", request id: {id}")).unwrap_or_default();
    let text = format!("{code}: {message} (status code: {}{id})", reply.status.as_u16());
    http::with_retry_after(classify(reply.status, code, text, scope), &reply.headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::Fault::{Availability, Message, Setup, Unknown};

    #[test]
    fn errors_are_classified() {
        let json = |code: &str| format!(r#"{{"__type":"com.amazonaws.x#{code}","message":"why"}}"#);
        let xml = |code: &str| {
            format!("<ErrorResponse><Error><Code>{code}</Code><Message>why</Message></Error></ErrorResponse>")
        };
        for (status, codes, expected) in [
            (400, "ThrottlingException RequestThrottled KmsThrottled LimitExceededException", [Availability; 2]),
            (403, "InvalidClientTokenId ExpiredTokenException SignatureDoesNotMatch", [Setup; 2]),
            (400, "KmsDisabled KMSAccessDeniedException UnrecognizedClientException OptInRequired", [Setup; 2]),
            (403, "EFSMountFailureException RuntimeVersionDeletedException SnapStartException", [Setup; 2]),
            (400, "QueueDoesNotExist ResourceNotFoundException InvalidRequestException", [Message, Setup]),
            (400, "AccessDeniedException NotAuthorizedForSourceException", [Unknown, Setup]),
            (400, "ValidationException InvalidMessageContents ConditionalCheckFailedException", [Message; 2]),
            (409, "ResourceInUseException ResourceConflictException", [Message, Availability]),
            (400, "UnsupportedOperation New", [Unknown; 2]),
            (503, "New", [Availability; 2]),
        ] {
            for code in codes.split(' ') {
                for body in [json(code), xml(code)] {
                    let status = StatusCode::from_u16(status).unwrap();
                    let reply = Reply { status, headers: Default::default(), body: body.into() };
                    let failures = [Scope::Message, Scope::Binding].map(|scope| failure(&reply, scope));
                    assert_eq!(failures.each_ref().map(Failure::fault), expected, "{code}");
                    assert!(failures[0].to_string().starts_with(&format!("{code}: why (")), "{}", failures[0]);
                }
            }
        }
    }

    #[test]
    fn an_invalid_parameter_of_the_binding_blames_no_message() {
        for (code, text, expected) in [
            ("InvalidParameter", "Invalid parameter: TopicArn Reason: An ARN must have at least 6 elements", Setup),
            ("InvalidParameter", "Invalid parameter: Message too long", Message),
            ("ValidationException", "Value 'a b' at 'streamName' failed to satisfy constraint", Setup),
            ("ValidationException", "Item size has exceeded the maximum allowed size", Message),
            ("InvalidParameterValue", "The queue should either have ContentBasedDeduplication enabled or", Setup),
        ] {
            assert_eq!(classify(StatusCode::BAD_REQUEST, code, text.to_owned(), Scope::Binding).fault(), expected);
        }
    }
}
