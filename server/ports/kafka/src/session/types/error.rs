//! The errors that Kafka clients get.

use std::borrow::Cow;

use kubemq_formats::document::UnreadableDocument;
use kubemq_formats::topics::config::InvalidConfig;
use serde::{Deserialize, Serialize};

/// The result of a Kafka call, or of one of its items.
pub type KafkaResult<T> = Result<T, KafkaError>;

/// An error code, with a message for the responses that can carry one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct KafkaError {
    /// What the client acts on.
    pub code: ErrorCode,
    /// What the client shows.
    pub message: Cow<'static, str>,
}

/// Kafka's errors, under its names and numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[repr(i16)]
#[expect(missing_docs, reason = "the Kafka protocol defines them")]
pub enum ErrorCode {
    OffsetOutOfRange = 1,
    UnknownTopicOrPartition = 3,
    LeaderNotAvailable = 5,
    NotLeaderOrFollower = 6,
    RequestTimedOut = 7,
    MessageTooLarge = 10,
    OffsetMetadataTooLarge = 12,
    CoordinatorLoadInProgress = 14,
    CoordinatorNotAvailable = 15,
    InvalidTopic = 17,
    NotEnoughReplicas = 19,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    ClusterAuthorizationFailed = 31,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidConfig = 40,
    InvalidRequest = 42,
    PolicyViolation = 44,
    OutOfOrderSequenceNumber = 45,
    InvalidProducerEpoch = 47,
    InvalidTxnState = 48,
    InvalidProducerIdMapping = 49,
    InvalidTransactionTimeout = 50,
    TransactionalIdAuthorizationFailed = 53,
    OperationNotAttempted = 55,
    KafkaStorageError = 56,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    FencedLeaderEpoch = 74,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    GroupSubscribedToTopic = 86,
    InvalidRecord = 87,
    UnstableOffsetCommit = 88,
    UnknownTopicId = 100,
    TransactionalIdNotFound = 105,
}

impl ErrorCode {
    /// Returns the number on the wire.
    #[must_use]
    pub fn number(self) -> i16 {
        self as i16
    }

    /// Returns the error with this code and a message.
    #[must_use]
    pub fn because(self, message: impl Into<Cow<'static, str>>) -> KafkaError {
        KafkaError { code: self, message: message.into() }
    }
}

impl From<InvalidConfig> for KafkaError {
    fn from(error: InvalidConfig) -> Self {
        ErrorCode::InvalidConfig.because(error.to_string())
    }
}

impl From<UnreadableDocument> for KafkaError {
    fn from(error: UnreadableDocument) -> Self {
        ErrorCode::KafkaStorageError.because(error.to_string())
    }
}
