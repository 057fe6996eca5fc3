//! Classifies PostgreSQL's errors by their SQLSTATE (manual, appendix A).

use sqlx::error::DatabaseError;
use sqlx::postgres::PgDatabaseError;

use crate::targets::sql::cause::Cause;

/// The data exceptions that only a value can cause.
const INVALID_VALUE: &[&str] = &[
    "22000", "22001", "22002", "22003", "22004", "22005", "22007", "22008", "22009", "2200B", "2200C", "2200D",
    "2200F", "2200G", "2200L", "2200M", "2200N", "2200S", "2200T", "22010", "22011", "22012", "22013", "22014",
    "22015", "22016", "22018", "22019", "2201B", "2201E", "2201F", "2201G", "2201W", "2201X", "22021", "22022",
    "22023", "22024", "22025", "22026", "22027", "2202E", "2202G", "2202H", "22030", "22031", "22032", "22033",
    "22034", "22035", "22036", "22037", "22038", "22039", "2203A", "2203B", "2203C", "2203D", "2203E", "2203F",
    "2203G", "22P01", "22P02", "22P03", "22P04", "22P05", "22P06",
];

/// The parsers of `tsvector`, `tsquery` and `jsonpath`, which report a bad value as a syntax error.
const VALUE_PARSERS: &[&str] = &[
    "gettoken_query_standard",
    "gettoken_tsvector",
    "get_modifiers",
    "jsonpath_yyerror",
    "makepol",
    "parse_tsquery",
    "prssyntaxerror",
];

pub(super) fn classify(error: &dyn DatabaseError) -> Cause {
    let Some(error) = error.try_downcast_ref::<PgDatabaseError>() else { return Cause::Unknown };

    match cause(error.code(), error.routine().unwrap_or_default()) {
        // The server looks for the partition before it checks `NOT NULL`, so the message may just lack a field.
        Cause::NoPartition if error.detail().is_some_and(has_null_key) => Cause::Unknown,
        cause => cause,
    }
}

/// Reads "Partition key of the failing row contains (shop, day) = (1, null)."
fn has_null_key(detail: &str) -> bool {
    detail.split_once(" = (").is_some_and(|(_, values)| values.split([',', ')']).any(|value| value.trim() == "null"))
}

pub(super) fn required_column(error: &dyn DatabaseError) -> Option<&str> {
    error.try_downcast_ref::<PgDatabaseError>().filter(|error| error.code() == "23502")?.column()
}

/// `routine` is the server's function that raised the error. It tells apart conditions that share a code.
fn cause(code: &str, routine: &str) -> Cause {
    match (code, routine) {
        ("23514", "ExecFindPartition") => Cause::NoPartition,
        // A row security policy may be missing for one row, or for all of them.
        ("42501", "ExecWithCheckOptions") => Cause::Unknown,
        // A `bigint`, such as the next number of a sequence, does not fit a narrower column.
        ("22003", "int84" | "int82") => Cause::Unknown,
        // The server has run out of transaction ids.
        ("54000", "GetNewTransactionId" | "GetNewMultiXactId") => Cause::Outage,
        ("42601", _) if VALUE_PARSERS.contains(&routine) => Cause::Invalid,
        _ => cause_of_code(code),
    }
}

fn cause_of_code(code: &str) -> Cause {
    match code {
        _ if INVALID_VALUE.contains(&code) => Cause::Invalid,
        // A value is too large for an index, or nested too deeply.
        "54000" | "54001" => Cause::Invalid,
        // Constraints, a view's check option, a row that is updated twice, and errors that a function raises.
        "21000" | "23000" | "23001" | "23502" | "23503" | "23514" | "23P01" | "44000" | "P0001" | "P0002" | "P0003"
        | "P0004" => Cause::Rejected,
        "23505" => Cause::Duplicate,
        // Syntax, types, ambiguous names and unsupported features.
        "0A000" | "25001" | "42601" | "42602" | "42611" | "42622" | "42701" | "42702" | "42712" | "42725" | "42803"
        | "42804" | "42846" | "42883" | "42939" | "42P02" | "42P08" | "42P09" | "42P13" | "42P16" | "42P18"
        | "42P19" | "42P20" | "42P21" | "42P22" | "54011" | "54023" => Cause::Statement,
        // Missing or existing objects, an exhausted sequence, a generated column, `ON CONFLICT` without its index, and
        // a relation that cannot be written, such as a view or a published table without a replica identity.
        "2200H" | "2BP01" | "3D000" | "3F000" | "42703" | "42704" | "42710" | "42723" | "42809" | "42830" | "428C9"
        | "42P01" | "42P04" | "42P06" | "42P07" | "42P10" | "42P17" | "55000" => Cause::Schema,
        "42501" => Cause::Denied,
        "28000" | "28P01" => Cause::Login,
        // A serialization failure, a deadlock, or a lock that was not granted in time.
        "40001" | "40P01" | "55P03" => Cause::Locked,
        "57014" => Cause::TimedOut,
        // The server is a read-only standby, as after a failover.
        "25006" => Cause::Outage,
        // The server has ended a session that was silent in a transaction.
        "25P03" => Cause::Outage,
        // The connection; resources such as disk space; a shutdown; the server's own I/O.
        _ if ["08", "53", "57", "58"].iter().any(|class| code.starts_with(class)) => Cause::Outage,
        _ => Cause::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        for (codes, expected) in [
            ("08006 53300 53100 57P01 57P02 57P03 58030 25006", Cause::Outage),
            ("28P01 28000", Cause::Login),
            ("22P02 22021 22003 54000", Cause::Invalid),
            ("23505", Cause::Duplicate),
            ("23503 23502 23514 P0001", Cause::Rejected),
            ("42601 42804 42883 0A000", Cause::Statement),
            ("42P01 42P10 3D000 2200H 428C9 55000", Cause::Schema),
            ("42501", Cause::Denied),
            ("55P03 40001 40P01", Cause::Locked),
            ("57014", Cause::TimedOut),
            ("XX000 XX001 22ZZZ", Cause::Unknown),
        ] {
            for code in codes.split(' ') {
                assert_eq!(cause(code, ""), expected, "{code}");
            }
        }
        assert_eq!(cause("42501", "ExecWithCheckOptions"), Cause::Unknown);
        assert_eq!(cause("54000", "GetNewTransactionId"), Cause::Outage);
    }
}
