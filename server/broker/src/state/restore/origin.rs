//! Decodes an origin and the results of its latest batches.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::codec::{Malformed, take_byte, take_number};
use crate::effect::{OperationError, Outcome};
use crate::name::ChannelId;
use crate::operation::ProducerEpoch;
use crate::origins::Origin;
use crate::quota::{QuotaExceeded, QuotaLimit, QuotaName};

/// An origin whose results have been read only in part.
pub(super) struct PartialOrigin {
    pub(super) node: u64,
    pub(super) origin: Origin,
    pub(super) batches: u64,
    pub(super) results: Vec<Outcome>,
}

pub(super) fn read_origin(record: &mut Bytes) -> Result<PartialOrigin, Malformed> {
    let node = take_number(record)?;
    let epoch = take_number(record)?;
    let last = take_number(record)?;
    let entry = take_number(record)?;
    let batches = take_number(record)?;
    let origin = Origin { epoch, last, recent_results: VecDeque::new(), entry };
    Ok(PartialOrigin { node, origin, batches, results: Vec::new() })
}

pub(super) fn read_outcome(record: &mut Bytes) -> Option<Outcome> {
    let tag = take_byte(record).ok()?;
    let first = take_number(record).ok()?;
    let second = take_number(record).ok()?;
    let flag = |number: u64| (number < 2).then_some(number == 1);
    Some(match tag {
        1 => Outcome::Stored { sequence: first, time: second },
        2 => Outcome::Scheduled { time: first, due: second },
        3 => Outcome::Settled { count: first },
        4 => Outcome::Moved { count: first },
        5 => Outcome::Purged { count: first },
        6 => Outcome::Released { count: first },
        7 => Outcome::Created { channel: ChannelId(first), new: flag(second)? },
        8 => Outcome::Deleted { existed: flag(first)? },
        9 => Outcome::Kept,
        10 => Outcome::Recorded,
        11 => Outcome::Rejected(match first {
            1 => OperationError::Malformed,
            2 => OperationError::Name,
            3 => OperationError::TooManyChannels,
            5 => OperationError::NotStored,
            // Up to version 3, the state had an index size limit, and 4 meant that it had been reached.
            4 | 6 => OperationError::Exhausted,
            7 => OperationError::TooManyCursors,
            8 => OperationError::Conflict,
            9 => OperationError::CatalogFull,
            10 => OperationError::QueueFull,
            11 => OperationError::UnknownPartition,
            12 => OperationError::IsPartition,
            13 => OperationError::PartitionCount,
            14 => OperationError::StaleProducerEpoch,
            15 => OperationError::OutOfOrderSequence,
            16 => OperationError::Fenced,
            17 => OperationError::GroupLimit,
            18 => OperationError::HasKafkaMembers,
            19 => OperationError::UnknownProducer,
            20 => OperationError::NoTransaction,
            21 => OperationError::TransactionLimit,
            22 => OperationError::OlderConnection,
            23 => OperationError::OffsetPending,
            24 => OperationError::NoSpace,
            25 => OperationError::Quota(QuotaExceeded {
                quota: QuotaName::decode(record).ok()?,
                limit: [QuotaLimit::Bytes, QuotaLimit::Channels].into_iter().find(|limit| *limit as u64 == second)?,
            }),
            26 => OperationError::IsMirror,
            27 => OperationError::NotMirror,
            28 => OperationError::HasRecords,
            29 => OperationError::KeyFull,
            _ => return None,
        }),
        12 => Outcome::Trimmed { count: first },
        13 => Outcome::Opened { channel: ChannelId(first), after: second },
        14 => Outcome::Advanced { after: first },
        15 => Outcome::CursorsRemoved { count: first },
        16 => Outcome::Written { revision: first },
        17 => Outcome::Duplicate { time: first },
        18 => Outcome::AlreadyAppended { sequence: first, time: second },
        19 => Outcome::ProducerId { id: first },
        20 => Outcome::Initialized { producer: ProducerEpoch { id: first, epoch: second.try_into().ok()? } },
        24 => Outcome::Routed {
            stored: first as u16,
            duplicates: (first >> 16) as u16,
            full: (first >> 32).try_into().ok()?,
            unchanged: second,
        },
        _ => return None,
    })
}
