//! Parses the configuration into bindings that are ready to start. Resolves aliases and references to variables and
//! files, and reports all errors at once, with line numbers.
//!
//! Configuration files of KubeMQ Targets, Sources and Bridges are accepted unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_schema::spelling::did_you_mean;
pub use kubemq_schema::{Entry, Resolver as ValueResolver, Tree};

pub use self::file::{File, read_file};
use crate::binding::{self, Binding, BindingEndpoint, OnError, Order, Placement, SourceType, TargetType};
use crate::describe::KindInfo;
use crate::{Field, Values, channels, known, middleware, registry};

mod file;

/// The keys of a binding that are not fields.
const STRUCTURAL_KEYS: [&str; 6] = ["name", "properties", "source", "sources", "target", "targets"];

/// The properties of an `http` source that restrict its callers, and that accept any caller when they are empty.
const ACCESS_FIELDS: [&str; 3] = ["auth", "jwt_issuer", "jwt_audience"];

/// Parses a list of bindings.
///
/// # Errors
///
/// One error message for each problem found.
pub fn read(list: &Tree, resolver: &ValueResolver) -> Result<Vec<Binding>, Vec<String>> {
    let mut reader = ConfigReader { resolver, problems: Vec::new(), context: String::new() };
    let items = match list {
        Tree::Null => &[][..],
        Tree::List(items) => items,
        _ => return Err(vec!["`bindings` must be a list, in which each binding starts with `- name:`".to_owned()]),
    };
    let mut bindings: Vec<Binding> = Vec::with_capacity(items.len());
    let mut names = std::collections::BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        reader.context = format!("binding {}", index + 1);
        if let Some(binding) = reader.binding(item) {
            if !names.insert(Arc::clone(&binding.name)) {
                let line = line_of(item.entries(), "name");
                reader.problem(format_args!("duplicated binding names found: {} (line {line})", binding.name));
            }
            bindings.push(binding);
        }
    }
    if reader.problems.is_empty() { Ok(bindings) } else { Err(reader.problems) }
}

struct ConfigReader<'a> {
    resolver: &'a ValueResolver,
    problems: Vec<String>,
    /// The part being parsed, used as the prefix of error messages.
    context: String,
}

impl ConfigReader<'_> {
    fn problem(&mut self, what: impl std::fmt::Display) {
        self.problems.push(format!("{}: {what}", self.context));
    }

    fn binding(&mut self, item: &Tree) -> Option<Binding> {
        let before = self.problems.len();
        let Tree::Section(entries) = item else {
            self.problem("not a valid binding: it needs `name`, `source` and `target`");
            return None;
        };
        let name = match find_entry(entries, "name").map(|entry| &entry.tree) {
            Some(Tree::Value(name)) if !name.trim().is_empty() => name.trim().to_owned(),
            _ => {
                let line = entries.first().map_or(0, |entry| entry.line);
                self.problem(format_args!("binding must have name (line {line})"));
                return None;
            }
        };
        self.context = format!("binding `{name}`");
        let context = self.context.clone();
        for names in [&["name"][..], &["properties"], &["source", "sources"], &["target", "targets"]] {
            self.reject_repeated(entries, names);
        }
        let line = line_of(entries, "name");
        let own: Vec<Entry> =
            entries.iter().filter(|entry| !is_one_of(&entry.name, &STRUCTURAL_KEYS)).cloned().collect();
        let (own_raw, own) = self.values(&own, line, &[binding::FIELDS], &[], &STRUCTURAL_KEYS);
        let properties = self.section(entries, "properties");
        let (properties_raw, properties) = self.values(&properties, line, middleware::FIELDS, &[], &[]);
        let mut raw_settings = binding::RawSettings(vec![own_raw, properties_raw]);
        let sources = self.endpoints(entries, "source", "sources", &mut raw_settings, source_kind, SourceType::about);
        self.context.clone_from(&context);
        let targets = self.endpoints(entries, "target", "targets", &mut raw_settings, target_kind, TargetType::about);
        self.context = context;
        let (own, properties) = own.zip(properties)?;
        let order = match order(own.text("order")) {
            Ok(order) => order,
            Err(problem) => {
                self.problem(format_args!("{problem} (line {})", line_of(entries, "order")));
                None
            }
        };
        let on_error = match sources.first().map(|end| on_error(own.text("on_error"), &end.kind)) {
            Some(Ok(on_error)) => on_error,
            Some(Err(problem)) => {
                self.problem(format_args!("{problem} (line {})", line_of(entries, "on_error")));
                OnError::default()
            }
            None => OnError::default(),
        };
        let concurrency = own.has("concurrency").then(|| own.count("concurrency"));
        if order == Some(Order::Strict) && concurrency.is_some_and(|concurrency| concurrency > 1) {
            self.problem(format_args!(
                "`order: strict` delivers one message at a time: remove `concurrency`, or order by `key:TAG` (line {})",
                line_of(entries, "concurrency")
            ));
        }
        let placement = self.placement(own.text("placement"), &sources, line_of(entries, "placement"));
        if self.problems.len() > before {
            return None;
        }
        let dead_letter_queue = own.text("dead_letter_queue");
        Some(Binding {
            dead_letter_queue: if dead_letter_queue.is_empty() {
                default_dead_letter_queue(&name)
            } else {
                dead_letter_queue.to_owned()
            },
            on_error,
            max_receive_count: u32::try_from(own.number("max_receive_count")).unwrap_or(1),
            name: name.into(),
            sources,
            targets,
            properties,
            order,
            concurrency,
            placement,
            raw_settings,
        })
    }

    fn placement(&mut self, text: &str, sources: &[BindingEndpoint<SourceType>], line: usize) -> Option<Placement> {
        if text == "every_node" && !sources.is_empty() && binding::local_placement(sources).is_none() {
            self.problem(format_args!(
                "`placement: every_node` needs the source `http` or `storage.filesystem`; with this source, the nodes \
                 would share one input: remove `placement` (line {line})"
            ));
        }
        (!text.is_empty()).then_some(if text == "every_node" { Placement::EveryNode } else { Placement::OneNode })
    }

    /// Parses the sources or the targets: either one with `properties`, or several of one kind under `connections`.
    fn endpoints<K: Copy>(
        &mut self,
        entries: &[Entry],
        singular: &str,
        plural: &str,
        raw_settings: &mut binding::RawSettings,
        kind: fn(&str) -> Result<K, String>,
        about: fn(&K) -> &'static KindInfo,
    ) -> Vec<BindingEndpoint<K>> {
        let Some(entry) = find_entry(entries, singular).or_else(|| find_entry(entries, plural)) else {
            self.problem(format_args!("`{singular}` is missing (line {})", line_of(entries, "name")));
            return Vec::new();
        };
        let Tree::Section(end) = &entry.tree else {
            self.problem(format_args!(
                "`{singular}` must be a section with `kind` and `properties` (line {})",
                entry.line
            ));
            return Vec::new();
        };
        for entry in end {
            if !is_one_of(&entry.name, &["kind", "name", "properties", "connections"]) {
                let Entry { name, line, .. } = entry;
                self.problem(format_args!(
                    "unknown key `{name}` in `{singular}`; settings belong under `properties` (line {line})"
                ));
            }
        }
        for name in ["kind", "properties", "connections"] {
            self.reject_repeated(end, &[name]);
        }
        let name = match find_entry(end, "kind").map(|entry| &entry.tree) {
            Some(Tree::Value(kind)) if !kind.trim().is_empty() => kind.trim(),
            _ => {
                self.problem(format_args!("binding {singular} error, kind cannot be empty (line {})", entry.line));
                return Vec::new();
            }
        };
        let kind = match kind(name) {
            Ok(kind) => kind,
            Err(problem) => {
                self.problem(format_args!("{singular} {problem} (line {})", line_of(end, "kind")));
                return Vec::new();
            }
        };
        let about = about(&kind);
        let context = std::mem::take(&mut self.context);
        self.context = format!("{context}, {singular} {}", about.name);
        let connections = self.connections(end, plural);
        let mut ends = Vec::with_capacity(connections.len());
        for connection in connections {
            let line = connection.first().map_or(entry.line, |first| first.line);
            let (mut texts, values) = self.values(&connection, line, &[about.fields], about.ignored, &[]);
            let shown = binding::masked(about.fields, &texts);
            texts.insert("kind".to_owned(), about.name.to_owned());
            raw_settings.0.push(texts);
            ends.extend(values.map(|values| BindingEndpoint { kind, values, masked: shown }));
        }
        self.context = context;
        ends
    }

    /// Returns the settings of each connection of a source or target.
    fn connections(&mut self, end: &[Entry], plural: &str) -> Vec<Vec<Entry>> {
        let properties = self.section(end, "properties");
        let Some(Entry { line, tree, .. }) = find_entry(end, "connections") else { return vec![properties] };
        for Entry { name, line, .. } in &properties {
            self.problem(format_args!(
                "`{name}` in `properties` does not apply to `connections`: set it in each connection (line {line})"
            ));
        }
        match tree {
            Tree::List(items) if !items.is_empty() => {
                if items.iter().any(|item| matches!(item, Tree::Value(_) | Tree::List(_))) {
                    self.problem(format_args!("each item of `connections` must be a section (line {line})"));
                }
                items.iter().map(|item| item.entries().to_vec()).collect()
            }
            _ => {
                self.problem(format_args!("binding {plural} error, no connections found (line {line})"));
                Vec::new()
            }
        }
    }

    /// Reports a key that is given more than once, under any of its names.
    fn reject_repeated(&mut self, entries: &[Entry], names: &[&str]) {
        let mut found = entries.iter().filter(|entry| is_one_of(&entry.name, names));
        let Some(first) = found.next() else { return };
        for second in found {
            let hint = match names[0] {
                "name" => "; start each binding with a dash",
                "source" | "target" => "; list several of one kind under `connections`, or write one binding for each",
                _ => "",
            };
            self.problem(format_args!("{}{hint}", given_twice(first, second)));
        }
    }

    fn section(&mut self, entries: &[Entry], name: &str) -> Vec<Entry> {
        match find_entry(entries, name) {
            None => Vec::new(),
            Some(Entry { tree: Tree::Section(entries), .. }) => entries.clone(),
            Some(Entry { tree: Tree::Null, .. }) => Vec::new(),
            Some(Entry { line, .. }) => {
                self.problem(format_args!("`{name}` must be a section (line {line})"));
                Vec::new()
            }
        }
    }

    /// Validates the values of the section that starts at `line` against fields. Also returns the raw strings.
    fn values(
        &mut self,
        entries: &[Entry],
        line: usize,
        fields: &[&[Field]],
        ignored: &[&str],
        others: &[&str],
    ) -> (BTreeMap<String, String>, Option<Values>) {
        let all_fields = || fields.iter().copied().flatten();
        let mut texts = BTreeMap::new();
        let mut seen: Vec<(&str, &Entry)> = Vec::new();
        let mut is_valid = true;
        for entry in entries {
            let Entry { name, line, tree } = entry;
            let Some(field) = all_fields().find(|field| field.has_name(name)) else {
                if !is_one_of(name, ignored) {
                    let near = did_you_mean(name, all_fields().map(|field| field.name).chain(others.iter().copied()));
                    self.problem(format_args!("unknown key `{name}` (line {line}){near}"));
                }
                continue;
            };
            if let Some((_, first)) = seen.iter().find(|(other, first)| *other == field.name && conflict(first, entry))
            {
                self.problem(given_twice(first, entry));
                continue;
            }
            seen.push((field.name, entry));
            match self.text(field, name, tree) {
                Ok(text) => drop(texts.insert(name.to_ascii_lowercase(), text)),
                Err(problem) => {
                    self.problem(format_args!("{problem} (line {line})"));
                    is_valid = false;
                }
            }
        }
        if !is_valid {
            return (texts, None);
        }
        let values = Values::check(fields, texts.iter().map(|(name, text)| (name.as_str(), text.as_str())));
        let values = values.map_err(|failure| self.problem(format_args!("{failure} (line {line})"))).ok();
        (texts, values)
    }

    /// Returns a valid value as text, with its references resolved.
    fn text(&self, field: &Field, name: &str, tree: &Tree) -> Result<String, String> {
        let text = self.resolver.resolve(field, tree).map_err(|error| format!("`{name}` {error}"))?;
        if ACCESS_FIELDS.contains(&field.name) && text.trim().is_empty() && !tree.text().trim().is_empty() {
            return Err(format!(
                "`{name}` refers to a variable or file that is empty, which would turn this check off: give it a value, \
                 or remove `{name}`"
            ));
        }
        if !text.is_empty() {
            crate::values::normalize(field, &text).map_err(|failure| failure.to_string())?;
        }
        Ok(text)
    }
}

/// Returns whether two entries for one field cannot both apply. KubeMQ's files may set a field and also its alias, with
/// the same value or with one of them empty.
fn conflict(first: &Entry, second: &Entry) -> bool {
    let is_empty = |entry: &Entry| entry.tree.text().is_empty();
    first.name.eq_ignore_ascii_case(&second.name) || first.tree != second.tree && !is_empty(first) && !is_empty(second)
}

fn given_twice(first: &Entry, second: &Entry) -> String {
    format!("`{}` is given twice, in lines {} and {}", second.name, first.line, second.line)
}

/// Returns the line of a key, or else of its section.
fn line_of(entries: &[Entry], name: &str) -> usize {
    find_entry(entries, name).or(entries.first()).map_or(0, |entry| entry.line)
}

fn find_entry<'a>(entries: &'a [Entry], name: &str) -> Option<&'a Entry> {
    entries.iter().find(|entry| entry.name.eq_ignore_ascii_case(name))
}

fn is_one_of(name: &str, names: &[&str]) -> bool {
    names.iter().any(|other| other.eq_ignore_ascii_case(name))
}

fn order(text: &str) -> Result<Option<Order>, String> {
    let text = text.trim();
    Ok(Some(match text.to_ascii_lowercase().as_str() {
        "" => return Ok(None),
        "strict" => Order::Strict,
        "none" => Order::Unordered,
        lower => match lower.strip_prefix("key:").map(|tag| text[text.len() - tag.len()..].trim()) {
            Some(tag) if !tag.is_empty() => Order::Key(tag.to_owned()),
            _ => return Err(format!("`order: {text}` is not one of: strict, key:TAG, none")),
        },
    }))
}

/// Parses `on_error`. The error lists the values that this kind of source supports.
fn on_error(configured: &str, kind: &SourceType) -> Result<OnError, String> {
    let (name, all) = (kind.about().name, kind.on_error());
    match all.iter().find(|option| configured.is_empty() || option.name() == configured) {
        Some(found) => Ok(*found),
        None if configured.is_empty() => Ok(OnError::default()),
        None if all.is_empty() => {
            Err(format!("`on_error` does not apply to the source {name}, which reports failures to the sender"))
        }
        None => {
            let all: Vec<&str> = all.iter().map(|option| option.name()).collect();
            Err(format!(
                "`on_error: {configured}` is not supported by the source {name}; use one of: {}",
                all.join(", ")
            ))
        }
    }
}

/// Returns a binding's default dead-letter queue.
fn default_dead_letter_queue(name: &str) -> String {
    let letter = |letter: char| if letter.is_alphanumeric() || "._-/".contains(letter) { letter } else { '-' };
    format!("{}.dead-letters", name.chars().map(letter).collect::<String>())
}

fn source_kind(name: &str) -> Result<SourceType, String> {
    if let Some(pattern) = channels::pattern(name) {
        return Ok(SourceType::Channel(pattern));
    }
    let unprefixed = known::unprefixed(name, "source.");
    let found = registry::SOURCES.iter().find(|kind| is_kind(&kind.about, &unprefixed));
    found.map(|kind| SourceType::External(kind)).ok_or_else(|| {
        let names = registry::SOURCES.iter().map(|kind| kind.about.name);
        known::explain_missing(
            known::SOURCES,
            name,
            &unprefixed,
            names.chain(["kubemq.queue", "kubemq.events", "kubemq.query"]),
        )
    })
}

fn target_kind(name: &str) -> Result<TargetType, String> {
    let unprefixed = known::unprefixed(name, "target.");
    if let Some(kind) = registry::TARGETS.iter().find(|kind| is_kind(&kind.about, &unprefixed)) {
        return Ok(TargetType::External(kind));
    }
    channels::pattern(name).map(TargetType::Channel).ok_or_else(|| {
        let names = registry::TARGETS.iter().map(|kind| kind.about.name);
        known::explain_missing(known::TARGETS, name, &unprefixed, names.chain(["kubemq.queue", "kubemq.events"]))
    })
}

fn is_kind(about: &KindInfo, name: &str) -> bool {
    about.name.eq_ignore_ascii_case(name) || is_one_of(name, about.aliases)
}

#[cfg(test)]
mod tests;
