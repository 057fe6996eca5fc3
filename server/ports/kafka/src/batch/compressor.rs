//! Compresses the batches of a fetch response, where that is worth the CPU time.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use kubemq_broker::BatchCodec;
use kubemq_formats::batches::{LEADER_EPOCH_AT, LENGTH_AT, compressed};

/// A smaller batch is sent as it is.
const MIN_BATCH_BYTES: usize = 256;
/// Compression must save one byte in this many.
const MIN_SAVING_DIVISOR: usize = 16;
/// After a batch that did not shrink, this many times its size are sent without another attempt.
const BACKOFF_FACTOR: usize = 32;
const MAX_BACKOFF_BYTES: usize = 64 << 20;
/// The max number of topics in backoff. Beyond it, all are tried again.
const MAX_BACKOFF_TOPICS: usize = 1024;

/// Compresses the batches of one connection.
#[derive(Default)]
pub(crate) struct Compressor {
    /// For each topic whose records did not shrink, how many more bytes are sent without an attempt.
    backoffs: BTreeMap<String, usize>,
}

impl Compressor {
    /// Returns encoded batches with those compressed that shrink. The result is never larger than `batches`.
    pub(crate) fn compress(&mut self, topic: &str, codec: BatchCodec, batches: Bytes) -> Bytes {
        let mut output = Vec::new();
        // The end of the part of `batches` that `output` replaces.
        let mut replaced = 0;

        let mut start = 0;
        while start < batches.len() {
            let end = start + LEADER_EPOCH_AT + (&batches[start + LENGTH_AT..]).get_u32() as usize;
            if let Some(smaller) = self.shrink(topic, codec, &batches[start..end]) {
                output.extend_from_slice(&batches[replaced..start]);
                output.extend_from_slice(&smaller);
                replaced = end;
            }
            start = end;
        }

        if replaced == 0 {
            return batches;
        }
        output.extend_from_slice(&batches[replaced..]);
        output.shrink_to_fit();
        output.into()
    }

    fn shrink(&mut self, topic: &str, codec: BatchCodec, batch: &[u8]) -> Option<Vec<u8>> {
        if batch.len() < MIN_BATCH_BYTES {
            return None;
        }
        // A batch that exceeds the backoff is tried, because small batches say little about large ones.
        if let Some(backoff) = self.backoffs.get_mut(topic).filter(|backoff| **backoff >= batch.len()) {
            *backoff -= batch.len();
            return None;
        }
        self.backoffs.remove(topic);

        let max_bytes = batch.len() - batch.len() / MIN_SAVING_DIVISOR;
        let smaller = compressed(batch, Some(codec)).filter(|smaller| smaller.len() <= max_bytes);
        if smaller.is_none() {
            if self.backoffs.len() >= MAX_BACKOFF_TOPICS {
                self.backoffs.clear();
            }
            self.backoffs.insert(topic.to_owned(), batch.len().saturating_mul(BACKOFF_FACTOR).min(MAX_BACKOFF_BYTES));
        }
        smaller
    }
}
