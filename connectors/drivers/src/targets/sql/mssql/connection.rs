//! A connection to SQL Server.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::TryStreamExt as _;
use futures_util::future::select_ok;
use tiberius::{AuthMethod, ColumnData, Query, Row};
use tokio::net::TcpStream;
use tokio_util::compat::{Compat, TokioAsyncWriteCompatExt as _};

use super::errors::{ServerError, convert};
use super::options::Login;
use super::{schema, values};
use crate::socket::{self, Socket};
use crate::targets::sql::argument::Argument;
use crate::targets::sql::cause::{Cause, lock_timeout};
use crate::targets::sql::driver::{Connection, Prepared, TableSchema, placeholder_labels};
use crate::targets::sql::form::ParameterForm;
use crate::targets::sql::rows::Rows;
use crate::targets::sql::session::no_response;
use crate::targets::sql::text::{Placeholders, Quotes, is_one_of, is_stateless, words};

/// Azure's gateway and the listener of an availability group each redirect once.
const MAX_REDIRECTS: usize = 2;
/// Maximum number of addresses of one name that are dialed, as in Microsoft's drivers.
const MAX_ADDRESSES: usize = 64;
/// By default a batch continues after most errors, and a server may be set up to omit counts or cut long values.
const SETTINGS: &str = "SET XACT_ABORT ON; SET NOCOUNT OFF; SET TEXTSIZE -1";
/// The server may have rolled back already, and then rejects a plain `ROLLBACK`.
const ROLLBACK: &str = "IF @@TRANCOUNT > 0 ROLLBACK";
const SET_ISOLATION_LEVEL: &str = "SET TRANSACTION ISOLATION LEVEL";
const BEGIN: &str = "BEGIN TRANSACTION";
/// The column in which a statement that may return rows reports its count, which the driver would drop.
const COUNT_COLUMN: &str = "kubemq_rows_affected";

type Client = tiberius::Client<Compat<Socket>>;
type RowHandler<'a> = &'a mut (dyn FnMut(Row) -> Result<(), sqlx::Error> + Send);

/// Returns the statement that begins a transaction.
pub(super) fn begin(isolation_level: Option<&str>) -> String {
    let level =
        isolation_level.map(|level| format!("{SET_ISOLATION_LEVEL} {}; ", level.replace('_', " ").to_uppercase()));
    format!("{}{BEGIN}", level.unwrap_or_default())
}

pub(super) async fn connect(login: &Login, timeout: Duration) -> Result<Box<dyn Connection>, sqlx::Error> {
    // Each connection starts at the configured server, because a redirect leads to a node that may be replaced.
    let mut config = login.config.clone();
    let mut host = login.host.clone();
    let mut port = login.port;
    if let Some(tokens) = &login.tokens {
        config.authentication(AuthMethod::aad_token(tokens.get().await.map_err(std::io::Error::other)?));
    }
    for _ in 0..=MAX_REDIRECTS {
        let socket = socket::configure(connect_to_any(&host, port).await?)?;
        match Box::pin(Client::connect(config.clone(), socket.compat_write())).await {
            Err(tiberius::error::Error::Routing { host: server, port: new_port }) => {
                // The login needs the name of the instance as well.
                host = server.split('\\').next().unwrap_or_default().to_owned();
                port = new_port;
                config.host(server);
                config.port(port);
                if !login.has_certificate_name {
                    config.hostname_in_certificate(&host);
                }
            }
            connected => {
                let mut connection =
                    MssqlConnection { client: connected.map_err(convert)?, timeout, has_isolation_level: false };
                connection
                    .batch(&format!("{SETTINGS}; SET LOCK_TIMEOUT {}", lock_timeout(timeout).as_millis()))
                    .await?;
                return Ok(Box::new(connection));
            }
        }
    }
    Err(std::io::Error::other("the server redirects the login in a loop").into())
}

/// Dials all addresses of a name at once. The listener of an availability group has one in each subnet, and all but one
/// of them are silent.
async fn connect_to_any(host: &str, port: u16) -> std::io::Result<TcpStream> {
    let addresses = tokio::net::lookup_host((host, port)).await?.take(MAX_ADDRESSES);
    let attempts: Vec<_> = addresses.map(|address| Box::pin(TcpStream::connect(address))).collect();
    if attempts.is_empty() {
        return Err(std::io::Error::other("the name has no address"));
    }
    select_ok(attempts).await.map(|(socket, _)| socket)
}

pub(super) struct MssqlConnection {
    client: Client,
    timeout: Duration,
    /// Whether the transaction has an isolation level, which would outlast it.
    has_isolation_level: bool,
}

/// How SQL is sent.
enum Call<'a> {
    /// As it is. Only then can it leave a transaction, a setting or a temporary table behind.
    Batch(&'a str),
    /// Through `sp_executesql`, for its rows.
    Query(Query<'a>),
    /// Through `sp_executesql`, for the number of affected rows.
    Execute(Query<'a>),
}

async fn send(client: &mut Client, call: Call<'_>, handle: RowHandler<'_>) -> Result<u64, sqlx::Error> {
    let results = match call {
        Call::Batch(sql) => client.simple_query(sql).await,
        Call::Query(query) => query.query(client).await,
        Call::Execute(query) => {
            return Ok(query.execute(client).await.map_err(convert)?.into_iter().fold(0, u64::saturating_add));
        }
    };
    let mut rows = results.map_err(convert)?.into_row_stream();
    while let Some(row) = rows.try_next().await.map_err(convert)? {
        handle(row)?;
    }
    Ok(0)
}

impl MssqlConnection {
    /// Makes a call, and cancels it after the timeout.
    async fn call(&mut self, call: Call<'_>, handle: RowHandler<'_>) -> Result<u64, sqlx::Error> {
        if let Ok(result) = tokio::time::timeout(self.timeout, Box::pin(send(&mut self.client, call, handle))).await {
            return result;
        }
        // Without a confirmation the connection is closed, which also ends the statement.
        Box::pin(self.client.cancel_query()).await.map_err(|_| no_response(self.timeout))?;
        Err(ServerError::canceled(self.timeout))
    }

    async fn batch(&mut self, sql: &str) -> Result<u64, sqlx::Error> {
        self.call(Call::Batch(sql), &mut |_| Ok(())).await
    }

    /// Returns the rows of a query about the schema.
    pub(super) async fn ask(&mut self, sql: &str, parameter: &str) -> Result<Vec<Row>, sqlx::Error> {
        let mut query = Query::new(sql);
        let mut rows = Vec::new();
        query.bind(parameter);
        let mut keep = |row| {
            rows.push(row);
            Ok(())
        };
        self.call(Call::Query(query), &mut keep).await?;
        Ok(rows)
    }

    async fn end_transaction(&mut self, statement: &str) -> Result<u64, sqlx::Error> {
        self.batch(statement).await?;
        if self.has_isolation_level {
            self.batch(&format!("{SET_ISOLATION_LEVEL} READ COMMITTED")).await?;
            self.has_isolation_level = false;
        }
        Ok(0)
    }

    async fn transaction_state(&mut self) -> Result<Option<i32>, sqlx::Error> {
        let rows = self.ask("SELECT CASE WHEN XACT_STATE() = -1 THEN -1 ELSE @@TRANCOUNT END", "").await?;
        Ok(rows.first().and_then(|row| row.try_get(0).ok().flatten()))
    }

    async fn run_statement(
        &mut self,
        sql: &str,
        parameters: Vec<ColumnData<'_>>,
        rows: Option<&mut Rows>,
    ) -> Result<u64, sqlx::Error> {
        let is_batch = parameters.is_empty() && !is_stateless(sql, Quotes::Mssql);
        // Nothing may follow the definition of a routine or a view, and `MERGE` needs its semicolon.
        let sql = match (is_one_of(words(sql, Quotes::Mssql).next(), &["alter", "create"]), &rows) {
            (true, _) => sql.to_owned(),
            (false, None) => format!("{sql}\n;"),
            (false, Some(_)) => format!("{sql}\n;SELECT ROWCOUNT_BIG() AS {COUNT_COLUMN}"),
        };
        let mut query = Query::new(sql.as_str());
        query.bind_iter(parameters);
        let Some(rows) = rows else {
            return self.call(if is_batch { Call::Batch(&sql) } else { Call::Execute(query) }, &mut |_| Ok(())).await;
        };
        let mut affected = 0;
        let mut handle = |row: Row| match row.try_get::<i64, _>(COUNT_COLUMN) {
            Ok(count) => {
                affected = count.unwrap_or(0).unsigned_abs();
                Ok(())
            }
            Err(_) => rows.add(row.cells().map(|(column, value)| Ok((column.name(), values::json(column, value)?)))),
        };
        self.call(if is_batch { Call::Batch(&sql) } else { Call::Query(query) }, &mut handle).await?;
        Ok(affected)
    }
}

#[async_trait]
impl Connection for MssqlConnection {
    async fn ping(&mut self) -> Result<(), sqlx::Error> {
        self.batch("SELECT 1").await.map(drop)
    }

    async fn close(self: Box<Self>) -> Result<(), sqlx::Error> {
        self.client.close().await.map_err(convert)
    }

    /// The server caches the plans, and the connection has no handles.
    async fn clear_statements(&mut self) -> Result<(), sqlx::Error> {
        Ok(())
    }

    async fn describe(&mut self, statement: &Placeholders) -> Result<Prepared, sqlx::Error> {
        let sql = statement.render(|index| format!("@P{}", index + 1));
        let mut forms = vec![ParameterForm::Scalar; statement.names.len()];
        let state = self.transaction_state().await?;
        if let Err(error) = schema::read_parameters(self, &sql, &mut forms).await {
            // The server cannot describe every valid statement, and misses a temporary table that it creates. The
            // values are then sent as text, unless the attempt has cost the transaction.
            let is_final = ServerError::of(&error).is_none_or(|error| {
                matches!(error.cause, Cause::TimedOut | Cause::Locked)
                    || error.is_wrong_statement() && is_stateless(&sql, Quotes::Mssql)
            });
            if is_final || self.transaction_state().await? != state {
                return Err(error);
            }
        }
        Ok(Prepared {
            sql: sql.into(),
            parameter_forms: forms.into(),
            parameter_labels: placeholder_labels(statement),
            is_persistent: false,
        })
    }

    async fn describe_table(&mut self, table: &str) -> Result<TableSchema, sqlx::Error> {
        schema::read_table(self, table).await
    }

    async fn run(
        &mut self,
        statement: &Prepared,
        arguments: &[Argument],
        rows: Option<&mut Rows>,
    ) -> Result<u64, sqlx::Error> {
        let sql = &*statement.sql;
        let mut parameters = Vec::with_capacity(arguments.len());
        statement.bind(arguments, |argument, form| {
            parameters.push(values::parameter(argument, form)?);
            Ok(())
        })?;
        self.has_isolation_level |= sql.starts_with(SET_ISOLATION_LEVEL) && sql.ends_with(BEGIN);
        let result = match sql {
            "COMMIT" => self.end_transaction(sql).await,
            "ROLLBACK" => self.end_transaction(ROLLBACK).await,
            _ => self.run_statement(sql, parameters, rows).await,
        };
        // A procedure that fails can leave its transaction open, in which later writes would never be committed.
        if result.as_ref().is_err_and(|error| ServerError::of(error).is_some()) {
            self.end_transaction(ROLLBACK).await.map_err(|error| std::io::Error::other(error.to_string()))?;
        }
        result
    }
}
