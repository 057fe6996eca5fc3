//! The part that holds a whole batch.
//!
//! It starts like any part of a pack. Two big-endian numbers of 32 bits follow: the size of the uncompressed records, and
//! their size as events. The rest is a batch as a consumer gets it, with offsets from 0 and a valid checksum.

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kubemq_broker::limits::{MAX_APPEND_RECORDS, MAX_BATCH_PART_BYTES};
use kubemq_broker::{BatchCodec, PACK_PART_HEADER};
use kubemq_proto::kafka::Record;

use super::compression::decompress_stored;
use super::event::Converter;
use super::framing::is_portable;
use super::write::Header;
use super::{
    ATTRIBUTES_AT, BASE_TIMESTAMP_AT, COUNT_AT, CheckedBatch, EVENT_OVERHEAD_BYTES, LEADER_EPOCH_AT, LENGTH_AT, MAGIC,
    MAGIC_AT, MAX_BATCH_HEADERS, RECORDS_AT, compressed, encode, read, seal,
};

/// The max weight of the events of a batch that is stored whole. A pack must be able to hold them all.
pub const MAX_WHOLE_BATCH_BYTES: u64 = 4 << 20;
/// A batch with fewer uncompressed bytes is stored as single records, because decoding it would cost more than it saves.
pub const MIN_WHOLE_BATCH_BYTES: usize = 2 << 10;
/// The position of the batch in its part.
const BATCH_AT: usize = PACK_PART_HEADER.len() + 2 * size_of::<u32>();

/// A part is not the batch that it should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored record batch is malformed")]
pub struct MalformedBatch;

/// A producer's batch that can be stored whole, with what the checks of its topic need to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewBatch {
    /// What is stored.
    pub batch: WholeBatch,
    /// The latest timestamp of its records.
    pub max_timestamp: i64,
    /// The size of its largest record as a stored event.
    pub max_event_bytes: usize,
    /// Whether one of its records has no key.
    pub has_keyless: bool,
}

impl NewBatch {
    /// Checks and measures a batch, given its uncompressed records. Returns `None` if it cannot be stored whole.
    /// [`CheckedBatch::check_records`] then tells whether it is valid at all.
    #[must_use]
    pub fn of(sent: &CheckedBatch, records: &Bytes) -> Option<Self> {
        let part_bytes = BATCH_AT + RECORDS_AT + sent.payload.len();
        let is_readable = sent.codec.is_none_or(|codec| is_portable(codec, &sent.payload, records.len()));
        if !is_readable || part_bytes > MAX_BATCH_PART_BYTES || !is_within_limits(sent.count, records.len()) {
            return None;
        }

        let totals = Totals::of(sent, records)?;
        let header = Header {
            offsets: 0..sent.count as i64,
            attributes: sent.codec.map_or(0, |codec| codec as i16),
            base_timestamp: sent.base_timestamp,
            max_timestamp: totals.max_timestamp,
            count: sent.count,
        };

        let mut part = BytesMut::with_capacity(part_bytes);
        part.put_slice(&PACK_PART_HEADER);
        part.put_u32(records.len() as u32);
        part.put_u32(totals.event_bytes as u32);
        header.put(&mut part);
        part.put_slice(&sent.payload);
        seal(&mut part[BATCH_AT..]);

        let Totals { max_timestamp, max_event_bytes, has_keyless, .. } = totals;
        Some(Self { batch: WholeBatch::parse(part.freeze()).ok()?, max_timestamp, max_event_bytes, has_keyless })
    }

    /// Makes an uncompressed batch of records with consecutive offsets, if they fit into one.
    pub fn of_consecutive(records: &[Record]) -> Option<Self> {
        let plain = CheckedBatch::parse(&encode(records, records.last()?.offset + 1, false)).ok()?;

        Self::of(&plain, &plain.payload)
    }

    /// Makes the batch that a producer would send for these records, if they fit into one.
    #[must_use]
    #[doc(hidden)]
    pub fn from_records(records: &[Record], codec: Option<BatchCodec>) -> Option<Self> {
        let numbered: Vec<Record> = (0..).zip(records).map(|(offset, it)| Record { offset, ..it.clone() }).collect();
        let plain = encode(&numbered, numbered.len() as i64, false);
        let sent = CheckedBatch::parse(&compressed(&plain, codec)?.into()).ok()?;

        Self::of(&sent, &plain.slice(RECORDS_AT..))
    }
}

/// What one pass over a batch's records finds.
#[derive(Default)]
struct Totals {
    event_bytes: usize,
    max_event_bytes: usize,
    max_timestamp: i64,
    has_keyless: bool,
}

impl Totals {
    fn of(sent: &CheckedBatch, records: &Bytes) -> Option<Self> {
        let mut totals = Self { max_timestamp: i64::MIN, ..Self::default() };
        let mut converter = Converter::new(records, sent.base_timestamp);
        let mut headers = 0;

        for _ in 0..sent.count {
            let mut bytes = 0_usize;
            let record = converter.convert_next(&mut bytes)?;

            totals.event_bytes += bytes;
            totals.max_event_bytes = totals.max_event_bytes.max(bytes);
            totals.max_timestamp = totals.max_timestamp.max(sent.base_timestamp.wrapping_add(record.timestamp_delta));
            totals.has_keyless |= record.key.is_none();
            headers += record.header_count;
            if headers > MAX_BATCH_HEADERS || !is_within_limits(sent.count, totals.event_bytes) {
                return None;
            }
        }
        converter.is_at_end().then_some(totals)
    }
}

fn is_within_limits(count: usize, bytes: usize) -> bool {
    (1..=MAX_APPEND_RECORDS).contains(&count)
        && bytes as u64 + count as u64 * EVENT_OVERHEAD_BYTES <= MAX_WHOLE_BATCH_BYTES
}

/// A batch in its stored form. Decoding it takes bounded memory, whatever its bytes are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WholeBatch {
    part: Bytes,
    codec: Option<BatchCodec>,
    count: u16,
    record_bytes: u32,
    event_bytes: u32,
}

impl WholeBatch {
    /// Reads the headers of a part. The log has verified its checksum.
    ///
    /// # Errors
    ///
    /// If it is no batch, or exceeds the limits of one.
    pub fn parse(part: Bytes) -> Result<Self, MalformedBatch> {
        let header = part.get(BATCH_AT..BATCH_AT + RECORDS_AT).ok_or(MalformedBatch)?;
        let mut sizes = part.strip_prefix(&PACK_PART_HEADER).ok_or(MalformedBatch)?;
        let record_bytes = sizes.get_u32();
        let event_bytes = sizes.get_u32();
        let count = (&header[COUNT_AT..]).get_u32() as usize;
        let codec = read::codec((&header[ATTRIBUTES_AT..]).get_i16()).map_err(|_| MalformedBatch)?;

        let is_complete = (&header[LENGTH_AT..]).get_u32() as usize == part.len() - BATCH_AT - LEADER_EPOCH_AT;
        if header[MAGIC_AT] != MAGIC || !is_complete || !is_within_limits(count, record_bytes.max(event_bytes) as usize)
        {
            return Err(MalformedBatch);
        }
        Ok(Self { part, codec, count: count as u16, record_bytes, event_bytes })
    }

    /// Returns the bytes that are stored.
    #[must_use]
    #[inline]
    pub fn part(&self) -> &Bytes {
        &self.part
    }

    /// Returns the batch in Kafka's encoding, with offsets from 0.
    #[must_use]
    #[inline]
    pub fn encoded(&self) -> Bytes {
        self.part.slice(BATCH_AT..)
    }

    /// Returns how the records are compressed.
    #[must_use]
    #[inline]
    pub fn codec(&self) -> Option<BatchCodec> {
        self.codec
    }

    /// Returns the number of records.
    #[must_use]
    #[inline]
    pub fn count(&self) -> u16 {
        self.count
    }

    /// Returns the size of the batch without compression.
    #[must_use]
    #[inline]
    pub fn plain_bytes(&self) -> u64 {
        RECORDS_AT as u64 + u64::from(self.record_bytes)
    }

    /// Returns the size of the records as events.
    #[must_use]
    #[inline]
    pub fn event_bytes(&self) -> u32 {
        self.event_bytes
    }

    /// Returns the same batch without compression.
    ///
    /// # Errors
    ///
    /// If the records cannot be decompressed.
    pub fn decompressed(&self) -> Result<Self, MalformedBatch> {
        if self.codec.is_none() {
            return Ok(self.clone());
        }

        Ok(self.with_payload(None, &self.plain_records()?))
    }

    /// Returns the same batch with its records in another form.
    pub(crate) fn with_payload(&self, codec: Option<BatchCodec>, payload: &[u8]) -> Self {
        let mut part = [&self.part[..BATCH_AT + RECORDS_AT], payload].concat();
        part[BATCH_AT + ATTRIBUTES_AT + 1] = codec.map_or(0, |codec| codec as u8);
        seal(&mut part[BATCH_AT..]);

        Self { part: part.into(), codec, ..*self }
    }

    /// Returns the uncompressed records, still encoded.
    pub(crate) fn plain_records(&self) -> Result<Bytes, MalformedBatch> {
        let mut records = self.part.slice(BATCH_AT + RECORDS_AT..);
        if let Some(codec) = self.codec {
            records = decompress_stored(codec, &records, self.record_bytes as usize).ok_or(MalformedBatch)?.into();
        }

        if records.len() == self.record_bytes as usize { Ok(records) } else { Err(MalformedBatch) }
    }

    /// Decodes the records, with offsets from 0.
    ///
    /// # Errors
    ///
    /// If they are malformed.
    pub fn records(&self) -> Result<Vec<Record>, MalformedBatch> {
        let batch = CheckedBatch::parse(&self.encoded()).map_err(|_| MalformedBatch)?;

        Ok(batch.check_records(self.plain_records()?).map_err(|_| MalformedBatch)?.decode())
    }

    /// Turns the records into events.
    ///
    /// # Errors
    ///
    /// If they are malformed.
    pub fn events(&self) -> Result<BatchEvents, MalformedBatch> {
        let records = self.plain_records()?;
        let mut converter = Converter::new(&records, (&self.part[BATCH_AT + BASE_TIMESTAMP_AT..]).get_i64());
        let mut bytes: Vec<u8> = Vec::with_capacity(self.event_bytes as usize);
        let mut bounds = Vec::with_capacity(usize::from(self.count) + 1);

        bounds.push(0);
        for _ in 0..self.count {
            if converter.convert_next(&mut bytes).is_none() || bytes.len() > self.event_bytes as usize {
                return Err(MalformedBatch);
            }
            bounds.push(bytes.len());
        }

        let is_complete = converter.is_at_end() && bytes.len() == self.event_bytes as usize;
        if is_complete { Ok(BatchEvents { bytes: bytes.into(), bounds }) } else { Err(MalformedBatch) }
    }
}

/// The events of a batch.
#[derive(Debug)]
pub struct BatchEvents {
    bytes: Bytes,
    /// Where each event starts, and where the last one ends.
    bounds: Vec<usize>,
}

impl BatchEvents {
    /// Decodes the part of a batch.
    ///
    /// # Errors
    ///
    /// If it is malformed.
    pub fn decode(part: Bytes) -> Result<Self, MalformedBatch> {
        WholeBatch::parse(part)?.events()
    }

    /// Returns the events at these positions. They keep at most three times their size in memory.
    ///
    /// # Errors
    ///
    /// If the batch has fewer.
    pub fn get(&self, records: Range<usize>) -> Result<Vec<Bytes>, MalformedBatch> {
        let bounds = self.bounds.get(records.start..=records.end).ok_or(MalformedBatch)?;
        let mut bytes = self.bytes.slice(self.bounds[records.start]..self.bounds[records.end]);
        if 3 * bytes.len() < self.bytes.len() {
            bytes = Bytes::copy_from_slice(&bytes);
        }

        Ok(bounds.windows(2).map(|pair| bytes.split_to(pair[1] - pair[0])).collect())
    }

    /// Returns the memory that the events take.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(self.bounds.as_slice())
    }
}
