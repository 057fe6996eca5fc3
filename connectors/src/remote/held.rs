//! The messages that a consumer has received from a remote queue.
//!
//! Up to version 0.5.0, the remote broker delivers a message again if its `processingTimeout` passes, and then ignores
//! the acknowledgement of the first delivery. Passed on twice, it would reach the target after later messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::offset::Offset;
use crate::broker::Delivery;

/// The max number of acknowledged messages that are recognized if they return.
const MAX_ACKNOWLEDGED: usize = 16_384;

/// What a received message is.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    New,
    /// It is still on its way to the target.
    Held,
    /// It has reached the target, and must be acknowledged again.
    Acknowledged,
    /// Another held message has its sequence, so the queue was deleted and created again.
    Conflict,
}

#[derive(Clone, Copy)]
struct Identity {
    offset: Offset,
    receive_count: u32,
}

impl Identity {
    fn repeats(self, earlier: Self) -> bool {
        self.offset == earlier.offset && self.receive_count > earlier.receive_count
    }
}

#[derive(Default)]
pub(super) struct Held {
    /// Each unsettled message with the transaction in which it was last received.
    unsettled: BTreeMap<u64, (Identity, Arc<str>)>,
    /// The messages that are back in their queue, while the binding still has its copies.
    released: BTreeMap<u64, Offset>,
    /// Oldest first.
    acknowledged: VecDeque<Identity>,
}

impl Held {
    /// Holds a message until it is settled, unless it is a conflict.
    pub(super) fn add(&mut self, delivery: &Delivery, transaction: &Arc<str>) -> Arrival {
        let sequence = delivery.message.sequence;
        let new = Identity { offset: Offset::of(&delivery.message), receive_count: delivery.receive_count };

        let released = self.released.remove(&sequence);
        let arrival = match self.unsettled.get(&sequence) {
            Some((earlier, _)) if new.repeats(*earlier) => Arrival::Held,
            Some(_) => return Arrival::Conflict,
            None if released == Some(new.offset) => Arrival::Held,
            None if released.is_some() => return Arrival::Conflict,
            None if new.receive_count > 1 && self.acknowledged.iter().any(|earlier| new.repeats(*earlier)) => {
                Arrival::Acknowledged
            }
            None => Arrival::New,
        };

        self.unsettled.insert(sequence, (new, Arc::clone(transaction)));
        arrival
    }

    /// Records that all messages go back to their queue, and returns their transactions.
    pub(super) fn release_all(&mut self) -> BTreeSet<Arc<str>> {
        let mut transactions = BTreeSet::new();
        for (sequence, (identity, transaction)) in std::mem::take(&mut self.unsettled) {
            self.released.insert(sequence, identity.offset);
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
    pub(super) fn settle(&mut self, sequence: u64, is_acknowledged: bool) -> Option<Arc<str>> {
        let (identity, transaction) = self.unsettled.remove(&sequence)?;

        if is_acknowledged {
            if self.acknowledged.len() >= MAX_ACKNOWLEDGED {
                self.acknowledged.pop_front();
            }
            self.acknowledged.push_back(identity);
        }
        Some(transaction)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Message;

    fn add(held: &mut Held, id: &str, receive_count: u32) -> Arrival {
        let message = Message { id: id.to_owned(), sequence: 1, ..Message::default() };

        held.add(&Delivery { message, receive_count, ..Delivery::default() }, &format!("t{receive_count}").into())
    }

    #[test]
    fn a_redelivery_is_passed_on_only_after_a_nack() {
        let mut held = Held::default();
        assert_eq!([add(&mut held, "a", 1), add(&mut held, "a", 2)], [Arrival::New, Arrival::Held]);

        assert_eq!(held.settle(1, false).as_deref(), Some("t2"));
        assert_eq!(add(&mut held, "a", 3), Arrival::New);

        held.settle(1, true);
        assert_eq!(add(&mut held, "a", 4), Arrival::Acknowledged);
        assert_eq!(held.settle(1, true).as_deref(), Some("t4"));
    }

    #[test]
    fn a_message_of_a_new_queue_does_not_replace_the_one_with_its_sequence() {
        let mut held = Held::default();
        add(&mut held, "a", 1);

        assert_eq!([add(&mut held, "a", 1), add(&mut held, "b", 2)], [Arrival::Conflict, Arrival::Conflict]);
        assert_eq!(held.settle(1, true).as_deref(), Some("t1"));
        assert_eq!(add(&mut held, "b", 2), Arrival::New);
    }
}
