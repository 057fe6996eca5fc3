//! The `table` mode: maps messages to rows, so that one statement can write many.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_connectors::template::MessagePart;
use kubemq_connectors::{Failure, Field, Message, Settings};
use parking_lot::Mutex;

use super::argument::{Argument, members};
use super::deletion;
use super::driver::{Column, Insert, TableSchema, UniqueIndex};
use super::form::ParameterForm;
use crate::targets::ignored::IgnoredFields;
use crate::targets::tombstone;

/// No database allows a longer name for a column.
const MAX_COLUMN_NAME_BYTES: usize = 256;

pub(super) const TABLE: Field = Field::text(
    "table",
    "instead of `statement`: the table that gets a row for each message, written as in SQL. Messages that are waiting \
     are written with one statement",
)
.example("orders");
pub(super) const COLUMNS: Field = Field::map(
    "columns",
    "with `table`: the part of the message for each column, named like the placeholders of `statement`. By default, \
     each field of the JSON body goes into the column of the same name, and other fields are counted, logged and ignored",
)
.example(r#"{"id": "message_id", "total": "body.total"}"#);
pub(super) const KEY: Field =
    Field::list("key", "with `table`: the columns of a unique key, for messages whose row may already exist")
        .example("id");
pub(super) const ON_CONFLICT: Field = Field::choice(
    "on_conflict",
    &["update", "ignore"],
    "with `key`: whether a message overwrites the existing row, or leaves it as it is",
)
.default("update");

/// A message's values by field or column name.
pub(super) type Row = BTreeMap<String, Argument>;

pub(super) struct Table {
    pub(super) name: String,
    /// The configured columns; empty if the fields of the body name them.
    mapping: Vec<(String, MessagePart)>,
    key: Vec<String>,
    overwrites: bool,
    deletes_on_tombstone: bool,
    pub(super) ignored_fields: IgnoredFields,
    /// The columns that a message has filled since the binding started.
    filled: Mutex<BTreeSet<String>>,
}

impl Table {
    /// Reads a binding's settings. Returns `None` if they have no `table`.
    pub(super) fn read(settings: &Settings) -> Result<Option<Self>, Failure> {
        let values = &settings.values;
        for (field, needed) in [(COLUMNS, TABLE), (KEY, TABLE), (ON_CONFLICT, KEY), (tombstone::DELETE, KEY)] {
            if values.has(field.name) && !values.has(needed.name) {
                return Err(Failure::permanent(format_args!(
                    "`{}` has no effect without `{}`",
                    field.name, needed.name
                )));
            }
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
            ignored_fields: IgnoredFields::new(&settings.binding),
            filled: Mutex::default(),
        };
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
            let value = row.get(name).filter(|value| **value != Argument::Null).ok_or_else(|| {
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

    /// Extracts a message's values, which for a deletion are those of the key.
    pub(super) fn row(&self, message: &Message) -> Result<Row, Failure> {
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
            .map(|(name, json)| (name, Argument::from_field(json.get(), message.has_typed_values)))
            .collect())
    }

    /// Returns the fields that have no column, but could get one.
    pub(super) fn unknown_fields<'a>(schema: &TableSchema, rows: &'a [Row]) -> BTreeSet<&'a str> {
        let mut fields: BTreeSet<&str> = BTreeSet::new();
        fields.extend(rows.iter().flat_map(Row::keys).map(String::as_str));
        fields.retain(|name| name.len() <= MAX_COLUMN_NAME_BYTES && column_index(&schema.columns, name).is_none());
        fields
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
    /// A permanent failure if the first row cannot be written, and a set-up fault if the settings do not fit the table.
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
            let cells = self.cells(all, row, |_, _| {});
            let row_key = match self.key_of(all, &key, &cells) {
                Ok(row_key) => row_key,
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
        let updated: Vec<usize> = present
            .iter()
            .copied()
            .filter(|index| self.overwrites && !key.contains(index) && !all[*index].is_identity)
            .collect();
        Ok(Insert {
            table: &self.name,
            columns: columns(&present),
            key: columns(&key),
            updated: columns(&updated),
            conflicts_only_on_key,
            rows: values,
        })
    }

    /// Returns a row's values by column index. `ignore` gets the name of each other field, and the reason.
    fn cells<'r>(&self, all: &[Column], row: &'r Row, ignore: impl Fn(&str, &str)) -> BTreeMap<usize, &'r Argument> {
        let mut cells = BTreeMap::new();
        for (name, value) in row {
            let Some(index) = column_index(all, name) else {
                ignore(name, "the table has no such column");
                continue;
            };
            let column = &all[index];
            if column.is_identity && *value == Argument::Null {
                continue;
            }
            if column.is_generated || column.is_identity && !self.names(column) {
                ignore(name, "the database generates its column");
            } else if column.name != *name && (row.contains_key(&column.name) || cells.contains_key(&index)) {
                ignore(name, "another field has the same column");
            } else {
                cells.insert(index, value);
            }
        }
        cells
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

    /// Records the columns and the ignored fields of rows that were written with the same `column_count` columns.
    pub(super) fn record_written(&self, schema: &TableSchema, rows: &[Row], column_count: usize) {
        let mut filled = self.filled.lock();
        for index in rows.iter().take(1).flat_map(Row::keys).filter_map(|name| column_index(&schema.columns, name)) {
            if !filled.contains(&schema.columns[index].name) {
                filled.insert(schema.columns[index].name.clone());
            }
        }
        drop(filled);
        for row in rows.iter().filter(|row| row.len() > column_count) {
            self.cells(&schema.columns, row, |name, reason| self.ignored_fields.record(name, reason));
        }
    }

    /// Checks that a row can be written, and returns the values of its key.
    fn key_of(
        &self,
        all: &[Column],
        key: &[usize],
        cells: &BTreeMap<usize, &Argument>,
    ) -> Result<Vec<Vec<u8>>, Failure> {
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
