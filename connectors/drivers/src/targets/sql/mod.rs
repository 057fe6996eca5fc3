//! SQL databases: their settings and operations. `target.rs` serves all of them, and `driver.rs` hides how they differ.

mod abandoned;
pub(super) mod argument;
mod assignments;
mod cause;
mod deletion;
mod driver;
mod fence;
pub(super) mod form;
mod logins;
mod managed;
#[cfg(feature = "mssql")]
mod mssql;
mod mysql;
mod pool;
mod postgres;
#[cfg(feature = "aws")]
mod rds;
pub(super) mod rows;
mod script;
mod session;
mod table;
mod target;
pub(super) mod text;

use kubemq_connectors::{Field, Operation, field_list};

#[cfg(feature = "cassandra")]
pub(crate) use self::driver::describe_error;
pub use self::managed::{AZURE_MYSQL, AZURE_POSTGRES, CLOUD_SQL_MYSQL, CLOUD_SQL_POSTGRES, RDS_MARIADB, REDSHIFT};
#[cfg(feature = "mssql")]
pub use self::mssql::{AZURE_SQL, MSSQL, RDS_MSSQL};
pub use self::mysql::{MYSQL, PERCONA, SINGLESTORE};
pub use self::postgres::{COCKROACHDB, CRATE, POSTGRES};
pub(crate) use self::postgres::{postgres_failure, postgres_servers};
#[cfg(feature = "aws")]
pub use self::rds::{RDS_MYSQL, RDS_POSTGRES};

/// Returns the fields of a kind. Only `connection` differs between kinds.
const fn fields(connection: Field) -> [Field; 12] {
    field_list![connection, ..MESSAGE_FIELDS, CA, MAX_CONNECTIONS, LIFETIME, TIMEOUT]
}

/// The settings that turn a message into SQL.
const MESSAGE_FIELDS: &[Field] = &[
    STATEMENT,
    table::TABLE,
    table::COLUMNS,
    table::IGNORE_FIELDS,
    table::KEY,
    table::ON_CONFLICT,
    crate::targets::tombstone::DELETE,
];

const STATEMENT: Field = Field::text(
    "statement",
    "the SQL to run for each message, for senders that do not send SQL themselves: one or more statements, with \
         the placeholders `:message_id`, `:channel`, `:sequence`, `:client_id`, `:metadata`, `:date`, `:year`, \
         `:month`, `:day`, `:hour`, `:body`, `:body.FIELD` or `:tags.NAME` as values",
)
.example("INSERT INTO orders (id, body) VALUES (:message_id, :body)");
const CA: Field =
    Field::text("ca_cert", "CA certificates for verifying the server, in PEM, in addition to the system's");
const MAX_CONNECTIONS: Field =
    Field::number("max_open_connections", 1, i32::MAX as i64, "maximum number of connections").default("20");
const LIFETIME: Field = Field::number(
    "connection_max_lifetime_seconds",
    1,
    i32::MAX as i64,
    "seconds after which a connection is replaced",
)
.default("3600");
const TIMEOUT: Field =
    Field::number("timeout_seconds", 1, 86_400, "seconds after which a statement is canceled").default("30");

const IGNORED: &[&str] = &["max_idle_connections"];

pub(super) const PARAMETERS: Field = Field::text(
    "parameters",
    "values for the `:NAME` placeholders in the statements, as a JSON object; they are never interpreted as SQL. If \
     this is omitted, a colon has no special meaning",
)
.example(r#"{"id": 5}"#);

const QUERY: Operation = Operation {
    name: "query",
    about: "runs one statement and returns its rows as a JSON array",
    fields: &[PARAMETERS],
};
const EXEC: Operation = Operation {
    name: "exec",
    about: "runs `;`-separated statements in order, without a surrounding transaction",
    fields: &[PARAMETERS],
};
const TRANSACTION: Operation = Operation {
    name: "transaction",
    about: "runs `;`-separated statements in one transaction",
    fields: &[
        PARAMETERS,
        Field::choice(
            "isolation_level",
            &["read_uncommitted", "read_committed", "repeatable_read", "serializable"],
            "the transaction's isolation level; defaults to the database's",
        ),
    ],
};

const OPERATIONS: &[Operation] = &[QUERY, EXEC, TRANSACTION];

/// What a redelivered message does, and how to prevent duplicates.
const NOTES: &str = "A message may be delivered twice if the broker or the database fails after the write was \
     confirmed and before the message was acknowledged. To store each message exactly once, put its id in a column \
     with a unique key, and either name that column in `key` or make the statement skip rows that already exist. \
     `table` needs the privileges SELECT and INSERT, UPDATE to overwrite rows, DELETE for tombstones, and in \
     PostgreSQL USAGE on the sequence of a `serial` column. A binding reads the table's \
     columns again when a field has no column, and otherwise once a second. For up to a second after `ALTER TABLE` it \
     may therefore use a column's old type.";
