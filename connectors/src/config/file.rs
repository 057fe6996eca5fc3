//! The top level of a file with bindings. A mistake here would remove every running binding, so it must not pass.

use kubemq_schema::spelling::{did_you_mean, nearest};

use super::{Entry, Location, OWN_FIELDS, STRUCTURAL_KEYS, Tree, ValueResolver, is_one_of, read_with_warnings};
use crate::Registry;
use crate::binding::Binding;

/// The key that holds the bindings.
const BINDINGS_KEY: &str = "bindings";
/// The other keys in the files of KubeMQ's connectors.
const IGNORED_KEYS: [&str; 2] = ["apiPort", "logLevel"];

/// The contents of a valid file.
#[derive(Debug)]
pub struct File {
    /// The bindings, in file order.
    pub bindings: Vec<Binding>,
    /// Warnings about settings that have no effect, or that protect less than they seem to.
    pub warnings: Vec<String>,
}

/// Parses a whole file, or a bare list of bindings. `is_other_key` recognizes the top-level keys that the program reads
/// elsewhere.
///
/// # Errors
///
/// One error message for each problem found.
pub fn read_file(
    tree: &Tree,
    registry: &Registry,
    resolver: &ValueResolver,
    is_other_key: fn(&str) -> bool,
) -> Result<File, Vec<String>> {
    let (lists, others): (Vec<&Entry>, Vec<&Entry>) =
        tree.entries().iter().partition(|entry| entry.name.eq_ignore_ascii_case(BINDINGS_KEY));
    let repeated =
        |second: &&Entry| format!("`{}` is given twice{}", second.name, Location::Repeated(lists[0].line, second.line));
    let mut problems: Vec<String> = lists.iter().skip(1).map(repeated).collect();
    let mut warnings = Vec::new();
    for entry in others {
        let Entry { name, line, .. } = entry;
        if is_one_of(name, &IGNORED_KEYS) || is_other_key(name) || tree.holds_anchors(entry) {
            continue;
        }
        if is_one_of(name, &STRUCTURAL_KEYS) || OWN_FIELDS.iter().copied().flatten().any(|field| field.has_name(name)) {
            problems.push(format!("`{name}` belongs to a binding in `{BINDINGS_KEY}`: indent it (line {line})"));
        } else if lists.is_empty() || nearest(name, [BINDINGS_KEY]).is_some() || holds_bindings(&entry.tree) {
            let near = did_you_mean(name, [BINDINGS_KEY]);
            let near = if near.is_empty() { format!("; list the bindings under `{BINDINGS_KEY}`") } else { near };
            problems.push(format!("unknown top-level key `{name}` (line {line}){near}"));
        } else {
            warnings.push(format!("the top-level key `{name}` has no effect (line {line})"));
        }
    }
    let list = match tree {
        Tree::Section(_) => lists.first().map_or(&Tree::Null, |entry| &entry.tree),
        list => list,
    };
    match read_with_warnings(list, registry, resolver) {
        Ok(File { bindings, warnings: of_values }) if problems.is_empty() => {
            warnings.extend(of_values);
            warnings.extend(bindings.iter().flat_map(crate::check::warnings));
            warnings.extend(crate::circles::warnings(&bindings));
            Ok(File { bindings, warnings })
        }
        Ok(_) => Err(problems),
        Err(others) => Err([problems, others].concat()),
    }
}

fn holds_bindings(tree: &Tree) -> bool {
    let is_binding = |item: &Tree| item.entries().iter().any(|entry| is_one_of(&entry.name, &["source", "sources"]));
    matches!(tree, Tree::List(items) if items.iter().any(is_binding))
}
