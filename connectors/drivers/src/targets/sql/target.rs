//! The target for all SQL databases: it turns requests and messages into statements.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_connectors::target::{DEFAULT_MAX_DURATION, valid_prefix};
use kubemq_connectors::template::MessagePart;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, FailureClass, InputFormat, Message, Operation, Progress, Request, Response,
    Settings, Target,
};
use serde_json::value::RawValue;

use super::argument::{Argument, members};
use super::assignments::Assignments;
use super::cause::Cause;
use super::driver::{self, Database, TableSchema, describe_error};
use super::pool::{Lease, Pool};
use super::session::{CANCEL_TIMEOUT, Output, Session, Statement, StatementError, is_in_sync};
use super::table::{Row, Table};
use super::text::{Placeholders, is_one_of, is_stateless, statements, words};
use super::{TRANSACTION, script};
use crate::targets::with_timeout;

/// One of the statements configured in the binding.
struct ConfiguredStatement {
    sql: String,
    text: Arc<Placeholders>,
    parts: Vec<MessagePart>,
}

/// Where the SQL comes from.
enum Mode {
    Requests,
    Statements(Vec<ConfiguredStatement>),
    Table(Table),
}

/// What the next statement does to a table.
#[derive(Clone, Copy)]
enum Change<'a> {
    /// Writes as many of the first rows as it can.
    Insert(&'a [Row]),
    /// Deletes the row with this key.
    Delete(&'a Row),
}

/// How many messages a statement has covered, or why the first cannot be sent.
type Changed = Result<Result<usize, Failure>, StatementError>;

pub(super) struct Sql {
    pool: Pool,
    operations: &'static [Operation],
    timeout: Duration,
    mode: Mode,
}

impl Sql {
    /// Creates a target from its settings. It connects on the first request.
    pub(super) fn create(
        settings: &Settings,
        operations: &'static [Operation],
        database: Box<dyn Database>,
    ) -> Result<Box<dyn Target>, Failure> {
        let values = &settings.values;
        let quotes = database.quotes();
        let configured: Vec<ConfiguredStatement> = statements(values.text("statement"), quotes)
            .into_iter()
            .map(|sql| {
                let text = Arc::new(Placeholders::parse(sql, quotes));
                let parts = text.names.iter().map(|name| MessagePart::parse(name)).collect::<Result<_, _>>()?;
                Ok(ConfiguredStatement { sql: sql.to_owned(), text, parts })
            })
            .collect::<Result<_, Failure>>()
            .map_err(|failure| failure.with_context("`statement`"))?;
        if configured.len() > 1 && !operations.iter().any(|operation| operation.name == TRANSACTION.name) {
            return Err(Failure::permanent(
                "`statement` contains several statements, but this database has no transactions",
            ));
        }
        let mode = match (Table::read(settings)?, configured.is_empty()) {
            (None, true) => Mode::Requests,
            (None, false) => Mode::Statements(configured),
            (Some(table), true) => Mode::Table(table),
            (Some(_), false) => return Err(Failure::permanent("set either `table` or `statement`, not both")),
        };
        let timeout = values.seconds("timeout_seconds");
        Ok(Box::new(Self { pool: Pool::new(database, settings), operations, timeout, mode }))
    }

    /// Gives a connection back after its work, and converts the error if there was one.
    async fn finish<T>(
        &self,
        mut lease: Lease<'_>,
        statements: &[Statement<'_>],
        result: Result<T, StatementError>,
    ) -> Result<T, Failure> {
        let database = &*self.pool.database;
        let cause = result.as_ref().err().map(|failed| driver::cause(database, &failed.error));
        let is_in_sync = result.as_ref().map_or_else(|failed| is_in_sync(&failed.error), |_| true);
        if is_in_sync {
            lease.guard.disarm();
        }

        // In MySQL, some new privileges apply only to new connections.
        if matches!(cause, Some(Cause::Outage | Cause::Denied | Cause::Login)) {
            self.pool.discard_idle();
        } else if is_in_sync && statements.iter().all(|statement| is_stateless(statement.sql, database.quotes())) {
            self.pool.release(lease);
        } else if is_in_sync {
            // The next request must not inherit an open transaction or a setting.
            self.pool.retire(lease).await;
        }
        result.map_err(|failed| self.failure(&failed))
    }

    fn failure(&self, failed: &StatementError) -> Failure {
        if let (Mode::Table(table), Some(error)) = (&self.mode, failed.error.as_database_error())
            && self.pool.database.is_conflict_with_other_key(error)
        {
            return Failure::permanent(format_args!(
                "the row violates a unique index of the table {}: a row with another `key` has the same value",
                table.name
            ));
        }
        let database = &*self.pool.database;
        let is_configured = !matches!(self.mode, Mode::Requests);
        let text = describe_error(&failed.error);
        let required_column = failed.error.as_database_error().and_then(|error| database.required_column(error));
        let failure = match driver::cause(database, &failed.error) {
            Cause::Outage => Failure::unavailable(format_args!("the database at {}: {text}", database.address())),
            // The server has not seen the message.
            Cause::Invalid | Cause::Rejected | Cause::Unknown if is_configured && failed.is_from_description => {
                Cause::Statement.failure(text, is_configured)
            }
            // A trigger may still fill the column for some messages.
            _ if required_column.is_some_and(|column| self.omits(column)) => Failure::ambiguous(text)
                .with_advice("no message has filled this column, so add it to the messages or give it a default"),
            cause => cause.failure(text, is_configured),
        };
        match failed.index {
            Some(index) => failure.with_context(format_args!("error on statement {index}")),
            None => failure,
        }
    }

    /// Returns whether the binding's settings leave a column out of every row.
    fn omits(&self, column: &str) -> bool {
        let quotes = self.pool.database.quotes();
        match &self.mode {
            Mode::Requests => false,
            Mode::Table(table) => table.omits(column),
            Mode::Statements(configured) => configured
                .iter()
                .all(|statement| Assignments::parse(&statement.sql, quotes).is_some_and(|insert| insert.omits(column))),
        }
    }

    /// Runs statements that take effect together or not at all. If `begin` is given, it starts a transaction around
    /// them.
    async fn run_atomically(
        &self,
        statements: &[Statement<'_>],
        begin: Option<&[String]>,
    ) -> Result<Response, Failure> {
        let mut lease = self.pool.lease().await?;
        let result = run_with_current_types(&mut lease.session, statements, begin).await;
        self.finish(lease, statements, result).await.map(|output| self.response(statements, output))
    }

    fn response(&self, statements: &[Statement<'_>], output: Output) -> Response {
        let quotes = self.pool.database.quotes();
        let is_unapplied = output.affected == 0
            && statements
                .iter()
                .any(|statement| is_one_of(words(statement.sql, quotes).next(), &["insert", "merge", "update"]));

        let response = Response::ok().with_metadata("rows_affected", output.affected);
        Response { data: output.rows.finish(), ..response }.unapplied_if(is_unapplied, "the statement affected no row")
    }

    /// Runs the configured statements for a message.
    async fn execute_message(
        &self,
        configured: &[ConfiguredStatement],
        message: &Message,
    ) -> Result<Response, Failure> {
        let mut statements = Vec::with_capacity(configured.len());
        for ConfiguredStatement { sql, text, parts } in configured {
            let arguments = parts.iter().map(|part| Argument::of(part, message)).collect::<Result<_, _>>()?;
            statements.push(Statement {
                sql,
                placeholders: Some(Arc::clone(text)),
                arguments,
                returns_rows: true,
                is_copy: message.has_typed_values,
            });
        }
        let begin = (statements.len() > 1).then(|| self.pool.database.begin(None));
        self.run_atomically(&statements, begin.as_deref()).await
    }

    /// Runs the statements of a request.
    async fn execute_request(&self, request: &Request, progress: &mut Progress) -> Result<Response, Failure> {
        let (operation, values) = request.operation(self.operations, &[])?;
        let statements = self.request_statements(operation, &request.data, values.optional("parameters"))?;
        if operation != "exec" || statements.len() == 1 {
            let level = (operation == "transaction").then(|| values.optional("isolation_level"));
            let begin = level.map(|level| self.pool.database.begin(level));
            return self.run_atomically(&statements, begin.as_deref()).await;
        }
        let mut lease = self.pool.lease().await?;
        let (result, is_final) = match lease.session.expire_descriptions().await {
            Err(error) => (Err(error), false),
            Ok(_) => match script::run(&mut lease.session, &statements, self.pool.database.quotes(), progress).await {
                Ok(output) => (Ok(output), false),
                Err(failed) => (Err(failed.error), failed.is_final),
            },
        };
        match self.finish(lease, &statements, result).await {
            Err(failure) if is_final && failure.class() != FailureClass::Permanent => Err(Failure::permanent(
                format_args!("{failure}; earlier statements have taken effect, so the request is not retried"),
            )),
            result => result.map(|output| self.response(&statements, output)),
        }
    }

    fn request_statements<'a>(
        &self,
        operation: &str,
        data: &'a [u8],
        parameters: Option<&str>,
    ) -> Result<Vec<Statement<'a>>, Failure> {
        let quotes = self.pool.database.quotes();
        let returns_rows = operation == "query";
        let text = std::str::from_utf8(data).map_err(|_| Failure::permanent("the statement is not valid UTF-8"))?;
        let texts = if returns_rows {
            Some(text.trim().trim_end_matches(';')).filter(|text| !text.is_empty()).into_iter().collect()
        } else {
            statements(text, quotes)
        };
        if texts.is_empty() {
            return Err(Failure::permanent(format_args!("no {operation} statement found: put the SQL in `data`")));
        }
        let parameters: Option<BTreeMap<String, &RawValue>> =
            parameters.map(|json| members(json.as_bytes())).transpose().map_err(|error| {
                Failure::permanent(format_args!("`parameters` is not a JSON object such as {{\"id\": 5}}: {error}"))
            })?;
        let statement = |sql: &'a str| {
            let plain = Statement { sql, placeholders: None, arguments: Vec::new(), returns_rows, is_copy: false };
            let Some(parameters) = &parameters else { return Ok(plain) };
            let text = Placeholders::parse(sql, quotes);
            let named = |name: &String| match parameters.get(name) {
                Some(json) => Ok(Argument::from_parameter(json.get())),
                None => Err(Failure::permanent(format_args!("`parameters` has no `{name}`, which the statement uses"))),
            };
            let arguments: Vec<Argument> = text.names.iter().map(named).collect::<Result<_, _>>()?;
            Ok(Statement { placeholders: (!arguments.is_empty()).then(|| Arc::new(text)), arguments, ..plain })
        };
        texts.into_iter().map(statement).collect()
    }

    /// Writes the rows of messages in order, with as few statements as their columns and keys allow.
    async fn write_rows(&self, table: &Table, requests: &[Request]) -> BatchOutcome {
        let rows = &match valid_prefix(requests, |request| table.row(&request.message)) {
            Ok(rows) => rows,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let mut lease = match self.pool.lease().await {
            Ok(lease) => lease,
            Err(failure) => return BatchOutcome::failed(failure),
        };
        let mut written = 0;
        let mut max_rows = rows.len();
        let mut rejection = None;
        let mut result = Ok(());
        let started_at = tokio::time::Instant::now();
        // Rows that do not fit in the time of one statement wait for the next batch.
        while result.is_ok() && written < rows.len() && started_at.elapsed() < self.timeout {
            let rest = &requests[written..rows.len()];
            let insert_count =
                rest.iter().take(max_rows).take_while(|request| !table.is_deletion(&request.message)).count();
            let change = match insert_count {
                0 => Change::Delete(&rows[written]),
                count => Change::Insert(&rows[written..written + count]),
            };
            match self.change(&mut lease.session, table, change).await {
                Ok(Ok(count)) => {
                    written += count;
                    continue;
                }
                Ok(Err(failure)) => rejection = Some(failure),
                // The binding must wait at the row that lacks its partition, so that an operator can skip just that one.
                Err(failed)
                    if insert_count > 1 && driver::cause(&*self.pool.database, &failed.error) == Cause::NoPartition =>
                {
                    max_rows = insert_count / 2;
                    continue;
                }
                Err(error) => result = Err(error),
            }
            break;
        }
        let confirmed = vec![Response::ok(); written];
        match (self.finish(lease, &[], result).await, rejection) {
            (Err(failure), _) => BatchOutcome { confirmed, ..BatchOutcome::failed(failure) },
            (Ok(()), Some(failure)) => BatchOutcome { confirmed, ..BatchOutcome::first_failed(failure) },
            (Ok(()), None) => BatchOutcome::confirmed(confirmed),
        }
    }

    /// Runs one statement, and returns how many messages it covers, or why the first cannot be sent.
    async fn change(&self, session: &mut Session, table: &Table, change: Change<'_>) -> Changed {
        let mut is_cached = session.expire_descriptions().await?;
        loop {
            let schema = session.schema(&table.name).await?;
            let result = match change {
                Change::Insert(rows) => self.insert(session, table, &schema, rows).await,
                Change::Delete(row) => self.delete(session, table, &schema, row).await,
            };
            if !is_cached || !result.as_ref().map_or_else(StatementError::may_be_stale, Result::is_err) {
                return result;
            }
            session.clear_descriptions().await?;
            is_cached = false;
        }
    }

    async fn insert(&self, session: &mut Session, table: &Table, schema: &TableSchema, rows: &[Row]) -> Changed {
        let insert = match table.insert(schema, rows, self.pool.database.max_values()) {
            Ok(insert) => insert,
            Err(failure) => return Ok(Err(failure)),
        };
        if rows[0].is_copy {
            session.expect_copies().await?;
        }

        let count = insert.rows.len();
        let (prepared, arguments) = self.pool.database.insert(insert);
        session.execute(&prepared, &arguments).await?;
        table.record_written(schema, &rows[0]);
        Ok(Ok(count))
    }

    async fn delete(&self, session: &mut Session, table: &Table, schema: &TableSchema, row: &Row) -> Changed {
        let (key, arguments) = match table.deletion(schema, row) {
            Ok(deletion) => deletion,
            Err(failure) => return Ok(Err(failure)),
        };
        session.execute(&self.pool.database.delete(&table.name, &key), &arguments).await?;
        Ok(Ok(1))
    }
}

/// Runs statements, and once more with new descriptions if the table may have changed.
async fn run_with_current_types(
    session: &mut Session,
    statements: &[Statement<'_>],
    begin: Option<&[String]>,
) -> Result<Output, StatementError> {
    let mut is_cached =
        session.expire_descriptions().await? && statements.iter().any(|statement| statement.placeholders.is_some());
    loop {
        let result = match begin {
            Some(begin) => session.transaction(statements, begin).await,
            None => session.run_all(statements).await,
        };
        if !is_cached || !result.as_ref().is_err_and(StatementError::may_be_stale) {
            return result;
        }
        session.clear_descriptions().await?;
        is_cached = false;
    }
}

#[async_trait]
impl Target for Sql {
    fn input_format(&self) -> InputFormat {
        if matches!(self.mode, Mode::Requests) { InputFormat::Requests } else { InputFormat::Messages }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.resume(request, &mut Progress::default()).await
    }

    fn resume<'a>(&'a self, request: Request, progress: &'a mut Progress) -> BoxFuture<'a, Result<Response, Failure>> {
        match &self.mode {
            Mode::Requests => async move { self.execute_request(&request, progress).await }.boxed(),
            Mode::Statements(configured) => {
                async move { self.execute_message(configured, &request.message).await }.boxed()
            }
            Mode::Table(table) => async move { self.write_rows(table, &[request]).await.into_single() }.boxed(),
        }
    }

    fn batching(&self) -> Batching {
        if matches!(self.mode, Mode::Table(_)) { Batching::WAITING } else { Batching::NONE }
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let Mode::Table(table) = &self.mode else { return BatchOutcome::one_by_one(self, requests).await };
        self.write_rows(table, requests).await
    }

    /// A request waits for a connection, a description and its statement, and the server must be the one to cancel.
    fn max_duration(&self) -> Duration {
        DEFAULT_MAX_DURATION.max(4 * (self.timeout + CANCEL_TIMEOUT))
    }

    async fn probe(&self) -> Result<(), Failure> {
        let mut lease = self.pool.lease_for_ping().await?;
        let pinged = async { Ok(lease.session.connection.ping().await) };
        let result = with_timeout(self.timeout, "the database", pinged).await?;
        self.finish(lease, &[], result.map_err(StatementError::from)).await
    }

    async fn close(&self) {
        self.pool.close().await;
    }
}
