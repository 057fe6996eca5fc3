//! Short forms of times, sizes and counts, for tables.

use jiff::Timestamp;

/// Returns a time in RFC 3339 without its fraction of a second.
pub(crate) fn time(text: &str) -> String {
    text.parse::<Timestamp>().map_or_else(|_| text.to_owned(), |time| format!("{time:.0}"))
}

/// Returns how long before `now` a time is, in its largest unit. Both are in RFC 3339.
pub(crate) fn age(time: &str, now: &str) -> Option<String> {
    let seconds = seconds_between(time, now)?.max(0.0).floor();
    let units = [(86_400.0, "d"), (3600.0, "h"), (60.0, "m")];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= 2.0 * size).unwrap_or((1.0, "s"));
    Some(format!("{}{unit}", (seconds / size).floor()))
}

pub(crate) fn seconds_between(earlier: &str, later: &str) -> Option<f64> {
    Some(later.parse::<Timestamp>().ok()?.duration_since(earlier.parse().ok()?).as_secs_f64())
}

/// Returns a size with at most four digits.
#[must_use]
pub fn size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(bits, _)| bytes >> bits > 0) {
        Some((bits, unit)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes} B"),
    }
}

/// Returns a number with its noun, such as `1 message` or `2 messages`.
#[must_use]
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns the first characters of a text, with an ellipsis if there are more.
pub(crate) fn shorten(text: &str, max_characters: usize) -> String {
    if text.chars().nth(max_characters).is_none() {
        return text.to_owned();
    }
    text.chars().take(max_characters.saturating_sub(1)).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_forms() {
        let now = "2026-01-03T00:00:00.5Z";
        assert_eq!(time(now), "2026-01-03T00:00:00Z");
        let ages = ["2026-01-03T00:00:09Z", "2026-01-02T23:58:30Z", "2026-01-02T21:00:00Z", "2026-01-01T00:00:00Z"];
        assert_eq!(ages.map(|time| age(time, now).unwrap()), ["0s", "90s", "3h", "2d"]);
        assert_eq!([size(1023), size(1536), size(3 << 30)], ["1023 B", "1.5 KiB", "3.0 GiB"]);
        assert_eq!([shorten("abc", 3), shorten("äbcd", 3)], ["abc", "äb…"]);
    }
}
