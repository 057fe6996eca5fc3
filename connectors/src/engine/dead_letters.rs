//! Turns a failed message into a dead letter, and a redriven dead letter back into what its source delivered.
//!
//! A message from a queue is redriven to that queue. Any other comes back through the binding's return queue, so its
//! dead letter records in tags what else the target may depend on.

use std::collections::BTreeMap;

use crate::binding::{Binding, SourceType};
use crate::broker::Pattern;
use crate::channel_target::CHANNEL_SUFFIX_KEY;
use crate::dead_letter::{ATTEMPTS_TAG, BINDING_TAG, DeadLetter, ORIGIN_KIND_TAG, ORIGIN_TAG, REASON_TAG};
use crate::{Item, Message, path};

/// Maximum length of the error message in a dead letter, in bytes.
const MAX_REASON_BYTES: usize = 1024;

/// Dead-letter tag: the sequence of a stored event.
const SEQUENCE_TAG: &str = "x-source-sequence";
/// Dead-letter tag: when a stored event was sent, in nanoseconds since the Unix epoch.
const TIME_TAG: &str = "x-source-time";
/// Dead-letter tag: the suffix with which an item selected its channel.
const SUFFIX_TAG: &str = "x-source-suffix";

/// A stored event whose dead letter lacks its sequence gets one above this. A target may use the sequence as a key, so
/// it must not be that of another event, and 0 would mean that the event was never stored.
const UNKNOWN_SEQUENCE_BASE: u64 = 1 << 62;

/// A message that the binding gives up on.
pub(super) struct Failed<'a> {
    pub(super) binding: &'a Binding,
    pub(super) source: SourceType,
    pub(super) message: &'a Message,
    /// The channel suffix and the policy of an item.
    pub(super) request_metadata: &'a BTreeMap<String, String>,
    pub(super) attempts: u32,
    pub(super) reason: &'a str,
}

impl Failed<'_> {
    /// Builds the dead letter for `queue`.
    pub(super) fn dead_letter(&self, queue: String) -> DeadLetter {
        let mut message = Message { channel: queue, client: String::new(), ..self.message.clone() };
        // A dead letter starts a new path, so that it may be fetched back or replayed to a channel that it has left.
        message.tags.remove(path::TAG);
        let (pattern, origin) = match self.source {
            SourceType::Channel(pattern) => (Some(pattern), self.message.channel.clone()),
            // The item has not been in a channel yet, so the source's kind stands in as its origin.
            SourceType::External(kind) => (None, kind.about.name.to_owned()),
        };
        if pattern == Some(Pattern::EventsStore) {
            message.tags.insert(SEQUENCE_TAG.to_owned(), self.message.sequence.to_string());
            message.tags.insert(TIME_TAG.to_owned(), self.message.sent_at.to_string());
        }
        if pattern.is_none() {
            // A header of this name must not select the channel when the item is redriven.
            message.tags.remove(SUFFIX_TAG);
            for (name, value) in self.request_metadata {
                let name = if name == CHANNEL_SUFFIX_KEY { SUFFIX_TAG } else { name };
                message.tags.insert(name.to_owned(), value.clone());
            }
        }
        if message.body.is_empty() && message.metadata.is_empty() {
            // The broker stores no empty message, and the source would wait for this one forever.
            "{}".clone_into(&mut message.metadata);
        }
        let reason = self.reason[..self.reason.floor_char_boundary(MAX_REASON_BYTES)].to_owned();
        DeadLetter { message, reason, attempts: self.attempts, pattern, origin, binding: self.binding.name.to_string() }
    }
}

/// Returns the event that a redriven dead letter was. Its channel is empty if the dead letter has lost that tag.
pub(super) fn restore_event(mut message: Message, pattern: Pattern) -> Message {
    let channel = remove_record(&mut message);
    let mut sequence = 0;
    let mut sent_at = 0;
    if pattern == Pattern::EventsStore {
        let known = message.tags.remove(SEQUENCE_TAG).and_then(|text| text.parse().ok());
        sequence = known.unwrap_or(UNKNOWN_SEQUENCE_BASE.saturating_add(message.sequence));
        sent_at = message.tags.remove(TIME_TAG).and_then(|text| text.parse().ok()).unwrap_or(message.sent_at);
    }
    Message { channel, sequence, sent_at, client: String::new(), ..message }
}

/// Returns the item that a redriven dead letter was.
pub(super) fn restore_item(mut message: Message) -> Item {
    remove_record(&mut message);
    let channel = message.tags.remove(SUFFIX_TAG).unwrap_or_default();
    let Message { id, metadata, body, tags, .. } = message;
    Item { metadata, data: body, channel, tags: tags.into_iter().collect(), id: Some(id) }
}

/// Removes the tags that describe the failure, and returns the origin.
fn remove_record(message: &mut Message) -> String {
    for tag in [REASON_TAG, ATTEMPTS_TAG, BINDING_TAG, ORIGIN_KIND_TAG] {
        message.tags.remove(tag);
    }
    message.tags.remove(ORIGIN_TAG).unwrap_or_default()
}
