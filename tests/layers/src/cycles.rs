//! Checks that no cycle of imports crosses a folder.
//!
//! Among the children of a directory, which are its files and its folders, no cycle may include a folder. The
//! directory's own `mod.rs` or `lib.rs` is not one of them, and a name that a module re-exports counts as an import from
//! the module that defines it. Files may import each other, and tests may import anything.

use std::collections::{BTreeMap, BTreeSet};

use crate::workspace::{self, Modules};
use crate::{is_identifier, production_code};

/// The directories of the crates that are checked.
const CHECKED: [&str; 4] = ["connectors", "raft", "server", "storage"];

/// The segments of a path from the crate root.
type ItemPath = Vec<String>;

/// What a module uses of its own crate.
#[derive(Default)]
struct Imports {
    /// The names that its `use` declarations bind.
    names: BTreeMap<String, ItemPath>,
    /// Those paths, and the ones that it spells out in its code.
    paths: Vec<ItemPath>,
}

impl Imports {
    fn parse(modules: &Modules, module: &[String]) -> Self {
        let code = production_code(&modules[module]);
        let mut imports = Self::default();
        let mut lines = code.lines();

        while let Some(line) = lines.next() {
            let Some(tree) = use_tree(line) else {
                let words = line.split(|character| !is_identifier(character) && character != ':');
                let paths = words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
                let paths = paths.filter(|path| !line.contains(&format!("pub(in {path})")));
                imports.paths.extend(paths.filter_map(|path| resolve(modules, module, path)));
                continue;
            };

            let mut tree = tree.to_owned();
            while !tree.contains(';') {
                tree += lines.next().unwrap();
            }
            for import in expand(tree.split(';').next().unwrap()) {
                let Some(path) = resolve(modules, module, import.split(' ').next().unwrap()) else { continue };
                let alias = import.split_once(" as ").map(|(_, alias)| alias.to_owned());
                imports.names.insert(alias.or_else(|| path.last().cloned()).unwrap_or_default(), path.clone());
                imports.paths.push(path);
            }
        }
        imports
    }
}

/// Returns what follows `use`, if the line starts such a declaration.
fn use_tree(line: &str) -> Option<&str> {
    let (before, tree) = line.trim_start().split_once("use ")?;
    let is_visibility = before == "pub " || before.starts_with("pub(") && before.ends_with(") ");
    (before.is_empty() || is_visibility).then_some(tree).filter(|tree| tree.contains("::") || tree.ends_with(';'))
}

/// Returns the paths in a tree such as `a::{b, c::{d, e as f}}`.
fn expand(tree: &str) -> Vec<String> {
    let mut prefixes = vec![String::new()];
    let mut paths = Vec::new();

    for piece in tree.split_inclusive(['{', '}', ',']) {
        let text = piece.trim_end_matches(['{', '}', ',']).trim();
        let path = format!("{}{text}", prefixes.last().unwrap());
        if piece.ends_with('{') {
            prefixes.push(path);
        } else if !text.is_empty() {
            paths.push(path);
        }
        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

/// Returns the path from the crate root that `path` means in `module`, or `None` if it leads into another crate.
fn resolve(modules: &Modules, module: &[String], path: &str) -> Option<ItemPath> {
    let first = path.split("::").next().unwrap();
    let is_child = modules.contains_key(&[module, &[first.to_owned()]].concat());
    if !is_child && !["crate", "self", "super"].contains(&first) {
        return None;
    }

    let mut resolved = module.to_vec();
    for segment in path.split("::") {
        match segment {
            "crate" => resolved.clear(),
            "super" => drop(resolved.pop()),
            "self" => {}
            name => resolved.push(name.to_owned()),
        }
    }
    Some(resolved)
}

/// Returns the module that defines the item at `path`.
fn origin(imports: &BTreeMap<&[String], Imports>, path: &[String]) -> ItemPath {
    let depth = (0..=path.len()).rfind(|depth| imports.contains_key(&path[..*depth])).unwrap();
    let module = &path[..depth];

    match path.get(depth).and_then(|name| imports[module].names.get(name)) {
        Some(source) if !source.starts_with(&path[..=depth]) => origin(imports, &[source, &path[depth + 1..]].concat()),
        _ => module.to_vec(),
    }
}

/// Returns the siblings that each file or folder imports.
fn sibling_imports(modules: &Modules) -> BTreeMap<ItemPath, BTreeSet<ItemPath>> {
    let imports: BTreeMap<_, _> = modules.keys().map(|module| (&module[..], Imports::parse(modules, module))).collect();
    let mut graph = BTreeMap::<_, BTreeSet<_>>::new();

    for (module, own) in &imports {
        for used in own.paths.iter().map(|path| origin(&imports, path)) {
            if let Some(fork) = module.iter().zip(&used).position(|(own, other)| own != other) {
                graph.entry(module[..=fork].to_vec()).or_default().insert(used[..=fork].to_vec());
            }
        }
    }
    graph
}

/// Returns a shortest cycle through each folder that is part of one.
fn cycles(modules: &Modules) -> Vec<String> {
    let graph = sibling_imports(modules);
    let is_folder = |child: &&ItemPath| modules.keys().any(|module| module.starts_with(child) && module != *child);

    let cycle_through = |folder: &ItemPath| {
        let mut seen = BTreeSet::new();
        let mut routes = std::collections::VecDeque::from([(folder, folder.join("/"))]);
        while let Some((from, route)) = routes.pop_front() {
            for next in graph.get(from).into_iter().flatten().filter(|next| seen.insert(*next)) {
                let route = format!("{route} -> {}", next.join("/"));
                if next == folder {
                    return Some(route);
                }
                routes.push_back((next, route));
            }
        }
        None
    };
    graph.keys().filter(is_folder).filter_map(cycle_through).collect()
}

#[test]
fn no_cycle_of_imports_crosses_a_folder() {
    let mut found = Vec::new();
    for member in workspace::members().iter().filter(|member| CHECKED.iter().any(|top| member.starts_with(top))) {
        found.extend(cycles(&workspace::modules(member)).iter().map(|cycle| format!("{member}/src: {cycle}")));
    }
    assert!(found.is_empty(), "move what both sides need into a module below them\n{}", found.join("\n"));
}

/// Returns the cycles of a small crate in which `send` imports `receive`, after `file` has been added to it.
fn cycles_with(file: &str, source: &str) -> Vec<String> {
    cycles(&workspace::without_tests([
        ("lib.rs", "pub use send::{Sender as Producer};"),
        ("send/mod.rs", "use crate::receive::Receiver;"),
        ("receive/mod.rs", "#[cfg(test)]\nmod tests;"),
        ("receive/poll.rs", "use super::wait::Wait;"),
        ("traces.rs", "use crate::send::Sender;"),
        (file, source),
    ]))
}

#[test]
fn every_form_of_a_cycle_is_found() {
    for source in [
        "use crate::send::Sender;",
        "pub(crate) use super::super::{\n    receive::{self, poll},\n    send,\n};",
        "fn f() { crate::send::start() }",
        "use crate::Producer;",
    ] {
        assert_eq!(cycles_with("receive/wait.rs", source), ["receive -> send -> receive"], "{source}");
    }
    assert_eq!(cycles_with("receive/wait.rs", "use crate::traces;"), ["receive -> traces -> send -> receive"]);
}

#[test]
fn cycles_of_files_and_imports_of_tests_are_allowed() {
    for (file, source) in [
        ("receive/wait.rs", "use super::{Receiver, poll::Poll};"),
        ("receive/wait.rs", "/// See [`crate::send`].\n#[cfg(test)]\nuse crate::send;"),
        ("receive/tests/polls.rs", "use crate::send::Sender;"),
    ] {
        assert_eq!(cycles_with(file, source), [""; 0], "{source}");
    }
}
