//! The contents of a configuration file: sections, lists and values, with the line of each key.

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

impl Tree {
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
        let mut lines = std::collections::BTreeSet::new();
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
