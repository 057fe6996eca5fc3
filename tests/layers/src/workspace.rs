//! Reads the crates of the workspace and their modules.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::{production_code, sources};

/// The source of each module of a crate, by its path. The path of the crate root is empty.
pub(crate) type Modules = BTreeMap<Vec<String>, String>;

/// Returns the path of a file or directory of the workspace.
pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(name)
}

/// Returns the directories of the workspace's crates.
pub(crate) fn members() -> Vec<String> {
    let manifest = std::fs::read_to_string(path("Cargo.toml")).unwrap();
    let list = manifest.split("\nmembers = [").nth(1).unwrap().split(']').next().unwrap();
    let members: Vec<String> = list.split('"').skip(1).step_by(2).map(str::to_owned).collect();

    assert!(members.len() > 10, "the test did not find the crates");
    members
}

/// Returns the modules of the library in the directory `member`, except those that only tests compile.
pub(crate) fn modules(member: &str) -> Modules {
    let directory = path(member).join("src");
    let mut files = Vec::new();
    sources(&directory, &mut files);

    let name = |file: &Path| file.strip_prefix(&directory).unwrap().to_str().unwrap().to_owned();
    without_tests(files.iter().map(|file| (name(file), std::fs::read_to_string(file).unwrap())))
}

/// Returns the modules in `files`, which are named by their paths below `src`, except those that only tests compile.
pub(crate) fn without_tests(files: impl IntoIterator<Item = (impl AsRef<str>, impl Into<String>)>) -> Modules {
    let mut all = Modules::new();
    for (file, source) in files {
        let segments = file.as_ref().trim_end_matches(".rs").split('/');
        let module = segments.filter(|segment| !["mod", "lib"].contains(segment)).map(str::to_owned);
        all.insert(module.collect(), source.into());
    }

    let is_for_tests = |parent: &[String], name: &str| {
        let declaration = format!("mod {name};");
        all.get(parent)
            .is_some_and(|source| source.contains(&declaration) && !production_code(source).contains(&declaration))
    };
    let mut kept = all.clone();
    kept.retain(|module, _| !(0..module.len()).any(|depth| is_for_tests(&module[..depth], &module[depth])));
    kept
}
