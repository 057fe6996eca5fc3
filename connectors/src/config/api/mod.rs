//! Reads a binding that was defined through the management API. The definition is JSON in the shape of one item of a
//! bindings file, and errors point at its fields.
//!
//! Such a binding gets nothing from the server but the secrets that were put aside for it: no
//! variables, no files, and no other client's identity.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use serde_json::Value;

use super::problem::{Location, Problem};
use super::secrets::Secrets;
use super::{ConfigReader, Entry, Origin, Tree, is_one_of};
use crate::binding::bound_to_itself;
use crate::broker::LocalBroker;
use crate::engine::{EndpointProblem, Role, colliding_placeholder};
use crate::secret::known;
use crate::{Binding, KindInfo, Registry, check};

/// The max length of the name.
pub const MAX_NAME_BYTES: usize = 100;

/// The definition of a binding.
pub type Spec = BTreeMap<String, Value>;

/// A valid definition.
#[derive(Clone, Debug)]
pub struct ApiBinding {
    /// The binding. It must not be started while a secret is missing.
    pub binding: Binding,
    /// One sentence for each secret that this node cannot read.
    pub missing_secrets: Vec<String>,
    /// Whether it refers to any secret.
    pub has_secrets: bool,
    /// Whether a secret property has a URL with a path. The API accepts that only once every member does.
    pub has_url_path: bool,
    /// What is valid, but probably not what was meant.
    pub warnings: Vec<String>,
}

/// An invalid field of a definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidField {
    /// A JSON pointer into the definition.
    pub pointer: String,
    /// What is wrong.
    pub text: String,
}

/// Validates a definition, and reads its secrets from a directory.
///
/// # Errors
///
/// All invalid fields.
pub fn read(
    name: &str,
    spec: &Spec,
    registry: &Registry,
    secrets_directory: Option<&Path>,
) -> Result<ApiBinding, Vec<InvalidField>> {
    check_name(name, spec).map_err(|text| vec![InvalidField { pointer: "/name".to_owned(), text }])?;
    let mut pointers = Pointers::default();
    let name = ("name".to_owned(), Value::from(name));
    let others = spec.iter().filter(|(key, _)| **key != name.0);
    let tree = pointers.section("", [(&name.0, &name.1)].into_iter().chain(others));
    let secrets = Secrets::new(secrets_directory);
    let mut reader = ConfigReader::new(registry, Origin::Api(&secrets));
    let binding = reader.binding(&tree);
    let problems = reader.problems;
    let Some(binding) = binding else {
        return Err(problems.into_iter().map(|problem| pointers.locate(problem)).collect());
    };

    let warnings = [reader.warnings, check::warnings(&binding)].concat();
    Ok(ApiBinding {
        binding,
        missing_secrets: secrets.missing.take(),
        has_secrets: secrets.is_used.get(),
        has_url_path: secrets.has_url_path.get(),
        warnings,
    })
}

impl ApiBinding {
    /// Returns what would prevent the binding from running beside the others, as far as it shows without connecting to
    /// anything. `spec` is its definition.
    pub fn check(&self, spec: &Spec, others: &[&Binding], local_broker: &Arc<dyn LocalBroker>) -> Vec<InvalidField> {
        let mut problems = check::route_conflicts(&self.binding, others);
        // A driver would reject the placeholder of a missing secret.
        if self.missing_secrets.is_empty() {
            problems.extend(check::start_problems(&self.binding, local_broker));
        }
        let locate = |problem: EndpointProblem| InvalidField {
            pointer: endpoint_pointer(spec, &problem).unwrap_or_default(),
            text: known::hide(problem.text),
        };
        let general = bound_to_itself(&self.binding).or_else(|| colliding_placeholder(&self.binding));
        let general = general.map(|text| InvalidField { pointer: String::new(), text });
        problems.into_iter().map(locate).chain(general).collect()
    }
}

/// Returns why the API does not accept a kind, or one of its properties.
pub(super) fn restriction(about: &KindInfo, property: Option<&str>) -> Option<String> {
    let kind = about.name;
    match property {
        None if about.uses_server_files => {
            Some(format!("the kind `{kind}` accesses the server's files, so only a bindings file may use it"))
        }
        // In the other kinds, this is an id at the external system.
        Some(name) if kind.starts_with("kubemq.") && name.eq_ignore_ascii_case("client_id") => Some(
            "`client_id` would let the binding act as another client: remove it, and the binding acts as \
             `bindings-NAME`"
                .to_owned(),
        ),
        _ => None,
    }
}

fn check_name(name: &str, spec: &Spec) -> Result<(), String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if !starts_well || name.len() > MAX_NAME_BYTES || !name.chars().all(is_allowed) {
        return Err(format!(
            "the name must start with a letter or digit, and consist of at most {MAX_NAME_BYTES} letters, digits, `-`, \
             `_` and `.`"
        ));
    }
    match spec.get("name") {
        Some(other) if other != name => Err(format!("`name` must be `{name}`, as in the path, or be left out")),
        _ => Ok(()),
    }
}

/// Returns the pointer to an endpoint's properties, or to the first of them that the problem quotes.
fn endpoint_pointer(spec: &Spec, problem: &EndpointProblem) -> Option<String> {
    let names = if problem.role == Role::Source { ["source", "sources"] } else { ["target", "targets"] };
    let (key, end) = spec.iter().find(|(key, _)| is_one_of(key, &names))?;
    let find = |name: &str| end.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    let (pointer, properties) = match (find("connections"), find("properties")) {
        (Some((list, items)), _) => (format!("/{key}/{list}/{}", problem.index), items.get(problem.index)?),
        (None, Some((section, properties))) => (format!("/{key}/{section}"), properties),
        (None, None) => return Some(format!("/{key}")),
    };
    let mut quoted = problem.text.split('`').skip(1).step_by(2).filter_map(|quote| quote.split(':').next());
    let property = quoted.find(|name| properties.get(name).is_some());
    Some(property.map_or_else(|| pointer.clone(), |name| format!("{pointer}/{name}")))
}

/// Converts JSON to a tree in which the line of a key is the index of its JSON pointer.
#[derive(Default)]
struct Pointers(Vec<String>);

impl Pointers {
    fn section<'a>(&mut self, pointer: &str, pairs: impl Iterator<Item = (&'a String, &'a Value)>) -> Tree {
        let entry = |(name, value): (&String, &Value)| {
            let pointer = format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"));
            let line = self.0.len();
            self.0.push(pointer.clone());
            Entry { name: name.clone(), line, tree: self.tree(&pointer, value) }
        };
        Tree::Section(pairs.map(entry).collect())
    }

    fn tree(&mut self, pointer: &str, value: &Value) -> Tree {
        match value {
            Value::Null => Tree::Null,
            Value::String(text) => Tree::Value(text.clone()),
            Value::Bool(_) | Value::Number(_) => Tree::Value(value.to_string()),
            Value::Array(items) => Tree::List(
                items.iter().enumerate().map(|(index, item)| self.tree(&format!("{pointer}/{index}"), item)).collect(),
            ),
            Value::Object(pairs) => self.section(pointer, pairs.iter()),
        }
    }

    fn locate(&self, Problem { location, text, hint, .. }: Problem) -> InvalidField {
        let of = |line: usize| self.0.get(line).map_or("", String::as_str);
        let pointer = match location {
            Location::Binding => String::new(),
            Location::Key(line) | Location::Repeated(_, line) => of(line).to_owned(),
            Location::MissingBeside(line, name) => {
                format!("{}/{name}", of(line).rsplit_once('/').map_or("", |(parent, _)| parent))
            }
            Location::MissingBelow(line, path) => format!("{}/{path}", of(line)),
        };
        InvalidField { pointer, text: known::hide(text + &hint) }
    }
}

#[cfg(test)]
mod tests;
