//! A connection to MySQL or MariaDB.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::TryStreamExt as _;
use sqlx::error::BoxDynError;
use sqlx::mysql::{MySqlArguments, MySqlConnectOptions, MySqlConnection, MySqlStatement};
use sqlx::types::Decimal;
use sqlx::{Arguments as _, AssertSqlSafe, Column as _, Connection as _, Either, Executor as _, Row as _};
use sqlx::{SqlSafeStr as _, Statement as _};

use super::{schema, values};
use crate::targets::sql::argument::{Argument, ParameterForm};
use crate::targets::sql::driver::{Connection, PasswordSource, Prepared, TableSchema};
use crate::targets::sql::rows::Rows;
use crate::targets::sql::text::Placeholders;

pub(super) struct Login {
    pub(super) options: MySqlConnectOptions,
    pub(super) passwords: Option<PasswordSource>,
}

impl Login {
    async fn connect(&self) -> Result<MySqlConnection, sqlx::Error> {
        let Some(passwords) = &self.passwords else { return MySqlConnection::connect_with(&self.options).await };
        MySqlConnection::connect_with(&self.options.clone().password(&passwords().await?)).await
    }
}

pub(super) async fn connect(login: &Arc<Login>, timeout: Duration) -> Result<Box<dyn Connection>, sqlx::Error> {
    let mut connection = login.connect().await?;
    let own = "SELECT CAST(id AS CHAR), host FROM information_schema.processlist WHERE id = CONNECTION_ID()";
    let thread = match connection.fetch_all(sqlx::raw_sql(own)).await {
        Ok(rows) => rows.first().and_then(|row| {
            let text = |index: usize| row.try_get_unchecked::<String, _>(index).ok();
            Some((text(0)?.parse().ok()?, text(1)?))
        }),
        // Another database with this protocol may lack the table.
        Err(sqlx::Error::Database(_)) => None,
        Err(error) => return Err(error),
    };
    let watchdog = Watchdog { login: Arc::clone(login), thread, timeout };
    Ok(Box::new(MysqlConnection { connection, watchdog }))
}

struct MysqlConnection {
    connection: MySqlConnection,
    watchdog: Watchdog,
}

/// Cancels statements that run too long. MySQL's own timeout applies only to `SELECT`.
struct Watchdog {
    login: Arc<Login>,
    /// The connection's id in the server, and the client address that the server sees.
    thread: Option<(u64, String)>,
    timeout: Duration,
}

impl Watchdog {
    /// Awaits work, which ends with the server's error once it is canceled.
    async fn guard<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Ok(output) = tokio::time::timeout(self.timeout, &mut work).await {
            return output;
        }
        let canceled = tokio::select! {
            biased;
            output = &mut work => return output,
            canceled = Box::pin(self.cancel()) => canceled,
        };
        if let Err(error) = canceled {
            tracing::warn!(%error, "could not cancel a statement that timed out; it may still take effect");
        }
        work.await
    }

    async fn cancel(&self) -> Result<(), sqlx::Error> {
        let Some((id, host)) = &self.thread else { return Err(sqlx::Error::RowNotFound) };
        let mut connection = self.login.connect().await?;
        // A load balancer may lead to another server, where the same id belongs to another client.
        let same = sqlx::query("SELECT 1 FROM information_schema.processlist WHERE id = ? AND host = ?");
        connection.fetch_one(same.bind(id).bind(host)).await?;
        connection.execute(sqlx::raw_sql(AssertSqlSafe(format!("KILL QUERY {id}")))).await?;
        connection.close().await
    }
}

impl MysqlConnection {
    async fn prepare(&mut self, sql: String) -> Result<MySqlStatement, sqlx::Error> {
        self.watchdog.guard(self.connection.prepare(AssertSqlSafe(sql).into_sql_str())).await
    }
}

#[async_trait]
impl Connection for MysqlConnection {
    async fn ping(&mut self) -> Result<(), sqlx::Error> {
        self.connection.ping().await
    }

    async fn close(self: Box<Self>) -> Result<(), sqlx::Error> {
        self.connection.close().await
    }

    async fn clear_statements(&mut self) -> Result<(), sqlx::Error> {
        self.connection.clear_cached_statements().await
    }

    /// The server does not report the types of parameters, so each value is sent with its own.
    async fn describe(&mut self, statement: &Placeholders) -> Result<Prepared, sqlx::Error> {
        let sql = statement.render(|_| "?".into());
        self.prepare(sql.clone()).await?;
        let parameter_forms = statement.names.iter().map(|_| ParameterForm::Scalar).collect();
        Ok(Prepared { sql: sql.into(), parameter_forms, is_persistent: true })
    }

    async fn describe_table(&mut self, table: &str) -> Result<TableSchema, sqlx::Error> {
        let described = self.prepare(format!("SELECT * FROM {table}")).await?;
        self.watchdog.guard(schema::read(&mut self.connection, table, described.columns())).await
    }

    async fn run(
        &mut self,
        statement: &Prepared,
        arguments: &[Argument],
        rows: Option<&mut Rows>,
    ) -> Result<u64, sqlx::Error> {
        self.watchdog.guard(run(&mut self.connection, statement, arguments, rows)).await
    }
}

async fn run(
    connection: &mut MySqlConnection,
    statement: &Prepared,
    arguments: &[Argument],
    mut rows: Option<&mut Rows>,
) -> Result<u64, sqlx::Error> {
    let sql = AssertSqlSafe(statement.sql.clone());
    if rows.is_none() && arguments.is_empty() {
        return Ok(connection.execute(sqlx::raw_sql(sql)).await?.rows_affected());
    }
    let mut encoded = MySqlArguments::default();
    for (argument, form) in arguments.iter().zip(statement.parameter_forms.iter()) {
        add(&mut encoded, argument, *form).map_err(sqlx::Error::Encode)?;
    }
    let mut results = connection.fetch_many(sqlx::query_with(sql, encoded).persistent(statement.is_persistent));
    let mut affected = 0_u64;
    while let Some(item) = results.try_next().await? {
        match (item, &mut rows) {
            (Either::Left(result), _) => affected = affected.saturating_add(result.rows_affected()),
            (Either::Right(row), Some(rows)) => {
                rows.add(row.columns().iter().map(|column| Ok((column.name(), values::json(&row, column)?))))?;
            }
            (Either::Right(_), None) => {}
        }
    }
    Ok(affected)
}

/// Adds a value with its own type. The server would read `true` as 0, and calculate with text in floating point.
fn add(encoded: &mut MySqlArguments, argument: &Argument, form: ParameterForm) -> Result<(), BoxDynError> {
    match argument {
        Argument::Bytes(bytes) if std::str::from_utf8(bytes).is_err() => return encoded.add(bytes.as_ref()),
        Argument::Json(json) if form != ParameterForm::Json && !json.starts_with(['"', '{', '[']) => {
            if let Ok(flag) = json.parse::<bool>() {
                return encoded.add(flag);
            } else if let Ok(integer) = json.parse::<i64>() {
                return encoded.add(integer);
            } else if let Ok(integer) = json.parse::<u64>() {
                return encoded.add(integer);
            } else if let Ok(decimal) = Decimal::from_str_exact(json) {
                return encoded.add(decimal);
            }
            // A number with more digits, or with an exponent, stays text.
        }
        _ => {}
    }
    let text = argument.text(form)?;
    let time = text.as_deref().and_then(|text| from_rfc3339(text, form));
    encoded.add(time.as_deref().or(text.as_deref()))
}

/// Converts a time with an offset for a column of dates or times. MariaDB rejects any offset, and MySQL rejects `Z`.
fn from_rfc3339(text: &str, form: ParameterForm) -> Option<String> {
    let time = || text.parse::<jiff::Timestamp>().ok();
    match form {
        ParameterForm::UtcTime => Some(time()?.strftime("%Y-%m-%d %H:%M:%S%.6f").to_string()),
        // As in PostgreSQL, the offset does not change the date.
        ParameterForm::Date => time().and(text.split(['T', 't', ' ']).next()).map(str::to_owned),
        _ => None,
    }
}
