//! Classifies the errors of AWS services by their codes.

use kubemq_connectors::Failure;
use reqwest::StatusCode;
use serde_json::Value;

use crate::cloud::{self, Reply, xml};
use crate::http;
use crate::messaging::destination::ChosenBy;

/// Throttling, credentials, clocks and encryption keys. Codes are listed without the suffix `Exception` or `Fault`.
const UNAVAILABLE: &[&str] = &[
    "ExpiredToken",
    "IncompleteSignature",
    "InternalError",
    "InternalFailure",
    "InvalidAccessKeyId",
    "InvalidClientTokenId",
    "InvalidSecurity",
    "InvalidSignature",
    "LimitExceeded",
    "MissingAuthenticationToken",
    "OverLimit",
    "ProvisionedThroughputExceeded",
    "RequestExpired",
    "RequestLimitExceeded",
    "ResourceNotReady",
    "ServiceUnavailable",
    "SignatureDoesNotMatch",
    "TooManyRequests",
    "UnrecognizedClient",
];

/// The destination is missing or forbidden.
const DESTINATION: &[&str] = &[
    "AWS.SimpleQueueService.NonExistentQueue",
    "AccessDenied",
    "AuthorizationError",
    "InvalidAddress",
    "NotAuthorized",
    "NotFound",
    "QueueDoesNotExist",
    "ResourceNotFound",
];

/// The request can never succeed.
const INVALID: &[&str] = &[
    "BatchRequestTooLong",
    "InvalidArgument",
    "InvalidAttributeName",
    "InvalidAttributeValue",
    "InvalidMessageContents",
    "InvalidParameter",
    "InvalidParameterCombination",
    "InvalidParameterValue",
    "InvalidRequestContent",
    "MalformedDetail",
    "MissingParameter",
    "MissingRequiredParameter",
    "ParameterValueInvalid",
    "RequestTooLarge",
    "Serialization",
    "Validation",
    "ValidationError",
];

/// Classifies the error of a call, or of one entry of a batch.
pub(crate) fn classify(status: StatusCode, code: &str, text: String, chosen_by: ChosenBy) -> Failure {
    let code = code.trim_end_matches("Exception").trim_end_matches("Fault");
    let is_key_error = code.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("kms"));
    if UNAVAILABLE.contains(&code) || code.contains("Throttl") || is_key_error {
        if status == StatusCode::INTERNAL_SERVER_ERROR { Failure::ambiguous(text) } else { Failure::unavailable(text) }
    } else if DESTINATION.contains(&code) {
        chosen_by.failure(text)
    } else if INVALID.contains(&code) {
        Failure::permanent(text)
    } else {
        cloud::unknown_error(status, text)
    }
}

/// Converts an error response of any protocol.
pub(crate) fn failure(reply: &Reply, chosen_by: ChosenBy) -> Failure {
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
    http::with_retry_after(classify(reply.status, code, text, chosen_by), &reply.headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Retryable, Unavailable};

    #[test]
    fn errors_are_classified() {
        let json = |code: &str| format!(r#"{{"__type":"com.amazonaws.x#{code}","message":"why"}}"#);
        let xml = |code: &str| {
            format!("<ErrorResponse><Error><Code>{code}</Code><Message>why</Message></Error></ErrorResponse>")
        };
        for (status, codes, by_message, by_binding) in [
            (
                400,
                "ThrottlingException RequestThrottled ProvisionedThroughputExceededException",
                Unavailable,
                Unavailable,
            ),
            (403, "InvalidClientTokenId ExpiredTokenException SignatureDoesNotMatch", Unavailable, Unavailable),
            (400, "KmsDisabled KMSAccessDeniedException UnrecognizedClientException", Unavailable, Unavailable),
            (400, "QueueDoesNotExist ResourceNotFoundException AccessDeniedException", Retryable, Unavailable),
            (400, "ValidationException InvalidMessageContents InvalidParameterValue", Permanent, Permanent),
            (400, "ConditionalCheckFailedException ResourceInUseException New", Retryable, Retryable),
            (503, "New", Unavailable, Unavailable),
        ] {
            for code in codes.split(' ') {
                for body in [json(code), xml(code)] {
                    let status = StatusCode::from_u16(status).unwrap();
                    let reply = Reply { status, headers: Default::default(), body: body.into() };
                    let failures = [ChosenBy::Message, ChosenBy::Binding].map(|by| failure(&reply, by));
                    assert_eq!(failures.each_ref().map(Failure::class), [by_message, by_binding], "{code}");
                    assert!(failures[0].to_string().starts_with(&format!("{code}: why (")), "{}", failures[0]);
                }
            }
        }
    }
}
