//! Keeps a fetch within the consumer's limits and the response budget. They measure records without compression.

use kubemq_broker::MessageRange;
use kubemq_replica::reads::ReadPlan;

use crate::session::types::Record;

/// The memory of a record in addition to its stored bytes.
pub(super) const RECORD_OVERHEAD_BYTES: u64 = size_of::<Record>() as u64;

/// How much more a response may hold.
pub(super) struct Space {
    /// The client's limit.
    max_bytes: u64,
    /// Within that limit.
    bytes: u64,
    /// Within the response budget.
    memory: u64,
    /// The first record may exceed both.
    is_empty: bool,
}

impl Space {
    pub(super) fn new(max_bytes: u64, memory: u64) -> Self {
        Self { max_bytes, bytes: max_bytes, memory, is_empty: true }
    }

    /// Returns how much to plan for a partition with this limit.
    pub(super) fn for_partition(&self, partition_bytes: u64) -> u64 {
        partition_bytes.min(self.bytes).min(self.memory).max(u64::from(self.is_empty))
    }

    /// Takes the space for a partition's plan, whose last batch may exceed it.
    ///
    /// Cutting a batch means decoding it. So it waits for the next fetch, if this one has enough without it.
    pub(super) fn take_plan(&mut self, plan: &mut ReadPlan, partition_bytes: u64) {
        let allowed = self.for_partition(partition_bytes);
        plan.max_whole_bytes = allowed;

        if plan.bytes(0) > allowed
            && let Some(last) = plan.ranges.pop_if(|last| last.batch.is_some())
        {
            let is_nearly_full = self.bytes < partition_bytes.min(self.max_bytes / 2);
            if plan.is_empty() && !is_nearly_full {
                plan.ranges.push(cut_unless_it_may_fit(last, allowed));
            }
        }

        self.bytes = self.bytes.saturating_sub(plan.bytes(0));
        self.memory = self.memory.saturating_sub(plan.bytes(RECORD_OVERHEAD_BYTES));
        self.is_empty &= plan.is_empty();
    }

    /// Takes the space for an event or a batch, if it also fits into the `partition_bytes` that its partition has left.
    pub(super) fn take(&mut self, bytes: u64, partition_bytes: &mut u64) -> bool {
        let fits = bytes <= self.bytes.min(*partition_bytes) && bytes + RECORD_OVERHEAD_BYTES <= self.memory;
        if !fits && !self.is_empty {
            return false;
        }

        self.is_empty = false;
        self.bytes = self.bytes.saturating_sub(bytes);
        self.memory = self.memory.saturating_sub(bytes + RECORD_OVERHEAD_BYTES);
        *partition_bytes = partition_bytes.saturating_sub(bytes);
        true
    }
}

/// Records are smaller than their events, so only reading a batch shows that it does not fit.
fn cut_unless_it_may_fit(range: MessageRange, max_bytes: u64) -> MessageRange {
    if !range.is_partial_batch() && range.batch.is_some_and(|batch| u64::from(batch.stored_bytes) <= max_bytes) {
        return range;
    }

    let each = range.bytes.div_ceil(range.count.into()).max(1);
    let count = max_bytes.div_ceil(each).min(range.count.into());
    MessageRange { count: count as u16, bytes: count * each, ..range }
}
