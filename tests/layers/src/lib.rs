//! Checks that the modules of each large crate depend downwards only.
//!
//! The layers are the rows of the table that begins with `| Layer |` in the crate's `lib.rs`, the top layer first. The
//! first column names top-level modules in backticks. Modules of the same row must not use each other.
//!
//! The test reads the sources and builds none of them. It ignores comments, and unit tests, many of which start a whole
//! node.

#![cfg(test)]

mod cycles;
mod dependencies;
mod selects;
mod sizes;
mod workspace;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The crates that are checked.
#[rustfmt::skip]
const CRATES: &[&str] = &[
    "connectors",
    "connectors/drivers",
    "raft",
    "server",
    "server/admin",
    "server/bindings",
    "server/broker",
    "server/cli",
    "server/gateway",
    "server/maintenance",
    "server/management",
    "server/node",
    "server/ports/kafka",
    "server/ports/kubemq",
    "server/replica",
    "storage",
];

/// What a crate's `lib.rs` says about its modules.
struct Layers<'a> {
    /// The row of each module.
    rows: BTreeMap<&'a str, usize>,
    /// The module or crate that each re-exported name comes from.
    exports: BTreeMap<&'a str, &'a str>,
}

impl<'a> Layers<'a> {
    fn parse(root: &'a str) -> Self {
        let table = root.lines().skip_while(|line| !line.starts_with("//! | Layer |"));
        let mut rows = BTreeMap::new();
        for (row, line) in table.take_while(|line| line.starts_with("//! |")).enumerate() {
            let modules = line.split('|').nth(1).unwrap().split('`').skip(1).step_by(2);
            rows.extend(modules.map(|module| (module, row)));
        }
        let mut exports = BTreeMap::new();
        for item in root.split("\npub use ").skip(1) {
            let path = item.split(';').next().unwrap().trim_start_matches("self::").trim_start_matches("crate::");
            let (origin, names) = path.split_once("::").unwrap_or((path, path));
            exports.extend(names.split(|character| !is_identifier(character)).map(|name| (name, origin)));
        }
        Self { rows, exports }
    }

    /// Records the macros that a module exports. Rust puts them into the crate root without a `pub use`.
    fn add_macros(&mut self, module: &'a str, source: &'a str) {
        for definition in source.split("#[macro_export]\nmacro_rules! ").skip(1) {
            self.exports.insert(definition.split(' ').next().unwrap(), module);
        }
    }

    /// Returns whether the module `own` may use a name of the crate root.
    fn allow(&self, own: &str, name: &str) -> bool {
        let origin = if self.rows.contains_key(name) { Some(name) } else { self.exports.get(name).copied() };
        // Any other name, such as `*` or an item of `lib.rs` itself, could stand for any layer.
        let Some(origin) = origin else { return false };
        // An origin without a row is another crate.
        origin == own || self.rows.get(origin).is_none_or(|row| *row > self.rows[own])
    }
}

fn sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Returns the lines outside top-level items that are marked `#[cfg(test)]`. It relies on rustfmt: such an item ends with
/// the first unindented line that ends in `;` or `}`.
fn lines_without_tests(source: &str) -> impl Iterator<Item = &str> {
    let mut is_test = false;
    source.lines().filter(move |line| {
        is_test |= *line == "#[cfg(test)]";
        let is_kept = !is_test;
        is_test &= line.starts_with(' ') || !line.ends_with([';', '}']);
        is_kept
    })
}

/// Returns the source without tests and without comment lines.
fn production_code(source: &str) -> String {
    let lines = lines_without_tests(source).filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

fn is_identifier(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the first segment of a path, or of each path in a `{..}` group.
fn first_segments(path: &str) -> Vec<&str> {
    let Some(group) = path.strip_prefix('{') else {
        return vec![if path.starts_with('*') { "*" } else { path.split(|c| !is_identifier(c)).next().unwrap() }];
    };
    let mut segments = first_segments(group.trim_start());
    let mut depth = 0;
    for (at, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => segments.extend(first_segments(group[at + 1..].trim_start())),
            _ => {}
        }
    }
    segments.retain(|segment| !segment.is_empty());
    segments
}

/// Returns the violations in `source`. `file` is its path below `src`.
fn violations(layers: &Layers<'_>, file: &str, source: &str) -> Vec<String> {
    let modules: Vec<&str> = file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
    let own = modules[0];
    if !layers.rows.contains_key(own) {
        return vec![format!("{file}: `{own}` is in no layer")];
    }
    if modules.contains(&"tests") {
        return Vec::new();
    }
    let code = production_code(source);
    let mut found = Vec::new();
    // The two ways to name the crate root.
    for root in ["crate::".to_owned(), "super::".repeat(modules.len())] {
        for (at, _) in code.match_indices(&root).filter(|(at, _)| !code[..*at].ends_with(is_identifier)) {
            let used = first_segments(&code[at + root.len()..]);
            let forbidden = used.into_iter().filter(|used| !layers.allow(own, used));
            found.extend(forbidden.map(|used| format!("{file}: `{own}` must not use `{used}`")));
        }
    }
    found
}

/// Returns the violations in the crate whose sources are in `directory`.
fn check(directory: &Path) -> Vec<String> {
    let root = std::fs::read_to_string(directory.join("lib.rs")).unwrap();
    let mut files = Vec::new();
    sources(directory, &mut files);
    assert!(files.len() > 5, "no sources in {}", directory.display());

    let texts: Vec<String> = files.iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
    let names = files.iter().map(|path| path.strip_prefix(directory).unwrap().to_str().unwrap());
    let mut layers = Layers::parse(&root);
    for (file, text) in names.clone().zip(&texts) {
        layers.add_macros(module_of(file), text);
    }

    let mut found = Vec::new();
    for (file, text) in names.zip(&texts) {
        let module = module_of(file);
        let is_test = root.contains(&format!("#[cfg(test)]\nmod {module};"));
        if !is_test && !["lib", "main"].contains(&module) {
            found.extend(violations(&layers, file, text));
        }
    }
    found
}

fn module_of(file: &str) -> &str {
    file.trim_end_matches(".rs").split('/').next().unwrap()
}

#[test]
fn modules_depend_downwards_only() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut found = Vec::new();
    for name in CRATES {
        found
            .extend(check(&workspace.join(name).join("src")).iter().map(|violation| format!("{name}/src/{violation}")));
    }
    assert!(found.is_empty(), "each crate lists its layers in src/lib.rs\n{}", found.join("\n"));
}

const EXAMPLE: &str = "
//! | Layer | Job |
//! |---|---|
//! | [`node`], [`session`] | Above `types` |
//! | [`maintenance`], [`pubsub`] | |
//! | [`cluster`] | |
//! | `dispatch` | |
//! | [`types`] | |

pub use dispatch::{Dispatcher, View};
pub use openraft::AsyncRuntime;
";

#[test]
fn every_form_of_an_upward_import_is_found() {
    for (file, source) in [
        ("dispatch/mod.rs", "use crate::session::Session;"),
        ("dispatch/mod.rs", "fn f() { crate::node::start() }"),
        ("dispatch/mod.rs", "use crate::{\n    types::{access, traffic},\n    cluster::Link,\n};"),
        ("dispatch/mod.rs", "use super::cluster;"),
        ("dispatch/polls.rs", "use super::super::cluster::Link;"),
        ("dispatch/api/index.rs", "use super::super::super::{types, pubsub};"),
        ("dispatch/polls.rs", "#[cfg(test)]\nmod tests {\n    fn f() {}\n}\nuse crate::session;"),
        ("dispatch/polls.rs", "#[cfg(test)]\nmod tests;\nuse crate::session;"),
        ("maintenance/idle.rs", "use crate::pubsub::Live;"),
        ("types/access.rs", "use crate::View;"),
        ("types/access.rs", "use crate::*;"),
        ("unknown.rs", ""),
    ] {
        assert_eq!(violations(&Layers::parse(EXAMPLE), file, source).len(), 1, "{file}: {source}");
    }
}

#[test]
fn an_exported_macro_is_in_the_layer_of_its_module() {
    let mut layers = Layers::parse(EXAMPLE);
    layers.add_macros("cluster", "#[macro_export]\nmacro_rules! link {}");

    assert_eq!(violations(&layers, "node.rs", "use crate::link;").len(), 0);
    assert_eq!(violations(&layers, "types.rs", "use crate::link;").len(), 1);
}

#[test]
fn downward_imports_comments_and_unit_tests_are_allowed() {
    for (file, source) in [
        ("cluster/link.rs", "use crate::{cluster::Links, dispatch::{Had, Span}, types};"),
        ("cluster/link.rs", "use crate::{AsyncRuntime, View};"),
        ("dispatch/api/index.rs", "use super::super::Core;"),
        ("dispatch/mod.rs", "//! See [`crate::session`]."),
        ("dispatch/mod.rs", "#[cfg(test)]\nmod tests {\n    use crate::node;\n\n    use crate::session;\n}"),
        ("dispatch/readers/tests.rs", "use crate::node::Node;"),
    ] {
        assert_eq!(violations(&Layers::parse(EXAMPLE), file, source), [""; 0]);
    }
}
