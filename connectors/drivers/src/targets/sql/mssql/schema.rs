//! Asks the server for the types of parameters and columns.

use std::collections::BTreeMap;

use tiberius::Row;

use super::connection::MssqlConnection;
use crate::targets::sql::driver::{Column, TableSchema, UniqueIndex};
use crate::targets::sql::form::ParameterForm;

/// It has a row for each column of each unique index, or one of nulls. A view or a table in another database has none.
const UNIQUE_INDEXES: &str = "SELECT i.index_id AS id, COL_NAME(c.object_id, c.column_id) AS name FROM sys.tables t \
     LEFT JOIN sys.indexes i ON i.object_id = t.object_id AND i.is_unique = 1 \
     LEFT JOIN sys.index_columns c ON c.object_id = i.object_id AND c.index_id = i.index_id AND c.key_ordinal > 0 \
     WHERE t.object_id = OBJECT_ID(@P1) AND PARSENAME(@P1, 3) IS NULL";

/// Sets the forms of the parameters `@P1` and so on.
pub(super) async fn read_parameters(
    connection: &mut MssqlConnection,
    sql: &str,
    forms: &mut [ParameterForm],
) -> Result<(), sqlx::Error> {
    let describe = "SET XACT_ABORT OFF; EXEC sp_describe_undeclared_parameters @P1";
    for row in connection.ask(describe, &format!("{sql}\n;")).await? {
        let index =
            text(&row, "name").strip_prefix("@P").and_then(|number| number.parse::<usize>().ok()?.checked_sub(1));
        if let Some(slot) = index.and_then(|index| forms.get_mut(index)) {
            *slot = form(type_name(&row, "suggested_system_type_name"));
        }
    }
    Ok(())
}

pub(super) async fn read_table(connection: &mut MssqlConnection, table: &str) -> Result<TableSchema, sqlx::Error> {
    let column = |row: &Row| {
        let type_name = type_name(row, "system_type_name");
        let is_set = |flag: &str| row.try_get(flag) == Ok(Some(true));
        Column {
            name: text(row, "name").to_owned(),
            form: form(type_name),
            cast: if matches!(type_name, "char" | "varchar") { "varchar(8000)" } else { "" }.to_owned(),
            is_generated: is_set("is_computed_column") || type_name == "timestamp",
            is_identity: is_set("is_identity_column"),
        }
    };
    let columns = connection.ask("EXEC sp_describe_first_result_set @P1", &format!("SELECT * FROM {table}")).await?;
    let rows = connection.ask(UNIQUE_INDEXES, table).await?;
    let mut indexes: BTreeMap<i32, UniqueIndex> = BTreeMap::new();
    for row in &rows {
        if let Ok(Some(id)) = row.try_get("id") {
            indexes.entry(id).or_default().columns.push(text(row, "name").to_owned());
        }
    }
    let unique_indexes = (!rows.is_empty()).then(|| indexes.into_values().collect());
    Ok(TableSchema { columns: columns.iter().map(column).collect(), unique_indexes, is_transactional: true })
}

fn form(type_name: &str) -> ParameterForm {
    match type_name {
        "binary" | "image" | "timestamp" | "varbinary" => ParameterForm::Bytes,
        "bigint" | "bit" | "int" | "smallint" | "tinyint" => ParameterForm::Integer,
        "datetime" | "datetime2" | "smalldatetime" => ParameterForm::UtcTime,
        "datetimeoffset" => ParameterForm::DateTime,
        "date" => ParameterForm::Date,
        "time" => ParameterForm::Time,
        "decimal" | "float" | "money" | "numeric" | "real" | "smallmoney" => ParameterForm::NonEmpty,
        "uniqueidentifier" => ParameterForm::Uuid,
        "json" => ParameterForm::Json,
        _ => ParameterForm::Scalar,
    }
}

fn text<'a>(row: &'a Row, column: &str) -> &'a str {
    row.try_get(column).ok().flatten().unwrap_or_default()
}

/// Returns a type without its size.
fn type_name<'a>(row: &'a Row, column: &str) -> &'a str {
    text(row, column).split('(').next().unwrap_or_default()
}
