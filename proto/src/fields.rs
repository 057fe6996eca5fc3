//! Reads and writes single protobuf fields, for the code that keeps messages encoded.
//!
//! [`Fields`] reads any message. The rest of this module needs field numbers below 16, so that a key is one byte. As in
//! the generated encoder, a scalar with its default value is not written.

use bytes::BufMut;
use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_varint, encoded_len_varint, skip_field,
};

/// Returns the key of a field that is a number.
pub(crate) const fn varint(field: u32) -> u8 {
    (field << 3) as u8
}

/// Returns the key of a field that is a string, bytes or a message.
pub(crate) const fn delimited(field: u32) -> u8 {
    (field << 3 | 2) as u8
}

/// The unread part of a message. Reading a malformed value returns `None`.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// Returns the first byte of the next key, or `None` at the end of the message.
    #[inline]
    pub(crate) fn peek_key(&self) -> Option<u8> {
        self.0.first().copied()
    }

    #[inline]
    pub(crate) fn skip_key(&mut self) {
        self.0.split_off_first();
    }

    #[inline]
    fn number(&mut self) -> Option<u64> {
        match *self.0 {
            [low @ ..0x80, ref rest @ ..] => {
                self.0 = rest;
                Some(low.into())
            }
            [low, high @ ..0x80, ref rest @ ..] => {
                self.0 = rest;
                Some(u64::from(low & 0x7F) | u64::from(high) << 7)
            }
            _ => decode_varint(&mut self.0).ok(),
        }
    }

    #[inline]
    pub(crate) fn int32(&mut self) -> Option<i32> {
        // Protobuf truncates a larger number.
        Some(self.number()? as i32)
    }

    #[inline]
    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..length)
    }

    #[inline]
    pub(crate) fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    /// Reads the next field if it has this key. Otherwise the text is empty.
    #[inline]
    pub(crate) fn optional_text(&mut self, key: u8) -> Option<&'a str> {
        if self.peek_key() != Some(key) {
            return Some("");
        }
        self.skip_key();
        self.text()
    }
}

/// The value of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// An integer, a flag or an enum.
    Number(u64),
    /// A string, bytes, a message or packed numbers.
    Bytes(&'a [u8]),
    /// A number of fixed size, or a group. The client API has neither.
    Other,
}

/// Iterates over the numbers and values of a message's fields. At a malformed field it yields `None`, and then ends.
///
/// It accepts whatever the generated decoder accepts, so a limit that is checked with it cannot be bypassed.
pub struct Fields<'a>(Reader<'a>);

impl<'a> Fields<'a> {
    /// Starts at the first field of an encoded message.
    #[inline]
    #[must_use]
    pub fn new(message: &'a [u8]) -> Self {
        Self(Reader(message))
    }

    #[inline]
    fn read(&mut self) -> Option<(u32, Value<'a>)> {
        let reader = &mut self.0;
        let (field, wire_type) = decode_key(&mut reader.0).ok()?;

        let value = match wire_type {
            WireType::Varint => Value::Number(reader.number()?),
            WireType::LengthDelimited => Value::Bytes(reader.bytes()?),
            _ => {
                skip_field(wire_type, field, &mut reader.0, DecodeContext::default()).ok()?;
                Value::Other
            }
        };
        Some((field, value))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Option<(u32, Value<'a>)>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.peek_key()?;

        let field = self.read();
        if field.is_none() {
            self.0 = Reader(&[]);
        }
        Some(field)
    }
}

/// Returns the size of a field that holds a message of this size.
#[inline]
pub(crate) fn nested_len(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

#[inline]
pub(crate) fn put_nested_header(out: &mut impl BufMut, key: u8, length: usize) {
    match length {
        ..0x80 => out.put_slice(&[key, length as u8]),
        0x80..0x4000 => out.put_slice(&[key, length as u8 | 0x80, (length >> 7) as u8]),
        _ => {
            out.put_u8(key);
            encode_varint(length as u64, out);
        }
    }
}

#[inline]
pub(crate) fn bytes_len(value: &[u8]) -> usize {
    if value.is_empty() { 0 } else { nested_len(value.len()) }
}

#[inline]
pub(crate) fn put_bytes(out: &mut impl BufMut, key: u8, value: &[u8]) {
    if !value.is_empty() {
        put_nested_header(out, key, value.len());
        out.put_slice(value);
    }
}

#[inline]
pub(crate) fn number_len(value: i64) -> usize {
    if value == 0 { 0 } else { 1 + encoded_len_varint(value.cast_unsigned()) }
}

#[inline]
pub(crate) fn put_number(out: &mut impl BufMut, key: u8, value: i64) {
    if value != 0 {
        out.put_u8(key);
        encode_varint(value.cast_unsigned(), out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_every_wire_type_are_read() {
        let number = [0x08, 0xAC, 0x02];
        let fixed = [0x15, 1, 2, 3, 4];
        let group = [0x1B, 0x08, 0x01, 0x1C];
        let high_field = [0xA2, 0x06, 2, b'o', b'k'];
        let message = [&number[..], &fixed, &group, &high_field].concat();

        let fields: Option<Vec<_>> = Fields::new(&message).collect();
        let expected = [(1, Value::Number(300)), (2, Value::Other), (3, Value::Other), (100, Value::Bytes(b"ok"))];
        assert_eq!(fields.unwrap(), expected);
    }

    #[test]
    fn a_malformed_field_is_the_last() {
        for malformed in [&[0x0A, 5, 0x08, 1][..], &[0x08, 0x80], &[0x00, 0x08, 1], &[0x0F, 0x08, 1], &[0x0B, 0x08, 1]]
        {
            let message = [&[0x08, 7], malformed].concat();

            let fields: Vec<_> = Fields::new(&message).collect();
            assert_eq!(fields, [Some((1, Value::Number(7))), None], "{malformed:?}");
        }
    }
}
