//! A top-level list of the configuration file, such as `channels`, whose items are checked one by one.

use std::path::PathBuf;

use kubemq_gateway::Gateway;
use kubemq_schema::{Entry, Resolver, Tree};
use serde_json::{Map, Value as Json};

use super::InvalidConfig;
use super::key::{self, Key, Value};
use super::load::{self, Origin, Problem, RawConfig, Sources};
use super::reload::Reloader;
use super::watched::WatchedFiles;

/// What a [`FileList`] holds.
pub trait ListItem: Clone + PartialEq + Send + Sync + 'static {
    /// Returns the list's key, whose kind is [`Sections`](key::Kind::Sections).
    fn key() -> &'static Key;

    /// Checks one item. Its references are resolved, and every scalar is a string, or null where a key has no value.
    ///
    /// # Errors
    ///
    /// The key that is wrong, such as `cron` or `message.tags`, and what is allowed.
    fn parse(fields: Map<String, Json>) -> Result<Self, (String, String)>;

    /// Checks the items as a whole, for example for duplicates.
    ///
    /// # Errors
    ///
    /// The index of the first item that is wrong, and what to do about it.
    fn check_all(items: &[Self]) -> Result<(), (usize, String)>;
}

/// The items of one top-level list in the configuration file. Debug output shows only the number of items, because the
/// environment contains secrets.
#[derive(Clone)]
pub struct FileList<T> {
    /// The items, in the order of the file.
    pub items: Vec<T>,
    sources: Sources,
    /// The configuration file, and the files that values refer to.
    files: WatchedFiles,
}

impl<T> Default for FileList<T> {
    fn default() -> Self {
        Self { items: Vec::new(), sources: Sources::default(), files: WatchedFiles::default() }
    }
}

impl<T> std::fmt::Debug for FileList<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileList({})", self.items.len())
    }
}

impl<T: ListItem> FileList<T> {
    /// Reads the list from `raw`, which was loaded from `sources`.
    pub(super) fn read(sources: &Sources, raw: &RawConfig) -> Result<Self, InvalidConfig> {
        // Keep to this file. If it were searched for again, its removal would look like an empty list.
        let file = raw.file.as_ref().map(PathBuf::from).filter(|path| path.is_file());
        let items = parse_list(raw)?;
        let mut files = WatchedFiles::default();
        if let Some(file) = &file {
            files.add(raw.resolver.files_read().into_iter().chain([file.clone()]));
        }
        Ok(Self { items, sources: Sources { file, ..sources.clone() }, files })
    }

    /// Starts a task that calls `apply` with the items after each valid change. It does not pass the current ones.
    pub(crate) fn watch(self, gateway: &Gateway, apply: impl Fn(Vec<T>) + Send + 'static) {
        let Self { items, sources, files } = self;
        let load = move |files: &mut WatchedFiles| {
            *files = WatchedFiles::default();
            files.add(sources.file.clone());
            let raw = load::load(&sources);
            // An unknown key may be the list's own, misspelled, which must not remove all items.
            if !raw.problems.is_empty() {
                return Err(InvalidConfig { problems: raw.problems });
            }
            let items = parse_list(&raw);
            files.add(raw.resolver.files_read());
            items
        };
        Reloader { name: T::key().name, items, files, error: None, load }.start(gateway, apply);
    }
}

fn parse_list<T: ListItem>(raw: &RawConfig) -> Result<Vec<T>, InvalidConfig> {
    let Some(given) = raw.values.get(T::key().name) else { return Ok(Vec::new()) };
    let list = T::key().name;
    let origin = &given.origin;
    let resolver = &raw.resolver;
    let problem = |index: usize, FieldError { key, line, text }| {
        let dot = if key.is_empty() { "" } else { "." };
        let line = line.filter(|_| matches!(origin, Origin::File(_))).map(|line| format!(" (line {line})"));
        Problem { location: format!("`{list}[{index}]{dot}{key}` ({origin})"), text: text + &line.unwrap_or_default() }
    };
    let sections = match key::read(T::key(), &given.tree, resolver) {
        Ok(Value::Sections(sections)) => sections,
        Ok(_) => Vec::new(),
        Err(text) => {
            return Err(InvalidConfig { problems: vec![Problem { location: format!("`{list}` ({origin})"), text }] });
        }
    };
    let mut items = Vec::new();
    let mut problems = Vec::new();
    for (index, section) in sections.iter().enumerate() {
        let parsed = to_object(section.entries(), resolver).and_then(|fields| {
            T::parse(fields).map_err(|(key, text)| FieldError { line: line_of(section, &key), key, text })
        });
        match parsed {
            Ok(item) => items.push(item),
            Err(error) => problems.push(problem(index, error)),
        }
    }
    if problems.is_empty()
        && let Err((index, text)) = T::check_all(&items)
    {
        let line = sections.get(index).and_then(|section| line_of(section, ""));
        problems.push(problem(index, FieldError { key: String::new(), line, text }));
    }
    if problems.is_empty() { Ok(items) } else { Err(InvalidConfig { problems }) }
}

/// What is wrong with a key of an item, or with the whole item if `key` is empty.
struct FieldError {
    key: String,
    line: Option<usize>,
    text: String,
}

/// Returns the line of a dotted key in a section, or of the section's start if the key is missing.
fn line_of(section: &Tree, key: &str) -> Option<usize> {
    fn find(entries: &[Entry], key: &str) -> Option<usize> {
        entries.iter().find_map(|entry| match key.strip_prefix(&entry.name.to_lowercase())? {
            "" => Some(entry.line),
            rest => Some(find(entry.tree.entries(), rest.strip_prefix('.')?).unwrap_or(entry.line)),
        })
    }
    find(section.entries(), &key.to_lowercase()).or_else(|| section.entries().first().map(|entry| entry.line))
}

fn to_object(entries: &[Entry], resolver: &Resolver) -> Result<Map<String, Json>, FieldError> {
    let mut fields = Map::new();
    for Entry { name, line, tree } in entries {
        let error = |text: &str| FieldError { key: name.clone(), line: Some(*line), text: text.to_owned() };
        let value = to_json(tree, resolver).map_err(|inner| match inner.line {
            Some(_) => FieldError { key: format!("{name}.{}", inner.key), ..inner },
            None => error(&inner.text),
        })?;
        if fields.insert(name.clone(), value).is_some() {
            return Err(error("is given twice"));
        }
    }
    Ok(fields)
}

/// An error in the value itself has neither a key nor a line.
fn to_json(tree: &Tree, resolver: &Resolver) -> Result<Json, FieldError> {
    let error = |text: String| FieldError { key: String::new(), line: None, text };
    match tree {
        Tree::Null => Ok(Json::Null),
        Tree::Value(_) => {
            resolver.resolve(&Key::text("", ""), tree).map(Json::String).map_err(|cause| error(cause.to_string()))
        }
        Tree::List(items) => items.iter().map(|item| to_json(item, resolver)).collect(),
        Tree::Section(entries) => to_object(entries, resolver).map(Json::Object),
    }
}
