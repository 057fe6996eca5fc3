//! Stored messages as operators see them, and the selection of messages by filter and text.

use std::collections::BTreeMap;

use kubemq_broker::Kind;
use kubemq_node::session::{Delivery, Enqueue, Gateway, Message, Policy};
use kubemq_node::types::filter::{Fields, Filter};
use regex::bytes::Regex;

use crate::error::ManagementError;

/// The max length of a text to search for.
pub const MAX_TEXT_BYTES: usize = 1024;

/// The tag in which a binding names the channel that its dead letter came from.
const ORIGIN_TAG: &str = "x-source";
/// The tag in which a binding says why it gave up on a message.
const REASON_TAG: &str = "x-error";

/// A message of a queue, or a stored event. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredMessage {
    /// The content.
    pub message: Message,
    /// The size of the whole body, even if the body here is cut.
    pub size: u64,
    /// The position in the channel. A delayed message has none.
    pub sequence: Option<u64>,
    /// When it was stored in this channel.
    pub stored_at: u64,
    /// When a delayed message is due.
    pub due_at: Option<u64>,
    /// When it expires.
    pub expires_at: Option<u64>,
    /// The number of deliveries so far.
    pub receive_count: u32,
    /// The queue that a dead letter came from.
    pub origin: Option<String>,
    /// Why it became a dead letter.
    pub reason: Option<String>,
    /// The policy with which it was sent.
    pub policy: Policy,
}

/// Selects the messages that match a filter and contain a text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selector {
    filter: Filter,
    text: Option<Regex>,
}

impl Selector {
    /// Returns a selector. `text` must occur in the id, the metadata or the body.
    pub(crate) fn new(filter: &Filter, text: Option<&str>) -> Result<Self, ManagementError> {
        let too_long =
            || ManagementError::invalid("/text", format!("the text may have at most {MAX_TEXT_BYTES} bytes"));
        let compile = |text: &str| {
            let regex = (text.len() <= MAX_TEXT_BYTES).then(|| Regex::new(&regex::escape(text)).ok());
            regex.flatten().ok_or_else(too_long)
        };
        Ok(Self { filter: filter.clone(), text: text.filter(|text| !text.is_empty()).map(compile).transpose()? })
    }

    /// Returns whether it selects every message.
    pub(crate) fn is_empty(&self) -> bool {
        self.filter.is_empty() && self.text.is_none()
    }

    pub(crate) fn matches(&self, stored: &StoredMessage) -> bool {
        let Message { id, metadata, tags, body, .. } = &stored.message;
        let fields = Fields { id, metadata, tags, origin: stored.origin.as_deref(), reason: stored.reason.as_deref() };
        let is_in_message =
            |text: &Regex| [id.as_bytes(), metadata.as_bytes(), body].iter().any(|it| text.is_match(it));
        self.filter.matches(&fields) && self.text.as_ref().is_none_or(is_in_message)
    }
}

impl StoredMessage {
    /// Decodes a message of `channel`.
    pub(crate) fn decode(gateway: &Gateway, kind: Kind, channel: &str, delivery: &Delivery) -> Option<Self> {
        let Enqueue { message, policy, .. } = delivery.as_sent(kind, channel)?;
        let policy = policy.unwrap_or_default();
        let (origin, reason) = match &delivery.rerouted_from {
            Some(origin) if delivery.died_by_expiry => (Some(origin.to_string()), Some("expired".to_owned())),
            Some(origin) => {
                let rule =
                    gateway.replica().rules().resolve(Kind::Queue, origin).and_then(|rule| rule.max_receive_count);
                let limit = policy.max_receive_count.min(rule.unwrap_or(u32::MAX));
                (Some(origin.to_string()), Some(format!("receive limit of {limit} reached")))
            }
            None if kind == Kind::Queue => origin_and_reason(gateway, channel, &message.tags),
            None => (None, None),
        };
        let offset = gateway.replica().offset();
        Some(Self {
            size: message.body.len() as u64,
            message,
            sequence: Some(delivery.sequence),
            stored_at: offset.to_wall_time(delivery.time),
            due_at: None,
            expires_at: Some(offset.to_wall_time(delivery.expires_at)).filter(|time| *time > 0),
            receive_count: delivery.receive_count - 1,
            origin,
            reason,
            policy,
        })
    }
}

/// Reads the tags of a binding's dead letter. Its source need not be a queue.
fn origin_and_reason(
    gateway: &Gateway,
    queue: &str,
    tags: &BTreeMap<String, String>,
) -> (Option<String>, Option<String>) {
    // A message that was redriven keeps its tags, but is no dead letter in the queue that it came from.
    let Some(source) = tags.get(ORIGIN_TAG).filter(|source| *source != queue) else { return (None, None) };
    let Some(reason) = tags.get(REASON_TAG) else { return (None, None) };
    let is_queue = gateway.replica().dispatcher().read(|state| state.channel(Kind::Queue, source).is_some());
    (is_queue.then(|| source.clone()), Some(reason.clone()))
}
