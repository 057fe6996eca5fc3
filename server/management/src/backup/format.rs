//! The backup file format.
//!
//! A file starts with a magic string and a version. Records follow: one header, the snapshot's metadata, the state in
//! chunks, the bodies in batches, and an end record. A record is its kind (1 byte), its length (4), a checksum of these
//! (4), a checksum of its payload (4) and the payload. Each payload checksum continues the one before it, so a missing,
//! repeated or reordered record is detected. Numbers are little-endian, and checksums are CRC-32C.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_node::membership::ClusterId;
use kubemq_raft::batch::MAX_OPERATION_BYTES;
use kubemq_storage::log::Body;
use serde::{Deserialize, Serialize};

use super::OffloadedTotals;

const MAGIC: &[u8; 14] = b"kubemq backup\n";
/// The version of the records. The state has its own protocol level, by which an older program rejects what it lacks.
const VERSION: u32 = 1;
const PREFIX_BYTES: usize = MAGIC.len() + 4;
const RECORD_HEADER_BYTES: usize = 1 + 4 + 4 + 4;
/// A record of bodies is complete once it has this size.
pub(super) const BATCH_BYTES: usize = 1 << 20;
/// The max size of a payload: a nearly complete batch, and then the largest message.
const MAX_PAYLOAD_BYTES: usize = 2 * BATCH_BYTES + MAX_OPERATION_BYTES;

const HEADER: u8 = 1;
const META: u8 = 2;
const STATE: u8 = 3;
const BODIES: u8 = 4;
const END: u8 = 5;

/// The first record, which is JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The version of the program that saved the backup.
    pub version: String,
    /// The cluster that it was saved from.
    pub cluster_id: Option<ClusterId>,
    /// When it was saved, in seconds since the Unix epoch.
    pub saved_at: u64,
    /// The last log entry that it includes.
    pub entry: u64,
    /// The digest of the state at that entry.
    pub digest: u64,
    /// About how many bodies follow the state. Versions up to 0.4.0 did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    /// The events that are in a bucket instead, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offloaded: Option<OffloadedTotals>,
}

/// Why bytes are not a complete and intact backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// They do not start like one.
    #[error("this is not a kubemq backup; if it is compressed or encrypted, unpack it first")]
    NotABackup,
    /// A newer program wrote them.
    #[error("the backup has format version {0}: use the version of kubemq that saved it")]
    UnknownVersion(u32),
    /// A checksum is wrong, or a record is out of place.
    #[error("the backup is corrupt at byte {0}")]
    Corrupt(u64),
    /// The end record is missing.
    #[error("the backup is incomplete: it ends after {0} bytes")]
    Truncated(u64),
}

/// One decoded record.
#[derive(Debug)]
pub(super) enum Record {
    Header(Header),
    Meta(Bytes),
    State(Bytes),
    Bodies(Vec<Body>),
}

/// Encodes records.
#[derive(Default)]
pub(super) struct Encoder {
    checksum: u32,
    /// The record that is being built, including room for its header.
    record: BytesMut,
}

impl Encoder {
    /// Returns everything that precedes the state.
    pub(super) fn start(&mut self, header: &Header, meta: &[u8]) -> Bytes {
        let header = self.record(HEADER, &serde_json::to_vec(header).unwrap_or_default());
        [&MAGIC[..], &VERSION.to_le_bytes(), &header, &self.record(META, meta)].concat().into()
    }

    pub(super) fn state(&mut self, chunk: &[u8]) -> Bytes {
        self.record(STATE, chunk)
    }

    /// Adds a body to the current batch. Returns the batch if it is now complete.
    pub(super) fn body(&mut self, entry: u64, part: u16, time: u64, bytes: &[u8]) -> Option<Bytes> {
        if self.record.is_empty() {
            self.record.reserve(BATCH_BYTES + BATCH_BYTES / 16);
            self.record.put_bytes(0, RECORD_HEADER_BYTES);
        }
        self.record.put_u64_le(entry);
        self.record.put_u16_le(part);
        self.record.put_u64_le(time);
        self.record.put_u32_le(length(bytes));
        self.record.put_slice(bytes);
        (self.record.len() >= BATCH_BYTES).then(|| self.seal(BODIES))
    }

    /// Returns the last batch and the end record.
    pub(super) fn end(mut self) -> Bytes {
        let batch = if self.record.is_empty() { Bytes::new() } else { self.seal(BODIES) };
        [batch, self.record(END, &[])].concat().into()
    }

    fn record(&mut self, kind: u8, payload: &[u8]) -> Bytes {
        self.record.put_bytes(0, RECORD_HEADER_BYTES);
        self.record.put_slice(payload);
        self.seal(kind)
    }

    fn seal(&mut self, kind: u8) -> Bytes {
        let mut record = std::mem::take(&mut self.record);
        let (header, payload) = record.split_at_mut(RECORD_HEADER_BYTES);
        self.checksum = crc32c::crc32c_append(self.checksum, payload);
        header[0] = kind;
        header[1..5].copy_from_slice(&length(payload).to_le_bytes());
        let header_checksum = crc32c::crc32c(&header[..5]);
        header[5..9].copy_from_slice(&header_checksum.to_le_bytes());
        header[9..].copy_from_slice(&self.checksum.to_le_bytes());
        record.freeze()
    }
}

/// Operations are far smaller than 4 GiB.
fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

/// Decodes a backup as its bytes arrive, and checks its structure and checksums.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: BytesMut,
    /// How many bytes precede the buffer.
    offset: u64,
    checksum: u32,
    /// The kind of the last record, or 0 before the first.
    last_kind: u8,
    /// The header and the number of bodies that [`Self::check`] has seen.
    header: Header,
    bodies: u64,
}

impl Decoder {
    /// Checks the next bytes of a backup without keeping their content.
    ///
    /// # Errors
    ///
    /// [`FormatError`] if the input so far is not the start of a backup.
    pub fn check(&mut self, bytes: &[u8]) -> Result<(), FormatError> {
        self.push(bytes);

        while let Some(record) = self.next_record()? {
            match record {
                Record::Header(header) => self.header = header,
                Record::Bodies(bodies) => self.bodies += bodies.len() as u64,
                Record::Meta(_) | Record::State(_) => {}
            }
        }
        Ok(())
    }

    /// Returns the percentage of the messages that has been checked, if the backup says how many it has.
    #[must_use]
    pub fn percent_checked(&self) -> Option<u64> {
        let expected = self.header.messages?;

        (self.bodies.min(expected) * 100).checked_div(expected)
    }

    /// Returns how much of the checked backup's events is in a bucket.
    #[must_use]
    pub fn offloaded(&self) -> Option<OffloadedTotals> {
        self.header.offloaded
    }

    /// Returns the size of the backup, once all input has been passed in.
    ///
    /// # Errors
    ///
    /// [`FormatError`] if the backup is incomplete.
    pub fn finish(&self) -> Result<u64, FormatError> {
        let size = self.offset + self.buffer.len() as u64;
        match self.last_kind {
            END => Ok(size),
            _ if self.offset == 0 && (size == 0 || !MAGIC.starts_with(&self.buffer)) => Err(FormatError::NotABackup),
            _ => Err(FormatError::Truncated(size)),
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next record, or `None` if more input is needed or the end has been reached.
    pub(super) fn next_record(&mut self) -> Result<Option<Record>, FormatError> {
        let corrupt = FormatError::Corrupt(self.offset);
        Ok(match self.next_payload()? {
            Some((HEADER, json)) => Some(Record::Header(serde_json::from_slice(&json).map_err(|_| corrupt)?)),
            Some((META, meta)) => Some(Record::Meta(meta)),
            Some((STATE, chunk)) => Some(Record::State(chunk)),
            Some((BODIES, batch)) => Some(Record::Bodies(decode_bodies(batch).ok_or(corrupt)?)),
            _ => None,
        })
    }

    fn next_payload(&mut self) -> Result<Option<(u8, Bytes)>, FormatError> {
        if self.offset == 0 {
            let Some(mut prefix) = self.buffer.get(..PREFIX_BYTES) else { return Ok(None) };
            if !prefix.starts_with(MAGIC) {
                return Err(FormatError::NotABackup);
            }
            prefix.advance(MAGIC.len());
            match prefix.get_u32_le() {
                VERSION => drop(self.take(PREFIX_BYTES)),
                other => return Err(FormatError::UnknownVersion(other)),
            }
        }
        let corrupt = FormatError::Corrupt(self.offset);
        let Some(header) = self.buffer.get(..RECORD_HEADER_BYTES) else {
            return if self.last_kind == END && !self.buffer.is_empty() { Err(corrupt) } else { Ok(None) };
        };
        let mut fields = header;
        let kind = fields.get_u8();
        let length = fields.get_u32_le() as usize;
        let header_checksum = fields.get_u32_le();
        let checksum = fields.get_u32_le();
        let is_in_order = matches!(
            (self.last_kind, kind),
            (0, HEADER) | (HEADER, META) | (META | STATE, STATE) | (STATE | BODIES, BODIES | END)
        );
        if header_checksum != crc32c::crc32c(&header[..5]) || !is_in_order || length > MAX_PAYLOAD_BYTES {
            return Err(corrupt);
        }
        if self.buffer.len() < RECORD_HEADER_BYTES + length {
            return Ok(None);
        }
        let payload = self.take(RECORD_HEADER_BYTES + length).slice(RECORD_HEADER_BYTES..);
        self.checksum = crc32c::crc32c_append(self.checksum, &payload);
        self.last_kind = kind;
        if self.checksum != checksum || (kind == END && !self.buffer.is_empty()) {
            return Err(corrupt);
        }
        Ok(Some((kind, payload)))
    }

    fn take(&mut self, bytes: usize) -> Bytes {
        self.offset += bytes as u64;
        self.buffer.split_to(bytes).freeze()
    }
}

fn decode_bodies(mut batch: Bytes) -> Option<Vec<Body>> {
    let mut bodies = Vec::new();
    while !batch.is_empty() {
        let entry = batch.try_get_u64_le().ok()?;
        let part = batch.try_get_u16_le().ok()?;
        let time = batch.try_get_u64_le().ok()?;
        let length = batch.try_get_u32_le().ok()? as usize;
        let bytes = (length <= batch.len()).then(|| batch.split_to(length))?;
        bodies.push(Body { entry, part, time, bytes });
    }
    Some(bodies)
}
