//! The Kafka batches of a channel that are stored whole. Each is one run, whose messages share one part of the log.
//!
//! Their sizes are those of the events that readers make of them, so limits do not depend on how records are stored.

use super::Channel;
use crate::limits::BATCH_UNIT_BYTES;
use crate::pack::scale_up;
use crate::reference::Reference;
use crate::runs::{Run, SealedBlock};
use crate::topic::Savings;

/// Where some messages are in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSlice {
    /// The number of records before the first of them.
    pub first: u16,
    /// The number of all records.
    pub total: u16,
    /// The size of the batch in the log, slightly rounded up.
    pub stored_bytes: u32,
}

impl BatchSlice {
    /// Returns where the messages of a run are from `sequence` on, if it is a batch.
    pub(super) fn of(run: &Run, sequence: u64) -> Option<Self> {
        Some(Self { stored_bytes: run.batch_bytes()?, first: (sequence - run.first_sequence) as u16, total: run.count })
    }
}

impl Channel {
    /// Estimates how much of the log the messages take that are not packed. Without batches, it is their size.
    #[must_use]
    pub fn unpacked_stored_bytes(&self) -> u64 {
        self.waiting_bytes.saturating_sub(self.savings().bytes)
    }

    /// Estimates the number of their parts.
    pub(crate) fn unpacked_parts(&self) -> u64 {
        self.waiting.saturating_sub(self.savings().parts)
    }

    fn savings(&self) -> Savings {
        self.topic.as_ref().map_or(Savings::default(), |topic| topic.savings)
    }

    /// Stores `count` events of `bytes` in all, which are in one part of `part_bytes`, and counts them as sent.
    pub(crate) fn store_batch(
        &mut self,
        body: Reference,
        part_bytes: usize,
        count: u16,
        bytes: u32,
    ) -> Option<SealedBlock> {
        self.totals.sent = self.totals.sent.saturating_add(count.into());
        self.totals.sent_bytes = self.totals.sent_bytes.saturating_add(bytes.into());

        let savings = &mut self.topic_mut().savings;
        savings.parts = savings.parts.saturating_add(u64::from(count) - 1);
        savings.bytes = savings.bytes.saturating_add(u64::from(bytes).saturating_sub(part_bytes as u64));

        let batch_units = part_bytes.div_ceil(BATCH_UNIT_BYTES).max(1) as u16;
        self.store_run(Run { first_sequence: self.next, body, batch_units, count, bytes })
    }

    /// Takes the share of messages that are about to be removed off the savings. Their runs may be evicted, so it is
    /// unknown which of them were in batches.
    #[inline]
    pub(super) fn reduce_savings(&mut self, count: u64, bytes: u64) {
        let Some(topic) = &mut self.topic else { return };
        let savings = &mut topic.savings;

        savings.parts = savings.parts.saturating_sub(scale_up(savings.parts, count, self.waiting));
        savings.bytes = savings.bytes.saturating_sub(scale_up(savings.bytes, bytes, self.waiting_bytes));
    }
}
