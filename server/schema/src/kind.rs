//! The types of settings, and the parsing of their values.

use std::collections::BTreeMap;
use std::fmt;

use crate::quantities::{self, QuantityError, format_size};
use crate::{Tree, file, spelling};

/// Lets the program choose a value. It is represented as 0.
pub const AUTO: &str = "auto";
/// The error for any other value where a list of sections is expected.
const NOT_A_LIST: &str = "must be a list: each item starts with a dash and has its own keys";
/// How a list is written as one text.
const BARE_LIST: &str = "a comma-separated list without brackets or quotation marks, such as a,b";

/// The type of a setting's value.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A TCP port, or 0 for any free port.
    Port,
    /// The address of a network interface.
    Address,
    /// An integer. A duration may be written with a different unit.
    Number {
        /// The min value.
        min: u64,
        /// The max value.
        max: u64,
        /// The unit, such as `seconds` or `messages`. It may be empty.
        unit: &'static str,
    },
    /// A size: a number of bytes, or one with KiB, MiB or GiB.
    Bytes {
        /// The min size.
        min: u64,
        /// The max size.
        max: u64,
    },
    /// A size as [`Kind::Bytes`], or `auto`.
    BytesOrAuto {
        /// The min size.
        min: u64,
        /// The max size.
        max: u64,
    },
    /// Any non-empty text.
    Text,
    /// Text that is never displayed. May be empty.
    Secret,
    /// A list of sections whose contents another module interprets. As text it is written in YAML. It is never
    /// displayed, because it may contain secrets.
    Sections,
    /// A directory.
    Directory,
    /// One of a fixed set of words, in any letter case.
    Word(&'static [&'static str]),
    /// A boolean.
    Switch,
    /// The path of a file. May be empty.
    File,
    /// An HTTP or HTTPS URL. May be empty.
    Url,
    /// A comma-separated list. May be empty.
    List,
    /// A JSON object with string values, such as `{"a": "b"}`.
    Map,
    /// Text with a syntax of its own.
    Custom {
        /// Describes the allowed values.
        values: &'static str,
        /// Validates and normalizes a value.
        parse: fn(&str) -> Result<String, String>,
    },
}

/// A validated value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A number in the unit of its field.
    Number(u64),
    /// Text. A boolean is `true` or `false`, and a word is spelled as it is declared.
    Text(String),
    /// A list of sections.
    Sections(Vec<Tree>),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Text(text) => f.write_str(text),
            Self::Sections(sections) => write!(f, "{} given", sections.len()),
        }
    }
}

impl Value {
    /// Returns a list of sections.
    ///
    /// # Errors
    ///
    /// If the tree is anything else.
    pub fn sections(tree: &Tree) -> Result<Self, InvalidValue> {
        match tree {
            Tree::Null => Ok(Self::Sections(Vec::new())),
            Tree::List(items) if items.iter().all(|item| matches!(item, Tree::Section(_))) => {
                Ok(Self::Sections(items.clone()))
            }
            _ => Err(InvalidValue { expected: Kind::Sections.values(), message: NOT_A_LIST.to_owned() }),
        }
    }
}

/// A text that is not a value of its setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct InvalidValue {
    /// Completes "the value is not …". It never quotes the value.
    pub expected: String,
    /// A full explanation, which may quote the value.
    pub message: String,
}

impl Kind {
    /// Parses the value of the setting `name`. Free-form text is kept exactly; elsewhere, padding is ignored.
    pub(crate) fn parse(&self, name: &str, written: &str) -> Result<Value, InvalidValue> {
        let text = written.trim();
        let invalid = |message: String| InvalidValue { expected: self.syntax(), message };
        match *self {
            Self::Port => port(text).map(Value::Number).map_err(invalid),
            Self::Address => match text.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
                Ok(address) => Ok(Value::Text(address.to_string())),
                Err(_) => {
                    Err(invalid(format!("{text:?} is not the address of a network interface, such as 127.0.0.1")))
                }
            },
            Self::Number { min, max, unit } => {
                self.number(name, text, min..=max, |text| quantities::integer(text, unit))
            }
            Self::BytesOrAuto { .. } if text == AUTO => Ok(Value::Number(0)),
            Self::Bytes { min, max } | Self::BytesOrAuto { min, max } => {
                self.number(name, text, min..=max, quantities::size)
            }
            Self::Text | Self::Directory if written.is_empty() => Err(invalid("cannot be empty".to_owned())),
            Self::Url if !text.is_empty() && !["http://", "https://"].iter().any(|scheme| text.starts_with(scheme)) => {
                Err(invalid("is not a URL that starts with http:// or https://".to_owned()))
            }
            Self::Map if serde_json::from_str::<BTreeMap<String, String>>(text).is_err() => {
                Err(invalid(format!("is not {}", self.syntax())))
            }
            Self::List if is_in_brackets(text) => {
                Err(InvalidValue { expected: BARE_LIST.to_owned(), message: format!("must be {BARE_LIST}") })
            }
            Self::Text | Self::Directory | Self::File | Self::Url | Self::List | Self::Secret | Self::Map => {
                Ok(Value::Text(written.to_owned()))
            }
            Self::Sections => Value::sections(&file::yaml_value(text).map_err(invalid)?),
            Self::Word(words) => match words.iter().find(|word| word.eq_ignore_ascii_case(text)) {
                Some(word) => Ok(Value::Text((*word).to_owned())),
                None => Err(invalid(format!("{text:?} is not one of {}", words.join(", ")))),
            },
            Self::Switch => switch(text).map(|is_on| Value::Text(is_on.to_string())).map_err(invalid),
            Self::Custom { parse, .. } => parse(text).map(Value::Text).map_err(invalid),
        }
    }

    fn number(
        &self,
        name: &str,
        text: &str,
        range: std::ops::RangeInclusive<u64>,
        parse: impl Fn(&str) -> Result<u64, QuantityError>,
    ) -> Result<Value, InvalidValue> {
        let (is_negative, digits) = text.strip_prefix('-').map_or((false, text), |digits| (true, digits));
        // Plain integers need no further parsing, and the metadata of every request passes through here.
        let number = digits.parse().or_else(|_| parse(digits));
        let number = number.map_err(|error| InvalidValue { expected: self.syntax(), message: error.to_string() })?;
        let message = if is_negative && number > 0 {
            // KubeMQ's wording.
            let mut letters = spelling::leaf(name).chars();
            let field: String =
                letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect();
            format!("{field} cannot be negative, it is {text}")
        } else if range.contains(&number) {
            return Ok(Value::Number(number));
        } else {
            format!("{text} is out of bounds, it must be {}", self.values())
        };
        Err(InvalidValue { expected: format!("between {} and {}", range.start(), range.end()), message })
    }

    /// Describes the form of a value, without its bounds.
    fn syntax(&self) -> String {
        match *self {
            Self::Number { unit: "", .. } => "an integer".to_owned(),
            Self::Number { unit, .. } => format!("a whole number of {unit}"),
            Self::Bytes { .. } => "a size, such as 1048576, 512KiB or 64MiB".to_owned(),
            Self::Switch => "`true` or `false`".to_owned(),
            Self::Word(words) => format!("one of: {}", words.join(", ")),
            Self::Map => r#"a JSON object of strings, such as {"name": "value"}"#.to_owned(),
            _ => self.values(),
        }
    }

    /// Describes the allowed values and their unit, for the manual.
    #[must_use]
    pub fn values(&self) -> String {
        match *self {
            Self::Port => "a port, 0 to 65535".to_owned(),
            Self::Address => "an IP address".to_owned(),
            Self::Number { min, max, unit } => format!("{min} to {max} {unit}").trim_end().to_owned(),
            Self::Bytes { min, max } => format!("{} to {}", format_size(min), format_size(max)),
            Self::BytesOrAuto { min, max } => format!("{AUTO}, or {} to {}", format_size(min), format_size(max)),
            Self::Text => "text".to_owned(),
            Self::Secret => "secret text, never displayed".to_owned(),
            Self::Sections => "a list of sections".to_owned(),
            Self::Directory => "a directory".to_owned(),
            Self::Word(words) => words.join(", "),
            Self::Switch => "true or false".to_owned(),
            Self::File => "a file".to_owned(),
            Self::Url => "an http:// or https:// URL".to_owned(),
            Self::List => "a comma-separated list".to_owned(),
            Self::Map => "a JSON object of strings".to_owned(),
            Self::Custom { values, .. } => values.to_owned(),
        }
    }
}

/// Returns whether one pair of brackets encloses a whole list, as in YAML or JSON. They would become part of its items.
fn is_in_brackets(text: &str) -> bool {
    let Some(inner) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) else { return false };

    // In `[::1],[::2]` and `[Tt]emp[12]`, the first bracket closes before the end.
    let depth = inner.chars().try_fold(0_usize, |depth, character| match character {
        '[' => Some(depth + 1),
        ']' => depth.checked_sub(1),
        _ => Some(depth),
    });
    let is_glob = !inner.is_empty() && inner.as_bytes().chunks(3).all(|range| matches!(range, [_, b'-', _]));

    depth.is_some() && !is_glob && inner.parse::<std::net::Ipv6Addr>().is_err()
}

fn port(text: &str) -> Result<u64, String> {
    match quantities::hex_or_octal(text).map_or_else(|| text.parse(), |number| Ok(i128::from(number))) {
        Ok(number) => match u16::try_from(number) {
            Ok(port) => Ok(u64::from(port)),
            Err(_) => Err(format!("port {number} is invalid, it must be 1 to 65535, or 0 for any free port")),
        },
        Err(_) => Err(format!("port {text:?} is invalid, it must be a number")),
    }
}

fn switch(text: &str) -> Result<bool, String> {
    let is = |words: [&str; 5]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    match (is(["true", "t", "1", "yes", "on"]), is(["false", "f", "0", "no", "off"])) {
        (true, _) => Ok(true),
        (_, true) => Ok(false),
        _ => Err(format!("{text:?} is neither true nor false")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_sections_are_parsed_from_yaml() {
        let parse = |text| Kind::Sections.parse("list", text).map(|value| value.to_string()).map_err(|it| it.message);
        assert_eq!(parse("[{a: 1}, {a: {b: [2, 3]}}]").as_deref(), Ok("2 given"));
        assert_eq!(parse("").as_deref(), Ok("0 given"));
        for wrong in ["[1, 2]", "5", "a: 1"] {
            assert_eq!(parse(wrong), Err(NOT_A_LIST.to_owned()), "{wrong}");
        }
        assert!(parse("[").is_err());
    }

    #[test]
    fn a_list_in_brackets_is_rejected_but_its_items_may_have_some() {
        for text in ["[a,b]", r#" ["a", "b"] "#, "[a]", "[]", "[[::1]:1,[::2]:1]"] {
            assert_eq!(Kind::List.parse("list", text).unwrap_err().expected, BARE_LIST, "{text}");
        }
        for text in ["a,b", "", "[::1]", "[::1],[::2]", "[::1]:1", "[Tt]emp[12]", "[a-z0-9]"] {
            assert_eq!(Kind::List.parse("list", text), Ok(Value::Text(text.to_owned())));
        }
    }

    #[test]
    fn free_form_text_keeps_its_padding() {
        assert_eq!(Kind::Text.parse("password", " a "), Ok(Value::Text(" a ".to_owned())));
        assert_eq!(Kind::Word(&["a"]).parse("mode", " A "), Ok(Value::Text("a".to_owned())));
    }
}
