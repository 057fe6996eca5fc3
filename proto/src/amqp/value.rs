//! The values of tables and arrays.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::wire::{put_long_string, put_sized, take_long_string};
use super::{DecodeError, MAX_DEPTH, Table};

/// A value of a table or an array. The type letters are RabbitMQ's, which differ from the specification's.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `t`
    Bool(bool),
    /// `b`
    I8(i8),
    /// `B`
    U8(u8),
    /// `s`
    I16(i16),
    /// `u`
    U16(u16),
    /// `I`
    I32(i32),
    /// `i`
    U32(u32),
    /// `l`. Like RabbitMQ, the decoder also accepts `L`, which py-amqp sends.
    I64(i64),
    /// `f`
    F32(f32),
    /// `d`
    F64(f64),
    /// `D`
    Decimal {
        /// The number of digits after the decimal point.
        scale: u8,
        /// The digits.
        value: u32,
    },
    /// `S`: a long string, which need not be UTF-8.
    Text(Bytes),
    /// `A`
    Array(Vec<Value>),
    /// `T`: seconds since 1970.
    Timestamp(u64),
    /// `F`
    Table(Table),
    /// `x`
    Bytes(Bytes),
    /// `V`
    Void,
}

impl Value {
    /// Returns an integer of any width.
    #[must_use]
    pub fn as_integer(&self) -> Option<i64> {
        match *self {
            Self::I8(value) => Some(value.into()),
            Self::U8(value) => Some(value.into()),
            Self::I16(value) => Some(value.into()),
            Self::U16(value) => Some(value.into()),
            Self::I32(value) => Some(value.into()),
            Self::U32(value) => Some(value.into()),
            Self::I64(value) => Some(value),
            _ => None,
        }
    }

    /// Returns a long string that is UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::Text(text) => std::str::from_utf8(text).ok(),
            _ => None,
        }
    }

    /// Appends the type letter and the value.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.letter());

        match self {
            Self::Bool(value) => out.put_u8(u8::from(*value)),
            Self::I8(value) => out.put_i8(*value),
            Self::U8(value) => out.put_u8(*value),
            Self::I16(value) => out.put_i16(*value),
            Self::U16(value) => out.put_u16(*value),
            Self::I32(value) => out.put_i32(*value),
            Self::U32(value) => out.put_u32(*value),
            Self::I64(value) => out.put_i64(*value),
            Self::F32(value) => out.put_f32(*value),
            Self::F64(value) => out.put_f64(*value),
            Self::Decimal { scale, value } => {
                out.put_u8(*scale);
                out.put_u32(*value);
            }
            Self::Text(bytes) | Self::Bytes(bytes) => put_long_string(out, bytes),
            Self::Array(values) => put_sized(out, |out| values.iter().for_each(|value| value.encode(out))),
            Self::Timestamp(value) => out.put_u64(*value),
            Self::Table(table) => table.encode(out),
            Self::Void => {}
        }
    }

    /// Takes a type letter and a value. The value may nest as deep as one in an outermost table.
    ///
    /// # Errors
    ///
    /// If the input is truncated, has an unknown type or nests too deep.
    pub fn decode(input: &mut Bytes) -> Result<Self, DecodeError> {
        Self::decode_within(input, 1)
    }

    /// `depth` is the number of tables and arrays around the value.
    pub(super) fn decode_within(input: &mut Bytes, depth: usize) -> Result<Self, DecodeError> {
        Ok(match input.try_get_u8()? {
            b't' => Self::Bool(input.try_get_u8()? != 0),
            b'b' => Self::I8(input.try_get_i8()?),
            b'B' => Self::U8(input.try_get_u8()?),
            b's' => Self::I16(input.try_get_i16()?),
            b'u' => Self::U16(input.try_get_u16()?),
            b'I' => Self::I32(input.try_get_i32()?),
            b'i' => Self::U32(input.try_get_u32()?),
            b'l' | b'L' => Self::I64(input.try_get_i64()?),
            b'f' => Self::F32(input.try_get_f32()?),
            b'd' => Self::F64(input.try_get_f64()?),
            b'D' => Self::Decimal { scale: input.try_get_u8()?, value: input.try_get_u32()? },
            b'S' => Self::Text(take_long_string(input)?),
            b'A' => Self::Array(decode_array(input, depth)?),
            b'T' => Self::Timestamp(input.try_get_u64()?),
            b'F' => Self::Table(Table::decode_within(input, depth)?),
            b'x' => Self::Bytes(take_long_string(input)?),
            b'V' => Self::Void,
            letter => return Err(DecodeError::UnknownType(letter)),
        })
    }

    fn letter(&self) -> u8 {
        match self {
            Self::Bool(_) => b't',
            Self::I8(_) => b'b',
            Self::U8(_) => b'B',
            Self::I16(_) => b's',
            Self::U16(_) => b'u',
            Self::I32(_) => b'I',
            Self::U32(_) => b'i',
            Self::I64(_) => b'l',
            Self::F32(_) => b'f',
            Self::F64(_) => b'd',
            Self::Decimal { .. } => b'D',
            Self::Text(_) => b'S',
            Self::Array(_) => b'A',
            Self::Timestamp(_) => b'T',
            Self::Table(_) => b'F',
            Self::Bytes(_) => b'x',
            Self::Void => b'V',
        }
    }
}

fn decode_array(input: &mut Bytes, depth: usize) -> Result<Vec<Value>, DecodeError> {
    let depth = deeper(depth)?;
    let mut encoded = take_long_string(input)?;

    let mut values = Vec::new();
    while !encoded.is_empty() {
        values.push(Value::decode_within(&mut encoded, depth)?);
    }

    Ok(values)
}

/// Returns the depth inside one more table or array.
pub(super) fn deeper(depth: usize) -> Result<usize, DecodeError> {
    if depth < MAX_DEPTH { Ok(depth + 1) } else { Err(DecodeError::TooDeep) }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::I64(value)
    }
}

impl From<Table> for Value {
    fn from(table: Table) -> Self {
        Self::Table(table)
    }
}
