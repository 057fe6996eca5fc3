//! Checks that the modules of this crate depend downwards only.
//!
//! It reads the sources. Comments are ignored, and so are unit tests, many of which start a whole node.

#![expect(clippy::unwrap_used, reason = "test helpers; a panic reports its line")]

use std::path::{Path, PathBuf};

/// The top-level modules, top layer first. Modules of the same layer must not use each other.
const LAYERS: &[&[&str]] = &[
    &["limits"],
    &["node"],
    &["kubemq"],
    &["session"],
    &["backup"],
    &["maintenance", "membership", "pubsub"],
    &["catalog"],
    &["replication"],
    &["cluster"],
    &["dispatch"],
    &["types"],
];

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|modules| modules.contains(&module))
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

/// Returns the source without comment lines and without top-level items that are marked `#[cfg(test)]`. It relies on
/// rustfmt: such an item ends with the first unindented line that ends in `;` or `}`.
fn production_code(source: &str) -> String {
    let mut is_test = false;
    let lines = source.lines().filter(|line| {
        is_test |= *line == "#[cfg(test)]";
        let is_kept = !is_test && !line.trim_start().starts_with("//");
        is_test &= line.starts_with(' ') || !line.ends_with([';', '}']);
        is_kept
    });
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
    let (mut segments, mut depth) = (first_segments(group.trim_start()), 0);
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
fn violations(file: &str, source: &str) -> Vec<String> {
    let modules: Vec<&str> = file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
    let own = modules[0];
    let Some(own_layer) = layer(own) else { return vec![format!("{file}: `{own}` is in no layer")] };
    if modules.contains(&"tests") {
        return Vec::new();
    }
    let code = production_code(source);
    let mut found = Vec::new();
    // The two ways to name the crate root.
    for root in ["crate::".to_owned(), "super::".repeat(modules.len())] {
        for (at, _) in code.match_indices(&root).filter(|(at, _)| !code[..*at].ends_with(is_identifier)) {
            let used = first_segments(&code[at + root.len()..]);
            // A name that is no module is a re-export of the crate root, which could come from any layer.
            let is_allowed = |used: &&str| *used == own || layer(used).is_some_and(|layer| layer > own_layer);
            let forbidden = used.into_iter().filter(|used| !is_allowed(used));
            found.extend(forbidden.map(|used| format!("{file}: `{own}` must not use `{used}`")));
        }
    }
    found
}

#[test]
fn modules_depend_downwards_only() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&root, &mut files);
    files.retain(|file| *file != root.join("lib.rs"));
    assert!(files.len() > 20, "no sources in {}", root.display());
    let check = |file: &PathBuf| {
        violations(file.strip_prefix(&root).unwrap().to_str().unwrap(), &std::fs::read_to_string(file).unwrap())
    };
    let found: Vec<String> = files.iter().flat_map(check).collect();
    assert!(found.is_empty(), "the layers are described in src/lib.rs\n{}", found.join("\n"));
}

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
        assert_eq!(violations(file, source).len(), 1, "{file}: {source}");
    }
}

#[test]
fn downward_imports_comments_and_unit_tests_are_allowed() {
    for (file, source) in [
        ("cluster/link.rs", "use crate::{cluster::Links, dispatch::{Had, Span}, types};"),
        ("dispatch/api/index.rs", "use super::super::Core;"),
        ("dispatch/mod.rs", "//! See [`crate::session`]."),
        ("dispatch/mod.rs", "#[cfg(test)]\nmod tests {\n    use crate::node;\n\n    use crate::session;\n}"),
        ("dispatch/readers/tests.rs", "use crate::node::Node;"),
    ] {
        assert_eq!(violations(file, source), [""; 0]);
    }
}
