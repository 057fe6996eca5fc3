//! Extracts the examples from the manual.

/// Returns the code blocks in `language` from `page`.
#[must_use]
pub fn examples<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let blocks = page.split("\n```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Returns the part of `page` that begins with `start` and ends before the next `end`.
///
/// # Panics
///
/// Panics if either is missing.
#[must_use]
pub fn between<'a>(page: &'a str, start: &str, end: &str) -> &'a str {
    let rest = &page[page.find(start).expect(start)..];
    &rest[..rest.find(end).expect(end)]
}
