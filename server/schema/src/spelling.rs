//! Suggestions for misspelled names.

/// The min similarity for suggesting a known name in place of a misspelled one.
pub const MIN_SUGGESTION_SIMILARITY: f64 = 0.6;
/// The min similarity of a name and its mistyped form: one mistake in four characters.
const MIN_TYPO_SIMILARITY: f64 = 0.75;

/// Returns how similar two names are, ignoring case: from 0 to 1, where 1 means identical.
#[must_use]
pub fn similarity(one: &str, other: &str) -> f64 {
    strsim::normalized_damerau_levenshtein(&one.to_ascii_lowercase(), &other.to_ascii_lowercase())
}

/// Returns the name that is most similar to `name`, if any is similar enough. For dotted names, the right last part
/// under a wrong or missing prefix also counts as similar.
pub fn nearest<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let score = |other: &str| similarity(name, other).max(similarity(leaf(name), leaf(other)) * 0.9);
    let near = names.into_iter().map(|other| (score(other), other));
    let near = near.filter(|(score, _)| *score >= MIN_SUGGESTION_SIMILARITY);
    near.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, other)| other)
}

/// Returns ", did you mean `…`?" with the [`nearest`] name, or an empty string.
pub fn did_you_mean<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> String {
    nearest(name, names).map(|near| format!(", did you mean `{near}`?")).unwrap_or_default()
}

/// Returns the last part of a dotted name.
#[must_use]
pub fn leaf(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// Returns the name that differs from `name` only as by a typing error. It is stricter than [`nearest`], because the
/// names that users give to their channels often resemble each other.
pub fn mistyped<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let candidates = names.into_iter().filter(|other| *other != name && other.len().abs_diff(name.len()) <= 2);
    let near =
        candidates.map(|other| (similarity(name, other), other)).filter(|(score, _)| *score >= MIN_TYPO_SIMILARITY);

    near.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, other)| other)
}
