//! Reads a definitions file, and finds the line of each error.
//!
//! Only a password may refer to a variable or a file. Every other value is sent as written, so that an export can be
//! applied as it is.

use std::path::Path;

use kubemq_api::{Definition, DefinitionSet, DefinitionType, FieldError};
use kubemq_bindings::text::to_json;
use kubemq_cli::output::{self, Failure, units};
use kubemq_management::schedules::Schedule;
use kubemq_policy::rules::Rule;
use kubemq_schema::spelling::did_you_mean;
use kubemq_schema::{Entry, Field, Resolver, Tree, file, reference};
use serde_json::{Map, Value, json};

use crate::commands::bindings::define::read_text;
use crate::config::list::ListItem;
use crate::config::{process_environment, unquoted};

/// The key that limits a file to one team.
pub(super) const PREFIX_KEY: &str = "prefix";
const PASSWORD: Field = Field::text("password", "").secret();

/// Returns the key of the list of one type.
pub(super) fn list_key(kind: DefinitionType) -> String {
    format!("{}s", kind.name())
}

/// The definitions in a file.
pub(super) struct File {
    /// What errors call it.
    pub(super) name: String,
    prefix: Option<String>,
    items: Vec<Item>,
}

struct Item {
    definition: Definition,
    tree: Tree,
}

/// What is wrong in one line.
struct Mistake {
    line: usize,
    text: String,
}

/// The dotted key of an item that is wrong, and why.
type InvalidKey = (String, String);

impl File {
    /// Reads a file. `prefix` is that of the command line, which must not contradict the file's own.
    pub(super) fn read(path: &Path, prefix: Option<&str>) -> Result<Self, Failure> {
        let name = if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() };
        let unreadable = |text: String| Failure::Failed(format!("{name}: {text}"));
        let text = read_text(path).map_err(unreadable)?;
        let tree = file::parse(&text, path).map_err(|error| unreadable(error.to_string()))?;
        output::warn_of(unquoted::warnings(&name, &text));

        let resolver = Resolver::new(process_environment(), path.parent().unwrap_or(Path::new("")).to_owned());
        let mut file = Self { name, prefix: prefix.map(str::to_owned), items: Vec::new() };
        let mut mistakes = Vec::new();

        for (index, entry) in tree.entries().iter().enumerate() {
            let is_repeated = tree.entries()[..index].iter().any(|it| it.name.eq_ignore_ascii_case(&entry.name));
            let kind = DefinitionType::ALL.into_iter().find(|kind| list_key(*kind).eq_ignore_ascii_case(&entry.name));

            match kind {
                _ if is_repeated => mistakes.push(Mistake::at(entry, "is given twice")),
                Some(kind) => mistakes.extend(file.add_list(kind, entry, &resolver)),
                None if entry.name.eq_ignore_ascii_case(PREFIX_KEY) => mistakes.extend(file.set_prefix(entry).err()),
                None if entry.name.starts_with("x-") || entry.name.starts_with('.') => {}
                None => mistakes.push(unknown_key(entry)),
            }
        }

        if mistakes.is_empty() { Ok(file) } else { Err(file.failure(mistakes)) }
    }

    fn set_prefix(&mut self, entry: &Entry) -> Result<(), Mistake> {
        let Tree::Value(own) = &entry.tree else { return Err(Mistake::at(entry, "must be text, such as shop.")) };
        let segments = |prefix: &str| prefix.trim_end_matches(['.', '>']).to_owned();

        match self.prefix.replace(own.clone()) {
            Some(given) if segments(&given) != segments(own) => {
                Err(Mistake::at(entry, &format!("is {own}, but the command has --prefix {given}")))
            }
            _ => Ok(()),
        }
    }

    fn add_list(&mut self, kind: DefinitionType, list: &Entry, resolver: &Resolver) -> Vec<Mistake> {
        let trees = match &list.tree {
            Tree::Null => return Vec::new(),
            Tree::List(trees) if trees.iter().all(|tree| !tree.entries().is_empty()) => trees,
            _ => return vec![Mistake::at(list, "must be a list whose items start with `- ` and have keys")],
        };

        let mut mistakes = Vec::new();
        for tree in trees {
            match parse_item(kind, tree, resolver) {
                Ok(definition) => self.items.push(Item { definition, tree: tree.clone() }),
                Err((key, problem)) => {
                    mistakes.push(Mistake::in_item(kind, tree, &Vec::from_iter(key.split('.')), &problem))
                }
            }
        }
        mistakes
    }

    /// Returns the request that applies the file.
    pub(super) fn request(&self, prune: bool) -> DefinitionSet {
        let items = self.items.iter().map(|item| item.definition.clone()).collect();
        DefinitionSet { items, prefix: self.prefix.clone(), prune, plan: None }
    }

    /// Returns the failure for the fields that the broker has rejected.
    pub(super) fn locate(&self, errors: &[FieldError]) -> Failure {
        let mut mistakes = Vec::new();
        for FieldError { pointer, detail } in errors {
            let keys: Vec<String> = pointer.split('/').map(|key| key.replace("~1", "/").replace("~0", "~")).collect();
            let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
            let item = keys.get(2).and_then(|index| self.items.get(index.parse::<usize>().ok()?));

            let Some(Item { definition, tree }) = item else {
                return Failure::Failed(format!("{}: {detail}", pointer.trim_start_matches('/')));
            };
            let keys = match &keys[3..] {
                ["name"] => &[],
                ["spec", keys @ ..] | keys => keys,
            };
            mistakes.push(Mistake::in_item(definition.kind, tree, keys, detail));
        }
        self.failure(mistakes)
    }

    fn failure(&self, mut mistakes: Vec<Mistake>) -> Failure {
        mistakes.sort_by_key(|mistake| mistake.line);

        let count = units::count(mistakes.len() as u64, "error");
        let lines: String = mistakes.iter().map(|it| format!("\n  line {}: {}", it.line, it.text)).collect();
        Failure::Failed(format!("{} has {count}, so nothing was changed:{lines}", self.name))
    }
}

impl Mistake {
    fn at(entry: &Entry, problem: &str) -> Self {
        Self { line: entry.line, text: format!("`{}` {problem}", entry.name) }
    }

    /// `keys` lead to the value that is wrong. The line is that of the last one that the item has.
    fn in_item(kind: DefinitionType, item: &Tree, keys: &[&str], problem: &str) -> Self {
        let first_line = |tree: &Tree| tree.entries().first().map(|entry| entry.line);
        let mut line = first_line(item).unwrap_or(1);
        let mut tree = item;
        for key in keys {
            if let Some(entry) = find(tree, key) {
                line = entry.line;
                tree = &entry.tree;
            } else if let Tree::List(items) = tree
                && let Some(inner) = key.parse().ok().and_then(|index: usize| items.get(index))
            {
                line = first_line(inner).unwrap_or(line);
                tree = inner;
            } else {
                break;
            }
        }

        let name = find(item, "name").or_else(|| find(item, "pattern")).map(|entry| format!(" {}", entry.tree.text()));
        let path = Some(keys.join(".")).filter(|path| !path.is_empty()).map(|path| format!(", `{path}`"));
        Self {
            line,
            text: format!("{}{}{}: {problem}", kind.name(), name.unwrap_or_default(), path.unwrap_or_default()),
        }
    }
}

fn find<'a>(section: &'a Tree, key: &str) -> Option<&'a Entry> {
    section.entries().iter().find(|entry| entry.name.eq_ignore_ascii_case(key))
}

/// An unknown key may be a misspelled list, whose definitions pruning would delete.
fn unknown_key(entry: &Entry) -> Mistake {
    let lists = DefinitionType::ALL.map(list_key);
    let hint = match entry.name.as_str() {
        "channels" => ", did you mean `rules`?".to_owned(),
        name => did_you_mean(name, lists.iter().map(String::as_str)),
    };
    Mistake::at(
        entry,
        &format!("is not a key of a definitions file{hint} (allowed: {PREFIX_KEY}, {})", lists.join(", ")),
    )
}

fn parse_item(kind: DefinitionType, tree: &Tree, resolver: &Resolver) -> Result<Definition, InvalidKey> {
    let mut fields = match to_json(tree).map_err(|problem| (String::new(), problem.to_string()))? {
        Value::Object(fields) => fields,
        _ => Map::new(),
    };
    let mut password = None;

    let name = match kind {
        DefinitionType::Rule => {
            let rule = Rule::parse(fields)?;
            fields = rule.spec().clone();
            format!("{}/{}", rule.kind().name(), rule.pattern())
        }
        DefinitionType::Schedule => {
            let schedule = Schedule::parse(fields)?;
            fields = json!(schedule.spec()).as_object().cloned().unwrap_or_default();
            fields.retain(|_, value| !value.is_null());
            schedule.name().to_owned()
        }
        DefinitionType::Binding | DefinitionType::Quota => take_name(&mut fields)?,
        DefinitionType::Group | DefinitionType::User => {
            let name = take_name(&mut fields)?;
            password =
                fields.remove(PASSWORD.name).map(|value| resolve_password(&name, value, resolver)).transpose()?;
            fields.retain(|key, value| !value.is_null() || !matches!(key.as_str(), "groups" | "grants"));
            name
        }
    };
    Ok(Definition { kind, name, spec: fields.into_iter().collect(), password })
}

fn take_name(fields: &mut Map<String, Value>) -> Result<String, InvalidKey> {
    match fields.remove("name") {
        Some(Value::String(name)) => Ok(name),
        _ => Err(("name".to_owned(), "is required, and must be text".to_owned())),
    }
}

fn resolve_password(user: &str, value: Value, resolver: &Resolver) -> Result<String, InvalidKey> {
    let invalid = |problem: String| (PASSWORD.name.to_owned(), problem);
    let Value::String(text) = value else {
        return Err(invalid("must be a reference, such as env:NAME or file:PATH".to_owned()));
    };

    if !text.starts_with("env:") && !text.starts_with("file:") && !reference::has_variable(&text) {
        output::note(format_args!("warning: the password of {user} is in the file: write env:NAME or file:PATH"));
    }
    resolver.resolve(&PASSWORD, &Tree::Value(text)).map_err(|error| invalid(error.to_string()))
}
