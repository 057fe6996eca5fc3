//! Parses the configuration into bindings that are ready to start. Resolves aliases and references to variables and
//! files, and reports all errors at once, with line numbers.
//!
//! Configuration files of KubeMQ Targets, Sources and Bridges are accepted unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_schema::spelling::did_you_mean;
pub use kubemq_schema::{Entry, Resolver as ValueResolver, Tree};

pub use self::file::{File, read_file};
use self::problem::{Location, Problem};
use self::secrets::Secrets;
use crate::binding::{self, Binding, BindingEndpoint, Order, SourceType, TargetType};
use crate::describe::Placement;
use crate::engine::PROPERTY_FIELDS;
use crate::transform::{self, Transform};
use crate::{Field, OnError, Registry, Values, keep_offsets};

pub mod api;
mod endpoints;
mod file;
mod problem;
mod secrets;

/// The keys of a binding that are not fields.
const STRUCTURAL_KEYS: [&str; 6] = ["name", "properties", "source", "sources", "target", "targets"];

/// The keys of a binding that are fields.
const OWN_FIELDS: &[&[Field]] = &[binding::FIELDS, &[binding::ON_UNCLEAR_ERROR]];

/// The properties that restrict the callers of a source, and that accept any caller when they are empty.
const ACCESS_FIELDS: [&str; 3] = ["auth", "jwt_issuer", "jwt_audience"];

/// Parses a list of bindings.
///
/// # Errors
///
/// One error message for each problem found.
pub fn read(list: &Tree, registry: &Registry, resolver: &ValueResolver) -> Result<Vec<Binding>, Vec<String>> {
    read_with_warnings(list, registry, resolver).map(|file| file.bindings)
}

fn read_with_warnings(list: &Tree, registry: &Registry, resolver: &ValueResolver) -> Result<File, Vec<String>> {
    let mut reader = ConfigReader::new(registry, Origin::File(resolver));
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
                reader.problem(line, format_args!("duplicated binding names found: {}", binding.name));
            }
            bindings.push(binding);
        }
    }
    if reader.problems.is_empty() {
        Ok(File { bindings, warnings: reader.warnings })
    } else {
        Err(reader.problems.iter().map(Problem::to_string).collect())
    }
}

/// Where a binding is defined, which decides what its values may refer to.
#[derive(Clone, Copy)]
enum Origin<'a> {
    File(&'a ValueResolver),
    Api(&'a Secrets<'a>),
}

struct ConfigReader<'a> {
    registry: &'a Registry,
    origin: Origin<'a>,
    problems: Vec<Problem>,
    warnings: Vec<String>,
    /// The part being parsed, used as the prefix of error messages.
    context: String,
}

impl<'a> ConfigReader<'a> {
    fn new(registry: &'a Registry, origin: Origin<'a>) -> Self {
        Self { registry, origin, problems: Vec::new(), warnings: Vec::new(), context: String::new() }
    }

    /// Records a mistake at the key in `line`.
    fn problem(&mut self, line: usize, what: impl std::fmt::Display) {
        self.report(Location::Key(line), what, "");
    }

    fn warn(&mut self, Entry { name, line, .. }: &Entry, text: &str) {
        let location = match self.origin {
            Origin::File(_) => format!(" (line {line})"),
            Origin::Api(_) => String::new(),
        };
        self.warnings.push(format!("{}: `{name}`{location}: {text}", self.context));
    }

    /// Returns a parsed value, or records its error at the key in `line`.
    fn or_report<T>(&mut self, parsed: Result<T, String>, line: usize) -> Option<T> {
        parsed.map_err(|problem| self.problem(line, problem)).ok()
    }

    fn report(&mut self, location: Location, what: impl std::fmt::Display, hint: &str) {
        let context = self.context.clone();
        let text = what.to_string();
        let hint = hint.to_owned();
        self.problems.push(Problem { context, location, text, hint });
    }

    fn report_repeated(&mut self, first: &Entry, second: &Entry, hint: &str) {
        let location = Location::Repeated(first.line, second.line);
        self.report(location, format_args!("`{}` is given twice", second.name), hint);
    }

    fn is_from_api(&self) -> bool {
        matches!(self.origin, Origin::Api(_))
    }

    fn binding(&mut self, item: &Tree) -> Option<Binding> {
        let before = self.problems.len();
        let Tree::Section(entries) = item else {
            self.report(Location::Binding, "not a valid binding: it needs `name`, `source` and `target`", "");
            return None;
        };
        let name = self.name(entries)?;
        self.context = format!("binding `{name}`");
        for names in [&["name"][..], &["properties"], &["source", "sources"], &["target", "targets"]] {
            self.reject_repeated(entries, names);
        }
        let line = line_of(entries, "name");
        let missing = |name: &str| Location::MissingBeside(line, name.to_owned());
        let own: Vec<Entry> =
            entries.iter().filter(|entry| !is_one_of(&entry.name, &STRUCTURAL_KEYS)).cloned().collect();
        let (own_raw, own) = self.values(&own, &missing, OWN_FIELDS, &[], &STRUCTURAL_KEYS);
        let properties = self.section(entries, "properties");
        let (properties_raw, properties) = self.values(&properties, &missing, PROPERTY_FIELDS, &[], &[]);
        let mut raw_settings = binding::RawSettings(vec![own_raw, properties_raw]);
        let sources = self.endpoints(entries, &endpoints::SOURCES, &mut raw_settings);
        let targets = self.endpoints(entries, &endpoints::TARGETS, &mut raw_settings);
        let (own, properties) = own.zip(properties)?;
        if let Some(entry) = find_entry(entries, binding::ON_UNCLEAR_ERROR.name)
            && own.text(binding::ON_UNCLEAR_ERROR.name) == "look_ahead"
        {
            self.warn(entry, "`look_ahead` is read as `wait`, which every binding does: remove the setting");
        }
        let concurrency = own.has("concurrency").then(|| own.count("concurrency"));
        let order = self.or_report(order(own.text("order")), line_of(entries, "order")).flatten();
        let on_error = sources.first().map(|end| on_error(own.text("on_error"), &end.kind));
        let on_error = on_error.and_then(|parsed| self.or_report(parsed, line_of(entries, "on_error")));
        if order == Some(Order::Strict) {
            self.check_strict_order(entries, concurrency, &targets);
        }
        let placement = self.placement(own.text("placement"), &sources, line_of(entries, "placement"));
        let transform = self.transform(own.text(transform::FIELD.name), entries);
        if self.problems.len() > before {
            return None;
        }
        let binding = Binding {
            dead_letter_queue: match own.text("dead_letter_queue") {
                "" => default_dead_letter_queue(&name),
                queue => queue.to_owned(),
            },
            has_own_dead_letter_queue: own.has("dead_letter_queue"),
            has_own_receive_limit: own.has("max_receive_count"),
            on_error: on_error.unwrap_or_default(),
            max_receive_count: u32::try_from(own.number("max_receive_count")).unwrap_or(1),
            name: name.into(),
            sources,
            targets,
            properties,
            order,
            concurrency,
            placement,
            transform,
            shared_readers: Vec::new(),
            raw_settings,
        };

        for problem in keep_offsets::problems(&binding) {
            self.problem(line_of(entries, "target"), problem);
        }
        (self.problems.len() == before).then_some(binding)
    }

    /// Reports the settings that contradict `order: strict`.
    fn check_strict_order(
        &mut self,
        entries: &[Entry],
        concurrency: Option<usize>,
        targets: &[BindingEndpoint<TargetType>],
    ) {
        if concurrency.is_some_and(|concurrency| concurrency > 1) {
            self.problem(
                line_of(entries, "concurrency"),
                "`order: strict` delivers one message at a time: remove `concurrency`, or order by `key:TAG`",
            );
        }

        if binding::has_narrow_waits(targets) {
            self.problem(
                line_of(entries, "order"),
                "with `order: strict`, every wait holds up all messages: set `retry_after: all`, or order by `key:TAG`",
            );
        }
    }

    fn name(&mut self, entries: &[Entry]) -> Option<String> {
        match find_entry(entries, "name").map(|entry| &entry.tree) {
            Some(Tree::Value(name)) if !name.trim().is_empty() => Some(name.trim().to_owned()),
            _ => {
                let line = entries.first().map_or(0, |entry| entry.line);
                self.problem(line, "binding must have name");
                None
            }
        }
    }

    fn transform(&mut self, code: &str, entries: &[Entry]) -> Option<Arc<Transform>> {
        let entry = find_entry(entries, transform::FIELD.name)?;
        let compiled = match &entry.tree {
            Tree::List(_) | Tree::Section(_) => Err("`transform` must be text: put the program in quotes".to_owned()),
            Tree::Null => return None,
            Tree::Value(written) if written.is_empty() => return None,
            // A reference to an empty file fails here, so that it cannot turn a filter off.
            Tree::Value(_) => Transform::compile(code).map_err(|mistake| format!("`transform` is invalid: {mistake}")),
        };
        self.or_report(compiled, entry.line).map(Arc::new)
    }

    fn placement(&mut self, text: &str, sources: &[BindingEndpoint<SourceType>], line: usize) -> Option<Placement> {
        let can_run_everywhere = binding::local_placement(sources).is_some() || binding::receives_requests(sources);
        if text == "every_node" && !sources.is_empty() && !can_run_everywhere {
            self.problem(
                line,
                "`placement: every_node` needs the source `http` or `storage.filesystem`, or commands or queries; \
                 with this source, the nodes would share one input: remove `placement`",
            );
        }
        (!text.is_empty()).then_some(if text == "every_node" { Placement::EveryNode } else { Placement::OneNode })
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
            self.report_repeated(first, second, hint);
        }
    }

    fn section(&mut self, entries: &[Entry], name: &str) -> Vec<Entry> {
        match find_entry(entries, name) {
            None => Vec::new(),
            Some(Entry { tree: Tree::Section(entries), .. }) => entries.clone(),
            Some(Entry { tree: Tree::Null, .. }) => Vec::new(),
            Some(Entry { line, .. }) => {
                self.problem(*line, format_args!("`{name}` must be a section"));
                Vec::new()
            }
        }
    }

    /// Validates the values of a section against fields. Also returns the raw strings. `missing` returns where a key
    /// that the section lacks belongs.
    fn values(
        &mut self,
        entries: &[Entry],
        missing: &dyn Fn(&str) -> Location,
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
                    self.report(Location::Key(*line), format_args!("unknown key `{name}`"), &near);
                } else if self.is_from_api() {
                    // It may hold a secret.
                    self.problem(*line, format_args!("`{name}` has no effect: remove it"));
                } else if !tree.text().is_empty() {
                    self.warn(entry, "it has no effect in this version");
                }
                continue;
            };
            if let Some((_, first)) = seen.iter().find(|(other, first)| *other == field.name && conflict(first, entry))
            {
                self.report_repeated(first, entry, "");
                continue;
            }
            seen.push((field.name, entry));
            match self.text(field, name, tree) {
                Ok(text) => {
                    // A warning may quote the value, and a caller of the API must not see a secret.
                    let is_secret = self.is_from_api() && secrets::is_referred_to(tree);
                    if !is_secret && let Some(warning) = misreading(field, &text) {
                        self.warn(entry, &warning);
                    }
                    texts.insert(name.to_ascii_lowercase(), text);
                }
                Err(problem) => {
                    self.problem(*line, problem);
                    is_valid = false;
                }
            }
        }
        if !is_valid {
            return (texts, None);
        }
        let values = Values::check(fields, texts.iter().map(|(name, text)| (name.as_str(), text.as_str())));
        let is_set = |field: &Field| texts.iter().any(|(name, text)| field.has_name(name) && !text.is_empty());
        let absent = all_fields().find(|field| field.required && !is_set(field)).map_or("", |field| field.name);
        let values = values.map_err(|failure| self.report(missing(absent), failure, "")).ok();
        (texts, values)
    }

    /// Returns a valid value as text, with its references resolved.
    fn text(&self, field: &Field, name: &str, tree: &Tree) -> Result<String, String> {
        let text = match self.origin {
            Origin::File(resolver) => resolver.resolve(field, tree).map_err(|error| error.to_string()),
            Origin::Api(secrets) => secrets.resolve(field, tree),
        };
        let text = text.map_err(|error| format!("`{name}` {error}"))?;
        if ACCESS_FIELDS.contains(&field.name) && text.trim().is_empty() && !tree.text().trim().is_empty() {
            return Err(format!(
                "`{name}` refers to a variable or file that is empty, which would turn this check off: give it a value, \
                 or remove `{name}`"
            ));
        }
        if !text.is_empty() {
            let field = if self.is_from_api() && secrets::is_referred_to(tree) { field.secret() } else { *field };
            crate::values::normalize(&field, &text).map_err(|failure| failure.to_string())?;
            field.require_unit(&text).map_err(|problem| {
                if field.secret {
                    format!("`{name}` needs a unit: s, m, h or d")
                } else {
                    format!("`{name}`: {problem}")
                }
            })?;
        }
        Ok(text)
    }
}

/// Returns a warning if a valid value is probably not read as it was meant.
fn misreading(field: &Field, text: &str) -> Option<String> {
    // The other system may have got its copy of a password from the same file, so the mark has to stay.
    if text.starts_with('\u{feff}') {
        return Some("it starts with a byte order mark, which counts as part of the value".to_owned());
    }

    if field.is_path { kubemq_schema::home::warn_if_unexpanded(text) } else { field.missing_unit(text) }
}

/// Returns whether two entries for one field cannot both apply. KubeMQ's files may set a field and also its alias, with
/// the same value or with one of them empty.
fn conflict(first: &Entry, second: &Entry) -> bool {
    let is_empty = |entry: &Entry| entry.tree.text().is_empty();
    first.name.eq_ignore_ascii_case(&second.name) || first.tree != second.tree && !is_empty(first) && !is_empty(second)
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
    let name = kind.about().name;
    let all = kind.on_error();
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
#[must_use]
pub fn default_dead_letter_queue(name: &str) -> String {
    let letter = |letter: char| if letter.is_alphanumeric() || "._-/".contains(letter) { letter } else { '-' };
    format!("{}.dead-letters", name.chars().map(letter).collect::<String>())
}

#[cfg(test)]
mod tests;
