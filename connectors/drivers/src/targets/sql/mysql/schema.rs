//! Reads what the description of a statement does not say about a table.

use std::collections::BTreeMap;

use sqlx::mysql::{MySqlColumn, MySqlConnection, MySqlRow};
use sqlx::{AssertSqlSafe, Column as _, Executor as _, Row as _, TypeInfo as _};

use crate::targets::sql::argument::ParameterForm;
use crate::targets::sql::driver::{Column, TableSchema, UniqueIndex};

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
    let zone = ask(connection, "SELECT @@session.time_zone AS zone".to_owned()).await?;
    let is_utc = matches!(zone.first().and_then(|row| text(row, "zone")), Some("+00:00" | "UTC"));
    let columns = described.iter().map(|column| {
        let name = column.name();
        let extra = details.iter().find(|row| text(row, "Field") == Some(name)).and_then(|row| text(row, "Extra"));
        let form = match column.type_info().name() {
            "JSON" => ParameterForm::Json,
            "DATETIME" | "TIMESTAMP" if is_utc => ParameterForm::UtcTime,
            "DATE" => ParameterForm::Date,
            // In MariaDB, `JSON` is text with this constraint.
            _ if definition.contains(&format!("CHECK (json_valid(`{}`))", name.replace('`', "``"))) => {
                ParameterForm::Json
            }
            _ => ParameterForm::Scalar,
        };
        let is_generated = extra.is_some_and(|extra| extra.split([' ', ',']).any(|word| word == "GENERATED"));
        Column { name: name.to_owned(), form, cast: String::new(), is_generated }
    });
    let engine = definition.split_once("\n) ENGINE=").and_then(|(_, options)| options.split_whitespace().next());
    Ok(TableSchema {
        columns: columns.collect(),
        unique_indexes: (!definition.is_empty() || !indexes.is_empty()).then(|| unique_indexes(&indexes)),
        is_transactional: engine.is_none_or(|engine| !ENGINES_WITHOUT_ROLLBACK.contains(&engine)),
    })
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
