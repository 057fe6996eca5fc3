//! Reads what the description of a statement does not say about a table.

use std::collections::BTreeMap;

use sqlx::mysql::{MySqlColumn, MySqlConnection, MySqlRow};
use sqlx::{AssertSqlSafe, Column as _, Executor as _, Row as _, TypeInfo as _};

use super::errors;
use crate::targets::sql::assignments::{Assignments, ColumnRef};
use crate::targets::sql::driver::{Column, TableSchema, UniqueIndex};
use crate::targets::sql::form::ParameterForm;
use crate::targets::sql::text::{Quotes, is_one_of, words};

/// The storage engines that keep the first rows of a statement that fails.
const ENGINES_WITHOUT_ROLLBACK: [&str; 6] = ["ARCHIVE", "Aria", "CSV", "MEMORY", "MRG_MyISAM", "MyISAM"];
/// The SQLSTATE for unknown syntax or a missing privilege.
const SYNTAX_OR_ACCESS: &str = "42000";

pub(super) async fn read(
    connection: &mut MySqlConnection,
    table: &str,
    described: &[MySqlColumn],
) -> Result<TableSchema, sqlx::Error> {
    // A view has no such definition, and shows no indexes.
    let definition = ask(connection, format!("SHOW CREATE TABLE {table}")).await?;
    let definition = definition.first().and_then(|row| text(row, "Create Table")).unwrap_or_default();
    let indexes = ask(connection, format!("SHOW INDEX FROM {table}")).await?;
    let details = ask(connection, format!("SHOW COLUMNS FROM {table}")).await?;
    let is_utc = is_utc(connection).await?;
    let columns = described.iter().map(|column| {
        let name = column.name();
        let detail = |of: &str| text(details.iter().find(|row| text(row, "Field") == Some(name))?, of);
        // In MariaDB, `JSON` is text with this constraint.
        let is_json = definition.contains(&format!("CHECK (json_valid(`{}`))", name.replace('`', "``")));
        let type_name = if is_json { "json" } else { detail("Type").unwrap_or_else(|| column.type_info().name()) };
        let is_generated = detail("Extra").is_some_and(|extra| has_word(extra, "GENERATED"));
        let form = form(type_name, is_utc);
        Column { name: name.to_owned(), form, cast: String::new(), is_generated, is_identity: false }
    });
    let engine = definition.split_once("\n) ENGINE=").and_then(|(_, options)| options.split_whitespace().next());
    Ok(TableSchema {
        columns: columns.collect(),
        unique_indexes: (!definition.is_empty() || !indexes.is_empty()).then(|| unique_indexes(&indexes)),
        is_transactional: engine.is_none_or(|engine| !ENGINES_WITHOUT_ROLLBACK.contains(&engine)),
    })
}

/// Sets the forms of the placeholders that are the whole value of a column. The server does not report their types.
pub(super) async fn read_parameters(
    connection: &mut MySqlConnection,
    sql: &str,
    forms: &mut [ParameterForm],
) -> Result<(), sqlx::Error> {
    // These functions would return the counts of the queries below.
    let counts_rows = words(sql, Quotes::Mysql).any(|word| is_one_of(Some(word), &["found_rows", "row_count"]));
    let assignments = Assignments::parse(sql, Quotes::Mysql).filter(|it| !counts_rows && !it.placeholders.is_empty());
    let Some(assignments) = assignments else { return Ok(()) };
    let columns = ask(connection, format!("SHOW COLUMNS FROM {}", assignments.table)).await?;
    let is_utc = is_utc(connection).await?;
    let is_visible = |row: &&MySqlRow| !text(row, "Extra").is_some_and(|extra| has_word(extra, "INVISIBLE"));
    for (index, column) in assignments.placeholders {
        let row = match column {
            ColumnRef::Name(name) => columns.iter().find(|row| is_one_of(text(row, "Field"), &[name])),
            ColumnRef::Position(position) => columns.iter().filter(is_visible).nth(position),
        };
        if let (Some(slot), Some(type_name)) = (forms.get_mut(index), row.and_then(|row| text(row, "Type"))) {
            *slot = form(type_name, is_utc);
        }
    }
    Ok(())
}

/// Returns the form for a type such as `int(11) unsigned` or `enum('a','b')`.
fn form(type_name: &str, is_utc: bool) -> ParameterForm {
    let (name, rest) = type_name.split_once(['(', ' ']).unwrap_or((type_name, ""));
    match name.to_ascii_lowercase().as_str() {
        "json" => ParameterForm::Json,
        "datetime" | "timestamp" if is_utc => ParameterForm::UtcTime,
        "datetime" | "timestamp" => ParameterForm::DateTime,
        "date" => ParameterForm::Date,
        "time" => ParameterForm::Time,
        "year" => ParameterForm::Year,
        "bigint" | "bit" | "boolean" | "int" | "mediumint" | "smallint" | "tinyint" => ParameterForm::Integer,
        "decimal" | "double" | "float" => ParameterForm::Number,
        "enum" | "set" => {
            let labels = rest.trim_start_matches('\'').trim_end_matches("')");
            ParameterForm::Label(labels.split("','").map(str::to_owned).collect())
        }
        other if ["binary", "blob", "char", "text"].iter().any(|end| other.ends_with(end)) => ParameterForm::Text,
        _ => ParameterForm::Scalar,
    }
}

fn has_word(list: &str, word: &str) -> bool {
    list.split([' ', ',']).any(|listed| listed == word)
}

async fn is_utc(connection: &mut MySqlConnection) -> Result<bool, sqlx::Error> {
    Ok(matches!(variable(connection, "time_zone").await?.as_str(), "+00:00" | "UTC"))
}

/// Returns a system variable of the session, or an empty string if the server has none of this name.
pub(super) async fn variable(connection: &mut MySqlConnection, name: &str) -> Result<String, sqlx::Error> {
    match ask(connection, format!("SELECT @@{name} AS value")).await {
        Ok(rows) => Ok(rows.first().and_then(|row| text(row, "value")).unwrap_or_default().to_owned()),
        Err(sqlx::Error::Database(error)) if errors::number(&*error) == errors::UNKNOWN_VARIABLE => Ok(String::new()),
        Err(error) => Err(error),
    }
}

fn unique_indexes(rows: &[MySqlRow]) -> Vec<UniqueIndex> {
    let mut indexes: BTreeMap<Option<&str>, UniqueIndex> = BTreeMap::new();
    for row in rows.iter().filter(|row| text(row, "Non_unique") == Some("0")) {
        let index = indexes.entry(text(row, "Key_name")).or_default();
        // An expression has no column name, and so matches no key.
        index.columns.push(text(row, "Column_name").unwrap_or_default().to_owned());
        index.has_prefix |= text(row, "Sub_part").is_some();
    }
    indexes.into_values().collect()
}

/// Returns no rows if the user may not run the statement, or if another database with this protocol lacks it.
async fn ask(connection: &mut MySqlConnection, sql: String) -> Result<Vec<MySqlRow>, sqlx::Error> {
    match connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))).await {
        Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(SYNTAX_OR_ACCESS) => Ok(Vec::new()),
        result => result,
    }
}

fn text<'a>(row: &'a MySqlRow, column: &str) -> Option<&'a str> {
    row.try_get_unchecked::<Option<&str>, _>(column).ok().flatten()
}
