//! Lets purges, removals and priorities reach the messages that a binding has prefetched.
//!
//! A purge or a job removes them from the replicated state although they are in flight. The binding checks its own
//! node's copy of that state before each request.

use std::collections::BTreeSet;

use kubemq_broker::Channel;
use kubemq_broker::limits::MAX_PRIORITY;
use kubemq_gateway::settle::Held;
use kubemq_replica::StateReader;
use kubemq_replica::limits::rules::MAX_SKIPPED_PER_TURN;

/// What a binding last saw of its queue.
#[derive(Default)]
pub(super) struct QueueWatch {
    /// The queue's count of unprocessed messages when no held message was missing from it.
    unprocessed: Option<u64>,
    /// The first sequence that has not been checked for a priority.
    next_sequence: u64,
}

impl QueueWatch {
    /// Allows purges and jobs to remove newly taken messages.
    pub(super) fn add(&mut self, state: &StateReader, held: &Held) {
        held.mark_prefetched();

        // The last check may have seen a purge while these were being taken.
        if read_queue(state, held, |queue| held.unsettled().any(|sequence| !queue.is_unsettled(sequence))) == Some(true)
        {
            self.unprocessed = None;
        }
    }

    /// Returns the held sequences that have left the queue, and an upper bound of the priorities that have arrived since
    /// the last check.
    pub(super) fn check(&mut self, state: &StateReader, held: &[Held]) -> (BTreeSet<u64>, u8) {
        let Some(last) = held.last() else { return (BTreeSet::new(), 0) };
        debug_assert!(held.iter().all(|it| it.channel() == last.channel()), "a watch covers only one queue");

        read_queue(state, last, |queue| (self.removed(queue, held), self.new_priority(queue))).unwrap_or_default()
    }

    fn removed(&mut self, queue: &Channel, held: &[Held]) -> BTreeSet<u64> {
        let unprocessed = queue.totals().unprocessed;
        if self.unprocessed == Some(unprocessed) {
            return BTreeSet::new();
        }

        let removed: BTreeSet<u64> =
            held.iter().flat_map(Held::unsettled).filter(|sequence| !queue.is_unsettled(*sequence)).collect();
        self.unprocessed = removed.is_empty().then_some(unprocessed);
        removed
    }

    fn new_priority(&mut self, queue: &Channel) -> u8 {
        let first = std::mem::replace(&mut self.next_sequence, queue.next_sequence());
        if !queue.has_ordered() {
            return 0;
        }

        let mut priorities = queue.copies_from(first).map(|copy| copy.order().priority());
        let highest = priorities.by_ref().take(MAX_SKIPPED_PER_TURN).max().unwrap_or(0);
        if priorities.next().is_some() { MAX_PRIORITY } else { highest }
    }
}

fn read_queue<T>(state: &StateReader, held: &Held, read: impl FnOnce(&Channel) -> T) -> Option<T> {
    let queue = held.channel_id()?;
    state.read_local(|state| state.channel_by_id(queue).map(read))
}
