//! Parses a configuration file, in any common encoding, into sections and keys with line numbers.
//!
//! Values are kept as written, so that a host called `1.10` keeps its trailing zero.

use std::path::Path;

use crate::Tree;

mod comments;
mod toml;
mod yaml;

pub use self::comments::without_json_comments;
pub use self::yaml::converted_numbers;
pub(crate) use self::yaml::value as yaml_value;

/// The max size of a configuration file, or of a file that holds one value. A larger file is assumed to be the wrong
/// file.
pub const MAX_FILE_BYTES: usize = 1024 * 1024;

/// Reads a file as text.
///
/// # Errors
///
/// If the file cannot be read.
pub fn read(path: &Path) -> Result<String, String> {
    let unreadable = |error| format!("the file cannot be read: {error}");
    if std::fs::metadata(path).map_err(unreadable)?.len() > MAX_FILE_BYTES as u64 {
        return Err("the file is too large for a configuration".to_owned());
    }
    decode(&std::fs::read(path).map_err(unreadable)?)
}

/// Reads a file that holds one value, such as a password or a key.
///
/// # Errors
///
/// If the file cannot be read, or is not text.
pub fn read_value(path: &Path) -> Result<String, String> {
    if std::fs::metadata(path).map_err(|error| error.to_string())?.len() > MAX_FILE_BYTES as u64 {
        return Err("the file is too large for a value".to_owned());
    }
    let text = decode_exactly(std::fs::read(path).map_err(|error| error.to_string())?)?;
    Ok(without_bom(&text).to_owned())
}

/// Decodes the contents of a key, certificate or policy. UTF-8 is kept byte for byte, because it may be a secret.
///
/// # Errors
///
/// If the bytes are neither UTF-8 nor UTF-16 with a byte order mark, which Windows PowerShell writes.
pub fn decode_exactly(bytes: Vec<u8>) -> Result<String, String> {
    match bytes[..] {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => decode(&bytes),
        _ => String::from_utf8(bytes).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            format!("line {} is not text in UTF-8; save the file as UTF-8", valid.split(|byte| *byte == b'\n').count())
        }),
    }
}

/// Removes the byte order mark with which some editors start a file.
#[must_use]
pub fn without_bom(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

/// Like [`without_bom`], for UTF-8 that is not decoded yet.
#[must_use]
#[inline]
pub fn bytes_without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Decodes UTF-8 or UTF-16. Invalid UTF-8 becomes [`char::REPLACEMENT_CHARACTER`], which is harmless in a comment.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
        text.ok().filter(|_| rest.is_empty()).ok_or("the file starts as UTF-16 but is not valid UTF-16")
    };
    let text = match bytes {
        [0xff, 0xfe, text @ ..] => wide(text, u16::from_le_bytes)?,
        [0xfe, 0xff, text @ ..] => wide(text, u16::from_be_bytes)?,
        // UTF-16 without a byte order mark is recognizable too: every other byte of an ASCII key is 0.
        [1..=0xff, 0, ..] => wide(bytes, u16::from_le_bytes)?,
        [0, 1..=0xff, ..] => wide(bytes, u16::from_be_bytes)?,
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    if text.contains('\0') {
        return Err("this is not a text file".to_owned());
    }
    // Some old editors end lines with a bare carriage return.
    Ok(without_bom(&text).replace("\r\n", "\n").replace('\r', "\n"))
}

/// Parses the text as YAML or TOML, according to the file extension. With any other extension, both are tried.
///
/// # Errors
///
/// The syntax error, with its line.
pub fn parse(text: &str, path: &Path) -> Result<Tree, String> {
    let text = without_bom(text);
    let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    let parse = |text: &str| match extension.to_ascii_lowercase().as_str() {
        "yaml" | "yml" => yaml::document(text),
        "toml" => toml::document(text),
        _ => yaml::document(text).or_else(|yaml| toml::document(text).map_err(|toml| format!("{yaml}; {toml}"))),
    };
    // Text copied from a web page may contain no-break spaces, which neither format treats as whitespace.
    parse(text).or_else(|message| match text.contains('\u{a0}') {
        true => parse(&text.replace('\u{a0}', " ")),
        false => Err(message),
    })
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
    fn no_break_spaces_and_other_line_endings_are_accepted() {
        let expected = "1 /a=1; 3 /b/c=2";
        let rows = [("x.yaml", "a:\u{a0}1\nb:\n\u{a0}\u{a0}c: 2\n"), ("x.toml", "a\u{a0}= 1\n[b]\n\u{a0}c = 2\n")];
        for (name, text) in rows {
            for text in [text.to_owned(), text.replace('\n', "\r\n"), text.replace('\n', "\r")] {
                let tree = parse(&decode(text.as_bytes()).unwrap(), Path::new(name));
                assert_eq!(tree.map(|tree| listed(&tree)).as_deref(), Ok(expected), "{text:?}");
            }
        }
    }

    #[test]
    fn utf8_and_utf16_are_decoded() {
        let text = "host: größer\n";
        let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        let [little, big] = [wide(u16::to_le_bytes), wide(u16::to_be_bytes)];
        let marked = |mark: &[u8], text: &[u8]| [mark, text].concat();
        let rows = [
            text.as_bytes().to_vec(),
            marked(&[0xef, 0xbb, 0xbf], text.as_bytes()),
            marked(&[0xff, 0xfe], &little),
            marked(&[0xfe, 0xff], &big),
            little.clone(),
            big,
        ];
        for bytes in rows {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(b"host: gr\xf6\xdfer\n").as_deref(), Ok("host: gr\u{fffd}\u{fffd}er\n"));
        assert!(decode(&little[..little.len() - 1]).is_err());
        assert!(decode(b"PNG\r\n\0\0\0").is_err());
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }
}
