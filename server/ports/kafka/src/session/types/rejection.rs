//! The Kafka errors for operations that the state machine rejects.

use kubemq_broker::{OperationError, Outcome};

use super::{ErrorCode, KafkaError, KafkaResult};

/// Returns the error for an operation that the state machine rejected.
pub(crate) fn rejected(error: OperationError) -> KafkaError {
    let code = match error {
        OperationError::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
        OperationError::StaleProducerEpoch => ErrorCode::InvalidProducerEpoch,
        OperationError::OutOfOrderSequence => ErrorCode::OutOfOrderSequenceNumber,
        OperationError::PartitionCount => ErrorCode::InvalidPartitions,
        OperationError::Fenced => ErrorCode::CoordinatorNotAvailable,
        OperationError::GroupLimit | OperationError::TooManyCursors => ErrorCode::GroupMaxSizeReached,
        OperationError::HasKafkaMembers | OperationError::OffsetPending => ErrorCode::GroupSubscribedToTopic,
        OperationError::UnknownProducer => ErrorCode::InvalidProducerIdMapping,
        OperationError::NoTransaction => ErrorCode::InvalidTxnState,
        OperationError::TransactionLimit
        | OperationError::Quota(_)
        | OperationError::IsMirror
        | OperationError::NotMirror => ErrorCode::PolicyViolation,
        OperationError::HasRecords => ErrorCode::InvalidConfig,
        OperationError::OlderConnection => ErrorCode::CoordinatorLoadInProgress,
        OperationError::NoSpace | OperationError::Exhausted => ErrorCode::KafkaStorageError,
        OperationError::Conflict => ErrorCode::RequestTimedOut,
        OperationError::Name | OperationError::IsPartition => {
            return ErrorCode::InvalidTopic
                .because("the name of the topic or of one of its partitions (TOPIC~NUMBER) is taken or too long");
        }
        OperationError::TooManyChannels => {
            return ErrorCode::PolicyViolation
                .because("the limit of channels (store.maxQueues), which also counts partitions, has been reached");
        }
        OperationError::CatalogFull => {
            return ErrorCode::PolicyViolation.because("too many topics have a configuration, or the catalog is full");
        }
        OperationError::Malformed | OperationError::NotStored | OperationError::QueueFull | OperationError::KeyFull => {
            ErrorCode::InvalidRequest
        }
    };
    code.because(error.to_string())
}

/// Turns a rejection into its error.
pub(crate) fn accepted(outcome: Outcome) -> KafkaResult<Outcome> {
    match outcome {
        Outcome::Rejected(error) => Err(rejected(error)),
        outcome => Ok(outcome),
    }
}
