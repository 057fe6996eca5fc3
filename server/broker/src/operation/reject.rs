//! Takes the sends out of a batch that does not fit on the disks.
//!
//! A send is an operation that stores a client's message. Everything else may use the reserve, because it frees space or
//! takes little. So may audit records.

use std::num::NonZeroU16;

use bytes::Bytes;

use super::codes::{ALL_OR_NONE, APPEND, CHAIN, COPY_RECORDS, IN_ORDER, PUBLISH, ROUTE};
use super::{KafkaOperation, Operation};
use crate::name::AUDIT_CHANNEL;

impl Operation {
    /// Returns the operations of a batch with an [`Operation::Reject`] in place of each run of sends, or `None` if there
    /// is no send. Operations that are applied together are replaced together.
    #[must_use]
    pub fn reject_sends(operations: &[Bytes]) -> Option<Vec<Bytes>> {
        let mut replaced = Vec::new();
        let mut has_sends = false;
        let mut sends = 0;

        let mut rest = operations;
        while let Some(first) = rest.first() {
            let (group, later) = rest.split_at((1 + Self::followers(first)).min(rest.len()));
            rest = later;

            if is_send(first) {
                has_sends = true;
                sends += group.len();
            } else {
                replaced.extend(rejection(std::mem::take(&mut sends)));
                replaced.extend_from_slice(group);
            }
        }

        replaced.extend(rejection(sends));
        has_sends.then_some(replaced)
    }
}

fn is_send(bytes: &Bytes) -> bool {
    if !matches!(bytes.first(), Some(&(PUBLISH | ROUTE | CHAIN | ALL_OR_NONE | IN_ORDER | APPEND | COPY_RECORDS))) {
        return false;
    }

    match Operation::decode(bytes) {
        Ok(Operation::AllOrNone { .. } | Operation::InOrder { .. }) => true,
        Ok(Operation::Kafka(operation)) => {
            matches!(*operation, KafkaOperation::Append(_) | KafkaOperation::CopyRecords(_))
        }
        _ => matches!(
            Operation::decode_message(bytes),
            Ok(Some(message)) if message.channel.as_ref().is_none_or(|channel| channel.as_str() != AUDIT_CHANNEL)
        ),
    }
}

/// A batch has fewer operations than the count can hold.
fn rejection(count: usize) -> Option<Bytes> {
    let count = NonZeroU16::new(u16::try_from(count).unwrap_or(u16::MAX))?;
    Some(Operation::Reject { count }.to_bytes())
}
