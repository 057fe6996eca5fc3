//! The values of a binding from the API. Its definition is stored in the replicated log and in backups, and is shown to
//! operators, so it must not hold a secret. It refers to one as `secret:NAME`, which is a file in one directory. Other
//! references are rejected, because they could export any variable or file of the server.

use std::cell::{Cell, RefCell};
use std::path::Path;

use kubemq_schema::reference::{self, LITERAL_PREFIX};
use kubemq_schema::{Field, Kind, Tree, file};

use crate::{secret, transform};

/// The prefix of a reference to a secret.
const SECRET_PREFIX: &str = "secret:";
/// What to do instead of writing a secret into a definition.
const ADVICE: &str = "write `secret:NAME`, and put the value into the file NAME in `connectors.secretsDir`";

/// Resolves the values of one binding.
pub(super) struct Secrets<'a> {
    directory: Option<&'a Path>,
    /// Whether any value referred to a secret.
    pub(super) is_used: Cell<bool>,
    /// Whether a secret field has a URL with a path.
    pub(super) has_url_path: Cell<bool>,
    /// One sentence for each secret that could not be read. A placeholder stands in for its value.
    pub(super) missing: RefCell<Vec<String>>,
}

impl<'a> Secrets<'a> {
    pub(super) fn new(directory: Option<&'a Path>) -> Self {
        Self { directory, is_used: Cell::default(), has_url_path: Cell::default(), missing: RefCell::default() }
    }

    /// Returns a field's value as text, like [`kubemq_schema::Resolver::resolve`]. An error follows the field's name.
    pub(super) fn resolve(&self, field: &Field, tree: &Tree) -> Result<String, String> {
        let parts = match (tree, field.kind) {
            (Tree::Value(text), Kind::List) if !text.starts_with(LITERAL_PREFIX) => Some(Tree::from_list(text)),
            (Tree::Value(text), Kind::Map) => Tree::from_map(text.strip_prefix(LITERAL_PREFIX).unwrap_or(text)),
            _ => None,
        };

        parts.as_ref().unwrap_or(tree).flatten(|keys, text| {
            let field = if keys.iter().any(|key| secret::looks_secret(key)) { field.secret() } else { *field };
            self.text(&field, text)
        })
    }

    fn text(&self, field: &Field, text: &str) -> Result<String, String> {
        let is_program = field.name == transform::FIELD.name;
        if let Some(name) = text.strip_prefix(SECRET_PREFIX).filter(|_| !is_program) {
            return self.read(field, name.trim());
        }
        let literal = text.strip_prefix(LITERAL_PREFIX);
        if literal.is_none() && (reference::has_prefix(text) || reference::has_variable_for(field, text)) {
            return Err(format!("refers to a variable or a file, which only a bindings file may do: {ADVICE}"));
        }
        let text = literal.unwrap_or(text);
        // `{body:.body|@base64}` would pass for an address with a login.
        if is_program {
            return Ok(text.to_owned());
        }
        if text.split(',').any(|part| secret::has_credentials(part.trim())) || secret::has_credentials(text) {
            return Err(format!("is an address with a login or a token: {ADVICE}"));
        }
        // Many addresses are secret fields because they may hold a login. One that only names a server hides nothing.
        if field.secret && !text.is_empty() && !text.split(',').all(secret::is_server_only) {
            self.check_url_path(field, text, literal.is_some())?;
        }
        Ok(text.to_owned())
    }

    /// Accepts the value of a secret field if that is for a URL, and the path has no token or is declared to have none.
    fn check_url_path(&self, field: &Field, text: &str, is_literal: bool) -> Result<(), String> {
        let path = secret::url_path(text).filter(|_| field.name.contains("url"));
        let Some(path) = path.filter(|path| !secret::has_credentials(path)) else {
            return Err(format!("is secret, so its value cannot be stored in the cluster: {ADVICE}"));
        };
        if !is_literal && !secret::is_plain_path(path) {
            return Err(format!(
                "has a path or a query that may contain a token. If it has none, write `{LITERAL_PREFIX}` before the URL. \
                 Otherwise {ADVICE}"
            ));
        }

        self.has_url_path.set(true);
        Ok(())
    }

    fn read(&self, field: &Field, name: &str) -> Result<String, String> {
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_allowed) {
            return Err("has an invalid secret name: use letters, digits, `-`, `_` and `.`, but no `.` first".into());
        }
        if !matches!(field.kind, Kind::Text | Kind::Secret | Kind::List | Kind::Map) {
            return Err("is not text, so it cannot refer to a secret: write its value".into());
        }
        self.is_used.set(true);
        let cause = match self.directory.map(|directory| file::read_value(&directory.join(name))) {
            // An empty value would turn off the check that the secret is for.
            Some(Ok(value)) if value.trim().is_empty() => "its file in `connectors.secretsDir` is empty".to_owned(),
            Some(Ok(value)) => {
                secret::known::remember(&value);
                return Ok(value.trim_end_matches(['\n', '\r']).to_owned());
            }
            Some(Err(error)) => format!("its file in `connectors.secretsDir` cannot be read: {error}"),
            None => "set `connectors.secretsDir` to a directory with a file of that name".to_owned(),
        };
        self.missing.borrow_mut().push(format!("the secret `{name}` is missing: {cause}"));
        Ok(if matches!(field.kind, Kind::Map) { "{}" } else { secret::MASK }.to_owned())
    }
}

/// Returns whether a value may refer to a secret, in any of its parts.
pub(super) fn is_referred_to(tree: &Tree) -> bool {
    match tree {
        Tree::Null => false,
        Tree::Value(text) => text.contains(SECRET_PREFIX),
        Tree::List(items) => items.iter().any(is_referred_to),
        Tree::Section(entries) => entries.iter().any(|entry| is_referred_to(&entry.tree)),
    }
}
