//! A consumer's verdict that a message must not be delivered again.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_broker::{Cause, DropReason, MoveItem, MoveMode, Operation};
use kubemq_maintenance::move_operations;
use kubemq_replica::Submitted;

use super::{Held, split_operations};

impl Held {
    /// Moves the messages to the dead-letter queue that the queue's arguments, the sender or a rule name. Without one they
    /// are dropped, counted and logged. If that queue cannot be created, they stay as after [`Self::abandon`]. Needs level 9.
    pub fn reject(&mut self, sequences: &[u64]) -> Submitted {
        let settled = self.settle(sequences);
        let Some(channel) = self.channel_id else {
            return self.service.0.proposer.submit(Vec::new());
        };

        let settings = self.settings();
        let mut dead: BTreeMap<Arc<str>, Vec<MoveItem>> = BTreeMap::new();
        let mut dropped = Vec::new();
        let mut kept = Vec::new();
        for message in settled {
            let action = match self.policies.of(&message).dead_letter_queue(&self.channel, settings.as_deref()) {
                None => {
                    dropped.push(message.sequence);
                    "drop"
                }
                // A rejected move would leave the message with a consumer that has already settled it.
                Some(queue) if dead.contains_key(&queue) || self.service.0.arrivals.can_store_in(&queue) => {
                    dead.entry(queue).or_default().push(message.to_dead_letter(Cause::Rejected));
                    self.moving.insert(message);
                    "dead_letter"
                }
                Some(_) => {
                    kept.push(message);
                    "abandon"
                }
            };
            self.spans.settle(&[message.sequence], action);
        }
        self.update_holder();

        let mut operations =
            split_operations(dropped, |sequences| Operation::Drop { channel, sequences, reason: DropReason::Rejected });
        for (queue, items) in dead {
            operations.extend(move_operations(channel, &queue, MoveMode::DeadLetter, &items));
        }
        self.submit_and_release(channel, self.failures(channel, &kept, settings.as_deref()), operations)
    }
}
