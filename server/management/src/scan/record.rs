//! A message that is a Kafka record, as operators see it: its key, time and headers instead of the tags that store them.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_proto::kafka::RecordBuilder;

/// What the names of the tags that store a record start with.
pub(super) const TAG_PREFIX: &str = "kafka.";
/// Stands for the timestamp of a record that has none of its own.
const NO_TIMESTAMP: i64 = -1;

/// The parts of a record beside its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordView {
    key: Option<Bytes>,
    /// The time that its producer gave it, in milliseconds since the Unix epoch.
    pub timestamp_ms: Option<i64>,
    /// The headers in order, each with its value unless that is null. Binary values are in hexadecimal.
    pub headers: Vec<(String, Option<String>)>,
}

impl RecordView {
    /// Returns the record that these tags describe, if any of them is Kafka's.
    #[must_use]
    pub fn of(tags: &BTreeMap<String, String>) -> Option<Self> {
        if !tags.keys().any(|name| name.starts_with(TAG_PREFIX)) {
            return None;
        }

        let mut builder = RecordBuilder::default();
        for (name, value) in tags {
            let bytes = || Bytes::copy_from_slice(value.as_bytes());
            // A native sender can put anything into these tags. Kafka consumers get such a tag as a header.
            if builder.add_tag(name, value.as_bytes(), bytes).is_err() {
                builder.add_header(name, bytes());
            }
        }

        let record = builder.finish(Bytes::new(), NO_TIMESTAMP);
        Some(Self {
            key: record.key,
            timestamp_ms: Some(record.timestamp).filter(|timestamp| *timestamp != NO_TIMESTAMP),
            headers: record.headers.into_iter().map(|(name, value)| (name, value.as_deref().map(shown))).collect(),
        })
    }

    /// Returns the key, in hexadecimal if it is binary. An empty key is quoted, to tell it from none.
    #[must_use]
    pub fn key(&self) -> Option<String> {
        self.key.as_deref().map(|key| if key.is_empty() { r#""""#.to_owned() } else { shown(key) })
    }

    /// Returns whether `wanted` is the whole key, as it is shown or in hexadecimal.
    pub(super) fn has_key(&self, wanted: &str) -> bool {
        let Some(key) = &self.key else { return false };

        key == wanted.as_bytes()
            || self.key().is_some_and(|shown| shown == wanted.trim())
            || hexadecimal(key).eq_ignore_ascii_case(wanted.trim())
    }
}

/// Returns bytes as text if they are, and otherwise in hexadecimal. A small integer is valid UTF-8, but is no text.
fn shown(bytes: &[u8]) -> String {
    let is_text = |text: &&str| !text.contains(|it: char| it.is_control() && !it.is_ascii_whitespace());

    std::str::from_utf8(bytes).ok().filter(is_text).map_or_else(|| hexadecimal(bytes), str::to_owned)
}

fn hexadecimal(bytes: &[u8]) -> String {
    format!("0x{}", hex::encode(bytes))
}
