//! Encodes and decodes numbers and strings. For any input, decoding returns a value or a [`Malformed`]. It never
//! panics, and makes at most one allocation, whose size is bounded by the input.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::name::NameError;

/// Why bytes could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("input ends in the middle of a value")]
    Truncated,
    #[error("number is too large for its type")]
    Number,
}

/// Appends `value` as a varint: groups of seven bits, least significant first.
pub(crate) fn put_number(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        // Seven bits plus the continuation bit.
        out.put_u8((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Appends the length of `text` and its bytes.
pub(crate) fn put_text(out: &mut BytesMut, text: &str) {
    put_slice(out, text.as_bytes());
}

/// Appends the length of `bytes`, and then those.
pub(crate) fn put_slice(out: &mut BytesMut, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// Appends a byte that says whether there is a value, and then the value.
pub(crate) fn put_optional<T>(out: &mut BytesMut, value: Option<T>, put: impl FnOnce(&mut BytesMut, T)) {
    out.put_u8(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

/// Reads a value written by [`put_optional`].
pub(crate) fn take_optional<T, E: From<Malformed>>(
    from: &mut Bytes,
    take: impl FnOnce(&mut Bytes) -> Result<T, E>,
) -> Result<Option<T>, E> {
    match take_byte(from)? {
        0 => Ok(None),
        1 => take(from).map(Some),
        _ => Err(Malformed::Number.into()),
    }
}

/// Reads and copies a text written by [`put_text`].
pub(crate) fn take_text(from: &mut Bytes) -> Result<String, DecodeError> {
    String::from_utf8(take_bytes(from)?.to_vec()).map_err(|_| DecodeError::NotUtf8)
}

/// Reads one byte.
pub(crate) fn take_byte(from: &mut impl Buf) -> Result<u8, Malformed> {
    from.try_get_u8().map_err(|_| Malformed::Truncated)
}

/// Reads a fixed-width word of eight bytes.
pub(crate) fn take_word(from: &mut impl Buf) -> Result<u64, Malformed> {
    from.try_get_u64_le().map_err(|_| Malformed::Truncated)
}

/// Reads a varint written by [`put_number`].
pub(crate) fn take_number(from: &mut impl Buf) -> Result<u64, Malformed> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = take_byte(from)?;
        let bits = u64::from(byte & 0x7f);
        if shift == 63 && bits > 1 {
            return Err(Malformed::Number);
        }
        value |= bits << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(Malformed::Number)
}

/// Reads a varint that must fit in 32 bits.
pub(crate) fn take_number_u32(from: &mut impl Buf) -> Result<u32, Malformed> {
    u32::try_from(take_number(from)?).map_err(|_| Malformed::Number)
}

/// Reads a varint that must fit in 16 bits.
pub(crate) fn take_number_u16(from: &mut impl Buf) -> Result<u16, Malformed> {
    u16::try_from(take_number(from)?).map_err(|_| Malformed::Number)
}

/// Reads the length of a list that has at most `max` items.
pub(crate) fn take_count(from: &mut impl Buf, max: usize) -> Result<usize, DecodeError> {
    usize::try_from(take_number(from)?).ok().filter(|count| *count <= max).ok_or(DecodeError::TooMany)
}

/// Reads a length and then that many bytes, without copying them.
pub(crate) fn take_bytes(from: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = usize::try_from(take_number(from)?).map_err(|_| Malformed::Number)?;
    if length > from.len() {
        return Err(Malformed::Truncated);
    }
    Ok(from.split_to(length))
}

/// A checksum for data at rest in the index and in snapshots. It processes eight bytes per step.
///
/// It detects corruption but does not protect against deliberate tampering.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checksum(u64);

impl Checksum {
    /// The checksum of empty input.
    pub(crate) fn new() -> Self {
        Self(0x9e37_79b9_7f4a_7c15)
    }

    /// Adds one word.
    pub(crate) fn word(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_mul(0xff51_afd7_ed55_8ccd);
        self.0 = (mixed ^ (mixed >> 32)).wrapping_mul(0xc4ce_b9fe_1a85_ec53).rotate_left(29);
    }

    /// Adds a whole slice, including its length.
    pub(crate) fn slice(&mut self, slice: &[u8]) {
        self.word(slice.len() as u64);
        let mut rest = slice;
        while rest.len() >= 8 {
            self.word(rest.get_u64_le());
        }
        let mut last = 0_u64;
        for (index, byte) in rest.iter().enumerate() {
            last |= u64::from(*byte) << (8 * index);
        }
        self.word(last);
    }

    /// The value so far.
    pub(crate) fn value(self) -> u64 {
        let mixed = (self.0 ^ (self.0 >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        mixed ^ (mixed >> 33)
    }
}

/// Appends a checksum to a block for the on-disk index; the block starts with its version. Also returns the low half of
/// the checksum, which is kept in memory.
pub(crate) fn append_checksum(mut block: BytesMut) -> (Bytes, u32) {
    let mut sum = Checksum::new();
    sum.slice(&block);
    block.put_u64_le(sum.value());
    (block.freeze(), sum.value() as u32)
}

/// Verifies a block from the on-disk index and returns its content. Returns `None` if it is corrupt or has a different
/// version.
pub(crate) fn verify_block(block: &Bytes, version: u8) -> Option<Bytes> {
    let content = block.len().checked_sub(8)?;
    let mut sum = Checksum::new();
    sum.slice(&block[..content]);
    if take_word(&mut block.slice(content..)).ok()? != sum.value() {
        return None;
    }
    let mut content = block.slice(..content);
    (take_byte(&mut content).ok()? == version).then_some(content)
}

/// Why bytes could not be decoded as an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is truncated.
    #[error("operation is truncated")]
    Truncated,
    /// A number does not fit its type.
    #[error("operation contains a number that is out of range")]
    Number,
    /// This version does not know the operation code.
    #[error("operation has unknown code {0}")]
    UnknownCode(u8),
    /// This version does not know the operation's format.
    #[error("operation with code {code} has unknown version {version}")]
    UnknownVersion {
        /// The code.
        code: u8,
        /// The version.
        version: u8,
    },
    /// This version does not support the protocol level.
    #[error("operation raises the protocol to unknown level {0}")]
    UnknownLevel(u32),
    /// A chain contains another chain, or more than one publish.
    #[error("chain contains another chain or more than one publish")]
    Chain,
    /// The channel kind is unknown.
    #[error("operation has unknown channel kind {0}")]
    UnknownKind(u8),
    /// The move mode is unknown.
    #[error("operation has unknown move mode {0}")]
    UnknownMode(u8),
    /// The drop reason is unknown.
    #[error("operation has unknown drop reason {0}")]
    UnknownReason(u8),
    /// The subscriber type is unknown.
    #[error("operation has unknown subscriber type {0}")]
    UnknownSubscriberType(u8),
    /// The start position is unknown.
    #[error("operation has unknown start position {0}")]
    UnknownStart(u8),
    /// The channel name is invalid.
    #[error("{0}")]
    Name(#[from] NameError),
    /// A list is longer than its limit.
    #[error("operation has a list that exceeds its length limit")]
    TooMany,
    /// A list of sequences is not in order.
    #[error("operation lists sequences out of order")]
    Unsorted,
    /// A text is not UTF-8.
    #[error("operation has a text that is not UTF-8")]
    NotUtf8,
    /// Extra bytes follow the operation.
    #[error("operation has trailing bytes")]
    Trailing,
}

impl From<Malformed> for DecodeError {
    fn from(error: Malformed) -> Self {
        match error {
            Malformed::Truncated => Self::Truncated,
            Malformed::Number => Self::Number,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip() {
        for value in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX - 1, u64::MAX] {
            let mut out = BytesMut::new();
            put_number(&mut out, value);
            let mut bytes = out.freeze();
            assert_eq!(take_number(&mut bytes), Ok(value));
            assert!(bytes.is_empty());
        }
    }

    #[test]
    fn an_overlong_number_is_rejected() {
        let mut bytes = Bytes::from_static(&[0xff; 10]);
        assert_eq!(take_number(&mut bytes), Err(Malformed::Number));
        let mut bytes = Bytes::from_static(&[0x80; 3]);
        assert_eq!(take_number(&mut bytes), Err(Malformed::Truncated));
    }

    #[test]
    fn the_checksum_covers_every_bit_and_the_length() {
        let bytes: Vec<u8> = (0..37).collect();
        let sum = |bytes: &[u8]| {
            let mut sum = Checksum::new();
            sum.slice(bytes);
            sum.value()
        };
        let right = sum(&bytes);
        for bit in 0..bytes.len() * 8 {
            let mut wrong = bytes.clone();
            wrong[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(sum(&wrong), right, "bit {bit}");
        }
        assert_ne!(sum(&bytes[..36]), right);
        assert_ne!(sum(&[0; 8]), sum(&[0; 9]));
    }
}
