//! Turns the records of a batch into stored events, or measures those.
//!
//! [`encode_event`] defines the result, but it needs a decoded record and allocates for each header. So common records
//! take a shortcut here, which reuses what they share with the record before: the timestamp and the names of the headers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use kubemq_proto::kafka::encode_event;
use prost::encoding::{encode_varint, encoded_len_varint};

use super::cursor::{Cursor, RawHeader, RawRecord};

/// The max number of headers of a record, which bounds the memory and the time to convert it.
const MAX_RECORD_HEADERS: usize = 256;

/// The protobuf keys of an event's body and tags, and of a tag's name and value.
const BODY_KEY: u8 = 4 << 3 | 2;
const TAG_KEY: u8 = 7 << 3 | 2;
const NAME_KEY: u8 = 1 << 3 | 2;
const VALUE_KEY: u8 = 2 << 3 | 2;

/// Where an event goes: into a buffer, or into a count of its bytes.
pub(super) trait Output {
    fn bytes(&mut self, bytes: &[u8]);

    fn field_header(&mut self, key: u8, length: usize);

    #[inline]
    fn field(&mut self, key: u8, bytes: &[u8]) {
        self.field_header(key, bytes.len());
        self.bytes(bytes);
    }

    #[inline]
    fn tag(&mut self, name: &[u8], value: &[u8]) {
        let mut length = 0_usize;
        length.field(NAME_KEY, name);
        length.field(VALUE_KEY, value);

        self.field_header(TAG_KEY, length);
        self.field(NAME_KEY, name);
        self.field(VALUE_KEY, value);
    }
}

impl Output for usize {
    fn bytes(&mut self, bytes: &[u8]) {
        *self += bytes.len();
    }

    fn field_header(&mut self, _: u8, length: usize) {
        *self += if length < 0x80 { 2 } else { 1 + encoded_len_varint(length as u64) };
    }
}

impl Output for Vec<u8> {
    fn bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    #[inline]
    fn field_header(&mut self, key: u8, length: usize) {
        if length < 0x80 {
            self.extend_from_slice(&[key, length as u8]);
        } else {
            self.push(key);
            encode_varint(length as u64, self);
        }
    }
}

/// What the names of a record's headers mean for its tags.
#[derive(Default)]
struct Names {
    /// Whether one is repeated, is reserved, or ends like the suffix of a repeated one.
    are_special: bool,
    /// The value of the tag that has their order, unless they are sorted.
    order: Option<String>,
}

impl Names {
    /// Returns `None` if a name is not UTF-8. Its event would have another.
    fn of(headers: &[RawHeader<'_>]) -> Option<Self> {
        let mut names: Vec<&str> =
            headers.iter().map(|(name, _)| std::str::from_utf8(name).ok()).collect::<Option<_>>()?;
        let order = if names.is_sorted() { None } else { Some(serde_json::to_string(&names).ok()?) };

        let is_special = |name: &&str| {
            let has_suffix = name.rsplit_once('.').is_some_and(|(_, suffix)| suffix.parse::<usize>().is_ok());
            has_suffix || name.starts_with("kafka.") || name.starts_with("kubemq.")
        };
        names.sort_unstable();
        names.dedup();
        Some(Self { are_special: names.len() < headers.len() || names.iter().any(is_special), order })
    }
}

/// Converts the records of one batch, in order.
pub(super) struct Converter<'a> {
    records: &'a Bytes,
    cursor: Cursor<'a>,
    base_timestamp: i64,
    next_offset: i64,
    /// These describe the last record.
    timestamp_delta: i64,
    timestamp: String,
    headers: Vec<RawHeader<'a>>,
    names: Names,
}

impl<'a> Converter<'a> {
    pub(super) fn new(records: &'a Bytes, base_timestamp: i64) -> Self {
        Self {
            records,
            cursor: Cursor::strict(records),
            base_timestamp,
            next_offset: 0,
            timestamp_delta: 0,
            timestamp: base_timestamp.to_string(),
            headers: Vec::new(),
            names: Names::default(),
        }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.cursor.rest.is_empty()
    }

    /// Writes the event of the next record, and returns that record. Returns `None` if it is malformed, or if a consumer
    /// might read it differently than its event.
    pub(super) fn convert_next(&mut self, out: &mut impl Output) -> Option<RawRecord<'a>> {
        let record = self.cursor.record()?;
        if record.attributes != 0 || record.offset_delta != self.next_offset || record.header_count > MAX_RECORD_HEADERS
        {
            return None;
        }
        self.next_offset += 1;
        self.read_headers(record.headers, record.header_count)?;

        if self.names.are_special || self.headers.iter().any(|(_, value)| value.is_none()) {
            let mut event = BytesMut::new();
            encode_event(&record.decode(self.records, self.base_timestamp), true, &mut event);
            out.bytes(&event);
        } else {
            self.write_common(&record, out);
        }
        Some(record)
    }

    fn read_headers(&mut self, mut cursor: Cursor<'a>, count: usize) -> Option<()> {
        let mut has_same_names = self.headers.len() == count;
        self.headers.resize(count, RawHeader::default());

        for header in &mut self.headers {
            let next = cursor.header()?;
            has_same_names &= next.0 == header.0;
            *header = next;
        }

        if !has_same_names {
            self.names = Names::of(&self.headers)?;
        }
        cursor.rest.is_empty().then_some(())
    }

    fn write_common(&mut self, record: &RawRecord<'_>, out: &mut impl Output) {
        if record.timestamp_delta != self.timestamp_delta {
            self.timestamp_delta = record.timestamp_delta;
            self.timestamp = self.base_timestamp.wrapping_add(record.timestamp_delta).to_string();
        }
        out.tag(b"kafka.timestamp_ms", self.timestamp.as_bytes());

        match record.key {
            Some(key) if is_text(key) => out.tag(b"kafka.key", key),
            Some(key) => out.tag(b"kafka.key_b64", STANDARD.encode(key).as_bytes()),
            None => {}
        }
        if record.value.is_none() {
            out.tag(b"kafka.tombstone", b"true");
        }

        for &(name, value) in &self.headers {
            let value = value.unwrap_or_default();
            if is_text(value) {
                out.tag(name, value);
            } else {
                out.tag(&[b"kafka.h64.".as_slice(), name].concat(), STANDARD.encode(value).as_bytes());
            }
        }
        if let Some(order) = &self.names.order {
            out.tag(b"kafka.header_order", order.as_bytes());
        }

        if let Some(value) = record.value.filter(|value| !value.is_empty()) {
            out.field(BODY_KEY, value);
        }
    }
}

fn is_text(bytes: &[u8]) -> bool {
    bytes.is_ascii() || std::str::from_utf8(bytes).is_ok()
}
