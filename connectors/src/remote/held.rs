//! The messages that a consumer has received from a remote queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::offset::Offset;
use crate::Message;

/// What a received message is.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    New,
    /// It was released, and the binding still has its copy.
    Held,
    /// Another held message has its sequence, so the queue was deleted and created again.
    Conflict,
}

#[derive(Default)]
pub(super) struct Held {
    /// Each unsettled message with the transaction in which it was received.
    unsettled: BTreeMap<u64, (Offset, Arc<str>)>,
    /// The messages that are back in their queue, while the binding still has its copies.
    released: BTreeMap<u64, Offset>,
}

impl Held {
    /// Holds a message until it is settled, unless it is a conflict.
    pub(super) fn add(&mut self, message: &Message, transaction: &Arc<str>) -> Arrival {
        let offset = Offset::of(message);
        let arrival = match self.released.remove(&message.sequence) {
            Some(released) if released == offset => Arrival::Held,
            None if !self.unsettled.contains_key(&message.sequence) => Arrival::New,
            _ => return Arrival::Conflict,
        };

        self.unsettled.insert(message.sequence, (offset, Arc::clone(transaction)));
        arrival
    }

    /// Records that all messages go back to their queue, and returns their transactions.
    pub(super) fn release_all(&mut self) -> BTreeSet<Arc<str>> {
        let mut transactions = BTreeSet::new();
        for (sequence, (offset, transaction)) in std::mem::take(&mut self.unsettled) {
            self.released.insert(sequence, offset);
            transactions.insert(transaction);
        }
        transactions
    }

    /// Returns how many released messages were not received again.
    pub(super) fn released(&self) -> usize {
        self.released.len()
    }

    /// Returns their sequences. They count as new from now on.
    pub(super) fn forget_released(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.released).into_keys().collect()
    }

    /// Stops holding a message, and returns its transaction.
    pub(super) fn settle(&mut self, sequence: u64) -> Option<Arc<str>> {
        self.unsettled.remove(&sequence).map(|(_, transaction)| transaction)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(held: &mut Held, id: &str, transaction: &str) -> Arrival {
        held.add(&Message { id: id.to_owned(), sequence: 1, ..Message::default() }, &transaction.into())
    }

    #[test]
    fn a_message_of_a_new_queue_does_not_replace_the_one_with_its_sequence() {
        let mut held = Held::default();
        add(&mut held, "a", "t1");

        assert_eq!([add(&mut held, "a", "t2"), add(&mut held, "b", "t2")], [Arrival::Conflict, Arrival::Conflict]);
        assert_eq!(held.settle(1).as_deref(), Some("t1"));
        assert_eq!(add(&mut held, "b", "t2"), Arrival::New);

        held.release_all();
        assert_eq!(add(&mut held, "b", "t3"), Arrival::Held);
        held.release_all();
        assert_eq!(add(&mut held, "c", "t4"), Arrival::Conflict);
    }
}
