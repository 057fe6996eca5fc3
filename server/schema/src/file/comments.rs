//! Comments in JSON files.

/// Replaces each `//`, `#` and `/* */` comment with spaces, so that an error in the rest keeps its line and column. A
/// block comment without an end stays, for the JSON parser to reject.
#[must_use]
pub fn without_json_comments(text: &str) -> String {
    let mut json = String::with_capacity(text.len());
    let mut rest = text;

    while let Some(start) = rest.find(['"', '/', '#']) {
        json.push_str(&rest[..start]);
        rest = &rest[start..];

        if rest.starts_with('"') {
            let length = string_length(rest);
            json.push_str(&rest[..length]);
            rest = &rest[length..];
        } else if let Some(length) = comment_length(rest) {
            json.extend(rest[..length].bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }));
            rest = &rest[length..];
        } else {
            break;
        }
    }

    json + rest
}

fn string_length(text: &str) -> usize {
    let mut is_escaped = false;
    for (index, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return index + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    text.len()
}

fn comment_length(text: &str) -> Option<usize> {
    if text.starts_with('#') || text.starts_with("//") {
        return Some(text.find(['\n', '\r']).unwrap_or(text.len()));
    }

    Some(text.strip_prefix("/*")?.find("*/")? + "/**/".len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_become_spaces_and_strings_stay() {
        assert_eq!(without_json_comments("#\"\r[1,/*a\n*/2]//é"), "  \r[1,   \n  2]    ");

        for text in [r#"["a//b", "\"/*#*/", "\\", " #"]"#, "[1] /*/", "[1 / 2]", "[\"#"] {
            assert_eq!(without_json_comments(text), text);
        }
    }
}
