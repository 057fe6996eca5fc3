//! SQL Server's errors, in the form that the other databases' errors have.

use std::borrow::Cow;
use std::error::Error;
use std::time::Duration;

use sqlx::error::{DatabaseError, ErrorKind};

use crate::targets::sql::driver::Cause;

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct ServerError {
    number: u32,
    message: String,
    pub(super) cause: Cause,
}

impl ServerError {
    /// The error for a statement whose cancellation the server has confirmed.
    pub(super) fn canceled(timeout: Duration) -> sqlx::Error {
        let message = format!("the statement was canceled after {} s", timeout.as_secs());
        sqlx::Error::Database(Box::new(Self { number: 0, message, cause: Cause::TimedOut }))
    }

    /// Returns the server's error, if the connection is still usable after it.
    pub(super) fn of(error: &sqlx::Error) -> Option<&Self> {
        error.as_database_error()?.try_downcast_ref::<Self>().filter(|error| error.cause != Cause::Outage)
    }

    /// Returns whether the statement has a syntax error, or names something that is missing or forbidden.
    pub(super) fn is_wrong_statement(&self) -> bool {
        matches!(self.number, 102 | 105 | 156 | 170 | 207 | 208 | 229 | 2812)
    }
}

/// Converts an error of the driver.
pub(super) fn convert(error: tiberius::error::Error) -> sqlx::Error {
    use tiberius::error::Error::{Conversion, Encoding, Io, Server, Utf8, Utf16};
    match error {
        Server(token) => {
            let number = token.code();
            let message = format!("{} (error {})", token.message(), token.code());
            sqlx::Error::Database(Box::new(ServerError { number, message, cause: cause(number, token.class()) }))
        }
        Io { kind, message } => std::io::Error::new(kind, message).into(),
        Conversion(_) | Encoding(_) | Utf8 | Utf16 => sqlx::Error::Decode(error.into()),
        other => std::io::Error::other(other).into(),
    }
}

fn cause(number: u32, severity: u8) -> Cause {
    match number {
        // The errors that Microsoft lists as transient in Azure SQL: a failover, throttling or a paused database.
        615 | 926 | 4060 | 4221 | 10928 | 10929 | 10936 | 40143 | 40197 | 40501 | 40540 | 40613 | 49918..=49920
        // A database that is offline, recovering, read-only, on a secondary replica, or full.
        | 921 | 922 | 927 | 942 | 952 | 976 | 978 | 983 | 3906 | 6005 | 40544
        // A login, or a firewall.
        | 18401 | 18452 | 18456 | 18486..=18488 | 40532 | 40615 => Cause::Outage,
        // From 17 on, the server lacks a resource such as memory or log space. From 20 on, it closes the connection.
        _ if severity >= 17 => Cause::Outage,
        1222 => Cause::TimedOut,
        // A missing object, parameter or privilege, or types that never convert.
        137 | 195 | 201 | 206..=208 | 213 | 229 | 230 | 257 | 262 | 297 | 300 | 544 | 916 | 2812 | 4121 | 8144
        | 8145 => Cause::Setup,
        // A syntax error, or a value that is too large or invalid for its column.
        102 | 105 | 156 | 170 | 220 | 232 | 235 | 241 | 242 | 244 | 245 | 248 | 295 | 2628 | 8003 | 8114 | 8115 | 8134
        | 8152 | 8169 | 9400..=9465 | 13609 => Cause::Invalid,
        _ => Cause::Rejected,
    }
}

impl DatabaseError for ServerError {
    fn message(&self) -> &str {
        &self.message
    }

    /// The protocol has no SQLSTATE. These are the ones that a session acts on.
    fn code(&self) -> Option<Cow<'_, str>> {
        match self.number {
            // A deadlock, or a conflict between snapshots or in a memory-optimized table.
            1205 | 3960 | 41301 | 41302 | 41305 | 41325 => Some("40001".into()),
            // The columns or their types are not those that were described.
            206 | 207 | 213 | 257 => Some("42000".into()),
            _ => None,
        }
    }

    fn as_error(&self) -> &(dyn Error + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn Error + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn Error + Send + Sync + 'static> {
        self
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        for (expected, errors) in [
            (
                Cause::Outage,
                &[(40613, 17), (49918, 16), (4060, 11), (3906, 16), (9002, 17), (596, 21), (18456, 14)][..],
            ),
            (Cause::Invalid, &[(102, 15), (245, 16), (2628, 16), (8115, 16)]),
            (Cause::Rejected, &[(1205, 13), (2627, 14), (547, 16), (515, 16), (50000, 16)]),
            (Cause::TimedOut, &[(1222, 16)]),
            (Cause::Setup, &[(208, 16), (229, 14), (2812, 16)]),
        ] {
            for (number, severity) in errors {
                assert_eq!(cause(*number, *severity), expected, "{number}");
            }
        }
    }
}
