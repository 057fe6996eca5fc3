//! Chooses the messages that `overflow: drop_oldest` removes. Only the leader's dispatcher knows which are in flight.
//!
//! The size that the state has for a queue is an estimate. It only says when to look: what is dropped follows from the
//! sizes of whole runs, and from those of single messages, which the caller reads from the log.

use std::collections::BTreeMap;

use kubemq_broker::{Channel, ChannelId, Lookup, MessageRange, Sequences};

use super::Core;
use super::queue::MAX_SKIPPED_PER_TURN;

/// The bounds of a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Bounds {
    fn excess_messages(self, queue: &Channel) -> u64 {
        queue.waiting().saturating_add(queue.totals().delayed).saturating_sub(self.messages)
    }

    pub(crate) fn may_be_exceeded_by(self, queue: &Channel) -> bool {
        self.excess_messages(queue) > 0 || queue.waiting_bytes() > self.bytes
    }
}

/// The sizes of some messages of a queue, by sequence.
pub(crate) type MessageSizes = BTreeMap<u64, u64>;

/// The result of one turn of [`Core::reserve_overflow`].
#[derive(Debug, Default)]
pub(crate) struct Overflow {
    /// The messages to drop. They count as being settled.
    pub(crate) sequences: Sequences,
    /// Where to continue once they are dropped, if the turn ended early.
    pub(crate) next: Option<u64>,
    /// The sequence of the first message that the turn saw and that is not a dead letter.
    pub(crate) first_droppable: Option<u64>,
    /// Messages that did not count toward the queue's size, because their sizes are not known.
    pub(crate) uncounted: Vec<MessageRange>,
    /// The messages among which the queue reaches its size. Without their sizes, none of them is dropped for it.
    pub(crate) undecided: Option<MessageRange>,
}

impl Overflow {
    /// Returns by how much a queue certainly exceeds `max_bytes`, and an index block that would make that more exact.
    fn excess_bytes(&mut self, queue: &Channel, max_bytes: u64, sizes: &MessageSizes) -> (u64, Option<u64>) {
        if max_bytes == u64::MAX {
            return (0, None);
        }

        let mut size = queue.certain_size();
        for range in size.partial_runs {
            match range.sequences().map(|sequence| sizes.get(&sequence)).sum::<Option<u64>>() {
                Some(bytes) => size.bytes += bytes,
                None => self.uncounted.push(range),
            }
        }
        (size.bytes.saturating_sub(max_bytes), size.evicted)
    }
}

impl Core {
    /// Reserves the oldest messages from sequence `from` on whose removal brings a queue within its bounds. Dead letters
    /// and messages in flight are exempt.
    pub(super) fn reserve_overflow(
        &mut self,
        gateway: u64,
        id: ChannelId,
        bounds: Bounds,
        from: u64,
        sizes: &MessageSizes,
    ) -> Overflow {
        let mut overflow = Overflow::default();
        let channel = if self.dispatch.is_delivering() { self.state.channel_by_id(id) } else { None };
        let Some(channel) = channel else {
            return Overflow { first_droppable: Some(from), ..overflow };
        };

        let mut messages = bounds.excess_messages(channel);
        let (mut bytes, evicted) = overflow.excess_bytes(channel, bounds.bytes, sizes);
        if evicted.is_some() {
            self.dispatch.evicted.request(id, evicted);
        }

        // The messages before this sequence have been subtracted from `bytes`.
        let mut subtracted_end = 0;
        let dispatch = self.dispatch.channels.get(&id);
        let unsettled = std::iter::successors(channel.next_unsettled(from), |last| channel.next_unsettled(last + 1));
        for (visited, sequence) in unsettled.enumerate() {
            if visited == MAX_SKIPPED_PER_TURN {
                overflow.next = Some(sequence);
                break;
            }
            // A cleared policy marks a dead letter.
            if channel.copy(sequence).is_some_and(|copy| copy.cleared_policy) {
                continue;
            }
            overflow.first_droppable.get_or_insert(sequence);
            if messages == 0 && bytes == 0 && sequence >= subtracted_end {
                break;
            }
            if dispatch.is_some_and(|dispatch| !dispatch.is_deliverable(sequence)) {
                continue;
            }

            if bytes > 0 && sequence >= subtracted_end {
                match (sizes.get(&sequence), channel.next_range(sequence)) {
                    (Some(size), _) => bytes = bytes.saturating_sub(*size),
                    (None, Lookup::Found(range)) if is_wholly_dropped(channel, &range, bytes) => {
                        bytes = bytes.saturating_sub(range.bytes);
                        subtracted_end = range.sequences().end;
                    }
                    (None, Lookup::Found(range)) => {
                        overflow.undecided = Some(range);
                        bytes = 0;
                        if messages == 0 {
                            break;
                        }
                    }
                    (None, Lookup::Evicted(block)) => {
                        self.dispatch.evicted.request(id, Some(block));
                        overflow.next = Some(sequence);
                        break;
                    }
                    (None, Lookup::Missing) => {}
                }
            }
            messages = messages.saturating_sub(1);
            overflow.sequences.add(sequence);
        }

        self.claim(gateway, id, overflow.sequences.iter());
        self.mark_settling(gateway, id, overflow.sequences.iter());
        overflow
    }
}

/// Returns whether it is certain that freeing `bytes` takes all messages of a range.
fn is_wholly_dropped(queue: &Channel, range: &MessageRange, bytes: u64) -> bool {
    queue.has_exact_size(range) && (range.count == 1 || range.bytes < bytes)
}
