//! The queues and the keys that an operator has paused. The dispatcher reserves none of their messages.
//!
//! A pause is a catalog document, so every leader knows it. Its name has the id of the queue, and so a later queue of
//! the same name is not paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_broker::{ChannelId, Documents, QueueKey};

use super::Core;

/// The prefix of the documents that exist while a queue is paused. The name continues with the id of the queue.
pub const PAUSE_PREFIX: &str = "queue-pauses/";

/// Returns the queues that have a pause in the catalog. They may have been deleted since.
pub fn paused_queues(documents: &Documents) -> impl Iterator<Item = ChannelId> {
    documents.list(PAUSE_PREFIX).filter_map(|(id, _)| id.parse().ok().map(ChannelId))
}

/// The prefix of the documents that exist while a key is paused. The name continues with `QUEUE-ID/FIRST/REST` of the key.
pub const KEY_PAUSE_PREFIX: &str = "key-pauses/";

/// Returns the name of the document that pauses a key.
#[must_use]
pub fn key_pause_name(queue: ChannelId, key: QueueKey) -> String {
    format!("{KEY_PAUSE_PREFIX}{}/{}/{}", queue.0, key.first(), key.rest())
}

/// Returns the keys that have a pause in the catalog, with their queues. Those may have been deleted since.
pub fn paused_keys(documents: &Documents) -> impl Iterator<Item = (ChannelId, QueueKey)> {
    documents.list(KEY_PAUSE_PREFIX).filter_map(|(name, _)| {
        let (queue, key) = name.split_once('/')?;
        let (first, rest) = key.split_once('/')?;
        Some((ChannelId(queue.parse().ok()?), QueueKey::new(first.parse().ok()?, rest.parse().ok()?)))
    })
}

/// The paused queues and keys, cached from the catalog.
#[derive(Default)]
pub(super) struct Pauses {
    queues: BTreeSet<ChannelId>,
    keys: BTreeMap<ChannelId, BTreeSet<QueueKey>>,
    /// The documents that they were read from.
    documents: Documents,
    /// Whether any queue is paused. It is read without the dispatcher's lock.
    pub(super) any: Arc<AtomicBool>,
}

impl Pauses {
    pub(super) fn contains(&self, queue: ChannelId) -> bool {
        self.queues.contains(&queue)
    }

    pub(super) fn keys_of(&self, queue: ChannelId) -> Option<&BTreeSet<QueueKey>> {
        self.keys.get(&queue)
    }
}

impl Core {
    /// Takes the pauses from the catalog if that has changed, and serves the queues in which one has ended.
    pub(super) fn update_pauses(&mut self) {
        let documents = self.state.documents();
        let pauses = &mut self.dispatch.controls.pauses;
        if documents.is_unchanged_since(&pauses.documents) {
            return;
        }

        pauses.documents = documents.clone();
        let before = std::mem::replace(&mut pauses.queues, paused_queues(documents).collect());
        pauses.any.store(!pauses.queues.is_empty(), Ordering::Relaxed);

        let mut keys_before = std::mem::take(&mut pauses.keys);
        for (queue, key) in paused_keys(documents) {
            pauses.keys.entry(queue).or_default().insert(key);
        }
        keys_before.retain(|queue, keys| pauses.keys.get(queue).is_none_or(|paused| !keys.is_subset(paused)));

        let resumed: Vec<ChannelId> = before.difference(&pauses.queues).copied().collect();
        keys_before.into_keys().for_each(|queue| self.serve_from_head(queue));
        resumed.into_iter().for_each(|queue| self.serve(queue));
    }
}
