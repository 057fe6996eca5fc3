//! The arguments that a client declares with a queue.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::settings::Settings;

/// The highest priority that a declared queue can have.
const MAX_DECLARED_PRIORITY: u8 = 127;

/// The highest priority that counts as normal under [`Priorities::Two`].
const MAX_NORMAL_PRIORITY: u8 = 4;

/// The settings that were declared with a queue. They are stored with it, and may lower the limits of its rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QueueArguments {
    /// The max TTL of its messages; at least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_ms: Option<u64>,
    /// The max number of messages, which may be 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_messages: Option<u64>,
    /// The max size of all messages, which may be 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// Whether the oldest messages make way beyond these bounds, which then count only ready messages.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drops_oldest: bool,
    /// The receive limit of messages that have none of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_receive_count: Option<u32>,
    /// The priorities that the queue tells apart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priorities: Option<Priorities>,
    /// How long a consumer may hold a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub processing_timeout_ms: Option<u64>,
    /// Whether every message that dies moves to the queue's forward queue.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub forwards: bool,
}

/// The bounds on the ready messages of a queue, beyond which the oldest make way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyBounds {
    /// Their max number.
    pub messages: u64,
    /// Their max size.
    pub bytes: u64,
}

impl QueueArguments {
    fn has_bound(&self) -> bool {
        self.max_messages.or(self.max_bytes).is_some()
    }

    /// Returns the bounds beyond which the oldest messages make way, if there are any.
    pub(super) fn ready_bounds(&self) -> Option<ReadyBounds> {
        let bounds =
            ReadyBounds { messages: self.max_messages.unwrap_or(u64::MAX), bytes: self.max_bytes.unwrap_or(u64::MAX) };

        (self.drops_oldest && self.has_bound()).then_some(bounds)
    }

    /// Returns the settings of a queue with these arguments, given those of its rules.
    pub(super) fn merge(&self, mut settings: Settings) -> Settings {
        // A TTL of zero would mean none.
        let max_age = self.max_age_ms.map(|millis| Duration::from_millis(millis.max(1)));
        let processing_timeout = self.processing_timeout_ms.map(Duration::from_millis);
        settings.max_age = lower(settings.max_age, max_age);
        settings.processing_timeout = lower(settings.processing_timeout, processing_timeout);

        settings.max_receive_count = lower(settings.max_receive_count, self.max_receive_count);
        if self.max_receive_count.is_some() {
            settings.drops_at_receive_limit.get_or_insert(false);
        }

        // A rule's bounds count other messages than these, so both stay in force.
        settings.ready_bounds = self.ready_bounds();
        if !self.drops_oldest && self.has_bound() {
            settings.max_messages = lower(settings.max_messages, self.max_messages);
            settings.max_bytes = lower(settings.max_bytes, self.max_bytes);
            settings.drops_oldest = false;
        }

        settings.priorities = self.priorities;
        settings.forwards = self.forwards;
        settings
    }
}

fn lower<T: Ord>(ceiling: Option<T>, declared: Option<T>) -> Option<T> {
    ceiling.into_iter().chain(declared).min()
}

/// How a queue maps the priority that a sender states to its own levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Priorities {
    /// Each priority up to this one is a level.
    UpTo(u8),
    /// Priorities above 4 are high, and all others are normal.
    Two,
}

impl Priorities {
    /// Returns the level of a message that was sent with this priority. Higher levels are delivered first.
    #[must_use]
    #[inline]
    pub fn level(self, sent: Option<u8>) -> u8 {
        let sent = sent.unwrap_or(0);

        match self {
            Self::UpTo(max) => sent.min(max).min(MAX_DECLARED_PRIORITY),
            Self::Two => u8::from(sent > MAX_NORMAL_PRIORITY),
        }
    }
}
