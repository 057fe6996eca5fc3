//! Microsoft SQL Server and Azure SQL.

mod connection;
mod errors;
mod options;
mod schema;
mod values;

use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, Settings, Target, TargetKind};
use sqlx::error::DatabaseError;

use self::errors::ServerError;
use self::options::Login;
use super::argument::Argument;
use super::cause::Cause;
use super::driver::{Column, Connection, Database, Insert, Prepared, column_labels, list};
use super::target::Sql;
use super::text::Quotes;
use super::{IGNORED, OPERATIONS, fields};

const CONNECTION: Field = Field::text(
    "connection",
    "the connection string: `sqlserver://USER:PASSWORD@HOST:PORT?database=NAME&encrypt=true` or \
     `server=HOST,PORT;user id=USER;password=PASSWORD;database=NAME`. `encrypt` is `true`, `strict`, `false` (only the \
     login is encrypted) or `disable`. The default is `true`. A server with a self-signed certificate needs \
     `ca_cert`, or `TrustServerCertificate=true`, which skips the verification. In Azure, `fedauth=ActiveDirectoryDefault` logs in with the broker's identity",
)
.required()
.secret()
.example("sqlserver://sa:secret@localhost:1433?database=shop");

/// SQL Server.
pub const MSSQL: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.mssql",
        about: "Runs SQL in Microsoft SQL Server.",
        fields: &fields(CONNECTION),
        ignored: IGNORED,
        tested_with: "a stand-in: a scripted server that speaks the TDS protocol but runs no SQL",
        notes: "To store a redelivered message only once, put its id in a column with a unique index and name that \
             column in `key`, which makes `table` use `MERGE`. An identity column is written only after `debezium`, or if \
             `key` or `columns` names it, which needs the privilege ALTER. Statements run with `XACT_ABORT ON`. From the first `DECLARE`, `IF`, `WHILE`, `BEGIN` block or \
             definition of a routine on, the rest of the text is sent as one batch, which a retry repeats as a whole. \
             A time with an offset is converted to UTC for `datetime` and `datetime2`. A query returns `decimal` and \
             `money` as strings; cast `money` above 100 billion to `decimal` to keep all digits. A named instance \
             needs its port, and Windows authentication is not supported.",
        example: "connection: sqlserver://sa:secret@localhost:1433?database=shop\ntable: dbo.orders\nkey: id",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| async move { create(&settings) }.boxed(),
};

/// Amazon RDS for SQL Server.
pub const RDS_MSSQL: TargetKind = TargetKind {
    about: KindInfo { name: "aws.rds.mssql", about: "Runs SQL in Amazon RDS for SQL Server.", ..MSSQL.about },
    ..MSSQL
};

/// Azure SQL Database and Managed Instance.
pub const AZURE_SQL: TargetKind = TargetKind {
    about: KindInfo {
        name: "azure.stores.azuresql",
        about: "Runs SQL in Azure SQL Database or Managed Instance, and follows the gateway's redirect.",
        example: "connection: server=shop.database.windows.net;user id=app;password=secret;database=shop\n\
                  table: dbo.orders\nkey: id",
        ..MSSQL.about
    },
    ..MSSQL
};

fn create(settings: &Settings) -> Result<Box<dyn Target>, Failure> {
    Sql::create(settings, OPERATIONS, Box::new(Mssql(options::read(&settings.values)?)))
}

struct Mssql(Login);

/// Returns the condition that a column of a key has a value.
fn same_key(name: &str, value: &str, column: &Column) -> String {
    match column.cast.as_str() {
        "" => format!("{name} = {value}"),
        // The cast lets the server use the index, but may replace characters.
        cast => format!("{name} = CAST({value} AS {cast}) AND {name} = {value}"),
    }
}

#[async_trait]
impl Database for Mssql {
    fn quotes(&self) -> Quotes {
        Quotes::Mssql
    }

    fn address(&self) -> String {
        self.0.config.get_addr()
    }

    async fn connect(&self, timeout: Duration) -> Result<Box<dyn Connection>, sqlx::Error> {
        connection::connect(&self.0, timeout).await
    }

    fn begin(&self, isolation_level: Option<&str>) -> Vec<String> {
        vec![connection::begin(isolation_level)]
    }

    /// A call has at most 2,100 parameters, of which `sp_executesql` needs two.
    fn max_values(&self) -> usize {
        2098
    }

    fn delete(&self, table: &str, key: &[&Column]) -> Prepared {
        super::driver::delete(table, key, |index, column| {
            same_key(&format!("[{}]", column.name.replace(']', "]]")), &format!("@P{}", index + 1), column)
        })
    }

    fn insert(&self, insert: Insert<'_>) -> (Prepared, Vec<Argument>) {
        let Insert { table, columns, key, updated, rows, .. } = insert;
        let name = |column: &Column| format!("[{}]", column.name.replace(']', "]]"));
        let row =
            |row: usize| format!("({})", list(&columns, |index, _| format!("@P{}", row * columns.len() + index + 1)));
        let values = (0..rows.len()).map(row).collect::<Vec<_>>().join(",");
        let names = list(&columns, |_, column| name(column));
        let is_written = |key: &&Column| columns.iter().any(|column| column.name == key.name);
        let mut sql = if key.is_empty() || !key.iter().all(is_written) {
            format!("INSERT INTO {table} ({names}) VALUES {values}")
        } else {
            let same =
                |column: &&Column| same_key(&format!("t.{}", name(column)), &format!("s.{}", name(column)), column);
            let update = match list(&updated, |_, column| format!("{0} = s.{0}", name(column))) {
                assignments if assignments.is_empty() => assignments,
                assignments => format!(" WHEN MATCHED THEN UPDATE SET {assignments}"),
            };
            // Without the lock, two connections can both find that a row is missing.
            format!(
                "MERGE {table} WITH (HOLDLOCK) AS t USING (VALUES {values}) AS s ({names}) ON {}{update} \
                 WHEN NOT MATCHED THEN INSERT ({names}) VALUES ({})",
                key.iter().map(same).collect::<Vec<_>>().join(" AND "),
                list(&columns, |_, column| format!("s.{}", name(column)))
            )
        };
        if columns.iter().any(|column| column.is_identity) {
            // The setting ends with the call of `sp_executesql`.
            sql = format!("SET IDENTITY_INSERT {table} ON; {sql}");
        }
        let parameter_forms = rows.iter().flat_map(|_| columns.iter().map(|column| column.form.clone())).collect();
        let prepared = Prepared {
            sql: sql.into(),
            parameter_forms,
            parameter_labels: column_labels(&columns),
            is_persistent: false,
        };
        (prepared, rows.into_iter().flatten().collect())
    }

    fn required_column<'a>(&self, error: &'a dyn DatabaseError) -> Option<&'a str> {
        error.try_downcast_ref::<ServerError>()?.required_column()
    }

    fn classify(&self, error: &dyn DatabaseError) -> Cause {
        error.try_downcast_ref::<ServerError>().map_or(Cause::Unknown, |error| error.cause)
    }
}
