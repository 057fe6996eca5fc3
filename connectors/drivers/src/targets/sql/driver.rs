//! The interface behind which the kinds of database differ.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use sqlx::error::DatabaseError;

use super::argument::Argument;
use super::cause::Cause;
use super::form::ParameterForm;
use super::rows::Rows;
use super::text::{Placeholders, Quotes};

/// Returns the password for a new connection, for servers whose passwords expire.
pub(super) type PasswordSource = Box<dyn Fn() -> BoxFuture<'static, Result<String, sqlx::Error>> + Send + Sync>;

/// A database server and the options for connecting to it.
#[async_trait]
pub(super) trait Database: Send + Sync + 'static {
    fn quotes(&self) -> Quotes;

    /// Returns where the server is, for error messages.
    fn address(&self) -> String;

    /// Returns how many servers an attempt to connect may try in turn.
    fn server_count(&self) -> u32 {
        1
    }

    /// Opens a connection on which the server cancels any statement that runs longer than `timeout`.
    async fn connect(&self, timeout: Duration) -> Result<Box<dyn Connection>, sqlx::Error>;

    /// Returns the statements that begin a transaction.
    fn begin(&self, isolation_level: Option<&str>) -> Vec<String>;

    /// Returns the maximum number of values in one statement. The default is MySQL's limit for placeholders.
    fn max_values(&self) -> usize {
        65_535
    }

    /// Builds the statement that writes several rows.
    fn insert(&self, insert: Insert<'_>) -> (Prepared, Vec<Argument>);

    /// Builds the statement that deletes the row with a key. It takes one value for each column.
    fn delete(&self, table: &str, key: &[&Column]) -> Prepared;

    /// Returns whether an [`insert`](Self::insert) failed because a row conflicts with one that has another key, in a
    /// database whose own message does not say so.
    fn is_conflict_with_other_key(&self, _: &dyn DatabaseError) -> bool {
        false
    }

    /// Returns the `NOT NULL` column that got no value, if that is the error.
    fn required_column<'a>(&self, error: &'a dyn DatabaseError) -> Option<&'a str>;

    /// Classifies a server error.
    fn classify(&self, error: &dyn DatabaseError) -> Cause;
}

/// How the server identifies a connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServerSession {
    pub(super) id: u64,
    /// Its start time or client address. After a restart or a failover, another client may have the same id.
    pub(super) fingerprint: Arc<str>,
}

/// What a session shows to the others, in the form of locks that it holds until it ends.
#[derive(Clone, Copy)]
pub(super) struct Marks {
    /// The same in all runs of a binding's target.
    pub(super) writer: u64,
    /// Different in each run.
    pub(super) run: u64,
}

#[async_trait]
pub(super) trait Connection: Send + 'static {
    async fn ping(&mut self) -> Result<(), sqlx::Error>;

    async fn close(self: Box<Self>) -> Result<(), sqlx::Error>;

    /// Returns the session that has to be ended if this connection is abandoned.
    fn server_session(&self) -> Option<ServerSession> {
        None
    }

    /// Marks this session. The mark of the run comes first, so that the session never looks like that of another run.
    async fn mark(&mut self, _marks: Marks) -> Result<(), sqlx::Error> {
        Ok(())
    }

    /// Returns the sessions that have the mark of this writer, but not that of this run.
    async fn earlier_sessions(&mut self, _marks: Marks) -> Result<Vec<ServerSession>, sqlx::Error> {
        Ok(Vec::new())
    }

    /// Ends the session of another connection, if it still exists.
    async fn end_session(&mut self, _session: &ServerSession) -> Result<(), sqlx::Error> {
        Ok(())
    }

    /// Makes the session store a value that would otherwise ask the database to generate one.
    async fn store_exact_values(&mut self) -> Result<(), sqlx::Error> {
        Ok(())
    }

    /// Drops the prepared statements, whose types may be out of date.
    async fn clear_statements(&mut self) -> Result<(), sqlx::Error>;

    /// Has the server check a statement, and rewrites it with the server's own placeholders.
    async fn describe(&mut self, statement: &Placeholders) -> Result<Prepared, sqlx::Error>;

    async fn describe_table(&mut self, table: &str) -> Result<TableSchema, sqlx::Error>;

    /// Runs one statement and returns the number of affected rows. Its rows are added to `rows`, if that is given.
    async fn run(
        &mut self,
        statement: &Prepared,
        arguments: &[Argument],
        rows: Option<&mut Rows>,
    ) -> Result<u64, sqlx::Error>;
}

/// A statement with the server's own placeholders.
#[derive(Clone, Debug)]
pub(super) struct Prepared {
    pub(super) sql: Arc<str>,
    pub(super) parameter_forms: Arc<[ParameterForm]>,
    /// What an error calls the parameters. If the statement has several rows, these are the labels of one.
    pub(super) parameter_labels: Arc<[String]>,
    /// Whether it is reused, so that keeping it prepared pays off.
    pub(super) is_persistent: bool,
}

impl Prepared {
    pub(super) fn plain(sql: &str) -> Self {
        Self {
            sql: sql.into(),
            parameter_forms: Arc::default(),
            parameter_labels: Arc::default(),
            is_persistent: false,
        }
    }

    /// Calls `add` for each argument, and names the one that cannot be converted.
    pub(super) fn bind<'a>(
        &self,
        arguments: &'a [Argument],
        mut add: impl FnMut(&'a Argument, &ParameterForm) -> Result<(), sqlx::Error>,
    ) -> Result<(), sqlx::Error> {
        let parameters = self.parameter_forms.iter().zip(self.parameter_labels.iter().cycle());

        for (argument, (form, label)) in arguments.iter().zip(parameters) {
            add(argument, form)
                .map_err(|error| sqlx::Error::Encode(format!("{label}: {}", describe_error(&error)).into()))?;
        }
        Ok(())
    }
}

pub(super) fn column_labels(columns: &[&Column]) -> Arc<[String]> {
    columns.iter().map(|column| format!("column `{}`", column.name)).collect()
}

pub(super) fn placeholder_labels(statement: &Placeholders) -> Arc<[String]> {
    statement.names.iter().map(|name| format!("placeholder `:{name}`")).collect()
}

/// What the database says about a table.
pub(super) struct TableSchema {
    pub(super) columns: Vec<Column>,
    /// `None` if they are unknown, or if the database itself checks the key of an upsert.
    pub(super) unique_indexes: Option<Vec<UniqueIndex>>,
    /// Whether a statement that fails leaves no rows behind.
    pub(super) is_transactional: bool,
}

#[derive(Default)]
pub(super) struct UniqueIndex {
    pub(super) columns: Vec<String>,
    /// Whether it covers only the first characters of a column.
    pub(super) has_prefix: bool,
}

/// A column of a table.
#[derive(Debug)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) form: ParameterForm,
    /// The cast from a parameter to its type, if the database needs one.
    pub(super) cast: String,
    /// Whether the database computes its value.
    pub(super) is_generated: bool,
    /// Whether the database numbers it, and takes another value only from an insert that says so.
    pub(super) is_identity: bool,
}

/// Rows that have values for the same columns.
pub(super) struct Insert<'a> {
    pub(super) table: &'a str,
    pub(super) columns: Vec<&'a Column>,
    /// The columns of the unique key on which rows may conflict; empty if a conflict is an error.
    pub(super) key: Vec<&'a Column>,
    /// The columns that a conflict overwrites; empty to keep the existing row.
    pub(super) updated: Vec<&'a Column>,
    /// The identity columns of a copied row. No update can set them, so a conflict with other values should fail.
    pub(super) fixed: Vec<&'a Column>,
    /// Whether a row can conflict only with one that has the same key.
    pub(super) conflicts_only_on_key: bool,
    pub(super) rows: Vec<Vec<Argument>>,
}

/// Joins a piece of SQL for each column with commas.
pub(super) fn list(columns: &[&Column], piece: impl Fn(usize, &Column) -> String) -> String {
    columns.iter().enumerate().map(|(index, column)| piece(index, column)).collect::<Vec<_>>().join(", ")
}

/// Builds a `DELETE` from a condition for each column of the key.
pub(super) fn delete(table: &str, key: &[&Column], condition: impl Fn(usize, &Column) -> String) -> Prepared {
    let conditions: Vec<String> = key.iter().enumerate().map(|(index, column)| condition(index, column)).collect();
    Prepared {
        sql: format!("DELETE FROM {table} WHERE {}", conditions.join(" AND ")).into(),
        parameter_forms: key.iter().map(|column| column.form.clone()).collect(),
        parameter_labels: column_labels(key),
        is_persistent: true,
    }
}

/// Returns an error's message, with the server's code.
pub(crate) fn describe_error(error: &sqlx::Error) -> String {
    match error {
        sqlx::Error::Database(error) => match error.code() {
            Some(code) => format!("{} ({code})", error.message()),
            None => error.message().to_owned(),
        },
        sqlx::Error::Io(error) => error.to_string(),
        sqlx::Error::Configuration(error) | sqlx::Error::Encode(error) | sqlx::Error::Decode(error) => {
            error.to_string()
        }
        other => other.to_string(),
    }
}

/// Returns what caused any error of the driver.
pub(super) fn cause(database: &dyn Database, error: &sqlx::Error) -> Cause {
    error.as_database_error().map_or_else(|| Cause::of_driver(error), |error| database.classify(error))
}
