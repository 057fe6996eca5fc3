//! Decides whose fault an error of a database is.

use std::time::Duration;

use kubemq_connectors::Failure;

/// Returns how long a statement may wait for a lock. That ends before its own timeout, so that the error names the lock.
pub(super) fn lock_timeout(statement_timeout: Duration) -> Duration {
    statement_timeout * 9 / 10
}

/// What caused an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// A value can never be accepted.
    Invalid,
    /// Another row has the same unique key.
    Duplicate,
    /// Any other constraint or a trigger rejects the values, possibly only for now.
    Rejected,
    /// The statement is wrong, whatever its values are.
    Statement,
    /// A table, column, index or routine is missing, or its definition rules out the statement.
    Schema,
    /// The table has no partition for a row. Other rows may still be accepted, which says nothing about this one.
    NoPartition,
    /// The user lacks a privilege.
    Denied,
    /// The server does not let the user log in.
    Login,
    /// The statement ran too long.
    TimedOut,
    /// Another transaction holds a lock that the statement needs, or has won a conflict with it. However long that lasts,
    /// the message is not at fault.
    Locked,
    /// The server is down, full or read-only.
    Outage,
    /// The values, the set-up or another client may be at fault.
    Unknown,
}

impl Cause {
    /// Returns the cause of an error that the driver raised without a response from the server.
    pub(super) fn of_driver(error: &sqlx::Error) -> Self {
        match error {
            sqlx::Error::Encode(_) => Self::Invalid,
            // The query's result cannot be returned, which depends on its rows and on the types of its columns.
            sqlx::Error::Decode(_) | sqlx::Error::ColumnDecode { .. } => Self::Invalid,
            sqlx::Error::InvalidArgument(_) | sqlx::Error::TypeNotFound { .. } => Self::Statement,
            sqlx::Error::Configuration(_) => Self::Login,
            // Other errors concern the connection, or driver state that is discarded with it.
            _ => Self::Outage,
        }
    }

    /// Returns the failure of a statement. `is_configured` says whether the SQL comes from the binding, in which case no
    /// message is at fault for it.
    pub(super) fn failure(self, text: String, is_configured: bool) -> Failure {
        const GRANT: &str = "grant the privilege to the binding's user";
        match (self, is_configured) {
            (Self::Invalid, _) | (Self::Statement, false) => Failure::permanent(text),
            (Self::Duplicate | Self::Rejected, _) | (Self::Schema, false) => Failure::retryable(text),
            (Self::Statement | Self::Schema, true) => {
                Failure::setup(text).with_advice("change the schema or the binding so that they fit")
            }
            (Self::NoPartition, _) => {
                Failure::setup(text).partial().with_advice("create the partition, or skip the message")
            }
            (Self::Denied, true) => Failure::setup(text).with_advice(GRANT),
            // The user may lack the privilege for this request only, or for all of them.
            (Self::Denied, false) => Failure::ambiguous(text).with_advice(GRANT),
            (Self::Login, _) => self.connect_failure(text),
            (Self::TimedOut | Self::Unknown, _) => Failure::ambiguous(text),
            (Self::Locked, _) => {
                Failure::unavailable(text).partial().with_advice("end the transaction that holds the lock")
            }
            (Self::Outage, _) => Failure::unavailable(text),
        }
    }

    /// Returns the failure of an attempt to connect, for which no message is ever at fault.
    pub(super) fn connect_failure(self, text: String) -> Failure {
        match self {
            Self::Login | Self::Denied | Self::Schema | Self::Statement => {
                Failure::setup(text).with_advice("check the binding's login, database and connection options")
            }
            _ => Failure::unavailable(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::Fault::{Availability, Message, Setup, Unknown};

    use super::*;

    #[test]
    fn message_is_blamed_only_for_what_it_chose() {
        for (cause, of_request, of_binding) in [
            (Cause::Invalid, Message, Message),
            (Cause::Statement, Message, Setup),
            (Cause::Schema, Message, Setup),
            (Cause::Denied, Unknown, Setup),
            (Cause::NoPartition, Setup, Setup),
            (Cause::Login, Setup, Setup),
            (Cause::Unknown, Unknown, Unknown),
            (Cause::Locked, Availability, Availability),
            (Cause::Outage, Availability, Availability),
        ] {
            let faults = [false, true].map(|is_configured| cause.failure(String::new(), is_configured).fault());
            assert_eq!(faults, [of_request, of_binding], "{cause:?}");

            let is_partial = cause.failure(String::new(), true).is_partial();
            assert_eq!(is_partial, matches!(cause, Cause::Locked | Cause::NoPartition), "{cause:?}");
        }
    }
}
