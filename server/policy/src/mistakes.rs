//! Finds what is valid in a policy or a routing table, but does not do what it seems to.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Returns a warning if the regular expression in `field` was written as a wildcard pattern, or has padding.
pub(super) fn of_expression(field: &str, text: &str) -> Option<String> {
    if text.trim() != text {
        return Some(format!("has white space around its {field} {text:?}, which counts as part of the name"));
    }

    let ends_like_glob = match text.as_bytes() {
        [.., before, last, b'*'] => *before != b'\\' && (last.is_ascii_alphanumeric() || b"-_/".contains(last)),
        _ => false,
    };
    let has_wildcard = ends_like_glob || [".>", ".#", "/#"].iter().any(|end| text.ends_with(end));

    has_wildcard.then(|| {
        format!(
            "has the {field} {text:?}, which is read as a regular expression: write .* as the wildcard for any text"
        )
    })
}

/// Returns a warning for each field that an object of a JSON list has twice, with the object's number from 1.
pub(super) fn repeated_fields(json: &str) -> Vec<(usize, String)> {
    let objects: Vec<RepeatedFields> = serde_json::from_str(json).unwrap_or_default();
    let describe = |name: &String| format!("has the field {name:?} twice, and only one of them counts");

    let mut warnings = Vec::new();
    for (number, object) in (1..).zip(objects) {
        warnings.extend(object.0.iter().map(|name| (number, describe(name))));
    }
    warnings
}

/// The names that one object repeats, in any letter case.
#[derive(Default)]
struct RepeatedFields(BTreeSet<String>);

impl<'de> Deserialize<'de> for RepeatedFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for RepeatedFields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(mut self, mut map: M) -> Result<Self, M::Error> {
        let mut seen = BTreeSet::new();
        while let Some((name, IgnoredAny)) = map.next_entry::<String, IgnoredAny>()? {
            if !seen.insert(name.to_ascii_lowercase()) {
                self.0.insert(name);
            }
        }
        Ok(self)
    }
}
