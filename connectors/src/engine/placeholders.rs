//! Finds the placeholders of a binding's targets that its sources cannot fill.

use crate::binding::{Binding, BindingEndpoint, SourceType, TargetType};
use crate::broker::Pattern;

/// The settings and entries of `metadata` that name what a target writes, or by which it drops duplicates.
const IDENTIFIERS: &[&str] = &[
    "blob_name",
    "child_ref",
    "deduplicate_by",
    "file_name",
    "file_path",
    "filename",
    "id",
    "item",
    "item_name",
    "key",
    "message_deduplication_id",
    "message_id",
    "object",
    "path",
    "ref_path",
    "row_key",
];
/// The placeholders that tell messages apart as a sequence would.
const UNIQUE: [&str; 4] = ["message_id", "body.id", "tags.kafka.offset", "tags.postgres.id"];
/// What makes an SQL statement replace or skip a row whose key exists.
const UPSERTS: [&str; 6] =
    ["on conflict", "on duplicate key", "insert ignore", "merge into", "replace into", "upsert into"];

/// Returns the placeholders that have the same value for every message of a binding.
fn unfilled(binding: &Binding) -> &'static [&'static str] {
    match binding.sources.first().map(|source| source.kind) {
        None | Some(SourceType::Channel(Pattern::Queue | Pattern::EventsStore)) => &[],
        Some(SourceType::Channel(_)) => &["sequence"],
        Some(SourceType::External(_)) if binding.transform.is_some() => &["sequence", "client_id"],
        Some(SourceType::External(_)) => &["channel", "sequence", "client_id"],
    }
}

/// Returns why a binding must not run, if such a placeholder would give different messages the same key.
pub(crate) fn colliding_placeholder(binding: &Binding) -> Option<String> {
    let kind = binding.sources.first()?.kind.about().name;

    binding.targets.iter().find_map(|target| {
        let settings = identifiers(target);
        let user_of = |name: &str| settings.iter().find(|(setting, text)| uses(setting, text, name));
        if UNIQUE.into_iter().any(|name| user_of(name).is_some()) {
            return None;
        }

        // `{channel}/{body.sku}` has a constant prefix, but `{body.sku}/{sequence}` loses all but one message of each.
        let varies = user_of("metadata").is_some() || settings.iter().any(|(_, text)| has_field_or_tag(text));
        let mut needed = unfilled(binding).iter().copied().filter(|name| *name == "sequence" || !varies);
        let (name, setting) = needed.find_map(|name| Some((name, &user_of(name)?.0)))?;

        Some(format!(
            "the target's `{setting}` uses the placeholder `{name}`, which the source `{kind}` does not fill, so \
             messages would overwrite each other; replace it with `message_id`, a tag or a field of the body"
        ))
    })
}

/// Returns the settings that together identify what a target writes.
fn identifiers(target: &BindingEndpoint<TargetType>) -> Vec<(String, String)> {
    let about = target.kind.about();
    let mut settings = target.values.export();
    if target.values.has("metadata") {
        settings.extend(target.values.map("metadata"));
    }

    // In a table, `key` lists columns, and `columns` says what fills them.
    if target.values.has("columns") && target.values.has("key") {
        let columns = target.values.map("columns");
        let template = |column: &str| match columns.get(column) {
            Some(part) => format!("{{{}}}", part.trim_matches([':', '{', '}', ' '])),
            None => format!("{{body.{column}}}"),
        };
        settings.insert("key".to_owned(), target.values.list("key").into_iter().map(template).collect());
    }

    let is_set = |name: &str, value: &str| settings.get(name).is_some_and(|text| text.eq_ignore_ascii_case(value));
    // Each batch of lines gets a file of its own.
    if is_set("format", "jsonl") {
        return Vec::new();
    }

    let is_put = is_set("method", "put");
    let is_cql = matches!(about.name, "stores.cassandra" | "aws.keyspaces");
    let identifies = |(setting, text): &(String, String)| match setting.as_str() {
        "key" => !about.is_broker,
        "url" => is_put,
        // The table's key is unknown here, so a statement counts only if no other placeholder can be that key.
        "statement" => {
            let text = text.to_ascii_lowercase();
            let is_upsert = is_cql || UPSERTS.into_iter().any(|words| text.contains(words));
            is_upsert && uses(setting, &text, "sequence") && !has_field_or_tag(&text)
        }
        other => IDENTIFIERS.contains(&other),
    };

    settings.into_iter().filter(identifies).collect()
}

fn has_field_or_tag(text: &str) -> bool {
    ["body.", "{body}", "tags."].into_iter().any(|start| text.contains(start))
}

/// Returns a warning for each setting with a placeholder that has the same value for every message.
pub(crate) fn unfilled_placeholders(binding: &Binding) -> Vec<String> {
    let Some(source) = binding.sources.first() else { return Vec::new() };
    let unfilled = unfilled(binding);
    let kind = source.kind.about().name;
    let mut warnings = Vec::new();
    for (setting, text) in binding.targets.iter().flat_map(|target| target.values.export()) {
        for name in unfilled.iter().filter(|name| uses(&setting, &text, name)) {
            warnings.push(format!(
                "the target's `{setting}` uses the placeholder `{name}`, which the source `{kind}` does not fill, so \
                 it is the same for every message; use `message_id`, a tag or a field of the body"
            ));
        }
    }
    warnings
}

/// A statement writes a placeholder as `:name`, `columns` as a value of its map, and all other settings as `{name}`.
fn uses(setting: &str, text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(at, _)| {
        let before = text[..at].trim_end_matches(' ');
        let after = &text[at + name.len()..];
        let is_whole = !after.starts_with(|next: char| next.is_alphanumeric() || next == '_');
        match setting {
            "statement" => is_whole && text[..at].ends_with(':') && !before.ends_with("::"),
            "columns" => is_whole && before.trim_end_matches(['"', '{', ' ']).ends_with(':'),
            _ => before.ends_with('{') && !before.ends_with("{{") && after.trim_start().starts_with('}'),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_is_told_from_other_text() {
        for (setting, text, expected) in [
            ("key", "a/{sequence}.json", true),
            ("key", "sequence/{body.sequence}/{{sequence}}", false),
            ("statement", "INSERT INTO t (sequence) VALUES (:sequence)", true),
            ("statement", "INSERT INTO t (sequence) VALUES (:body.sequence::sequence)", false),
            ("columns", r#"{"n":"sequence"}"#, true),
            ("columns", r#"{"sequence":"body.sequence"}"#, false),
        ] {
            assert_eq!(uses(setting, text, "sequence"), expected, "{text}");
        }
    }
}
