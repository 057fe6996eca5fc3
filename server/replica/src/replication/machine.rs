//! Raft's state machine. It applies committed entries, confirms this node's batches and wakes waiting polls.
//!
//! The state itself is in [`SharedState`], where sessions read it.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use kubemq_broker::{
    Applied, BatchOutcome, BatchResponse, BatchView, Documents, Effect, Operation, ReferencedRange, State,
};
use kubemq_policy::quotas::ClientQuotas;
use kubemq_policy::rules::Rules;
use kubemq_raft::entry_format::{Envelope, EnvelopeError};
use kubemq_raft::{
    CommittedEntry, PartRange, RejectSends, RestoreError, Restorer, SnapshotSource, StateMachine, StateWalker,
    Unsupported, WalkStep,
};
use kubemq_runtime::sync::watch;

use crate::dispatch::SharedState;
use crate::replication::index_feed::IndexFeed;
use crate::replication::index_memory::IndexMemory;
use crate::replication::outbox::Outbox;

/// The state machine that Raft drives: it applies each committed entry to the [`SharedState`].
pub(super) struct Machine {
    pub shared_state: SharedState,
    pub node: u64,
    /// Set once Raft runs; entries replayed before that have no waiting caller. Weak, because the outbox owns Raft and
    /// Raft owns this machine, so a stopped node would never be freed.
    pub outbox: Arc<OnceLock<Weak<Outbox>>>,
    pub(crate) feed: IndexFeed,
    pub memory: IndexMemory,
    pub rules: Rules,
    pub(crate) client_quotas: ClientQuotas,
    /// Publishes the catalog, so that it can be read and watched without the dispatcher's lock.
    pub documents: watch::Sender<Documents>,
}

impl Machine {
    fn observe_arguments(&self, state: &State, effects: &[Effect]) {
        for effect in effects {
            if let Effect::DocumentsChanged { channel } | Effect::Deleted { channel } = effect {
                self.rules.declared().update(state, *channel);
            }
        }
    }

    fn observe(&self, state: &State) {
        self.memory.update(state);
        if !state.documents().is_unchanged_since(&self.documents.borrow()) {
            self.rules.update(state.documents());
            self.client_quotas.update(state.documents());
            self.documents.send(state.documents().clone());
        }
    }
}

/// Returns what this program does not know about an entry, if anything.
fn unsupported_part(entry: &CommittedEntry) -> Option<String> {
    let mut parts = entry.parts.iter();
    if let Some(Err(error @ EnvelopeError::Version(_))) = parts.next().map(Envelope::decode) {
        return Some(error.to_string());
    }
    parts.find_map(|operation| Operation::check_supported(operation).err()).map(|error| error.to_string())
}

fn apply_entry(state: &mut State, entry: &CommittedEntry) -> Applied {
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

/// A state that is being restored from a snapshot.
pub(super) struct StateRestorer(kubemq_broker::SnapshotLoader);

impl Restorer for StateRestorer {
    fn push(&mut self, chunk: Bytes) -> Result<(), RestoreError> {
        self.0.push(chunk).map_err(unreadable)
    }
}

fn unreadable(error: kubemq_broker::RestoreError) -> RestoreError {
    RestoreError(error.to_string())
}

impl StateMachine for Machine {
    fn check(&self, entries: &[CommittedEntry]) -> Result<(), Unsupported> {
        let unsupported =
            |entry: &CommittedEntry| Some(Unsupported { index: entry.id.index, reason: unsupported_part(entry)? });
        entries.iter().find_map(unsupported).map_or(Ok(()), Err)
    }

    fn apply(&mut self, entries: Vec<CommittedEntry>) {
        debug_assert!(entries.is_sorted_by(|a, b| a.id.index < b.id.index), "entries must be applied in log order");

        let mut responses: Vec<BatchResponse> = Vec::new();
        self.shared_state.update(|state| {
            let mut effects = Vec::new();
            for entry in &entries {
                let applied = apply_entry(state, entry);
                responses.extend(applied.responses.into_iter().filter(|response| response.origin == self.node));
                effects.extend(applied.effects);
            }

            // The index and the rules see the new state before any poll does.
            self.feed.apply_effects(&effects);
            self.observe_arguments(state, &effects);
            self.observe(state);
            effects
        });

        // While the node starts or shuts down there is no outbox, and no sender waits for these outcomes.
        let Some(outbox) = self.outbox.get().and_then(Weak::upgrade) else { return };
        for response in responses {
            match response.outcome {
                BatchOutcome::Results(outcomes) => outbox.confirm(response.epoch, response.number, &outcomes),
                // The batch was not applied, because an earlier one was lost in a failover.
                BatchOutcome::Gap { expected } => outbox.on_gap(response.epoch, expected),
                BatchOutcome::Retired { epoch } => {
                    tracing::warn!(
                        number = response.number,
                        epoch,
                        "this node's epoch was retired; its unconfirmed batches are abandoned and a new epoch starts"
                    );
                    outbox.retire(response.epoch);
                }
            }
        }
    }

    fn snapshot(&mut self) -> Box<dyn SnapshotSource> {
        Box::new(StateSnapshot(self.shared_state.read(State::snapshot)))
    }

    fn begin_restore(&self) -> Box<dyn Restorer> {
        Box::new(StateRestorer(kubemq_broker::SnapshotLoader::new(self.memory.goal())))
    }

    fn restore(&mut self, restorer: Box<dyn Restorer>) -> Result<(), RestoreError> {
        let read: StateRestorer = restorer.downcast()?;
        let state = read.0.finish().map_err(unreadable)?;
        self.rules.declared().update_all(&state);
        self.observe(&state);
        self.shared_state.restore(state);
        if let Some(outbox) = self.outbox.get().and_then(Weak::upgrade) {
            outbox.resend_unconfirmed();
        }
        Ok(())
    }

    fn on_snapshot_durable(&mut self, index: u64) {
        self.memory.on_snapshot_durable(index);
    }

    fn wants_snapshot(&self) -> bool {
        self.memory.wants_snapshot()
    }

    fn live_bytes(&self) -> Option<u64> {
        Some(self.shared_state.read(State::live_bytes))
    }

    fn reject_sends(&self) -> RejectSends {
        Box::new(Operation::reject_sends)
    }

    fn digest(&self) -> u64 {
        self.shared_state.read(State::digest)
    }
}

struct StateSnapshot(kubemq_broker::Snapshot);

impl SnapshotSource for StateSnapshot {
    fn chunks(&self) -> Box<dyn StateWalker<Bytes>> {
        Box::new(SnapshotParts(self.0.chunks()))
    }

    fn referenced_parts(&self) -> Box<dyn StateWalker<Vec<PartRange>>> {
        Box::new(ReferencedRanges(self.0.referenced()))
    }

    fn estimated_parts(&self) -> u64 {
        self.0.bodies()
    }
}

struct SnapshotParts(kubemq_broker::SnapshotChunks);

impl StateWalker<Bytes> for SnapshotParts {
    fn next(&mut self) -> Result<WalkStep<Bytes>, RestoreError> {
        self.0.next_step().map(to_step).map_err(unreadable)
    }

    fn feed(&mut self, chunk: Option<Bytes>) {
        self.0.feed(chunk);
    }
}

struct ReferencedRanges(kubemq_broker::ReferenceWalk);

impl StateWalker<Vec<PartRange>> for ReferencedRanges {
    fn next(&mut self) -> Result<WalkStep<Vec<PartRange>>, RestoreError> {
        let ranges = self.0.next_step().map(to_step).map_err(unreadable)?;
        let convert = |range: ReferencedRange| {
            let ReferencedRange { entry, first_part, count, bytes } = range;
            PartRange { entry, first: first_part, count, bytes }
        };
        Ok(match ranges {
            WalkStep::Item(ranges) => WalkStep::Item(ranges.into_iter().map(convert).collect()),
            WalkStep::NeedPreviousChunk => WalkStep::NeedPreviousChunk,
            WalkStep::NeedPreviousBytes(range) => WalkStep::NeedPreviousBytes(range),
            WalkStep::End => WalkStep::End,
        })
    }

    fn feed(&mut self, chunk: Option<Bytes>) {
        self.0.feed(chunk);
    }
}

fn to_step<T>(step: kubemq_broker::WalkStep<T>) -> WalkStep<T> {
    match step {
        kubemq_broker::WalkStep::Next(next) => WalkStep::Item(next),
        kubemq_broker::WalkStep::NeedsInput => WalkStep::NeedPreviousChunk,
        kubemq_broker::WalkStep::NeedsBytes(range) => WalkStep::NeedPreviousBytes(range),
        kubemq_broker::WalkStep::End => WalkStep::End,
    }
}
