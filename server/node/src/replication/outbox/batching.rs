//! Decides when another batch may be in flight, and forms it from the queued submissions.

use kubemq_raft::batch::{MAX_BYTES, MAX_OPERATIONS, exceeds_limits};
use kubemq_raft::{Batch, Origin};
use kubemq_runtime::Instant;

use super::{
    DEEP_WINDOW, EAGER_SEND_OPERATIONS, MAX_UNCONFIRMED_BYTES, OutboxInner, Outcomes, SLOW_COMMIT_LATENCY, Unconfirmed,
    WINDOW,
};

/// See [`DEEP_WINDOW`].
const DEEP_WINDOW_OPERATIONS: usize = MAX_OPERATIONS / 2;
/// With fewer queued operations than this and [`SLOW_COMMIT_LATENCY`] commits, only one batch is in flight. With two,
/// publishers would split into two groups, and each would wait for both its own commit and the other's.
const SINGLE_BATCH_OPERATIONS: usize = 256;

impl OutboxInner {
    /// Returns whether the window allows another batch in flight.
    pub(super) fn has_window(&self) -> bool {
        let in_flight: usize = self.unconfirmed.iter().map(|batch| batch.bytes).sum();
        let next = self.pending.front().map_or(0, |next| next.bytes);
        self.unconfirmed.is_empty()
            || self.unconfirmed.len() < self.window() && in_flight + next.max(MAX_BYTES) <= MAX_UNCONFIRMED_BYTES
    }

    /// Returns how many batches may be in flight.
    fn window(&self) -> usize {
        match self.pending_operations {
            DEEP_WINDOW_OPERATIONS.. => DEEP_WINDOW,
            ..SINGLE_BATCH_OPERATIONS if self.commit_latency >= SLOW_COMMIT_LATENCY => 1,
            _ => WINDOW,
        }
    }

    /// Returns whether to send at once, without waiting for other runnable tasks to submit.
    pub(super) fn has_enough(&self) -> bool {
        self.unconfirmed.is_empty()
            && self.pending_operations >= EAGER_SEND_OPERATIONS
            && self.commit_latency < SLOW_COMMIT_LATENCY
    }

    /// Returns the next batch that the leader does not have, if one may be sent now.
    pub(super) fn next_batch(&mut self, node: u64, now: Instant) -> Option<Batch> {
        if !self.is_open {
            return None;
        }

        if self.sent == self.unconfirmed.len() {
            if !self.has_window() {
                return None;
            }
            let formed = self.form_batch(node, now)?;
            self.unconfirmed.push_back(formed);
        }

        let next = self.unconfirmed.get_mut(self.sent)?;
        next.deadline = None;
        self.sent += 1;
        Some(next.batch.clone())
    }

    fn form_batch(&mut self, node: u64, now: Instant) -> Option<Unconfirmed> {
        let epoch = self.epoch?;
        let mut operations = Vec::new();
        let mut waiting = Vec::new();
        let mut bytes = 0;

        while let Some(next) = self.pending.front() {
            let over = exceeds_limits(operations.len() + next.operations.len(), bytes + next.bytes);
            if over && !operations.is_empty() {
                break;
            }

            let Some(next) = self.pending.pop() else { break };
            bytes += next.bytes;
            waiting.push((next.operations.len(), next.responder));
            if operations.is_empty() {
                // This saves a copy.
                operations = next.operations;
            } else {
                operations.extend(next.operations);
            }
        }

        if operations.is_empty() {
            // Empty submissions complete with the batch before them.
            match self.unconfirmed.back_mut() {
                Some(last) => last.waiting.append(&mut waiting),
                None => waiting.into_iter().for_each(|(_, responder)| drop(responder.send(Ok(Outcomes::default())))),
            }
            return None;
        }

        self.pending_operations -= operations.len();
        self.pending_bytes -= bytes;
        self.single_batches =
            if operations.len() == 1 && self.unconfirmed.is_empty() { self.single_batches + 1 } else { 0 };

        let number = self.next_number;
        self.next_number += 1;
        let batch = Batch { origin: Origin { node, epoch }, number, operations: operations.into() };
        Some(Unconfirmed { batch, bytes, sent: now, waiting, deadline: None })
    }
}
