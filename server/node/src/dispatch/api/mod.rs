//! The operations of the [`SharedState`], grouped by caller.
//!
//! Each operation is one critical section: it takes the lock once, unless it waits. Callers get read-only access to
//! the state and never a mutable reference. A closure passed to an operation runs under the lock, so it must be short
//! and must not call another operation.

mod failover;
mod index;
mod queues;
mod subscribers;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kubemq_broker::{BatchResponse, BatchView, ChannelId, Effect, State};
use kubemq_raft::CommittedEntry;
use kubemq_raft::batch::Envelope;
use parking_lot::Mutex;

use self::failover::Failover;
pub(crate) use self::index::Eviction;
use self::index::IndexBlocks;
pub(crate) use self::queues::DueTimers;
use self::queues::Queues;
use self::subscribers::Subscribers;
use super::{Core, SharedState, View};

impl SharedState {
    pub(crate) fn new(state: State) -> Self {
        let core = Core::new(state);
        Self { has_pauses: Arc::clone(&core.dispatch.pauses.any), core: Arc::new(Mutex::new(core)) }
    }

    /// Returns whether a queue is paused. This takes no lock unless some queue is.
    #[inline]
    #[must_use]
    pub fn is_paused(&self, queue: ChannelId) -> bool {
        self.has_pauses.load(Ordering::Relaxed) && self.core.lock().dispatch.pauses.contains(queue)
    }

    /// Reads this node's copy of the replicated state, which may lag behind the leader's.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.core.lock().state)
    }

    /// Reads this node's copy of the replicated state together with its deliveries, polls and subscribers.
    pub fn view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        read(&View::new(&self.core.lock()))
    }

    /// Returns the operations on queues.
    pub(crate) fn queues(&self) -> Queues<'_> {
        Queues(&self.core)
    }

    /// Returns the operations on subscribers of stored events.
    pub(crate) fn subscribers(&self) -> Subscribers<'_> {
        Subscribers(&self.core)
    }

    /// Returns the operations that evict and load index blocks.
    pub(crate) fn index_blocks(&self) -> IndexBlocks<'_> {
        IndexBlocks(&self.core)
    }

    /// Returns the steps of a leader change.
    pub(crate) fn failover(&self) -> Failover<'_> {
        Failover(&self.core)
    }

    /// Applies committed entries and serves the polls that they satisfy. `observe` sees the new state and the effects
    /// before any poll does. Returns the outcomes of the batches that `node` submitted.
    pub(crate) fn apply(
        &self,
        entries: &[CommittedEntry],
        node: u64,
        observe: impl FnOnce(&State, &[Effect]),
    ) -> Vec<BatchResponse> {
        let mut responses = Vec::new();
        let mut effects = Vec::new();
        let mut core = self.core.lock();
        for entry in entries {
            let applied = apply_entry(&mut core.state, entry);
            responses.extend(applied.responses.into_iter().filter(|response| response.origin == node));
            effects.extend(applied.effects);
        }

        observe(&core.state, &effects);
        core.process_effects(effects);
        responses
    }

    /// Replaces the state with one that was read from a snapshot.
    pub(crate) fn restore(&self, state: State) {
        self.core.lock().replace(state);
    }

    /// Waits until the log is applied up to `entry` on this node. Cancel safe.
    pub(crate) async fn wait_until_applied(&self, entry: u64) {
        loop {
            let applied = {
                let core = self.core.lock();
                if core.state.entry() >= entry {
                    return;
                }
                Arc::clone(&core.dispatch.applied).notified_owned()
            };
            applied.await;
        }
    }
}

fn apply_entry(state: &mut State, entry: &CommittedEntry) -> kubemq_broker::Applied {
    // Every node skips an unreadable entry in the same way.
    let envelope = match Envelope::from_parts(&entry.parts) {
        Ok(envelope) => envelope,
        Err(error) => {
            tracing::error!(index = entry.id.index, %error, "skipping a log entry whose envelope cannot be decoded");
            return state.apply(entry.id.index, entry.time, &[]);
        }
    };

    // Part 0 is the envelope.
    let operations: Vec<Bytes> = (1..entry.parts.count()).filter_map(|part| entry.parts.get(part)).collect();
    let mut first: u16 = 1;
    let mut rest = operations.as_slice();
    let mut batches = Vec::with_capacity(envelope.batches.len());
    for batch in &envelope.batches {
        let (own, others) = rest.split_at(usize::from(batch.operations).min(rest.len()));
        let origin = batch.origin.node;
        let epoch = batch.origin.epoch;
        batches.push(BatchView { origin, epoch, number: batch.number, first_part: first, operations: own });
        first = first.saturating_add(batch.operations);
        rest = others;
    }

    let applied = state.apply(entry.id.index, entry.time, &batches);
    state.apply_clock_offset(entry.id.index, envelope.offset.0);
    applied
}
