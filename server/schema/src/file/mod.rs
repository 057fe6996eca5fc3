//! Parses a configuration file into sections and keys with line numbers.
//!
//! Values are kept as written, so that a host called `1.10` keeps its trailing zero.
#![expect(clippy::disallowed_types, reason = "reads the user's files, which are not on the simulated disk")]

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::Tree;
use crate::text::{self, TextError};

mod comments;
mod toml;
mod yaml;

pub use self::comments::without_json_comments;
pub use self::yaml::converted_numbers;
pub(crate) use self::yaml::value as yaml_value;

/// The max size of a configuration file, or of a file that holds one value. A larger file is assumed to be the wrong
/// file.
pub const MAX_FILE_BYTES: usize = 1024 * 1024;

/// Why a file cannot be read or parsed. The caller adds its path.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// Opening or reading it failed.
    #[error("the file cannot be read: {0}")]
    Unreadable(io::Error),
    /// Opening the file of a single value failed.
    #[error("{0}")]
    Unopenable(io::Error),
    /// It is larger than [`MAX_FILE_BYTES`].
    #[error("the file is too large: it may have at most {MAX_FILE_BYTES} bytes")]
    TooLarge,
    /// It is not text.
    #[error(transparent)]
    NotText(#[from] TextError),
    /// It is not valid YAML or TOML. The parser's message names the line.
    #[error("{0}")]
    Syntax(String),
}

/// For callers that make it part of a message of their own.
impl From<FileError> for String {
    fn from(error: FileError) -> Self {
        error.to_string()
    }
}

/// Reads a configuration file.
///
/// # Errors
///
/// If the file cannot be read, or is not text.
pub fn read(path: &Path) -> Result<String, FileError> {
    read_from(File::open(path).map_err(FileError::Unreadable)?)
}

/// Reads a configuration. All of its lines then end with a line feed.
///
/// # Errors
///
/// As [`read`].
pub fn read_from(input: impl Read) -> Result<String, FileError> {
    Ok(read_text(input)?.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Reads a file that holds one value, such as a password or a key.
///
/// # Errors
///
/// As [`read`].
pub fn read_value(path: &Path) -> Result<String, FileError> {
    read_text(File::open(path).map_err(FileError::Unopenable)?)
}

fn read_text(input: impl Read) -> Result<String, FileError> {
    let mut bytes = Vec::new();
    match input.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes) {
        Ok(0..=MAX_FILE_BYTES) => Ok(text::decode(&bytes)?),
        Ok(_) => Err(FileError::TooLarge),
        Err(error) => Err(FileError::Unreadable(error)),
    }
}

/// Parses the text as YAML or TOML, according to the file extension. Without such an extension, as in a variable or a
/// pipe, it is TOML if it starts with `[table]` or `key =`.
///
/// # Errors
///
/// The syntax error, with its line.
pub fn parse(text: &str, path: &Path) -> Result<Tree, FileError> {
    let extension = path.extension().and_then(|extension| extension.to_str()).map(str::to_ascii_lowercase);
    let is_toml = match extension.as_deref() {
        Some("toml") => true,
        Some("yaml" | "yml") => false,
        _ => starts_as_toml(text),
    };
    let tree = if is_toml { toml::document(text) } else { yaml::document(text) };

    // Text from a web page may have no-break spaces. Before a value, YAML may misread one without any error.
    let is_before_value = |start: &str| {
        let key = start.trim_start_matches([' ', '-']);
        key.is_empty() || key.strip_suffix(':').is_some_and(|key| !key.contains([' ', '#']))
    };
    let is_suspect =
        |line: &str| line.split_once('\u{a0}').is_some_and(|(start, _)| tree.is_err() || is_before_value(start));
    let Some(index) = text.lines().position(is_suspect) else { return tree.map_err(FileError::Syntax) };

    let advice = format!("line {} has a no-break space; replace it with a space", index + 1);
    match tree {
        Ok(_) => Err(FileError::Syntax(advice)),
        Err(message) => Err(FileError::Syntax(format!("{message}; {advice}"))),
    }
}

fn starts_as_toml(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| line.starts_with('[') || line.matches(['=', ':']).next() == Some("="))
}

/// Converts offsets in a text to line numbers.
struct Lines {
    ends: Vec<usize>,
}

impl Lines {
    fn of(text: &str) -> Self {
        Self { ends: text.match_indices('\n').map(|(at, _)| at).collect() }
    }

    fn at(&self, offset: usize) -> usize {
        self.ends.partition_point(|end| *end < offset) + 1
    }
}

#[cfg(test)]
mod tests {
    use super::toml::document as toml;
    use super::yaml::document as yaml;
    use super::*;
    use crate::Entry;

    /// Lists the line, path and value of each key.
    fn listed(tree: &Tree) -> String {
        fn add(path: &str, tree: &Tree, lines: &mut Vec<String>) {
            let Tree::Section(fields) = tree else { return };
            for field in fields {
                let path = format!("{path}/{}", field.name);
                if let Tree::Value(_) | Tree::List(_) = &field.tree {
                    lines.push(format!("{} {path}={}", field.line, field.tree.text()));
                }
                add(&path, &field.tree, lines);
            }
        }
        let mut lines = Vec::new();
        add("", tree, &mut lines);
        lines.join("; ")
    }

    #[test]
    fn values_stay_as_they_are_written() {
        let read = |text: &str| yaml(text).map(|tree| listed(&tree));
        let rows = [
            ("a: 1.10\nb:\n  c: 1e3\n  d: 'x: y'\n", "1 /a=1.10; 3 /b/c=1e3; 4 /b/d=x: y"),
            ("a: 0x10\nb: 0o17\nc: ~\nd: [1, x, {y: 2}]\n", "1 /a=16; 2 /b=15; 4 /d=1,x,{…}"),
            ("a: '0x10'\ntags: {b: 0x10}\n", "1 /a=0x10; 2 /tags/b=0x10"),
            ("a: 0x0123456789abcdef0123456789abcdef\n", "1 /a=0x0123456789abcdef0123456789abcdef"),
            ("a: 123456789012345678901234567890\n", "1 /a=123456789012345678901234567890"),
            ("---\na: &x {b: 1}\nc: *x\n---\n", "2 /a/b=1; 2 /c/b=1"),
            ("# nothing\n", ""),
        ];
        for (text, expected) in rows {
            assert_eq!(read(text).as_deref(), Ok(expected), "{text}");
        }
        let table = toml("b.c = 1e3\na = '1.10'\n[d]\nx = 0x10\ny = [1, true]\nz = 1_000\n").unwrap();
        assert_eq!(listed(&table), "1 /b/c=1e3; 2 /a=1.10; 4 /d/x=16; 5 /d/y=1,true; 6 /d/z=1000");
    }

    #[test]
    fn lines_are_those_of_the_keys_and_not_of_similar_text() {
        let text = "a: |\n  b: in a text\nc: x # b: in a comment\nd: 'b: quoted'\n\"b\": 1\n";
        assert!(listed(&yaml(text).unwrap()).ends_with("3 /c=x; 4 /d=b: quoted; 5 /b=1"));
        let text = "a: &a {b: 1}\nc: *a\nd: 2\ne: {b: 3}\n";
        assert_eq!(listed(&yaml(text).unwrap()), "1 /a/b=1; 1 /c/b=1; 3 /d=2; 4 /e/b=3");
    }

    #[test]
    fn merge_keys_supply_what_a_section_lacks() {
        let tree =
            yaml("a: &a {x: 1, y: 1}\nb: &b {<<: *a, y: 2, z: 2}\nc:\n  <<: [*b, {x: 4, w: 4}]\n  Z: 3\n").unwrap();
        assert!(listed(&tree).ends_with("5 /c/Z=3; 2 /c/y=2; 1 /c/x=1; 4 /c/w=4"), "{}", listed(&tree));
        let holders: Vec<bool> = tree.entries().iter().map(|entry| tree.holds_anchors(entry)).collect();
        assert_eq!(holders, [true, true, false]);
        assert!(yaml("a:\n  <<: 5\n").unwrap_err().contains("`<<` in line 2 must refer to a section"));
    }

    #[test]
    fn sections_in_lists_keep_their_lines() {
        let entry = |name: &str, line, tree| Entry { name: name.to_owned(), line, tree };
        let value = |text: &str| Tree::Value(text.to_owned());
        let items = |lines: [usize; 3]| {
            let first = vec![entry("name", lines[0], value("x")), entry("port", lines[1], value("010"))];
            Tree::List(vec![Tree::Section(first), Tree::Section(vec![entry("name", lines[2], value("y"))])])
        };
        let read = yaml("a: 1\nlist:\n- name: x\n  port: 010\n\n- name: y\n").unwrap();
        assert_eq!(read, Tree::Section(vec![entry("a", 1, value("1")), entry("list", 2, items([3, 4, 6]))]));
        let read = toml("[[list]]\nname = 'x'\nport = '010'\n[[list]]\nname = 'y'\n").unwrap();
        assert_eq!(read, Tree::Section(vec![entry("list", 1, items([2, 3, 5]))]));
    }

    #[test]
    fn invalid_files_are_rejected_with_the_line() {
        let deep = format!("a: {}1{}", "[".repeat(200), "]".repeat(200));
        let level = |level: usize| format!("a{level}: &a{level} [{}]\n", format!("*a{},", level - 1).repeat(10));
        let many = format!("a0: &a0 x\n{}", (1..9).map(level).collect::<String>());
        let long = format!("a: &a [{}]\nb: [{}]\n", "x,".repeat(10_000), "*a,".repeat(1_000));
        let text = format!("a: &a {}\nb: [{}]\n", "x".repeat(500_000), "*a,".repeat(1_000));
        let rows = [
            ("a: 1\n b: 2\n", "line 2"),
            ("a: */5\n", "quote values that start with *, @, { or %"),
            ("a: @daily\n", "quote values that start with *, @, { or %"),
            ("a: {channel}.dead\n", "quote values that start with *, @, { or %"),
            ("a:\n  b: ::\n", "line 2 column 7; check the line's indentation, and quote values that contain a colon"),
            ("a: 1\n---\nb: 1\n", "more than one document"),
            ("? [a]\n: 1\n", "expected a string"),
            ("words", "it contains no keys"),
            (&deep, "recursion limit"),
            (&many, "repetition limit"),
            (&long, "aliases expanded"),
            (&text, "aliases expanded"),
        ];
        for (text, expected) in rows {
            let message = yaml(text).unwrap_err();
            assert!(message.contains(expected), "{text:.40}: {message}");
        }
        let rows = [
            ("a = 1\nb = 2\na = 3\n", "`a` is given twice, in lines 1 and 3"),
            ("a = 1\n[b]\na = 2\n[c]\na = 3\n[ b ]\nd = 1\n", "`b` is given twice, in lines 2 and 6"),
            ("[b]\na = 1\n[c]\na = 2\na = 3\n", "`a` is given twice, in lines 4 and 5"),
            ("a = \n", "this is not valid TOML in line 1"),
        ];
        for (text, expected) in rows {
            let message = toml(text).unwrap_err();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }

    #[test]
    fn the_format_is_chosen_once_and_any_line_ending_is_accepted() {
        let yaml = "# x = 1\na: b=c\nb:\n  c: 2\n";
        let toml = "# x: 1\na = 'b=c'\n[b]\nc = 2\n";
        for (name, text) in [("x.yaml", yaml), ("x.TOML", toml), ("-", yaml), ("x.conf", toml)] {
            for ending in ["\n", "\r\n", "\r"] {
                let tree = parse(&read_from(text.replace('\n', ending).as_bytes()).unwrap(), Path::new(name));
                assert_eq!(listed(&tree.unwrap()), "2 /a=b=c; 4 /b/c=2", "{name} {ending:?}");
            }
        }

        for text in ["[a]\nb\u{a0}= 1\n", "a:\n  b:\u{a0}1\n", "a:\n\u{a0}b: 1\n"] {
            let error = parse(text, Path::new("-")).unwrap_err().to_string();
            assert!(error.contains("line 2 has a no-break space"), "{error}");
        }
        assert_eq!(listed(&parse("a: b:\u{a0}5\u{a0}€", Path::new("-")).unwrap()), "1 /a=b:\u{a0}5\u{a0}€");
    }
}
