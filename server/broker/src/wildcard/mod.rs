//! Wildcard patterns for channel names. The functions compare one pattern; a [`PatternIndex`] searches many.

mod index;
mod trie;

pub use self::index::PatternIndex;
pub use self::trie::{Edge, PatternTrie};

/// Matches one segment.
const ANY: &str = "*";
/// Matches all remaining segments, if it ends a pattern.
const REST: &str = ">";

/// Returns whether a segment of `pattern` is `*` or `>`.
#[must_use]
pub fn has_wildcard(pattern: &str) -> bool {
    pattern.split('.').any(|token| token == ANY || token == REST)
}

/// Returns the text before the first wildcard of `pattern`. Every name that the pattern matches starts with it.
pub(crate) fn literal_prefix(pattern: &str) -> &str {
    let literals = pattern.split_inclusive('.').take_while(|token| !matches!(token.trim_end_matches('.'), ANY | REST));

    &pattern[..literals.map(str::len).sum()]
}

/// Returns whether `name` matches a wildcard pattern: `*` matches one segment, and a final `>` matches all remaining
/// ones.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    let mut parts = name.split('.');
    let mut tokens = pattern.split('.').peekable();
    while let Some(token) = tokens.next() {
        let Some(part) = parts.next() else { return false };
        if token == REST && tokens.peek().is_none() {
            return true;
        }
        if token != ANY && token != part {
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
        if token == REST && tokens.peek().is_none() {
            return true;
        }
        if token != ANY && token != part {
            return false;
        }
    }
    tokens.next().is_some()
}

/// Returns whether `pattern` matches every name that `other` does, which may be a name or a pattern itself.
#[must_use]
pub fn covers(pattern: &str, other: &str) -> bool {
    matches(pattern, other) && (is_open_ended(pattern) || !is_open_ended(other))
}

fn is_open_ended(pattern: &str) -> bool {
    pattern == REST || pattern.ends_with(".>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_literal_prefix_ends_before_the_first_wildcard() {
        for (pattern, prefix) in [("a.b", "a.b"), ("a.b.>", "a.b."), ("a.*.c", "a."), ("a*.*", "a*."), ("*.a", "")] {
            assert_eq!(literal_prefix(pattern), prefix);
        }
    }

    #[test]
    fn only_whole_segments_are_wildcards() {
        for (pattern, expected) in [("a.*", true), (">", true), ("a.>.b", true), ("a*", false), ("a>b.c", false)] {
            assert_eq!(has_wildcard(pattern), expected, "{pattern}");
        }
    }
}
