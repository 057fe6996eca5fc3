//! The encodings in which keys, certificates and policies may be given.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_schema::file::without_json_comments;
use kubemq_schema::text::decode;

/// Decodes the text from base64 if the decoded form starts with one of the expected prefixes; otherwise returns it
/// unchanged. Tools that generate cluster configuration encode it in base64.
#[must_use]
pub fn decode_if_base64(text: &str, prefixes: &[&str]) -> String {
    let has_prefix = |text: &str| prefixes.iter().any(|prefix| text.trim_start().starts_with(prefix));
    let joined: String = text.split_whitespace().collect();
    let plain = STANDARD.decode(joined).ok().and_then(|bytes| decode(&bytes).ok());
    plain.as_deref().filter(|plain| has_prefix(plain)).unwrap_or(text).to_owned()
}

/// Returns the JSON of a policy or a routing table, which may be in base64 and may have comments.
#[must_use]
pub fn decode_json_list(text: &str) -> String {
    without_json_comments(&decode_if_base64(text, &["[", "//", "/*", "#"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_may_be_in_base64() {
        let prefixes = ["-----BEGIN ", "["];
        assert_eq!(decode_if_base64("[1]", &prefixes), "[1]");
        assert_eq!(decode_if_base64(&STANDARD.encode("[1]"), &prefixes), "[1]");
        assert_eq!(decode_if_base64(&STANDARD.encode("\u{feff}[1]"), &prefixes), "[1]");
        assert_eq!(decode_if_base64("neither", &prefixes), "neither");
        assert_eq!(decode_if_base64(&STANDARD.encode("neither"), &prefixes), STANDARD.encode("neither"));
    }
}
