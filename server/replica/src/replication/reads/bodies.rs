//! Reads many message bodies from this node's log in one pass.

use bytes::{Bytes, BytesMut};
use kubemq_broker::MessageRange;
use kubemq_storage::log::{Log, PartSpan, PartsRead};

use crate::dispatch::Reserved;

/// How many ranges one request to the log reads. Replication shares the log's readers, and gets its turn in between.
const RANGES_PER_STEP: usize = 256;

/// The result for one range.
pub enum RangeRead {
    /// The parts that were read.
    Read(PartsRead),
    /// At least one of its bodies cannot be read. Reading them one by one shows which, and why.
    Failed,
    /// The limit on bytes was reached before its turn.
    OverLimit,
}

/// Reads ranges in the order of the log until about `max_bytes` are read. The results are in the order of `ranges`.
pub async fn read_in_log_order(log: &Log, ranges: &[&MessageRange], max_bytes: u64) -> Vec<RangeRead> {
    let mut order: Vec<usize> = (0..ranges.len()).collect();
    order.sort_unstable_by_key(|index| (ranges[*index].entry, ranges[*index].first_part));

    let mut results: Vec<RangeRead> = ranges.iter().map(|_| RangeRead::OverLimit).collect();
    let mut bytes = 0;
    for step in order.chunks(RANGES_PER_STEP) {
        let spans: Vec<PartSpan> = step.iter().map(|index| span(ranges[*index])).collect();
        for (index, read) in step.iter().zip(log.read_ranges(&spans).await) {
            bytes += read.as_ref().map_or(0, |read| total_bytes(&read.bytes) as u64);
            results[*index] = read.map_or(RangeRead::Failed, RangeRead::Read);
        }

        if bytes > max_bytes {
            break;
        }
    }

    results
}

/// Returns where the first messages of a queue are in the log: at least one, and then as many as fit into about
/// `max_bytes`.
pub fn ranges_of<'a>(messages: impl IntoIterator<Item = &'a Reserved>, max_bytes: u64) -> Vec<MessageRange> {
    let mut ranges: Vec<MessageRange> = Vec::new();
    let mut total = 0;
    for &Reserved { sequence, entry, part, bytes, .. } in messages {
        total += bytes;
        if total > max_bytes && !ranges.is_empty() {
            break;
        }

        match ranges.last_mut() {
            Some(last) if last.entry == entry && last.parts().end == part && last.sequences().end == sequence => {
                last.count += 1;
                last.bytes += bytes;
            }
            _ => ranges.push(MessageRange {
                first_sequence: sequence,
                entry,
                first_part: part,
                count: 1,
                bytes,
                batch: None,
            }),
        }

        // The index does not know the size of a delayed message.
        if bytes == 0 {
            break;
        }
    }

    ranges
}

fn span(range: &MessageRange) -> PartSpan {
    PartSpan { entry: range.entry, parts: range.parts() }
}

pub(super) fn total_bytes(bodies: &[Bytes]) -> usize {
    bodies.iter().map(Bytes::len).sum()
}

/// Copies slices into one buffer of their own, so that they no longer keep a larger one in memory.
pub(super) fn detach(bodies: &mut [Bytes]) {
    let mut copies = BytesMut::with_capacity(total_bytes(bodies));
    for body in bodies {
        copies.extend_from_slice(body);
        *body = copies.split().freeze();
    }
}
