//! PostgreSQL and other databases that use its protocol.

mod connection;
mod errors;
mod multiranges;
mod options;
mod types;
mod values;

use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Settings, Target, TargetKind, Values};
use sqlx::error::DatabaseError;
use sqlx::postgres::PgConnectOptions;

use self::connection::Connector;
use super::argument::Argument;
use super::cause::Cause;
use super::driver::{Column, Connection, Database, Insert, Prepared, column_labels, describe_error, list};
use super::form::ParameterForm;
use super::target::Sql;
use super::text::Quotes;
use super::{EXEC, IGNORED, NOTES, OPERATIONS, QUERY, fields};

const CONNECTION: Field = Field::text(
    "connection",
    "the connection string: `postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=verify-full`, or `host=… user=…` \
     pairs. Several hosts, separated by commas, are tried in order; add `target_session_attrs=read-write` to skip standbys",
)
.required()
.secret()
.example("postgres://postgres:secret@localhost:5432/postgres");

/// The size of the values in one slice of a batch. For much larger arrays the server gets fresh memory from its kernel
/// in every statement: 500 rows of 1 KiB caused 633 page faults in one slice, and 143 in ten.
const SLICE_BYTES: usize = 64 << 10;
/// Maximum number of arrays in a statement with several slices.
const MAX_ARRAYS: usize = 256;

/// PostgreSQL.
pub const POSTGRES: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.postgres",
        about: "Runs SQL in PostgreSQL.",
        fields: &fields(CONNECTION),
        ignored: IGNORED,
        tested_with: "PostgreSQL 15 and 18, directly and through PgBouncer 1.18",
        notes: NOTES,
        example: "connection: postgres://postgres:secret@localhost:5432/postgres\n\
                  statement: INSERT INTO orders (id, body) VALUES (:message_id, :body) ON CONFLICT (id) DO NOTHING",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| async move { create(&settings, OPERATIONS, true) }.boxed(),
};

/// CockroachDB.
pub const COCKROACHDB: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.cockroachdb",
        about: "Runs SQL in CockroachDB. If the database asks for a transaction to be retried, it is tried up to ten \
             times.",
        tested_with: "PostgreSQL 15, which uses the same protocol",
        example: "connection: postgres://root@localhost:26257/defaultdb?sslmode=disable\n\
                  statement: UPSERT INTO orders (id, body) VALUES (:message_id, :body)",
        ..POSTGRES.about
    },
    operations: OPERATIONS,
    connect: |settings| async move { create(&settings, OPERATIONS, false) }.boxed(),
};

const CRATEDB_OPERATIONS: &[Operation] = &[QUERY, EXEC];

/// CrateDB.
pub const CRATE: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.crate",
        about: "Runs SQL in CrateDB, which has no transactions. New rows become visible after `REFRESH TABLE`.",
        tested_with: "PostgreSQL 15, which uses the same protocol",
        example: "connection: postgres://crate@localhost:5432/doc\n\
                  statement: INSERT INTO orders (id, body) VALUES (:message_id, :body) ON CONFLICT (id) DO NOTHING",
        ..POSTGRES.about
    },
    operations: CRATEDB_OPERATIONS,
    connect: |settings| async move { create(&settings, CRATEDB_OPERATIONS, false) }.boxed(),
};

fn create(
    settings: &Settings,
    operations: &'static [Operation],
    is_postgres: bool,
) -> Result<Box<dyn Target>, Failure> {
    let connector = Connector::new(options::read(&settings.values)?, is_postgres);
    Sql::create(settings, operations, Box::new(Postgres(connector)))
}

/// Creates a target that gets a new password for each connection. `connection` has the other options.
#[cfg(feature = "aws")]
pub(super) fn with_passwords(
    settings: &Settings,
    connection: &Values,
    passwords: super::driver::PasswordSource,
) -> Result<Box<dyn Target>, Failure> {
    let mut connector = Connector::new(options::read(connection)?, true);
    connector.passwords = Some(passwords);
    Sql::create(settings, OPERATIONS, Box::new(Postgres(connector)))
}

/// Reads a binding's `connection` and `ca_cert`, and returns the options for each of its servers.
pub(crate) fn postgres_servers(values: &Values) -> Result<Vec<PgConnectOptions>, Failure> {
    Ok(options::read(values)?.servers)
}

/// Converts an error for which no message is at fault.
pub(crate) fn postgres_failure(error: &sqlx::Error) -> Failure {
    match error.as_database_error().map(errors::classify) {
        Some(cause @ (Cause::Statement | Cause::Schema | Cause::Denied | Cause::Login)) => {
            cause.failure(describe_error(error), true)
        }
        _ => Failure::unavailable(describe_error(error)),
    }
}

struct Postgres(Connector);

#[async_trait]
impl Database for Postgres {
    fn quotes(&self) -> Quotes {
        Quotes::Postgres
    }

    fn address(&self) -> String {
        let address = |server: &PgConnectOptions| {
            let host = server.get_socket().map_or_else(|| server.get_host().into(), |socket| socket.to_string_lossy());
            format!("{host}:{}", server.get_port())
        };
        self.0.options.servers.iter().map(address).collect::<Vec<_>>().join(",")
    }

    fn server_count(&self) -> u32 {
        u32::try_from(self.0.options.servers.len()).unwrap_or(u32::MAX)
    }

    async fn connect(&self, timeout: Duration) -> Result<Box<dyn Connection>, sqlx::Error> {
        self.0.connect(timeout).await
    }

    fn begin(&self, isolation_level: Option<&str>) -> Vec<String> {
        vec![match isolation_level {
            None => "BEGIN".into(),
            Some(level) => format!("BEGIN ISOLATION LEVEL {}", level.replace('_', " ")),
        }]
    }

    /// Each column is sent as one array or a few, so that there are few different statements to prepare.
    fn delete(&self, table: &str, key: &[&Column]) -> Prepared {
        super::driver::delete(table, key, |index, column| {
            format!("{} = ${}::{}", identifier(&column.name), index + 1, column.cast)
        })
    }

    fn insert(
        &self,
        Insert { table, columns, key, updated, fixed, rows, .. }: Insert<'_>,
    ) -> (Prepared, Vec<Argument>) {
        let name = |_: usize, column: &Column| identifier(&column.name);
        let slices = if self.0.is_postgres { slices(&rows, columns.len()) } else { 1 };
        let overriding = if columns.iter().any(|column| column.is_identity) { " OVERRIDING SYSTEM VALUE" } else { "" };
        let alias = if fixed.is_empty() { "" } else { " AS existing" };
        let mut sql = format!(
            "INSERT INTO {table}{alias} ({}){overriding} SELECT {} FROM {} AS batch ({})",
            list(&columns, name),
            list(&columns, |index, column| format!("c{index}::{}", column.cast)),
            unnest(&columns, slices),
            list(&columns, |index, _| format!("c{index}")),
        );
        if !key.is_empty() {
            sql.push_str(&format!(" ON CONFLICT ({}) DO {}", list(&key, name), conflict_action(&updated, &fixed)));
        }
        let slice_rows = rows.len().div_ceil(slices);
        let mut arrays: Vec<Vec<Argument>> =
            (0..slices * columns.len()).map(|_| Vec::with_capacity(slice_rows)).collect();
        for (index, row) in rows.into_iter().enumerate() {
            let slice = arrays.iter_mut().skip(index / slice_rows * columns.len());
            slice.zip(row).for_each(|(array, value)| array.push(value));
        }
        let parameter_forms = columns.iter().map(|column| column.form.clone()).cycle().take(arrays.len()).collect();
        let prepared = Prepared {
            sql: sql.into(),
            parameter_forms,
            parameter_labels: column_labels(&columns),
            is_persistent: true,
        };
        (prepared, arrays.into_iter().map(Argument::Column).collect())
    }

    fn required_column<'a>(&self, error: &'a dyn DatabaseError) -> Option<&'a str> {
        errors::required_column(error)
    }

    fn classify(&self, error: &dyn DatabaseError) -> Cause {
        errors::classify(error)
    }
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns what an insert does to an existing row.
fn conflict_action(updated: &[&Column], fixed: &[&Column]) -> String {
    let assignments = list(updated, |_, column| format!("{0} = excluded.{0}", identifier(&column.name)));
    let Some(first) = fixed.first() else {
        return if updated.is_empty() { "NOTHING".to_owned() } else { format!("UPDATE SET {assignments}") };
    };

    // SQL cannot raise an error, but a cast that fails quotes its text.
    let mut changes = String::new();
    for Column { name, .. } in fixed {
        let error = connection::literal(&format!("the identity column `{name}` cannot be changed to "));
        let name = identifier(name);
        changes += &format!("WHEN existing.{name} <> excluded.{name} THEN ({error} || excluded.{name})::boolean ");
    }

    if updated.is_empty() {
        return format!("UPDATE SET {} = DEFAULT WHERE CASE {changes}ELSE false END", identifier(&first.name));
    }
    format!("UPDATE SET {assignments} WHERE CASE {changes}ELSE true END")
}

/// Returns into how many slices to divide rows. It is a power of two, to limit the number of different statements.
fn slices(rows: &[Vec<Argument>], columns: usize) -> usize {
    let bytes: usize = rows.iter().flatten().map(Argument::size).sum();
    let wanted = bytes.div_ceil(SLICE_BYTES).next_power_of_two();
    let slices = wanted.min(MAX_ARRAYS / columns.max(1)).min(rows.len()).max(1);
    1 << slices.ilog2()
}

/// Returns the expression that turns the arrays of all slices into rows, in order.
fn unnest(columns: &[&Column], slices: usize) -> String {
    let array = |index: usize, column: &Column| {
        format!("${}::{}", index + 1, if column.form == ParameterForm::Bytes { "bytea[]" } else { "text[]" })
    };
    if slices == 1 {
        return format!("unnest({})", list(columns, array));
    }
    // Unlike in `FROM`, the server does not copy the rows into a temporary store here.
    let select = |slice: usize| {
        let values = list(columns, |index, column| format!("unnest({})", array(slice * columns.len() + index, column)));
        format!("SELECT {values}")
    };
    format!("({})", (0..slices).map(select).collect::<Vec<_>>().join(" UNION ALL "))
}
