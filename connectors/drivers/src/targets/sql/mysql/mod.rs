//! MySQL, MariaDB and other databases that use their protocol.

mod connection;
mod options;
mod schema;
mod values;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Field, KindInfo, TargetKind};
use sqlx::error::DatabaseError;
use sqlx::mysql::MySqlDatabaseError;

use self::connection::Login;
use super::argument::Argument;
use super::driver::{Cause, Column, Connection, Database, Insert, Prepared, list};
use super::target::Sql;
use super::text::Quotes;
use super::{IGNORED, NOTES, OPERATIONS, fields};

const CONNECTION: Field = Field::text(
    "connection",
    "the connection string: `USER:PASSWORD@(HOST:PORT)/DATABASE?tls=true` or \
     `mysql://USER:PASSWORD@HOST:PORT/DATABASE`",
)
.required()
.secret()
.example("root:secret@(localhost:3306)/store");

/// MySQL and MariaDB.
pub const MYSQL: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.mysql",
        about: "Runs SQL in MySQL or MariaDB. Avoid `INSERT IGNORE`, which also truncates values that do not fit.",
        fields: &fields(CONNECTION),
        ignored: IGNORED,
        tested_with: "MariaDB 10.11",
        notes: NOTES,
        example: "connection: root:secret@(localhost:3306)/store\n\
                  statement: INSERT INTO orders (id, body) VALUES (:message_id, :body) ON DUPLICATE KEY UPDATE id = id",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move {
            let login = Login { options: options::read(&settings.values)?, passwords: None };
            Sql::create(&settings, OPERATIONS, Box::new(Mysql(Arc::new(login))))
        }
        .boxed()
    },
};

/// Percona Server.
pub const PERCONA: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.percona",
        about: "Runs SQL in Percona Server.",
        tested_with: "MariaDB 10.11, which uses the same protocol",
        ..MYSQL.about
    },
    ..MYSQL
};

/// SingleStore.
pub const SINGLESTORE: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.singlestore",
        about: "Runs SQL in SingleStore.",
        tested_with: "MariaDB 10.11, which uses the same protocol",
        ..MYSQL.about
    },
    ..MYSQL
};

/// Creates a target that gets a new password for each connection. `connection` has the other options, and must require
/// TLS, because the server needs such a password as it is.
#[cfg(feature = "aws")]
pub(super) fn with_passwords(
    settings: &kubemq_connectors::Settings,
    connection: &kubemq_connectors::Values,
    passwords: super::driver::PasswordSource,
) -> Result<Box<dyn kubemq_connectors::Target>, kubemq_connectors::Failure> {
    let login = Login { options: options::read(connection)?.enable_cleartext_plugin(true), passwords: Some(passwords) };
    Sql::create(settings, OPERATIONS, Box::new(Mysql(Arc::new(login))))
}

/// The error number with which an upsert stops at a row that has another key.
const SUBQUERY_HAS_SEVERAL_ROWS: u16 = 1242;

struct Mysql(Arc<Login>);

#[async_trait]
impl Database for Mysql {
    fn quotes(&self) -> Quotes {
        Quotes::Mysql
    }

    fn address(&self) -> String {
        match self.0.options.get_socket() {
            Some(socket) => socket.display().to_string(),
            None => format!("{}:{}", self.0.options.get_host(), self.0.options.get_port()),
        }
    }

    async fn connect(&self, timeout: Duration) -> Result<Box<dyn Connection>, sqlx::Error> {
        connection::connect(&self.0, timeout).await
    }

    fn begin(&self, isolation_level: Option<&str>) -> Vec<String> {
        let level = isolation_level
            .map(|level| format!("SET TRANSACTION ISOLATION LEVEL {}", level.replace('_', " ").to_uppercase()));
        level.into_iter().chain(["START TRANSACTION".to_owned()]).collect()
    }

    fn insert(&self, insert: Insert<'_>) -> (Prepared, Vec<Argument>) {
        let Insert { table, columns, key, updated, conflicts_only_on_key, rows } = insert;
        let name = |_: usize, column: &Column| format!("`{}`", column.name.replace('`', "``"));
        let row = format!("({})", list(&columns, |_, _| "?".to_owned()));
        let values = vec![row.as_str(); rows.len()].join(",");
        let mut sql = format!("INSERT INTO {table} ({}) VALUES {values}", list(&columns, name));
        if let Some(unchanged) = key.iter().chain(&columns).find(|column| !column.is_generated && !key.is_empty()) {
            let unchanged = name(0, unchanged);
            // Unlike `INSERT IGNORE`, an assignment that changes nothing does not hide other errors.
            let mut value = unchanged.clone();
            if !conflicts_only_on_key {
                // The clause applies to a conflict on any unique index. If the existing row has another key, the
                // subquery fails the statement.
                let existing = list(&key, name);
                let new = list(&key, |index, column| format!("VALUES({})", name(index, column)));
                value = format!("IF(IF(({existing}) <=> ({new}), 1, (SELECT 1 UNION SELECT 2)), {value}, {value})");
            }
            sql.push_str(&format!(" ON DUPLICATE KEY UPDATE {unchanged} = {value}"));
            for column in &updated {
                sql.push_str(&format!(", {0} = VALUES({0})", name(0, column)));
            }
        }
        let parameter_forms = rows.iter().flat_map(|_| columns.iter().map(|column| column.form)).collect();
        // The server limits the prepared statements of all clients, and each number of rows would be another one.
        let prepared = Prepared { sql: sql.into(), parameter_forms, is_persistent: rows.len() == 1 };
        (prepared, rows.into_iter().flatten().collect())
    }

    fn is_conflict_with_other_key(&self, error: &dyn DatabaseError) -> bool {
        error.try_downcast_ref::<MySqlDatabaseError>().is_some_and(|error| error.number() == SUBQUERY_HAS_SEVERAL_ROWS)
    }

    fn classify(&self, error: &dyn DatabaseError) -> Cause {
        let number = error.try_downcast_ref::<MySqlDatabaseError>().map_or(0, MySqlDatabaseError::number);
        cause(number, error.code().as_deref().unwrap_or_default())
    }
}

/// Classifies a server error by its MySQL error number, which is more specific than its SQLSTATE.
fn cause(number: u16, code: &str) -> Cause {
    match number {
        // Authentication or an unknown database; out of connections, memory or disk; a shutdown; a read-only server.
        1040 | 1044 | 1045 | 1049 | 1129 | 1130 | 1203 | 1226 | 1021 | 1037 | 1038 | 1041 | 1114 | 1053 | 1077
        | 1290 | 1461 | 1792 | 1836 | 1927 | 3169 => Cause::Outage,
        // A lock wait or a statement that timed out or was canceled.
        1205 | 1317 | 1969 | 3024 => Cause::TimedOut,
        // A missing privilege or procedure.
        1142 | 1143 | 1305 | 1370 => Cause::Setup,
        // A syntax error, or a value that is too large or invalid for its column.
        1064 | 1065 | 1153 | 1366 | 1136 | 1264 | 1265 | 1292 | 1406 | 4025 | 3140 => Cause::Invalid,
        _ => match code.get(..2).unwrap_or_default() {
            "08" | "28" => Cause::Outage,
            "22" => Cause::Invalid,
            _ => Cause::Rejected,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        for (expected, errors) in [
            (Cause::Outage, [(1040, "08004"), (1045, "28000"), (1053, "08S01"), (1290, "HY000")]),
            (Cause::Invalid, [(1064, "42000"), (1406, "22001"), (1366, "HY000"), (1690, "22003")]),
            (Cause::Rejected, [(1062, "23000"), (1213, "40001"), (1146, "42S02"), (1364, "HY000")]),
            (Cause::TimedOut, [(1205, "HY000"), (1317, "70100"), (1969, "70100"), (3024, "HY000")]),
            (Cause::Setup, [(1142, "42000"), (1143, "42000"), (1305, "42000"), (1370, "42000")]),
        ] {
            for (number, code) in errors {
                assert_eq!(cause(number, code), expected, "{number}");
            }
        }
    }
}
