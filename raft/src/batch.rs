//! Batches of operations, and the envelope that lists which batches an entry carries.
//!
//! A batch is the unit of retry: a duplicate is recognized by its origin and number. Operations are opaque to this
//! crate.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_storage::Parts;

use crate::time::ClockOffset;

/// Max operations in a batch, and in an entry, unless they cannot be split.
pub const MAX_OPERATIONS: usize = 1024;
/// Max operations that must be in one batch. An entry has at most 65,535 parts.
pub const MAX_ATOMIC_OPERATIONS: usize = 65_000;
/// Max bytes in a batch, and in an entry, unless its operations cannot be split.
pub const MAX_BYTES: usize = 1024 * 1024;
/// The byte limit when operations are large. They gain little from sharing an fsync, and the next write has to wait for
/// that fsync.
pub const MAX_LARGE_BYTES: usize = 256 * 1024;
/// Max bytes of a single operation, and of operations that must be in one batch.
pub const MAX_OPERATION_BYTES: usize = 1 << 30;
/// Operations up to this average size count as small.
const SMALL_OPERATION_BYTES: usize = 8 * 1024;

/// Returns whether the operations are small on average, given their count and total size.
pub(crate) fn are_small(operations: usize, bytes: usize) -> bool {
    bytes <= operations * SMALL_OPERATION_BYTES
}

/// Returns whether this exceeds the limits of one batch or entry. A single operation never does.
#[must_use]
pub fn exceeds_limits(operations: usize, bytes: usize) -> bool {
    let max_bytes = if are_small(operations, bytes) { MAX_BYTES } else { MAX_LARGE_BYTES };
    operations > MAX_OPERATIONS || (operations > 1 && bytes > max_bytes)
}

/// The creator of a batch: a node and the incarnation of its process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Origin {
    /// The node's id.
    pub node: u64,
    /// The process epoch, which increases every time the process starts.
    pub epoch: u64,
}

/// Operations that are applied together and retried together.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The node that created the batch.
    pub origin: Origin,
    /// The sequence number among its origin's batches. Starts at 1 and has no gaps.
    pub number: u64,
    /// The encoded operations: at least one, and within the limits that [`exceeds_limits`] checks. Operations that must
    /// be applied together may exceed those limits, and then get an entry of their own.
    pub operations: Arc<Vec<Bytes>>,
}

impl Batch {
    /// Returns the total size of the operations in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.operations.iter().map(Bytes::len).sum()
    }
}

/// Describes one batch in part 0 of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The node that created the batch.
    pub origin: Origin,
    /// The sequence number among its origin's batches.
    pub number: u64,
    /// The number of operations. They follow the operations of the preceding batches.
    pub operations: u16,
}

/// Part 0 of an entry, which lists the entry's batches in order. Part 1 is the first operation of the first batch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Envelope {
    /// The offset from cluster time to the time that clients see, effective from this entry on.
    pub offset: ClockOffset,
    /// The batches, in order.
    pub batches: Vec<Header>,
}

const VERSION: u8 = 2;
/// Like the current version, but without the clock offset: clients saw cluster time unchanged.
const VERSION_WITHOUT_OFFSET: u8 = 1;
/// Version, clock offset and batch count.
const PREFIX_BYTES: usize = 1 + 8 + 2;
const HEADER_BYTES: usize = 8 + 8 + 8 + 2;

/// Part 0 of an entry is not a valid envelope of a known version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EnvelopeError {
    /// The envelope was written by a newer version of this program.
    #[error("unknown envelope version {0}")]
    Version(u8),
    /// The bytes cannot be decoded.
    #[error("malformed envelope")]
    Malformed,
    /// The headers do not match the number of parts.
    #[error("the envelope declares {declared} operations, but the entry has {found}")]
    Count {
        /// The total that the headers declare.
        declared: usize,
        /// The number that the entry contains.
        found: usize,
    },
}

impl Envelope {
    /// Encodes the envelope.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + self.batches.len() * HEADER_BYTES);
        bytes.put_u8(VERSION);
        bytes.put_i64_le(self.offset.0);
        bytes.put_u16_le(u16::try_from(self.batches.len()).unwrap_or(u16::MAX));
        for batch in &self.batches {
            bytes.put_u64_le(batch.origin.node);
            bytes.put_u64_le(batch.origin.epoch);
            bytes.put_u64_le(batch.number);
            bytes.put_u16_le(batch.operations);
        }
        bytes.freeze()
    }

    /// Decodes an envelope.
    ///
    /// # Errors
    ///
    /// Fails if the version is unknown or the bytes are malformed.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let offset = take_offset(&mut bytes)?;
        let count = bytes.try_get_u16_le().map_err(|_| EnvelopeError::Malformed)?;
        if bytes.len() != usize::from(count) * HEADER_BYTES {
            return Err(EnvelopeError::Malformed);
        }
        let mut batches = Vec::with_capacity(usize::from(count));
        for _ in 0..count {
            let origin = Origin { node: bytes.get_u64_le(), epoch: bytes.get_u64_le() };
            batches.push(Header { origin, number: bytes.get_u64_le(), operations: bytes.get_u16_le() });
        }
        Ok(Self { offset, batches })
    }

    /// Decodes an entry's envelope and checks that the entry contains the declared number of operations.
    ///
    /// # Errors
    ///
    /// Fails if the envelope is missing or malformed, or the number of operations differs.
    pub fn from_parts(parts: &Parts) -> Result<Self, EnvelopeError> {
        let envelope = Self::decode(&parts.get(0).ok_or(EnvelopeError::Malformed)?)?;
        let declared = envelope.batches.iter().map(|batch| usize::from(batch.operations)).sum();
        let found = usize::from(parts.count()) - 1;
        if declared != found {
            return Err(EnvelopeError::Count { declared, found });
        }
        Ok(envelope)
    }
}

/// Decodes the envelope's version and, if that version has one, the clock offset.
fn take_offset(bytes: &mut &[u8]) -> Result<ClockOffset, EnvelopeError> {
    match bytes.try_get_u8().map_err(|_| EnvelopeError::Malformed)? {
        VERSION => Ok(ClockOffset(bytes.try_get_i64_le().map_err(|_| EnvelopeError::Malformed)?)),
        VERSION_WITHOUT_OFFSET => Ok(ClockOffset::default()),
        version => Err(EnvelopeError::Version(version)),
    }
}

/// Returns the clock offset that is effective from the entry with these parts on.
pub(crate) fn offset(parts: &Parts) -> ClockOffset {
    parts.get(0).and_then(|envelope| take_offset(&mut &*envelope).ok()).unwrap_or_default()
}

/// Returns the size of the parts of an entry with this many batches and operations, whose total size is `bytes`.
pub(crate) const fn encoded_bytes(batches: usize, operations: usize, bytes: usize) -> usize {
    Parts::encoded_bytes(1 + operations, PREFIX_BYTES + batches * HEADER_BYTES + bytes)
}

/// Encodes batches as the parts of one entry.
pub(crate) fn encode<'a>(offset: ClockOffset, batches: impl Iterator<Item = &'a Batch> + Clone) -> Parts {
    let headers = batches.clone().map(|batch| Header {
        origin: batch.origin,
        number: batch.number,
        operations: u16::try_from(batch.operations.len()).unwrap_or(u16::MAX),
    });
    let envelope = Envelope { offset, batches: headers.collect() }.encode();
    let mut builder = Parts::builder();
    // Reserve up front: a typical entry would otherwise be copied several times as the buffer grows.
    let (parts, bytes) = batches
        .clone()
        .fold((1, envelope.len()), |(parts, bytes), batch| (parts + batch.operations.len(), bytes + batch.bytes()));
    builder.reserve(parts, bytes);
    builder.push(&envelope);
    for operation in batches.flat_map(|batch| &*batch.operations) {
        builder.push(operation);
    }
    builder.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(number: u64, operations: &[&'static [u8]]) -> Batch {
        let operations: Vec<Bytes> = operations.iter().map(|bytes| Bytes::from_static(bytes)).collect();
        Batch { origin: Origin { node: 7, epoch: 3 }, number, operations: operations.into() }
    }

    #[test]
    fn the_envelope_lists_the_batches_of_an_entry() {
        let batches = [batch(1, &[b"a", b"bc"]), batch(2, &[b""])];
        let parts = encode(ClockOffset(-5), batches.iter());
        let envelope = Envelope::from_parts(&parts).unwrap();
        assert_eq!((envelope.offset, offset(&parts)), (ClockOffset(-5), ClockOffset(-5)));
        let counts: Vec<_> = envelope.batches.iter().map(|header| (header.number, header.operations)).collect();
        assert_eq!(counts, [(1, 2), (2, 1)]);
        assert_eq!(envelope.batches[1].origin, Origin { node: 7, epoch: 3 });
        assert_eq!(parts.get(2).unwrap(), Bytes::from_static(b"bc"));
        assert_eq!(parts.get(3).unwrap(), Bytes::new());
        assert_eq!(parts.as_bytes().len(), encoded_bytes(2, 3, 3));
    }

    #[test]
    fn an_invalid_envelope_is_rejected() {
        let batches = vec![Header { origin: Origin::default(), number: 1, operations: 2 }];
        let good = Envelope { offset: ClockOffset(7), batches }.encode();
        for cut in 0..good.len() {
            assert_eq!(Envelope::decode(&good[..cut]), Err(EnvelopeError::Malformed), "truncated at {cut}");
        }
        let mut newer = good.to_vec();
        newer[0] = 9;
        assert_eq!(Envelope::decode(&newer), Err(EnvelopeError::Version(9)));
        let mut builder = Parts::builder();
        builder.push(&good);
        builder.push(b"only one of two");
        assert_eq!(Envelope::from_parts(&builder.finish()), Err(EnvelopeError::Count { declared: 2, found: 1 }));
    }

    #[test]
    fn a_version_1_envelope_has_no_clock_offset() {
        let envelope = Envelope {
            offset: ClockOffset(7),
            batches: vec![Header { origin: Origin::default(), number: 1, operations: 0 }],
        };
        let current = envelope.encode();
        let legacy = [&[VERSION_WITHOUT_OFFSET], &current[1 + 8..]].concat();
        assert_eq!(Envelope::decode(&legacy), Ok(Envelope { offset: ClockOffset(0), ..envelope }));
        let mut builder = Parts::builder();
        builder.push(&legacy);
        assert_eq!(offset(&builder.finish()), ClockOffset(0));
    }
}
