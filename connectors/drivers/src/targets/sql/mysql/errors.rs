//! Classifies the errors of MySQL and MariaDB by their number, which is more specific than their SQLSTATE.

use sqlx::error::DatabaseError;
use sqlx::mysql::MySqlDatabaseError;

use crate::targets::sql::cause::Cause;

/// The error with which an upsert stops at a row that has another key.
pub(super) const SUBQUERY_HAS_SEVERAL_ROWS: u16 = 1242;
pub(super) const ACCESS_DENIED: u16 = 1045;
pub(super) const UNKNOWN_VARIABLE: u16 = 1193;
const FIELD_HAS_NO_DEFAULT: u16 = 1364;

pub(super) fn number(error: &dyn DatabaseError) -> u16 {
    error.try_downcast_ref::<MySqlDatabaseError>().map_or(0, MySqlDatabaseError::number)
}

/// Returns the column in "Field 'NAME' doesn't have a default value".
pub(super) fn required_column(error: &dyn DatabaseError) -> Option<&str> {
    error.message().split('\'').nth(1).filter(|_| number(error) == FIELD_HAS_NO_DEFAULT)
}

pub(super) fn classify(error: &dyn DatabaseError) -> Cause {
    cause(number(error), error.code().as_deref().unwrap_or_default())
}

fn cause(number: u16, code: &str) -> Cause {
    match number {
        // Out of connections, memory or disk, a quota, or an error of the storage engine.
        1021 | 1030 | 1037 | 1040 | 1041 | 1114 | 1129 | 1135 | 1203 | 1226 | 1461 | 1637
        // A shutdown, a read-only server, or a member that has lost its group.
        | 1047 | 1053 | 1077 | 1290 | 1792 | 1836 | 1874 | 1927 | 3032 | 3100 | 3169 => Cause::Outage,
        // A wrong or expired password, a locked account, a host that is not allowed, or a login without TLS.
        ACCESS_DENIED | 1130 | 1251 | 1698 | 1820 | 1862 | 3118 | 3159 | 3955 | 4151 => Cause::Login,
        // A lock that was not granted in time or at once, a deadlock, or a conflict with another transaction.
        1020 | 1205 | 1213 | 1614 | 1689 | 3058 | 3572 => Cause::Locked,
        1526 | 1591 => Cause::NoPartition,
        // A statement that timed out or was canceled.
        1317 | 1969 | 3024 => Cause::TimedOut,
        1044 | 1142 | 1143 | 1227 | 1345 | 1370 => Cause::Denied,
        // A missing or existing object.
        1007 | 1008 | 1046 | 1049 | 1050 | 1051 | 1054 | 1060 | 1061 | 1091 | 1109 | 1146 | 1305 | 1356 | 1449 | 1932
        // A table, view or column that cannot be written, or an exhausted counter or sequence.
        | 167 | 1036 | 1194 | 1288 | 1348 | 1442 | 1467 | 1471 | 1906 | 3098 | 3105 | 4084 => Cause::Schema,
        // Syntax, ambiguous names, wrong numbers of values, and unsupported features.
        1052 | 1055 | 1064 | 1065 | 1093 | 1110 | 1111 | 1136 | 1149 | 1175 | 1193 | 1231 | 1235 | 1241 | 1295 | 1298
        | 1318 | 1582 => Cause::Statement,
        // A value that is too large or invalid for its column.
        1118 | 1153 | 1264 | 1265 | 1292 | 1300 | 1301 | 1365 | 1366 | 1367 | 1406 | 1411 | 1416 | 1441 | 1690 | 1918
        | 1977 | 3854 | 3988
        // Invalid JSON, or MariaDB's check constraint, which is also how it validates JSON.
        | 3140 | 3141 | 3143 | 3146 | 3156 | 3157 | 3903 | 4025 | 4037 | 4038 => Cause::Invalid,
        1022 | 1062 | 1169 | 1586 | 1859 => Cause::Duplicate,
        // Other constraints, several rows where one is needed, and errors that a trigger or procedure signals.
        1048 | 1172 | 1216 | 1217 | SUBQUERY_HAS_SEVERAL_ROWS | 1263 | FIELD_HAS_NO_DEFAULT | 1369
        | 1423 | 1451 | 1452 | 1643 | 1644 | 1761 | 1762 | 3819 => Cause::Rejected,
        // A signal may set any number.
        _ if code == "45000" => Cause::Rejected,
        _ if code.starts_with("08") => Cause::Outage,
        _ => Cause::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        for (expected, errors) in [
            (Cause::Outage, &[(1040, "08004"), (1053, "08S01"), (1290, "HY000"), (1114, "HY000")][..]),
            (Cause::Login, &[(1045, "28000"), (1862, "HY000")]),
            (Cause::Invalid, &[(1406, "22001"), (1366, "HY000"), (1690, "22003")]),
            (Cause::Duplicate, &[(1062, "23000")]),
            (Cause::Rejected, &[(1364, "HY000"), (3819, "HY000"), (5001, "45000")]),
            (Cause::Locked, &[(1205, "HY000"), (1213, "40001"), (3572, "HY000")]),
            (Cause::NoPartition, &[(1526, "HY000")]),
            (Cause::TimedOut, &[(1317, "70100"), (1969, "70100"), (3024, "HY000")]),
            (Cause::Denied, &[(1142, "42000"), (1143, "42000"), (1370, "42000")]),
            (Cause::Statement, &[(1064, "42000"), (1136, "21S01")]),
            (Cause::Schema, &[(1146, "42S02"), (1305, "42000"), (1449, "HY000"), (167, "22003")]),
            (Cause::Unknown, &[(1105, "HY000")]),
        ] {
            for (number, code) in errors {
                assert_eq!(cause(*number, code), expected, "{number}");
            }
        }
    }
}
