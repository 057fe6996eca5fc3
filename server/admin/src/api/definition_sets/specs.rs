//! One form for each definition, so that those that mean the same compare and export alike.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_api::{ChannelKind, DefinitionType, FieldChange, UserGrant, UserSpec};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::Problem;
use crate::api::extract::pointer;

/// The settings of a definition, by name.
pub(super) type Spec = BTreeMap<String, Value>;

/// Reads a spec as the type that its own route takes.
pub(super) fn typed<T: DeserializeOwned>(spec: &Spec) -> Result<T, Problem> {
    serde_path_to_error::deserialize(json!(spec))
        .map_err(|error| Problem::invalid(format!("/spec{}", pointer(error.path())), error.inner().to_string()))
}

/// Returns the normal form of a stored document. That of a user has nothing of its password.
pub(super) fn of_document(kind: DefinitionType, mut document: Value) -> Spec {
    match kind {
        DefinitionType::Binding => normalize(kind, document.get_mut("spec").map(Value::take).unwrap_or_default()),
        _ => normalize(kind, document),
    }
}

/// Sorts a spec, and removes what only repeats a default.
pub(super) fn normalize(kind: DefinitionType, mut spec: Value) -> Spec {
    if matches!(kind, DefinitionType::User | DefinitionType::Group) {
        return of_rights(&rights_in(spec.get("groups"), spec.get("grants")));
    }

    spec.sort_all_objects();
    let Value::Object(mut fields) = spec else { return Spec::new() };
    match kind {
        DefinitionType::Schedule => {
            remove_defaults(&mut fields);
            fields.retain(|name, value| name != "kind" || value != ChannelKind::default().name());
        }
        DefinitionType::Binding => fields.retain(|name, _| name != "name"),
        // A file has only text, in which this is written as `off`.
        DefinitionType::Rule if fields.get("offloadAfter") == Some(&Value::Bool(false)) => {
            fields.insert("offloadAfter".to_owned(), "off".into());
        }
        _ => {}
    }
    fields.into_iter().collect()
}

fn remove_defaults(fields: &mut Map<String, Value>) {
    fields.retain(|name, value| match value {
        Value::Null | Value::Bool(false) => false,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Object(inner) => {
            if name != "tags" {
                remove_defaults(inner);
            }
            !inner.is_empty()
        }
        Value::Bool(true) | Value::Array(_) => true,
    });
}

/// Returns the groups and grants in the spec of a user or a group.
pub(super) fn rights(spec: &Spec) -> UserSpec {
    rights_in(spec.get("groups"), spec.get("grants"))
}

fn rights_in(groups: Option<&Value>, grants: Option<&Value>) -> UserSpec {
    fn list<T: DeserializeOwned>(value: Option<&Value>) -> Vec<T> {
        value.and_then(|value| Vec::<T>::deserialize(value).ok()).unwrap_or_default()
    }

    UserSpec { groups: list(groups), grants: list(grants) }
}

/// Returns the normal form of groups and grants: sorted, and with one grant for each kind and pattern.
pub(super) fn of_rights(rights: &UserSpec) -> Spec {
    let groups: BTreeSet<&String> = rights.groups.iter().collect();
    let mut grants = BTreeMap::<(ChannelKind, &str), BTreeSet<&String>>::new();
    for UserGrant { kind, pattern, rights } in &rights.grants {
        grants.entry((*kind, pattern)).or_default().extend(rights);
    }

    let mut spec = Spec::new();
    if !groups.is_empty() {
        spec.insert("groups".to_owned(), json!(groups));
    }
    if !grants.is_empty() {
        let grant = |((kind, pattern), rights)| json!({"kind": kind, "pattern": pattern, "rights": rights});
        spec.insert("grants".to_owned(), grants.into_iter().map(grant).collect());
    }
    spec
}

/// Returns the fields in which two specs in normal form differ. A number or a flag equals its text.
pub(super) fn differences(kind: DefinitionType, before: &Spec, after: &Spec) -> Vec<FieldChange> {
    let comparable = |spec: &Spec| {
        let mut fields = as_text(&json!(spec));
        if matches!(kind, DefinitionType::User | DefinitionType::Group) && spec.contains_key("grants") {
            let field = |grant: UserGrant| (format!("{} {}", grant.kind.name(), grant.pattern), json!(grant.rights));
            fields["grants"] = Value::Object(rights(spec).grants.into_iter().map(field).collect());
        }
        fields
    };

    let mut found = Vec::new();
    compare("", Some(&comparable(before)), Some(&comparable(after)), &mut found);
    found
}

fn as_text(value: &Value) -> Value {
    match value {
        Value::Null | Value::String(_) => value.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string().into(),
        Value::Array(items) => items.iter().map(as_text).collect(),
        Value::Object(fields) => fields.iter().map(|(name, value)| (name.clone(), as_text(value))).collect(),
    }
}

fn compare(path: &str, before: Option<&Value>, after: Option<&Value>, found: &mut Vec<FieldChange>) {
    if before == after {
        return;
    }

    let sides = || before.into_iter().chain(after);
    let names: BTreeSet<&String> = sides().filter_map(Value::as_object).flat_map(Map::keys).collect();
    if names.is_empty() || !sides().all(Value::is_object) {
        found.push(FieldChange { path: path.to_owned(), before: before.map(show), after: after.map(show) });
        return;
    }

    for name in names {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        compare(&path, before.and_then(|it| it.get(name)), after.and_then(|it| it.get(name)), found);
    }
}

fn show(value: &Value) -> String {
    match value {
        Value::String(text) if !text.is_empty() && text.trim() == text => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}
