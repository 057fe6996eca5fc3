//! Converts directly between a record and the [stored form](crate::frame::store_event) of an event, without a map of
//! tags in between.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Record, RecordBuilder, for_each_tag};
use crate::fields::{Fields, Value, delimited, nested_len, put_nested_header};

/// The headers that carry an event's id and metadata.
const ID_HEADER: &str = "kubemq.id";
const METADATA_HEADER: &str = "kubemq.metadata";

/// The field numbers of an `EventReceive`, and of an entry of its tags.
const ID_FIELD: u32 = 1;
const METADATA_FIELD: u32 = 3;
const BODY_FIELD: u32 = 4;
const TAGS_FIELD: u32 = 7;
const NAME_FIELD: u32 = 1;
const VALUE_FIELD: u32 = 2;

/// Appends the stored form of a record. Without its timestamp, it has the time at which it is stored.
pub fn encode_event(record: &Record, with_timestamp: bool, out: &mut BytesMut) {
    for_each_tag(record, with_timestamp, |_| true, &mut |name, value| match name {
        ID_HEADER if !value.is_empty() => put_field(out, ID_FIELD, value.as_bytes()),
        METADATA_HEADER if !value.is_empty() => put_field(out, METADATA_FIELD, value.as_bytes()),
        _ => {
            put_nested_header(out, delimited(TAGS_FIELD), nested_len(name.len()) + nested_len(value.len()));
            put_field(out, NAME_FIELD, name.as_bytes());
            put_field(out, VALUE_FIELD, value.as_bytes());
        }
    });
    if let Some(value) = record.value.as_ref().filter(|value| !value.is_empty()) {
        put_field(out, BODY_FIELD, value);
    }
}

/// Writes a field even if it is empty.
fn put_field(out: &mut BytesMut, field: u32, bytes: &[u8]) {
    put_nested_header(out, delimited(field), bytes.len());
    out.put_slice(bytes);
}

/// Returns the record of a stored event, whose bytes it shares, or `None` if those are malformed. `timestamp` applies if
/// no tag gives one. A tag that cannot be decoded becomes a header.
#[must_use]
pub fn decode_event(stored: &Bytes, timestamp: i64) -> Option<Record> {
    let mut builder = RecordBuilder::default();
    let mut body = Bytes::new();

    for field in Fields::new(stored) {
        let (field, Value::Bytes(bytes)) = field? else { continue };

        match field {
            ID_FIELD if !bytes.is_empty() => builder.add_header(ID_HEADER, stored.slice_ref(bytes)),
            METADATA_FIELD if !bytes.is_empty() => builder.add_header(METADATA_HEADER, stored.slice_ref(bytes)),
            BODY_FIELD => body = stored.slice_ref(bytes),
            TAGS_FIELD => {
                let (name, value) = decode_tag(bytes)?;
                if builder.add_tag(name, value, || stored.slice_ref(value)).is_err() {
                    builder.add_header(name, stored.slice_ref(value));
                }
            }
            _ => {}
        }
    }

    Some(builder.finish(body, timestamp))
}

/// Returns the value of one tag of a stored event, whose bytes it shares.
#[must_use]
pub fn stored_tag(stored: &Bytes, wanted: &str) -> Option<Bytes> {
    let mut found = None;

    for field in Fields::new(stored) {
        if let (TAGS_FIELD, Value::Bytes(entry)) = field? {
            let (name, value) = decode_tag(entry)?;
            found = if name == wanted { Some(value) } else { found };
        }
    }

    found.map(|value| stored.slice_ref(value))
}

/// Returns the metadata of a stored event, whose bytes it shares.
#[must_use]
pub fn stored_metadata(stored: &Bytes) -> Option<Bytes> {
    let mut found = None;

    for field in Fields::new(stored) {
        if let (METADATA_FIELD, Value::Bytes(metadata)) = field? {
            found = Some(metadata);
        }
    }

    found.map(|metadata| stored.slice_ref(metadata))
}

fn decode_tag(entry: &[u8]) -> Option<(&str, &[u8])> {
    let mut name = "";
    let mut value: &[u8] = &[];

    for field in Fields::new(entry) {
        match field? {
            (NAME_FIELD, Value::Bytes(bytes)) => name = std::str::from_utf8(bytes).ok()?,
            (VALUE_FIELD, Value::Bytes(bytes)) => value = bytes,
            _ => {}
        }
    }

    Some((name, value))
}
