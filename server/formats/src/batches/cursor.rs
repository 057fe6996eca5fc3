//! Walks over uncompressed records without copying them.

use bytes::Bytes;
use kubemq_proto::kafka::Record;

/// The name and the value of a header.
pub(super) type RawHeader<'a> = (&'a [u8], Option<&'a [u8]>);

/// A record whose headers are still encoded.
#[derive(Clone, Copy)]
pub(super) struct RawRecord<'a> {
    pub(super) attributes: u8,
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: i64,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) header_count: usize,
    pub(super) headers: Cursor<'a>,
}

impl RawRecord<'_> {
    /// Returns the record with offset 0. Its key and values are slices of `records`, from which it was read.
    pub(super) fn decode(mut self, records: &Bytes, base_timestamp: i64) -> Record {
        let share = |part: &[u8]| records.slice_ref(part);

        let mut headers = Vec::with_capacity(self.header_count);
        while let Some((name, value)) = self.headers.header() {
            // Kafka's Java clients read a name that is not UTF-8 in the same way.
            headers.push((String::from_utf8_lossy(name).into_owned(), value.map(share)));
        }

        let timestamp = base_timestamp.wrapping_add(self.timestamp_delta);
        Record { offset: 0, timestamp, key: self.key.map(share), value: self.value.map(share), headers }
    }
}

/// Unread bytes. Its methods return `None` at the end and for malformed input.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a> {
    pub(super) rest: &'a [u8],
    is_strict: bool,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(rest: &'a [u8]) -> Self {
        Self { rest, is_strict: false }
    }

    /// Returns a cursor that also rejects what not all clients read: padded numbers, and lengths below -1.
    pub(super) fn strict(rest: &'a [u8]) -> Self {
        Self { rest, is_strict: true }
    }

    #[inline]
    fn varint(&mut self) -> Option<i64> {
        let first = *self.rest.split_off_first()?;
        let zigzag = if first < 0x80 { first.into() } else { self.long_varint(first)? };

        Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    fn long_varint(&mut self, first: u8) -> Option<u64> {
        let mut number = u64::from(first & 0x7f);

        for shift in (7..64).step_by(7) {
            let byte = *self.rest.split_off_first()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                let is_canonical = byte > 0 && number >> shift == u64::from(byte);
                return (is_canonical || !self.is_strict).then_some(number);
            }
        }
        None
    }

    #[inline]
    fn nullable_bytes(&mut self) -> Option<Option<&'a [u8]>> {
        let length = self.varint()?;

        match usize::try_from(length) {
            Ok(length) => self.rest.split_off(..length).map(Some),
            Err(_) => (length == -1 || !self.is_strict).then_some(None),
        }
    }

    pub(super) fn record(&mut self) -> Option<RawRecord<'a>> {
        let mut fields = Cursor { rest: self.nullable_bytes()??, is_strict: self.is_strict };

        Some(RawRecord {
            attributes: *fields.rest.split_off_first()?,
            timestamp_delta: fields.varint()?,
            offset_delta: fields.varint()?,
            key: fields.nullable_bytes()?,
            value: fields.nullable_bytes()?,
            header_count: usize::try_from(fields.varint()?).ok()?,
            headers: fields,
        })
    }

    #[inline]
    pub(super) fn header(&mut self) -> Option<RawHeader<'a>> {
        Some((self.nullable_bytes()??, self.nullable_bytes()?))
    }
}
