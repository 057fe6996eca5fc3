//! Templates with placeholders for parts of a message. A binding uses them to tell a target what to do with messages
//! whose senders know nothing about that target.
//!
//! In a SQL statement a placeholder is written `:message_id` and is bound as a parameter, so it never becomes SQL text.
//! In a key, a path or a URL it is written `{message_id}`.
//!
//! | Placeholder | Value |
//! |---|---|
//! | `message_id`, `channel`, `sequence`, `client_id`, `metadata` | that attribute of the message |
//! | `date`, `year`, `month`, `day`, `hour` | when the message was sent, in UTC |
//! | `record_date`, `record_year` and so on | the same for its Kafka record, if it is one |
//! | `body` | the whole body |
//! | `body.customer.id` | a field of a JSON body |
//! | `tags.NAME` | a tag |

use std::borrow::Cow;
use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::tz::Offset;
use kubemq_runtime::Clock;
use serde_json::value::RawValue;

use crate::{Failure, Message};

/// The placeholders, for error messages.
const PLACEHOLDERS: &str = "message_id, channel, sequence, client_id, metadata, date, year, month, day, hour, \
     record_date, record_year, record_month, record_day, record_hour, body, body.FIELD, tags.NAME";
/// The tag with the time of a Kafka record.
const RECORD_TIME_TAG: &str = "kafka.timestamp_ms";

/// A part of a message that a placeholder refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessagePart {
    /// The message's id.
    Id,
    /// Its channel.
    Channel,
    /// Its sequence in the channel.
    Sequence,
    /// The client that sent it.
    Client,
    /// Its metadata.
    Metadata,
    /// A part of the time at which it was sent.
    Time(TimePart),
    /// A part of the time of its Kafka record, or else of the time at which it was sent.
    RecordTime(TimePart),
    /// Its body.
    Body,
    /// A field of its JSON body, by path.
    Field(Vec<String>),
    /// One of its tags.
    Tag(String),
}

/// A part of a time in UTC, with leading zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimePart {
    /// Such as `2025-01-27`.
    Date,
    /// Such as `2025`.
    Year,
    /// From `01` to `12`.
    Month,
    /// From `01` to `31`.
    Day,
    /// From `00` to `23`.
    Hour,
}

impl TimePart {
    const ALL: [Self; 5] = [Self::Date, Self::Year, Self::Month, Self::Day, Self::Hour];

    fn name(self) -> &'static str {
        match self {
            Self::Date => "date",
            Self::Year => "year",
            Self::Month => "month",
            Self::Day => "day",
            Self::Hour => "hour",
        }
    }

    fn of(self, time: Timestamp) -> String {
        let time = Offset::UTC.to_datetime(time);
        match self {
            Self::Date => time.date().to_string(),
            Self::Year => time.year().to_string(),
            Self::Month => format!("{:02}", time.month()),
            Self::Day => format!("{:02}", time.day()),
            Self::Hour => format!("{:02}", time.hour()),
        }
    }
}

/// Returns when a message was stored in its channel, or else the time of its Kafka record, or else the current time.
fn time_of(message: &Message) -> Timestamp {
    let stored = Some(message.sent_at / 1_000_000).filter(|time| *time > 0);
    let known = stored.or_else(|| record_time(message)).and_then(|time| Timestamp::from_millisecond(time).ok());
    known.or_else(|| Timestamp::from_nanosecond(Clock::real().wall().0.into()).ok()).unwrap_or_default()
}

fn record_timestamp(message: &Message) -> Option<Timestamp> {
    Timestamp::from_millisecond(record_time(message)?).ok()
}

/// Returns the time of a message's Kafka record, in milliseconds since the Unix epoch.
pub(crate) fn record_time(message: &Message) -> Option<i64> {
    message.tags.get(RECORD_TIME_TAG)?.parse::<i64>().ok().filter(|time| *time >= 0)
}

/// The value of a part of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extracted<'a> {
    /// The field or tag is missing, or the field is `null`.
    Missing,
    /// Plain text.
    Text(&'a str),
    /// A JSON value exactly as it was written, so that a number keeps all of its digits.
    Json(Cow<'a, str>),
}

impl MessagePart {
    /// Parses a placeholder name.
    ///
    /// # Errors
    ///
    /// A permanent failure if the name is unknown.
    pub fn parse(name: &str) -> Result<Self, Failure> {
        if let Some(part) = TimePart::ALL.into_iter().find(|part| part.name() == name) {
            return Ok(Self::Time(part));
        }
        if let Some(part) = TimePart::ALL.into_iter().find(|part| name.strip_prefix("record_") == Some(part.name())) {
            return Ok(Self::RecordTime(part));
        }

        Ok(match name {
            "message_id" => Self::Id,
            "channel" => Self::Channel,
            "sequence" => Self::Sequence,
            "client_id" => Self::Client,
            "metadata" => Self::Metadata,
            "body" => Self::Body,
            _ => match name.split_once('.') {
                Some(("body", path)) if !path.is_empty() => Self::Field(path.split('.').map(str::to_owned).collect()),
                Some(("tags", tag)) if !tag.is_empty() => Self::Tag(tag.to_owned()),
                _ => {
                    return Err(Failure::permanent(format_args!(
                        "`{name}` is not a known placeholder; use one of: {PLACEHOLDERS}"
                    )));
                }
            },
        })
    }

    /// Returns whether this is a field that the message sets to `null`, as opposed to one that it lacks.
    #[must_use]
    pub fn is_null(&self, message: &Message) -> bool {
        matches!(self, Self::Field(path) if matches!(field(&message.body, path), Ok(Some("null"))))
    }

    /// Returns this part of a message. A body that is not UTF-8 is an error, so callers that accept bytes should
    /// use [`Message::body`] for [`MessagePart::Body`].
    ///
    /// # Errors
    ///
    /// A permanent failure if a field is requested from a body that is not JSON, or if the body is not UTF-8.
    pub fn extract<'a>(&self, message: &'a Message) -> Result<Extracted<'a>, Failure> {
        Ok(match self {
            Self::Id => Extracted::Text(&message.id),
            Self::Channel => Extracted::Text(message.output_channel.as_ref().unwrap_or(&message.channel)),
            Self::Sequence => Extracted::Json(message.sequence.to_string().into()),
            Self::Client => Extracted::Text(&message.client),
            Self::Metadata => Extracted::Text(&message.metadata),
            Self::Time(part) => Extracted::Json(format!("\"{}\"", part.of(time_of(message))).into()),
            Self::RecordTime(part) => {
                let time = record_timestamp(message).unwrap_or_else(|| time_of(message));
                Extracted::Json(format!("\"{}\"", part.of(time)).into())
            }
            Self::Body => Extracted::Text(
                std::str::from_utf8(&message.body).map_err(|_| Failure::permanent("the body is not valid UTF-8"))?,
            ),
            Self::Tag(name) => message.tags.get(name).map_or(Extracted::Missing, |tag| Extracted::Text(tag)),
            Self::Field(path) => match field(&message.body, path).map_err(not_json)? {
                None | Some("null") => Extracted::Missing,
                Some(json) => Extracted::Json(json.into()),
            },
        })
    }
}

/// Returns the JSON text at a path of member names and array indexes.
fn field<'a>(body: &'a [u8], path: &[String]) -> Result<Option<&'a str>, serde_json::Error> {
    let mut json = kubemq_schema::json::source(body);
    let mut found = None;
    for name in path {
        let inner = match json.trim_ascii_start().first() {
            Some(b'{') => serde_json::from_slice::<BTreeMap<String, &RawValue>>(json)?.remove(name),
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_slice(json)?;
                name.parse::<usize>().ok().and_then(|index| items.get(index).copied())
            }
            _ => serde_json::from_slice::<&RawValue>(json).map(|_| None)?,
        };
        let Some(inner) = inner else { return Ok(None) };
        json = inner.get().as_bytes();
        found = Some(inner.get());
    }
    Ok(found)
}

/// The failure for a string that is valid JSON but cannot be decoded.
pub fn unpaired_surrogate(field: impl std::fmt::Display) -> Failure {
    Failure::permanent(format_args!("`{field}` is not valid Unicode: it has a \\u escape for half of a surrogate pair"))
}

fn not_json(error: serde_json::Error) -> Failure {
    Failure::permanent(format_args!("the body is not JSON: {error}"))
}

/// A string with placeholders, such as `customers/{body.id}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(Vec<TemplatePiece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum TemplatePiece {
    Text(String),
    MessagePart(MessagePart),
}

impl Template {
    /// Parses a template. `{{` and `}}` are literal braces.
    ///
    /// # Errors
    ///
    /// A permanent failure if a brace is unmatched or a placeholder is unknown.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let mut pieces = Vec::new();
        let mut literal = String::new();
        let mut rest = text;
        while let Some(at) = rest.find(['{', '}']) {
            literal.push_str(&rest[..at]);
            let brace = &rest[at..=at];
            rest = &rest[at + 1..];
            if let Some(after) = rest.strip_prefix(brace) {
                literal.push_str(brace);
                rest = after;
                continue;
            }
            let closed = rest.split_once('}').filter(|_| brace == "{");
            let Some((name, after)) = closed else {
                return Err(Failure::permanent(format_args!(
                    "`{text}` has an unmatched brace; write `{brace}{brace}` for a literal brace"
                )));
            };
            if !literal.is_empty() {
                pieces.push(TemplatePiece::Text(std::mem::take(&mut literal)));
            }
            pieces.push(TemplatePiece::MessagePart(MessagePart::parse(name.trim())?));
            rest = after;
        }
        literal.push_str(rest);
        if !literal.is_empty() {
            pieces.push(TemplatePiece::Text(literal));
        }
        Ok(Self(pieces))
    }

    /// Parses a template that may contain a secret.
    ///
    /// # Errors
    ///
    /// As [`Template::parse`], but the failure quotes no part of the text.
    pub fn parse_secret(text: &str) -> Result<Self, Failure> {
        Self::parse(text).map_err(|_| {
            Failure::permanent(format_args!(
                "it has an unmatched brace, or a name in braces that is not a known placeholder ({PLACEHOLDERS}); \
                 write `{{{{` and `}}}}` for literal braces, also in variables and files"
            ))
        })
    }

    /// Renders the template for a message. `escape` is applied to each placeholder's value, but not to the surrounding
    /// text.
    ///
    /// # Errors
    ///
    /// As [`MessagePart::extract`]. Also a permanent failure if the message lacks a part, because the key or URL would
    /// then refer to something else.
    pub fn render(&self, message: &Message, escape: fn(&str) -> String) -> Result<String, Failure> {
        self.try_render(message, &|value| Ok(escape(value)))
    }

    /// Like [`render`](Self::render), for a target whose syntax cannot express every value.
    ///
    /// # Errors
    ///
    /// Also the failure of `escape`.
    pub fn try_render(
        &self,
        message: &Message,
        escape: &dyn Fn(&str) -> Result<String, Failure>,
    ) -> Result<String, Failure> {
        let mut output = String::new();
        // The date and the hour must come from one reading of the clock.
        let mut time = None;
        for piece in &self.0 {
            match piece {
                TemplatePiece::Text(text) => output.push_str(text),
                TemplatePiece::MessagePart(MessagePart::Time(part)) => {
                    output.push_str(&escape(&part.of(*time.get_or_insert_with(|| time_of(message))))?);
                }
                TemplatePiece::MessagePart(MessagePart::RecordTime(part)) => {
                    let sent_at = *time.get_or_insert_with(|| time_of(message));
                    output.push_str(&escape(&part.of(record_timestamp(message).unwrap_or(sent_at)))?);
                }
                TemplatePiece::MessagePart(part) => output.push_str(&match part.extract(message)? {
                    Extracted::Missing => return Err(Failure::permanent(format_args!("the message has no {part}"))),
                    Extracted::Text(text) => escape(text)?,
                    Extracted::Json(json) if json.starts_with('"') => {
                        escape(&serde_json::from_str::<String>(&json).map_err(|_| unpaired_surrogate(part))?)?
                    }
                    Extracted::Json(json) => escape(&json)?,
                }),
            }
        }
        Ok(output)
    }

    /// Returns the text before the first placeholder.
    #[must_use]
    pub fn prefix(&self) -> &str {
        match self.0.first() {
            Some(TemplatePiece::Text(text)) => text,
            _ => "",
        }
    }

    /// Returns the placeholders.
    pub fn parts(&self) -> impl Iterator<Item = &MessagePart> {
        self.0.iter().filter_map(|piece| match piece {
            TemplatePiece::MessagePart(part) => Some(part),
            TemplatePiece::Text(_) => None,
        })
    }
}

/// Escapes a value for use in one path segment. The result adds no folder, cannot refer to another folder, and is never
/// empty.
#[must_use]
pub fn escape_path_segment(part: &str) -> String {
    match part {
        // No other input maps to this.
        "" => return "%".into(),
        "." | ".." => return part.replace('.', "%2E"),
        _ => {}
    }
    let mut name = String::with_capacity(part.len());
    for character in part.chars() {
        match character {
            '/' | '\\' | '%' | '\0'..='\x1f' => name.push_str(&format!("%{:02X}", u32::from(character))),
            _ => name.push(character),
        }
    }
    name
}

impl std::fmt::Display for MessagePart {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Id => formatter.write_str("message_id"),
            Self::Channel => formatter.write_str("channel"),
            Self::Sequence => formatter.write_str("sequence"),
            Self::Client => formatter.write_str("client_id"),
            Self::Metadata => formatter.write_str("metadata"),
            Self::Time(part) => formatter.write_str(part.name()),
            Self::RecordTime(part) => write!(formatter, "record_{}", part.name()),
            Self::Body => formatter.write_str("body"),
            Self::Field(path) => write!(formatter, "body.{}", path.join(".")),
            Self::Tag(name) => write!(formatter, "tags.{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message() -> Message {
        Message {
            id: "m1".into(),
            channel: "orders".into(),
            sequence: 7,
            body: (&br#"{"id":5,"lines":[{"sku":"a/b"}]}"#[..]).into(),
            tags: [("region".to_owned(), "eu".to_owned())].into(),
            ..Message::default()
        }
    }

    fn write(text: &str) -> Result<String, String> {
        let template = Template::parse(text).map_err(|failure| failure.to_string())?;
        template.render(&message(), |part| part.replace('/', "%2F")).map_err(|failure| failure.to_string())
    }

    #[test]
    fn placeholders_are_substituted() {
        assert_eq!(write("{channel}/{body.id}/{tags.region}").unwrap(), "orders/5/eu");
        assert_eq!(write("a/{body.lines.0.sku}").unwrap(), "a/a%2Fb");
        assert_eq!(write("{{{sequence}}}").unwrap(), "{7}");
        assert_eq!(write("plain").unwrap(), "plain");
    }

    #[test]
    fn time_is_that_of_the_channel_then_of_the_record_then_of_the_clock() {
        let template = Template::parse("{date}T{hour} {year}.{month}.{day}").unwrap();
        let render = |sent_at: i64, recorded: &str| {
            let tags = [(RECORD_TIME_TAG.to_owned(), recorded.to_owned())].into();
            template.render(&Message { sent_at, tags, ..Message::default() }, escape_path_segment).unwrap()
        };
        assert_eq!(render(1_709_251_199_999_999_999, "0"), "2024-02-29T23 2024.02.29");
        assert_eq!(render(0, "1709254800000"), "2024-03-01T01 2024.03.01");
        for unknown in ["-1", "x", "9223372036854775807"] {
            let before = Timestamp::now().to_string();
            let rendered = render(0, unknown);
            assert!((&before[..13]..=&Timestamp::now().to_string()[..13]).contains(&&rendered[..13]), "{rendered}");
        }
        let message = Message { sent_at: 1_709_251_199_000_000_000, ..Message::default() };
        let date = MessagePart::parse("date").unwrap().extract(&message);
        assert_eq!(date, Ok(Extracted::Json(r#""2024-02-29""#.into())));
    }

    #[test]
    fn stored_record_has_its_own_time() {
        let template = Template::parse("{date} {record_date}T{record_hour}").unwrap();

        for (recorded, expected) in [("3600000", "2024-02-29 1970-01-01T01"), ("-1", "2024-02-29 2024-02-29T23")] {
            let tags = [(RECORD_TIME_TAG.to_owned(), recorded.to_owned())].into();
            let message = Message { sent_at: 1_709_251_199_000_000_000, tags, ..Message::default() };
            assert_eq!(template.render(&message, str::to_owned).unwrap(), expected);
        }
    }

    #[test]
    fn numbers_keep_their_digits() {
        let body = br#" {"id": 89014103211118510721, "doc": {"n": 1.10}, "none": null}"#;
        let message = Message { body: (&body[..]).into(), ..Message::default() };
        let render = |text| {
            Template::parse(text).unwrap().render(&message, str::to_owned).map_err(|failure| failure.to_string())
        };
        assert_eq!(render("{body.id} {body.doc} {body.doc.n}").unwrap(), r#"89014103211118510721 {"n": 1.10} 1.10"#);
        assert_eq!(render("{body.none}").unwrap_err(), "the message has no body.none");
        assert_eq!(render("{body.id.x}").unwrap_err(), "the message has no body.id.x");
    }

    #[test]
    fn value_is_escaped_to_one_path_segment() {
        assert_eq!(["a/b", "..", "", "50%", "a.b"].map(escape_path_segment), ["a%2Fb", "%2E%2E", "%", "50%25", "a.b"]);
    }

    #[test]
    fn errors_name_the_invalid_placeholder() {
        assert!(write("{id}").unwrap_err().starts_with("`id` is not a known placeholder"));
        assert!(write("{body").unwrap_err().contains("brace"));
        assert_eq!(write("{tags.none}").unwrap_err(), "the message has no tags.none");
    }

    #[test]
    fn errors_do_not_quote_a_secret() {
        for text in ["a{hidden}b", "hidden{", "hidden}"] {
            assert!(!Template::parse_secret(text).unwrap_err().to_string().contains("hidden"), "{text}");
        }
    }
}
