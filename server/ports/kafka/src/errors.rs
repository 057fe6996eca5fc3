//! The error codes that only this crate sends, and conversions of the session's errors.

use kubemq_formats::batches::BatchError;

use crate::session::types::{ErrorCode, KafkaResult};

pub(crate) const NONE: i16 = 0;
pub(crate) const CORRUPT_MESSAGE: i16 = 2;
pub(crate) const MESSAGE_TOO_LARGE: i16 = ErrorCode::MessageTooLarge as i16;
pub(crate) const NOT_COORDINATOR: i16 = 16;
pub(crate) const INVALID_REQUIRED_ACKS: i16 = 21;
pub(crate) const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(crate) const ILLEGAL_SASL_STATE: i16 = 34;
pub(crate) const UNSUPPORTED_VERSION: i16 = 35;
pub(crate) const INVALID_REPLICATION_FACTOR: i16 = 38;
pub(crate) const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
pub(crate) const INVALID_REQUEST: i16 = ErrorCode::InvalidRequest as i16;
pub(crate) const SECURITY_DISABLED: i16 = 54;
pub(crate) const SASL_AUTHENTICATION_FAILED: i16 = 58;
pub(crate) const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
pub(crate) const MEMBER_ID_REQUIRED: i16 = 79;
pub(crate) const ELECTION_NOT_NEEDED: i16 = 84;
pub(crate) const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
pub(crate) const INVALID_RECORD: i16 = ErrorCode::InvalidRecord as i16;
pub(crate) const PRODUCER_FENCED: i16 = 90;
pub(crate) const MISMATCHED_ENDPOINT_TYPE: i16 = 114;

/// Returns the error code of a result.
pub(crate) fn code<T>(result: &KafkaResult<T>) -> i16 {
    result.as_ref().map_or_else(|error| error.code.number(), |_| NONE)
}

/// Returns the error message of a result.
pub(crate) fn message<T>(result: &KafkaResult<T>) -> Option<String> {
    result.as_ref().err().map(ToString::to_string)
}

/// Returns the code with which a batch is rejected.
pub(crate) fn of_batch(error: BatchError) -> i16 {
    match error {
        BatchError::Checksum | BatchError::Truncated => CORRUPT_MESSAGE,
        BatchError::OldFormat | BatchError::Invalid(_) => INVALID_RECORD,
        BatchError::TooManyItems | BatchError::TooLarge => MESSAGE_TOO_LARGE,
    }
}
