//! The operation that stores records in a mirror, with its encoding.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::codes::{COPY_RECORDS, VERSION};
use crate::codec::{
    DecodeError, put_number, put_optional, take_number, take_number_u16, take_number_u32, take_optional,
};
use crate::limits::MAX_APPEND_RECORDS;
use crate::name::ChannelId;

/// The head of consecutive records that keep the offsets of their source. They follow it as they follow an
/// [`Append`](super::Append).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyRecords {
    /// The topic's channel.
    pub topic: ChannelId,
    /// The partition.
    pub partition: u16,
    /// The source's first offset. A partition whose end is still 0 starts there.
    pub log_start: u64,
    /// The source has no record from this offset up to `offset`.
    pub from: u64,
    /// The offset of the first record.
    pub offset: u64,
    /// The number of records. With 0, the partition's end only moves to `offset`.
    pub count: u16,
    /// If the records follow as one part: their size as events.
    pub whole_bytes: Option<u32>,
    /// The greatest timestamp of the records, in milliseconds.
    pub timestamp_ms: u64,
}

impl CopyRecords {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let Self { topic, partition, log_start, from, offset, count, whole_bytes, timestamp_ms } = *self;

        out.put_slice(&[COPY_RECORDS, VERSION]);
        for number in [topic.0, partition.into(), log_start, from, offset, count.into(), timestamp_ms] {
            put_number(out, number);
        }
        put_optional(out, whole_bytes.map(u64::from), put_number);
    }

    /// Decodes what follows the code and the version.
    pub(super) fn decode(bytes: &mut Bytes) -> Result<Self, DecodeError> {
        let copy = Self {
            topic: ChannelId(take_number(bytes)?),
            partition: take_number_u16(bytes)?,
            log_start: take_number(bytes)?,
            from: take_number(bytes)?,
            offset: take_number(bytes)?,
            count: take_number_u16(bytes)?,
            timestamp_ms: take_number(bytes)?,
            whole_bytes: take_optional(bytes, take_number_u32)?,
        };

        if usize::from(copy.count) > MAX_APPEND_RECORDS { Err(DecodeError::TooMany) } else { Ok(copy) }
    }
}
