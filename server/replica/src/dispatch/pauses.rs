//! The queues that an operator has paused. The dispatcher reserves none of their messages.
//!
//! A pause is a catalog document, so every leader knows it. Its name has the id of the queue, and so a later queue of
//! the same name is not paused.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_broker::{ChannelId, Documents};

use super::Core;

/// The prefix of the documents that exist while a queue is paused. The name continues with the id of the queue.
pub const PAUSE_PREFIX: &str = "queue-pauses/";

/// Returns the queues that have a pause in the catalog. They may have been deleted since.
pub fn paused_queues(documents: &Documents) -> impl Iterator<Item = ChannelId> {
    documents.list(PAUSE_PREFIX).filter_map(|(id, _)| id.parse().ok().map(ChannelId))
}

/// The set of paused queues, cached from the catalog.
#[derive(Default)]
pub(super) struct Pauses {
    queues: BTreeSet<ChannelId>,
    /// The documents that `queues` was read from.
    documents: Documents,
    /// Whether any queue is paused. It is read without the dispatcher's lock.
    pub(super) any: Arc<AtomicBool>,
}

impl Pauses {
    pub(super) fn contains(&self, queue: ChannelId) -> bool {
        self.queues.contains(&queue)
    }
}

impl Core {
    /// Takes the pauses from the catalog if that has changed, and serves the queues that were resumed.
    pub(super) fn update_pauses(&mut self) {
        let documents = self.state.documents();
        let pauses = &mut self.dispatch.pauses;
        if documents.is_unchanged_since(&pauses.documents) {
            return;
        }

        pauses.documents = documents.clone();
        let before = std::mem::replace(&mut pauses.queues, paused_queues(documents).collect());
        pauses.any.store(!pauses.queues.is_empty(), Ordering::Relaxed);

        let resumed: Vec<ChannelId> = before.difference(&pauses.queues).copied().collect();
        for queue in resumed {
            self.serve(queue);
        }
    }
}
