//! References to environment variables and files, which keep secrets out of configuration files.
//!
//! | Written | Value |
//! |---|---|
//! | `env:NAME` | The variable |
//! | `file:PATH` | The contents of the file, without final line breaks |
//! | `a${NAME}b` | The text, with each variable inserted |
//! | `literal:TEXT` | The text exactly as written |
//!
//! What a reference yields is not searched for further references.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::{Field, Kind, RepeatedKey, Tree, file, home};

/// The prefix that turns off all references in a value.
pub const LITERAL_PREFIX: &str = "literal:";

/// A reference that cannot be resolved. The message is meant to follow the setting's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceError {
    /// The variable does not exist.
    #[error(
        "refers to the environment variable {0}, which is not set; set it, or start the value with \
         `{LITERAL_PREFIX}` if the text is meant literally"
    )]
    Unset(String),
    /// The file cannot be read.
    #[error("cannot be read from the file {}: {reason}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The value is shell syntax that is not supported, such as `${NAME:-default}`.
    #[error(
        "looks like a variable but is not of the form ${{NAME}}; start the value with `{LITERAL_PREFIX}` if the text \
         is meant literally"
    )]
    Malformed,
    /// A section has the same key twice.
    #[error(transparent)]
    Repeated(#[from] RepeatedKey),
}

/// Resolves the references in the values of one file.
#[derive(Clone, Default)]
pub struct Resolver {
    environment: BTreeMap<String, String>,
    /// The base directory for relative paths.
    directory: PathBuf,
    files_read: RefCell<Vec<PathBuf>>,
}

impl Resolver {
    /// Creates a resolver with the process's variables and the base directory for relative paths.
    #[must_use]
    pub fn new(environment: BTreeMap<String, String>, directory: PathBuf) -> Self {
        Self { environment, directory, files_read: RefCell::default() }
    }

    /// Returns the files that values were read from.
    #[must_use]
    pub fn files_read(&self) -> Vec<PathBuf> {
        self.files_read.borrow().clone()
    }

    /// Returns a field's value as text, with all references resolved. A list becomes comma-separated, and a section
    /// becomes JSON.
    ///
    /// # Errors
    ///
    /// The first reference that cannot be resolved.
    pub fn resolve(&self, field: &Field, tree: &Tree) -> Result<String, ReferenceError> {
        // Lists and maps that are written as one string may have a reference in any of their parts.
        let parts = match (tree, field.kind) {
            (Tree::Value(text), Kind::List) if text.split(',').skip(1).any(|item| has_prefix(item.trim())) => {
                Some(Tree::from_list(text))
            }
            (Tree::Value(text), Kind::Map) if field.secret => Tree::from_map(text),
            _ => None,
        };

        let text = parts.as_ref().unwrap_or(tree).flatten(|_, text| self.text(field, text))?;
        let is_expanded = field.is_path && !tree.text().starts_with(LITERAL_PREFIX);
        Ok(if is_expanded { self.expand_home(field, &text) } else { text })
    }

    /// Replaces the leading `~` of a field's path, or of each one in a list.
    #[must_use]
    pub fn expand_home(&self, field: &Field, text: &str) -> String {
        let expand = |path: &str| self.in_home(path).display().to_string();

        if matches!(field.kind, Kind::List) && text.contains('~') {
            return text.split(',').map(str::trim).map(expand).collect::<Vec<_>>().join(",");
        }
        expand(text)
    }

    fn in_home(&self, path: &str) -> PathBuf {
        home::expand_to(Path::new(path), self.environment.get("HOME").map(String::as_str))
    }

    fn text(&self, field: &Field, text: &str) -> Result<String, ReferenceError> {
        if let Some(literal) = text.strip_prefix(LITERAL_PREFIX) {
            return Ok(literal.to_owned());
        }
        if let Some(name) = text.strip_prefix("env:") {
            return self.variable(name.trim()).map(str::to_owned);
        }
        if let Some(path) = text.strip_prefix("file:") {
            let as_written = self.directory.join(path.trim());
            let path = if as_written.exists() { as_written } else { self.directory.join(self.in_home(path.trim())) };
            self.files_read.borrow_mut().push(path.clone());
            let contents = file::read_value(&path)
                .map_err(|reason| ReferenceError::Unreadable { path, reason: reason.to_string() })?;
            // Editors and `echo` end a file with a line break, which is never part of a password.
            return Ok(contents.trim_end_matches(['\n', '\r']).to_owned());
        }
        let (mut resolved, mut rest) = (String::new(), text);
        // In a template, `${body}` is a dollar sign and a placeholder. Placeholders are in lower case.
        while let Some((before, name, after)) = next_variable(rest, field.secret) {
            resolved.extend([before, self.variable(name)?]);
            rest = after;
        }
        if field.secret && rest.len() == text.len() && text.starts_with("${") && text.ends_with('}') {
            return Err(ReferenceError::Malformed);
        }
        Ok(resolved + rest)
    }

    fn variable(&self, name: &str) -> Result<&str, ReferenceError> {
        self.environment.get(name).map(String::as_str).ok_or_else(|| ReferenceError::Unset(name.to_owned()))
    }
}

/// Returns whether the text starts with `env:`, `file:` or `literal:`.
#[must_use]
pub fn has_prefix(text: &str) -> bool {
    ["env:", "file:", LITERAL_PREFIX].iter().any(|prefix| text.starts_with(prefix))
}

/// Returns whether the text contains `${NAME}`.
#[must_use]
pub fn has_variable(text: &str) -> bool {
    next_variable(text, true).is_some()
}

/// Returns whether the text contains a `${NAME}` that would be resolved in this field.
#[must_use]
pub fn has_variable_for(field: &Field, text: &str) -> bool {
    next_variable(text, field.secret).is_some()
}

/// Splits the text at its first `${NAME}` into what precedes it, the name, and what follows it.
fn next_variable(text: &str, allows_lower_case: bool) -> Option<(&str, &str, &str)> {
    let is_allowed = |letter: char| {
        letter == '_' || letter.is_ascii_alphanumeric() && (allows_lower_case || !letter.is_ascii_lowercase())
    };
    text.match_indices("${").find_map(|(at, opening)| {
        let rest = &text[at + opening.len()..];
        let (name, rest) = rest.split_at(rest.find(|letter| !is_allowed(letter))?);
        let is_name = name.starts_with(|first: char| !first.is_ascii_digit());
        rest.strip_prefix('}').filter(|_| is_name).map(|after| (&text[..at], name, after))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: Field = Field::text("password", "").secret();

    fn resolve(field: &Field, text: &str) -> Result<String, ReferenceError> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("key"), "\u{feff}from a file\r\n").unwrap();
        let environment = [("A", "1"), ("b_2", "2"), ("AGAIN", "${A}"), ("QUOTE", "\"")];
        let environment = environment.map(|(name, text)| (name.to_owned(), text.to_owned()));
        Resolver::new(environment.into(), directory.path().to_owned()).resolve(field, &Tree::Value(text.to_owned()))
    }

    #[test]
    fn references_are_resolved_and_other_text_is_kept() {
        let rows = [
            ("${A}", "1"),
            ("redis://:${A}@${b_2}/0", "redis://:1@2/0"),
            ("env:A", "1"),
            ("file:key", "from a file"),
            ("${AGAIN}", "${A}"),
            ("literal:${A}", "${A}"),
            ("literal:env:A", "env:A"),
            ("literal:literal:x", "literal:x"),
            ("pa$$word${", "pa$$word${"),
            ("a${1}${é}${}b", "a${1}${é}${}b"),
            ("$A", "$A"),
        ];
        for (text, expected) in rows {
            assert_eq!(resolve(&SECRET, text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn an_unresolved_reference_is_never_taken_as_the_secret() {
        for text in ["${UNSET}", "x${UNSET}", "env:UNSET"] {
            assert_eq!(resolve(&SECRET, text), Err(ReferenceError::Unset("UNSET".to_owned())), "{text}");
        }
        for text in ["${A:-default}", "${ A }", "${{ secrets.A }}"] {
            assert_eq!(resolve(&SECRET, text), Err(ReferenceError::Malformed), "{text}");
        }
        assert!(matches!(resolve(&SECRET, "file:none"), Err(ReferenceError::Unreadable { .. })));
    }

    #[test]
    fn placeholders_of_templates_are_not_variables() {
        let template = Field::text("body", "");
        assert_eq!(
            resolve(&template, "${A} costs ${body} ${body.price}").as_deref(),
            Ok("1 costs ${body} ${body.price}")
        );
    }

    #[test]
    fn each_part_of_a_list_or_map_may_be_a_reference() {
        assert_eq!(resolve(&Field::list("keys", "").secret(), "k, env:A,${b_2}").as_deref(), Ok("k,1,2"));
        let headers = Field::map("headers", "").secret();
        assert_eq!(resolve(&headers, r#"{"a": "env:A", "b": "x ${QUOTE}"}"#).as_deref(), Ok(r#"{"a":"1","b":"x \""}"#));
    }
}
