//! The rules in the `channels` list of the configuration.

use kubemq_node::types::rules::{Rule, RuleError, SETTINGS, check_file_rules};
use serde_json::{Map, Value};

use super::key::Key;
use super::keys;
use super::list::ListItem;

impl ListItem for Rule {
    fn key() -> &'static Key {
        &keys::CHANNELS
    }

    fn parse(fields: Map<String, Value>) -> Result<Self, (String, String)> {
        // As everywhere in the file, the letter case of a key does not matter.
        let names = || SETTINGS.iter().map(|(name, _)| *name).chain(["kind", "pattern"]);
        let mut spec = Map::new();
        for (written, value) in fields {
            let name = names().find(|name| name.eq_ignore_ascii_case(&written)).unwrap_or(&written);
            if spec.insert(name.to_owned(), value).is_some() {
                return Err((written, "is given twice".to_owned()));
            }
        }
        let mut required = |key: &str, advice: &str| match spec.remove(key) {
            Some(Value::String(text)) => Ok(text),
            _ => Err((key.to_owned(), format!("is required: {advice}"))),
        };
        let kind = required("kind", "queues, events_store or events")?;
        let pattern = required("pattern", "a channel's name or a pattern, such as orders, orders.* or orders.>")?;
        if let Some(Value::Object(groups)) = spec.get_mut("filters") {
            groups.values_mut().filter_map(Value::as_object_mut).for_each(restore_filter);
        }
        Self::new(kind.trim(), pattern.trim(), spec).map_err(|RuleError { key, problem }| (key, problem))
    }

    fn check_all(rules: &[Self]) -> Result<(), (usize, String)> {
        check_file_rules(rules)
    }
}

/// Undoes what reading a file does to a filter: TOML turns `tags.NAME` into a table, and `exists` has become a string.
fn restore_filter(conditions: &mut Map<String, Value>) {
    if conditions.get("tags").is_some_and(Value::is_object)
        && let Some(Value::Object(tags)) = conditions.remove("tags")
    {
        conditions.extend(tags.into_iter().map(|(name, condition)| (format!("tags.{name}"), condition)));
    }
    conditions.values_mut().for_each(restore_condition);
}

fn restore_condition(condition: &mut Value) {
    if let Some(exists) = condition.get_mut("exists")
        && let Some(flag) = exists.as_str().and_then(|text| text.to_ascii_lowercase().parse().ok())
    {
        *exists = Value::Bool(flag);
    }
    if let Some(negated) = condition.get_mut("not") {
        restore_condition(negated);
    }
}
