//! The media type and the encoding of a body, which each kind of source puts in tags of its own.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::Message;

const TYPE_TAGS: &[&str] = &[
    "content-type",
    "Content-Type",
    "activemq.content-type",
    "amqp.content_type",
    "eventhubs.content_type",
    "mqtt.content_type",
    "rabbitmq.content_type",
    "servicebus.content_type",
    "kafka.h.content-type",
    "nats.h.Content-Type",
];
const ENCODING_TAGS: &[&str] = &[
    "content-encoding",
    "Content-Encoding",
    "amqp.content_encoding",
    "eventhubs.content_encoding",
    "rabbitmq.content_encoding",
    "servicebus.content_encoding",
    "kafka.h.content-encoding",
    "nats.h.Content-Encoding",
];
/// AMQP clients also put character sets in the encoding, which an HTTP service would reject.
const COMPRESSIONS: &[&str] = &["br", "bzip2", "compress", "deflate", "gzip", "lz4", "snappy", "x-gzip", "zstd"];

/// What a sender has declared about a body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Content<'a> {
    /// Such as `application/xml`.
    pub media_type: Option<&'a str>,
    /// Such as `gzip`.
    pub encoding: Option<&'a str>,
}

impl<'a> Content<'a> {
    /// Reads the tags of a message. Values that some protocol cannot carry are ignored, and so is a wrong form type.
    #[must_use]
    pub fn from_tags(tags: &'a BTreeMap<String, String>, body: &[u8]) -> Self {
        let media_type =
            first_valid(tags, TYPE_TAGS).filter(|value| value.contains('/') && !is_mislabeled_form(value, body));
        let is_compression = |name: &str| COMPRESSIONS.iter().any(|known| known.eq_ignore_ascii_case(name.trim()));
        let encoding = first_valid(tags, ENCODING_TAGS).filter(|value| value.split(',').all(is_compression));

        Self { media_type, encoding }
    }

    /// Describes the payload of a request. The tags say nothing about one that was unpacked from the message's body.
    #[must_use]
    pub fn of(message: &'a Message, data: &[u8]) -> Self {
        if data.len() == message.body.len() { Self::from_tags(&message.tags, data) } else { Self::default() }
    }

    /// Returns the HTTP headers.
    #[must_use]
    pub fn headers(self) -> Vec<(&'a str, &'a str)> {
        let headers = [("content-type", self.media_type), ("content-encoding", self.encoding)];
        headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// Returns the value for an AMQP property, if it is one of these two.
    #[must_use]
    pub fn property(self, name: &str) -> Option<&'a str> {
        match name {
            "content_type" => self.media_type,
            "content_encoding" => self.encoding,
            _ => None,
        }
    }
}

/// Returns whether JSON or XML is declared as a form, which `curl --data`, Python's urllib and jQuery do by default.
fn is_mislabeled_form(media_type: &str, body: &[u8]) -> bool {
    let name = media_type.split(';').next().unwrap_or_default().trim();
    if !name.eq_ignore_ascii_case("application/x-www-form-urlencoded") {
        return false;
    }

    let body = kubemq_schema::json::source(body);
    match body.trim_ascii_start().first() {
        Some(b'{' | b'<') => true,
        // The name of a form's field can be an index, as in `[0].id=1`.
        Some(b'[') => serde_json::from_slice::<&RawValue>(body).is_ok(),
        _ => false,
    }
}

fn first_valid<'a>(tags: &'a BTreeMap<String, String>, names: &[&str]) -> Option<&'a str> {
    let mut values = names.iter().filter_map(|name| tags.get(*name)).map(|value| value.trim());
    values.find(|value| u8::try_from(value.len()).is_ok() && value.bytes().all(|byte| matches!(byte, b' '..=b'~')))
}

/// Corrects the media type that the output of a transform has inherited, if its body became or ceased to be JSON.
pub(crate) fn correct_type(output: &mut Message, source: &Message) {
    for name in TYPE_TAGS {
        let Some(value) = output.tags.get_mut(*name) else { continue };
        if source.tags.get(*name) != Some(&*value) || output.body == source.body {
            continue;
        }

        let is_json = kubemq_schema::json::parse::<&RawValue>(&output.body).is_ok();
        if is_json != value.contains("json") {
            *value = String::from(if is_json { "application/json" } else { "text/plain; charset=utf-8" });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tagged(name: &str, value: &str) -> Message {
        Message { tags: [(name.to_owned(), value.to_owned())].into(), body: "a=1".into(), ..Message::default() }
    }

    #[test]
    fn only_valid_declarations_of_the_whole_body_are_passed_on() {
        for (name, value, header) in [
            ("mqtt.content_type", "text/csv", Some("content-type")),
            ("content-type", "text/\ncsv", None),
            ("rabbitmq.content_encoding", "gzip", Some("content-encoding")),
            ("rabbitmq.content_encoding", "utf-8", None),
        ] {
            let message = tagged(name, value);
            assert_eq!(Content::of(&message, b"a=1").headers().pop(), header.map(|header| (header, value)));
            assert_eq!(Content::of(&message, b"1"), Content::default());
        }
    }

    #[test]
    fn type_follows_a_transformed_body() {
        let source = tagged("content-type", "text/csv");

        for (body, given, expected) in
            [("{}", "text/csv", "application/json"), ("b", "text/csv", "text/csv"), ("{}", "a/b", "a/b")]
        {
            let mut output = Message { body: body.into(), ..tagged("content-type", given) };
            correct_type(&mut output, &source);
            assert_eq!(output.tags["content-type"], expected);
        }
    }
}
