//! Writes definitions as a file.

use kubemq_api::{Definition, DefinitionExport, DefinitionType};
use serde_json::{Map, Value};

use super::read::{PREFIX_KEY, list_key};

/// The keys that people expect first, in this order. The others follow by name.
const LEADING_KEYS: [&str; 8] = ["name", "kind", "pattern", "cron", "zone", "channel", "groups", "source"];

/// Returns the contents of the file.
pub(super) fn document(export: DefinitionExport) -> Map<String, Value> {
    let mut document = Map::new();
    document.extend(export.prefix.map(|prefix| (PREFIX_KEY.to_owned(), prefix.into())));

    for definition in export.items {
        if let Value::Array(list) = document.entry(list_key(definition.kind)).or_insert(Value::Array(Vec::new())) {
            list.push(item(definition));
        }
    }
    document
}

pub(super) fn yaml(document: &Map<String, Value>) -> Result<String, serde_yaml::Error> {
    if document.is_empty() { Ok(String::new()) } else { serde_yaml::to_string(document) }
}

fn item(Definition { kind, name, mut spec, .. }: Definition) -> Value {
    match name.split_once('/').filter(|_| kind == DefinitionType::Rule) {
        Some((kind, pattern)) => {
            spec.extend([("kind".to_owned(), kind.into()), ("pattern".to_owned(), pattern.into())])
        }
        None => spec.extend([("name".to_owned(), name.into())]),
    }

    let mut fields: Vec<(String, Value)> = spec.into_iter().collect();
    fields.sort_by_key(|(key, _)| LEADING_KEYS.iter().position(|leading| leading == key).unwrap_or(usize::MAX));
    uniform(Value::Object(fields.into_iter().collect()))
}

/// A file is read as text, so `5` and `"5"` are the same. Writes both alike, and without quotes where possible.
fn uniform(value: Value) -> Value {
    match value {
        Value::Null | Value::Bool(_) => value,
        Value::Number(number) => uniform(number.to_string().into()),
        Value::String(text) => match serde_json::from_str::<Value>(&text) {
            Ok(plain) if (plain.is_boolean() || plain.is_u64()) && plain.to_string().len() == text.len() => plain,
            _ => text.into(),
        },
        Value::Array(items) => items.into_iter().map(uniform).collect(),
        Value::Object(fields) => fields.into_iter().map(|(name, value)| (name, uniform(value))).collect(),
    }
}
