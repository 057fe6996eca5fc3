//! A connection to PostgreSQL, either direct or through a pooler such as PgBouncer.
//!
//! A pooler may lead each transaction to another server session, which other clients use too. Named statements and
//! session settings would mix between them, so behind a pooler each statement is unnamed and runs in a transaction that
//! sets its own timeouts.
//!
//! Such a session is never ended, and needs no fence. A late statement is never committed. A late `COMMIT` cannot overtake
//! anything, because its transaction still holds the locks on its rows.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::TryStreamExt as _;
use sqlx::postgres::{PgArguments, PgConnectOptions, PgConnection, PgStatement};
use sqlx::{Arguments as _, AssertSqlSafe, Column as _, Connection as _, Either, Executor as _, Row as _};
use sqlx::{SqlSafeStr as _, Statement as _};

use super::multiranges::{self, Listed};
use super::options::Options;
use super::types::Conversion;
use super::values;
use crate::targets::sql::argument::Argument;
use crate::targets::sql::cause::lock_timeout;
use crate::targets::sql::driver::{
    Column, Connection, Marks, PasswordSource, Prepared, ServerSession, TableSchema, placeholder_labels,
};
use crate::targets::sql::form::ParameterForm;
use crate::targets::sql::pool::CONNECT_TIMEOUT;
use crate::targets::sql::rows::Rows;
use crate::targets::sql::session::{is_in_sync, no_response};
use crate::targets::sql::text::{Placeholders, Quotes, TransactionControl, transaction_control, words};

/// The SQLSTATE with which PgBouncer rejects a startup parameter.
const PROTOCOL_VIOLATION: &str = "08P01";
/// The setting that ends a transaction whose client has gone silent, and so releases its locks.
const IDLE_TRANSACTION_TIMEOUT: &str = "idle_in_transaction_session_timeout";
/// Statements that may run in a transaction. Some others, such as `VACUUM`, may not.
const TRANSACTIONAL_KEYWORDS: [&str; 6] = ["delete", "insert", "merge", "select", "update", "with"];

pub(super) struct Connector {
    pub(super) options: Options,
    pub(super) passwords: Option<PasswordSource>,
    /// Whether the server is PostgreSQL itself. Others with its protocol do not report where a setting came from.
    pub(super) is_postgres: bool,
    is_behind_pooler: AtomicBool,
}

impl Connector {
    pub(super) fn new(options: Options, is_postgres: bool) -> Self {
        Self { options, passwords: None, is_postgres, is_behind_pooler: AtomicBool::new(false) }
    }

    /// Connects to the first server that accepts it.
    pub(super) async fn connect(&self, timeout: Duration) -> Result<Box<dyn Connection>, sqlx::Error> {
        let connect_timeout = CONNECT_TIMEOUT.min(timeout);
        let mut result = Err(no_response(connect_timeout));
        for server in &self.options.servers {
            let connected = tokio::time::timeout(connect_timeout, self.connect_to(server, timeout)).await;
            // The response of a server, such as a rejected login, says more than a later one that is down.
            match connected.unwrap_or_else(|_| Err(no_response(connect_timeout))) {
                Ok(connection) => return Ok(connection),
                Err(_) if matches!(result, Err(sqlx::Error::Database(_))) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn connect_to(
        &self,
        server: &PgConnectOptions,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, sqlx::Error> {
        let milliseconds = timeout.as_millis();
        let direct =
            if self.is_behind_pooler.load(Ordering::Relaxed) { None } else { self.connect_directly(server).await? };
        let (mut connection, local_timeout) = match direct {
            Some(mut connection) => {
                let limit = limit_setting("statement_timeout", timeout);
                if !self.is_postgres || ask(&mut connection, limit).await?.is_none() {
                    ask(&mut connection, format!("SET statement_timeout = {milliseconds}")).await?;
                }
                if self.is_postgres {
                    let limit_idling = limit_setting(IDLE_TRANSACTION_TIMEOUT, timeout);
                    ask(&mut connection, LIMIT_LOCK_WAITS.to_owned()).await?;
                    ask(&mut connection, limit_idling).await?;
                } else if ask(&mut connection, "SHOW lock_timeout".to_owned()).await?.as_deref() == Some("0") {
                    ask(&mut connection, format!("SET lock_timeout = {}", lock_timeout(timeout).as_millis())).await?;
                }
                (connection, None)
            }
            None => {
                let options = self.login(server).await?.extra_float_digits(None).statement_cache_capacity(0);
                let connection = PgConnection::connect_with(&options).await?;
                self.is_behind_pooler.store(true, Ordering::Relaxed);
                let mut limits = format!("SET LOCAL statement_timeout = {milliseconds}");
                if self.is_postgres {
                    limits.push_str(&format!("; SET LOCAL lock_timeout = {}", lock_timeout(timeout).as_millis()));
                    limits.push_str(&format!("; SET LOCAL {IDLE_TRANSACTION_TIMEOUT} = {milliseconds}"));
                }
                (connection, Some(limits))
            }
        };

        // Unlike other settings, a pooler keeps this one apart for each client.
        if let Some(zone) = &self.options.time_zone {
            connection.execute(sqlx::raw_sql(AssertSqlSafe(format!("SET TIME ZONE {}", literal(zone))))).await?;
        }
        if self.options.must_be_writable
            && ask(&mut connection, "SHOW transaction_read_only".to_owned()).await?.as_deref() == Some("on")
        {
            return Err(std::io::Error::other("the server is read-only, which `target_session_attrs` rules out").into());
        }

        let session =
            if self.is_postgres && local_timeout.is_none() { own_session(&mut connection).await? } else { None };
        Ok(Box::new(PostgresConnection {
            connection,
            session,
            local_timeout,
            is_in_transaction: false,
            has_multiranges: false,
        }))
    }

    async fn login(&self, server: &PgConnectOptions) -> Result<PgConnectOptions, sqlx::Error> {
        let options = server.clone();
        let Some(passwords) = &self.passwords else { return Ok(options) };
        Ok(options.password(&passwords().await?))
    }

    /// Connects, and returns `None` if there is a pooler. The driver sends `extra_float_digits` at startup, and a
    /// pooler either rejects it or does not pass it on in its own startup.
    async fn connect_directly(&self, server: &PgConnectOptions) -> Result<Option<PgConnection>, sqlx::Error> {
        let mut connection = match PgConnection::connect_with(&self.login(server).await?).await {
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(PROTOCOL_VIOLATION) => {
                return Ok(None);
            }
            result => result?,
        };
        let source = "SELECT source FROM pg_settings WHERE name = 'extra_float_digits'";
        if self.is_postgres && ask(&mut connection, source.to_owned()).await?.is_some_and(|source| source != "client") {
            connection.close().await?;
            return Ok(None);
        }
        Ok(Some(connection))
    }
}

/// Returns the statement that sets a timeout for the session, unless the role or the database has a shorter one.
fn limit_setting(name: &str, timeout: Duration) -> String {
    let milliseconds = timeout.as_millis();
    format!(
        "SELECT set_config(name, '{milliseconds}', false) FROM pg_settings \
         WHERE name = '{name}' AND setting::bigint NOT BETWEEN 1 AND {milliseconds}"
    )
}

/// Sets the [`lock_timeout`] for the session's statement timeout, unless the role or the database has a shorter one.
const LIMIT_LOCK_WAITS: &str = "SELECT set_config(l.name, (s.setting::bigint * 9 / 10)::text, false) \
    FROM pg_settings l, pg_settings s WHERE l.name = 'lock_timeout' AND s.name = 'statement_timeout' \
    AND l.setting::bigint NOT BETWEEN 1 AND s.setting::bigint * 9 / 10";

/// Returns the first value of a statement, or an empty string if it has none. Returns `None` if the server rejects the
/// statement, as other databases with this protocol may.
async fn ask(connection: &mut PgConnection, sql: String) -> Result<Option<String>, sqlx::Error> {
    match connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))).await {
        Ok(rows) => {
            Ok(Some(rows.first().and_then(|row| row.try_get_unchecked::<String, _>(0).ok()).unwrap_or_default()))
        }
        Err(sqlx::Error::Database(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Lists sessions in the form that [`parse_session`] reads. Those of another user have no start time, and are null.
const SELECT_SESSIONS: &str = "SELECT pid || ' ' || extract(epoch FROM backend_start) FROM pg_stat_activity";

fn parse_session(text: &str) -> Option<ServerSession> {
    let (id, started_at) = text.split_once(' ')?;
    Some(ServerSession { id: id.parse().ok()?, fingerprint: started_at.into() })
}

async fn own_session(connection: &mut PgConnection) -> Result<Option<ServerSession>, sqlx::Error> {
    let text = ask(connection, format!("{SELECT_SESSIONS} WHERE pid = pg_backend_pid()")).await?;
    Ok(text.as_deref().and_then(parse_session))
}

/// Returns the key of the advisory lock for a mark, which is a positive `bigint`.
fn lock_key(mark: u64) -> u64 {
    mark >> 1
}

pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

struct PostgresConnection {
    connection: PgConnection,
    session: Option<ServerSession>,
    /// Behind a pooler: the statement that sets the timeout for one transaction.
    local_timeout: Option<String>,
    /// Behind a pooler: whether the caller has begun a transaction.
    is_in_transaction: bool,
    /// Whether the driver has failed to describe a statement. Each such failure leaves a prepared statement in the server.
    has_multiranges: bool,
}

impl PostgresConnection {
    async fn simple(&mut self, sql: String) -> Result<u64, sqlx::Error> {
        Ok(self.connection.execute(sqlx::raw_sql(AssertSqlSafe(sql))).await?.rows_affected())
    }

    /// Keeps the pooler on one server session until [`unpin`](Self::unpin). Returns whether that took a transaction.
    async fn pin(&mut self) -> Result<bool, sqlx::Error> {
        let Some(local_timeout) = self.local_timeout.as_ref().filter(|_| !self.is_in_transaction) else {
            return Ok(false);
        };
        self.simple(format!("BEGIN; {local_timeout}")).await.map(|_| true)
    }

    async fn unpin<T>(&mut self, is_pinned: bool, result: Result<T, sqlx::Error>) -> Result<T, sqlx::Error> {
        if is_pinned && result.as_ref().map_or_else(is_in_sync, |_| true) {
            self.simple(if result.is_ok() { "COMMIT" } else { "ROLLBACK" }.to_owned()).await?;
        }
        result
    }

    async fn prepare(&mut self, sql: String) -> Result<PgStatement, sqlx::Error> {
        let is_pinned = self.pin().await?;
        let result = self.connection.prepare(AssertSqlSafe(sql).into_sql_str()).await;
        self.unpin(is_pinned, result).await
    }

    /// Returns `None` if the types have to be read from the catalog.
    async fn try_prepare(&mut self, sql: &str) -> Result<Option<PgStatement>, sqlx::Error> {
        if self.has_multiranges {
            return Ok(None);
        }

        let is_pinned = self.pin().await?;
        let result = match self.connection.prepare(AssertSqlSafe(sql.to_owned()).into_sql_str()).await {
            Err(error) if multiranges::is_unknown_type(&error) => Ok(None),
            result => result.map(Some),
        };
        self.has_multiranges = matches!(result, Ok(None));
        self.unpin(is_pinned, result).await
    }

    /// Runs a query of [`multiranges`], and returns each name with its conversion.
    async fn read_catalog(&mut self, query: String) -> Result<Vec<(String, Conversion)>, sqlx::Error> {
        let rows = self.connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(query))).await?;
        let listed = rows.iter().map(Listed::read).collect::<Result<Vec<_>, _>>()?;

        let null = |item: &Listed| match item.conversion() {
            Some(_) => "NULL::text".to_owned(),
            None => format!("NULL::{}", item.type_name),
        };
        let nulls = listed.iter().map(null).collect::<Vec<_>>().join(", ");
        let described = self.prepare(format!("SELECT {nulls}")).await?;

        let mut conversions = Vec::new();
        for (item, column) in listed.into_iter().zip(described.columns()) {
            let conversion = item.conversion().unwrap_or_else(|| Conversion::to(column.type_info()));
            conversions.push((item.name, conversion));
        }
        Ok(conversions)
    }

    async fn parameter_conversions(&mut self, sql: &str) -> Result<Vec<Conversion>, sqlx::Error> {
        let Some(described) = self.try_prepare(sql).await? else {
            let listed = self.read_catalog(multiranges::of_statement(sql)).await?;
            return Ok(listed.into_iter().map(|(_, conversion)| conversion).collect());
        };

        let types = described.parameters().and_then(Either::left).unwrap_or_default();
        Ok(types.iter().map(Conversion::to).collect())
    }

    async fn column_conversions(&mut self, table: &str) -> Result<Vec<(String, Conversion)>, sqlx::Error> {
        let Some(described) = self.try_prepare(&format!("SELECT * FROM {table}")).await? else {
            return self.read_catalog(multiranges::of_table(table)).await;
        };

        Ok(described.columns().iter().map(|it| (it.name().to_owned(), Conversion::to(it.type_info()))).collect())
    }

    /// Returns the names of the columns whose row in `pg_attribute` meets a condition.
    async fn columns_where(&mut self, table: &str, condition: &str) -> Result<Vec<String>, sqlx::Error> {
        let table = literal(table);
        let sql =
            format!("SELECT json_agg(attname) FROM pg_attribute WHERE attrelid = {table}::regclass AND {condition}");
        let Some(names) = ask(&mut self.connection, sql).await?.filter(|names| !names.is_empty()) else {
            return Ok(Vec::new());
        };

        serde_json::from_str(&names).map_err(|error| sqlx::Error::Decode(error.into()))
    }

    async fn query(
        &mut self,
        statement: &Prepared,
        arguments: &[Argument],
        mut rows: Option<&mut Rows>,
    ) -> Result<u64, sqlx::Error> {
        let query = sqlx::query_with(AssertSqlSafe(statement.sql.clone()), encode(statement, arguments)?);
        let is_persistent = statement.is_persistent && self.local_timeout.is_none();
        let mut results = self.connection.fetch_many(query.persistent(is_persistent));
        let mut affected = 0_u64;
        while let Some(item) = results.try_next().await? {
            match (item, &mut rows) {
                (Either::Left(result), _) => affected = affected.saturating_add(result.rows_affected()),
                (Either::Right(row), Some(rows)) => rows.add(row.columns().iter().map(|column| {
                    let value = values::json(&row.try_get_raw(column.ordinal())?)
                        .map_err(|error| sqlx::Error::Decode(format!("column `{}` {error}", column.name()).into()))?;
                    Ok((column.name(), value))
                }))?,
                (Either::Right(_), None) => {}
            }
        }
        Ok(affected)
    }
}

#[async_trait]
impl Connection for PostgresConnection {
    async fn ping(&mut self) -> Result<(), sqlx::Error> {
        self.connection.ping().await
    }

    async fn close(self: Box<Self>) -> Result<(), sqlx::Error> {
        self.connection.close().await
    }

    fn server_session(&self) -> Option<ServerSession> {
        self.session.clone()
    }

    /// Any user may take and list advisory locks, and `application_name` stays the operator's.
    async fn mark(&mut self, marks: Marks) -> Result<(), sqlx::Error> {
        if self.session.is_none() {
            return Ok(());
        }

        let locks =
            [marks.run, marks.writer].map(|mark| format!("SELECT pg_try_advisory_lock_shared({})", lock_key(mark)));
        self.simple(locks.join("; ")).await.map(drop)
    }

    async fn earlier_sessions(&mut self, marks: Marks) -> Result<Vec<ServerSession>, sqlx::Error> {
        if self.session.is_none() {
            return Ok(Vec::new());
        }

        // The view shows a `bigint` key as two halves.
        let holds = |mark| format!("bool_or((classid::bigint << 32 | objid::bigint) = {})", lock_key(mark));
        let sql = format!(
            "{SELECT_SESSIONS} WHERE pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 \
             GROUP BY pid HAVING {} AND NOT {})",
            holds(marks.writer),
            holds(marks.run)
        );

        let rows = self.connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))).await?;
        Ok(rows.iter().filter_map(|row| parse_session(row.try_get_unchecked(0).ok()?)).collect())
    }

    async fn end_session(&mut self, session: &ServerSession) -> Result<(), sqlx::Error> {
        let sql = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE pid = {} AND extract(epoch FROM backend_start)::text = {}",
            session.id,
            literal(&session.fingerprint)
        );
        self.simple(sql).await.map(drop)
    }

    async fn clear_statements(&mut self) -> Result<(), sqlx::Error> {
        self.connection.clear_cached_statements().await
    }

    /// Values are sent as text and parsed by the server, which knows the formats of times and ranges best. This needs a
    /// cast for each placeholder, so the server is asked for their types.
    async fn describe(&mut self, statement: &Placeholders) -> Result<Prepared, sqlx::Error> {
        let sql = statement.render(|index| format!("${}", index + 1));
        let conversions = self.parameter_conversions(&sql).await?;
        if conversions.len() != statement.names.len() {
            return Err(sqlx::Error::InvalidArgument("write placeholders as `:NAME`, not as `$1`".into()));
        }

        Ok(Prepared {
            sql: statement.render(|index| format!("${}::{}", index + 1, conversions[index].cast)).into(),
            parameter_forms: conversions.into_iter().map(|conversion| conversion.form).collect(),
            parameter_labels: placeholder_labels(statement),
            is_persistent: true,
        })
    }

    async fn describe_table(&mut self, table: &str) -> Result<TableSchema, sqlx::Error> {
        let conversions = self.column_conversions(table).await?;
        let generated = self.columns_where(table, "attgenerated <> ''").await?;
        let identities = self.columns_where(table, "attidentity = 'a'").await?;
        let columns = conversions.into_iter().map(|(name, Conversion { form, cast })| Column {
            is_generated: generated.contains(&name),
            is_identity: identities.contains(&name),
            name,
            form,
            cast,
        });
        Ok(TableSchema { columns: columns.collect(), unique_indexes: None, is_transactional: true })
    }

    async fn run(
        &mut self,
        statement: &Prepared,
        arguments: &[Argument],
        rows: Option<&mut Rows>,
    ) -> Result<u64, sqlx::Error> {
        let sql = &*statement.sql;
        let is_simple = rows.is_none() && arguments.is_empty();
        let mut is_pinned = false;
        if let Some(local_timeout) = &self.local_timeout {
            if let Some(control) = transaction_control(sql, Quotes::Postgres) {
                self.is_in_transaction = control == TransactionControl::Begin;
                let timeout = if self.is_in_transaction { local_timeout.as_str() } else { "" };
                // The line break ends a trailing comment.
                return self.simple(format!("{sql}\n;{timeout}")).await;
            }
            let keyword = words(sql, Quotes::Postgres).next().unwrap_or_default();
            if !is_simple || TRANSACTIONAL_KEYWORDS.iter().any(|known| known.eq_ignore_ascii_case(keyword)) {
                is_pinned = self.pin().await?;
            }
        }
        let result =
            if is_simple { self.simple(sql.to_owned()).await } else { self.query(statement, arguments, rows).await };
        self.unpin(is_pinned, result).await
    }
}

fn encode(statement: &Prepared, arguments: &[Argument]) -> Result<PgArguments, sqlx::Error> {
    let mut encoded = PgArguments::default();
    statement.bind(arguments, |argument, form| {
        match (argument, form) {
            (Argument::Column(values), ParameterForm::Bytes) => {
                encoded.add(values.iter().map(Argument::bytes).collect::<Result<Vec<_>, _>>()?)
            }
            (Argument::Column(values), _) => {
                let texts = values.iter().map(|value| value.text(form)).collect::<Result<Vec<_>, _>>()?;
                encoded.add(texts.iter().map(Option::as_deref).collect::<Vec<Option<&str>>>())
            }
            (_, ParameterForm::Bytes) => encoded.add(argument.bytes()?),
            _ => encoded.add(argument.text(form)?.as_deref()),
        }
        .map_err(sqlx::Error::Encode)
    })?;
    Ok(encoded)
}
