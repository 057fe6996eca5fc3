//! What an edit of a definition changed, for its audit record.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::Kind;
use crate::audit::AuditEvent;

/// The fields of documents that operators know by another name.
const PUBLIC_NAMES: [(&str, &str); 2] = [("verifiers", "password"), ("previous", "previousPassword")];

impl Kind {
    /// Returns each changed field with its old and new value. A field that the kind keeps out of the audit trail, such as
    /// a password or a message, is only said to have changed.
    pub(super) fn changes(&self, before: &Value, after: &Value) -> Map<String, Value> {
        let recorded = |document: &Value| json!((self.audit)(AuditEvent::default(), document).details);
        let recorded_before = recorded(before);

        let mut changes = Map::new();
        compare("", &recorded_before, &recorded(after), &mut changes);

        for field in field_names(before, after).into_iter().filter(|field| before[*field] != after[*field]) {
            let mut changed = before.as_object().cloned().unwrap_or_default();
            changed.insert(field.to_owned(), after[field].clone());

            if recorded(&changed.into()) == recorded_before {
                let name = PUBLIC_NAMES.iter().find(|(stored, _)| *stored == field).map_or(field, |(_, name)| name);
                changes.insert(name.to_owned(), "changed".into());
            }
        }
        changes
    }
}

fn compare(path: &str, before: &Value, after: &Value, changes: &mut Map<String, Value>) {
    let is_section = |value: &Value| value.is_object() || value.is_null();

    if is_section(before) && is_section(after) {
        for field in field_names(before, after) {
            let path = if matches!(path, "" | "spec") { field.to_owned() } else { format!("{path}.{field}") };
            compare(&path, &before[field], &after[field], changes);
        }
    } else if before != after {
        changes.insert(path.to_owned(), json!({"from": before, "to": after}));
    }
}

fn field_names<'a>(before: &'a Value, after: &'a Value) -> BTreeSet<&'a str> {
    [before, after].into_iter().filter_map(Value::as_object).flat_map(Map::keys).map(String::as_str).collect()
}
