//! Stores a record batch as one `Append`, or as several if a log entry cannot hold that many records.
//!
//! Each part has its own producer sequence, so a retry stores exactly the parts that are missing.

use bytes::Bytes;
use kubemq_broker::limits::MAX_APPEND_RECORDS;
use kubemq_broker::{Append, KafkaOperation, Operation, Outcome};
use kubemq_replica::Unavailable;

use super::{accepted, signed};
use crate::session::types::{ErrorCode, KafkaResult, Record};

/// What the parts of a batch did.
pub(super) struct Stored {
    /// -1 if other records came between the parts, because a client would then compute wrong offsets.
    pub(super) base_offset: i64,
    /// When the first part was stored, in cluster time.
    pub(super) time: u64,
    /// False if an earlier attempt had stored all parts.
    pub(super) is_new: bool,
}

/// Puts an `Append` before the publishes of each part. It is `head` with the part's count, timestamp and sequence.
pub(super) fn insert_heads(operations: &mut Vec<Bytes>, head: Append, records: &[Record], with_timestamps: bool) {
    for (number, part) in records.chunks(MAX_APPEND_RECORDS).enumerate() {
        let earlier_records = number * MAX_APPEND_RECORDS;
        let greatest = part.iter().map(|record| record.timestamp.max(0).unsigned_abs()).max();
        let append = Append {
            count: part.len() as u16,
            timestamp_ms: greatest.filter(|_| with_timestamps),
            id: head.id.map(|id| id.after(earlier_records)),
            ..head
        };

        operations.insert(earlier_records + number, Operation::from(KafkaOperation::Append(append)).to_bytes());
    }
}

/// Combines the outcomes of all operations of a batch. It fails unless every part is stored.
pub(super) fn combine(outcomes: &[Outcome]) -> KafkaResult<Stored> {
    let unknown = || ErrorCode::RequestTimedOut.because(Unavailable::Unknown.to_string());

    let mut combined = None;
    for (number, outcome) in outcomes.iter().step_by(1 + MAX_APPEND_RECORDS).enumerate() {
        let (Outcome::Stored { sequence, time } | Outcome::AlreadyAppended { sequence, time }) = accepted(*outcome)?
        else {
            return Err(unknown());
        };

        let base_offset = signed(sequence) - 1 - signed((number * MAX_APPEND_RECORDS) as u64);
        let stored = combined.get_or_insert(Stored { base_offset, time, is_new: false });
        stored.is_new |= matches!(outcome, Outcome::Stored { .. });
        if stored.base_offset != base_offset {
            stored.base_offset = -1;
        }
    }

    combined.ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use kubemq_broker::OperationError;

    use super::*;

    #[test]
    fn a_batch_has_an_offset_only_if_all_parts_are_stored_consecutively() {
        let with_second = |second: Outcome| {
            let mut outcomes = vec![Outcome::Recorded; MAX_APPEND_RECORDS + 3];
            outcomes[0] = Outcome::AlreadyAppended { sequence: 8, time: 1 };
            outcomes[MAX_APPEND_RECORDS + 1] = second;
            combine(&outcomes).ok().map(|stored| stored.base_offset)
        };
        let next = 8 + MAX_APPEND_RECORDS as u64;

        assert_eq!(with_second(Outcome::Stored { sequence: next, time: 2 }), Some(7));
        assert_eq!(with_second(Outcome::Stored { sequence: next + 1, time: 2 }), Some(-1));
        assert_eq!(with_second(Outcome::Rejected(OperationError::UnknownPartition)), None);
    }
}
