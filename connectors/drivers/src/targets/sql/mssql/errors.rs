//! SQL Server's errors, in the form that the other databases' errors have.

use std::borrow::Cow;
use std::error::Error;
use std::time::Duration;

use sqlx::error::{DatabaseError, ErrorKind};

use crate::targets::sql::cause::Cause;

/// A deadlock, or a conflict between snapshots or in a memory-optimized table.
const CONFLICTS: [u32; 6] = [1205, 3960, 41301, 41302, 41305, 41325];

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

    /// Returns the column in "Cannot insert the value NULL into column 'NAME'".
    pub(super) fn required_column(&self) -> Option<&str> {
        self.message.split('\'').nth(1).filter(|_| self.number == 515)
    }

    /// Returns whether the statement has a syntax error, or names something that is missing or forbidden.
    pub(super) fn is_wrong_statement(&self) -> bool {
        matches!(self.number, 102 | 105 | 156 | 170 | 207 | 208 | 229 | 2812)
    }
}

/// Converts an error of the driver.
pub(super) fn convert(error: tiberius::error::Error) -> sqlx::Error {
    use tiberius::error::Error::{Conversion, Encoding, Io, Server, Tls, Utf8, Utf16};
    match error {
        Server(token) => {
            let number = token.code();
            let message = format!("{} (error {})", token.message(), token.code());
            sqlx::Error::Database(Box::new(ServerError { number, message, cause: cause(number, token.class()) }))
        }
        Io { kind, message } => std::io::Error::new(kind, message).into(),
        Tls(reason) => std::io::Error::other(format!(
            "the TLS handshake failed: {reason}; if the server's certificate is self-signed, set `ca_cert`, or add \
             `TrustServerCertificate=true` to `connection` to skip the verification"
        ))
        .into(),
        Conversion(_) | Encoding(_) | Utf8 | Utf16 => sqlx::Error::Decode(error.into()),
        other => std::io::Error::other(other).into(),
    }
}

fn cause(number: u32, severity: u8) -> Cause {
    match number {
        // The errors that Microsoft lists as transient in Azure SQL: a failover, throttling or a paused database.
        615 | 926 | 4060 | 4221 | 10928 | 10929 | 10936 | 40143 | 40197 | 40501 | 40540 | 40613 | 49918..=49920
        // A database that is offline, recovering, read-only, on a secondary replica, or full.
        | 921 | 922 | 927 | 942 | 952 | 976 | 978 | 983 | 3906 | 6005 | 18401 | 40544 => Cause::Outage,
        // A login, or a firewall.
        4064 | 18452 | 18456 | 18470 | 18486..=18488 | 40532 | 40615 => Cause::Login,
        // From 17 on, the server lacks a resource such as memory or log space. From 20 on, it closes the connection.
        _ if severity >= 17 => Cause::Outage,
        1222 => Cause::Locked,
        _ if CONFLICTS.contains(&number) => Cause::Locked,
        // 1088 is also the response to `SET IDENTITY_INSERT` without the privilege ALTER.
        229 | 230 | 262 | 297 | 300 | 916 | 1088 | 8104 => Cause::Denied,
        // A missing or existing object, a parameter, or types that never convert.
        137 | 195 | 201 | 206..=208 | 213 | 257 | 911 | 2714 | 2812 | 3701 | 4121 | 8144 | 8145
        // A column or view that cannot be written, a disabled index, or a session option that an index needs.
        | 271 | 273 | 334 | 544 | 545 | 1934 | 4403 | 4405 | 4406 | 5316 | 8102 | 8655 | 13536
        // An exhausted sequence.
        | 11728 => Cause::Schema,
        102 | 105 | 109 | 110 | 156 | 170 | 209 | 402 | 4104 | 8003 | 8120 | 10713 => Cause::Statement,
        // A value that is too large or invalid for its column or index.
        220 | 232 | 235 | 241 | 242 | 244 | 245 | 248 | 295 | 511 | 517 | 537 | 1946 | 2628 | 8114 | 8115 | 8134 | 8152
        | 8169 | 9400..=9465 | 13609 => Cause::Invalid,
        // Constraints, several rows where one is needed, and errors that a trigger or procedure raises.
        512 | 515 | 547 | 548 | 550 | 3609 | 8672 | 50000.. => Cause::Rejected,
        2601 | 2627 => Cause::Duplicate,
        _ => Cause::Unknown,
    }
}

impl DatabaseError for ServerError {
    fn message(&self) -> &str {
        &self.message
    }

    /// The protocol has no SQLSTATE. These are the ones that a session acts on.
    fn code(&self) -> Option<Cow<'_, str>> {
        match self.number {
            number if CONFLICTS.contains(&number) => Some("40001".into()),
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
            (Cause::Outage, &[(40613, 17), (49918, 16), (4060, 11), (3906, 16), (9002, 17), (596, 21)][..]),
            (Cause::Invalid, &[(245, 16), (2628, 16), (8115, 16)]),
            (Cause::Duplicate, &[(2627, 14)]),
            (Cause::Rejected, &[(547, 16), (515, 16), (50000, 16)]),
            (Cause::Locked, &[(1222, 16), (1205, 13)]),
            (Cause::Login, &[(18456, 14), (40615, 14)]),
            (Cause::Statement, &[(102, 15)]),
            (Cause::Schema, &[(208, 16), (2812, 16), (8655, 16), (11728, 16)]),
            (Cause::Denied, &[(229, 14), (1088, 16)]),
            (Cause::Unknown, &[(33504, 16), (7391, 16)]),
        ] {
            for (number, severity) in errors {
                assert_eq!(cause(*number, *severity), expected, "{number}");
            }
        }
    }
}
