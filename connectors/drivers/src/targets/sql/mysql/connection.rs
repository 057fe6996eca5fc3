//! A connection to MySQL or MariaDB.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::TryStreamExt as _;
use sqlx::mysql::{MySqlArguments, MySqlConnection, MySqlRow, MySqlStatement};
use sqlx::types::Decimal;
use sqlx::{Arguments as _, AssertSqlSafe, Column as _, Connection as _, Either, Executor as _, Row as _};
use sqlx::{SqlSafeStr as _, Statement as _};

use super::login::Login;
use super::{schema, values};
use crate::targets::sql::argument::Argument;
use crate::targets::sql::cause::lock_timeout;
use crate::targets::sql::driver::{Connection, Marks, Prepared, ServerSession, TableSchema, placeholder_labels};
use crate::targets::sql::form::ParameterForm;
use crate::targets::sql::rows::Rows;
use crate::targets::sql::text::Placeholders;

/// What a packet needs for each value, besides the value itself.
const VALUE_OVERHEAD_BYTES: usize = 16;
/// The shortest lock timeout is one second, and must end before that of its statement.
const MIN_STATEMENT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Lists sessions in the form that [`parse_session`] reads. A user sees its own without any privilege.
const SELECT_SESSIONS: &str = "SELECT CAST(id AS CHAR), host FROM information_schema.processlist";

pub(super) async fn connect(login: &Arc<Login>, timeout: Duration) -> Result<Box<dyn Connection>, sqlx::Error> {
    let timeout = timeout.max(MIN_STATEMENT_TIMEOUT);
    let mut connection = login.connect().await?;
    login.set_variables(&mut connection).await?;
    limit_lock_waits(&mut connection, timeout).await?;
    let max_packet = schema::variable(&mut connection, "max_allowed_packet").await?;
    let max_packet_bytes = max_packet.parse().unwrap_or(usize::MAX);
    let own = format!("{SELECT_SESSIONS} WHERE id = CONNECTION_ID()");
    let thread = match connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(own))).await {
        Ok(rows) => rows.first().and_then(parse_session),
        // Another database with this protocol may lack the table.
        Err(sqlx::Error::Database(_)) => None,
        Err(error) => return Err(error),
    };
    let watchdog = Watchdog { login: Arc::clone(login), thread, timeout };
    Ok(Box::new(MysqlConnection { connection, watchdog, max_packet_bytes }))
}

fn parse_session(row: &MySqlRow) -> Option<ServerSession> {
    let text = |index: usize| row.try_get_unchecked::<String, _>(index).ok();
    Some(ServerSession { id: text(0)?.parse().ok()?, fingerprint: text(1)?.into() })
}

/// An address without a port, as on a Unix socket, does not tell clients apart.
fn is_distinct(session: &ServerSession) -> bool {
    session.fingerprint.contains(':')
}

/// Returns the expression for the name of a mark's lock. Only one session can hold a lock, so the name has its id.
fn lock_name(mark: u64, session_id: &str) -> String {
    format!("CONCAT('kubemq-{mark:016x}-', {session_id})")
}

/// Ends a wait for a lock before the watchdog would. A shorter timeout of the server or the session stays.
async fn limit_lock_waits(connection: &mut MySqlConnection, timeout: Duration) -> Result<(), sqlx::Error> {
    let seconds = lock_timeout(timeout).as_secs();

    // The first is for rows; the second is for tables, their definitions and backups.
    for variable in ["innodb_lock_wait_timeout", "lock_wait_timeout"] {
        let limit = format!("SET {variable} = CAST(LEAST(@@{variable}, {seconds}) AS UNSIGNED)");
        match connection.execute(sqlx::raw_sql(AssertSqlSafe(limit))).await {
            // Another database with this protocol may lack the variable.
            Ok(_) | Err(sqlx::Error::Database(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

struct MysqlConnection {
    connection: MySqlConnection,
    watchdog: Watchdog,
    max_packet_bytes: usize,
}

/// Cancels statements that run too long. MySQL's own timeout applies only to `SELECT`.
struct Watchdog {
    login: Arc<Login>,
    /// The connection's id in the server, and the client address that the server sees.
    thread: Option<ServerSession>,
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
        let Some(thread) = &self.thread else { return Err(sqlx::Error::RowNotFound) };
        let mut connection = self.login.connect().await?;
        kill(&mut connection, "QUERY", thread).await?;
        connection.close().await
    }
}

/// Kills a thread's `QUERY` or its `CONNECTION`. Fails with `RowNotFound` if the server has no such thread.
async fn kill(connection: &mut MySqlConnection, scope: &str, thread: &ServerSession) -> Result<(), sqlx::Error> {
    // A load balancer may lead to another server, where the same id belongs to another client.
    let same = sqlx::query("SELECT 1 FROM information_schema.processlist WHERE id = ? AND host = ?");
    connection.fetch_one(same.bind(thread.id).bind(thread.fingerprint.to_string())).await?;

    // A pooler such as ProxySQL takes the id in a plain `KILL` for one of its own, so the statement is prepared.
    let sql = format!("KILL {scope} {}", thread.id);
    connection.execute(sqlx::query(AssertSqlSafe(sql)).persistent(false)).await.map(drop)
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

    fn server_session(&self) -> Option<ServerSession> {
        self.watchdog.thread.clone().filter(is_distinct)
    }

    async fn mark(&mut self, marks: Marks) -> Result<(), sqlx::Error> {
        for mark in [marks.run, marks.writer] {
            let sql = format!("SELECT GET_LOCK({}, 0)", lock_name(mark, "CONNECTION_ID()"));
            self.connection.execute(sqlx::raw_sql(AssertSqlSafe(sql))).await?;
        }
        Ok(())
    }

    async fn earlier_sessions(&mut self, marks: Marks) -> Result<Vec<ServerSession>, sqlx::Error> {
        // Unlike `AND`, `IF` checks the locks in this order, which is the opposite of that in which they are taken.
        let sql = format!(
            "{SELECT_SESSIONS} WHERE IF(IS_USED_LOCK({}) = id, IS_USED_LOCK({}) IS NULL, FALSE)",
            lock_name(marks.writer, "id"),
            lock_name(marks.run, "id")
        );

        let rows = self.connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))).await?;
        Ok(rows.iter().filter_map(parse_session).filter(is_distinct).collect())
    }

    async fn end_session(&mut self, session: &ServerSession) -> Result<(), sqlx::Error> {
        match kill(&mut self.connection, "CONNECTION", session).await {
            Err(sqlx::Error::RowNotFound) => Ok(()),
            result => result,
        }
    }

    /// Without this mode, a 0 for an `AUTO_INCREMENT` column stands for the next number.
    async fn store_exact_values(&mut self) -> Result<(), sqlx::Error> {
        let sql = "SET sql_mode = CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'NO_AUTO_VALUE_ON_ZERO')";

        match self.connection.execute(sqlx::raw_sql(sql)).await {
            // Another database with this protocol may lack the mode.
            Err(sqlx::Error::Database(error)) => {
                tracing::warn!(%error, "cannot enable NO_AUTO_VALUE_ON_ZERO; the server may replace a key of 0");
                Ok(())
            }
            result => result.map(drop),
        }
    }

    async fn clear_statements(&mut self) -> Result<(), sqlx::Error> {
        self.connection.clear_cached_statements().await
    }

    async fn describe(&mut self, statement: &Placeholders) -> Result<Prepared, sqlx::Error> {
        let sql = statement.render(|_| "?".into());
        self.prepare(sql.clone()).await?;
        let mut forms = vec![ParameterForm::Scalar; statement.names.len()];
        self.watchdog.guard(schema::read_parameters(&mut self.connection, &sql, &mut forms)).await?;
        Ok(Prepared {
            sql: sql.into(),
            parameter_forms: forms.into(),
            parameter_labels: placeholder_labels(statement),
            is_persistent: true,
        })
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
        // The server closes the connection in the middle of a larger packet, which would look like an outage.
        let values: usize = arguments.iter().map(|argument| argument.size() + VALUE_OVERHEAD_BYTES).sum();
        if values.max(statement.sql.len() + VALUE_OVERHEAD_BYTES) > self.max_packet_bytes {
            let limit = self.max_packet_bytes;
            let reason = format!("the statement exceeds the server's `max_allowed_packet` of {limit} bytes");
            return Err(sqlx::Error::Encode(reason.into()));
        }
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
    statement.bind(arguments, |argument, form| add(&mut encoded, argument, form))?;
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

/// Adds a value. A number or a boolean keeps its type if its column is numeric or unknown, because the server would read
/// the text `true` as 0, and calculate with text in floating point.
fn add(encoded: &mut MySqlArguments, argument: &Argument, form: &ParameterForm) -> Result<(), sqlx::Error> {
    if let Argument::Bytes(bytes) = argument
        && std::str::from_utf8(bytes).is_err()
    {
        return encoded.add(bytes.as_ref()).map_err(sqlx::Error::Encode);
    }
    let text = argument.text(form)?;
    let is_unquoted = matches!(argument, Argument::Json(json) if !json.starts_with('"'));
    let is_typed =
        *form == ParameterForm::Integer || matches!(form, ParameterForm::Scalar | ParameterForm::Number) && is_unquoted;
    let added = match text.as_deref() {
        Some(text) if is_typed => add_typed(encoded, text),
        text => encoded.add(text.and_then(|text| from_rfc3339(text, form)).as_deref().or(text)),
    };
    added.map_err(sqlx::Error::Encode)
}

/// A number with too many digits for a decimal, or with an exponent, stays text.
fn add_typed(encoded: &mut MySqlArguments, text: &str) -> Result<(), sqlx::error::BoxDynError> {
    if let Ok(flag) = text.parse::<bool>() {
        encoded.add(flag)
    } else if let Ok(integer) = text.parse::<i64>() {
        encoded.add(integer)
    } else if let Ok(integer) = text.parse::<u64>() {
        encoded.add(integer)
    } else if let Ok(decimal) = Decimal::from_str_exact(text) {
        encoded.add(decimal)
    } else {
        encoded.add(text)
    }
}

/// Converts a time with an offset for a column of dates or times. MariaDB rejects any offset, and MySQL rejects `Z`.
fn from_rfc3339(text: &str, form: &ParameterForm) -> Option<String> {
    let time = || text.parse::<jiff::Timestamp>().ok();
    match form {
        ParameterForm::UtcTime => Some(time()?.strftime("%Y-%m-%d %H:%M:%S%.6f").to_string()),
        // As in PostgreSQL, the offset does not change the date.
        ParameterForm::Date => time().and(text.split(['T', 't', ' ']).next()).map(str::to_owned),
        _ => None,
    }
}
