//! Stored messages as operators see them, and the selection of messages by filter and text.

use kubemq_broker::{Delayed, DelayedPosition, Kind};
use kubemq_formats::topics::RecordPosition;
use kubemq_formats::{Enqueue, Message, Partition, Policy};
use kubemq_gateway::send::DeadLetter;
use kubemq_gateway::{Delivery, Gateway};
use kubemq_policy::filter::{Fields, Filter};

use super::home::is_queue;
use super::record::RecordView;
use super::text::{TextScope, TextSearch};
use crate::error::ManagementError;

/// A message of a queue, or a stored event. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredMessage {
    /// The content.
    pub message: Message,
    /// The size of the whole body, even if the body here is cut.
    pub size: u64,
    /// The position in the channel. A delayed message has none.
    pub sequence: Option<u64>,
    /// The position of a delayed message.
    pub delayed_position: Option<DelayedPosition>,
    /// The partition and offset of a stored event. It is looked up only for the events that are shown.
    pub position: Option<RecordPosition>,
    /// When it was stored in this channel.
    pub stored_at: u64,
    /// When a delayed message is due.
    pub due_at: Option<u64>,
    /// When it expires.
    pub expires_at: Option<u64>,
    /// The number of deliveries so far.
    pub receive_count: u32,
    /// Why and where it died, if it is a dead letter.
    pub dead_letter: Option<DeadLetter>,
    /// The channel that a dead letter came from, if that is a queue.
    pub origin_queue: Option<String>,
    /// The policy with which it was sent.
    pub policy: Policy,
    /// The partitioning hints with which it was sent.
    pub partition: Partition,
}

/// Selects the messages that match a filter and contain a text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selector {
    filter: Filter,
    text: Option<TextSearch>,
    /// The key of a Kafka record.
    key: Option<String>,
}

impl Selector {
    /// Returns a selector that searches for `text` [as messages are shown](TextScope::AsShown).
    pub(crate) fn new(filter: &Filter, text: Option<&str>) -> Result<Self, ManagementError> {
        Self::with_scope(filter, text, TextScope::AsShown)
    }

    pub(crate) fn with_scope(filter: &Filter, text: Option<&str>, scope: TextScope) -> Result<Self, ManagementError> {
        let text = text.filter(|text| !text.is_empty()).map(|text| TextSearch::new(text, scope)).transpose()?;
        Ok(Self { filter: filter.clone(), text, key: None })
    }

    /// Also requires a Kafka record with this key.
    pub(crate) fn with_key(self, key: Option<String>) -> Self {
        Self { key, ..self }
    }

    /// Returns whether it selects every message.
    pub(crate) fn is_empty(&self) -> bool {
        self.filter.is_empty() && self.text.is_none() && self.key.is_none()
    }

    pub(crate) fn matches(&self, stored: &StoredMessage) -> bool {
        let reason = stored.dead_letter.as_ref().map(|letter| letter.reason.as_str());
        let cause = reason.filter(|_| self.filter.tests_cause()).map(super::reason::cause);
        let origin = stored.origin_queue.as_deref();
        let fields = Fields { origin, reason, cause: cause.as_deref(), ..Fields::of(&stored.message) };
        let has_key = |key: &String| RecordView::of(&stored.message.tags).is_some_and(|record| record.has_key(key));

        self.filter.matches(&fields)
            && self.key.as_ref().is_none_or(has_key)
            && self.text.as_ref().is_none_or(|text| text.matches(&stored.message, reason))
    }
}

impl StoredMessage {
    /// Decodes a message of `channel`.
    pub(crate) fn decode(gateway: &Gateway, kind: Kind, channel: &str, delivery: &Delivery) -> Option<Self> {
        let Enqueue { message, policy, partition, .. } = delivery.as_sent(kind, channel)?;
        let policy = policy.unwrap_or_default();
        let dead_letter =
            gateway.arrivals().dead_letter(channel, delivery, &policy, &message.tags).filter(|_| kind == Kind::Queue);
        let origin = dead_letter.as_ref().map(|letter| &letter.origin).filter(|origin| is_queue(gateway, origin));
        let origin_queue = origin.map(|origin| origin.channel.clone());
        let clock = gateway.time().wall_clock();
        Some(Self {
            size: message.body.len() as u64,
            message,
            sequence: Some(delivery.sequence),
            delayed_position: None,
            position: None,
            stored_at: clock.past(delivery.time),
            due_at: None,
            expires_at: Some(clock.future(delivery.expires_at)).filter(|time| *time > 0),
            receive_count: delivery.receive_count - 1,
            dead_letter,
            origin_queue,
            policy,
            partition,
        })
    }

    /// Completes a message that was decoded from the `delivery` of a delayed one.
    pub(crate) fn into_delayed(self, gateway: &Gateway, delayed: &Delayed, delivery: &Delivery) -> Self {
        let due = gateway.time().offset().to_wall_time(delayed.due);
        // The TTL of a delayed message starts when it is due.
        let ttl = delivery.expires_at.saturating_sub(delivery.time);

        Self {
            sequence: None,
            delayed_position: Some(DelayedPosition::of(delayed)),
            due_at: Some(due),
            expires_at: self.expires_at.map(|_| due.saturating_add(ttl)),
            ..self
        }
    }
}
