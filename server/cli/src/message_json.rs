//! Prints a message of any pattern: first its fields, then its body exactly as it was sent.

use std::io;

use kubemq_cli_text::body::{on_one_line, readable, without_carriage_returns};
use serde::Serialize;

use super::output::{self, Format};

/// Prints a message, or only the bytes of its body if `raw` is set.
pub(super) fn print(format: Format, raw: bool, view: &impl Serialize, body: &[u8]) -> io::Result<()> {
    if raw { output::bytes(body) } else { output::line(text(format, view, body)?) }
}

/// Returns a message's fields and body as JSON: indented for table output, and on one line for JSON output.
pub(super) fn text(format: Format, view: &impl Serialize, body: &[u8]) -> serde_json::Result<String> {
    let (name, body) = readable(body)?;
    Ok(match format {
        Format::Table => {
            let view = output::indented(view)?;
            let body = without_carriage_returns(&body);
            format!("{},\n    \"{name}\": {body}\n}}", view.strip_suffix("\n}").unwrap_or(&view))
        }
        Format::Json => {
            let view = serde_json::to_string(view)?;
            let body = on_one_line(&body);
            format!("{},\"{name}\":{body}}}", view.strip_suffix('}').unwrap_or(&view))
        }
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_body_is_shown_as_it_was_sent() {
        let view = BTreeMap::from([("tags", BTreeMap::from([("k", "v")]))]);
        let exact = r#"{"b":12345678901234567890123,"a":1.10,"a":1e999}"#;
        let rows = [
            ("plain \"text\"".as_bytes(), r#""body_string":"plain \"text\"""#),
            (b"", r#""body_string":"""#),
            (exact.as_bytes(), &format!("\"body_json\":{exact}")),
            (b"{\n  \"a\": \"x  y\",\r\n  \"b\": [1, 2]\n}\n", r#""body_json":{"a": "x  y","b": [1, 2]}"#),
            // Valid base64 is shown as it is, not decoded.
            (b"aGVsbG8=", r#""body_string":"aGVsbG8=""#),
            (&[0xFF, 0xFE], r#""body_base64":"//4=""#),
            (b"\"\xFF\"", r#""body_base64":"Iv8i""#),
        ];
        for (body, expected) in rows {
            let shown = text(Format::Json, &view, body).unwrap();
            assert_eq!(shown, format!(r#"{{"tags":{{"k":"v"}},{expected}}}"#));
        }
        let shown = text(Format::Table, &view, b"{\"a\":\n1}").unwrap();
        assert_eq!(shown, "{\n    \"tags\": {\n        \"k\": \"v\"\n    },\n    \"body_json\": {\"a\":\n1}\n}");
    }
}
