//! Reads and writes the fields of a method. Consecutive bits share a byte, starting with its lowest bit.

use bytes::{BufMut, Bytes, BytesMut};
use kubemq_proto::amqp::DecodeError;
use kubemq_proto::amqp::wire::{self, Field};

pub(super) struct Reader {
    input: Bytes,
    bits: u8,
    /// The mask of the next bit in `bits`, or 0 if the next bit starts a byte.
    mask: u8,
}

impl Reader {
    pub(super) fn new(input: Bytes) -> Self {
        Self { input, bits: 0, mask: 0 }
    }

    pub(super) fn field<T: Field>(&mut self) -> Result<T, DecodeError> {
        self.mask = 0;
        T::take(&mut self.input)
    }

    pub(super) fn long_string(&mut self) -> Result<Bytes, DecodeError> {
        self.mask = 0;
        wire::take_long_string(&mut self.input)
    }

    pub(super) fn bit(&mut self) -> Result<bool, DecodeError> {
        if self.mask == 0 {
            self.bits = self.field()?;
            self.mask = 1;
        }

        let is_set = self.bits & self.mask != 0;
        self.mask <<= 1;
        Ok(is_set)
    }

    pub(super) fn finish(self) -> Result<(), DecodeError> {
        wire::expect_end(&self.input)
    }
}

pub(super) struct Writer<'a> {
    out: &'a mut BytesMut,
    /// The mask of the next bit in the last byte, or 0 if the next bit starts a byte.
    mask: u8,
}

impl<'a> Writer<'a> {
    pub(super) fn new(out: &'a mut BytesMut) -> Self {
        Self { out, mask: 0 }
    }

    pub(super) fn field(&mut self, value: &impl Field) {
        self.mask = 0;
        value.put(self.out);
    }

    pub(super) fn long_string(&mut self, value: &Bytes) {
        self.mask = 0;
        wire::put_long_string(self.out, value);
    }

    pub(super) fn bit(&mut self, is_set: &bool) {
        if self.mask == 0 {
            self.out.put_u8(0);
            self.mask = 1;
        }

        if *is_set && let Some(bits) = self.out.last_mut() {
            *bits |= self.mask;
        }
        self.mask <<= 1;
    }
}
