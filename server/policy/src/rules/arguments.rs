//! The arguments that a client declares with a queue.

use serde::{Deserialize, Serialize};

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
