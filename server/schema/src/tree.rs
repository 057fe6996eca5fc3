//! The contents of a configuration file: sections, lists and values, with the line of each key.

use std::collections::{BTreeMap, BTreeSet};

/// The contents of a file, or the value of one of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tree {
    /// Keys, in file order. A key may appear more than once.
    Section(Vec<Entry>),
    /// Items, in file order.
    List(Vec<Tree>),
    /// A scalar, exactly as written.
    Value(String),
    /// A key without a value.
    Null,
}

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key as written.
    pub name: String,
    /// The line on which the key is written, starting at 1.
    pub line: usize,
    /// The value.
    pub tree: Tree,
}

/// A section has the same key twice. The message is meant to follow the setting's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("has the key `{name}` twice, in lines {first} and {second}")]
pub struct RepeatedKey {
    name: String,
    first: usize,
    second: usize,
}

impl From<RepeatedKey> for String {
    fn from(error: RepeatedKey) -> Self {
        error.to_string()
    }
}

impl Tree {
    /// Parses a comma-separated list.
    #[must_use]
    pub fn from_list(text: &str) -> Self {
        Self::List(text.split(',').map(|item| Self::Value(item.trim().to_owned())).collect())
    }

    /// Parses a JSON object of strings into a section.
    #[must_use]
    pub fn from_map(text: &str) -> Option<Self> {
        let pairs: BTreeMap<String, String> = serde_json::from_str(text).ok()?;
        let entry = |(name, text)| Entry { name, line: 0, tree: Self::Value(text) };
        Some(Self::Section(pairs.into_iter().map(entry).collect()))
    }

    /// Returns the value as text, with each scalar replaced by what `resolve` returns for the keys that lead to it and
    /// its text. A list becomes comma-separated, and a section becomes JSON.
    ///
    /// # Errors
    ///
    /// The first error of `resolve`, or the first key that a section has twice.
    pub fn flatten<E: From<RepeatedKey>>(
        &self,
        resolve: impl Fn(&[&str], &str) -> Result<String, E>,
    ) -> Result<String, E> {
        self.flatten_below(&[], &resolve)
    }

    fn flatten_below<E: From<RepeatedKey>>(
        &self,
        keys: &[&str],
        resolve: &impl Fn(&[&str], &str) -> Result<String, E>,
    ) -> Result<String, E> {
        match self {
            Self::Null => Ok(String::new()),
            Self::Value(text) => resolve(keys, text),
            Self::List(items) => {
                let texts: Result<Vec<_>, E> = items.iter().map(|item| item.flatten_below(keys, resolve)).collect();
                Ok(texts?.join(","))
            }
            Self::Section(entries) => {
                let mut pairs = serde_json::Map::new();
                let mut lines = BTreeMap::new();

                for Entry { name, line, tree } in entries {
                    if let Some(first) = lines.insert(name, *line) {
                        return Err(RepeatedKey { name: name.clone(), first, second: *line }.into());
                    }
                    let keys = [keys, &[name.as_str()]].concat();
                    pairs.insert(name.clone(), tree.flatten_below(&keys, resolve)?.into());
                }

                Ok(serde_json::Value::Object(pairs).to_string())
            }
        }
    }

    /// Returns the value as a single string. List items are joined with commas.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Value(text) => text.clone(),
            Self::List(items) => items.iter().map(Self::text).collect::<Vec<_>>().join(","),
            Self::Section(_) => "{…}".to_owned(),
            Self::Null => String::new(),
        }
    }

    /// Returns the keys of a section, or none for any other value.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        if let Self::Section(entries) = self { entries } else { &[] }
    }

    /// Returns whether a top-level key of this file is there to hold YAML anchors: its name starts with `x-` or a dot,
    /// as in Compose and GitLab files, or another key has an alias of its contents.
    #[must_use]
    pub fn holds_anchors(&self, holder: &Entry) -> bool {
        let others = self.entries().iter().filter(|other| !std::ptr::eq(*other, holder));
        // An alias is a copy that keeps the line numbers of its anchor.
        let mut lines = BTreeSet::new();
        holder.tree.visit(&mut |entry| _ = lines.insert((entry.line, entry.name.as_str())));
        let mut is_copied = false;
        for other in others.filter(|other| other.line > holder.line) {
            other.tree.visit(&mut |entry| {
                is_copied |= entry.line < other.line && lines.contains(&(entry.line, entry.name.as_str()));
            });
        }
        is_copied || holder.name.starts_with("x-") || holder.name.starts_with('.')
    }

    /// Calls `each` for every key at any depth.
    fn visit<'a>(&'a self, each: &mut impl FnMut(&'a Entry)) {
        match self {
            Self::Section(entries) => entries.iter().for_each(|entry| {
                each(entry);
                entry.tree.visit(each);
            }),
            Self::List(items) => items.iter().for_each(|item| item.visit(each)),
            Self::Value(_) | Self::Null => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn section(pairs: Vec<(&str, Tree)>) -> Tree {
        let entry = |((name, tree), line): ((&str, Tree), usize)| Entry { name: name.to_owned(), line, tree };
        Tree::Section(pairs.into_iter().zip(1..).map(entry).collect())
    }

    fn flatten(tree: &Tree) -> Result<String, String> {
        tree.flatten(|keys, text| Ok(format!("{}={text}", keys.join("."))))
    }

    #[test]
    fn each_scalar_is_resolved_with_the_keys_that_lead_to_it() {
        let map = Tree::from_map(r#"{"c": "3"}"#).unwrap();
        let tree = section(vec![("a", Tree::from_list("1, 2")), ("b", map), ("d", Tree::Null)]);

        assert_eq!(flatten(&tree).unwrap(), r#"{"a":"a=1,a=2","b":"{\"c\":\"b.c=3\"}","d":""}"#);
    }

    #[test]
    fn a_repeated_key_is_rejected() {
        let tree = section(vec![("a", Tree::Null), ("b", Tree::Null), ("a", Tree::Null)]);

        assert_eq!(flatten(&tree).unwrap_err(), "has the key `a` twice, in lines 1 and 3");
    }
}
