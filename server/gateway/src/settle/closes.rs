//! Deliveries that end because the consumer closes its stream or transaction.
//!
//! A consumer that shuts down looks the same as one that fails on a message and starts over. So the first closes of a
//! message are free, and later ones count only if a dead-letter queue is named: a close never discards one. Each node
//! counts in memory, so a free close needs no log entry. A forgotten count only allows more free closes.

use std::collections::{BTreeMap, VecDeque};

use kubemq_broker::ChannelId;
use kubemq_replica::Submitted;
use kubemq_runtime::OnFailure;

use crate::settle::Held;

/// How many closes of one message at one node do not count as failed deliveries.
const FREE_CLOSES: u8 = 3;
/// For how many messages a node remembers the closes. Beyond this the oldest are forgotten.
pub const MAX_CLOSED_MESSAGES: usize = 16 * 1024;

/// The numbers of closes, by queue and sequence.
#[derive(Default)]
pub(super) struct CloseCounts {
    counts: BTreeMap<(ChannelId, u64), u8>,
    /// In the order of their first closes.
    order: VecDeque<(ChannelId, u64)>,
}

impl CloseCounts {
    /// Records a close of a message, and returns whether it counts as a failed delivery.
    fn record(&mut self, queue: ChannelId, sequence: u64) -> bool {
        let message = (queue, sequence);
        if let Some(count) = self.counts.get_mut(&message) {
            *count = count.saturating_add(1);
            return *count > FREE_CLOSES;
        }

        if self.order.len() >= MAX_CLOSED_MESSAGES
            && let Some(oldest) = self.order.pop_front()
        {
            self.counts.remove(&oldest);
        }

        self.counts.insert(message, 1);
        self.order.push_back(message);
        debug_assert_eq!(self.counts.len(), self.order.len(), "each counted message must be listed once for eviction");
        false
    }
}

impl Held {
    /// Returns the unsettled messages to their queue after the client's close. If the close counts for the first, that
    /// needs a commit, and the result completes afterwards. It has no outcomes, because a close has no response.
    pub fn close(mut self) -> Option<Submitted> {
        let queue = self.channel_id()?;
        if self.service.0.is_strict || self.is_uncounted() {
            return None;
        }

        // The consumer may never have looked at the later messages of its batch.
        let first = self.unsettled().next().filter(|first| self.has_dead_letter_queue(*first))?;
        if !self.service.0.closes.lock().record(queue, first) {
            return None;
        }

        let service = self.service.clone();
        let failed = [first];
        let submitted = self.abandon(&failed);
        let (completion, returned) = Submitted::pending();
        let finish = async move {
            submitted.await.ok();

            // Dropping `self` then releases the other messages, and those that were not dead-lettered as intended.
            self.restore(&failed);
            drop(self);
            completion.complete(Ok(Vec::new()));
        };

        drop(service.0.runtime.tasks.spawn("close", OnFailure::Log, finish));
        Some(returned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closes_of_the_oldest_message_are_forgotten_at_the_limit() {
        let mut closes = CloseCounts::default();
        assert_eq!([1; 4].map(|sequence| closes.record(ChannelId(1), sequence)), [false, false, false, true]);

        for sequence in 1..MAX_CLOSED_MESSAGES as u64 {
            assert!(!closes.record(ChannelId(2), sequence));
        }
        assert!(closes.record(ChannelId(1), 1));

        assert!(!closes.record(ChannelId(3), 1));
        assert!(!closes.record(ChannelId(1), 1));
        assert_eq!(closes.counts.len(), MAX_CLOSED_MESSAGES);
    }
}
