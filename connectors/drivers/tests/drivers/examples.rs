//! Configuration files in the style of the KubeMQ Targets, Sources and Bridges documentation are accepted unchanged.

use std::path::{Path, PathBuf};

use kubemq_connectors::{Binding, config};
use kubemq_drivers::{REGISTRY, catalog};
use kubemq_schema::{Resolver, file};

fn bindings(text: &str) -> Result<Vec<Binding>, String> {
    let tree = file::parse(text, Path::new("bindings.yaml"))?;
    let file = config::read_file(&tree, &REGISTRY, &Resolver::default(), |_| false);
    file.map(|file| file.bindings).map_err(|problems| problems.join("\n"))
}

fn files() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/examples/from-kubemq");
    let folders = ["bridges", "sources", "targets"].into_iter().map(|name| folder.join(name));
    folders.flat_map(|folder| std::fs::read_dir(folder).unwrap()).map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn kubemq_configuration_files_are_accepted() {
    for file in files() {
        let text = std::fs::read_to_string(&file).unwrap();
        let bindings = bindings(&text).unwrap_or_else(|problems| panic!("{}:\n{problems}", file.display()));
        assert!(!bindings.is_empty(), "{}", file.display());
    }
}

/// The examples shown in the catalog.
#[test]
fn catalog_examples_are_accepted() {
    let ends = catalog::sources().into_iter().map(|about| ("source", about));
    let ends = ends.chain(catalog::targets().into_iter().map(|about| ("target", about)));
    for (end, about) in ends {
        let properties = about.example.replace('\n', "\n        ");
        let other = if end == "source" {
            "target: { kind: echo }"
        } else {
            "source: { kind: kubemq.queue, properties: { channel: a } }"
        };
        let text = format!(
            "bindings:\n  \
             - name: example\n    \
             {other}\n    \
             {end}:\n      \
             kind: {}\n      \
             properties:\n        \
             {properties}\n",
            about.name
        );
        bindings(&text).unwrap_or_else(|problems| panic!("{end} {}:\n{text}{problems}", about.name));
    }
}

/// Regenerates any stale page and then fails.
#[test]
fn catalog_pages_are_up_to_date() {
    let mut stale = Vec::new();
    let mut kinds = 0;
    for (path, text) in catalog::files() {
        kinds += text.matches("\n### ").count();
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(&path);
        if std::fs::read_to_string(&file).ok().as_ref() != Some(&text) {
            std::fs::write(file, text).unwrap();
            stale.push(path);
        }
    }
    assert_eq!(kinds, catalog::sources().len() + catalog::targets().len(), "each kind is on one page");
    assert!(stale.is_empty(), "these files were stale and have been regenerated: {stale:?}");
}
