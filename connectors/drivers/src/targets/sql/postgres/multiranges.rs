//! Reads types from the catalog, because the driver cannot describe a statement that has a multirange.

use sqlx::Row as _;
use sqlx::postgres::PgRow;

use super::connection::literal;
use super::types::Conversion;
use crate::targets::sql::form::ParameterForm;

/// A column or a parameter.
pub(super) struct Listed {
    pub(super) name: String,
    /// Its type as in SQL, without a length.
    pub(super) type_name: String,
    is_array: bool,
    /// Whether its type is a multirange, or is built from one.
    has_multirange: bool,
    has_local_times: bool,
}

impl Listed {
    pub(super) fn read(row: &PgRow) -> Result<Self, sqlx::Error> {
        Ok(Self {
            name: row.try_get("name")?,
            type_name: row.try_get("type_name")?,
            is_array: row.try_get("is_array")?,
            has_multirange: row.try_get("has_multirange")?,
            has_local_times: row.try_get("has_local_times")?,
        })
    }

    /// Returns `None` if the driver can describe the type.
    pub(super) fn conversion(&self) -> Option<Conversion> {
        let form = if self.has_local_times { ParameterForm::LocalRange } else { ParameterForm::Scalar };
        let form = if self.is_array { ParameterForm::Array(form.into()) } else { form };

        self.has_multirange.then(|| Conversion { form, cast: format!("text::{}", self.type_name) })
    }
}

/// Returns whether the driver has failed on a kind of type that it does not know. The connection is still usable then.
pub(super) fn is_unknown_type(error: &sqlx::Error) -> bool {
    matches!(error, sqlx::Error::ColumnDecode { index, .. } if index.contains("typtype"))
}

/// Returns the query for the columns of a table.
pub(super) fn of_table(table: &str) -> String {
    query(&format!(
        "SELECT attname::text, atttypid, attnum::bigint FROM pg_attribute \
         WHERE attrelid = {}::regclass AND attnum > 0 AND NOT attisdropped",
        literal(table)
    ))
}

/// Returns the statements that list the parameters of a statement. The line break ends a trailing comment.
pub(super) fn of_statement(sql: &str) -> String {
    let query = query(
        "SELECT ''::text, id::oid, number FROM pg_prepared_statements, \
         unnest(parameter_types) WITH ORDINALITY AS parameters (id, number) WHERE name = 'kubemq_types'",
    );

    format!("PREPARE kubemq_types AS {sql}\n; {query}; DEALLOCATE kubemq_types")
}

/// Returns the query with a row for each [`Listed`], given one for their names, types and positions.
fn query(list: &str) -> String {
    format!(
        "WITH RECURSIVE listed (name, id, number) AS ({list}), \
         parts (number, id) AS (SELECT number, id FROM listed UNION \
             SELECT number, part FROM parts JOIN pg_type ON pg_type.oid = id, \
             unnest(ARRAY[typelem, typbasetype] \
                 || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0)) AS part), \
         found AS (SELECT number, bool_or(typtype = 'm') AS has_multirange, \
             bool_or(typname = 'tsmultirange') AS has_local_times \
             FROM parts JOIN pg_type ON pg_type.oid = id GROUP BY number) \
         SELECT name, format_type(id, -1) AS type_name, typcategory = 'A' AS is_array, has_multirange, has_local_times \
             FROM listed JOIN found USING (number) JOIN pg_type ON pg_type.oid = id ORDER BY number"
    )
}
