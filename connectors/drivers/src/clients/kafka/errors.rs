//! Classifies librdkafka's errors.

use kubemq_connectors::Failure;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use crate::chosen_by::ChosenBy;

/// Classifies the failure of a record that was sent alone.
pub(super) fn of_record(code: Code, topic: &str, chosen_by: ChosenBy) -> Failure {
    let text = format!("Kafka did not accept a record for `{topic}`: {code}");
    match code {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidRecord | Code::InvalidTimestamp => {
            Failure::permanent(text)
        }
        Code::InvalidMessage | Code::InvalidDifferentRecord => Failure::retryable(text),
        Code::PolicyViolation | Code::Unknown => Failure::ambiguous(text),
        Code::ClusterAuthorizationFailed | Code::SaslAuthenticationFailed | Code::Authentication => {
            Failure::setup(text).with_advice("check the login and its ACLs")
        }
        Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::InvalidTopic | Code::TopicAuthorizationFailed => {
            chosen_by.failure(text)
        }
        _ => Failure::unavailable(text),
    }
}

/// Returns whether Kafka reports this error for a whole batch even if only one of its records is at fault.
pub(super) fn may_be_of_another_record(code: Code) -> bool {
    matches!(
        code,
        Code::MessageSizeTooLarge
            | Code::MessageBatchTooLarge
            | Code::InvalidRecord
            | Code::InvalidDifferentRecord
            | Code::InvalidTimestamp
            | Code::InvalidMessage
            | Code::PolicyViolation
    )
}

/// Converts a failure to create a client. The value of a setting is left out, because it may be a secret.
pub(super) fn of_creation(error: KafkaError) -> Failure {
    match error {
        KafkaError::ClientConfig(_, _, key, _) => {
            Failure::permanent(format_args!("the Kafka client does not accept the value for its setting `{key}`"))
        }
        other => Failure::unavailable(format_args!("cannot create a Kafka client: {other}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Retryable, Unavailable};

    #[test]
    fn errors_are_classified() {
        let table = [
            (Code::MessageSizeTooLarge, Permanent, Permanent),
            (Code::InvalidRecord, Permanent, Permanent),
            (Code::InvalidTimestamp, Permanent, Permanent),
            (Code::PolicyViolation, Unavailable, Unavailable),
            (Code::Unknown, Unavailable, Unavailable),
            (Code::UnknownTopicOrPartition, Retryable, Unavailable),
            (Code::TopicAuthorizationFailed, Retryable, Unavailable),
            (Code::UnknownPartition, Unavailable, Unavailable),
            (Code::NotEnoughReplicas, Unavailable, Unavailable),
            (Code::NotEnoughReplicasAfterAppend, Unavailable, Unavailable),
            (Code::LeaderNotAvailable, Unavailable, Unavailable),
            (Code::KafkaStorageError, Unavailable, Unavailable),
            (Code::MessageTimedOut, Unavailable, Unavailable),
            (Code::ClusterAuthorizationFailed, Unavailable, Unavailable),
            (Code::QueueFull, Unavailable, Unavailable),
            (Code::Fatal, Unavailable, Unavailable),
        ];
        for (code, by_message, by_binding) in table {
            assert_eq!(of_record(code, "a", ChosenBy::Message).class(), by_message, "{code}");
            assert_eq!(of_record(code, "a", ChosenBy::Binding).class(), by_binding, "{code}");
            assert!(by_message != Permanent || may_be_of_another_record(code), "{code}");
        }
    }
}
