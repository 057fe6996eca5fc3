//! Reads definitions for the API from the text of a bindings file. References are left for the broker to judge.

use std::path::Path;

use kubemq_connectors::config::api::Spec;
use kubemq_schema::{Entry, Tree, file};
use serde_json::{Map, Value};

/// The key of the list in a bindings file.
const LIST_KEY: &str = "bindings";
/// How many sections of an applied file can cause a warning. Each check searches the whole file for aliases.
const MAX_CHECKED_SECTIONS: usize = 100;

/// Why a text is no definition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidText {
    /// It exceeds the size of a file.
    #[error("may have at most {} bytes", file::MAX_FILE_BYTES)]
    TooLarge,
    /// It cannot be parsed, for this reason.
    #[error("{0}")]
    Syntax(String),
    /// It has this many bindings instead of one.
    #[error("has {0} bindings; keep one, or apply the file with `kubemq bindings apply`")]
    SeveralBindings(usize),
    /// It is neither a binding nor a list with one.
    #[error("must be a binding with the keys `source` and `target`")]
    NoBinding,
    /// A section has this key a second time, on this line.
    #[error("`{0}` is given twice (line {1})")]
    RepeatedKey(String, usize),
}

impl InvalidText {
    fn syntax(error: impl std::fmt::Display) -> Self {
        Self::Syntax(error.to_string())
    }
}

/// Parses a file's text. The extension of `path` tells its format.
fn parse(text: &str, path: &Path) -> Result<Value, InvalidText> {
    to_json(&file::parse(text, path).map_err(InvalidText::syntax)?)
}

/// Returns the list of bindings in a parsed file.
#[must_use]
pub fn list(document: &Value) -> Option<&Vec<Value>> {
    document.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(LIST_KEY))?.1.as_array()
}

/// Parses one definition in YAML: by itself, as an item of a list, or as a whole file.
///
/// # Errors
///
/// [`InvalidText`] unless the text has exactly one definition.
pub fn parse_one(text: &str) -> Result<Spec, InvalidText> {
    if text.len() > file::MAX_FILE_BYTES {
        return Err(InvalidText::TooLarge);
    }

    let text = file::read_from(text.as_bytes()).map_err(InvalidText::syntax)?;
    let document = parse(&as_document(&text), Path::new("binding.yaml"))?;
    match list(&document).map_or(std::slice::from_ref(&document), Vec::as_slice) {
        [Value::Object(spec)] => Ok(spec.clone().into_iter().collect()),
        all @ [_, _, ..] => Err(InvalidText::SeveralBindings(all.len())),
        _ => Err(InvalidText::NoBinding),
    }
}

/// Turns items of a list into a document, which must have keys. A single item keeps its line numbers.
fn as_document(text: &str) -> String {
    let first = text.lines().find(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));
    let Some((indent, _)) = first.and_then(|line| line.split_once("- ")).filter(|(it, _)| it.trim().is_empty()) else {
        return text.to_owned();
    };
    let marker = format!("{indent}- ");
    if text.lines().filter(|line| line.starts_with(&marker)).count() > 1 {
        return format!("bindings:\n{text}");
    }
    let unmarked = |line: &str| match line.strip_prefix(&marker) {
        Some(rest) => format!("{indent}  {rest}"),
        None => line.to_owned(),
    };
    text.split_inclusive('\n').map(unmarked).collect()
}

/// Converts a parsed file to JSON, in which every scalar is a string.
///
/// # Errors
///
/// [`InvalidText::RepeatedKey`] if a section has a key twice.
pub fn to_json(tree: &Tree) -> Result<Value, InvalidText> {
    Ok(match tree {
        Tree::Null => Value::Null,
        Tree::Value(text) => text.as_str().into(),
        Tree::List(items) => Value::Array(items.iter().map(to_json).collect::<Result<_, _>>()?),
        Tree::Section(entries) => {
            let mut object = Map::new();
            for Entry { name, line, tree } in entries {
                if object.insert(name.clone(), to_json(tree)?).is_some() {
                    return Err(InvalidText::RepeatedKey(name.clone(), *line));
                }
            }
            Value::Object(object)
        }
    })
}

/// Returns a warning for each section beside `bindings` in a file that is applied through the API.
#[must_use]
pub fn unapplied_sections(contents: &Tree) -> Vec<String> {
    let is_list = |entry: &Entry| entry.name.eq_ignore_ascii_case(LIST_KEY);
    if !contents.entries().iter().any(is_list) {
        return Vec::new();
    }

    let entries = contents.entries().iter().take(MAX_CHECKED_SECTIONS);
    let others = entries.filter(|entry| !is_list(entry) && !contents.holds_anchors(entry));
    others
        .map(|Entry { name, line, .. }| format!("`{name}` (line {line}) has no effect: only `bindings` is applied"))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn one_binding_is_read_however_much_of_its_file_is_pasted() {
        for text in [
            "\u{feff}name: a # why\r\nsource:\r\n  version: 1.10\r\n",
            "  - name: a\n    source: {version: 1.10}",
            "bindings:\n- name: a\n  source:\n    version: 1.10\n",
            r#"{"name": "a", "source": {"version": "1.10"}}"#,
        ] {
            assert_eq!(json!(parse_one(text).unwrap()), json!({"name": "a", "source": {"version": "1.10"}}), "{text}");
        }
        for (text, error) in [("- name: a\n- name: b", "has 2"), ("bindings: []", "source"), ("a: 1\na: 2", "twice")] {
            assert!(parse_one(text).unwrap_err().to_string().contains(error), "{text}");
        }
    }
}
