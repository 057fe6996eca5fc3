//! What a log entry contains, on disk and between nodes.
//!
//! A normal entry has an [`Envelope`] that lists its batches, followed by one part for each operation. A membership
//! entry has the membership as its only part, and a blank entry has none.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_storage::{self as storage, EntryKind, Parts};
use openraft::EntryPayload;

use crate::batch::{Batch, Origin};
use crate::time::{ClockOffset, Stamp};
use crate::types::{Entry, Malformed, Proposal, decode_membership, encode_membership, raft_id, stored_id};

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

/// Converts `entry` to its stored form. The operations' bytes are shared, not copied.
pub(crate) fn stored_entry(entry: Entry) -> storage::Entry {
    let id = stored_id(&entry.log_id);
    match entry.payload {
        EntryPayload::Blank => storage::Entry { id, time: 0, kind: EntryKind::Blank, parts: Parts::empty() },
        EntryPayload::Normal(proposal) => {
            storage::Entry { id, time: proposal.time, kind: EntryKind::Normal, parts: proposal.parts }
        }
        EntryPayload::Membership(membership) => {
            let mut builder = Parts::builder();
            builder.push(&encode_membership(&membership));
            storage::Entry { id, time: 0, kind: EntryKind::Membership, parts: builder.finish() }
        }
    }
}

/// Returns the timestamp of the last of `entries` that has one.
pub(crate) fn last_stamp(entries: &[storage::Entry]) -> Option<Stamp> {
    let last = entries.iter().rfind(|entry| entry.time > 0)?;
    Some(Stamp { time: last.time, offset: offset(&last.parts) })
}

/// Converts a stored entry to openraft's form.
pub(crate) fn raft_entry(entry: storage::Entry) -> Result<Entry, Malformed> {
    let payload = match entry.kind {
        EntryKind::Blank => EntryPayload::Blank,
        EntryKind::Normal => EntryPayload::Normal(Proposal { time: entry.time, parts: entry.parts }),
        EntryKind::Membership => {
            let mut bytes = entry.parts.get(0).ok_or(Malformed)?;
            EntryPayload::Membership(decode_membership(&mut bytes)?)
        }
    };
    Ok(Entry { log_id: raft_id(entry.id), payload })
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
