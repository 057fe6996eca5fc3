//! Chooses the messages that `overflow: drop_oldest` removes. Only the leader's dispatcher knows which are in flight.

use kubemq_broker::{Channel, ChannelId, Lookup, Sequences};

use super::Core;
use super::queue::MAX_SKIPPED_PER_TURN;

/// The bounds of a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Bounds {
    /// Returns by how many messages and bytes a queue exceeds the bounds.
    fn excess(self, queue: &Channel) -> (u64, u64) {
        let messages = queue.waiting().saturating_add(queue.totals().delayed);
        (messages.saturating_sub(self.messages), queue.waiting_bytes().saturating_sub(self.bytes))
    }

    pub(crate) fn are_exceeded_by(self, queue: &Channel) -> bool {
        self.excess(queue) != (0, 0)
    }
}

/// The result of one turn of [`Core::reserve_overflow`].
#[derive(Debug, Default)]
pub(crate) struct Overflow {
    /// The messages to drop. They count as being settled.
    pub(crate) sequences: Sequences,
    /// Where to continue once they are dropped, if the turn ended early.
    pub(crate) next: Option<u64>,
    /// The sequence of the first message that the turn saw and that is not a dead letter.
    pub(crate) first_droppable: Option<u64>,
}

impl Core {
    /// Reserves the oldest messages from sequence `from` on whose removal brings a queue within its bounds. Dead letters
    /// and messages in flight are exempt.
    pub(super) fn reserve_overflow(&mut self, gateway: u64, id: ChannelId, bounds: Bounds, from: u64) -> Overflow {
        let mut overflow = Overflow::default();
        let Some(channel) = self.state.channel_by_id(id).filter(|_| self.dispatch.is_delivering()) else {
            return Overflow { first_droppable: Some(from), ..overflow };
        };
        let dispatch = self.dispatch.channels.get(&id);
        let (mut messages, mut bytes) = bounds.excess(channel);
        let unsettled = std::iter::successors(channel.next_unsettled(from), |last| channel.next_unsettled(last + 1));
        for (visited, sequence) in unsettled.enumerate() {
            if visited == MAX_SKIPPED_PER_TURN {
                overflow.next = Some(sequence);
                break;
            }
            if channel.copy(sequence).is_some_and(|copy| copy.cleared_policy) {
                continue;
            }
            overflow.first_droppable.get_or_insert(sequence);
            if (messages, bytes) == (0, 0) {
                break;
            }
            if dispatch.is_some_and(|dispatch| !dispatch.is_deliverable(sequence)) {
                continue;
            }
            match channel.locate(sequence) {
                Lookup::Found(location) => bytes = bytes.saturating_sub(location.bytes),
                Lookup::Evicted(block) if bytes > 0 => {
                    self.dispatch.evicted.request(id, Some(block));
                    overflow.next = Some(sequence);
                    break;
                }
                Lookup::Evicted(_) | Lookup::Missing => {}
            }
            messages = messages.saturating_sub(1);
            overflow.sequences.add(sequence);
        }
        self.claim(gateway, id, overflow.sequences.iter());
        self.mark_settling(gateway, id, overflow.sequences.iter());
        overflow
    }
}
