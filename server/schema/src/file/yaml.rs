//! Parses YAML, including aliases and merge keys.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;

use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::{Lines, MAX_FILE_BYTES};
use crate::{Entry, Tree};

/// The max size after aliases are expanded.
const MAX_EXPANDED_BYTES: usize = 2 * MAX_FILE_BYTES;
/// The key whose value supplies the keys that its section lacks.
const MERGE_KEY: &str = "<<";
/// The key whose values are always text.
const TAGS_KEY: &str = "tags";

/// Parses a YAML document that must be a mapping.
pub(super) fn document(text: &str) -> Result<Tree, String> {
    match value(text)? {
        Tree::Value(_) | Tree::List(_) => Err("this is not valid YAML: it contains no keys".to_owned()),
        tree => Ok(tree),
    }
}

/// Parses any YAML value.
pub(crate) fn value(text: &str) -> Result<Tree, String> {
    read(text, Integers::Decimal)
}

/// Returns the keys with an unquoted `0x1f` or `0o17` that is converted to decimal. Other formats than YAML have none.
#[must_use]
pub fn converted_numbers(text: &str) -> Vec<Entry> {
    let mut found = Vec::new();

    if let Ok(converted) = value(text)
        && let Ok(written) = read(text, Integers::AsWritten)
    {
        collect_differences(None, &converted, &written, &mut found);
    }
    found
}

/// Collects the keys whose values differ between two trees of the same shape.
fn collect_differences(key: Option<&Entry>, left: &Tree, right: &Tree, found: &mut Vec<Entry>) {
    match (left, right) {
        (Tree::Section(left), Tree::Section(right)) => {
            for (left, right) in left.iter().zip(right) {
                collect_differences(Some(left), &left.tree, &right.tree, found);
            }
        }
        (Tree::List(left), Tree::List(right)) => {
            for (left, right) in left.iter().zip(right) {
                collect_differences(key, left, right, found);
            }
        }
        _ if left == right => {}
        _ => found.extend(key.map(|key| Entry { name: key.name.clone(), line: key.line, tree: left.clone() })),
    }
}

/// How an unquoted hex or octal integer of up to 64 bits is read.
#[derive(Clone, Copy)]
enum Integers {
    /// Existing channels, directories and passwords depend on this form.
    Decimal,
    AsWritten,
}

fn read(text: &str, integers: Integers) -> Result<Tree, String> {
    let invalid = |error: serde_yaml::Error| {
        let message = error.to_string();
        let hint = if message.contains("mapping values") {
            "; check the line's indentation, and quote values that contain a colon"
        } else if ["scanning an alias", "cannot start any token", "expected key"].iter().any(|it| message.contains(it))
        {
            "; indent with spaces, and quote values that start with *, @, { or %"
        } else {
            ""
        };
        format!("this is not valid YAML: {message}{hint}")
    };
    // The library reports an unexpected end of input for a document without any value.
    let is_blank = |line: &str| line.is_empty() || line.starts_with('#') || line == "---";
    if text.lines().map(str::trim).all(is_blank) {
        return Ok(Tree::Null);
    }
    let (mut document, budget) = (Tree::Null, Cell::new(MAX_EXPANDED_BYTES));
    let keys = KeyLines { text, lines: Lines::of(text), last: Cell::new(1) };
    // Parse twice. The first pass finds each value's shape, so that the second can read scalars as strings, exactly as
    // written.
    for (first, second) in serde_yaml::Deserializer::from_str(text).zip(serde_yaml::Deserializer::from_str(text)) {
        let shape = ShapeVisitor(&budget).deserialize(first).map_err(invalid)?;
        match TreeVisitor(&shape, &keys, integers).deserialize(second).map_err(invalid)? {
            Tree::Null => {}
            tree if document == Tree::Null => document = tree,
            _ => return Err("this is not valid YAML: it contains more than one document".to_owned()),
        }
    }
    Ok(document)
}

/// The shape of a YAML value.
enum Shape {
    Section(Vec<Self>),
    List(Vec<Self>),
    Integer(u64),
    /// Any other scalar.
    Value,
    Null,
}

/// The first pass, which finds a value's shape. Each expansion of an alias counts against the remaining byte budget.
struct ShapeVisitor<'a>(&'a Cell<usize>);

impl ShapeVisitor<'_> {
    fn consume_budget<E: Error>(&self, bytes: usize) -> Result<(), E> {
        let too_large = || E::custom("with its aliases expanded, the file is too large for a configuration");
        self.0.set(self.0.get().checked_sub(bytes + 1).ok_or_else(too_large)?);
        Ok(())
    }

    fn value<E: Error>(&self) -> Result<Shape, E> {
        self.consume_budget(0)?;
        Ok(Shape::Value)
    }
}

impl<'de> DeserializeSeed<'de> for ShapeVisitor<'_> {
    type Value = Shape;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Shape, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ShapeVisitor<'_> {
    type Value = Shape;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys and values")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Shape, M::Error> {
        let mut fields = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            self.consume_budget(key.len())?;
            fields.push(map.next_value_seed(ShapeVisitor(self.0))?);
        }
        Ok(Shape::Section(fields))
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut seq: S) -> Result<Shape, S::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element_seed(ShapeVisitor(self.0))? {
            items.push(item);
        }
        self.consume_budget(0)?;
        Ok(Shape::List(items))
    }

    fn visit_unit<E: Error>(self) -> Result<Shape, E> {
        self.consume_budget(0)?;
        Ok(Shape::Null)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Shape, E> {
        self.value()
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Shape, E> {
        self.value()
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Shape, E> {
        self.consume_budget(0)?;
        Ok(Shape::Integer(number))
    }

    fn visit_i128<E: Error>(self, _: i128) -> Result<Shape, E> {
        self.value()
    }

    fn visit_u128<E: Error>(self, _: u128) -> Result<Shape, E> {
        self.value()
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Shape, E> {
        self.value()
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Shape, E> {
        self.consume_budget(text.len())?;
        Ok(Shape::Value)
    }
}

/// The second pass, which reads a value whose shape is known.
struct TreeVisitor<'a>(&'a Shape, &'a KeyLines<'a>, Integers);

impl<'de> DeserializeSeed<'de> for TreeVisitor<'_> {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        match self.0 {
            Shape::Section(_) => deserializer.deserialize_map(self),
            Shape::List(_) => deserializer.deserialize_seq(self),
            Shape::Integer(_) | Shape::Value => deserializer.deserialize_str(self),
            Shape::Null => IgnoredAny::deserialize(deserializer).map(|_| Tree::Null),
        }
    }
}

impl<'de> Visitor<'de> for TreeVisitor<'_> {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the same structure as in the first pass")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Tree, M::Error> {
        let Shape::Section(shapes) = self.0 else { return Ok(Tree::Null) };
        let mut fields = Vec::with_capacity(shapes.len());
        for shape in shapes {
            let Some((name, line)) = map.next_key_seed(self.1)? else { break };
            let integers = if name.eq_ignore_ascii_case(TAGS_KEY) { Integers::AsWritten } else { self.2 };
            fields.push(Entry { name, line, tree: map.next_value_seed(TreeVisitor(shape, self.1, integers))? });
        }
        // Consume the end of the mapping.
        map.next_key::<IgnoredAny>()?;
        merge(fields).map(Tree::Section).map_err(M::Error::custom)
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut seq: S) -> Result<Tree, S::Error> {
        let Shape::List(shapes) = self.0 else { return Ok(Tree::Null) };
        let mut items = Vec::with_capacity(shapes.len());
        for shape in shapes {
            items.extend(seq.next_element_seed(TreeVisitor(shape, self.1, self.2))?);
        }
        seq.next_element::<IgnoredAny>()?;
        Ok(Tree::List(items))
    }

    fn visit_str<E>(self, text: &str) -> Result<Tree, E> {
        let has_prefix = text.starts_with("0x") || text.starts_with("0o");

        Ok(Tree::Value(match (self.0, self.2) {
            (Shape::Integer(number), Integers::Decimal) if has_prefix => number.to_string(),
            _ => text.to_owned(),
        }))
    }
}

/// Finds the lines of keys. The library reports no positions, but it lends each key as a slice of the input.
struct KeyLines<'a> {
    text: &'a str,
    lines: Lines,
    /// The line of the previous key.
    last: Cell<usize>,
}

impl<'de> DeserializeSeed<'de> for &KeyLines<'_> {
    type Value = (String, usize);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for &KeyLines<'_> {
    type Value = (String, usize);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        // A key with escape sequences is a copy, and gets the line of the previous key.
        if self.text.as_bytes().as_ptr_range().contains(&name.as_ptr()) {
            self.last.set(self.lines.at(name.as_ptr().addr() - self.text.as_ptr().addr()));
        }
        Ok((name.to_owned(), self.last.get()))
    }
}

/// Replaces the merge keys of a section with the keys that they supply. The section's own keys take precedence, and
/// then the earlier of several merged sections.
fn merge(entries: Vec<Entry>) -> Result<Vec<Entry>, String> {
    let (merges, mut entries): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.name == MERGE_KEY);
    for Entry { line, tree, .. } in merges {
        let sections = match tree {
            Tree::List(sections) => sections,
            section => vec![section],
        };
        for section in sections {
            let Tree::Section(merged) = section else {
                return Err(format!("`{MERGE_KEY}` in line {line} must refer to a section or a list of sections"));
            };
            let taken: BTreeSet<String> = entries.iter().map(|entry| entry.name.to_ascii_lowercase()).collect();
            entries.extend(merged.into_iter().filter(|entry| !taken.contains(&entry.name.to_ascii_lowercase())));
        }
    }
    Ok(entries)
}
