//! The log's content: votes, and entries that consist of individually checksummed parts.
//!
//! An entry's parts are encoded once. The same `Bytes` are written to this node's file, sent to the peers and written
//! to their files, without being copied or re-encoded here.

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::Error;

/// The id of an entry: the term and leader that created it, and its index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct LogId {
    /// The leader's term.
    pub term: u64,
    /// The leader's node id.
    pub node: u64,
    /// The index in the log.
    pub index: u64,
}

/// This node's vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Vote {
    /// The term of the vote.
    pub term: u64,
    /// The candidate or leader.
    pub node: u64,
    /// Whether a quorum granted it.
    pub committed: bool,
}

/// The kind of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryKind {
    /// A new leader's first entry, which has no payload.
    Blank,
    /// Operations of the state machine.
    Normal,
    /// A membership change.
    Membership,
}

/// One record of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The entry's id.
    pub id: LogId,
    /// The entry's cluster time in nanoseconds, or 0 if it has none.
    pub time: u64,
    /// The entry's kind.
    pub kind: EntryKind,
    /// Its payload.
    pub parts: Parts,
}

/// The version byte of the parts encoding.
const VERSION: u8 = 1;
/// The header: version, a zero byte, part count (u16), total length of the bodies (u32), and a checksum of the header's
/// first eight bytes and the table.
pub(crate) const PARTS_HEADER_BYTES: usize = 12;
/// A table row: the part's end offset relative to the first body (u32), and the checksum of its bytes (u32).
pub(crate) const ROW_BYTES: usize = 8;
/// The max total size of an entry's parts.
const MAX_BYTES: usize = 1 << 31;

/// The payload of an entry: numbered parts, each with its own checksum. Cheap to clone.
///
/// Encoded as header, bodies, table. The table comes last, so that the bodies never have to be moved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Parts(Bytes);

impl Parts {
    /// Returns a builder.
    #[must_use]
    pub fn builder() -> PartsBuilder {
        PartsBuilder::default()
    }

    /// Returns a payload without parts.
    #[must_use]
    pub fn empty() -> Self {
        Self::builder().finish()
    }

    /// Returns the encoded size of `count` parts that total `bytes` bytes.
    #[must_use]
    pub const fn encoded_bytes(count: usize, bytes: usize) -> usize {
        PARTS_HEADER_BYTES + bytes + count * ROW_BYTES
    }

    /// Decodes untrusted bytes, verifying the table and every part.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Malformed`] if a length or a checksum is wrong.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let parts = Self::decode_table(bytes)?;
        parts.check()?;
        Ok(parts)
    }

    /// Decodes bytes and verifies only the table. The parts are verified when they are read.
    pub(crate) fn decode_table(bytes: Bytes) -> Result<Self, Error> {
        let header =
            bytes.get(..PARTS_HEADER_BYTES).ok_or(Error::Malformed { reason: "the parts header is truncated" })?;
        if header[0] != VERSION {
            return Err(Error::Malformed { reason: "the parts have an unknown version" });
        }
        let (count, bodies) = (usize::from(u16_at(header, 2)), u32_at(header, 4) as usize);
        if Some(bytes.len()) != bodies.checked_add(PARTS_HEADER_BYTES + count * ROW_BYTES) {
            return Err(Error::Malformed { reason: "the length of the parts does not match their header" });
        }
        let table = &bytes[PARTS_HEADER_BYTES + bodies..];
        if table_checksum(&header[..8], table) != u32_at(header, 8) {
            return Err(Error::Malformed { reason: "checksum mismatch in the part table" });
        }
        let mut previous_end = 0;
        for row in table.as_chunks::<ROW_BYTES>().0 {
            let end = u32_at(row, 0) as usize;
            if end < previous_end || end > bodies {
                return Err(Error::Malformed { reason: "the part table is not ascending" });
            }
            previous_end = end;
        }
        if previous_end != bodies {
            return Err(Error::Malformed { reason: "the part table does not cover the bodies" });
        }
        Ok(Self(bytes))
    }

    /// Verifies every part.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.first_corrupt() {
            None => Ok(()),
            Some(_) => Err(Error::Malformed { reason: "checksum mismatch in a part" }),
        }
    }

    /// Returns the number of the first part that fails its checksum.
    pub(crate) fn first_corrupt(&self) -> Option<u16> {
        (0..self.count()).find(|&n| self.get_checked(n).is_none())
    }

    /// Returns the encoded bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the number of parts.
    #[must_use]
    pub fn count(&self) -> u16 {
        u16_at(&self.0, 2)
    }

    /// Returns the part count in the header of `bytes`, which may be incomplete.
    pub(crate) fn count_of(bytes: &[u8]) -> u16 {
        bytes.get(..4).map_or(0, |header| u16_at(header, 2))
    }

    /// Returns part `n` without copying it, or `None` if there is no such part.
    #[must_use]
    pub fn get(&self, n: u16) -> Option<Bytes> {
        let (start, end, _) = self.row(n)?;
        Some(self.0.slice(start..end))
    }

    /// Returns all parts in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.count()).filter_map(|n| self.row(n)).map(|(start, end, _)| &self.0[start..end])
    }

    /// Returns part `n` if it exists and passes its checksum.
    #[must_use]
    pub fn get_checked(&self, n: u16) -> Option<Bytes> {
        let (start, end, checksum) = self.row(n)?;
        (crc32c::crc32c(&self.0[start..end]) == checksum).then(|| self.0.slice(start..end))
    }

    fn row(&self, n: u16) -> Option<(usize, usize, u32)> {
        let count = self.count();
        if n >= count {
            return None;
        }
        let table = self.0.len() - usize::from(count) * ROW_BYTES;
        let at = table + usize::from(n) * ROW_BYTES;
        let start = if n == 0 { 0 } else { u32_at(&self.0, at - ROW_BYTES) as usize };
        Some((PARTS_HEADER_BYTES + start, PARTS_HEADER_BYTES + u32_at(&self.0, at) as usize, u32_at(&self.0, at + 4)))
    }
}

impl Default for Parts {
    fn default() -> Self {
        Self::empty()
    }
}

/// Builds [`Parts`], copying each body once, to its final position.
#[derive(Debug)]
pub struct PartsBuilder {
    bytes: BytesMut,
    table: BytesMut,
}

impl Default for PartsBuilder {
    fn default() -> Self {
        let mut bytes = BytesMut::new();
        bytes.put_bytes(0, PARTS_HEADER_BYTES);
        Self { bytes, table: BytesMut::new() }
    }
}

impl PartsBuilder {
    /// Reserves capacity for `parts` more parts that total `bytes` bytes.
    pub fn reserve(&mut self, parts: usize, bytes: usize) {
        self.bytes.reserve(bytes + (self.table.len() + parts * ROW_BYTES));
        self.table.reserve(parts * ROW_BYTES);
    }

    /// Adds a part.
    ///
    /// # Panics
    ///
    /// Panics if the entry would exceed 65,535 parts or 2 GiB. Callers enforce much lower limits.
    pub fn push(&mut self, part: &[u8]) {
        self.push_pieces(&[part]);
    }

    /// Adds a part that is the concatenation of `pieces`.
    ///
    /// # Panics
    ///
    /// Same as [`PartsBuilder::push`].
    pub fn push_pieces(&mut self, pieces: &[&[u8]]) {
        let length: usize = pieces.iter().map(|piece| piece.len()).sum();
        assert!(self.table.len() / ROW_BYTES < usize::from(u16::MAX), "an entry has at most 65 535 parts");
        assert!(length <= MAX_BYTES - self.len_bytes(), "an entry has at most 2 GiB");
        let mut checksum = 0;
        for piece in pieces {
            checksum = crc32c::crc32c_append(checksum, piece);
            self.bytes.put_slice(piece);
        }
        self.table.put_u32_le(to_u32(self.len_bytes()));
        self.table.put_u32_le(checksum);
    }

    /// Returns the total size of the parts.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.bytes.len() - PARTS_HEADER_BYTES
    }

    /// Returns the number of parts.
    #[must_use]
    pub fn count(&self) -> u16 {
        u16::try_from(self.table.len() / ROW_BYTES).unwrap_or(u16::MAX)
    }

    /// Returns the parts.
    #[must_use]
    pub fn finish(mut self) -> Parts {
        let (count, bodies) = (self.count(), to_u32(self.len_bytes()));
        self.bytes.put_slice(&self.table);
        self.bytes[0] = VERSION;
        self.bytes[2..4].copy_from_slice(&count.to_le_bytes());
        self.bytes[4..8].copy_from_slice(&bodies.to_le_bytes());
        let checksum = table_checksum(&self.bytes[..8], &self.table);
        self.bytes[8..PARTS_HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
        Parts(self.bytes.freeze())
    }
}

fn table_checksum(header: &[u8], table: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), table)
}

/// The builder keeps all lengths far below `u32::MAX`.
fn to_u32(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Parts {
        let mut builder = Parts::builder();
        builder.push(b"one");
        builder.push(b"");
        builder.push_pieces(&[b"th", b"ree"]);
        builder.finish()
    }

    #[test]
    fn parts_round_trip() {
        let parts = Parts::decode(sample().as_bytes().clone()).unwrap();
        assert_eq!(parts.count(), 3);
        let bodies: Vec<_> = (0..4).map(|n| parts.get(n)).collect();
        assert_eq!(bodies, [Some("one".into()), Some("".into()), Some("three".into()), None]);
        assert_eq!(Parts::decode(Parts::empty().as_bytes().clone()).unwrap().count(), 0);
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let good = sample().as_bytes().clone();
        for bit in 0..good.len() * 8 {
            let mut bad = good.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Parts::decode(bad.into()).is_err(), "bit {bit}");
        }
        for length in 0..good.len() {
            assert!(Parts::decode(good.slice(..length)).is_err(), "length {length}");
        }
    }
}
