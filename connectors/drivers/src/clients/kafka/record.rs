//! Converts between Kafka records and the items and messages of bindings, with the tags of [`kubemq_proto::kafka`].

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kubemq_connectors::{Failure, Item, ItemRules, Sink, path};
pub(crate) use kubemq_proto::kafka::{Header, Record};
use kubemq_proto::kafka::{RecordBuilder, TagError, for_each_tag};
use rdkafka::message::{BorrowedMessage, Headers as _, Message as _};
use serde_json::Value;

use crate::messaging::tags;

/// Records are ordered by key, and one without a value is a tombstone.
pub(crate) const ITEM_RULES: ItemRules =
    ItemRules { ordering_key: Some(ordering_key), is_tombstone: Some(is_tombstone) };

/// The tags of a record without headers: its topic, partition, offset, timestamp and key.
const USUAL_TAGS: usize = 5;

/// Copies a record out of the library's buffer.
pub(super) fn copy_of(message: &BorrowedMessage<'_>) -> Record {
    let mut headers = Vec::new();
    if let Some(all) = message.headers() {
        for index in 0..all.count() {
            // The library panics at a name that is not UTF-8, and the record would block its partition forever.
            match catch_unwind(AssertUnwindSafe(|| all.try_get(index))) {
                Ok(Some(header)) => headers.push((header.key.to_owned(), header.value.map(Bytes::copy_from_slice))),
                _ => tracing::warn!(
                    topic = message.topic(),
                    offset = message.offset(),
                    "Kafka record has a header whose name is not UTF-8; delivering the record without it"
                ),
            }
        }
    }
    Record {
        offset: message.offset(),
        timestamp: message.timestamp().to_millis().unwrap_or(-1),
        key: message.key().map(Bytes::copy_from_slice),
        value: message.payload().map(Bytes::copy_from_slice),
        headers,
    }
}

/// Converts one partition's records to items, and keeps the text that they share.
pub(crate) struct Converter {
    topic: String,
    /// The topic as a JSON string.
    quoted_topic: String,
    partition: String,
    /// Whether each topic maps to its own channel.
    is_mapped: bool,
    /// The last record's timestamp. In a busy partition, many records have the same one.
    timestamp: i64,
    timestamp_text: String,
}

impl Converter {
    pub(crate) fn new(topic: &str, partition: i32, is_mapped: bool) -> Self {
        Self {
            topic: topic.to_owned(),
            quoted_topic: Value::from(topic).to_string(),
            partition: partition.to_string(),
            is_mapped,
            timestamp: 0,
            timestamp_text: tags::go_time(0),
        }
    }

    pub(crate) fn item(&mut self, record: &Record) -> Item {
        if record.timestamp != self.timestamp {
            self.timestamp = record.timestamp;
            self.timestamp_text = tags::go_time(record.timestamp);
        }
        let offset = record.offset.to_string();
        // Joining allocates once, whereas `format!` grows its string several times.
        let id = ["kafka", &self.topic, &self.partition, &offset].join(":");
        let metadata = [
            [r#"{"timestamp":""#, &self.timestamp_text],
            [r#"","block_timestamp":""#, &self.timestamp_text],
            [r#"","topic":"#, &self.quoted_topic],
            [r#","partition":""#, &self.partition],
            [r#"","offset":""#, &offset],
            [r#"""#, "}"],
        ];
        let metadata = metadata.as_flattened().concat();
        let mut message_tags = Vec::with_capacity(USUAL_TAGS + record.headers.len());
        message_tags.push(("kafka.topic".to_owned(), self.topic.clone()));
        message_tags.push(("kafka.partition".to_owned(), self.partition.clone()));
        message_tags.push(("kafka.offset".to_owned(), offset));
        // A message has a single bridge path, even if it passes through different broker products.
        let keeps_name = |name: &str| name == path::TAG;
        for_each_tag(record, true, keeps_name, &mut |name, value| {
            message_tags.push((name.to_owned(), value.to_owned()))
        });
        Item {
            metadata,
            data: record.value.clone().unwrap_or_default(),
            channel: if self.is_mapped { self.topic.clone() } else { String::new() },
            tags: message_tags,
            id: Some(id),
        }
    }
}

fn tag<'a>(item: &'a Item, name: &str) -> Option<&'a str> {
    item.tags.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

/// Kafka orders a key only within its partition, so the same key elsewhere need not wait.
fn ordering_key(item: &Item) -> Option<String> {
    let key = tag(item, "kafka.key").or_else(|| tag(item, "kafka.key_b64"))?;
    Some([tag(item, "kafka.topic")?, tag(item, "kafka.partition")?, key].join(":"))
}

fn is_tombstone(item: &Item) -> bool {
    item.data.is_empty() && tag(item, "kafka.tombstone").is_some()
}

/// Returns a sink that confirms tombstones without delivering them.
pub(crate) fn skipping_tombstones(sink: Sink) -> Sink {
    sink.skipping(is_tombstone)
}

/// Converts a message to a record. Fields without a tag get the defaults of a new record.
///
/// # Errors
///
/// A permanent failure that names the invalid tag.
pub(crate) fn from_tags(message_tags: &BTreeMap<String, String>, data: Bytes) -> Result<Record, Failure> {
    let mut builder = RecordBuilder::default();
    for (name, value) in message_tags {
        match builder.add_tag(name, value.as_bytes(), || Bytes::copy_from_slice(value.as_bytes())) {
            Ok(()) | Err(TagError::Unknown) => {}
            Err(error) => return Err(Failure::permanent(format_args!("the tag `{name}` {error}"))),
        }
    }
    Ok(builder.finish(data, now_ms()))
}

/// Returns the time in milliseconds since the Unix epoch.
pub(super) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::FutureExt as _;

    use super::*;

    fn item(topic: &str, partition: i32, record: &Record, is_mapped: bool) -> Item {
        Converter::new(topic, partition, is_mapped).item(record)
    }

    #[test]
    fn each_record_gets_its_own_timestamp() {
        let mut converter = Converter::new("t", 0, false);
        for timestamp in [0, 1500, 1500, 0, -1] {
            let item = converter.item(&Record { timestamp, ..Record::default() });
            let metadata: Value = serde_json::from_str(&item.metadata).unwrap();
            assert_eq!(metadata["timestamp"], tags::go_time(timestamp));
        }
    }

    #[test]
    fn record_round_trips_through_a_message() {
        let header = |name: &str, value: &'static [u8]| (name.to_owned(), Some(Bytes::from_static(value)));
        let first = Record {
            offset: 7,
            timestamp: 1_700_000_000_123,
            key: Some("k".into()),
            value: Some(Bytes::from_static(b"\xff")),
            headers: vec![header("a", b"1"), header("a", b"\xfe"), header("b", b"")],
        };
        let binary = Record { key: Some(Bytes::from_static(b"\xff\x00")), ..first.clone() };
        let keyless = Record { key: None, value: Some(Bytes::new()), ..first.clone() };
        let tombstone = Record { value: None, ..first.clone() };
        let headers = vec![header("z", b"1"), ("a".to_owned(), None), header("z", b"2"), header("a", b"")];
        let unordered = Record { headers, ..first.clone() };
        for expected in [first, binary, keyless, tombstone, unordered] {
            let item = item("orders", 3, &expected, true);
            assert_eq!((item.channel.as_str(), item.id.as_deref()), ("orders", Some("kafka:orders:3:7")));
            let back = from_tags(&item.tags.into_iter().collect(), item.data).unwrap();
            assert_eq!(back, Record { offset: 0, ..expected });
        }
    }

    #[test]
    fn metadata_matches_kubemq() {
        let item = item("t", 0, &Record { timestamp: 1500, ..Record::default() }, false);
        let metadata: serde_json::Value = serde_json::from_str(&item.metadata).unwrap();
        assert_eq!(metadata["timestamp"], "1970-01-01 00:00:01.5 +0000 UTC");
        assert_eq!((&metadata["partition"], &metadata["offset"]), (&"0".into(), &"0".into()));
        assert_eq!(item.channel, "");
    }

    #[test]
    fn records_are_ordered_by_key_within_their_partition() {
        let key = |topic, partition, key: Option<&'static [u8]>| {
            let record = Record { key: key.map(Bytes::from_static), ..Record::default() };
            ordering_key(&item(topic, partition, &record, false))
        };
        let text = Some(&b"a"[..]);
        let binary = Some(&b"\xff"[..]);
        let keys = [key("t", 0, text), key("t", 0, binary), key("t", 1, text), key("u", 0, text), key("t", 0, text)];
        assert_eq!(keys.into_iter().map(Option::unwrap).collect::<BTreeSet<_>>().len(), 4);
        assert_eq!(key("t", 0, None), None);
    }

    #[tokio::test]
    async fn only_tombstones_are_skipped() {
        let sink = skipping_tombstones(Sink::new(|_| async { Err(Failure::permanent("delivered")) }.boxed()));
        let with = |value| item("t", 0, &Record { value, ..Record::default() }, false);
        assert!(sink.deliver(with(None)).await.is_ok());
        assert!(sink.deliver(with(Some(Bytes::new()))).await.is_err());
    }
}
