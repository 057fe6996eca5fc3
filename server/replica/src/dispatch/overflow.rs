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
pub struct Bounds {
    /// The maximum number of waiting and delayed messages.
    pub messages: u64,
    /// The maximum size of the waiting messages.
    pub bytes: u64,
}

impl Bounds {
    fn excess_messages(self, queue: &Channel) -> u64 {
        queue.waiting().saturating_add(queue.totals().delayed).saturating_sub(self.messages)
    }

    /// Returns whether a queue may exceed one of the bounds.
    pub fn may_be_exceeded_by(self, queue: &Channel) -> bool {
        self.excess_messages(queue) > 0 || queue.waiting_bytes() > self.bytes
    }
}

/// The sizes of some messages of a queue, by sequence.
pub type MessageSizes = BTreeMap<u64, u64>;

/// The result of one turn of [`Core::reserve_overflow`].
#[derive(Debug, Default)]
pub struct Overflow {
    /// The messages to drop. They count as being settled.
    pub sequences: Sequences,
    /// Where to continue once they are dropped, if the turn ended early.
    pub next: Option<u64>,
    /// The sequence of the first message that the turn saw and that is not a dead letter.
    pub first_droppable: Option<u64>,
    /// Messages that did not count toward the queue's size, because their sizes are not known.
    pub uncounted: Vec<MessageRange>,
    /// The messages among which the queue reaches its size. Without their sizes, none of them is dropped for it.
    pub undecided: Option<MessageRange>,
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

/// What a queue must still lose to be within its bounds.
struct Excess {
    messages: u64,
    bytes: u64,
    /// The messages before this sequence have been subtracted from `bytes`.
    subtracted_end: u64,
}

/// Why the size of a message is not known.
enum UnknownSize {
    /// The queue reaches its size somewhere in this range.
    Within(MessageRange),
    /// The message is in this evicted index block.
    Evicted(u64),
}

impl Excess {
    /// Returns whether the messages from `sequence` on may stay.
    fn ends_before(&self, sequence: u64) -> bool {
        self.messages == 0 && self.bytes == 0 && sequence >= self.subtracted_end
    }

    /// Subtracts the size of a message that is dropped, or that of its whole range if all of that must go.
    fn subtract_bytes(&mut self, queue: &Channel, sequence: u64, sizes: &MessageSizes) -> Result<(), UnknownSize> {
        if self.bytes == 0 || sequence < self.subtracted_end {
            return Ok(());
        }

        match (sizes.get(&sequence), queue.next_range(sequence)) {
            (Some(size), _) => self.bytes = self.bytes.saturating_sub(*size),
            (None, Lookup::Found(range)) if is_wholly_dropped(queue, &range, self.bytes) => {
                self.bytes = self.bytes.saturating_sub(range.bytes);
                self.subtracted_end = range.sequences().end;
            }
            (None, Lookup::Found(range)) => return Err(UnknownSize::Within(range)),
            (None, Lookup::Evicted(block)) => return Err(UnknownSize::Evicted(block)),
            (None, Lookup::Missing) => {}
        }
        Ok(())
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

        let (bytes, evicted) = overflow.excess_bytes(channel, bounds.bytes, sizes);
        self.dispatch.evicted.request(id, evicted);
        let mut excess = Excess { messages: bounds.excess_messages(channel), bytes, subtracted_end: 0 };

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
            if excess.ends_before(sequence) {
                break;
            }
            if dispatch.is_some_and(|dispatch| !dispatch.is_deliverable(sequence)) {
                continue;
            }

            match excess.subtract_bytes(channel, sequence, sizes) {
                Ok(()) => {}
                Err(UnknownSize::Within(range)) => {
                    overflow.undecided = Some(range);
                    excess.bytes = 0;
                    if excess.messages == 0 {
                        break;
                    }
                }
                Err(UnknownSize::Evicted(block)) => {
                    self.dispatch.evicted.request(id, Some(block));
                    overflow.next = Some(sequence);
                    break;
                }
            }

            excess.messages = excess.messages.saturating_sub(1);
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
