//! The search for a text in a message.

use std::borrow::Cow;

use kubemq_formats::Message;
use regex::bytes::{Regex, RegexBuilder};

use super::record::{RecordView, TAG_PREFIX};
use crate::error::ManagementError;

/// The max length of a text to search for.
pub const MAX_TEXT_BYTES: usize = 1024;
/// How many layers of JSON escapes are undone. An envelope that holds a JSON document as a string has two.
const MAX_ESCAPE_LAYERS: usize = 3;
/// The characters around which JSON allows white space.
const JSON_PUNCTUATION: [char; 6] = ['{', '}', '[', ']', ',', ':'];
/// Matches any amount of that white space.
const SPACES: &str = r"[ \t\r\n]*";
/// Matches a byte that is no part of a word.
const NO_LETTER: &str = r"(?-u:[^0-9A-Za-z_\x80-\xFF])";

/// Where and how a text is searched for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextScope {
    /// Like `Everywhere`, but in a Kafka record's key and headers instead of its tags, and whatever white space pasting
    /// has added.
    AsShown,
    /// In any case, in the id, the metadata, the body, the tags and the reason, also where JSON has escaped it. Versions
    /// below protocol level 9 run jobs this way.
    Everywhere,
    /// Byte for byte, in the id, the metadata and the body. Versions below protocol level 5 run jobs this way.
    Exact,
}

/// A text that a message must contain.
#[derive(Clone, Debug)]
pub(super) struct TextSearch {
    pattern: Regex,
    scope: TextScope,
    /// Whether a Kafka record is searched as it is shown. A text that names a stored tag is looked for in the tags.
    decodes_records: bool,
}

impl TextSearch {
    pub(super) fn new(text: &str, scope: TextScope) -> Result<Self, ManagementError> {
        let source = || if scope == TextScope::AsShown { pasted(text) } else { regex::escape(text) };
        let compile = || RegexBuilder::new(&source()).case_insensitive(scope != TextScope::Exact).build();
        let pattern = (text.len() <= MAX_TEXT_BYTES).then(compile).and_then(Result::ok);
        let too_long =
            || ManagementError::invalid("/text", format!("the text may have at most {MAX_TEXT_BYTES} bytes"));
        let decodes_records = scope == TextScope::AsShown && !text.contains(TAG_PREFIX);

        Ok(Self { pattern: pattern.ok_or_else(too_long)?, scope, decodes_records })
    }

    pub(super) fn matches(&self, message: &Message, reason: Option<&str>) -> bool {
        let Message { id, metadata, body, tags, .. } = message;
        let content = [id.as_bytes(), metadata.as_bytes(), body];
        if self.scope == TextScope::Exact {
            return content.iter().any(|field| self.pattern.is_match(field));
        }
        if content.into_iter().chain(reason.map(str::as_bytes)).any(|field| self.is_in(field)) {
            return true;
        }

        let is_in_pair = |name: &str, value: &str| self.is_in(format!("{name}={value}").as_bytes());
        match self.decodes_records.then(|| RecordView::of(tags)).flatten() {
            Some(record) => {
                record.key().is_some_and(|key| self.is_in(key.as_bytes()))
                    || record.headers.iter().any(|(name, value)| is_in_pair(name, value.as_deref().unwrap_or_default()))
            }
            None => tags.iter().any(|(name, value)| is_in_pair(name, value)),
        }
    }

    fn is_in(&self, field: &[u8]) -> bool {
        let mut field = Cow::Borrowed(field);
        for _ in 0..MAX_ESCAPE_LAYERS {
            if self.pattern.is_match(&field) {
                return true;
            }
            let Some(plain) = unescape(&field) else { return false };
            field = plain.into();
        }
        self.pattern.is_match(&field)
    }
}

/// Returns the pattern for a text that may have been copied from formatted JSON, or with the white space around it.
///
/// That white space still ends a word, so `order 1 ` does not find `order 12`.
fn pasted(text: &str) -> String {
    let core = text.trim_ascii();
    if core.is_empty() {
        return regex::escape(text);
    }

    let mut pattern = if core.contains(['"', '{', '[']) { with_any_layout(core) } else { regex::escape(core) };
    if !text.starts_with(core) && core.starts_with(char::is_alphanumeric) {
        pattern = format!("(?:^|{NO_LETTER}){pattern}");
    }
    if !text.ends_with(core) && core.ends_with(char::is_alphanumeric) {
        pattern = format!("{pattern}(?:$|{NO_LETTER})");
    }
    pattern
}

/// Returns the pattern for a piece of JSON with any white space around its punctuation.
fn with_any_layout(json: &str) -> String {
    let mut tokens = Vec::new();
    for piece in json.split_inclusive(JSON_PUNCTUATION) {
        let value = piece.trim_end_matches(JSON_PUNCTUATION);
        tokens.extend([value.trim_ascii(), &piece[value.len()..]]);
    }

    tokens.retain(|token| !token.is_empty());
    tokens.into_iter().map(regex::escape).collect::<Vec<_>>().join(SPACES)
}

/// Undoes the escapes of JSON strings anywhere in a text. Returns `None` if it has none.
fn unescape(text: &[u8]) -> Option<Vec<u8>> {
    if !text.contains(&b'\\') {
        return None;
    }
    let mut plain = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.iter().position(|byte| *byte == b'\\') {
        let (character, length) = escape(&rest[start..]).unwrap_or(('\\', 1));
        plain.extend_from_slice(&rest[..start]);
        plain.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = &rest[start + length..];
    }
    plain.extend_from_slice(rest);
    (plain.len() < text.len()).then_some(plain)
}

/// Returns the character for which the escape at the start of `text` stands, and the length of that escape.
fn escape(text: &[u8]) -> Option<(char, usize)> {
    let character = match *text.get(1)? {
        byte @ (b'"' | b'\\' | b'/') => char::from(byte),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let units = text.chunks(6).take(2).map_while(code_unit);
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
    };
    Some((character, 2))
}

/// Parses `\uXXXX`.
fn code_unit(escape: &[u8]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u").filter(|it| it.len() == 4 && it.iter().all(u8::is_ascii_hexdigit))?;
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds(text: &str, body: &[u8], scope: TextScope) -> bool {
        let tags = [("Region".to_owned(), "Europe".to_owned())].into();
        let message = Message { body: body.to_vec().into(), tags, ..Message::default() };
        TextSearch::new(text, scope).unwrap().matches(&message, Some("Timed out"))
    }

    #[test]
    fn a_text_is_found_in_any_case_and_behind_escapes() {
        let rows: [(&str, &[u8]); 10] = [
            ("müller", "MÜLLER".as_bytes()),
            ("Müller", br#"{"name": "M\u00FCller"}"#),
            ("https://a.example/b", br#""https:\/\/a.example\/b""#),
            ("say \"hi\"", br#""say \"hi\"""#),
            ("C:\\new", br#""C:\\new""#),
            ("😀!", br#""\ud83d\ude00!""#),
            ("café", br#"{"Message": "{\"item\": \"caf\\u00e9\"}"}"#),
            ("é", b"\xff\\ud83d \\u12 \\x \\u00e9\\"),
            ("region=europe", b""),
            ("timed OUT", b""),
        ];
        for (text, body) in rows {
            assert!(finds(text, body, TextScope::Everywhere), "{text}");
            assert!(finds(text, body, TextScope::AsShown), "{text}");
            assert!(!finds(text, body, TextScope::Exact), "{text}");
        }
        assert!(finds("M\\u00fc", br"M\u00fcller", TextScope::Everywhere), "the escaped form is found too");
        assert!(!finds("a.c", b"abc", TextScope::Everywhere), "the text is no regular expression");
        assert!(TextSearch::new(&"k".repeat(MAX_TEXT_BYTES), TextScope::Everywhere).is_ok());
    }

    #[test]
    fn pasted_text_is_found_whatever_its_layout() {
        let body = br#"{"order":12,"items":["tea", "two words"]}"#;
        for text in ["12 ", " tea\n", r#""order": 12,   "items": [ "tea","#, "{\n  \"order\": 12,"] {
            assert!(finds(text, body, TextScope::AsShown), "{text}");
            assert!(!finds(text, body, TextScope::Everywhere), "{text}");
        }
        for text in ["1 ", " 2", r#""twowords""#, "\t"] {
            assert!(!finds(text, body, TextScope::AsShown), "{text}");
        }
        assert!(TextSearch::new(&"[k".repeat(MAX_TEXT_BYTES / 2), TextScope::AsShown).is_ok());
    }
}
