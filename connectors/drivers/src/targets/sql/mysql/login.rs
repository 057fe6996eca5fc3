//! Logs in to MySQL or MariaDB, and sets up the session.

use kubemq_connectors::Values;
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection, MySqlSslMode};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _};

use super::errors;
use super::options::Options;
use crate::targets::sql::driver::{PasswordSource, describe_error};
use crate::targets::sql::{STATEMENT, table};

/// Without a strict mode, the server stores the closest value that fits, with only a warning.
const STRICT_MODE: &str = "CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_ALL_TABLES')";

pub(super) struct Login {
    pub(super) options: MySqlConnectOptions,
    /// The system variables of a session, with their values as SQL. A later one overrides an earlier one.
    variables: Vec<(String, String)>,
    passwords: Option<PasswordSource>,
}

impl Login {
    pub(super) fn new(options: Options, values: &Values, passwords: Option<PasswordSource>) -> Self {
        let mut variables = Vec::new();
        if values.has(STATEMENT.name) || values.has(table::TABLE.name) {
            variables.push(("sql_mode".to_owned(), STRICT_MODE.to_owned()));
        }
        variables.extend(options.variables);
        // Otherwise a confirmed write would be rolled back with its connection.
        variables.push(("autocommit".to_owned(), "1".to_owned()));
        Self { options: options.driver, variables, passwords }
    }

    pub(super) async fn connect(&self) -> Result<MySqlConnection, sqlx::Error> {
        match &self.passwords {
            Some(passwords) => MySqlConnection::connect_with(&self.options.clone().password(&passwords().await?)).await,
            None => MySqlConnection::connect_with(&self.options).await.map_err(|error| self.explain(error)),
        }
    }

    /// On a Unix socket, the server takes the driver's request for its RSA key as the password, and denies access.
    fn explain(&self, error: sqlx::Error) -> sqlx::Error {
        let is_plain_socket =
            self.options.get_socket().is_some() && matches!(self.options.get_ssl_mode(), MySqlSslMode::Disabled);

        match error.as_database_error() {
            Some(denial) if is_plain_socket && errors::number(denial) == errors::ACCESS_DENIED => {
                let advice = "if the password is correct, this user can log in through a Unix socket only over TLS: \
                              remove `tls=false` from `connection`";
                sqlx::Error::Configuration(format!("{}; {advice}", describe_error(&error)).into())
            }
            _ => error,
        }
    }

    pub(super) async fn set_variables(&self, connection: &mut MySqlConnection) -> Result<(), sqlx::Error> {
        for (name, value) in &self.variables {
            match connection.execute(sqlx::raw_sql(AssertSqlSafe(format!("SET {name} = {value}")))).await {
                Ok(_) => {}
                // Another database with this protocol may lack the mode.
                Err(sqlx::Error::Database(error)) if value == STRICT_MODE => {
                    tracing::warn!(%error, "cannot enable the strict SQL mode; the server may truncate values");
                }
                Err(sqlx::Error::Database(error)) if errors::number(&*error) == errors::UNKNOWN_VARIABLE => {
                    tracing::warn!(parameter = name, "`connection` has a parameter that the server does not know");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
