//! The failed deliveries of messages that keep their positions in a queue: how many there were, and until when the
//! message backs off. Most channels have none.

use std::collections::BTreeMap;

/// Memory used by a tree, excluding its entries.
const TREE_BYTES: u64 = 192;

/// Memory used per message with a count.
const COUNT_BYTES: u64 = 16;

/// Memory used per message with a backoff.
const BACKOFF_BYTES: u64 = 32;

/// The failure counts and backoffs of one queue's messages, by sequence. A channel without failed deliveries needs only
/// the pointer.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailedDeliveries(Option<Box<BySequence>>);

#[derive(Clone, Debug, Default)]
struct BySequence {
    counts: BTreeMap<u64, u32>,
    /// The earliest time of the next delivery, in nanoseconds. An entry stays until its message is settled.
    backoffs: BTreeMap<u64, u64>,
}

impl FailedDeliveries {
    /// Returns the number of failed deliveries of a message.
    pub(crate) fn get(&self, sequence: u64) -> u32 {
        self.0.as_ref().and_then(|failed| failed.counts.get(&sequence)).copied().unwrap_or(0)
    }

    /// Adds failed deliveries to a message, which must be stored and unsettled.
    pub(crate) fn add(&mut self, sequence: u64, deliveries: u32) {
        let total = self.0.get_or_insert_default().counts.entry(sequence).or_default();
        *total = total.saturating_add(deliveries);
    }

    /// Returns the time before which a message must not be delivered, or 0.
    pub(crate) fn not_before(&self, sequence: u64) -> u64 {
        self.0.as_ref().and_then(|failed| failed.backoffs.get(&sequence)).copied().unwrap_or(0)
    }

    /// Makes a message, which must be stored and unsettled, back off at least until `time`.
    pub(crate) fn back_off(&mut self, sequence: u64, time: u64) {
        let not_before = self.0.get_or_insert_default().backoffs.entry(sequence).or_default();
        *not_before = time.max(*not_before);
    }

    /// Forgets the messages in `[first, end)`, which have been settled.
    pub(crate) fn settle(&mut self, first: u64, end: u64) {
        let Some(failed) = &mut self.0 else { return };
        failed.counts.extract_if(first..end, |_, _| true).for_each(drop);
        failed.backoffs.extract_if(first..end, |_, _| true).for_each(drop);
        if failed.counts.is_empty() && failed.backoffs.is_empty() {
            self.0 = None;
        }
    }

    /// Returns each sequence with its count, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        self.0.iter().flat_map(|failed| failed.counts.iter().map(|(sequence, count)| (*sequence, *count)))
    }

    /// Returns each sequence with the end of its latest backoff, in ascending order.
    pub(crate) fn backoffs(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.0.iter().flat_map(|failed| failed.backoffs.iter().map(|(sequence, time)| (*sequence, *time)))
    }

    /// Returns the memory used by the counts.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |failed| TREE_BYTES + failed.counts.len() as u64 * COUNT_BYTES)
    }

    /// Returns the memory used by the backoffs.
    pub(crate) fn key_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |failed| failed.backoffs.len() as u64 * BACKOFF_BYTES)
    }
}
