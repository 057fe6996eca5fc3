//! Applies committed entries to the state, and serves the polls and subscribers that their effects concern.

use std::collections::BTreeSet;

use bytes::Bytes;
use kubemq_broker::{BatchResponse, BatchView, Effect, State};
use kubemq_raft::CommittedEntry;
use kubemq_raft::entry_format::Envelope;

use super::{Core, SharedState};

impl SharedState {
    /// Applies committed entries and serves the polls that they satisfy. `observe` sees the new state and the effects
    /// before any poll does. Returns the outcomes of the batches that `node` submitted.
    pub fn apply(
        &self,
        entries: &[CommittedEntry],
        node: u64,
        observe: impl FnOnce(&State, &[Effect]),
    ) -> Vec<BatchResponse> {
        debug_assert!(entries.is_sorted_by(|a, b| a.id.index < b.id.index), "entries must be applied in log order");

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
    debug_assert!(rest.is_empty(), "an operation of the entry belongs to no batch");

    let applied = state.apply(entry.id.index, entry.time, &batches);
    state.apply_clock_offset(entry.id.index, envelope.offset.0);
    applied
}

impl Core {
    /// Processes the effects of applied entries, and serves the polls that they satisfy.
    pub(super) fn process_effects(&mut self, effects: impl IntoIterator<Item = Effect>) {
        let mut ready = BTreeSet::new();
        for effect in effects {
            match effect {
                Effect::Ready { channel } => {
                    ready.insert(channel);
                }
                Effect::Settled { channel, sequences } => {
                    if self.dispatch.settled(channel, &sequences, &self.state) {
                        ready.insert(channel);
                    }
                }
                Effect::Deleted { channel } => self.dispatch.deleted(channel),
                Effect::Lost { queue, reason, count } => self.dispatch.drops.add(&queue, reason, count),
                Effect::CursorReset { channel } => self.dispatch.subscriptions.end_outdated(&self.state, Some(channel)),
                Effect::GroupRewound { channel, group, after } => {
                    self.dispatch.subscriptions.rewind(&self.state, channel, group, after);
                }
                Effect::TimerSet { .. } => self.dispatch.timer_set.notify_one(),
                Effect::Created { .. } | Effect::Sealed { .. } | Effect::Dropped { .. } => {}
            }
        }

        self.update_pauses();
        // Blocked channels come first, or a busy channel would take all the capacity that settlements free.
        self.serve_blocked_channels();
        for channel in ready {
            self.serve(channel);
        }
        self.dispatch.applied.notify_waiters();
    }
}
