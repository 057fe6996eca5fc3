//! Records the waits of a binding in its queue, where they are replicated, listed and ended like those of any consumer.
//!
//! Unlike another consumer, the binding keeps holding the message, so that it can show it and an operator can skip it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;
use kubemq_broker::{ChannelId, Feature, JobOperation, Outcome, QueueKey, State};
use kubemq_connectors::broker::{QueueScope, QueueWait};
use kubemq_replica::{Proposer, StateReader, Submitted};
use kubemq_runtime::{Clock, Instant};

/// The waits that one consumer has begun, by their ids.
pub(super) struct QueueWaits {
    state: StateReader,
    proposer: Proposer,
    clock: Clock,
    waits: BTreeMap<u64, Wait>,
}

struct Wait {
    queue: ChannelId,
    covered: Covered,
    /// This is no later than its end in the queue.
    end: Instant,
    /// `None` once this node has applied the wait.
    submitted: Option<Submitted>,
}

#[derive(Clone, Copy)]
enum Covered {
    Message(u64),
    Key(QueueKey),
    Queue,
}

impl QueueWaits {
    pub(super) fn new(state: StateReader, proposer: Proposer, clock: Clock) -> Self {
        Self { state, proposer, clock, waits: BTreeMap::new() }
    }

    /// Begins a wait, unless the cluster or the message's key is too old for it.
    pub(super) fn begin(&mut self, queue: ChannelId, QueueWait { id, sequence, scope, delay }: QueueWait) {
        if !self.state.supports(Feature::Jobs) {
            return;
        }
        let covered = match scope {
            QueueScope::Message => Some(Covered::Message(sequence)),
            QueueScope::Key => self.key_of(queue, sequence).map(Covered::Key),
            QueueScope::Queue => Some(Covered::Queue),
        };
        let Some(covered) = covered else { return };

        let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        let postpone = JobOperation::Postpone { sequences: [sequence].into_iter().collect(), scope, delay_ms };
        let end = self.clock.now() + delay;
        let submitted = Some(self.submit(queue, postpone));
        self.waits.insert(id, Wait { queue, covered, end, submitted });
    }

    /// Ends a wait early, together with the other waits of its key or of its queue.
    pub(super) fn end(&mut self, id: u64) {
        let Some(wait) = self.waits.remove(&id).filter(|wait| wait.end > self.clock.now()) else { return };
        let key = match wait.covered {
            // It ends when the message is settled.
            Covered::Message(_) => return,
            Covered::Key(key) => Some(key),
            Covered::Queue => None,
        };

        self.submit(wait.queue, JobOperation::EndWaits { key }).forget();
    }

    /// Forgets the waits that are over, and returns the ids of those that have ended early.
    pub(super) fn take_ended_early(&mut self) -> BTreeSet<u64> {
        let now = self.clock.now();
        self.waits.retain(|_, wait| wait.end > now && wait.poll_submission());
        if self.waits.is_empty() {
            return BTreeSet::new();
        }

        self.state.read_local(|state| {
            let ended = self.waits.extract_if(.., |_, wait| wait.submitted.is_none() && !wait.is_in(state));
            ended.map(|(id, _)| id).collect()
        })
    }

    fn key_of(&self, queue: ChannelId, sequence: u64) -> Option<QueueKey> {
        let key = self.state.read_local(|state| state.channel_by_id(queue)?.order(sequence).key());
        key.filter(|key| !key.is_short())
    }

    fn submit(&self, queue: ChannelId, operation: JobOperation) -> Submitted {
        self.proposer.submit(vec![operation.on(queue).to_bytes()])
    }
}

impl Wait {
    /// Returns false if the queue may not have got the wait. Its absence there then says nothing.
    fn poll_submission(&mut self) -> bool {
        let Some(result) = self.submitted.as_mut().and_then(|submitted| submitted.now_or_never()) else { return true };

        self.submitted = None;
        result.as_deref() == Ok(&[Outcome::Recorded])
    }

    fn is_in(&self, state: &State) -> bool {
        let Some(queue) = state.channel_by_id(self.queue) else { return false };
        let end = match self.covered {
            Covered::Message(sequence) => queue.jobs().message_wait_end(sequence),
            Covered::Key(key) => queue.jobs().key_wait_end(key),
            Covered::Queue => queue.jobs().queue_wait_end(),
        };

        end > state.time()
    }
}
