//! The model of unique keys: each message has its own, and a queue has those of its messages.

use kubemq_broker::{ChannelId, KeyHash};

use super::{Message, Model};

/// The key of a message, and since when its queue has had that key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    pub(super) key: KeyHash,
    pub(super) since: u64,
}

impl Held {
    /// Returns the key of a message that arrives at `time` in a queue with the keys `others`.
    pub(super) fn among(others: &[Self], key: KeyHash, time: u64) -> Self {
        others.iter().copied().find(|held| held.key == key).unwrap_or(Self { key, since: time })
    }
}

impl Model {
    /// Returns the keys of a queue's stored and delayed messages.
    pub(super) fn unique_keys(&self, id: ChannelId) -> Vec<Held> {
        let Some(channel) = self.channels.iter().find(|channel| channel.id == id) else { return Vec::new() };
        let delayed = self.timers.iter().filter(|timer| timer.channel == id).filter_map(|timer| timer.unique);

        channel.messages.iter().filter_map(|message| message.unique).chain(delayed).collect()
    }

    pub(super) fn last_message(&mut self, id: ChannelId) -> &mut Message {
        self.channel(id).messages.last_mut().unwrap()
    }
}
