//! Checks that every `select!` is biased. A random choice of branch would keep the simulation from replaying a seed.

use std::path::{Path, PathBuf};

/// The directories of all crates that are shipped, which include those that run in the simulation.
const SHIPPED: [&str; 5] = ["proto", "storage", "raft", "connectors", "server"];
/// Directories without shipped code.
const SKIPPED: [&str; 3] = ["node_modules", "target", "ui"];

fn sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let is_integration_tests = path.ends_with("tests") && directory.join("Cargo.toml").exists();
        if is_integration_tests || SKIPPED.iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Returns the rule violations in `text`.
fn violations(text: &str) -> Vec<String> {
    let code: String =
        text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n");
    let mut found = Vec::new();
    for (at, _) in code.match_indices("select!") {
        let before =
            code[..at].trim_end_matches(|character: char| character.is_alphanumeric() || "_:".contains(character));
        let path = &code[before.len()..at];
        if path.starts_with("futures") {
            found.push(format!("{path}select! is random"));
            continue;
        }
        let body = code[at + "select!".len()..].trim_start().trim_start_matches(['{', '(', '[']).trim_start();
        if !body.starts_with("biased;") {
            let line = code[..at].matches('\n').count() + 1;
            found.push(format!("line {line}: {path}select! does not begin with `biased;`"));
        }
    }
    found
}

#[test]
fn every_select_is_biased() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut files = Vec::new();
    for directory in SHIPPED {
        sources(&root.join(directory), &mut files);
    }
    assert!(files.len() > 20, "the test did not find the source files");
    let mut wrong = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        wrong.extend(violations(&text).into_iter().map(|violation| format!("{}: {violation}", file.display())));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn unbiased_selects_are_detected() {
    assert!(violations("tokio::select! {\n    biased;\n    a = b => {}\n}").is_empty());
    assert!(violations("// tokio::select! { a }").is_empty());
    assert_eq!(violations("fn f() {\n tokio::select! { a = b => {} }\n}").len(), 1);
    assert_eq!(violations("select! { a = b => {} }").len(), 1);
    assert_eq!(violations("futures::select! { biased; }").len(), 1);
    assert_eq!(violations("futures_util::select! { biased; }").len(), 1);
}
