//! The catalog of all kinds, generated from their descriptions as Markdown and as JSON.

use kubemq_connectors::broker::Pattern;
use kubemq_connectors::describe::{Kind, KindInfo};
use kubemq_connectors::{Field, OnError, Operation, channels};
use serde_json::{Value, json};

use crate::registry::REGISTRY;

/// Returns the descriptions of all sources.
#[must_use]
pub fn sources() -> Vec<&'static KindInfo> {
    let channels = Pattern::ALL.into_iter().map(channels::source);
    channels.chain(REGISTRY.sources.built.iter().map(|kind| &kind.about)).collect()
}

/// Returns the descriptions of all targets.
#[must_use]
pub fn targets() -> Vec<&'static KindInfo> {
    let channels = Pattern::ALL.into_iter().map(channels::target);
    channels.chain(REGISTRY.targets.built.iter().map(|kind| &kind.about)).collect()
}

fn operations(end: &str, about: &KindInfo) -> &'static [Operation] {
    let found = REGISTRY.targets.built.iter().find(|kind| end == "target" && kind.about.name == about.name);
    found.map_or(&[], |kind| kind.operations)
}

fn on_error(end: &str, about: &KindInfo) -> &'static [OnError] {
    if end != "source" {
        return &[];
    }
    let found = REGISTRY.sources.built.iter().find(|kind| kind.about.name == about.name);
    let channel = || channels::pattern(about.name).map_or(&[][..], channels::on_error);
    found.map_or_else(channel, |kind| kind.on_error)
}

/// Returns the Markdown documentation of one kind. `end` is `source` or `target`.
#[must_use]
pub fn page(end: &str, about: &KindInfo) -> String {
    let mut page = format!("### `{}` as a {end}\n\n{}", about.name, with_full_stop(about.about));
    if !about.notes.is_empty() {
        page.push_str(&format!(" {}", about.notes));
    }
    page.push_str(&format!(" Tested with {}.\n\n```yaml\n{end}:\n  kind: {}\n", about.tested_with, about.name));
    let example = about.example.trim();
    if !example.is_empty() && example != "{}" {
        page.push_str("  properties:\n");
        for line in example.lines() {
            page.push_str(&format!("    {line}\n"));
        }
    }
    page.push_str("```\n");
    if !about.fields.is_empty() {
        page.push_str("\n| Property | Values | Description |\n|---|---|---|\n");
        about.fields.iter().for_each(|field| page.push_str(&row(field)));
    }
    if let Some((first, others)) = on_error(end, about).split_first() {
        let others: Vec<String> = others.iter().map(|one| format!("`{}`", one.name())).collect();
        page.push_str(&format!(
            "\nThe binding's `on_error` defaults to `{}`. Other supported values: {}.\n",
            first.name(),
            others.join(", ")
        ));
    }
    for operation in operations(end, about) {
        let heading =
            if operation.name.is_empty() { "Request".to_owned() } else { format!("`method: {}`", operation.name) };
        page.push_str(&format!("\n{heading}: {}\n", with_full_stop(operation.about)));
        if !operation.fields.is_empty() {
            page.push_str("\n| Metadata | Values | Description |\n|---|---|---|\n");
            operation.fields.iter().for_each(|field| page.push_str(&row(field)));
        }
    }
    page
}

/// The pages of the catalog: the file's name, the title, and how the names of its kinds start.
const FAMILIES: &[(&str, &str, &[&str])] = &[
    ("channels", "Channels", &["kubemq.", "echo"]),
    ("http", "HTTP and functions", &["http", "serverless."]),
    ("caches", "Caches", &["cache."]),
    ("stores", "Databases", &["stores."]),
    ("messaging", "Message brokers", &["messaging."]),
    ("storage", "Files and objects", &["storage."]),
    ("aws", "Amazon Web Services", &["aws."]),
    ("gcp", "Google Cloud", &["gcp."]),
    ("azure", "Microsoft Azure", &["azure."]),
];

const GENERATED: &str = "This page is generated from the descriptions in `connectors/drivers/src`.";

/// Returns the kinds of a family by name, each with its end.
fn family(prefixes: &[&str]) -> Vec<(&'static str, &'static KindInfo)> {
    let targets = targets().into_iter().map(|about| ("target", about));
    let mut kinds: Vec<_> = targets.chain(sources().into_iter().map(|about| ("source", about))).collect();
    kinds.retain(|(_, about)| prefixes.iter().any(|prefix| about.name.starts_with(prefix)));
    kinds.sort_by_key(|(_, about)| about.name);
    kinds
}

/// Returns the documentation of each kind of a family.
fn sections(prefixes: &[&str]) -> String {
    family(prefixes).into_iter().map(|(end, about)| page(end, about)).collect::<Vec<_>>().join("\n")
}

/// Returns the Markdown reference of all kinds, as one document.
#[must_use]
pub fn reference() -> String {
    let mut text = String::from("# Kinds of sources and targets\n");
    for (_, title, prefixes) in FAMILIES.iter().filter(|(.., prefixes)| !family(prefixes).is_empty()) {
        text.push_str(&format!("\n## {title}\n\n{}", sections(prefixes)));
    }
    text
}

/// Returns the catalog in the manual: an index and a page for each family, with their paths in this crate.
#[must_use]
pub fn files() -> Vec<(String, String)> {
    let mut index = format!(
        "# Kinds of sources and targets\n\n{GENERATED} The prefixes that older configuration files put before a kind, \
         as in `target.cache.redis`, are also accepted.\n\nNo kind was tested against a cloud's own service. An \
         emulator imitates that service, and accepts more than it does. A stand-in is another server, which shares \
         only the protocol.\n"
    );
    let mut files = Vec::new();
    for (name, title, prefixes) in FAMILIES {
        let path = format!("kinds/{name}.md");
        index.push_str(&format!(
            "\n## [{title}]({path})\n\n| Kind | As | Description | Tested with |\n|---|---|---|---|\n"
        ));
        for (end, about) in family(prefixes) {
            let link = format!("[`{}`]({path}#{}-as-a-{end})", about.name, about.name.replace('.', ""));
            let aliases: Vec<String> = about.aliases.iter().map(|alias| format!(", `{alias}`")).collect();
            let (aliases, summary) = (aliases.concat(), about.about.replace('|', "\\|"));
            index.push_str(&format!("| {link}{aliases} | {end} | {summary} | {} |\n", about.tested_with));
        }
        let heading = format!("# {title}\n\n{GENERATED} The [index](../KINDS.md) lists all kinds.\n\n## Kinds");
        files.push((path, format!("{heading}\n\n{}", sections(prefixes))));
    }
    files.push(("KINDS.md".to_owned(), index));
    files
}

fn with_full_stop(text: &str) -> String {
    if text.is_empty() || text.ends_with(['.', '!', '?']) { text.to_owned() } else { format!("{text}.") }
}

fn row(field: &Field) -> String {
    let allowed = match field.kind {
        Kind::Word(words) => words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", "),
        Kind::Switch => "`true`, `false`".to_owned(),
        kind => kind.values().trim_start_matches("a ").to_owned(),
    };
    let allowed = match field.default {
        _ if field.required => format!("{allowed}; required"),
        "" => allowed,
        default => format!("{allowed}; default `{default}`"),
    };
    format!("| `{}` | {} | {} |\n", field.name, allowed.replace('|', "\\|"), field.about.replace('|', "\\|"))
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
            let operations = operations(end, about).iter();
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
