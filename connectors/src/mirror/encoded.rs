//! Records in one buffer, so that a driver's process can pass them on without allocating for each.

use bytes::{Buf as _, Bytes};

use super::Record;

/// The length that stands for null. Kafka's own lengths are below 2 GiB.
const NULL_LENGTH: u32 = u32::MAX;
/// The first byte of each entry.
const RECORD: u8 = 0;
const HEADER: u8 = 1;

/// A list of records. The format is never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedRecords(pub(crate) Vec<u8>);

impl EncodedRecords {
    /// Adds a record without headers.
    pub fn push(&mut self, offset: i64, timestamp: i64, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.0.push(RECORD);
        self.0.extend_from_slice(&offset.to_le_bytes());
        self.0.extend_from_slice(&timestamp.to_le_bytes());
        self.put_nullable(key);
        self.put_nullable(value);
    }

    /// Adds a header to the last record.
    pub fn push_header(&mut self, name: &[u8], value: Option<&[u8]>) {
        self.0.push(HEADER);
        self.put_nullable(Some(name));
        self.put_nullable(value);
    }

    fn put_nullable(&mut self, bytes: Option<&[u8]>) {
        let length = bytes.map_or(NULL_LENGTH, |bytes| bytes.len() as u32);
        self.0.extend_from_slice(&length.to_le_bytes());
        self.0.extend_from_slice(bytes.unwrap_or_default());
    }

    /// Returns the encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Returns the records, or `None` if the buffer is malformed.
    pub(crate) fn decode(self) -> Option<Vec<Record>> {
        let mut input = Bytes::from(self.0);
        let mut records = Vec::new();

        while let Ok(entry) = input.try_get_u8() {
            match entry {
                RECORD => records.push(Record {
                    offset: input.try_get_i64_le().ok()?,
                    timestamp: input.try_get_i64_le().ok()?,
                    key: take_nullable(&mut input)?,
                    value: take_nullable(&mut input)?,
                    headers: Vec::new(),
                }),
                HEADER => {
                    let name = take_name(&mut input)?;
                    records.last_mut()?.headers.push((name, take_nullable(&mut input)?));
                }
                _ => return None,
            }
        }
        Some(records)
    }
}

fn take_nullable(input: &mut Bytes) -> Option<Option<Bytes>> {
    match input.try_get_u32_le().ok()? {
        NULL_LENGTH => Some(None),
        length if length as usize > input.len() => None,
        length => Some(Some(input.split_to(length as usize))),
    }
}

fn take_name(input: &mut Bytes) -> Option<String> {
    let length = input.try_get_u32_le().ok()? as usize;
    // Kafka's own client also replaces what is not UTF-8.
    let name = String::from_utf8_lossy(input.get(..length)?).into_owned();

    input.advance(length);
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nulls_and_repeated_headers_survive_and_a_cut_record_does_not() {
        let mut encoded = EncodedRecords::default();
        encoded.push(1 << 40, -1, Some(&[]), None);
        encoded.push_header(b"a", None);
        encoded.push_header(b"a", Some(&[0xff]));

        let headers = vec![("a".to_owned(), None), ("a".to_owned(), Some(Bytes::from_static(b"\xff")))];
        let record = Record { offset: 1 << 40, timestamp: -1, key: Some(Bytes::new()), value: None, headers };
        assert_eq!(encoded.clone().decode(), Some(vec![record]));

        encoded.0.pop();
        assert_eq!(encoded.decode(), None);
    }
}
