//! Lets purges, removals and priorities reach the messages that a binding has prefetched.
//!
//! A purge or a job removes them from the replicated state although they are in flight. The binding checks its own
//! node's copy of that state before each request.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use kubemq_broker::limits::{MAX_MOVE_ITEMS, MAX_PRIORITY};
use kubemq_broker::{Channel, ChannelId, Kind, Operation};

use super::BindingStore;
use crate::dispatch::queue::MAX_SKIPPED_PER_TURN;
use crate::session::Held;

/// What a binding last saw of its queue.
#[derive(Default)]
pub struct QueueWatch {
    /// The queue's count of unprocessed messages when no held message was missing from it.
    unprocessed: Option<u64>,
    /// The first sequence that has not been checked for a priority.
    next_sequence: u64,
}

impl QueueWatch {
    /// Allows purges and jobs to remove newly taken messages.
    pub fn add(&mut self, held: &Held) {
        held.mark_prefetched();

        // The last check may have seen a purge while these were being taken.
        if read_queue(held, |queue| held.unsettled().any(|sequence| !queue.is_unsettled(sequence))) == Some(true) {
            self.unprocessed = None;
        }
    }

    /// Returns the held sequences that have left the queue, and an upper bound of the priorities that have arrived since
    /// the last check.
    pub fn check(&mut self, held: &[Held]) -> (BTreeSet<u64>, u8) {
        let Some(last) = held.last() else { return (BTreeSet::new(), 0) };
        read_queue(last, |queue| (self.removed(queue, held), self.new_priority(queue))).unwrap_or_default()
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

fn read_queue<T>(held: &Held, read: impl FnOnce(&Channel) -> T) -> Option<T> {
    let queue = held.channel_id()?;
    held.gateway().replica().shared_state().read(|state| state.channel_by_id(queue).map(read))
}

impl<'a> BindingStore<'a> {
    /// Returns those of a queue's messages that a binding holds and would discard after their removal.
    #[must_use]
    pub fn prefetched(self, queue: ChannelId, sequences: &'a [u64]) -> BoxFuture<'a, BTreeSet<u64>> {
        async move {
            let mut prefetched = BTreeSet::new();
            if self.binding_sources().is_some_and(|sources| sources.is_empty()) {
                return prefetched;
            }

            let mut requests = Vec::new();
            for chunk in sequences.chunks(MAX_MOVE_ITEMS) {
                requests.push(self.gateway.inspector().holders(queue, chunk.to_vec()));
            }

            for (sequence, holder) in join_all(requests).await.into_iter().flatten() {
                if holder.is_some_and(|holder| holder.is_prefetched) {
                    prefetched.insert(sequence);
                }
            }
            prefetched
        }
        .boxed()
    }

    /// Extends a purge to the messages that bindings hold.
    pub(in crate::session) async fn include_prefetched(self, purge: &mut Operation) {
        let Operation::Purge { channel, in_flight, .. } = purge else { return };
        let queue = self
            .gateway
            .replica()
            .shared_state()
            .read(|state| state.channel(Kind::Queue, channel.as_str()).map(Channel::id));
        let Some(queue) = queue else { return };

        let sequences: Vec<u64> = in_flight.ranges().iter().flat_map(|(first, last)| *first..=*last).collect();
        let prefetched = self.prefetched(queue, &sequences).await;
        *in_flight = sequences.into_iter().filter(|sequence| !prefetched.contains(sequence)).collect();
    }
}
