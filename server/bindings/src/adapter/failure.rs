//! Classifies the errors of a session for the binding engine.
//!
//! The class follows from the type of the error. The text is the one that a KubeMQ client gets, so that logs and dead
//! letters read the same for this broker as for a remote one.

use kubemq_connectors::Failure;
use kubemq_gateway::{Error, error_text};
use kubemq_replica::Unavailable;

/// Classifies an error. A timeout and a denial can be retried: a responder may appear, and the policy may change.
pub(super) fn classify(error: Error) -> Failure {
    match error {
        Error::RequestTimedOut | Error::RequestTooLarge => Failure::timed_out(error_text(error)),
        Error::AccessDenied => Failure::denied(error_text(error)),
        Error::NoSpace
        | Error::IndexFull
        | Error::QueueFull
        | Error::KeyFull(_)
        | Error::IsMirror
        | Error::Quota(_)
        | Error::TooManyKeys
        | Error::RuleNeedsUpgrade(_)
        | Error::Unavailable(
            Unavailable::NotLeader
            | Unavailable::DiskStalled
            | Unavailable::CatchingUp
            | Unavailable::OutOfService(_)
            | Unavailable::Document(_)
            | Unavailable::ShuttingDown
            | Unavailable::TooLarge
            | Unavailable::ReplacementTimedOut
            | Unavailable::Undelivered
            | Unavailable::Unknown
            | Unavailable::Offloaded(_)
            | Unavailable::OffsetReset,
        )
        | Error::Interrupted
        | Error::Unconfirmed
        | Error::ShuttingDown
        | Error::TooManyRequests
        | Error::NotPassedOn
        | Error::GroupHasKafkaMembers
        | Error::OffsetPending
        | Error::TooManyChannels => Failure::unavailable(error_text(error)),
        _ => Failure::permanent(error_text(error)),
    }
}

/// Like [`classify`], but reports an unavailable node with its own explanation.
pub(super) fn classify_stored(error: Error) -> Failure {
    match error {
        Error::Unavailable(why) => Failure::unavailable(why),
        error => classify(error),
    }
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::FailureClass;

    use super::*;

    #[test]
    fn the_type_of_an_error_decides_whether_to_retry() {
        let rows = [
            (Error::QueueName, FailureClass::Permanent),
            (Error::MessageTooLarge, FailureClass::Permanent),
            (Error::AccessDenied, FailureClass::Retryable),
            (Error::RequestTimedOut, FailureClass::Retryable),
            (Unavailable::Offloaded("no bucket".into()).into(), FailureClass::Unavailable),
            (Error::NoSpace, FailureClass::Unavailable),
            (Error::LargerThanQueue(1), FailureClass::Permanent),
            (Error::IsMirror, FailureClass::Unavailable),
            (Error::QueueFull, FailureClass::Unavailable),
            (Error::InvalidTag("t".to_owned()), FailureClass::Permanent),
            (Error::Unconfirmed, FailureClass::Unavailable),
            (Unavailable::NotLeader.into(), FailureClass::Unavailable),
            (Unavailable::ShuttingDown.into(), FailureClass::Unavailable),
            (Unavailable::TooLarge.into(), FailureClass::Unavailable),
            (Unavailable::DiskStalled.into(), FailureClass::Unavailable),
        ];
        for (error, class) in rows {
            let failure = classify(error.clone());
            assert_eq!((failure.class(), failure.is_timeout()), (class, error == Error::RequestTimedOut), "{error}");
            assert_eq!(classify_stored(error.clone()).class(), class, "{error}");
            assert_eq!(failure.to_string(), error_text(error));
        }
    }
}
