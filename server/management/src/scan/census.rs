//! Counts the dead letters of each binding in a queue, which several bindings and queues may share.
//!
//! Only a message's tags name its binding. So each message is read once, and its sequence is kept for as long as it waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{ChannelId, Kind, Lookup};
use kubemq_gateway::Gateway;
use tokio::sync::Mutex;

use super::{Position, Scan, Scanner, Start, StoredMessage};

/// After this time, a call starts no further scan, and leaves the rest to the next one.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);
/// How many sequences are looked up under one lock.
const SEQUENCES_PER_LOCK: usize = 4096;

/// The dead letters in one queue.
#[derive(Debug, Default)]
pub struct BindingCounts {
    /// Their number, by the name of their binding.
    pub by_binding: BTreeMap<String, u64>,
    /// Whether some messages have not been read yet.
    pub is_partial: bool,
}

/// What one node knows about the dead-letter queues of bindings. Clones share it.
#[derive(Clone, Default)]
pub struct Census(Arc<Mutex<BTreeMap<ChannelId, Known>>>);

#[derive(Default)]
struct Known {
    sequences: BTreeMap<String, Vec<u64>>,
    /// The first sequence that has not been read.
    next: u64,
    /// How many messages had left the queue when `sequences` was last compared with it.
    removed: u64,
}

impl Census {
    /// Returns the counts of those queues that exist, by name.
    pub async fn count(
        &self,
        gateway: &Gateway,
        scanner: &Scanner,
        queues: BTreeSet<&str>,
    ) -> BTreeMap<String, BindingCounts> {
        let clock = &gateway.runtime().clock;
        let deadline = clock.now() + COUNT_TIMEOUT;
        let state_reader = gateway.state();
        let mut all = self.0.lock().await;
        state_reader.read_local(|state| all.retain(|id, _| state.channel_by_id(*id).is_some()));

        let mut counts = BTreeMap::new();
        for name in queues {
            let found = state_reader
                .read_local(|state| state.channel(Kind::Queue, name).map(|it| (it.id(), it.next_sequence())));
            let Some((id, end)) = found else { continue };

            let known = all.entry(id).or_default();
            if known.next < end && clock.now() < deadline {
                known.read_new(gateway, scanner, name, id, end).await;
            }
            known.forget_removed(gateway, id);

            let by_binding = known.sequences.iter().map(|(binding, held)| (binding.clone(), held.len() as u64));
            let is_partial = known.next < end;
            counts.insert(name.to_owned(), BindingCounts { by_binding: by_binding.collect(), is_partial });
        }
        counts
    }
}

impl Known {
    /// Reads one page of the messages that are new. `end` was the queue's next sequence before.
    async fn read_new(&mut self, gateway: &Gateway, scanner: &Scanner, name: &str, id: ChannelId, end: u64) {
        let scan = Scan { start: Start::Position(Position::Sequence(self.next)), ..Scan::of(Kind::Queue, id) };
        let owner = |stored: StoredMessage| Some((stored.dead_letter?.origin.binding?, stored.sequence?));
        // The count stays partial while other searches use all slots.
        let Ok(page) = scanner.scan(gateway, name, scan, owner).await else { return };

        self.next = match page.next {
            Some(Position::Sequence(next)) => next,
            Some(Position::Delayed(_)) | None => page.items.last().map_or(end, |(_, last)| end.max(last + 1)),
        };
        for (binding, sequence) in page.items {
            self.sequences.entry(binding).or_default().push(sequence);
        }
    }

    fn forget_removed(&mut self, gateway: &Gateway, id: ChannelId) {
        let state_reader = gateway.state();
        let removed =
            state_reader.read_local(|state| state.channel_by_id(id).map(|it| it.next_sequence() - it.waiting()));
        let Some(removed) = removed.filter(|removed| *removed != self.removed) else { return };
        self.removed = removed;

        for sequences in self.sequences.values_mut() {
            let mut waiting = Vec::new();
            for chunk in sequences.chunks(SEQUENCES_PER_LOCK) {
                state_reader.read_local(|state| {
                    let Some(queue) = state.channel_by_id(id) else { return };
                    waiting.extend(chunk.iter().filter(|it| !matches!(queue.locate(**it), Lookup::Missing)));
                });
            }
            *sequences = waiting;
        }
        self.sequences.retain(|_, sequences| !sequences.is_empty());
    }
}
