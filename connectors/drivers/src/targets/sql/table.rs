//! The `table` mode: maps messages to rows, so that one statement can write many.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_connectors::template::MessagePart;
use kubemq_connectors::{Failure, Field, Message, Settings};
use parking_lot::Mutex;

use super::argument::{Argument, members};
use super::deletion;
use super::driver::{Column, Insert, TableSchema, UniqueIndex};
use super::form::ParameterForm;
use crate::targets::tombstone;

/// A longer name of a field is truncated in an error.
const MAX_SHOWN_NAME_CHARACTERS: usize = 128;

pub(super) const TABLE: Field = Field::text(
    "table",
    "instead of `statement`: the table that gets a row for each message, written as in SQL. Messages that are waiting \
     are written with one statement",
)
.example("orders");
pub(super) const COLUMNS: Field = Field::map(
    "columns",
    "with `table`: the part of the message for each column, named like the placeholders of `statement`. By default, \
     each field of the JSON body goes into the column of the same name, and a message waits while one has no column",
)
.example(r#"{"id": "message_id", "total": "body.total"}"#);
pub(super) const IGNORE_FIELDS: Field =
    Field::list("ignore_fields", "with `table`, instead of `columns`: the fields of the body that are never written")
        .example("trace_id");
pub(super) const KEY: Field =
    Field::list("key", "with `table`: the columns of a unique key, for messages whose row may already exist")
        .example("id");
pub(super) const ON_CONFLICT: Field = Field::choice(
    "on_conflict",
    &["update", "ignore"],
    "with `key`: whether a message overwrites the existing row, or leaves it as it is",
)
.default("update");

/// What a message writes.
pub(super) struct Row {
    /// Its values by field or column name.
    values: BTreeMap<String, Argument>,
    /// Whether it copies a row of another table, so that the database must choose none of its values.
    pub(super) is_copy: bool,
}

/// A row's values by column index.
type Cells<'r> = BTreeMap<usize, &'r Argument>;

pub(super) struct Table {
    pub(super) name: String,
    /// The configured columns; empty if the fields of the body name them.
    mapping: Vec<(String, MessagePart)>,
    key: Vec<String>,
    overwrites: bool,
    deletes_on_tombstone: bool,
    ignored_fields: BTreeSet<String>,
    /// The columns that a message has filled since the binding started.
    filled: Mutex<BTreeSet<String>>,
}

impl Table {
    /// Reads a binding's settings. Returns `None` if they have no `table`.
    pub(super) fn read(settings: &Settings) -> Result<Option<Self>, Failure> {
        let values = &settings.values;
        let dependencies =
            [(COLUMNS, TABLE), (IGNORE_FIELDS, TABLE), (KEY, TABLE), (ON_CONFLICT, KEY), (tombstone::DELETE, KEY)];
        for (field, needed) in dependencies {
            if values.has(field.name) && !values.has(needed.name) {
                return Err(Failure::permanent(format_args!(
                    "`{}` has no effect without `{}`",
                    field.name, needed.name
                )));
            }
        }
        if values.has(COLUMNS.name) && values.has(IGNORE_FIELDS.name) {
            return Err(Failure::permanent("set either `columns` or `ignore_fields`, not both"));
        }

        let Some(name) = values.optional(TABLE.name) else { return Ok(None) };
        let mapping = values.map(COLUMNS.name).into_iter().map(|(column, part)| {
            let part = MessagePart::parse(part.trim_matches([':', '{', '}', ' ']));
            Ok((column, part.map_err(|failure| failure.with_context("`columns`"))?))
        });
        let table = Self {
            name: name.to_owned(),
            mapping: mapping.collect::<Result<_, Failure>>()?,
            key: values.list(KEY.name).into_iter().map(str::to_owned).collect(),
            overwrites: values.text(ON_CONFLICT.name) == "update",
            deletes_on_tombstone: tombstone::deletes(values),
            ignored_fields: values.list(IGNORE_FIELDS.name).into_iter().map(str::to_owned).collect(),
            filled: Mutex::default(),
        };
        if let Some(key) = table.key.iter().find(|key| table.ignored_fields.contains(*key)) {
            return Err(Failure::permanent(format_args!("`ignore_fields` has `{key}`, which is a column of `key`")));
        }

        let mut parts = table.key.iter().filter(|_| table.deletes_on_tombstone).filter_map(|key| table.part_of(key));
        if let Some(part) = parts.find(|part| tombstone::differs(part) && !matches!(part, MessagePart::Field(_))) {
            return Err(Failure::permanent(format_args!(
                "`columns` fills a column of `key` with `{part}`, by which a tombstone cannot find its row; with \
                 `delete_on_tombstone`, use a field of the body or a tag such as `tags.kafka.key`"
            )));
        }
        Ok(Some(table))
    }

    /// Returns what `columns` maps to a column.
    fn part_of(&self, column: &str) -> Option<&MessagePart> {
        self.mapping.iter().find(|(name, _)| name.eq_ignore_ascii_case(column)).map(|(_, part)| part)
    }

    /// Returns whether a message deletes its row.
    pub(super) fn is_deletion(&self, message: &Message) -> bool {
        self.deletes_on_tombstone && tombstone::is_tombstone(message)
    }

    /// Returns the columns of the key, and their values in a row that a tombstone has given.
    ///
    /// # Errors
    ///
    /// As for [`insert`](Self::insert).
    pub(super) fn deletion<'a>(
        &self,
        schema: &'a TableSchema,
        row: &Row,
    ) -> Result<(Vec<&'a Column>, Vec<Argument>), Failure> {
        let key: Vec<usize> = self.key.iter().map(|name| self.find(schema, name)).collect::<Result<_, _>>()?;
        self.check_key(schema, &key)?;
        let columns: Vec<&Column> = key.iter().map(|index| &schema.columns[*index]).collect();
        let value = |(name, column): (&String, &&Column)| {
            let value = row.values.get(name).filter(|value| **value != Argument::Null).ok_or_else(|| {
                Failure::permanent(format_args!("the tombstone has no value for the key `{}`", column.name))
            })?;
            value.check_unicode(name)?;
            let text = value.text(&ParameterForm::Scalar).ok().flatten().unwrap_or_default();
            let is_number = text.trim().parse::<f64>().is_ok_and(f64::is_finite);
            let is_integer = is_number || text.parse::<bool>().is_ok();
            // MySQL would compare such text as its leading digits, or as 0, and so delete another row.
            if column.form == ParameterForm::Integer && !is_integer {
                return Err(Failure::permanent(format_args!("the tombstone's key `{name}` is not an integer")));
            }
            if column.form == ParameterForm::Number && !is_number {
                return Err(Failure::permanent(format_args!("the tombstone's key `{name}` is not a number")));
            }
            Ok(value.clone())
        };
        let values = self.key.iter().zip(&columns).map(value).collect::<Result<_, _>>()?;
        Ok((columns, values))
    }

    fn find(&self, schema: &TableSchema, column: &str) -> Result<usize, Failure> {
        column_index(&schema.columns, column).ok_or_else(|| {
            Failure::setup(format_args!(
                "the table {} has no column `{column}`; add it or change the binding",
                self.name
            ))
        })
    }

    pub(super) fn row(&self, message: &Message) -> Result<Row, Failure> {
        Ok(Row { values: self.values(message)?, is_copy: message.has_typed_values })
    }

    /// Extracts a message's values, which for a deletion are those of the key.
    fn values(&self, message: &Message) -> Result<BTreeMap<String, Argument>, Failure> {
        if self.is_deletion(message) {
            let value = |name: &String| deletion::key_value(message, name, self.part_of(name), self.key.len() == 1);
            return self.key.iter().map(|name| Ok((name.clone(), value(name)?))).collect();
        }
        if !self.mapping.is_empty() {
            return self
                .mapping
                .iter()
                .map(|(column, part)| Ok((column.clone(), Argument::of(part, message)?)))
                .collect();
        }
        let fields = members(&message.body)
            .map_err(|error| Failure::permanent(format_args!("the body is not a JSON object: {error}")))?;
        Ok(fields
            .into_iter()
            .filter(|(name, _)| !self.ignored_fields.contains(name))
            .map(|(name, json)| (name, Argument::from_field(json.get(), message.has_typed_values)))
            .collect())
    }

    /// Checks that the key has a unique index, and returns whether rows can conflict only on that.
    fn check_key(&self, schema: &TableSchema, key: &[usize]) -> Result<bool, Failure> {
        let Some(indexes) = schema.unique_indexes.as_ref().filter(|_| !key.is_empty()) else { return Ok(false) };
        let key: BTreeSet<Option<usize>> = key.iter().copied().map(Some).collect();
        let is_key = |index: &UniqueIndex| {
            index.columns.iter().map(|name| column_index(&schema.columns, name)).collect::<BTreeSet<_>>() == key
        };
        if !indexes.iter().any(is_key) {
            return Err(Failure::setup(format_args!(
                "the table {} has no unique index on exactly the columns of `key` ({}); create one or change `key`",
                self.name,
                self.key.join(", ")
            )));
        }
        Ok(indexes.iter().all(|index| is_key(index) && !index.has_prefix))
    }

    /// Builds the insert for as many of the first rows as one statement can write: those that have the same columns and
    /// different keys. A column without a value keeps its default, or its value in the existing row.
    ///
    /// # Errors
    ///
    /// A permanent failure if the first row cannot be written, and a set-up fault if the table does not fit the
    /// settings or lacks a column for that row.
    pub(super) fn insert<'a>(
        &'a self,
        schema: &'a TableSchema,
        rows: &[Row],
        max_values: usize,
    ) -> Result<Insert<'a>, Failure> {
        let all = schema.columns.as_slice();
        let find = |name: &String| self.find(schema, name);
        self.mapping.iter().try_for_each(|(name, _)| find(name).map(drop))?;
        let key: Vec<usize> = self.key.iter().map(find).collect::<Result<_, _>>()?;
        if let Some(unmapped) = key.iter().find(|key| {
            !self.mapping.is_empty()
                && !all[**key].is_generated
                && !all[**key].is_identity
                && self.mapping.iter().all(|(name, _)| column_index(all, name) != Some(**key))
        }) {
            return Err(Failure::setup(format_args!("`columns` lacks the key column `{}`", all[*unmapped].name)));
        }
        let conflicts_only_on_key = self.check_key(schema, &key)?;
        // Without a rollback, the retry of a failed statement would repeat the rows before the bad one.
        let max_rows = if schema.is_transactional { rows.len() } else { 1 };
        let mut present = Vec::new();
        let mut values = Vec::new();
        let mut seen_keys = BTreeSet::new();
        for row in rows.iter().take(max_rows) {
            let (cells, row_key) = match self.check_row(all, &key, row) {
                Ok(checked) => checked,
                Err(failure) if values.is_empty() => return Err(failure),
                Err(_) => break,
            };
            if values.is_empty() {
                present = cells.keys().copied().collect();
            }
            // PostgreSQL does not let one statement update a row twice.
            let is_repeated = self.overwrites && !key.is_empty() && !seen_keys.insert(row_key);
            if is_repeated || !cells.keys().eq(&present) || (values.len() + 1) * present.len() > max_values {
                break;
            }
            values.push(cells.into_values().cloned().collect::<Vec<_>>());
        }
        let columns = |indexes: &[usize]| indexes.iter().map(|index| &all[*index]).collect::<Vec<_>>();
        let overwritten = present.iter().copied().filter(|index| self.overwrites && !key.contains(index));
        let (mut fixed, updated): (Vec<usize>, Vec<usize>) = overwritten.partition(|index| all[*index].is_identity);
        if !rows.iter().any(|row| row.is_copy) {
            fixed.clear();
        }
        Ok(Insert {
            table: &self.name,
            columns: columns(&present),
            key: columns(&key),
            updated: columns(&updated),
            fixed: columns(&fixed),
            conflicts_only_on_key,
            rows: values,
        })
    }

    /// Checks that all of a row can be written. Returns its values, and those of its key.
    fn check_row<'r>(&self, all: &[Column], key: &[usize], row: &'r Row) -> Result<(Cells<'r>, Vec<Vec<u8>>), Failure> {
        let mut cells = Cells::new();
        let mut unwritable = None;
        for (name, value) in &row.values {
            let index = column_index(all, name);
            let column = index.map(|index| &all[index]);
            if column.is_some_and(|column| column.is_identity) && *value == Argument::Null {
                continue;
            }

            let Some(index) = index.filter(|index| self.may_write(&all[*index], row)) else {
                unwritable.get_or_insert((name, column));
                continue;
            };
            if cells.insert(index, value).is_some() {
                return Err(Failure::permanent(format_args!(
                    "several fields of the message have the column `{}`",
                    all[index].name
                )));
            }
        }

        // No new column helps a message that lacks its key, so that must not make the binding wait.
        let row_key = self.key_of(all, key, &cells)?;
        match unwritable {
            Some((field, column)) => Err(self.unwritable_field(field, column)),
            None => Ok((cells, row_key)),
        }
    }

    fn may_write(&self, column: &Column, row: &Row) -> bool {
        !column.is_generated && (!column.is_identity || row.is_copy || self.names(column))
    }

    /// Returns the failure for a field whose value would be lost.
    fn unwritable_field(&self, field: &str, column: Option<&Column>) -> Failure {
        let table = &self.name;
        let Some(Column { name, is_identity, .. }) = column else {
            let field: String = field.chars().take(MAX_SHOWN_NAME_CHARACTERS).collect();
            return Failure::setup(format_args!("the table {table} has no column for the field `{field}`"))
                .partial()
                .with_advice("add the column, list the field in `ignore_fields`, or skip the message");
        };

        let advice = if !self.mapping.is_empty() {
            "remove it from `columns`"
        } else if *is_identity {
            "name the column in `key` or `columns` to write it, or list the field in `ignore_fields`"
        } else {
            "list the field in `ignore_fields`"
        };
        Failure::setup(format_args!("the message has a value for `{name}`, which the table {table} generates itself"))
            .partial()
            .with_advice(advice)
    }

    /// Returns whether `key` or `columns` names a column.
    fn names(&self, column: &Column) -> bool {
        let mapped = self.mapping.iter().map(|(name, _)| name);
        self.key.iter().chain(mapped).any(|name| name.eq_ignore_ascii_case(&column.name))
    }

    /// Returns whether nothing shows that a message can fill a column: neither `columns` nor an earlier message.
    pub(super) fn omits(&self, column: &str) -> bool {
        !self.mapping.iter().any(|(name, _)| name.eq_ignore_ascii_case(column)) && !self.filled.lock().contains(column)
    }

    /// Records the columns of a row that was written.
    pub(super) fn record_written(&self, schema: &TableSchema, row: &Row) {
        let mut filled = self.filled.lock();
        for index in row.values.keys().filter_map(|name| column_index(&schema.columns, name)) {
            if !filled.contains(&schema.columns[index].name) {
                filled.insert(schema.columns[index].name.clone());
            }
        }
    }

    /// Checks that a row can be written, and returns the values of its key.
    fn key_of(&self, all: &[Column], key: &[usize], cells: &Cells<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        if cells.is_empty() {
            return Err(Failure::permanent(format_args!(
                "no field of the body is a column of the table {}",
                self.name
            )));
        }
        cells.iter().try_for_each(|(index, value)| value.check_unicode(&all[*index].name))?;
        let value = |index: &usize| match cells.get(index) {
            None | Some(Argument::Null) => {
                Err(Failure::permanent(format_args!("the message has no value for the key `{}`", all[*index].name)))
            }
            // A value that has no bytes only ends its statement early.
            Some(value) => Ok(value.bytes().ok().flatten().unwrap_or_default()),
        };
        let is_generated =
            |index: usize| all[index].is_generated || all[index].is_identity && !cells.contains_key(&index);
        key.iter().filter(|index| !is_generated(**index)).map(value).collect()
    }
}

/// Finds a column by name, ignoring case if no name is exactly the same.
fn column_index(all: &[Column], name: &str) -> Option<usize> {
    let exact = all.iter().position(|column| column.name == name);
    exact.or_else(|| all.iter().position(|column| column.name.eq_ignore_ascii_case(name)))
}
