//! The catalog of all kinds, generated from their descriptions as Markdown and as JSON.

use kubemq_connectors::binding::SourceType;
use kubemq_connectors::broker::Pattern;
use kubemq_connectors::describe::{Kind, KindInfo};
use kubemq_connectors::{Field, Operation, channels};
use serde_json::{Value, json};

use crate::registry::REGISTRY;

mod manual;

pub use self::manual::files;

/// Returns the descriptions of all sources.
#[must_use]
pub fn sources() -> Vec<&'static KindInfo> {
    let channels = Pattern::NATIVE.into_iter().map(channels::source);
    channels.chain(REGISTRY.sources.built.iter().map(|kind| &kind.about)).collect()
}

/// Returns the descriptions of all targets.
#[must_use]
pub fn targets() -> Vec<&'static KindInfo> {
    let channels = Pattern::NATIVE.into_iter().map(channels::target);
    channels.chain(REGISTRY.targets.built.iter().map(|kind| &kind.about)).collect()
}

/// Returns the source and the target that have this name or alias, each after `source` or `target`.
#[must_use]
pub fn find(name: &str) -> Vec<(&'static str, &'static KindInfo)> {
    let sources = sources().into_iter().map(|about| ("source", about));
    let all = sources.chain(targets().into_iter().map(|about| ("target", about)));
    let is_named = |about: &KindInfo| [about.name].iter().chain(about.aliases).any(|it| it.eq_ignore_ascii_case(name));
    all.filter(|(_, about)| is_named(about)).collect()
}

/// A kind at one end of a binding.
#[derive(Clone, Copy)]
struct Entry<'a> {
    /// `source` or `target`.
    end: &'a str,
    about: &'a KindInfo,
}

impl Entry<'_> {
    fn operations(self) -> &'static [Operation] {
        let found =
            REGISTRY.targets.built.iter().find(|kind| self.end == "target" && kind.about.name == self.about.name);
        found.map_or(&[], |kind| kind.operations)
    }

    fn source(self) -> Option<SourceType> {
        if self.end != "source" {
            return None;
        }

        let external = REGISTRY.sources.built.iter().copied().find(|kind| kind.about.name == self.about.name);
        external.map(SourceType::External).or_else(|| channels::pattern(self.about.name).map(SourceType::Channel))
    }

    /// Returns the heading, the summary with `notes`, and the example.
    fn introduction(self, notes: &str) -> String {
        let Self { end, about } = self;
        let mut text = format!("### `{}` as a {end}\n\n{}", about.name, with_full_stop(about.about));
        if !notes.is_empty() {
            text.push_str(&format!(" {notes}"));
        }
        text.push_str(&format!(" Tested with {}.\n\n```yaml\n", about.tested_with));
        text.push_str(&format!("{end}:\n  kind: {}\n", about.name));
        let example = about.example.trim();
        if !example.is_empty() && example != "{}" {
            text.push_str("  properties:\n");
            for line in example.lines() {
                text.push_str(&format!("    {line}\n"));
            }
        }
        text + "```\n"
    }

    /// Returns the paragraph on `on_error`, if the kind is a source that supports it.
    fn on_error(self) -> String {
        let values = self.source().map_or(&[][..], |source| source.on_error());
        let Some((first, others)) = values.split_first() else { return String::new() };
        format!(
            "\nThe binding's `on_error` defaults to `{}`. Other supported values: {}.\n",
            first.name(),
            code_list(others.iter().map(|value| value.name()))
        )
    }
}

/// Returns the complete Markdown documentation of one kind. `end` is `source` or `target`.
#[must_use]
pub fn page(end: &str, about: &KindInfo) -> String {
    let table = |heading: &str, fields: &[Field]| {
        table(heading, fields.iter().map(|field| row(&format!("`{}`", field.name), field, field.about)).collect())
    };
    let entry = Entry { end, about };
    let mut page = entry.introduction(about.notes) + &table("Property", about.fields) + &entry.on_error();
    for operation in entry.operations() {
        page.push_str(&format!("\n{}: {}\n", title(operation), with_full_stop(operation.about)));
        page.push_str(&table("Metadata", operation.fields));
    }
    page
}

/// The kinds on one page of the catalog.
struct Family {
    file: &'static str,
    title: &'static str,
    /// How the names of its kinds start.
    prefixes: &'static [&'static str],
}

const FAMILIES: &[Family] = &[
    Family { file: "channels", title: "Channels", prefixes: &["kubemq.", "echo"] },
    Family { file: "http", title: "HTTP and functions", prefixes: &["http", "serverless."] },
    Family { file: "caches", title: "Caches", prefixes: &["cache."] },
    Family { file: "stores", title: "Databases", prefixes: &["stores."] },
    Family { file: "messaging", title: "Message brokers", prefixes: &["messaging."] },
    Family { file: "storage", title: "Files and objects", prefixes: &["storage."] },
    Family { file: "aws", title: "Amazon Web Services", prefixes: &["aws."] },
    Family { file: "gcp", title: "Google Cloud", prefixes: &["gcp."] },
    Family { file: "azure", title: "Microsoft Azure", prefixes: &["azure."] },
];

impl Family {
    /// Returns its kinds, sorted by name.
    fn entries(&self) -> Vec<Entry<'static>> {
        let targets = targets().into_iter().map(|about| Entry { end: "target", about });
        let sources = sources().into_iter().map(|about| Entry { end: "source", about });
        let is_member = |entry: &Entry<'_>| self.prefixes.iter().any(|prefix| entry.about.name.starts_with(prefix));
        let mut entries: Vec<_> = targets.chain(sources).filter(is_member).collect();
        entries.sort_by_key(|entry| entry.about.name);
        entries
    }
}

/// Returns the Markdown reference of all kinds, as one document.
#[must_use]
pub fn reference() -> String {
    let mut text = String::from("# Kinds of sources and targets\n");
    for family in FAMILIES {
        let pages: Vec<String> = family.entries().iter().map(|entry| page(entry.end, entry.about)).collect();
        if !pages.is_empty() {
            text.push_str(&format!("\n## {}\n\n{}", family.title, pages.join("\n")));
        }
    }
    text
}

fn title(operation: &Operation) -> String {
    if operation.name.is_empty() { "Request".to_owned() } else { format!("`method: {}`", operation.name) }
}

fn with_full_stop(text: &str) -> String {
    if text.is_empty() || text.ends_with(['.', '!', '?']) { text.to_owned() } else { format!("{text}.") }
}

fn code_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// Returns a table of fields, or nothing if it has no rows.
fn table(heading: &str, rows: String) -> String {
    if rows.is_empty() { rows } else { format!("\n| {heading} | Values | Description |\n|---|---|---|\n{rows}") }
}

fn row(label: &str, field: &Field, description: &str) -> String {
    format!("| {label} | {} | {} |\n", values(field).replace('|', "\\|"), description.replace('|', "\\|"))
}

/// Returns what a field accepts, and its default.
fn values(field: &Field) -> String {
    let allowed = match field.kind {
        Kind::Word(words) => code_list(words.iter().copied()),
        Kind::Switch => "`true`, `false`".to_owned(),
        kind => kind.values().trim_start_matches("a ").to_owned(),
    };
    match field.default {
        _ if field.required => format!("{allowed}; required"),
        "" => allowed,
        default => format!("{allowed}; default `{default}`"),
    }
}

/// Returns the machine-readable manifest of all kinds.
#[must_use]
pub fn manifest() -> Value {
    let fields = |fields: &[Field]| -> Value {
        let one = |field: &Field| {
            let (kind, min, max, options) = match field.kind {
                Kind::Number { min, max, .. } | Kind::Bytes { min, max } => ("int", min, max, Vec::new()),
                Kind::Switch => ("bool", 0, 0, Vec::new()),
                Kind::Word(words) => ("string", 0, 0, words.to_vec()),
                Kind::Map => ("map", 0, 0, Vec::new()),
                _ => ("string", 0, 0, Vec::new()),
            };
            json!({
                "name": field.name, "kind": kind, "description": field.about, "default": field.default,
                "options": options, "must": field.required, "min": min, "max": max, "secret": field.secret,
            })
        };
        fields.iter().map(one).collect()
    };
    let kind = |end: &'static str| {
        move |about: &KindInfo| {
            let operations = Entry { end, about }.operations().iter();
            let operations = operations.map(|operation| {
                json!({"method": operation.name, "description": operation.about, "metadata": fields(operation.fields)})
            });
            json!({
                "kind": about.name, "description": about.about, "properties": fields(about.fields),
                "operations": operations.collect::<Value>(),
            })
        }
    };
    json!({
        "schema": "bindings",
        "version": env!("CARGO_PKG_VERSION"),
        "sources": sources().into_iter().map(kind("source")).collect::<Value>(),
        "targets": targets().into_iter().map(kind("target")).collect::<Value>(),
    })
}
