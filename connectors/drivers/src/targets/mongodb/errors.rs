//! Classifies the errors of the driver and the server (`error_codes.yml` in MongoDB's sources).

use kubemq_connectors::Failure;
use mongodb::error::{Error, ErrorKind, WriteFailure};

/// What a code in a response refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// A document, a filter or a pipeline from the message.
    Message,
    /// A write command as a whole. The binding chooses its options, such as the write concern.
    Command,
}

/// Converts an error of the driver. `scope` applies if the server rejected the whole command.
pub(super) fn classify(error: &Error, scope: Scope) -> Failure {
    match &*error.kind {
        ErrorKind::Command(command) => of_code(command.code, &command.message, scope),
        ErrorKind::Write(WriteFailure::WriteError(error)) => of_code(error.code, &error.message, Scope::Message),
        ErrorKind::Write(WriteFailure::WriteConcernError(error)) => of_write_concern(error.code, &error.message),
        ErrorKind::InsertMany(errors) => {
            match (errors.write_errors.iter().flatten().next(), &errors.write_concern_error) {
                (Some(error), _) => of_code(error.code, &error.message, Scope::Message),
                (None, Some(error)) => of_write_concern(error.code, &error.message),
                (None, None) => Failure::ambiguous(&error.kind),
            }
        }
        // The driver has checked the size and the field names of a document.
        ErrorKind::InvalidArgument { .. } | ErrorKind::BsonSerialization(_) => Failure::permanent(&error.kind),
        ErrorKind::Authentication { .. } => login_failure(&error.kind),
        ErrorKind::InvalidTlsConfig { .. } | ErrorKind::IncompatibleServer { .. } | ErrorKind::SessionsNotSupported => {
            Failure::setup(&error.kind)
        }
        ErrorKind::ConnectionPoolCleared { .. }
        | ErrorKind::DnsResolve { .. }
        | ErrorKind::Io(_)
        | ErrorKind::ServerSelection { .. }
        | ErrorKind::Shutdown => Failure::unavailable(&error.kind),
        other => Failure::ambiguous(other),
    }
}

fn login_failure(text: impl std::fmt::Display) -> Failure {
    Failure::setup(text).with_advice("check `username`, `password` and the option `authSource`")
}

/// No message is at fault if too few servers have a write.
pub(super) fn of_write_concern(code: i32, text: &str) -> Failure {
    match code {
        // UnknownReplWriteConcern, UnsatisfiableWriteConcern.
        79 | 100 => Failure::setup(text).with_advice("change `write_concurrency` or the option `w`"),
        _ => Failure::unavailable(text),
    }
}

pub(super) fn of_code(code: i32, text: &str, scope: Scope) -> Failure {
    match code {
        // A document that is nested too deeply, corrupt or too large.
        15 | 22 | 10334 | 17419 | 17420 => Failure::permanent(text),
        // Invalid values, types, field names, operators and pipelines.
        2 | 9 | 14 | 16 | 17 | 28 | 40 | 52..=57 | 66 | 168 | 241 | 40323 | 40324 | 51091
        // A document that its collection's validator, an index or a cap rejects.
        | 121 | 171 | 10003 | 16755 | 17280
            if scope == Scope::Message =>
        {
            Failure::permanent(text)
        }
        // DuplicateKey.
        11000 => Failure::retryable(text),
        // UserNotFound, AuthenticationFailed, MechanismUnavailable.
        11 | 18 | 334 => login_failure(text),
        // Unauthorized. A user may be allowed only some operations.
        13 => Failure::ambiguous(text).with_advice("grant the binding's user a role for the collection"),
        // InvalidNamespace, CommandNotSupportedOnView, DatabaseDifferCase.
        73 | 166 | 13297 => Failure::setup(text).with_advice("change `database` or `collection`"),
        79 | 100 => of_write_concern(code, text),
        // The network, a timeout, or a server that is stopping, starting or no longer the primary.
        6 | 7 | 50 | 64 | 89 | 91 | 133 | 134 | 189 | 262 | 9001 | 10107 | 11600 | 11602 | 13435 | 13436
        // LockTimeout, LockBusy, WriteConflict.
        | 24 | 46 | 112
        // A server that is full, overloaded or closed for writes.
        | 365 | 371 | 462 | 12501 | 14031 | 16500 => Failure::unavailable(text),
        _ => Failure::ambiguous(text),
    }
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::Fault;

    use super::*;

    #[test]
    fn errors_are_classified() {
        for (codes, expected) in [
            ([2, 14, 121, 11000], Fault::Message),
            ([18, 73, 100, 166], Fault::Setup),
            ([91, 371, 10107, 14031], Fault::Availability),
            ([24, 46, 50, 112], Fault::Availability),
            ([1, 13, 61, 8000], Fault::Unknown),
        ] {
            assert_eq!(codes.map(|code| of_code(code, "", Scope::Message).fault()), [expected; 4]);
        }
        assert_eq!(of_code(2, "cannot use 'w' > 1", Scope::Command).fault(), Fault::Unknown);
        let io: Error = std::io::Error::from(std::io::ErrorKind::ConnectionReset).into();
        assert_eq!(classify(&io, Scope::Message).fault(), Fault::Availability);
    }
}
