//! Reads and writes the primitive types of AMQP 0-9-1.

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};

use super::{MAX_DEPTH, Table};

/// The maximum length of a short string, such as the name of a queue or a header.
pub const MAX_SHORT_STRING_BYTES: usize = 255;

/// Why bytes or JSON are not a valid AMQP value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A field is longer than the data that contains it.
    #[error("a field is truncated")]
    Truncated,
    /// Data follows the last field.
    #[error("data follows the last field")]
    TrailingBytes,
    /// A value in a table or an array has this unknown type letter.
    #[error("a value has the unknown type {0:#04x}")]
    UnknownType(u8),
    /// The flags announce a property that does not exist.
    #[error("the flags announce an unknown property")]
    UnknownProperty,
    /// Tables and arrays nest deeper than [`MAX_DEPTH`].
    #[error("tables and arrays nest more than {MAX_DEPTH} deep")]
    TooDeep,
    /// A key of a JSON object is too long for a table.
    #[error("a name is longer than {MAX_SHORT_STRING_BYTES} bytes")]
    NameTooLong,
}

impl From<TryGetError> for DecodeError {
    fn from(_: TryGetError) -> Self {
        Self::Truncated
    }
}

/// A type with one encoding. `Bytes` is a short string.
pub trait Field: Sized {
    /// Takes a value from the start of `input`.
    ///
    /// # Errors
    ///
    /// If the input is truncated or malformed.
    fn take(input: &mut Bytes) -> Result<Self, DecodeError>;

    /// Appends the value.
    fn put(&self, out: &mut BytesMut);
}

macro_rules! integer_fields {
    ($($integer:ty, $get:ident, $put:ident;)*) => {$(
        impl Field for $integer {
            #[inline]
            fn take(input: &mut Bytes) -> Result<Self, DecodeError> {
                Ok(input.$get()?)
            }

            #[inline]
            fn put(&self, out: &mut BytesMut) {
                out.$put(*self);
            }
        }
    )*};
}

integer_fields! {
    u8, try_get_u8, put_u8;
    u16, try_get_u16, put_u16;
    u32, try_get_u32, put_u32;
    u64, try_get_u64, put_u64;
}

impl Field for Bytes {
    fn take(input: &mut Bytes) -> Result<Self, DecodeError> {
        let length = input.try_get_u8()?;
        take_bytes(input, usize::from(length))
    }

    /// Truncates a longer string, such as an error text that quotes two long names.
    fn put(&self, out: &mut BytesMut) {
        let fitting = &self[..short_length(self)];
        out.put_u8(u8::try_from(fitting.len()).unwrap_or(u8::MAX));
        out.extend_from_slice(fitting);
    }
}

impl Field for Table {
    fn take(input: &mut Bytes) -> Result<Self, DecodeError> {
        Self::decode(input)
    }

    fn put(&self, out: &mut BytesMut) {
        self.encode(out);
    }
}

/// Takes a long string.
///
/// # Errors
///
/// If the input is truncated.
pub fn take_long_string(input: &mut Bytes) -> Result<Bytes, DecodeError> {
    let length = input.try_get_u32()?;
    take_bytes(input, usize::try_from(length).unwrap_or(usize::MAX))
}

/// Appends a long string.
pub fn put_long_string(out: &mut BytesMut, text: &[u8]) {
    put_sized(out, |out| out.extend_from_slice(text));
}

/// Appends what `write` appends, preceded by its length in four bytes.
pub fn put_sized(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32(0);
    write(out);

    let length = u32::try_from(out.len() - start - 4).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Checks that nothing is left of the input.
///
/// # Errors
///
/// [`DecodeError::TrailingBytes`] otherwise.
pub fn expect_end(input: &[u8]) -> Result<(), DecodeError> {
    if input.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes) }
}

fn take_bytes(input: &mut Bytes, length: usize) -> Result<Bytes, DecodeError> {
    if length > input.len() {
        return Err(DecodeError::Truncated);
    }

    Ok(input.split_to(length))
}

/// Returns how much of a string fits into a short string without splitting a character.
fn short_length(text: &[u8]) -> usize {
    if text.len() <= MAX_SHORT_STRING_BYTES {
        return text.len();
    }

    std::str::from_utf8(text).map_or(MAX_SHORT_STRING_BYTES, |text| text.floor_char_boundary(MAX_SHORT_STRING_BYTES))
}
