//! Wildcard patterns for channel names.

/// Returns whether `name` matches a wildcard pattern: `*` matches one segment, and a final `>` matches all remaining
/// ones.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    let mut parts = name.split('.');
    let mut tokens = pattern.split('.').peekable();
    while let Some(token) = tokens.next() {
        let Some(part) = parts.next() else { return false };
        if token == ">" && tokens.peek().is_none() {
            return true;
        }
        if token != "*" && token != part {
            return false;
        }
    }
    parts.next().is_none()
}

/// Returns whether `pattern` matches any name that starts with `prefix`, which is empty or ends with a dot.
#[must_use]
pub fn reaches_under(pattern: &str, prefix: &str) -> bool {
    let mut tokens = pattern.split('.').peekable();
    for part in prefix.split_terminator('.') {
        let Some(token) = tokens.next() else { return false };
        if token == ">" && tokens.peek().is_none() {
            return true;
        }
        if token != "*" && token != part {
            return false;
        }
    }
    tokens.next().is_some()
}

/// Returns whether `pattern` matches every name that `other` does, which may be a name or a pattern itself.
#[must_use]
pub fn covers(pattern: &str, other: &str) -> bool {
    let is_open_ended = |text: &str| text == ">" || text.ends_with(".>");

    matches(pattern, other) && (is_open_ended(pattern) || !is_open_ended(other))
}
