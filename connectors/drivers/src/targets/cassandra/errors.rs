//! Classifies the errors of the driver and the server.

use kubemq_connectors::Failure;
use scylla::errors::{DbError, ExecutionError, PrepareError, RequestAttemptError};

use crate::cloud::excerpt;
use crate::messaging::destination::ChosenBy;

/// The protocol has one code for an invalid value and for these conditions, which reject every write: the guardrail for
/// a full disk, and a consistency level that the keyspace or a guardrail does not allow.
const INVALID_FOR_ALL: [&str; 3] = ["disk usage exceeds", "consistency level", "consistencylevel"];

/// Returns the server's code and message, if it was the server that rejected the request.
pub(super) fn from_server(error: &ExecutionError) -> Option<(&DbError, &str)> {
    match error {
        ExecutionError::LastAttemptError(RequestAttemptError::DbError(code, message))
        | ExecutionError::PrepareError(PrepareError::AllAttemptsFailed {
            first_attempt: RequestAttemptError::DbError(code, message),
        }) => Some((code, message)),
        _ => None,
    }
}

/// Returns whether the error concerns the connections and not the request.
pub(super) fn is_from_connection(error: &ExecutionError) -> bool {
    from_server(error).is_none() && !matches!(error, ExecutionError::BadQuery(_))
}

/// Converts an error. `chosen_by` says who wrote the statement.
pub(super) fn failure(error: &ExecutionError, chosen_by: ChosenBy) -> Failure {
    let Some((code, message)) = from_server(error) else {
        let text = format!("Cassandra: {}", excerpt(&error.to_string()));
        return match error {
            ExecutionError::BadQuery(_) => Failure::permanent(text),
            ExecutionError::RequestTimeout(_) => Failure::ambiguous(text),
            _ => Failure::unavailable(text),
        };
    };
    let text = format!("Cassandra: {}", excerpt(message));
    let lower_case = message.to_ascii_lowercase();
    let is_invalid_for_all = INVALID_FOR_ALL.iter().any(|part| lower_case.contains(part));
    match code {
        // The server has not seen the message, so a missing table or a syntax error is not its fault.
        _ if chosen_by == ChosenBy::Binding && matches!(error, ExecutionError::PrepareError(_)) => {
            Failure::unavailable(text)
        }
        DbError::Invalid if is_invalid_for_all => Failure::ambiguous(text),
        DbError::SyntaxError | DbError::AlreadyExists { .. } | DbError::ConfigError => Failure::permanent(text),
        // A table that a request names may be created later.
        DbError::Invalid if chosen_by == ChosenBy::Message => Failure::retryable(text),
        DbError::Invalid => Failure::permanent(text),
        DbError::Unauthorized => chosen_by.failure(text),
        // Amazon Keyspaces reports throttling as a timeout.
        DbError::AuthenticationError
        | DbError::IsBootstrapping
        | DbError::Overloaded
        | DbError::RateLimitReached { .. }
        | DbError::TruncateError
        | DbError::Unavailable { .. }
        | DbError::Unprepared { .. }
        | DbError::WriteTimeout { .. } => Failure::unavailable(text),
        // A node may be in trouble, or the request may scan too many rows or tombstones.
        DbError::ReadFailure { .. }
        | DbError::ReadTimeout { .. }
        | DbError::ServerError
        | DbError::WriteFailure { .. } => Failure::ambiguous(text),
        _ => Failure::retryable(text),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use scylla::errors::{BadQuery, ConnectionPoolError, WriteType};
    use scylla::statement::Consistency;

    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Retryable, Unavailable};

    #[test]
    fn errors_are_classified() {
        let attempt = |code, message: &str| RequestAttemptError::DbError(code, message.to_owned());
        let server = |code| ExecutionError::from(attempt(code, ""));
        let consistency = Consistency::All;
        let received = 0;
        let required = 1;
        let first_attempt = attempt(DbError::Invalid, "table a does not exist");
        let full =
            "Guardrail replica_disk_usage violated: Write request failed because disk usage exceeds failure threshold";
        for (error, expected, is_ambiguous) in [
            (server(DbError::SyntaxError), [Permanent, Permanent], false),
            (server(DbError::Invalid), [Retryable, Permanent], false),
            (attempt(DbError::Invalid, full).into(), [Unavailable; 2], true),
            (PrepareError::AllAttemptsFailed { first_attempt }.into(), [Retryable, Unavailable], false),
            (server(DbError::Unauthorized), [Retryable, Unavailable], false),
            (server(DbError::Overloaded), [Unavailable; 2], false),
            (server(DbError::Unavailable { consistency, required, alive: 0 }), [Unavailable; 2], false),
            (
                server(DbError::WriteTimeout { consistency, received, required, write_type: WriteType::Simple }),
                [Unavailable; 2],
                false,
            ),
            (
                server(DbError::ReadTimeout { consistency, received, required, data_present: false }),
                [Unavailable; 2],
                true,
            ),
            (server(DbError::ServerError), [Unavailable; 2], true),
            (server(DbError::Other(7)), [Retryable; 2], false),
            (ExecutionError::RequestTimeout(Duration::ZERO), [Unavailable; 2], true),
            (ConnectionPoolError::Initializing.into(), [Unavailable; 2], false),
            (BadQuery::ValuesTooLongForKey(70_000, 65_535).into(), [Permanent; 2], false),
        ] {
            let failures = [ChosenBy::Message, ChosenBy::Binding].map(|by| failure(&error, by));
            assert_eq!(failures.each_ref().map(Failure::class), expected, "{error}");
            assert_eq!(failures[1].is_ambiguous(), is_ambiguous, "{error}");
        }
    }
}
