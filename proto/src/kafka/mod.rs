//! Converts between Kafka records and messages, for the Kafka listener and the Kafka connector alike. The key, headers,
//! timestamp and tombstone flag travel through a channel as tags.
//!
//! | Record | Message |
//! |---|---|
//! | value | body; null adds `kafka.tombstone=true` |
//! | key | `kafka.key`, or `kafka.key_b64` if it is not UTF-8 |
//! | timestamp | `kafka.timestamp_ms` |
//! | header | the tag of its name, or else `kafka.h.NAME` or `kafka.h64.NAME`; a repeated name gets `.1`, `.2` and so on |
//! | order of the headers, unless sorted | `kafka.header_order`, a JSON array of their names |
//! | null header values | `kafka.null_headers`, a JSON array of their positions |

mod event;
mod from_tags;
mod placement;
#[cfg(test)]
mod tests;
mod to_tags;

use bytes::Bytes;

pub use self::event::{decode_event, encode_event, stored_metadata, stored_tag};
pub use self::from_tags::{RecordBuilder, TagError};
pub use self::placement::{Placement, placement};
pub use self::to_tags::for_each_tag;

const PREFIX: &str = "kafka.";
const KEY_TAG: &str = "kafka.key";
const BINARY_KEY_TAG: &str = "kafka.key_b64";
const TIMESTAMP_TAG: &str = "kafka.timestamp_ms";
const TOMBSTONE_TAG: &str = "kafka.tombstone";
const PARTITION_TAG: &str = "kafka.partition";
const HEADER_ORDER_TAG: &str = "kafka.header_order";
const NULL_HEADERS_TAG: &str = "kafka.null_headers";
const TEXT_HEADER_PREFIX: &str = "kafka.h.";
const BINARY_HEADER_PREFIX: &str = "kafka.h64.";

/// A header's name and value.
pub type Header = (String, Option<Bytes>);

/// One record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Its position in its partition.
    pub offset: i64,
    /// Milliseconds since the Unix epoch.
    pub timestamp: i64,
    /// The key.
    pub key: Option<Bytes>,
    /// `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The headers in order. A name may be repeated.
    pub headers: Vec<Header>,
}

/// Returns whether a message was a record, given a function that tells which tags it has. Unlike other messages, a
/// record may be empty.
pub(crate) fn is_record(has_tag: impl Fn(&str) -> bool) -> bool {
    has_tag(TOMBSTONE_TAG) || has_tag(TIMESTAMP_TAG)
}

/// Splits `name.1`.
fn repetition(name: &str) -> Option<(&str, usize)> {
    let (name, number) = name.rsplit_once('.')?;
    Some((name, number.parse().ok()?))
}
