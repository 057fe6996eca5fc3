//! MySQL, MariaDB and other databases that use their protocol.

mod connection;
mod errors;
mod login;
mod options;
mod schema;
mod values;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Field, KindInfo, TargetKind};
use sqlx::error::DatabaseError;

use self::login::Login;
use super::argument::Argument;
use super::cause::Cause;
use super::driver::{Column, Connection, Database, Insert, Prepared, column_labels, list};
use super::target::Sql;
use super::text::Quotes;
use super::{IGNORED, NOTES, OPERATIONS, fields};

const CONNECTION: Field = Field::text(
    "connection",
    "the connection string: `USER:PASSWORD@(HOST:PORT)/DATABASE?tls=true` or \
     `mysql://USER:PASSWORD@HOST:PORT/DATABASE`. A parameter such as `sql_mode` sets that system variable",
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
        tested_with: "MySQL 9.6 and MariaDB 10.11",
        notes: NOTES,
        example: "connection: root:secret@(localhost:3306)/store\n\
                  statement: INSERT INTO orders (id, body) VALUES (:message_id, :body) ON DUPLICATE KEY UPDATE id = id",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move {
            let login = Login::new(options::read(&settings.values)?, &settings.values, None);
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
        tested_with: "MySQL 9.6 and MariaDB 10.11, which use the same protocol",
        ..MYSQL.about
    },
    ..MYSQL
};

/// SingleStore.
pub const SINGLESTORE: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.singlestore",
        about: "Runs SQL in SingleStore.",
        tested_with: "MySQL 9.6 and MariaDB 10.11, which use the same protocol",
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
    let mut options = options::read(connection)?;
    options.driver = options.driver.enable_cleartext_plugin(true);
    let login = Login::new(options, &settings.values, Some(passwords));
    Sql::create(settings, OPERATIONS, Box::new(Mysql(Arc::new(login))))
}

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

    fn delete(&self, table: &str, key: &[&Column]) -> Prepared {
        super::driver::delete(table, key, |_, column| format!("`{}` = ?", column.name.replace('`', "``")))
    }

    fn insert(&self, insert: Insert<'_>) -> (Prepared, Vec<Argument>) {
        let Insert { table, columns, key, updated, conflicts_only_on_key, rows, .. } = insert;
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
        let parameter_forms = rows.iter().flat_map(|_| columns.iter().map(|column| column.form.clone())).collect();
        // The server limits the prepared statements of all clients, and each number of rows would be another one.
        let prepared = Prepared {
            sql: sql.into(),
            parameter_forms,
            parameter_labels: column_labels(&columns),
            is_persistent: rows.len() == 1,
        };
        (prepared, rows.into_iter().flatten().collect())
    }

    fn is_conflict_with_other_key(&self, error: &dyn DatabaseError) -> bool {
        errors::number(error) == errors::SUBQUERY_HAS_SEVERAL_ROWS
    }

    fn required_column<'a>(&self, error: &'a dyn DatabaseError) -> Option<&'a str> {
        errors::required_column(error)
    }

    fn classify(&self, error: &dyn DatabaseError) -> Cause {
        errors::classify(error)
    }
}
