//! Runs statements on one connection, each within a timeout, and keeps their descriptions up to date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::Backoff;
use tokio::time::Instant;

use super::argument::Argument;
use super::driver::{Connection, Prepared, TableSchema};
use super::rows::Rows;
use super::text::Placeholders;

/// How long the types of parameters and columns are trusted. No error reveals every change: a value that is cast to the
/// old type may still fit the new one, with a different meaning.
const DESCRIPTION_TTL: Duration = Duration::from_secs(1);
/// Maximum number of descriptions that a connection keeps.
const MAX_DESCRIPTIONS: usize = 64;
/// How long after the timeout the server has to confirm that it has canceled a statement.
pub(super) const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);
/// The SQLSTATE with which all of these databases ask for a transaction to be retried.
const SERIALIZATION_FAILURE: &str = "40001";
/// Maximum number of attempts for such a transaction.
const MAX_TRANSACTION_ATTEMPTS: u32 = 10;
/// Backoff before a transaction is retried after a deadlock or a serialization failure.
const CONFLICT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(640));

/// A statement and its values.
pub(super) struct Statement<'a> {
    pub(super) sql: &'a str,
    /// `None` if the SQL is sent as it is.
    pub(super) placeholders: Option<Arc<Placeholders>>,
    pub(super) arguments: Vec<Argument>,
    pub(super) returns_rows: bool,
    /// Whether its values copy a row of another table.
    pub(super) is_copy: bool,
}

/// What statements have produced.
#[derive(Default)]
pub(super) struct Output {
    pub(super) affected: u64,
    pub(super) rows: Rows,
}

pub(super) struct StatementError {
    pub(super) error: sqlx::Error,
    /// The index of the statement, if it was one of several.
    pub(super) index: Option<usize>,
    /// Whether it occurred before the server had seen any value.
    pub(super) is_from_description: bool,
}

impl From<sqlx::Error> for StatementError {
    fn from(error: sqlx::Error) -> Self {
        Self { error, index: None, is_from_description: false }
    }
}

impl StatementError {
    fn from_description(error: sqlx::Error) -> Self {
        Self { is_from_description: true, ..error.into() }
    }

    /// Records which of `count` statements failed.
    pub(super) fn at(self, index: usize, count: usize) -> Self {
        Self { index: (count > 1).then_some(index), ..self }
    }

    fn has_code(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.error.as_database_error().and_then(|error| error.code()).is_some_and(|code| matches(&code))
    }

    /// Returns whether a description that is out of date can cause this error.
    pub(super) fn may_be_stale(&self) -> bool {
        !self.is_from_description
            && self.has_code(|code| ["22", "42", "0A"].iter().any(|class| code.starts_with(class)))
    }
}

pub(super) struct Session {
    pub(super) connection: Box<dyn Connection>,
    pub(super) opened_at: Instant,
    /// Whether a later run of the binding can find it.
    pub(super) is_marked: bool,
    /// Whether it is set up for the rows of another table.
    takes_copies: bool,
    timeout: Duration,
    descriptions: BTreeMap<Arc<Placeholders>, Prepared>,
    schema: Option<Arc<TableSchema>>,
    /// When the oldest description was made.
    described_at: Option<Instant>,
}

impl Session {
    pub(super) fn new(connection: Box<dyn Connection>, timeout: Duration) -> Self {
        Self {
            connection,
            opened_at: Instant::now(),
            is_marked: false,
            takes_copies: false,
            timeout,
            descriptions: BTreeMap::new(),
            schema: None,
            described_at: None,
        }
    }

    /// Sets the session up for the rows of another table.
    pub(super) async fn expect_copies(&mut self) -> Result<(), StatementError> {
        if !self.takes_copies {
            within(self.timeout, self.connection.store_exact_values())
                .await
                .map_err(StatementError::from_description)?;
            self.takes_copies = true;
        }
        Ok(())
    }

    /// Drops the descriptions if they are too old. Returns whether any remain.
    pub(super) async fn expire_descriptions(&mut self) -> Result<bool, StatementError> {
        if self.described_at.is_some_and(|described_at| described_at.elapsed() > DESCRIPTION_TTL) {
            self.clear_descriptions().await?;
        }
        Ok(self.described_at.is_some())
    }

    pub(super) async fn clear_descriptions(&mut self) -> Result<(), StatementError> {
        self.descriptions.clear();
        self.schema = None;
        self.described_at = None;
        Ok(within(self.timeout, self.connection.clear_statements()).await?)
    }

    async fn describe(&mut self, text: &Arc<Placeholders>) -> Result<Prepared, StatementError> {
        if let Some(prepared) = self.descriptions.get(text) {
            return Ok(prepared.clone());
        }
        let described = within(self.timeout, self.connection.describe(text)).await;
        let prepared = described.map_err(StatementError::from_description)?;
        self.described_at.get_or_insert_with(Instant::now);
        if self.descriptions.len() < MAX_DESCRIPTIONS {
            self.descriptions.insert(Arc::clone(text), prepared.clone());
        }
        Ok(prepared)
    }

    /// Returns the schema of the binding's table.
    pub(super) async fn schema(&mut self, table: &str) -> Result<Arc<TableSchema>, StatementError> {
        if let Some(schema) = &self.schema {
            return Ok(Arc::clone(schema));
        }
        let described = within(self.timeout, self.connection.describe_table(table)).await;
        let schema = Arc::new(described.map_err(StatementError::from_description)?);
        self.described_at.get_or_insert_with(Instant::now);
        self.schema = Some(Arc::clone(&schema));
        Ok(schema)
    }

    /// Runs a statement whose rows are not needed.
    pub(super) async fn execute(&mut self, prepared: &Prepared, arguments: &[Argument]) -> Result<(), StatementError> {
        within(self.timeout, self.connection.run(prepared, arguments, None)).await?;
        Ok(())
    }

    pub(super) async fn run(&mut self, statement: &Statement<'_>, output: &mut Output) -> Result<(), StatementError> {
        if statement.is_copy {
            self.expect_copies().await?;
        }

        let prepared = match &statement.placeholders {
            Some(text) => self.describe(text).await?,
            None => Prepared::plain(statement.sql),
        };
        let rows = statement.returns_rows.then_some(&mut output.rows);
        let affected = within(self.timeout, self.connection.run(&prepared, &statement.arguments, rows)).await?;
        output.affected = output.affected.saturating_add(affected);
        Ok(())
    }

    pub(super) async fn run_all(&mut self, statements: &[Statement<'_>]) -> Result<Output, StatementError> {
        let mut output = Output::default();
        for (index, statement) in statements.iter().enumerate() {
            self.run(statement, &mut output).await.map_err(|error| error.at(index, statements.len()))?;
        }
        Ok(output)
    }

    /// Runs statements in a transaction, and again if the database asks for that.
    pub(super) async fn transaction(
        &mut self,
        statements: &[Statement<'_>],
        begin: &[String],
    ) -> Result<Output, StatementError> {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let result = self.try_transaction(statements, begin).await;
            let is_conflict = result.as_ref().is_err_and(|error| error.has_code(|code| code == SERIALIZATION_FAILURE));
            if !is_conflict || attempt == MAX_TRANSACTION_ATTEMPTS {
                return result;
            }
            tokio::time::sleep(CONFLICT_BACKOFF.delay_after(attempt)).await;
        }
    }

    async fn try_transaction(
        &mut self,
        statements: &[Statement<'_>],
        begin: &[String],
    ) -> Result<Output, StatementError> {
        for statement in begin {
            self.execute(&Prepared::plain(statement), &[]).await?;
        }
        let result = self.run_all(statements).await;
        match &result {
            Ok(_) => self.execute(&Prepared::plain("COMMIT"), &[]).await?,
            Err(failed) if is_in_sync(&failed.error) => self.execute(&Prepared::plain("ROLLBACK"), &[]).await?,
            // The connection is closed, which rolls back.
            Err(_) => {}
        }
        result
    }
}

/// Returns whether a connection can take another statement after an error.
pub(super) fn is_in_sync(error: &sqlx::Error) -> bool {
    matches!(error, sqlx::Error::Database(_) | sqlx::Error::Encode(_))
}

/// Waits for the server, which cancels the work itself after `timeout`.
async fn within<T>(timeout: Duration, work: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, sqlx::Error> {
    tokio::time::timeout(timeout + CANCEL_TIMEOUT, work).await.unwrap_or_else(|_| Err(no_response(timeout)))
}

pub(super) fn no_response(timeout: Duration) -> sqlx::Error {
    std::io::Error::new(std::io::ErrorKind::TimedOut, format!("no response within {} s", timeout.as_secs())).into()
}
