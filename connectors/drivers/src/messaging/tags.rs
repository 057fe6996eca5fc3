//! Maps the headers and attributes of another broker's message to tags, such as `kafka.key` and `kafka.h.trace-id`.
//!
//! A target of the same kind reverses the mapping, so that a message is unchanged after passing through a channel. If a
//! header name is repeated, the second gets the suffix `.1`, and so on. A value that is not UTF-8 is base64-encoded
//! under `h64` instead of `h`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_connectors::{Failure, path};

/// Adds a header. `repeat` is the number of earlier headers with the same name.
pub(crate) fn push_header(tags: &mut Vec<(String, String)>, kind: &str, name: &str, repeat: usize, value: &[u8]) {
    if name == path::TAG {
        // A message has a single bridge path, even if it passes through different broker products.
        tags.push((name.to_owned(), String::from_utf8_lossy(value).into_owned()));
        return;
    }
    // A name that already ends like a repetition suffix always gets an explicit suffix.
    let number = if repeat > 0 || repetition(name).is_some() { format!(".{repeat}") } else { String::new() };
    tags.push(match std::str::from_utf8(value) {
        Ok(text) => (format!("{kind}.h.{name}{number}"), text.to_owned()),
        Err(_) => (format!("{kind}.h64.{name}{number}"), STANDARD.encode(value)),
    });
}

/// Adds headers in order.
pub(crate) fn push_headers<'a>(
    tags: &mut Vec<(String, String)>,
    kind: &str,
    headers: impl IntoIterator<Item = (&'a str, &'a [u8])>,
) {
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    for (name, value) in headers {
        let repeat = seen.entry(name).or_default();
        push_header(tags, kind, name, *repeat, value);
        *repeat += 1;
    }
}

/// Returns the headers for an outgoing message: those that it originally arrived with, plus its other tags under their
/// own names. This kind's tags that are not headers, such as `kafka.offset`, are omitted.
///
/// # Errors
///
/// A permanent failure if a tag under `h64` is not base64.
pub(crate) fn headers(tags: &BTreeMap<String, String>, kind: &str) -> Result<Vec<(String, Bytes)>, Failure> {
    let mut found = Vec::new();
    for (tag, value) in tags {
        let Some(suffix) = tag.strip_prefix(kind).and_then(|rest| rest.strip_prefix('.')) else {
            found.push((tag.clone(), 0, Bytes::copy_from_slice(value.as_bytes())));
            continue;
        };
        let (name, value) = if let Some(name) = suffix.strip_prefix("h.") {
            (name, Bytes::copy_from_slice(value.as_bytes()))
        } else if let Some(name) = suffix.strip_prefix("h64.") {
            (name, from_base64(tag, value)?)
        } else {
            continue;
        };
        let (name, repeat) = repetition(name).unwrap_or((name, 0));
        found.push((name.to_owned(), repeat, value));
    }
    found.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
    Ok(found.into_iter().map(|(name, _, value)| (name, value)).collect())
}

/// Decodes a base64 tag value.
///
/// # Errors
///
/// A permanent failure that names the tag.
pub(crate) fn from_base64(tag: &str, value: &str) -> Result<Bytes, Failure> {
    let bytes =
        STANDARD.decode(value).map_err(|_| Failure::permanent(format_args!("the tag `{tag}` is not base64")))?;
    Ok(bytes.into())
}

/// Splits `name.1`.
fn repetition(name: &str) -> Option<(&str, usize)> {
    let (name, number) = name.rsplit_once('.')?;
    Some((name, number.parse().ok()?))
}

/// Formats a time as the metadata of KubeMQ's connectors does: `2025-03-01 09:30:00.25 +0000 UTC`.
pub(crate) fn go_time(milliseconds: i64) -> String {
    let days = milliseconds.div_euclid(86_400_000);
    let in_day = milliseconds.rem_euclid(86_400_000);
    // Convert days to a date, using years that start in March so that the leap day comes last.
    let shifted = days + 719_468;
    let era = shifted.div_euclid(146_097);
    let of_era = shifted.rem_euclid(146_097);
    let year_of_era = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * from_march + 2) / 5 + 1;
    let month = (from_march + 2) % 12 + 1;
    let year = era * 400 + year_of_era + i64::from(month <= 2);
    let seconds = in_day / 1000;
    let fraction = in_day % 1000;
    let fraction = if fraction == 0 { String::new() } else { format!(".{fraction:03}") };
    format!(
        "{year:04}-{month:02}-{day:02} {:02}:{:02}:{:02}{} +0000 UTC",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60,
        fraction.trim_end_matches('0')
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_through_tags() {
        let headers: &[(&str, &[u8])] = &[
            ("a", b"first"),
            ("a", b"second"),
            ("b", b"\xff\x00"),
            ("version.2", b"x"),
            ("version.2", b"y"),
            ("z", b""),
        ];
        let mut tags = vec![("kafka.offset".to_owned(), "7".to_owned())];
        push_headers(&mut tags, "kafka", headers.iter().copied());
        let tags: BTreeMap<String, String> = tags.into_iter().collect();
        assert_eq!(tags["kafka.h.a.1"], "second");
        let back = super::headers(&tags, "kafka").unwrap();
        let back: Vec<(&str, &[u8])> = back.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
        assert_eq!(back, headers);
    }

    #[test]
    fn other_tags_become_headers() {
        let tags = [("region".to_owned(), "eu".to_owned()), ("nats.h.x".to_owned(), "1".to_owned())].into();
        let headers = headers(&tags, "kafka").unwrap();
        assert_eq!(headers, [("nats.h.x".to_owned(), "1".into()), ("region".to_owned(), Bytes::from("eu"))]);
    }

    #[test]
    fn error_names_the_tag_with_invalid_base64() {
        let tags = [("kafka.h64.x".to_owned(), "?".to_owned())].into();
        assert_eq!(headers(&tags, "kafka").unwrap_err().to_string(), "the tag `kafka.h64.x` is not base64");
    }

    #[test]
    fn times_are_formatted_like_go() {
        assert_eq!(go_time(0), "1970-01-01 00:00:00 +0000 UTC");
        assert_eq!(go_time(1_709_164_800_250), "2024-02-29 00:00:00.25 +0000 UTC");
        assert_eq!(go_time(1_735_689_599_999), "2024-12-31 23:59:59.999 +0000 UTC");
        assert_eq!(go_time(-1000), "1969-12-31 23:59:59 +0000 UTC");
    }
}
