//! Kafka's primitive types, and the macro that builds messages from them.
//!
//! The reader never allocates by a length that the input states: a list grows as its items are read, and byte strings
//! are slices of the request.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

/// The max number of items in all lists of one request.
pub const MAX_LIST_ITEMS: usize = 100_000;
/// The max length of a string, in every version.
const MAX_STRING_BYTES: usize = i16::MAX as usize;
/// Byte strings of at least this size are not copied into a response.
const MIN_SHARED_BYTES: usize = 2 * 1024;

/// Why a request cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("the request ends in the middle of a field")]
    Truncated,
    #[error("a length is negative or too large")]
    Length,
    #[error("a string is not UTF-8")]
    Utf8,
    #[error("the request has more than {MAX_LIST_ITEMS} list items")]
    TooManyItems,
}

/// The version of a message, and with it the encoding of its lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Format {
    pub version: i16,
    /// Whether lengths are varints and every structure ends with tagged fields.
    pub(crate) is_flexible: bool,
}

/// The width of a length in the versions that are not flexible.
#[derive(Clone, Copy)]
pub(crate) enum Width {
    Short,
    Long,
}

/// Decodes one request.
pub(crate) struct Reader {
    bytes: Bytes,
    pub format: Format,
    items_left: usize,
}

impl Reader {
    pub(crate) fn new(bytes: Bytes, format: Format) -> Self {
        Self { bytes, format, items_left: MAX_LIST_ITEMS }
    }

    fn take(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        if length > self.bytes.len() { Err(DecodeError::Truncated) } else { Ok(self.bytes.split_to(length)) }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let array = *self.bytes.first_chunk().ok_or(DecodeError::Truncated)?;
        self.bytes.advance(N);
        Ok(array)
    }

    fn varint(&mut self) -> Result<usize, DecodeError> {
        let mut value = 0_u64;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return usize::try_from(value).map_err(|_| DecodeError::Length);
            }
        }
        Err(DecodeError::Length)
    }

    /// Reads the length of a string or list. `None` stands for null.
    fn length(&mut self, width: Width) -> Result<Option<usize>, DecodeError> {
        if self.format.is_flexible {
            return Ok(self.varint()?.checked_sub(1));
        }
        let length = match width {
            Width::Short => i32::from(i16::read(self)?),
            Width::Long => i32::read(self)?,
        };
        Ok(usize::try_from(length).ok())
    }

    fn count_items(&mut self, count: usize) -> Result<(), DecodeError> {
        self.items_left = self.items_left.checked_sub(count).ok_or(DecodeError::TooManyItems)?;
        Ok(())
    }

    /// Skips the tagged fields at the end of a structure. None of the supported versions has one that matters.
    pub(crate) fn skip_tagged_fields(&mut self) -> Result<(), DecodeError> {
        if self.format.is_flexible {
            let count = self.varint()?;
            self.count_items(count)?;
            for _ in 0..count {
                self.varint()?;
                let length = self.varint()?;
                self.take(length)?;
            }
        }
        Ok(())
    }
}

/// Encodes one response.
pub(crate) struct Writer {
    finished: Vec<Bytes>,
    current: BytesMut,
    pub format: Format,
}

impl Writer {
    pub(crate) fn new(format: Format) -> Self {
        Self { finished: Vec::new(), current: BytesMut::with_capacity(128), format }
    }

    fn length(&mut self, width: Width, length: Option<usize>) {
        if self.format.is_flexible {
            return put_varint(&mut self.current, length.map_or(0, |length| length as u64 + 1));
        }
        match width {
            Width::Short => self.current.put_i16(length.map_or(-1, |length| length as i16)),
            Width::Long => self.current.put_i32(length.map_or(-1, |length| length as i32)),
        }
    }

    fn bytes(&mut self, bytes: &Bytes) {
        if bytes.len() < MIN_SHARED_BYTES {
            self.current.put_slice(bytes);
        } else {
            self.finished.extend([self.current.split().freeze(), bytes.clone()]);
        }
    }

    /// Ends a structure.
    pub(crate) fn no_tagged_fields(&mut self) {
        if self.format.is_flexible {
            self.current.put_u8(0);
        }
    }

    /// Starts the tagged fields with which a structure of a flexible version ends.
    pub(crate) fn tagged_field_count(&mut self, count: u8) {
        put_varint(&mut self.current, count.into());
    }

    /// Writes one of those. Their tags must ascend.
    pub(crate) fn tagged_field(&mut self, tag: u8, value: &impl Field) {
        let mut field = Self::new(self.format);
        value.write(&mut field);
        let bytes = field.finish().concat();

        put_varint(&mut self.current, tag.into());
        put_varint(&mut self.current, bytes.len() as u64);
        self.current.put_slice(&bytes);
    }

    /// Returns what was written, in pieces.
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        self.finished.push(self.current.freeze());
        self.finished
    }
}

/// Appends an unsigned varint.
fn put_varint(buffer: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        buffer.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    buffer.put_u8(value as u8);
}

/// A type that a message can contain.
pub(crate) trait Field: Sized {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError>;

    fn write(&self, writer: &mut Writer);

    /// Makes up a value for tests and fuzzing.
    #[cfg(any(test, feature = "fuzzing"))]
    fn sample(random: &mut impl FnMut() -> u64, version: i16) -> Self;
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                reader.array().map(Self::from_be_bytes)
            }

            fn write(&self, writer: &mut Writer) {
                writer.current.put_slice(&self.to_be_bytes());
            }

            #[cfg(any(test, feature = "fuzzing"))]
            fn sample(random: &mut impl FnMut() -> u64, _: i16) -> Self {
                random() as Self
            }
        }
    )*};
}

// `u128` is a UUID.
integers!(i8, i16, i32, i64, u128);

impl Field for bool {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(i8::read(reader)? != 0)
    }

    fn write(&self, writer: &mut Writer) {
        i8::from(*self).write(writer);
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample(random: &mut impl FnMut() -> u64, _: i16) -> Self {
        random().is_multiple_of(2)
    }
}

/// A nullable structure that the broker always leaves out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Null;

impl Field for Null {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        if i8::read(reader)? < 0 { Ok(Self) } else { Err(DecodeError::Length) }
    }

    fn write(&self, writer: &mut Writer) {
        writer.current.put_i8(-1);
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample(_: &mut impl FnMut() -> u64, _: i16) -> Self {
        Self
    }
}

/// A type that is preceded by its length, and can therefore be null.
pub(crate) trait Prefixed: Sized {
    const WIDTH: Width;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError>;

    fn write_prefixed(&self, writer: &mut Writer);

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample_contents(random: &mut impl FnMut() -> u64, version: i16) -> Self;
}

impl Prefixed for String {
    const WIDTH: Width = Width::Short;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError> {
        if length > MAX_STRING_BYTES {
            return Err(DecodeError::Length);
        }
        Self::from_utf8(reader.take(length)?.to_vec()).map_err(|_| DecodeError::Utf8)
    }

    /// Only an error message that quotes a request can be too long. It is cut.
    fn write_prefixed(&self, writer: &mut Writer) {
        let text = &self[..self.floor_char_boundary(MAX_STRING_BYTES)];
        writer.length(Self::WIDTH, Some(text.len()));
        writer.current.put_slice(text.as_bytes());
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample_contents(random: &mut impl FnMut() -> u64, _: i16) -> Self {
        format!("s{}", random() % 100_000)
    }
}

impl Prefixed for Bytes {
    const WIDTH: Width = Width::Long;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError> {
        reader.take(length)
    }

    fn write_prefixed(&self, writer: &mut Writer) {
        writer.length(Self::WIDTH, Some(self.len()));
        writer.bytes(self);
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample_contents(random: &mut impl FnMut() -> u64, version: i16) -> Self {
        String::sample_contents(random, version).into()
    }
}

/// A byte string that is not contiguous in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pieces(pub(crate) Vec<Bytes>);

impl Prefixed for Pieces {
    const WIDTH: Width = Width::Long;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError> {
        Ok(Self(vec![reader.take(length)?]))
    }

    fn write_prefixed(&self, writer: &mut Writer) {
        writer.length(Self::WIDTH, Some(self.0.iter().map(Bytes::len).sum()));
        self.0.iter().for_each(|piece| writer.bytes(piece));
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample_contents(random: &mut impl FnMut() -> u64, version: i16) -> Self {
        Self(vec![Bytes::sample_contents(random, version)])
    }
}

impl<T: Field> Prefixed for Vec<T> {
    const WIDTH: Width = Width::Long;

    fn read_contents(reader: &mut Reader, length: usize) -> Result<Self, DecodeError> {
        reader.count_items(length)?;
        let mut items = Self::new();
        for _ in 0..length {
            items.push(T::read(reader)?);
        }
        Ok(items)
    }

    fn write_prefixed(&self, writer: &mut Writer) {
        writer.length(Self::WIDTH, Some(self.len()));
        self.iter().for_each(|item| item.write(writer));
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample_contents(random: &mut impl FnMut() -> u64, version: i16) -> Self {
        (0..random() % 3).map(|_| T::sample(random, version)).collect()
    }
}

impl<T: Prefixed> Field for T {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Option::read(reader)?.ok_or(DecodeError::Length)
    }

    fn write(&self, writer: &mut Writer) {
        self.write_prefixed(writer);
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample(random: &mut impl FnMut() -> u64, version: i16) -> Self {
        T::sample_contents(random, version)
    }
}

impl<T: Prefixed> Field for Option<T> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.length(T::WIDTH)?.map(|length| T::read_contents(reader, length)).transpose()
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(value) => value.write_prefixed(writer),
            None => writer.length(T::WIDTH, None),
        }
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample(random: &mut impl FnMut() -> u64, version: i16) -> Self {
        (!random().is_multiple_of(4)).then(|| T::sample_contents(random, version))
    }
}

/// Declares structures. A field is `name: Type [versions] = default`, where the last two parts are optional. In a
/// version that lacks the field, it is not written and is read as its default.
macro_rules! structures {
    ($($name:ident { $($field:ident: $type:ty $([$versions:expr])? $(= $default:expr)?),* $(,)? })*) => {$(
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) struct $name {
            $(pub(crate) $field: $type,)*
        }

        #[allow(clippy::derivable_impls, reason = "only some structures have defaults of their own")]
        impl Default for $name {
            fn default() -> Self {
                Self { $($field: structures!(@default $($default)?),)* }
            }
        }

        #[allow(clippy::field_reassign_with_default, reason = "only some fields depend on the version")]
        impl Field for $name {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                let mut value = Self::default();
                $(if structures!(@has reader.format.version $(, $versions)?) {
                    value.$field = Field::read(reader)?;
                })*
                reader.skip_tagged_fields()?;
                Ok(value)
            }

            fn write(&self, writer: &mut Writer) {
                $(if structures!(@has writer.format.version $(, $versions)?) {
                    self.$field.write(writer);
                })*
                writer.no_tagged_fields();
            }

            #[cfg(any(test, feature = "fuzzing"))]
            fn sample(random: &mut impl FnMut() -> u64, version: i16) -> Self {
                let mut value = Self::default();
                $(if structures!(@has version $(, $versions)?) {
                    value.$field = Field::sample(random, version);
                })*
                value
            }
        }
    )*};
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
    (@has $version:expr) => { true };
    (@has $version:expr, $versions:expr) => { $versions.contains(&$version) };
}

pub(crate) use structures;
