//! The rules in the `channels` list of the configuration.

use kubemq_policy::rules::{Rule, RuleError, RuleSet, SETTINGS, check_file_rules};
use kubemq_schema::quantities;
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
        if let Some(Value::String(factor)) = spec.get_mut("backoff").and_then(|backoff| backoff.get_mut("factor")) {
            restore_decimal(factor);
        }

        Self::new(kind.trim(), pattern.trim(), spec).map_err(|RuleError { key, problem }| {
            // An error in a part of these settings starts with the name of that part, which may be on its own line.
            let has_parts = matches!(key.as_str(), "backoff" | "filters");
            match problem.split_once(": ").filter(|(part, _)| has_parts && !part.contains(' ')) {
                Some((part, rest)) => (format!("{key}.{part}"), rest.to_owned()),
                None => (key, problem),
            }
        })
    }

    fn check_all(rules: &[Self]) -> Result<(), (usize, String)> {
        check_file_rules(rules)
    }
}

/// Returns a warning for each rule of a file that cannot act on the dead letters that another one sends to its queue.
pub(super) fn warnings(rules: &[Rule]) -> Vec<String> {
    RuleSet::default().with_file_rules(rules.to_vec()).exemptions().iter().map(ToString::to_string).collect()
}

/// Converts YAML's hexadecimal and octal integers, for a setting that takes fractions and so reads only decimal ones.
fn restore_decimal(text: &mut String) {
    if matches!(text.get(..2), Some("0x" | "0o"))
        && let Ok(number) = quantities::integer(text, "times")
    {
        *text = number.to_string();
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::{Config, Sources};

    /// Returns the rules in a file as JSON, or the errors.
    fn read(name: &str, content: impl AsRef<[u8]>) -> Result<Value, String> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(name);
        std::fs::write(&file, content).unwrap();
        let environment = [("REGION".to_owned(), "de".to_owned())].into();
        let config = Config::load(&Sources { file: Some(file), environment, ..Sources::default() });
        config.map(|config| json!(config.rules.items)).map_err(|invalid| invalid.to_string())
    }

    #[test]
    fn yaml_and_toml_give_the_same_rules_in_any_encoding() {
        let yaml = "x-retry: &retry {backoff: {first: 1s, factor: 1.5}}
Channels:
  - {<<: *retry, kind: queues, pattern: orders.*, MaxReceiveCount: 5}
  - kind: events
    pattern: prices
    filters:
      eu.*: {tags.region: ['${REGION}', 010], tags.test: {not: {exists: True}}, id: {exists: false}}
";
        let toml = "[[channels]]
kind = 'queues'
pattern = 'orders.*'
maxReceiveCount = 5
backoff = {first = '1s', factor = 1.5}
[[channels]]
kind = 'events'
pattern = 'prices'
[channels.filters.'eu.*']
tags.region = ['env:REGION', '010']
tags.test.not.exists = true
id.exists = false
";
        let filter =
            json!({"tags.region": ["de", "010"], "tags.test": {"not": {"exists": true}}, "id": {"exists": false}});
        let backoff = json!({"first": "1s", "factor": "1.5"});
        let expected = Ok(json!([
            {"kind": "queues", "pattern": "orders.*", "maxReceiveCount": "5", "backoff": backoff},
            {"kind": "events", "pattern": "prices", "filters": {"eu.*": filter}},
        ]));
        for (name, text) in [("a.yaml", yaml), ("a.toml", toml)] {
            assert_eq!(read(name, text), expected, "{name}");
            let from_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            assert_eq!(read(name, &from_windows), expected, "{name}");
            let wide: Vec<u8> = from_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(read(name, wide), expected, "{name}");
        }
        assert_eq!(read("a.yaml", "channels:\n"), Ok(json!([])));

        let error = read("a.yaml", b"channels:\n- orderBy: tags.gr\xf6sse").unwrap_err();
        assert!(error.contains("a.yaml") && error.contains("line 2 is not text in UTF-8"), "{error}");
    }

    #[test]
    fn a_malformed_rule_is_rejected_with_its_line_and_the_allowed_values() {
        let rows: [(&[u8], &str, &str); 7] = [
            (b"  overflow: drop", "[0].overflow", "is not one of reject, drop_oldest (line 4)"),
            (b"  backoff:\n    first: 1s\n    factor: 0", "[0].backoff.factor", "from 1 to 100 (line 6)"),
            (b"  maxAge: 1s\n  maxAge: 2s", "[0].maxAge", "is given twice (line 5)"),
            (b"  maxAge: ${UNSET}", "[0].maxAge", "variable UNSET, which is not set"),
            (b"  maxAge: 1s\n- pattern: b", "[1].kind", "queues, events_store or events (line 5)"),
            (b"  maxAge: 1s\n- {kind: queues, pattern: a, maxAge: 2s}", "[1]", "merge them (line 5)"),
            (b"  maxAge: 1s\n- orders", "", "list"),
        ];
        for (rest, key, text) in rows {
            let error =
                read("a.yaml", [b"channels:\n- kind: queues\n  pattern: a\n".as_slice(), rest].concat()).unwrap_err();
            let has_place = error.contains(&format!("`channels{key}`")) && error.contains("a.yaml");
            assert!(has_place && error.contains(text), "{error}");
        }
    }

    #[test]
    fn a_variable_may_hold_the_rules() {
        let rules = "[{kind: queues, pattern: a, maxAge: 1s}]";
        let environment = [("KUBEMQ_CHANNELS".to_owned(), rules.to_owned())].into();
        assert_eq!(Config::load(&Sources { environment, ..Sources::default() }).unwrap().rules.items.len(), 1);
    }
}
