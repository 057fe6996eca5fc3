//! The records of one partition in a fetch response. A stored batch is sent without a copy if it has the right codec.

use bytes::{BufMut as _, Bytes, BytesMut};
use kubemq_broker::BatchCodec;
use kubemq_formats::batches;
use kubemq_formats::batches::{LEADER_EPOCH_AT, LENGTH_AT, MAGIC_AT, MalformedBatch};

use super::Compressor;
use super::epoch::with_leader_epoch;
use crate::protocol::codec::Pieces;
use crate::session::types::{FetchedBatch, FetchedPartition};

/// Records up to this size become one batch, unless all can be sent unchanged. They compress better together.
const MAX_MERGED_BYTES: u64 = 64 * 1024;

enum Item {
    /// Batches that were encoded for this response, and are not compressed yet.
    Encoded(Bytes),
    /// A stored batch that the consumer gets as it is.
    Unchanged(FetchedBatch),
    /// A stored batch that needs another codec.
    Transcoded(FetchedBatch),
}

/// Records that are ready for a response, except for their compression.
#[derive(Default)]
pub(crate) struct FetchedRecords {
    items: Vec<Item>,
    codec: Option<BatchCodec>,
    leader_epoch: i32,
}

impl FetchedRecords {
    /// See [`batches::abort_marker`].
    pub(crate) fn abort_marker(next_offset: i64, leader_epoch: i32) -> Self {
        Self { items: vec![Item::Encoded(batches::abort_marker(next_offset))], codec: None, leader_epoch }
    }

    /// Prepares what was read for a consumer that gets `codec`.
    pub(crate) fn new(mut read: FetchedPartition, codec: Option<BatchCodec>) -> Result<Self, MalformedBatch> {
        if should_merge(&read, codec) {
            read = read.decoded()?;
        }

        let mut items = Vec::new();
        let mut records = read.records.as_slice();
        for stored in read.batches {
            let (before, after) = records.split_at(records.partition_point(|record| record.offset < stored.offset));
            if !before.is_empty() {
                items.push(Item::Encoded(batches::encode(before, stored.offset, false)));
            }
            records = after;

            // A producer that compresses leaves out the batches that do not shrink.
            let is_unchanged =
                stored.batch.codec() == codec || (stored.batch.codec().is_none() && !read.topic_sets_codec);
            items.push(if is_unchanged { Item::Unchanged(stored) } else { Item::Transcoded(stored) });
        }

        // A gap after a stored batch is left to the next fetch.
        if !records.is_empty() || items.is_empty() {
            items.push(Item::Encoded(batches::encode(records, read.next_offset, read.is_log_append_time)));
        }
        Ok(Self { items, codec, leader_epoch: read.leader_epoch })
    }

    /// Returns how much [`Self::finish`] has to compress or decompress.
    pub(crate) fn codec_bytes(&self) -> u64 {
        let bytes = |item: &Item| match item {
            Item::Encoded(batches) if self.codec.is_some() => batches.len() as u64,
            Item::Transcoded(stored) => stored.batch.plain_bytes(),
            Item::Encoded(_) | Item::Unchanged(_) => 0,
        };

        self.items.iter().map(bytes).sum()
    }

    /// Returns the batches in their codec, with their offsets and their leader epoch.
    pub(crate) fn finish(self, compressor: &mut Compressor, topic: &str) -> Result<Pieces, MalformedBatch> {
        let epoch = self.leader_epoch;
        let mut compress = |plain: Bytes| match self.codec {
            Some(codec) => compressor.compress(topic, codec, plain),
            None => plain,
        };

        let mut pieces = Vec::new();
        for item in self.items {
            match item {
                Item::Encoded(batches) => pieces.push(with_leader_epoch(compress(batches), epoch)),
                Item::Unchanged(stored) => pieces.extend(placed(&stored.batch.encoded(), stored.offset, epoch)),
                Item::Transcoded(stored) => {
                    let batch = compress(stored.batch.decompressed()?.encoded());
                    pieces.extend(placed(&batch, stored.offset, epoch));
                }
            }
        }
        Ok(Pieces(pieces))
    }
}

fn should_merge(read: &FetchedPartition, codec: Option<BatchCodec>) -> bool {
    let bytes: u64 = read.batches.iter().map(|stored| stored.batch.plain_bytes()).sum();
    let is_ready = read.records.is_empty() && read.batches.iter().all(|stored| stored.batch.codec() == codec);

    // Stored batches of a topic with the log's time are from before that setting, and need a batch for each timestamp.
    bytes > 0 && (read.is_log_append_time || (!is_ready && bytes <= MAX_MERGED_BYTES))
}

/// Gives a batch its offset and its leader epoch, which its checksum does not cover.
fn placed(batch: &Bytes, offset: i64, epoch: i32) -> [Bytes; 2] {
    let mut start = BytesMut::with_capacity(MAGIC_AT);
    start.put_i64(offset);
    start.put_slice(&batch[LENGTH_AT..LEADER_EPOCH_AT]);
    start.put_i32(epoch);

    [start.freeze(), batch.slice(MAGIC_AT..)]
}
