//! Keeps text from messages, names and errors from controlling the terminal.
//!
//! A control character becomes `\uXXXX`. Inside a JSON string that means the same character, so JSON stays valid and
//! keeps its value.

use std::borrow::Cow;

/// Escapes text that may span lines. Line feeds and tabs stay.
#[must_use]
pub fn lines(text: &str) -> Cow<'_, str> {
    // A loop without an early exit is vectorized.
    let is_plain = |byte| matches!(byte, b' '..=b'~' | b'\n');
    if text.bytes().fold(true, |all, byte| all & is_plain(byte)) {
        return text.into();
    }

    escape(text, |character| !matches!(character, '\n' | '\t') && is_control(character))
}

/// Escapes text that must stay on one line, such as a cell of a table.
#[must_use]
pub fn one_line(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// Includes the characters that reorder or break the text around them.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, is_unsafe: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_unsafe) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            safe if !is_unsafe(safe) => escaped.push(safe),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            other => escaped.push_str(&format!("\\u{:04x}", u32::from(other))),
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_json_keeps_its_value() {
        let text = "é\u{1b}[2J\u{9b}0m\u{7f}\u{202e}\r\n\t";
        assert_eq!(lines(text), "é\\u001b[2J\\u009b0m\\u007f\\u202e\\r\n\t");
        assert!(one_line(text).ends_with("\\r\\n\\t"));
        let json = serde_json::to_string(text).unwrap();
        assert_eq!(serde_json::from_str::<String>(&lines(&json)).unwrap(), text);
    }
}
