//! Reads the repository's source code, for the check that each setting has its test.

use std::path::Path;

/// Returns the text of each Rust file in or at these paths, which are relative to the repository's root.
#[must_use]
pub fn rust_files(paths: &[&str]) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    paths.iter().flat_map(|path| read(&root.join(path))).collect()
}

fn read(path: &Path) -> Vec<String> {
    if path.extension().is_some_and(|extension| extension == "rs") {
        return vec![std::fs::read_to_string(path).expect("a source file")];
    }

    std::fs::read_dir(path).into_iter().flatten().flatten().flat_map(|entry| read(&entry.path())).collect()
}

/// Returns the code of each test with this name, followed by that of the functions in its file that it calls.
#[must_use]
pub fn tests_named(files: &[String], name: &str) -> Vec<String> {
    let code_in = |file: &String| {
        let (before, _) = file.split_once(&format!("fn {name}("))?;
        let head = before.rsplit("\n\n").next()?;
        if !(head.contains("#[test") || head.contains("::test")) {
            return None;
        }

        let test = function(file, name)?;

        let called = test.split('(').filter_map(|call| words(call).next_back()).filter(|called| *called != name);
        Some(called.filter_map(|called| function(file, called)).fold(test.to_owned(), |code, next| code + next))
    };

    files.iter().filter_map(code_in).collect()
}

/// Returns a function of a formatted file.
fn function<'a>(file: &'a str, name: &str) -> Option<&'a str> {
    let start = file.find(&format!("fn {name}("))?;
    let line = file[..start].rsplit('\n').next()?;
    let indent = &line[..line.len() - line.trim_start().len()];

    Some(file[start..].split_once(&format!("\n{indent}}}"))?.0)
}

/// Returns the identifiers and numbers in some code.
fn words(code: &str) -> impl DoubleEndedIterator<Item = &str> {
    code.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty())
}

/// A configuration key of the server.
pub struct Setting {
    /// The key, followed by its aliases and environment variables.
    pub names: Vec<String>,
}

impl Setting {
    /// Returns all keys.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let text = rust_files(&["server/src/config/keys"]).concat();
        let parse = |(at, _)| {
            let (names, _) = text[at..].split_once("kind:")?;
            let names = names.split('"').skip(1).step_by(2).map(str::to_owned).collect();
            Some(Self { names })
        };

        text.match_indices(" {\n        name: \"").filter_map(parse).collect()
    }

    /// Returns whether code sets this key, as `"key=value"` or through an environment variable.
    #[must_use]
    pub fn is_set_by(&self, code: &str) -> bool {
        self.names.iter().any(|name| {
            let is_variable = !name.contains(char::is_lowercase);
            code.contains(&format!("\"{name}=")) || (is_variable && code.contains(&format!("\"{name}\"")))
        })
    }
}
